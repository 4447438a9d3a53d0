//! The stream of an account's dead letters.

use super::envelope::{ADMINISTRATOR, INTERNAL_INBOX};
use super::host::ShardHost;
use crate::base::ids::{AccountId, PublisherId};
use crate::base::reserved::{self, DEAD_LETTERS};
use crate::base::task_requests::is_task_request;
use crate::base::timestamp;
use crate::limits::Limits;
use crate::message::{HeaderOptions, Payload, Publication};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringbolt_protocol::headers::{self, DELIVERED, MESSAGE_ID, PUBLISHER, REASON, REPLY, UNROUTABLE};
use ringbolt_streams::codes;
use ringbolt_streams::{Host, Incident, Incoming, without_headers};
use serde_json::{Value, json};

pub use crate::cluster::remote_streams::DEAD_LETTERS_STREAM;

/// The administrator-only subject under `$JS.API` that republishes and deletes the dead letter `{"seq":N}`.
pub const REPLAY_DEAD_LETTER: &str = "LETTER.REPLAY";

/// The request that creates the stream, large enough for any one dead letter.
pub fn creation(limits: &Limits, replicas: u8) -> (String, Value) {
    let config = json!({
        "name": DEAD_LETTERS_STREAM, "subjects": [format!("{DEAD_LETTERS}>")], "storage": "file",
        "max_bytes": limits.dead_letters_bytes_max.max(limits.payload_bytes_max + (64 << 10)),
        "num_replicas": replicas,
    });
    (format!("$JS.API.STREAM.CREATE.{DEAD_LETTERS_STREAM}"), config)
}

/// The number of replicas for in-memory groups: three if the cluster and the account's tiers allow it.
pub fn default_replicas(account: AccountId, nodes: usize, host: &ShardHost<'_, '_>) -> u8 {
    host.first_possible_replicas(account, nodes, [3, 5, 4, 1, 2])
}

/// The request that gives the stream enough replicas, from the response to a request for its info.
pub fn provision(info: &Value, limits: &Limits, replicas: u8) -> Option<(String, Value)> {
    let mut config = info["config"].clone();
    let Some(present) = config["num_replicas"].as_u64() else { return Some(creation(limits, replicas)) };
    config["num_replicas"] = replicas.into();
    (present < replicas.into()).then(|| (format!("$JS.API.STREAM.UPDATE.{DEAD_LETTERS_STREAM}"), config))
}

/// The request for a smaller stream, if the account or the server had no room to create this one.
pub fn shrink((subject, mut config): (String, Value), answer: &Value) -> Option<(String, Value)> {
    const NO_ROOM: [u64; 2] = [codes::STORAGE_LIMIT as u64, codes::STREAM_BYTES_LIMIT as u64];
    const BYTES_MIN: u64 = 32 << 10;
    let (code, bytes) = (answer["error"]["err_code"].as_u64()?, config["max_bytes"].as_u64()? / 8);
    // A dead letter that does not fit must be refused. Otherwise it would be confirmed and discarded at once.
    (config["max_bytes"], config["max_msg_size"]) = (bytes.into(), (bytes / 4 * 3).into());
    // Discarding old dead letters would keep fewer than the operator has configured.
    config["discard"] = "new".into();
    (subject.contains(".CREATE.") && NO_ROOM.contains(&code) && bytes >= BYTES_MIN)
        .then_some((subject, config))
}

/// A conflict is no failure: the account already has a stream for dead letters.
pub fn report_failure(answer: &Value, host: &mut ShardHost<'_, '_>) {
    const CONFLICTS: [u64; 2] = [codes::NAME_IN_USE as u64, codes::SUBJECTS_OVERLAP as u64];
    let error = &answer["error"];
    if let Some(why) =
        error["description"].as_str().filter(|_| CONFLICTS.iter().all(|&code| error["err_code"] != code))
    {
        host.report(Incident::Refused, format_args!("cannot set up stream {DEAD_LETTERS_STREAM}: {why}"));
    }
}

