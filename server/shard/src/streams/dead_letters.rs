//! The stream of an account's dead letters.

use super::envelope::{ADMINISTRATOR, INTERNAL_INBOX};
use super::host::ShardHost;
use crate::base::ids::{AccountId, ConnectionId};
use crate::base::reserved::{self, DEAD_LETTERS};
use crate::base::task_requests::is_task_request;
use crate::base::timestamp;
use crate::limits::Limits;
use crate::message::{HeaderOptions, Payload, Publication};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ringbolt_protocol::headers::{self, DELIVERED, MESSAGE_ID, PUBLISHER, REASON, REPLY, UNROUTABLE};
use ringbolt_streams::codes;
use ringbolt_streams::own_api::{Answer, Call, Discard, StreamConfig, StreamInfo};
use ringbolt_streams::task_protocol::AS_CONFIGURED_KEY;
use ringbolt_streams::{Host, Incident, Incoming, Streams, without_headers};
use serde_json::Value;

pub use crate::cluster::remote_streams::DEAD_LETTERS_STREAM;

/// The administrator-only subject under `$JS.API` that republishes and deletes the dead letter `{"seq":N}`.
pub const REPLAY_DEAD_LETTER: &str = "LETTER.REPLAY";

/// The stream grows to this fraction of the storage. Where even its least size has no room, that shrinks by
/// the same factor.
const DIVISOR: u64 = 8;
const BYTES_MIN: u64 = 32 << 10;
/// The default size of the stream in version 0.6.0.
const FORMER_BYTES: u64 = 16 << 20;

fn largest_letter_bytes(limits: &Limits) -> u64 {
    limits.payload_bytes_max as u64 + (64 << 10)
}

/// The size with which the stream is created. `max_bytes` reserves storage, so the share comes only with use.
fn least_bytes(limits: &Limits) -> u64 {
    largest_letter_bytes(limits).max(limits.dead_letters_bytes_max as u64)
}

fn with_share(mut config: StreamConfig, bytes: u64) -> StreamConfig {
    (config.max_bytes, config.discard) = (bytes as i64, Discard::New);
    config.metadata.insert(AS_CONFIGURED_KEY.into(), "true".into());
    config
}

fn has_share(config: &StreamConfig) -> bool {
    config.metadata.get(AS_CONFIGURED_KEY).is_some_and(|value| value == "true")
}

/// A call that creates or updates the stream, and whether it asks for the stream's share of the storage.
#[derive(Clone, Debug)]
pub struct Provision {
    call: Call,
    has_share: bool,
}

impl Provision {
    fn new(call: fn(&StreamConfig) -> Call, config: &StreamConfig) -> Provision {
        Provision { call: call(config), has_share: has_share(config) }
    }

    pub fn call(&self) -> Call {
        self.call.clone()
    }

    /// Whether the account or the server had no room for the stream.
    pub fn lacks_room(&self, answer: &Answer) -> bool {
        match answer.code() {
            Some(codes::STORAGE_LIMIT | codes::STREAM_BYTES_LIMIT) => true,
            // In a cluster, a lack of storage shows as a lack of nodes. That may pass, so it shrinks no new
            // stream.
            Some(codes::NO_PEERS) => self.has_share,
            _ => false,
        }
    }
}

/// The requests that create the stream, each for the case that the one before has found no room.
pub fn creations(limits: &Limits, replicas: u8) -> Vec<Provision> {
    let least = least_bytes(limits);
    let config = StreamConfig {
        name: DEAD_LETTERS_STREAM.into(),
        subjects: vec![format!("{DEAD_LETTERS}>")],
        max_bytes: least as i64,
        discard: Discard::New,
        num_replicas: replicas.into(),
        ..StreamConfig::default()
    };
    let sizes = std::iter::successors(Some(least / DIVISOR), |bytes| Some(bytes / DIVISOR));
    let shrunken = sizes.take_while(|&bytes| bytes >= BYTES_MIN).map(|bytes| StreamConfig {
        max_bytes: bytes as i64,
        max_msg_size: (bytes / 4 * 3) as i64,
        ..config.clone()
    });
    let configs = std::iter::once(config.clone()).chain(shrunken);
    configs.map(|config| Provision::new(Call::create_stream, &config)).collect()
}

/// Like [`creations`], for a stream that may exist with this info. It gets at least so many replicas, and its
/// share if it has begun to fill the size that the server has given it.
pub fn provisions(
    account: AccountId,
    info: Answer,
    replicas: u8,
    streams: &Streams,
    host: &ShardHost<'_, '_>,
) -> Vec<Provision> {
    let limits = host.bus.limits();
    let Answer::Stream(info) = info else { return creations(limits, replicas) };
    let StreamInfo { mut config, bytes: used, .. } = *info;
    let present = config.num_replicas as u8;
    let replicas = replicas.max(present);
    config.num_replicas = replicas.into();
    let share = host.share_of_store(account, replicas, DIVISOR as i64, streams) as u64;
    let is_default = |size: &u64| [least_bytes(limits), FORMER_BYTES].contains(size) && !has_share(&config);
    let is_filling = |&size: &u64| used > size / 4 || used + largest_letter_bytes(limits) > size;
    let size = u64::try_from(config.max_bytes).ok().filter(is_default).filter(is_filling);
    let grown = size.map(|size| with_share(config.clone(), share.max(size)));
    let configs = grown.into_iter().chain((present < replicas).then_some(config));
    configs.map(|config| Provision::new(Call::update_stream, &config)).collect()
}

/// A conflict is no failure: the account already has a stream for dead letters.
pub fn report_failure(answer: &Answer, host: &mut ShardHost<'_, '_>) {
    if let Answer::Refused(code, why) = answer
        && ![codes::NAME_IN_USE, codes::SUBJECTS_OVERLAP].contains(code)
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
/// or `None` if the letter must stay.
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
    let connection = if is_stored { ADMINISTRATOR } else { ConnectionId::NOBODY };
    let is_taken = host.bus.publish_replay(connection, subject, &publication, host.turn);
    is_taken.then_some(is_stored)
}
