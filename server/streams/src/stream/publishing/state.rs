//! What a leader holds for batches, counters, schedules and dead letters. None of it is stored or replicated.

use crate::base::counter::Totals;
use crate::context::reply::Reply;
use crate::index::search::SubjectCursor;
use crate::machine::command::Position;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

pub const BATCH_ID_BYTES_MAX: usize = 64;

#[derive(Debug, Default)]
pub struct Publishing {
    pub atomic: BTreeMap<Box<[u8]>, AtomicBatch>,
    /// The bytes of all uncommitted atomic batches.
    pub staged_bytes: usize,
    /// By a random token, which identifies the batch in the log.
    pub fast: BTreeMap<u64, FastBatch>,
    pub tokens: BTreeMap<Box<str>, u64>,
    pub timeouts_due: u64,
    /// The tokens of closed fast batches that the state machine may remember as stopped.
    pub closed_fast: Vec<u64>,
    pub lookup: Lookup,
    pub timetable: Timetable,
    pub unroutable: Candidates,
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
    /// Encoded for the log.
    pub messages: Vec<u8>,
    pub last_offset: usize,
    pub count: u64,
    pub heard_at: u64,
    /// Counts the batch among those of its shard.
    pub _share: Arc<()>,
}

#[derive(Debug, Default)]
pub struct FastBatch {
    pub id: Box<str>,
    /// Without the sequence, the operation and the suffix.
    pub reply: Reply,
    pub allows_gaps: bool,
    /// Messages per acknowledgement: as the publisher wants, and as it was last told.
    pub flow_max: u64,
    pub flow: u64,
    /// The batch sequences last received, last applied and last acknowledged.
    pub received: u64,
    pub applied: u64,
    pub acknowledged: u64,
    /// Messages in the log.
    pub pending: usize,
    /// The stream sequence of the last stored message.
    pub stored: u64,
    /// The committing message repeated the one with that sequence.
    pub is_duplicate: bool,
    /// The sequence and operation that ended the batch. It is answered when nothing is pending.
    pub end: Option<(u64, u8)>,
    pub heard_at: u64,
    pub _share: Arc<()>,
}

/// The search for the totals that a log entry starts from.
#[derive(Debug, Default)]
pub struct Lookup {
    /// The number of the entry's first command, and the entry's length.
    pub entry: (u64, usize),
    /// The offsets of the next command, and of the next message if that is a batch.
    pub offsets: (usize, usize),
    pub totals: Totals,
    pub bytes: usize,
}

/// When each schedule is due. It is rebuilt from the stored messages.
#[derive(Debug, Default)]
pub struct Timetable {
    pub scan: Scan,
    /// Messages from this sequence on are examined one by one, and earlier ones by subject.
    pub scanned: u64,
    /// Subject numbers by due time and sequence, and the reverse.
    pub timers: BTreeMap<(u64, u64), u32>,
    pub by_subject: BTreeMap<u32, (u64, u64)>,
    pub fired_to: Position,
}

#[derive(Debug, Default)]
pub enum Scan {
    #[default]
    New,
    /// It begins once this command is applied, so that it sees all that has fired.
    After(u64),
    /// With a message that was found and is not read yet.
    Subjects(SubjectCursor, Option<u64>),
    Sequences,
}

impl Timetable {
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
pub struct Candidates {
    /// Sequences and sizes, oldest first.
    pub oldest: VecDeque<(u64, u64)>,
    /// The search continues at this sequence.
    pub searched: u64,
    /// The number of the last command that stores an unroutable message.
    pub proposed: u64,
}

impl Candidates {
    pub fn bytes(&self) -> usize {
        self.oldest.capacity() * size_of::<(u64, u64)>()
    }
}
