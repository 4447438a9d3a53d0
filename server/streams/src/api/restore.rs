//! Implements `STREAM.RESTORE` as ordinary changes of the catalogue. A create request creates the stream with
//! a marker in its metadata. The stream later submits the update that removes the marker, or its own deletion
//! if the restore fails.
//!
//! A *staged* restore takes any number of transfers, and survives their failures. Each begins with the same
//! request, which is then an update that sets a new marker. The stream stays closed in between, so that only
//! the transfers assign sequences, and so that the right to restore is the only one that can.
//!
//! Such a request has `"staged": {"step": STEP, "origin": N, "verified": N}`, and its transfer ends with an
//! empty chunk. The stream's info shows the two numbers in `_ringbolt.restoring`, and then in `staged` until
//! it stores another message.
//!
//! `resume` sets the configuration, and takes a snapshot of later messages in the format of nats-server 2.15.
//! Its `state.json` removes the messages below `first_seq`, and up to 16,384 that `removed` lists. It closes
//! a finished stream again only if that has stored no message since, and an update has given it
//! [`RESUMABLE_KEY`]. In a cluster, all nodes must have the feature `staged_restores`.

use crate::base::error::{BAD_REQUEST, Error, Result, refuse};
use crate::base::settings::Settings;
use crate::base::{codes, json};
use crate::config::positions::Positions;
use crate::config::stream::{RESTORING_KEY, StreamConfig};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The kind of the call that creates the marked stream.
pub const BEGIN_KIND: &str = "stream_restore";
/// The kind of the update that begins another transfer of a staged restore.
pub const RESUME_KIND: &str = "stream_resume";
/// The metadata key with which a client lets the next transfer close a finished stream again.
pub const RESUMABLE_KEY: &str = "ringbolt.resumable";
/// The kind of the update that removes the marker.
pub const FINISH_KIND: &str = "stream_restored";
/// The kind of the deletion, followed by the reason. The client receives the error only after the stream has
/// been deleted.
pub const ABORT_KIND: &str = "restore failed: ";
/// The subject prefix of a restore's chunks. The stream's name and the id of the transfer follow.
pub const CHUNKS: &str = "$JS.SNAPSHOT.RESTORE.";
/// The subject prefix of the acknowledgements of a snapshot's chunks.
pub const SNAPSHOT_ACKS: &str = "$JS.SNAPSHOT.ACK.";

/// A stream could not be created or filled with these settings, so they are set last. Setting the limit per
/// subject also removes the messages that were replaced while the snapshot was taken.
const DEFERRED: [&str; 5] =
    ["sealed", "mirror_direct", "first_seq", "max_msgs_per_subject", "discard_new_per_subject"];

#[derive(Default, Deserialize)]
#[serde(default)]
struct Request {
    config: StreamConfig,
    state: Value,
    staged: Option<Staged>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Step {
    /// Creates the stream, and takes a snapshot.
    Begin,
    /// Takes a snapshot of what has changed. Its consumers replace those of the stream.
    Resume,
    /// Takes only the empty chunk, and opens the stream.
    Finish,
}

/// The member `staged` of a request. The server only keeps `origin` and `verified` for the client.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Staged {
    pub step: Step,
    /// Identifies the stream that is copied.
    pub origin: u64,
    /// The sequence up to which the client has compared the copy.
    pub verified: u64,
}

/// The value of [`RESTORING_KEY`] during a `STREAM.RESTORE`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Marker {
    /// The id of the transfer.
    pub id: String,
    /// The first and the last sequence according to the request.
    pub sequences: [u64; 2],
    #[serde(default)]
    pub positions: Positions,
    /// The requested values of the [`DEFERRED`] settings.
    deferred: [Value; DEFERRED.len()],
    #[serde(default)]
    pub staged: Option<Staged>,
    /// Deferred too, so that no delete marker can take a sequence.
    #[serde(default)]
    delete_marker_ttl: Option<i64>,
}

impl Marker {
    pub fn of(config: &StreamConfig) -> Option<Marker> {
        serde_json::from_str(config.restore_marker()?).ok()
    }