/// The headers (`hdrs`) or the payload (`data`) of a dead letter in API format.
pub fn part(letter: &Value, name: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(letter[name].as_str().unwrap_or_default()).ok()
}

/// The reply subject by which a stream recognises a repeated replay of this dead letter.
fn replay_reply(letter: &Value) -> Option<String> {
    let time = timestamp::parse(letter["time"].as_str()?.as_bytes())?;
    Some(Incoming::replay_reply(INTERNAL_INBOX, letter["seq"].as_u64()?, time))
}

/// The message in a consumer's dead letter. It returns to its stream directly, because after a transform or
/// a source its subject may lead elsewhere.
pub struct Returned {
    pub stream: String,
    pub subject: String,
    pub reply: String,
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
}

impl Returned {
    /// Returns `None` for a group's dead letter, whose id does not begin with `STREAM.CONSUMER`.
    pub fn of(letter: &Value) -> Option<Returned> {
        let (block, subject) = (part(letter, "hdrs")?, letter["subject"].as_str()?.splitn(3, '.').nth(2)?);
        // Only servers write these headers. An in-memory group writes both, and keeps the publisher's id.
        headers::find(&block, REASON).filter(|_| headers::find(&block, DELIVERED).is_none())?;
        let (stream, _) = str::from_utf8(headers::find(&block, MESSAGE_ID)?).ok()?.split_once('.')?;
        Some(Returned {
            stream: stream.to_owned(),
            subject: format!("{}{subject}", Incoming::REPLAYED),
            reply: replay_reply(letter)?,
            headers: without_headers(&headers::without_owned(&block)?, &[UNROUTABLE]),
            payload: part(letter, "data")?,
        })
    }
}

/// Republishes a dead letter given in API format. Returns whether a stream will acknowledge with the ticket,
/// or `None` if there was no recipient.
pub fn replay(letter: &Value, account: AccountId, ticket: u64, host: &mut ShardHost<'_, '_>) -> Option<bool> {
    let subject = letter["subject"].as_str()?.splitn(3, '.').nth(2)?;
    let is_for_server =
        reserved::is_special(subject.as_bytes()) || subject.starts_with("$JS.") || is_task_request(subject);
    if is_for_server || !host.match_subject(account, subject) {
        return None;
    }
    let is_stored = !host.state.match_set.streams().is_empty();
    let block = part(letter, "hdrs")?;
    let own = headers::without_owned(&block)?;
    let mut own = without_headers(&own, &["Nats-", UNROUTABLE]);
    // The result must still reach only a publisher that may not write to its reply subject.
    if let Some(origin) = headers::find(&block, PUBLISHER) {
        headers::with(&std::mem::take(&mut own), &[(PUBLISHER, origin)], &mut own);
    }
    let whole = [&own[..], &part(letter, "data")?].concat();
    let header_options = HeaderOptions::read(&own, host.bus.identity.unix_epoch_nanos);
    let reply = headers::find(&block, REPLY).filter(|reply| !reserved::refuses_reply(reply));
    let inbox = replay_reply(letter)?;
    let publication = Publication {
        account,
        flags: header_options.flags,
        correlation_id: if is_stored { ticket } else { header_options.correlation_id },
        reply: if is_stored { Some(inbox.as_bytes()) } else { reply },
        header_options: &header_options,
        header_bytes: own.len() as u32,
        payload: Payload::Copied(&whole),
        ..Publication::EMPTY
    };
    let operator = PublisherId { shard: host.bus.sinks.own, connection: ADMINISTRATOR };
    let is_taken = if is_stored {
        host.bus.publish_as(operator, subject, &publication, host.turn)
    } else {
        host.bus.publish_as_server(subject, &publication, host.turn)
    };
    is_taken.then_some(is_stored)
}
