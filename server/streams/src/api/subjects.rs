//! Parses the subjects under `$JS` into a kind of request, a stream name and the remaining tokens.

use std::ops::RangeInclusive;

use ringbolt_protocol::decimal;
use serde::{Deserialize, Serialize};

use super::{backup, restore, unserved};
use crate::base::delivery::Delivery;
use crate::base::group_protocol::GROUP_REQUESTS;
use crate::base::task_protocol;

/// The operation of an API call. [`ENDPOINTS`] lists the subjects.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Verb {
    Account,
    Names,
    List,
    Create,
    Update,
    Delete,
    Info,
    Purge,
    Get,
    /// Deletes a message.
    Remove,
    /// Creates or updates a consumer.
    Define,
    DefineDurable,
    ConsumerNames,
    ConsumerList,
    ConsumerInfo,
    /// Deletes a consumer.
    Dismiss,
    StepDown,
    RemovePeer,
    /// An administrator's request under `$CLUSTER`, which no client can send.
    Operate,
    /// Any other subject under `$JS.API`. It names no stream, and `rest` is the whole call.
    Unsupported,
    Pause,
    Unpin,
    Reset,
    Snapshot,
}

impl Verb {
    /// Whether the call creates, updates or deletes a stream. The catalogue runs one such change per stream
    /// at a time.
    pub fn is_change(self) -> bool {
        matches!(self, Verb::Create | Verb::Update | Verb::Delete)
    }
}

/// For each endpoint: the prefix after `$JS.API.`, the verb, how many tokens may follow the prefix, and the
/// type of the response.
const ENDPOINTS: &[(&str, Verb, RangeInclusive<usize>, &str)] = &[
    ("INFO", Verb::Account, 0..=0, "account_info"),
    ("STREAM.NAMES", Verb::Names, 0..=0, "stream_names"),
    ("STREAM.LIST", Verb::List, 0..=0, "stream_list"),
    ("STREAM.CREATE.", Verb::Create, 1..=1, "stream_create"),
    ("STREAM.UPDATE.", Verb::Update, 1..=1, "stream_update"),
    ("STREAM.DELETE.", Verb::Delete, 1..=1, "stream_delete"),
    ("STREAM.INFO.", Verb::Info, 1..=1, "stream_info"),
    ("STREAM.PURGE.", Verb::Purge, 1..=1, "stream_purge"),
    ("STREAM.MSG.GET.", Verb::Get, 1..=1, "stream_msg_get"),
    ("STREAM.MSG.DELETE.", Verb::Remove, 1..=1, "stream_msg_delete"),
    ("CONSUMER.CREATE.", Verb::Define, 1..=usize::MAX, "consumer_create"),
    ("CONSUMER.DURABLE.CREATE.", Verb::DefineDurable, 2..=2, "consumer_create"),
    ("CONSUMER.NAMES.", Verb::ConsumerNames, 1..=1, "consumer_names"),
    ("CONSUMER.LIST.", Verb::ConsumerList, 1..=1, "consumer_list"),
    ("CONSUMER.INFO.", Verb::ConsumerInfo, 2..=2, "consumer_info"),
    ("CONSUMER.DELETE.", Verb::Dismiss, 2..=2, "consumer_delete"),
    ("STREAM.LEADER.STEPDOWN.", Verb::StepDown, 1..=1, "stream_leader_stepdown"),
    ("STREAM.PEER.REMOVE.", Verb::RemovePeer, 1..=1, "stream_remove_peer"),
    // A removal copies the replica first, as an evacuation does.
    ("STREAM.PEER.EVACUATE.", Verb::RemovePeer, 1..=1, "stream_evacuate_peer"),
    ("CONSUMER.LEADER.STEPDOWN.", Verb::StepDown, 2..=2, "consumer_leader_stepdown"),
    ("STREAM.SNAPSHOT.", Verb::Snapshot, 1..=1, "stream_snapshot"),
    ("STREAM.RESTORE.", Verb::Create, 1..=1, restore::BEGIN_KIND),
    ("CONSUMER.PAUSE.", Verb::Pause, 2..=2, "consumer_pause"),
    ("CONSUMER.UNPIN.", Verb::Unpin, 2..=2, "consumer_unpin"),
    ("CONSUMER.RESET.", Verb::Reset, 2..=2, "consumer_reset"),
];

#[derive(Clone, Copy, Debug)]
pub enum RequestKind {
    Acknowledge(Delivery),
    /// The reply to a flow control request.
    Flow,
    /// A pull request.
    Next,
    /// A direct get.
    Direct,
    /// A [`backup::Request`].
    Backup,
    /// A chunk of a restore, or the acknowledgement of a snapshot's chunk.
    Transfer,
    /// A shard's request to a durable group.
    Group,
    /// A request of tasks. `rest` is its verb and its capability.
    Task,
    /// A call that goes through the catalogue, with the type of its JSON response.
    Call(Verb, &'static str),
}

const ACK_PREFIX: &str = "$JS.ACK.";
const GET_PREFIX: &str = "$JS.API.DIRECT.GET.";
pub const PULL_PREFIX: &str = "$JS.API.CONSUMER.MSG.NEXT.";

/// A parsed request subject.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    pub kind: RequestKind,
    pub stream: &'a str,
    /// The tokens after the stream's name. They start with the consumer's name if there is one.
    pub rest: &'a str,
}

