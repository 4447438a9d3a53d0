//! The cost of work, in steps of about 50 ns. Visiting a subscriber or trie node, a table operation and a
//! mesh record each cost one step.

use serde::{Deserialize, Serialize};

/// How much work a shard does between polls. Long turns use less CPU per message; short turns cut latency.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum TurnLength {
    #[default]
    Long,
    Short,
    /// A short turn with a smaller bulk budget, used while steps run slower than their price.
    Shortest,
}

impl TurnLength {
    /// Whether the rules of short turns apply.
    #[inline]
    pub fn is_short(self) -> bool {
        self != TurnLength::Long
    }

    /// Scales a long turn's allowance to this mode.
    #[inline]
    pub fn of(self, long: usize) -> usize {
        match self {
            TurnLength::Long => long,
            TurnLength::Short | TurnLength::Shortest => long.div_ceil(4),
        }
    }

    /// Scales an allowance for bulk traffic. Only these shrink in the shortest turns, so that interactive and
    /// connecting clients lose nothing, and runs and blocks stay intact.
    #[inline]
    pub fn of_bulk(self, long: usize) -> usize {
        if self == TurnLength::Shortest { long.div_ceil(16) } else { self.of(long) }
    }

    /// Scales the size of a mesh batch.
    pub fn of_batch(self, long: usize) -> usize {
        if self.is_short() { self.of(long).min(SHORT_BATCH_BYTES_MAX) } else { long }
    }
}

/// In a flood a request waits behind about eight batches, each way.
const SHORT_BATCH_BYTES_MAX: usize = 4 << 10;

/// The size of an interactive request in a mesh link, which is too small to pause its publisher for.
pub const SMALL_REQUEST_BYTES: usize = 2304;

/// Bytes copied per step.
pub const BYTES_PER_STEP: usize = 512;

/// The cost of writing to fresh memory, where each page fault takes microseconds.
#[inline]
pub fn steps_of_filling(bytes: usize) -> usize {
    bytes / 32
}

/// The cost of parsing an operation and delivering it to a few subscribers.
#[inline]
pub fn steps_of(bytes: usize) -> usize {
    4 + bytes / BYTES_PER_STEP
}

/// Bytes of control lines, subjects and headers per step. They are scanned more than once.
const TEXT_BYTES_PER_STEP: usize = 32;

/// The additional cost of scanning such text.
#[inline]
pub fn steps_of_text(bytes: usize) -> usize {
    bytes / TEXT_BYTES_PER_STEP
}

/// One connection's share of the reserve: enough for a request and its reply subscription.
pub const RESERVE_SHARE_STEPS: usize = 128;

/// Admitting a client.
pub const CONNECT_STEPS: usize = 128;

/// Sending a refusal, excluding its text.
pub const REFUSAL_STEPS: usize = 24;

/// Sending `INFO`.
pub const INFO_STEPS: usize = 128;

/// Rechecking the permissions of one subscription.
pub const RECHECK_STEPS: usize = 8;

/// Closing a connection, excluding its subscriptions and messages.
pub const CLOSE_STEPS: usize = 64;

/// A run may use this much even beyond its client's budget. Sending to a thousand subscribers is slow anyway,
/// so each send should be large.
pub const RUN_STEPS: usize = 1 << 16;

/// Encoding and queueing a block for a stream, excluding its messages.
pub const BLOCK_STEPS: usize = 16;

/// Adding or removing a subscription, including the announcement to other shards.
pub const INTEREST_STEPS: usize = 64;

/// Creating or removing an ack group, which has a dozen allocations.
pub const GROUP_STEPS: usize = 192;

/// Creating or removing a trie node.
pub const NODE_STEPS: usize = 3;

/// Adding or removing a member's points on a hash ring.
pub const RING_STEPS: usize = 256;

/// Choosing a group member.
pub const MEMBER_STEPS: usize = 16;

/// Members examined per step.
pub const MEMBERS_PER_STEP: usize = 4;

/// Retaining, delivering and releasing an ack group message.
pub const RETAIN_STEPS: usize = 32;

/// Building and storing a dead letter.
pub const DEAD_LETTER_STEPS: usize = 96;

/// Dropping a retained message.
pub const EVICT_STEPS: usize = 16;

/// Tracking a request and removing it again.
pub const TRACK_STEPS: usize = 64;

/// Adding a message to a deadline queue, or dropping it from one.
pub const DEADLINE_STEPS: usize = 48;

/// The cost of matching a text against permission or import rules.
pub fn steps_of_rules(rules: usize, bytes: usize) -> usize {
    rules * (1 + steps_of_text(bytes))
}

/// Whether to defer work: it is expensive, and the event has already used many steps.
#[inline]
pub fn should_defer_work(steps: usize, taken: i64) -> bool {
    steps > 128 && taken > 1024
}
