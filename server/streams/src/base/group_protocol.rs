//! The messages between a durable group's consumer and the shards of its members. They pass between nodes, so
//! these types are part of the wire format.
//!
//! A shard sends a [`GroupRequest`] like any other request, so it reaches the stream's leader behind the
//! member's earlier acknowledgements. The consumer sends jobs and each [`MemberNotice`] to the request's
//! reply subject, in order, with its *tenure* as the correlation id. Any of these messages may be lost.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::base::time::{DAY, MILLISECOND, parse_duration};

/// The prefix of a durable group's stream name.
pub const GROUP_STREAM: &str = "GROUP_";
/// The name of a durable group's consumer.
pub const GROUP_CONSUMER: &str = "members";
/// The subject of a [`GroupRequest`], before the stream's and the consumer's name. No client can reach it.
pub const GROUP_REQUESTS: &str = "$MEMBERS.";
/// The reply subject with which an outcome is stored, before the job's stream and sequence.
pub const OUTCOME_REPLIES: &str = "$GROUP.outcome.";
/// The same for a stream in another cluster, before the attempt's ticket and the job's stream and sequence.
pub const REMOTE_OUTCOME_REPLIES: &str = "$RB.outcome.";
/// The deliveries that one [`MemberReport`] lists.
pub const REPORTED_MAX: usize = 512;

/// Whether the publish with this reply subject is an outcome. The host may put a requester before the
/// subject.
pub fn is_outcome_reply(reply: &str) -> bool {
    reply.starts_with(OUTCOME_REPLIES) || reply.contains(REMOTE_OUTCOME_REPLIES)
}

/// A tenure for the consumer that was created at this Unix time. It is never 0.
pub fn new_tenure(created: u64, random: u64) -> u64 {
    XxHash3_64::oneshot(&created.to_le_bytes()) << 32 | random >> 32 | 1
}

/// Whether the sequences of one tenure mean the same jobs in the other. A recreated group reuses sequences.
pub fn is_same_consumer(tenure: u64, other: u64) -> bool {
    tenure >> 32 == other >> 32
}

#[derive(Debug, Serialize, Deserialize)]
pub enum GroupRequest {
    Member(MemberReport),
    /// A stream has answered the attempt to store this job's outcome.
    Outcome {
        sequence: u64,
        ticket: u64,
        answer: StoreAnswer,
    },
    /// The report of a member with the option `task`, and its name.
    Worker(MemberReport, String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Presence {
    Ready,
    /// The member has too much unsent output.
    Paused,
    /// The member takes no more jobs, but may acknowledge those that it holds.
    Unsubscribed,
    /// The member will acknowledge nothing more.
    Closed,
    /// The same for a worker whose node shuts down. The worker may claim its jobs through another node.
    Left,
}

impl Presence {
    pub fn is_closed(self) -> bool {
        matches!(self, Presence::Closed | Presence::Left)
    }
}

/// The complete state of a member, sent at each change and once per second.
#[derive(Debug, Serialize, Deserialize)]
pub struct MemberReport {
    /// A random number that identifies the member on its shard.
    pub number: u64,
    /// The slot and generation of the member's connection.
    pub connection: (u32, u32),
    pub presence: Presence,
    /// The only tenure whose jobs the member accepts.
    pub tenure: u64,
    /// The serial number of the last [`MemberNotice::Mark`].
    pub mark: u64,
    /// `held` covers the sequences from this one on.
    pub from: u64,
    /// If set, `held` ends before this sequence, and another report continues there.
    pub until: Option<u64>,
    /// The sequence and delivery count of each job that the member has not acknowledged, in order.
    pub held: Vec<(u64, u64)>,
    /// The member's own limit of deliveries, which replaces the group's `prefetch`.
    pub slots: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum MemberNotice {
    /// The member must accept jobs from this tenure only, and report again.
    RollCall,
    /// The member should report at once. The consumer no longer leads, or needs a report with its last mark.
    Resigned,
    /// Follows the delivery with this serial number. `stale` lists reported jobs that the member has lost.
    Mark { serial: u64, stale: Vec<(u64, u64)> },
    /// The consumer has forgotten a closed member.
    Dismissed,
    /// The new state of the member's circuit breaker.
    Breaker(String),
    /// A member with the option `task` should stop working on this delivery. `reason` is the value of the
    /// header `Task-Stop`.
    Stop { sequence: u64, deliveries: u64, reason: String },
}

#[derive(Debug, Serialize, Deserialize)]
pub enum StoreAnswer {
    Stored,
    /// The subject already has the one message that its stream allows.
    Preceded,
    /// The stream may accept the outcome later.
    Unavailable(String),
    /// The stream will never accept the outcome.
    Refused(String),
}

/// The prefix of a capability's limits in the metadata of its consumer. A dot and a tenant may follow the
/// name of the limit.
pub const LIMIT_KEYS: &str = "ringbolt.task_limit.";
/// The members of a consumer's info with the number of the tenants whose limits are not in its metadata, and
/// with some of those limits by encoded name. Only the answer to a [`QueuePatch`] has the second.
pub const STORED_TENANTS: &str = "task_tenant_count";
pub const SHOWN_TENANTS: &str = "task_tenants";
/// The header with which `configure` or a worker pauses a capability.
pub use ringbolt_protocol::tasks::headers::PAUSE;

/// What the verb `configure` changes. The consumer's leader applies it, so that concurrent changes do not
/// undo each other. `None` keeps a value. Times are in nanoseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueuePatch {
    pub attempts: Option<i64>,
    pub ack_wait: Option<i64>,
    pub pause: Option<u64>,
    /// Here `None` removes the key.
    pub metadata: BTreeMap<String, Option<String>>,
    /// The encoded name of the tenant whose limits the answer must show.
    pub tenant: Option<String>,
    /// The request's header [`SINCE`](super::task_protocol::SINCE).
    pub since: Option<String>,
}

impl QueuePatch {
    /// The metadata key under which a consumer update carries the patch as JSON. It is not stored.
    pub const KEY: &str = "ringbolt.task_patch";
}

/// A limit on the starts in any window of `period` nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rate {
    pub starts: u64,
    pub period: u64,
}

impl Rate {
    /// Reads a text such as `100/1m`.
    pub fn parse(text: &str) -> Option<Rate> {
        let (starts, period) = text.split_once('/').filter(|_| text.len() <= 64)?;
        Some(Rate {
            starts: starts.parse().ok().filter(|&starts| starts > 0)?,
            period: parse_duration(period).filter(|period| (MILLISECOND..=31 * DAY).contains(period))?,
        })
    }
}
