//! Restores streams from a verified backup: creates all with a marker, fills them, then removes the markers.
//! An interest stream therefore knows its mirrors and consumers before it releases a message.

use super::file::{Reader, Section};
use super::session::{Observer, Selection, Server, call, explain};
use crate::api::backup::{Answer, FINISH, Request};
use crate::base::error::{NO_STREAM, REPLICATED};
use crate::base::frame;
use crate::base::time::Time;
use crate::config::stream::{PersistMode, Placement, RESTORING_KEY, Retention};
use crate::machine::command::Position;
use crate::machine::snapshot::{BATCH_BYTES, Record};
use serde_json::{Value, json};

const INFO: &str = "$JS.API.STREAM.INFO.";
const CREATE: &str = "$JS.API.STREAM.CREATE.";
const DELETE: &str = "$JS.API.STREAM.DELETE.";

/// How the description of error 10005 begins.
const NO_PEERS: &str = "no suitable peers";

#[derive(Debug, Default)]
pub struct RestoreOptions {
    pub skips_existing: bool,
    /// By default a cluster keeps each stream's saved number, and a standalone server uses one.
    pub replicas: Option<u8>,
    /// Replaces each stream's whole placement.
    pub tags: Option<Vec<String>>,
}

impl RestoreOptions {
    fn apply(&self, section: &mut Section) {
        let config = &mut section.config;
        if let Some(replicas) = self.replicas {
            config.num_replicas = replicas.into();
        }
        if config.num_replicas > 1 {
            config.persist_mode = PersistMode::Default;
        }
        if let Some(tags) = &self.tags {
            config.placement = Placement::default();
            config.placement.tags.clone_from(tags);
        }
    }
}

