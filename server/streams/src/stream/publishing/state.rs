//! A leader's in-memory state for batches, counters, schedules and dead letters. It is not stored or
//! replicated.

use crate::base::counter::Totals;
use crate::context::reply::Reply;
use crate::index::search::SubjectCursor;
use crate::machine::command::FiredTo;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub const BATCH_ID_BYTES_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Publishing {
    /// The uncommitted atomic batches, by batch id.
    pub atomic: BTreeMap<Box<[u8]>, AtomicBatch>,
    /// The bytes of all uncommitted atomic batches.
    pub staged_bytes: usize,
    /// The open fast batches, by a random token that identifies the batch in the log.
    pub fast: BTreeMap<u64, FastBatch>,
    /// The tokens of the fast batches, by batch id.
    pub tokens: BTreeMap<Box<str>, u64>,
    /// When to check for idle batches, in monotonic nanoseconds.
    pub timeouts_due: u64,
    /// The tokens of closed fast batches that the state machine may remember as stopped.
    pub closed_fast: Vec<u64>,
    pub totals_lookup: TotalsLookup,
    pub timetable: Timetable,
    pub unroutable: EvictionCandidates,
    /// When the host may next be asked to review the size of the dead-letter stream.
    pub size_review_at: u64,
}

impl Publishing {
    pub fn bytes(&self) -> usize {
        self.staged_bytes
            + 512 * (self.atomic.len() + self.fast.len())
            + 96 * self.timetable.timers.len()
            + self.unroutable.bytes()
    }

    pub fn take_atomic(&mut self, id: &[u8]) -> Option<AtomicBatch> {
        self.atomic.remove(id).inspect(|batch| self.staged_bytes -= batch.messages.len())
    }
}

#[derive(Debug, Default)]
pub struct AtomicBatch {
    /// The staged messages, encoded for the log.
    pub messages: Vec<u8>,
    /// The byte offset of the last message in `messages`.
    pub last_offset: usize,
    pub count: u64,
    /// When the last message arrived, in monotonic nanoseconds.
    pub active_at: u64,
    /// The reference count of this `Arc` counts the shard's atomic batches.
    pub _share: Arc<()>,
}

#[derive(Debug, Default)]
pub struct FastBatch {
    pub id: Box<str>,
    /// The reply address, without the sequence, the operation and the suffix of its subject.
    pub reply: Reply,
    /// The batch continues after a lost or refused message.
    pub allows_gaps: bool,
    /// The most messages per acknowledgement that the publisher accepts.
    pub flow_max: u64,
    /// The current number of messages per acknowledgement.
    pub flow: u64,
    /// The batch sequences last received, last applied and last acknowledged.
    pub received: u64,
    pub applied: u64,
    pub acknowledged: u64,
    /// The number of messages that are proposed and not yet applied.
    pub pending: usize,
    /// The stream sequence of the last stored message.
    pub stored: u64,
    /// The committing message was a duplicate of the message at `stored`.
    pub is_duplicate: bool,
    /// The sequence and operation that ended the batch. The final ack is sent when nothing is pending.
    pub end: Option<(u64, u8)>,
    /// When a message last arrived or was applied, in monotonic nanoseconds.
    pub active_at: u64,
    /// The reference count of this `Arc` counts the shard's fast batches.
    pub _share: Arc<()>,
}

/// The search for the counter totals that a log entry starts from.
#[derive(Debug, Default)]
pub struct TotalsLookup {
    /// The number of the entry's first command.
    pub first_command: u64,
    /// The entry's length. The search starts again if the entry grows.
    pub entry_bytes: usize,
    /// The byte offset of the next command in the entry.
    pub command_offset: usize,
    /// If that command is a batch, the byte offset of its next message.
    pub message_offset: usize,
    pub totals: Totals,
    /// The size of the subjects and messages that were read for `totals`.
    pub bytes: usize,
}

/// When each schedule is due. It is rebuilt from the stored messages.
#[derive(Debug, Default)]
pub struct Timetable {
    pub scan: Scan,
    /// Messages from this sequence on are examined one by one, and earlier ones by subject.
    pub scanned: u64,
    /// Subject numbers, by the schedule's due time (Unix nanoseconds) and sequence.
    pub timers: BTreeMap<(u64, u64), u32>,
    /// The reverse of `timers`.
    pub by_subject: BTreeMap<u32, (u64, u64)>,
    /// How far schedules have fired, including proposed commands.
    pub fired_to: FiredTo,
}

/// The progress of rebuilding a timetable.
#[derive(Debug, Default)]
pub enum Scan {
    #[default]
    New,
    /// The scan begins once this command is applied, so that it sees every schedule that has fired.
    After(u64),
    /// The last message of each subject is examined. Holds a sequence that was found and is not yet read.
    Subjects(SubjectCursor, Option<u64>),
    /// New messages are examined in order.
    Sequences,
}

impl Timetable {
    /// Replaces or removes the timer of a subject.
    pub fn set(&mut self, subject: u32, timer: Option<(u64, u64)>) {
        if let Some(old) = self.by_subject.remove(&subject) {
            self.timers.remove(&old);
        }
        if let Some(timer) = timer {
            self.timers.insert(timer, subject);
            self.by_subject.insert(subject, timer);
        }
    }
}

/// The dead-letter stream's oldest unroutable messages. They are found in advance, because a publish cannot
/// wait for the disk.
#[derive(Debug, Default)]
pub struct EvictionCandidates {
    /// Sequences and sizes in bytes, oldest first.
    pub oldest: VecDeque<(u64, u64)>,
    /// The search continues at this sequence.
    pub searched: u64,
    /// The number of the last command that stores an unroutable message.
    pub proposed: u64,
}

impl EvictionCandidates {
    pub fn bytes(&self) -> usize {
        self.oldest.capacity() * size_of::<(u64, u64)>()
    }
}
