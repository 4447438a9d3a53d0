//! Restores streams from a verified backup: creates all with a marker, fills them, then removes the markers.
//! An interest stream therefore knows its mirrors and consumers before it releases a message.

use super::file::{Reader, Section};
use super::session::{Observer, Selection, Server, StreamKey, call, error_message};
use super::survey::TRIAL_STREAM;
use super::{capacity, damaged_tasks};
use crate::api::backup::{Answer, FINISH, Request};
use crate::base::error::{ACCOUNT_FULL, NO_LEADER, NO_STREAM, REPLICAS_NEED_CLUSTER};
use crate::base::frame;
use crate::base::group_protocol::GROUP_STREAM;
use crate::base::mqtt_protocol::{COPIES, QUEUED, RETAINED};
use crate::base::task_protocol::{self, OUTPUT_STREAM, SCHEDULE_STREAM};
use crate::base::time::Time;
use crate::config::stream::{PersistMode, Placement, REPLACED_KEY, RESTORING_KEY, Retention, StreamConfig};
use crate::config::traits::Traits;
use crate::machine::command::Position;
use crate::machine::snapshot::{BATCH_BYTES, Record};
use serde_json::{Value, json};
use std::collections::BTreeMap;

const INFO: &str = "$JS.API.STREAM.INFO.";
const CREATE: &str = "$JS.API.STREAM.CREATE.";
const UPDATE: &str = "$JS.API.STREAM.UPDATE.";
const DELETE: &str = "$JS.API.STREAM.DELETE.";

/// How the description of error 10005 begins.
const NO_PEERS: &str = "no suitable peers";
/// How the description of error 10058 begins.
const NAME_IN_USE: &str = "stream name already in use";

/// The streams that exist as soon as a worker or a viewer has connected, besides those of durable groups.
const IMPLICIT_STREAMS: [&str; 4] = ["TASKS", "TASK_OUTPUT", "TASK_SCHEDULES", "DEAD_LETTERS"];
/// How often a stream is deleted, if clients create it again before the restore does. They can if the
/// metadata leader changes.
const REPLACEMENTS_MAX: usize = 20;
/// How often a batch is repeated while its account is full. A deleted stream counts against the account until
/// every node has reported its usage again.
const FULL_REPEATS_MAX: usize = 500;

/// The label of each stream that the restore has asked to delete, and whether the server has confirmed that.
type Deletions = BTreeMap<String, bool>;

#[derive(Debug, Default)]
pub struct RestoreOptions {
    /// Skips streams that already exist, instead of failing.
    pub skips_existing: bool,
    /// Deletes streams that already exist, with their messages, instead of failing.
    pub replaces_existing: bool,
    /// The number of replicas of every stream. By default a cluster keeps each stream's saved number, and a
    /// standalone server uses one.
    pub replicas: Option<u8>,
    /// Placement tags that replace each stream's whole placement.
    pub tags: Option<Vec<String>>,
    /// Restores tasks although the backup may lack their ends or their waits, instead of failing.
    pub allows_damaged_tasks: bool,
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

/// Restores the selected streams. `backup` is the file's reader with the result of [`super::verify`]. Returns
/// the streams that were restored.
pub fn restore(
    server: &mut dyn Server,
    backup: (&mut Reader<'_>, &[Section]),
    selection: &Selection,
    options: &RestoreOptions,
    observer: &mut dyn Observer,
) -> Result<Vec<Section>, String> {
    let (reader, all) = backup;
    let selected = selection.select(all, stream_key)?;
    let mut sections = missing_streams(server, selected, options, observer)?;
    check_copiers(server, all, &sections)?;
    damaged_tasks::check(reader, &mut sections, options.allows_damaged_tasks)?;
    for section in &mut sections {
        options.apply(section);
    }
    check_replacements(server, reader, &sections, options)?;
    let mut deletions = Deletions::new();
    if let Err(why) = replace(server, reader, &mut sections, options, &mut deletions, observer) {
        let notes = deletions.iter().map(|(label, &is_confirmed)| {
            let verb = if is_confirmed { "has" } else { "may have" };
            format!("; the earlier {label} {verb} been deleted")
        });
        return Err(why + &String::from_iter(notes));
    }
    Ok(sections)
}

/// Makes all changes of a restore.
fn replace(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    sections: &mut [Section],
    options: &RestoreOptions,
    deletions: &mut Deletions,
    observer: &mut dyn Observer,
) -> Result<(), String> {
    if let Err(why) = create_and_fill(server, reader, sections, options, deletions, observer) {
        return Err(match sections.iter().try_for_each(|section| discard(server, section)) {
            Ok(()) => format!("{why}; no stream was restored"),
            Err(_) => format!("{why}; run the restore again to finish it"),
        });
    }
    // A connected worker gets jobs at once, and needs the streams that take their results.
    let mut groups_last: Vec<&Section> = sections.iter().collect();
    groups_last.sort_by_key(|section| section.name.starts_with(GROUP_STREAM));
    for section in groups_last {
        api_request(server, FINISH, section, &section.config.to_json())
            .map_err(|why| format!("{why}; run the restore again to finish it"))?;
    }
    Ok(())
}

fn stream_key(section: &Section) -> StreamKey<'_> {
    StreamKey { account: &section.account, name: &section.name }
}

fn find_section<'a>(sections: &'a [Section], account: &str, name: &str) -> Option<&'a Section> {
    sections.iter().find(|section| section.account == account && section.name == name)
}