impl Target<'_> {
    /// Whether this is the verb `output`, which the stream `TASKS` serves until there is a stream of output.
    pub fn is_task_viewer(&self) -> bool {
        matches!(self.kind, RequestKind::Task) && first(self.rest).0 == "output"
    }
}

/// Whether a message on this subject is a request for the streams: an API call, an acknowledgement, a flow
/// control reply, part of a snapshot transfer, or a request of tasks.
pub fn is_request(subject: &[u8]) -> bool {
    [&b"$JS.ACK."[..], b"$JS.API.", b"$JS.FC.", b"$JS.SNAPSHOT.", task_protocol::REQUESTS.as_bytes()]
        .iter()
        .any(|prefix| subject.starts_with(prefix))
}

/// Returns the type of the response to an API call, such as `stream_info`, or `None` if the subject is not
/// that of a call.
pub fn response_kind(subject: &str) -> Option<&'static str> {
    if let RequestKind::Call(_, kind) = read(subject)?.kind { Some(kind) } else { None }
}

/// Splits a subject into its first token and the rest.
pub fn first(text: &str) -> (&str, &str) {
    text.bytes().position(|byte| byte == b'.').map_or((text, ""), |dot| (&text[..dot], &text[dot + 1..]))
}

/// For an ack or a direct get by subject: the length of the prefix that names its consumer or stream,
/// including the last dot. Requests with the same prefix can form a block.
pub fn block_prefix(subject: &str) -> Option<usize> {
    let rest = match read(subject)? {
        Target { kind: RequestKind::Acknowledge(_), rest, .. } => first(rest).1,
        Target { kind: RequestKind::Direct, rest, .. } if !rest.is_empty() => rest,
        _ => return None,
    };
    Some(subject.len() - rest.len())
}

/// Parses the five numbers at the end of an ack subject.
#[inline]
pub fn read_delivery(numbers: &str) -> Option<Delivery> {
    let mut rest = numbers.as_bytes();
    let mut number = || {
        let (number, digits) = decimal::parse_leading(rest, 19)?;
        rest = rest[digits..].strip_prefix(b".")?;
        Some(number)
    };
    let delivery = Delivery { deliveries: number()?, sequence: number()?, consumer_seq: number()? };
    // The timestamp and the pending count must follow.
    (rest.iter().filter(|&&byte| byte == b'.').count() == 1).then_some(delivery)
}

/// Parses a subject. Returns `None` if streams do not serve it.
pub fn read(subject: &str) -> Option<Target<'_>> {
    let target = |kind, names| {
        let (stream, rest) = first(names);
        Some(Target { kind, stream, rest })
    };
    if let Some(names) = subject.strip_prefix(ACK_PREFIX) {
        let (stream, rest) = first(names);
        let (_consumer, numbers) = first(rest);
        return Some(Target { kind: RequestKind::Acknowledge(read_delivery(numbers)?), stream, rest });
    }
    for (prefix, kind) in [
        (GET_PREFIX, RequestKind::Direct),
        (PULL_PREFIX, RequestKind::Next),
        ("$JS.FC.", RequestKind::Flow),
        (restore::CHUNKS, RequestKind::Transfer),
        (restore::SNAPSHOT_ACKS, RequestKind::Transfer),
        (backup::CALL, RequestKind::Backup),
        (GROUP_REQUESTS, RequestKind::Group),
        ("$CLUSTER.", RequestKind::Call(Verb::Operate, "cluster")),
        (backup::FINISH, RequestKind::Call(Verb::Update, backup::FINISH_KIND)),
    ] {
        if let Some(names) = subject.strip_prefix(prefix) {
            return target(kind, names);
        }
    }
    if let Some(rest) = subject.strip_prefix(task_protocol::REQUESTS) {
        let stream = task_protocol::stream_of(first(rest).0);
        return Some(Target { kind: RequestKind::Task, stream, rest });
    }
    // An import of the API under a prefix also receives the prefixed subjects of buckets, which are not API
    // calls.
    let call = subject.strip_prefix("$JS.API.").filter(|call| !call.starts_with('$'))?;
    let served = ENDPOINTS.iter().find_map(|&(prefix, verb, ref tokens, kind)| {
        let names = call.strip_prefix(prefix)?;
        target(RequestKind::Call(verb, kind), names)
            .filter(|_| tokens.contains(&names.split_terminator('.').count()))
    });
    served.or_else(|| {
        Some(Target {
            kind: RequestKind::Call(Verb::Unsupported, unserved::kind(call)),
            stream: "",
            rest: call,
        })
    })
}
