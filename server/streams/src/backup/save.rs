//! Writes the streams of a running server to a backup.
//!
//! Mirrors and sourcing streams (copiers) are saved before their origins, which meanwhile retain the messages
//! that are copied. So no copy is ahead of its origin, and no message moves out of a later snapshot into a
//! stream that is already saved.

use super::file::{Section, Stage, Writer};
use super::session::{Observer, Selection, Server, StreamKey, call, error_message, label};
use crate::api::backup::{Answer, Listed, Request};
use crate::base::error::{Error, NO_LEADER, NO_STREAM, RESTORING};
use crate::base::frame;
use crate::base::task_protocol::SCHEDULE_STREAM;
use crate::machine::snapshot::Record;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

/// How often the requests to retain messages are renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(5);
/// How long a backup waits for its node to catch up with the cluster's metadata.
const METADATA_WAIT: Duration = Duration::from_secs(15);

impl Listed {
    fn key(&self) -> StreamKey<'_> {
        StreamKey { account: &self.account, name: &self.name }
    }

    fn origin_keys(&self) -> impl Iterator<Item = StreamKey<'_>> {
        self.origins.iter().map(|origin| StreamKey { account: &self.account, name: origin })
    }
}

/// Returns the selected streams of the server.
pub fn list(server: &mut dyn Server, selection: &Selection) -> Result<Vec<Listed>, String> {
    // A named stream that is missing is an error anyway, so those can be saved without a majority.
    if !await_metadata(server)? && selection.streams.is_empty() {
        return Err(
            "this node is out of contact with its cluster's majority, so it may not know all streams: \
                    use another node, or name each stream with --stream"
                .to_owned(),
        );
    }
    let mut all = Vec::new();
    loop {
        let after = all.last().map(Listed::key).unwrap_or_default();
        let request = Request::List(after.account, after.name);
        match call(server, StreamKey::default(), request, &mut Vec::new())? {
            Ok(Answer::Streams(more)) if more.is_empty() => break,
            Ok(Answer::Streams(more)) => all.extend(more),
            other => return Err(error_message(other)),
        }
    }
    selection.select(&all, Listed::key)
}

/// Whether all volumes are intact. A damaged one may hold messages and streams that the server does not list.
pub fn is_healthy(server: &mut dyn Server) -> Result<bool, String> {
    Ok(health_error(server)?.is_none_or(|error| error == NO_LEADER))
}

fn health_error(server: &mut dyn Server) -> Result<Option<Error>, String> {
    Ok(call(server, StreamKey::default(), Request::Health, &mut Vec::new())?.err())
}

/// Waits until the node knows all streams of its cluster. Returns false if that takes too long.
fn await_metadata(server: &mut dyn Server) -> Result<bool, String> {
    let deadline = server.elapsed() + METADATA_WAIT;
    while health_error(server)? == Some(NO_LEADER) {
        if server.elapsed() >= deadline {
            return Ok(false);
        }
        server.back_off();
    }
    Ok(true)
}

/// Work that moves between streams during a backup must be in at least one of them, so the stream that it
/// leaves is saved first. A schedule's time becomes a task, and a job becomes a dead letter.
fn rank(stream: &Listed) -> u8 {
    match &*stream.name {
        SCHEDULE_STREAM => 0,
        "DEAD_LETTERS" => 2,
        _ => 1,
    }
}

/// Orders streams by [`rank`], except that each is preceded by the streams that copy it.
fn copiers_first(streams: &[Listed]) -> Vec<&Listed> {
    let mut copiers = BTreeMap::<StreamKey<'_>, Vec<&Listed>>::new();
    for stream in streams {
        for origin in stream.origin_keys() {
            copiers.entry(origin).or_default().push(stream);
        }
    }
    let mut ordered = Vec::new();
    let mut seen = BTreeSet::new();
    // A depth-first search. A stream is expanded once its copiers have been pushed above it.
    let mut stack: Vec<_> = streams.iter().rev().map(|stream| (stream, false)).collect();
    stack.sort_by_key(|(stream, _)| Reverse(rank(stream)));
    while let Some((stream, is_expanded)) = stack.pop() {
        if is_expanded {
            ordered.push(stream);
        } else if seen.insert(stream.key()) {
            stack.push((stream, true));
            stack.extend(copiers.remove(&stream.key()).into_iter().flatten().map(|copier| (copier, false)));
        }
    }
    ordered
}

/// What a backup has, and what it lacks.
#[derive(Debug, Default)]
pub struct Saved {
    pub sections: Vec<Section>,
    /// The labels of the streams that are left out, because their restore or migration is unfinished.
    pub closed: Vec<String>,
}

/// Writes a backup of `streams` with a new `writer`. Fails if it could save none of them because they are
/// closed.
pub fn save(
    server: &mut dyn Server,
    streams: &[Listed],
    writer: Writer<impl Write>,
    observer: &mut dyn Observer,
) -> Result<Saved, String> {
    let renewed_at = server.elapsed();
    let mut saver = Saver { server, writer, retaining: BTreeSet::new(), renewed_at, saved: Saved::default() };
    let mut unvisited: BTreeSet<StreamKey<'_>> = streams.iter().map(Listed::key).collect();
    for stream in copiers_first(streams) {
        unvisited.remove(&stream.key());
        for origin in stream.origin_keys() {
            if unvisited.remove(&origin) {
                saver.retain(origin, true)?;
            }
        }
        let label = label(&stream.account, &stream.name);
        saver.export(stream, &label, observer).map_err(|why| format!("{label}: {why}"))?;
        saver.retaining.remove(&stream.key());
    }
    if saver.saved.sections.is_empty() && !saver.saved.closed.is_empty() {
        return Err("all selected streams are closed: finish their migration or restore first".to_owned());
    }
    saver.writer.finish()?;
    Ok(saver.saved)
}

struct Saver<'a, W> {
    server: &'a mut dyn Server,
    writer: Writer<W>,
    /// The origins that retain messages until they are exported.
    retaining: BTreeSet<StreamKey<'a>>,
    /// When `retaining` was last renewed, by [`Server::elapsed`].
    renewed_at: Duration,
    saved: Saved,
}

impl<'a, W: Write> Saver<'a, W> {
    /// Asks an origin to retain the messages that are copied from it. Without `is_first`, renews the request.
    fn retain(&mut self, origin: StreamKey<'a>, is_first: bool) -> Result<(), String> {
        match call(self.server, origin, Request::Retain { is_first }, &mut Vec::new())? {
            Ok(Answer::Done) => {
                self.retaining.insert(origin);
            }
            Err(error) if error == NO_STREAM => {}
            other => return Err(error_message(other)),
        }
        Ok(())
    }

    /// Writes one stream to the file, unless it was deleted or is closed.
    fn export(&mut self, stream: &Listed, label: &str, observer: &mut dyn Observer) -> Result<(), String> {
        let mut section = Section::default();
        let mut buffer = Vec::new();
        while section.stage != Stage::Complete {
            if self.server.elapsed() > self.renewed_at + RENEWAL_INTERVAL {
                for origin in std::mem::take(&mut self.retaining) {
                    self.retain(origin, false)?;
                }
                self.renewed_at = self.server.elapsed();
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
                    let why = if error == RESTORING { "it is closed" } else { "it was deleted" };
                    observer.skipped(label, why);
                    self.saved.closed.extend((error == RESTORING).then(|| label.to_owned()));
                    return Ok(());
                }
                other => return Err(error_message(other)),
            }
        }
        self.saved.sections.push(section);
        Ok(())
    }
}