/// Creates all streams before it fills the first.
fn create_and_fill(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    sections: &mut [Section],
    options: &RestoreOptions,
    deletions: &mut Deletions,
    observer: &mut dyn Observer,
) -> Result<(), String> {
    // As long as the old records exist, they accept tasks that are then deleted with them.
    let mut tasks_first: Vec<&mut Section> = sections.iter_mut().collect();
    tasks_first.sort_by_key(|section| section.name != task_protocol::STREAM);
    for section in tasks_first {
        create_with_options(server, section, options, deletions)?;
    }
    for section in sections.iter() {
        fill(server, reader, section, sections, observer)
            .map_err(|why| format!("{}: {why}", section.label()))?;
    }
    Ok(())
}

/// Sends a JSON API request for a stream. An info request for a stream that does not exist returns null.
fn api_request(
    server: &mut dyn Server,
    prefix: &str,
    section: &Section,
    body: &Value,
) -> Result<Value, String> {
    let subject = format!("{prefix}{}", section.name);
    let answer = server.request(&section.account, &subject, body.to_string().as_bytes())?;
    let answer: Value = serde_json::from_slice(&answer).map_err(|error| error.to_string())?;
    match answer["error"]["description"].as_str() {
        None => Ok(answer),
        Some(_) if prefix == INFO && answer["error"]["err_code"] == NO_STREAM.err_code => Ok(Value::Null),
        Some(why) => Err(format!("{}: {why}", section.label())),
    }
}

/// Whether a stream's info has the marker of an unfinished restore.
fn is_restoring(info: &Value) -> bool {
    !info["config"]["metadata"][RESTORING_KEY].is_null()
}

/// Whether a stream has stored no message. MQTT sessions without messages do not count, because their clients
/// reconnect.
fn is_unused(server: &mut dyn Server, section: &Section) -> Result<bool, String> {
    if !Traits::of(&section.name).has_sessions {
        return Ok(api_request(server, INFO, section, &json!({}))?["state"]["last_seq"] == 0);
    }
    for prefix in [QUEUED, RETAINED, COPIES] {
        let info = api_request(server, INFO, section, &json!({ "subjects_filter": format!("{prefix}>") }))?;
        if info["state"]["subjects"].as_object().is_some_and(|subjects| !subjects.is_empty()) {
            return Ok(false);
        }
    }
    Ok(true)
}

fn already_exists(label: &str) -> String {
    format!(
        "{label} already exists: use --replace-existing to discard its messages, or --skip-existing to keep \
         them and omit the saved ones"
    )
}

/// The selected streams that do not exist on the server, or are to be replaced.
fn missing_streams(
    server: &mut dyn Server,
    selected: Vec<Section>,
    options: &RestoreOptions,
    observer: &mut dyn Observer,
) -> Result<Vec<Section>, String> {
    let mut missing = Vec::new();
    let mut existing = Vec::new();
    let mut resumes = false;
    for section in selected {
        let info = api_request(server, INFO, &section, &json!({}))?;
        resumes |= is_restoring(&info);
        let is_same_stream = info["created"] == json!(Time(section.last.created));
        let is_implicit =
            IMPLICIT_STREAMS.contains(&&*section.name) || section.name.starts_with(GROUP_STREAM);
        let is_kept = is_same_stream || options.skips_existing && !is_implicit;
        if info.is_null()
            || is_restoring(&info)
            || options.replaces_existing
            || !is_kept && is_unused(server, &section)?
        {
            missing.push(section);
        } else {
            existing.push((section.label(), is_same_stream));
        }
    }
    for (label, is_same_stream) in &existing {
        // An interrupted restore may have finished some of its streams.
        let is_already_restored = resumes && *is_same_stream;
        if !options.skips_existing && !is_already_restored {
            return Err(already_exists(label));
        }
    }
    for (label, _) in &existing {
        observer.skipped(label, "it already exists");
    }
    Ok(missing)
}