/// `all` is the result of [`super::verify`]. Returns the streams that were restored.
pub fn restore(
    server: &mut dyn Server,
    (reader, all): (&mut Reader<'_>, &[Section]),
    selection: &Selection,
    options: &RestoreOptions,
    observer: &mut dyn Observer,
) -> Result<Vec<Section>, String> {
    let chosen = selection.pick(all, |section| [&section.account, &section.name])?;
    let mut sections = missing(server, chosen, options.skips_existing, observer)?;
    check_copiers(server, all, &sections)?;
    let created = sections.iter_mut().try_for_each(|section| place(server, section, options));
    let filled = created.and_then(|()| {
        sections.iter().try_for_each(|section| {
            fill(server, reader, (section, &sections), observer)
                .map_err(|why| format!("{}: {why}", section.label()))
        })
    });
    if let Err(why) = filled {
        return Err(match sections.iter().try_for_each(|section| discard(server, section)) {
            Ok(()) => format!("{why}; no stream was restored"),
            Err(_) => format!("{why}; run the restore again to finish it"),
        });
    }
    for section in &sections {
        api(server, FINISH, section, &section.config.to_json())
            .map_err(|why| format!("{why}; run the restore again to finish it"))?;
    }
    Ok(sections)
}

/// The info of a stream that does not exist is null.
fn api(server: &mut dyn Server, prefix: &str, section: &Section, body: &Value) -> Result<Value, String> {
    let subject = format!("{prefix}{}", section.name);
    let answer = server.request(&section.account, &subject, body.to_string().as_bytes())?;
    let answer: Value = serde_json::from_slice(&answer).map_err(|error| error.to_string())?;
    match answer["error"]["description"].as_str() {
        None => Ok(answer),
        Some(_) if prefix == INFO && answer["error"]["err_code"] == NO_STREAM.err_code => Ok(Value::Null),
        Some(why) => Err(format!("{}: {why}", section.label())),
    }
}

fn is_marked(info: &Value) -> bool {
    !info["config"]["metadata"][RESTORING_KEY].is_null()
}

/// The chosen streams that the server does not have complete.
fn missing(
    server: &mut dyn Server,
    chosen: Vec<Section>,
    skips_existing: bool,
    observer: &mut dyn Observer,
) -> Result<Vec<Section>, String> {
    let (mut missing, mut existing, mut resumes) = (Vec::new(), Vec::new(), false);
    for section in chosen {
        let info = api(server, INFO, &section, &json!({}))?;
        resumes |= is_marked(&info);
        if info.is_null() || is_marked(&info) {
            missing.push(section);
        } else {
            existing.push((section.label(), info["created"] == json!(Time(section.last.created))));
        }
    }
    // An interrupted restore may have finished some of its streams.
    if let Some((label, _)) = existing.iter().find(|(_, is_same)| !(skips_existing || resumes && *is_same)) {
        return Err(format!("{label} already exists: delete it, or use --skip-existing or --stream"));
    }
    existing.iter().for_each(|(label, _)| observer.skipped(label, "it already exists"));
    Ok(missing)
}

/// An interest stream would drop the messages that it kept for a stream which is left out.
fn check_copiers(server: &mut dyn Server, all: &[Section], sections: &[Section]) -> Result<(), String> {
    for copier in all {
        let find = |name: &str| sections.iter().find(|own| own.account == copier.account && own.name == name);
        let mut origins = copier.config.origins().filter_map(|origin| find(&origin.name));
        if let Some(origin) =
            origins.find(|own| own.config.retention == Retention::Interest && own.messages > 0)
            && find(&copier.name).is_none()
            && api(server, INFO, copier, &json!({}))?.is_null()
        {
            return Err(format!("{} keeps messages for {}: restore both", origin.label(), copier.label()));
        }
    }
    Ok(())
}

fn discard(server: &mut dyn Server, section: &Section) -> Result<(), String> {
    if is_marked(&api(server, INFO, section, &json!({}))?) {
        api(server, DELETE, section, &json!({}))?;
    }
    Ok(())
}

/// Creates a stream with the replicas and the placement that suit the options and the server.
fn place(server: &mut dyn Server, section: &mut Section, options: &RestoreOptions) -> Result<(), String> {
    options.apply(section);
    match create(server, section) {
        Err(why) if options.replicas.is_none() && why.ends_with(&*REPLICATED.description) => {
            section.config.num_replicas = 1;
            create(server, section)
        }
        Err(why) if why.contains(NO_PEERS) => {
            Err(format!("{why}: use --replicas, --placement-tag or --no-placement"))
        }
        result => result,
    }
}

fn create(server: &mut dyn Server, section: &Section) -> Result<(), String> {
    discard(server, section)?;
    // Updates can give these settings values with which the stream could not be created or filled.
    let mut config = section.config.clone();
    (config.sealed, config.mirror_direct, config.first_seq, config.max_msg_size) = (false, false, 0, -1);
    let mut config = config.to_json();
    config["metadata"][RESTORING_KEY] = "true".into();
    api(server, CREATE, section, &config).map(drop)
}

fn fill(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    (section, sections): (&Section, &[Section]),
    observer: &mut dyn Observer,
) -> Result<(), String> {
    let (mut batch, mut done) = (Vec::new(), 0);
    reader.offset = section.bytes.start;
    while reader.offset < section.bytes.end {
        let mut rest = &reader.frame()?[..];
        while !rest.is_empty() {
            let mut record = Record::take(&mut rest).map_err(|error| error.description)?;
            done += u64::from(matches!(record, Record::Message { .. }));
            if let Record::State { counters, .. } = &mut record {
                counters.positions.iter_mut().for_each(|(key, own)| rewind(own, key, section, sections));
            }
            frame::append(&record, &mut batch);
            if batch.len() >= BATCH_BYTES || rest.is_empty() {
                import(server, section, &std::mem::take(&mut batch))?;
                observer.progress(&section.label(), done, section.copied);
            }
        }
    }
    Ok(())
}

/// If streams source each other, one was saved after its origin. It continues at the restored origin's end.
fn rewind(position: &mut Position, key: &str, section: &Section, sections: &[Section]) {
    let name = key.split(' ').next().unwrap_or_default();
    if let Some(origin) = sections.iter().find(|own| own.account == section.account && own.name == name)
        && section.config.mirror.is_none()
        && position.created == origin.last.created
        && position.sequence > origin.last.sequence
    {
        *position = origin.last;
    }
}

fn import(server: &mut dyn Server, section: &Section, batch: &[u8]) -> Result<(), String> {
    loop {
        match call(server, (&section.account, &section.name), Request::Import(batch.into()), &mut Vec::new())?
        {
            Ok(Answer::Done) => return Ok(()),
            Ok(Answer::Busy) => server.back_off(),
            other => return Err(explain(other)),
        }
    }
}