    /// Returns the configuration that the request specified: without the marker, and with the deferred
    /// settings.
    pub fn final_config(&self, marked: &StreamConfig) -> Value {
        let mut config = marked.to_json();
        if let Some(metadata) = config["metadata"].as_object_mut() {
            metadata.remove(RESTORING_KEY);
        }
        for (name, value) in DEFERRED.iter().zip(&self.deferred) {
            config[name] = value.clone();
        }
        if let Some(ttl) = self.delete_marker_ttl {
            config["subject_delete_marker_ttl"] = ttl.into();
        }
        config
    }
}

/// Turns the body of a restore request into that of a create or an update. Also returns the request's step.
pub fn marked_config(
    body: &[u8],
    stream: &str,
    id: String,
    settings: &Settings,
) -> Result<(Vec<u8>, Option<Step>)> {
    BAD_REQUEST.when(json::is_empty(body))?;
    let Request { mut config, state, staged } = json::parse(body, settings.strict)?;
    if config.name.is_empty() {
        config.name = stream.to_owned();
    }
    config.normalise(settings)?;
    let delete_marker_ttl = staged.map(|_| std::mem::take(&mut config.subject_delete_marker_ttl));
    let mut config = config.to_json();
    let sequences = ["first_seq", "last_seq"].map(|name| state[name].as_u64().unwrap_or(0));
    let positions = Option::<Positions>::deserialize(&state["positions"])
        .map_err(|reason| Error::new(codes::BAD_REQUEST, format!("invalid positions: {reason}")))?
        .unwrap_or_default();
    let deferred = DEFERRED.map(|name| config[name].take());
    let marker = Marker { id, sequences, positions, deferred, staged, delete_marker_ttl };
    config["metadata"][RESTORING_KEY] = json!(marker).to_string().into();
    Ok((config.to_string().into_bytes(), staged.map(|staged| staged.step)))
}

/// Prevents a restore from changing another stream with the same name. `existing` is `None` if no stream has
/// the name, and otherwise holds the id of that stream's restore, if it is being restored.
pub fn check(kind: &str, id: &str, existing: Option<Option<&str>>) -> Result<()> {
    let is_ending = kind.starts_with(ABORT_KIND) || kind == FINISH_KIND && !id.is_empty();
    refuse! {
        kind == BEGIN_KIND && existing.is_some() => 10130, "stream name already in use, cannot restore";
        is_ending && existing.flatten() != Some(id)
            => codes::RESTORE_FAILED, "{ABORT_KIND}the stream was deleted";
    }
    Ok(())
}

/// Converts the kind and result of one of these changes into the response that the client of a restore
/// expects. Other calls pass through unchanged.
pub fn response(kind: &str, result: Result<Value>) -> (&str, Result<Value>) {
    let subject = |info: Value| {
        let config: StreamConfig = json::parse_stored(&info["config"].to_string()).unwrap_or_default();
        let id = Marker::of(&config).map(|marker| marker.id).unwrap_or_default();
        json!({ "deliver_subject": format!("{CHUNKS}{}.{id}", config.name) })
    };
    match kind {
        BEGIN_KIND | RESUME_KIND => (BEGIN_KIND, result.map(subject)),
        FINISH_KIND => ("stream_create", result),
        _ if kind.starts_with(ABORT_KIND) => {
            ("stream_create", Err(Error::new(codes::RESTORE_FAILED, kind.to_owned())))
        }
        _ => (kind, result),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_marker_of_a_staged_restore_that_version_0_7_0_stores_stays_readable() {
        let stored = concat!(
            r#"{"id":"a","sequences":[1,9],"positions":{},"deferred":[null,null,true,null,null],"#,
            r#""staged":{"step":"resume","origin":7,"verified":8},"delete_marker_ttl":5}"#,
        );
        let mut config = StreamConfig::default();
        config.metadata.insert(RESTORING_KEY.to_owned(), stored.to_owned());
        let marker = Marker::of(&config).expect("it is readable");
        let Staged { step, origin, verified } = marker.staged.expect("it is staged");
        assert_eq!((step, origin, verified, marker.delete_marker_ttl), (Step::Resume, 7, 8, Some(5)));
    }
}
