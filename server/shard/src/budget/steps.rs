//! What work is counted in: steps of about 50 ns. A receiver or a node visited is one, an operation on a
//! table, a record for another shard.

use serde::{Deserialize, Serialize};

/// How much a shard does before it looks for what has come meanwhile. Long turns take less time of the
/// processor for a message, short ones keep others waiting less.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum TurnLength {
    #[default]
    Long,
    Short,
    /// A short one with fewer steps for bulk, for while steps take longer than they are priced at.
    Shortest,
}

impl TurnLength {
    /// Whether the rules of short turns hold.
    #[inline]
    pub fn is_short(self) -> bool {
        self != TurnLength::Long
    }

    /// What such a turn has of something of which a long one has `long`.
    #[inline]
    pub fn of(self, long: usize) -> usize {
        match self {
            TurnLength::Long => long,
            TurnLength::Short | TurnLength::Shortest => long.div_ceil(4),
        }
    }

    /// Likewise, of the steps of those who say much or are sent much. Only these are fewer in the shortest
    /// turns: who says little or connects is to lose nothing, and runs and blocks are not to fall apart.
    #[inline]
    pub fn of_bulk(self, long: usize) -> usize {
        if self == TurnLength::Shortest { long.div_ceil(16) } else { self.of(long) }
    }

    /// Likewise, of the bytes of a batch to another shard.
    pub fn of_batch(self, long: usize) -> usize {
        if self.is_short() { self.of(long).min(SHORT_BATCH_BYTES_MAX) } else { long }
    }
}

/// In a flood a request waits behind about eight batches, each way.
const SHORT_BATCH_BYTES_MAX: usize = 4 << 10;

/// What a request of who says little adds to a link, with its head: too little to be held back for.
pub const LITTLE_BYTES: usize = 2304;

/// Bytes that are copied in a step.
pub const BYTES_A_STEP: usize = 512;

/// Steps that it takes to write so many bytes to memory that is new to the process: the kernel takes some
/// microseconds for a page.
#[inline]
pub fn steps_of_filling(bytes: usize) -> usize {
    bytes / 32
}

/// Steps that it takes to read an operation of so many bytes, and to do what it says to a few receivers.
#[inline]
pub fn steps_of(bytes: usize) -> usize {
    4 + bytes / BYTES_A_STEP
}

/// Bytes of lines, subjects and headers that are read in a step: they are looked at more than once.
const TEXT_BYTES_A_STEP: usize = 32;

/// Steps that it takes to read so many bytes of them, beside what each operation takes.
#[inline]
pub fn steps_of_text(bytes: usize) -> usize {
    bytes / TEXT_BYTES_A_STEP
}

/// What one connection has of a turn's reserve: a request, with a subscription for its reply.
pub const BRIEF_STEPS: usize = 128;

/// Steps that it takes to let a client in.
pub const CONNECT_STEPS: usize = 128;

/// Steps that it takes to tell a client that it may not do what it asked for, beside those of its text.
pub const REFUSAL_STEPS: usize = 24;

/// Steps that it takes to tell a client what the server is.
pub const INFO_STEPS: usize = 128;

/// Steps that it takes to judge whether a client may have a subscription.
pub const JUDGE_STEPS: usize = 8;

/// Steps that it takes to end a connection, beside those that what it had takes.
pub const CLOSE_STEPS: usize = 64;

/// Steps that a run of messages may take though its client has fewer left. A turn that sends to a thousand
/// receivers takes long anyway, and what it sends to each of them had better be much.
pub const RUN_STEPS: usize = 1 << 16;

/// Steps that it takes to make or to end a subscription, its announcement to other shards included.
pub const INTEREST_STEPS: usize = 64;

/// Steps that it takes to make or to forget a group that acknowledges, which has a dozen allocations.
pub const GROUP_STEPS: usize = 192;

/// Steps that it takes to make or to forget a node of the trie.
pub const NODE_STEPS: usize = 3;

/// Steps that it takes to give a member its places in the ring of a group with a key, or to take them.
pub const RING_STEPS: usize = 256;

/// Steps that it takes to choose a member of a group.
pub const MEMBER_STEPS: usize = 16;

/// Members that are looked at in a step.
pub const MEMBERS_A_STEP: usize = 4;

/// Steps that it takes to keep a message, to give it to a member, and to let go of it.
pub const KEEP_STEPS: usize = 32;

/// Steps that it takes to write the subject and the headers of a dead letter, and to keep it.
pub const LETTER_STEPS: usize = 96;

/// Steps that it takes to forget a kept message.
pub const FORGET_STEPS: usize = 16;

/// Steps that it takes to look after a request, and to forget it.
pub const WATCH_STEPS: usize = 64;

/// Steps that it takes to put a message with a deadline among others that wait, or to drop it there.
pub const TIMED_STEPS: usize = 48;

/// Steps that it takes to hold a text of so many bytes against so many rules.
pub fn steps_of_rules(rules: usize, bytes: usize) -> usize {
    rules * (1 + steps_of_text(bytes))
}

/// Whether what takes so many steps is left for later by an event that has taken so many: it is much, and
/// not the first such thing.
#[inline]
pub fn is_put_off(steps: usize, taken: i64) -> bool {
    steps > 128 && taken > 1024
}
