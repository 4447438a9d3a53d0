//! The data of message traces and of exported spans.

use crate::base::ids::{AccountId, ConnectionId, Nanos, ShardId};
use ringbolt_streams::StreamId;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A W3C `traceparent` header whose sampled flag is set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TraceParent {
    pub trace_id: u128,
    pub span_id: u64,
}

impl TraceParent {
    /// Reads the first such header of a block. Its name may have any case.
    pub fn find(block: &[u8]) -> Option<TraceParent> {
        const NAME: &[u8] = b"traceparent:";
        let value = ringbolt_protocol::headers::lines(block).skip(1).find_map(|line| {
            let (name, value) = line.split_at_checked(NAME.len())?;
            name.eq_ignore_ascii_case(NAME).then_some(value)
        })?;
        let mut rest = Some(str::from_utf8(value).ok()?.trim().as_bytes());
        let mut hex = |digits| {
            let (field, after) = rest?.split_at_checked(digits)?;
            rest = if after.is_empty() { None } else { Some(after.strip_prefix(b"-")?) };
            let add =
                |number: u128, &digit: &u8| Some(number << 4 | u128::from(char::from(digit).to_digit(16)?));
            field.iter().try_fold(0, add)
        };
        let [version, trace_id, span_id, flags] = [hex(2)?, hex(32)?, hex(16)?, hex(2)?];
        // Later versions may add fields.
        let is_known = version < 0xff && (version > 0 || rest.is_none());
        (is_known && trace_id != 0 && span_id != 0 && flags & 1 == 1)
            .then_some(TraceParent { trace_id, span_id: span_id as u64 })
    }

    /// Samples by trace id, so that all shards and servers agree.
    pub(crate) fn is_within(self, percent: u8) -> bool {
        (self.trace_id as u64 % 100) < u64::from(percent)
    }
}

/// One shard's work on a message. The I/O layer adds the span id and the end time.
#[derive(Debug)]
pub struct Span {
    pub parent: TraceParent,
    pub start_unix_nanos: u64,
    pub shard: ShardId,
    /// `client`, `route`, `leaf` or `shard`.
    pub source: &'static str,
    pub account: String,
    pub subject: String,
    pub body_bytes: usize,
    /// The subscriptions and queue groups that match on this shard, and the streams.
    pub subscriptions: usize,
    pub queue_groups: usize,
    pub streams: usize,
    pub error: Option<&'static str>,
}

/// Identifies a trace on its way between shards.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ticket {
    /// The shard that publishes the trace.
    pub shard: ShardId,
    pub number: u64,
    /// The account in which the message entered this server.
    pub account: AccountId,
    pub is_only: bool,
    /// How many times the message has moved between shards.
    pub depth: u8,
}

/// What one shard did with a traced message.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TracePart<E> {
    pub ticket: Ticket,
    pub at: Nanos,
    pub events: Vec<E>,
    /// The copies sent to other shards, each of which yields another part.
    pub forwarded: u32,
    /// The copies sent to other servers.
    pub hops: u32,
    pub is_incomplete: bool,
}

/// An event, and the object whose name it still lacks.
pub type Unnamed = (Value, Option<Named>);

#[derive(Clone, Copy, Debug)]
pub enum Named {
    Client(ConnectionId),
    Stream(AccountId, StreamId),
}

/// The start of a client's text, for a record of bounded size.
pub(crate) fn shortened(text: &str) -> &str {
    &text[..text.floor_char_boundary(256)]
}