/// Fails if an interest stream would be restored without a stream that copies it. The interest stream would
/// drop the messages that it kept for that copier.
fn check_copiers(server: &mut dyn Server, all: &[Section], sections: &[Section]) -> Result<(), String> {
    for copier in all {
        let find = |name: &str| find_section(sections, &copier.account, name);
        let mut origins = copier.config.origins().filter_map(|origin| find(&origin.name));
        if let Some(origin) =
            origins.find(|origin| origin.config.retention == Retention::Interest && origin.messages > 0)
            && find(&copier.name).is_none()
            && api_request(server, INFO, copier, &json!({}))?.is_null()
        {
            return Err(format!("{} keeps messages for {}: restore both", origin.label(), copier.label()));
        }
    }
    Ok(())
}

/// Fails if the server could not place or fill a replaced stream again.
fn check_replacements(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    sections: &[Section],
    options: &RestoreOptions,
) -> Result<(), String> {
    let mut replaced = Vec::new();
    for section in sections.iter().filter(|_| options.replaces_existing) {
        let info = api_request(server, INFO, section, &json!({}))?;
        if info.is_null() {
            continue;
        }
        replaced.push((section, info));
        let mut config = StreamConfig::default();
        TRIAL_STREAM.clone_into(&mut config.name);
        config.storage = section.config.storage;
        config.num_replicas = section.config.num_replicas;
        config.placement.clone_from(&section.config.placement);
        config.max_bytes = 1;
        let mut trial = Section { name: config.name.clone(), config, ..section.clone() };
        match create_with_options(server, &mut trial, options, &mut Deletions::new()) {
            Ok(()) => discard(server, &trial)?,
            Err(why) if why.contains(NO_PEERS) || why.ends_with(&*REPLICAS_NEED_CLUSTER.description) => {
                return Err(why.replace(TRIAL_STREAM, &section.name));
            }
            // A limit on streams may leave no room for the trial.
            Err(_) => {}
        }
    }
    if replaced.is_empty() { Ok(()) } else { capacity::check(server, reader, sections, &replaced) }
}

/// Deletes a stream if its restore is unfinished.
fn discard(server: &mut dyn Server, section: &Section) -> Result<(), String> {
    if is_restoring(&api_request(server, INFO, section, &json!({}))?) {
        api_request(server, DELETE, section, &json!({}))?;
    }
    Ok(())
}

/// Creates a stream with the number of replicas that suits the options and the server.
fn create_with_options(
    server: &mut dyn Server,
    section: &mut Section,
    options: &RestoreOptions,
    deletions: &mut Deletions,
) -> Result<(), String> {
    match create(server, section, options, deletions) {
        Err(why) if options.replicas.is_none() && why.ends_with(&*REPLICAS_NEED_CLUSTER.description) => {
            section.config.num_replicas = 1;
            create(server, section, options, deletions)
        }
        Err(why) if why.contains(NO_PEERS) => {
            Err(format!("{why}: use --replicas, --placement-tag or --no-placement"))
        }
        result => result,
    }
}

/// Deletes the stream that has the name of a saved one. Returns false if there is none.
fn vacate(
    server: &mut dyn Server,
    section: &Section,
    options: &RestoreOptions,
    deletions: &mut Deletions,
) -> Result<bool, String> {
    let info = api_request(server, INFO, section, &json!({}))?;
    if info.is_null() {
        return Ok(false);
    }
    if is_restoring(&info) || !info["config"]["mirror"].is_null() || options.replaces_existing {
        if [task_protocol::STREAM, OUTPUT_STREAM, SCHEDULE_STREAM].contains(&&*section.name)
            && !is_restoring(&info)
        {
            let mut marked = info["config"].clone();
            marked["metadata"][REPLACED_KEY] = "true".into();
            // A stream that can store no update must be replaced all the same.
            _ = api_request(server, UPDATE, section, &marked);
        }
        return claim_and_delete(server, section, deletions).map(|()| true);
    }
    // Between the check and the deletion, the stream refuses every message of more than one byte.
    let mut closed = info["config"].clone();
    closed["max_msg_size"] = 1.into();
    api_request(server, UPDATE, section, &closed)?;
    let deleted = is_unused(server, section).and_then(|is_unused| match is_unused {
        true => claim_and_delete(server, section, deletions),
        false => Err(already_exists(&section.label())),
    });
    if deleted.is_err() {
        api_request(server, UPDATE, section, &info["config"])?;
    }
    deleted.map(|()| true)
}

