//! Writes the streams of a running server to a backup.
//!
//! Mirrors and sourcing streams are saved before their origins, which meanwhile retain what is copied. So no
//! copy is ahead of its origin, and no message moves out of a later snapshot into a stream already saved.

use super::file::{Section, Stage, Writer};
use super::session::{Observer, Selection, Server, call, explain, label};
use crate::api::backup::{Answer, Listed, Request};
use crate::base::error::{NO_STREAM, RESTORING};
use crate::base::frame;
use crate::machine::snapshot::Record;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

/// An account and a stream's name.
type Key<'a> = (&'a str, &'a str);

impl Listed {
    fn key(&self) -> Key<'_> {
        (&self.account, &self.name)
    }

    fn origin_keys(&self) -> impl Iterator<Item = Key<'_>> {
        self.origins.iter().map(|origin| (self.account.as_str(), origin.as_str()))
    }
}

pub fn list(server: &mut dyn Server, selection: &Selection) -> Result<Vec<Listed>, String> {
    let mut all = Vec::new();
    loop {
        let (account, name) = all.last().map_or(("", ""), Listed::key);
        match call(server, ("", ""), Request::List(account, name), &mut Vec::new())? {
            Ok(Answer::Streams(more)) if more.is_empty() => break,
            Ok(Answer::Streams(more)) => all.extend(more),
            other => return Err(explain(other)),
        }
    }
    selection.pick(&all, |stream| [&stream.account, &stream.name])
}

/// Whether all volumes are intact. A damaged one may hold messages and streams that the server does not show.
pub fn is_healthy(server: &mut dyn Server) -> Result<bool, String> {
    Ok(call(server, ("", ""), Request::Health, &mut Vec::new())?.is_ok())
}

/// Keeps the order of `streams`, except that each is preceded by those that copy it.
fn copiers_first(streams: &[Listed]) -> Vec<&Listed> {
    let mut copiers = BTreeMap::<Key<'_>, Vec<&Listed>>::new();
    for stream in streams {
        stream.origin_keys().for_each(|origin| copiers.entry(origin).or_default().push(stream));
    }
    let (mut ordered, mut seen) = (Vec::new(), BTreeSet::new());
    let mut stack: Vec<_> = streams.iter().rev().map(|stream| (stream, false)).collect();
    while let Some((stream, is_expanded)) = stack.pop() {
        if is_expanded {
            ordered.push(stream);
        } else if seen.insert(stream.key()) {
            stack.push((stream, true));
            stack.extend(copiers.remove(&stream.key()).into_iter().flatten().map(|own| (own, false)));
        }
    }
    ordered
}

pub fn save(
    server: &mut dyn Server,
    streams: &[Listed],
    file: impl Write,
    observer: &mut dyn Observer,
) -> Result<Vec<Section>, String> {
    let (writer, renewed) = (Writer::new(file)?, server.elapsed());
    let mut saver = Saver { server, writer, retaining: BTreeSet::new(), renewed };
    let mut untouched: BTreeSet<Key<'_>> = streams.iter().map(Listed::key).collect();
    let mut sections = Vec::new();
    for stream in copiers_first(streams) {
        untouched.remove(&stream.key());
        for origin in stream.origin_keys().filter(|origin| untouched.remove(origin)) {
            saver.retain(origin, true)?;
        }
        let label = label(&stream.account, &stream.name);
        sections.extend(saver.export(stream, &label, observer).map_err(|why| format!("{label}: {why}"))?);
        saver.retaining.remove(&stream.key());
    }
    saver.writer.finish()?;
    Ok(sections)
}

struct Saver<'a, W> {
    server: &'a mut dyn Server,
    writer: Writer<W>,
    retaining: BTreeSet<Key<'a>>,
    renewed: Duration,
}

impl<'a, W: Write> Saver<'a, W> {
    fn retain(&mut self, origin: Key<'a>, is_first: bool) -> Result<(), String> {
        match call(self.server, origin, Request::Retain { is_first }, &mut Vec::new())? {
            Ok(Answer::Done) => _ = self.retaining.insert(origin),
            Err(error) if error == NO_STREAM => {}
            other => return Err(explain(other)),
        }
        Ok(())
    }

    fn export(
        &mut self,
        stream: &Listed,
        label: &str,
        observer: &mut dyn Observer,
    ) -> Result<Option<Section>, String> {
        let (mut section, mut buffer) = (Section::default(), Vec::new());
        while section.stage != Stage::Complete {
            if self.server.elapsed() > self.renewed + RENEWAL_INTERVAL {
                std::mem::take(&mut self.retaining)
                    .into_iter()
                    .try_for_each(|own| self.retain(own, false))?;
                self.renewed = self.server.elapsed();
            }
            let request = Request::Export { is_first: section.stage == Stage::Empty };
            match call(self.server, stream.key(), request, &mut buffer)? {
                Ok(Answer::Records(records, total)) => {
                    section.add(records)?;
                    self.writer.frame(records)?;
                    observer.progress(label, section.copied, total.max(section.copied));
                }
                Err(error) if error == NO_STREAM || error == RESTORING => {
                    self.writer.frame(&frame::encode(&Record::Deleted))?;
                    let why = if error == RESTORING { "its restore is unfinished" } else { "it was deleted" };
                    observer.skipped(label, why);
                    return Ok(None);
                }
                other => return Err(explain(other)),
            }
        }
        Ok(Some(section))
    }
}