/// Deletes a stream, whose name the server then keeps for the restore.
fn claim_and_delete(
    server: &mut dyn Server,
    section: &Section,
    deletions: &mut Deletions,
) -> Result<(), String> {
    // The server refuses this request, and takes it as the claim.
    if let Err(why) = api_request(server, CREATE, section, &marked_config(section))
        && why.ends_with(&*REPLICAS_NEED_CLUSTER.description)
    {
        return Err(why);
    }
    let is_confirmed = deletions.entry(section.label()).or_default();
    api_request(server, DELETE, section, &json!({}))?;
    *is_confirmed = true;
    Ok(())
}

/// The configuration of a stream while it is filled.
fn marked_config(section: &Section) -> Value {
    // Updates can give these settings values with which the stream could not be created or filled.
    let mut config = section.config.clone();
    config.sealed = false;
    config.mirror_direct = false;
    config.first_seq = 0;
    config.max_msg_size = -1;
    let mut config = config.to_json();
    config["metadata"][RESTORING_KEY] = "true".into();
    config
}

/// Creates an empty stream with the marker, in place of any that has its name.
fn create(
    server: &mut dyn Server,
    section: &Section,
    options: &RestoreOptions,
    deletions: &mut Deletions,
) -> Result<(), String> {
    vacate(server, section, options, deletions)?;
    let config = marked_config(section);
    for _ in 1..REPLACEMENTS_MAX {
        let created = api_request(server, CREATE, section, &config);
        if !created
            .as_ref()
            .is_err_and(|why| why.contains(NAME_IN_USE) || why.ends_with(&*NO_LEADER.description))
        {
            return created.map(drop);
        }
        if !vacate(server, section, options, deletions)? {
            server.back_off();
        }
    }
    api_request(server, CREATE, section, &config).map(drop)
}

/// Imports the records of `section` in batches. `sections` are all streams that are being restored.
fn fill(
    server: &mut dyn Server,
    reader: &mut Reader<'_>,
    section: &Section,
    sections: &[Section],
    observer: &mut dyn Observer,
) -> Result<(), String> {
    let mut batch = Vec::new();
    let mut done = 0;
    reader.offset = section.bytes.start;
    while reader.offset < section.bytes.end {
        let mut rest = &reader.frame()?[..];
        while !rest.is_empty() {
            let mut record = Record::take(&mut rest).map_err(|error| error.description)?;
            done += u64::from(matches!(record, Record::Message { .. }));
            if let Record::State { counters, .. } = &mut record {
                for (key, position) in &mut counters.positions {
                    rewind(position, key, section, sections);
                }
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

/// Moves a source's position back to the end of its restored origin. If streams source each other, one of
/// them was saved after its origin, and can be ahead of it.
fn rewind(position: &mut Position, key: &str, section: &Section, sections: &[Section]) {
    let name = key.split(' ').next().unwrap_or_default();
    if let Some(origin) = find_section(sections, &section.account, name)
        && section.config.mirror.is_none()
        && position.created == origin.last.created
        && position.sequence > origin.last.sequence
    {
        *position = origin.last;
    }
}

/// Sends a batch of records, and retries while the stream is busy.
fn import(server: &mut dyn Server, section: &Section, batch: &[u8]) -> Result<(), String> {
    let mut repeats = 0;
    loop {
        match call(server, stream_key(section), Request::Import(batch.into()), &mut Vec::new())? {
            Ok(Answer::Done) => return Ok(()),
            Ok(Answer::Busy) => server.back_off(),
            Err(error) if error.err_code == ACCOUNT_FULL.err_code && repeats < FULL_REPEATS_MAX => {
                repeats += 1;
                server.back_off();
            }
            other => return Err(error_message(other)),
        }
    }
}
