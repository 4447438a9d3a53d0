//! What the leader of a capability's queue knows about its jobs, beyond what any durable group does.

use std::collections::{BTreeMap, VecDeque};

use compact_str::CompactString;

use super::task_limits::Limiter;
use super::task_pauses::Pauses;
use super::task_refusals::Refusals;
use crate::base::task_relay::AttemptError;
use crate::base::time::{MILLISECOND, SECOND};
use crate::config::group_options::TaskOptions;
use crate::index::sequences::Sequences;

/// How long a queue waits for something that it checks again by itself.
pub const HOLD_NANOS: u64 = 2 * SECOND;
/// A hold that only the feed ends.
pub const UNTIL_RECONCILED: u64 = u64::MAX;
/// With this much in notes, the queue delivers no more jobs.
const PAUSING_BYTES: usize = 8 << 20;
const NOTE_BYTES: usize = 128;
const TIMEOUT_BYTES: usize = 40;
pub const START_WAIT_BOUNDS: [u64; 8] = [
    10 * MILLISECOND,
    100 * MILLISECOND,
    SECOND,
    10 * SECOND,
    60 * SECOND,
    300 * SECOND,
    1800 * SECOND,
    21_600 * SECOND,
];

/// An event that the records of a job's task have yet to show.
#[derive(Debug)]
pub enum Note {
    Started {
        attempt: u64,
        worker: CompactString,
        /// The Unix time of the run.
        time: u64,
    },
    AttemptFailed(Box<AttemptError>),
    /// The job has an outcome.
    Ended,
}

impl Note {
    pub fn bytes(&self) -> usize {
        let Note::AttemptFailed(failure) = self else { return NOTE_BYTES };
        2 * NOTE_BYTES + failure.error.len() + failure.detail.len()
    }
}

/// A pause that the consumer's configuration does not have yet.
#[derive(Clone, Copy, Debug)]
pub struct RequestedPause {
    /// Unix time in nanoseconds.
    pub until: u64,
    /// The monotonic time of the next attempt to log it.
    pub log_at: u64,
}

#[derive(Debug, Default)]
pub struct TaskJobs {
    pub options: TaskOptions,
    /// Each note with the sequence of its job, until the records have it.
    notes: VecDeque<(u64, Note)>,
    note_bytes: usize,
    /// The jobs whose outcome has a note.
    pub(super) relayed: Sequences,
    /// The jobs that are not settled although their tasks have ended.
    pub(super) ended: Sequences,
    /// The jobs that get no further delivery, because their tasks are about to be canceled.
    pub(super) withheld: Sequences,
    /// The jobs whose last attempt waits for another worker.
    pub(super) postponed: Sequences,
    /// The monotonic time at which each attempt with a timeout fails.
    pub(super) timeouts: BTreeMap<u64, u64>,
    /// The stream's next sequence when this leader began. No earlier leader has delivered a later job.
    pub(super) inherited_end: u64,
    /// Until this monotonic time, dead letters are sent only once.
    pub(super) lacks_dead_letters_until: u64,
    /// The queue delivers nothing until this monotonic time. It is held while it may not know which tasks
    /// have ended.
    pub held_until: Option<u64>,
    /// A job was removed although its task may be unfinished.
    pub has_lost_job: bool,
    /// The jobs that were taken back without counting their delivery.
    pub(super) recalled: Sequences,
    pub(super) refusals: Refusals,
    /// The orphans that only their timer frees, because their workers may yet claim them, or report progress
    /// through a new connection.
    pub(super) attended: Sequences,
    /// The sweeps within which the members report the handlers that an earlier leader has told to stop.
    pub(super) roll_call_sweeps: u8,
    /// The ledger has named all keys that suspended tasks hold.
    pub(super) knows_held_keys: bool,
    pub limiter: Limiter,
    pub(super) pause: Option<RequestedPause>,
    pub pauses: Pauses,
    /// The tenants whose limits are to be removed, each with the monotonic time of the next attempt, and
    /// whether an attempt is due.
    pub deleted_tenants: BTreeMap<CompactString, u64>,
    pub must_log_limits: bool,
    /// The first starts by the time that their jobs have waited, and the sum of those times.
    pub start_waits: [u64; START_WAIT_BOUNDS.len() + 1],
    pub start_wait_micros: u64,
}

impl TaskJobs {
    pub fn new(options: TaskOptions, inherited_end: u64, held_until: Option<u64>) -> TaskJobs {
        TaskJobs { options, inherited_end, held_until, ..TaskJobs::default() }
    }

    pub fn bytes(&self) -> usize {
        let sets =
            [&self.relayed, &self.ended, &self.withheld, &self.postponed, &self.recalled, &self.attended]
                .map(Sequences::heap_bytes);
        size_of::<TaskJobs>()
            + self.note_bytes
            + self.limiter.bytes()
            + self.pauses.bytes()
            + self.refusals.bytes()
            + self.timeouts.len() * TIMEOUT_BYTES
            + sets.iter().sum::<usize>()
    }

    pub fn may_deliver(&self) -> bool {
        self.held_until.is_none() && self.note_bytes < PAUSING_BYTES
    }

    pub(super) fn note(&mut self, sequence: u64, note: Note) {
        self.note_bytes += note.bytes();
        self.notes.push_back((sequence, note));
    }

    pub(super) fn count_wait(&mut self, nanos: u64) {
        self.start_waits[START_WAIT_BOUNDS.partition_point(|&bound| bound < nanos)] += 1;
        self.start_wait_micros = self.start_wait_micros.wrapping_add(nanos / 1000);
    }

    pub fn notes(&self) -> &VecDeque<(u64, Note)> {
        &self.notes
    }

    /// Drops the oldest notes.
    pub fn confirm_notes(&mut self, count: usize) {
        self.note_bytes -= self.notes.drain(..count).map(|(_, note)| note.bytes()).sum::<usize>();
    }

    pub(super) fn forget(&mut self, sequence: u64) {
        self.relayed.remove(sequence);
        self.ended.remove(sequence);
        self.withheld.remove(sequence);
        self.postponed.remove(sequence);
        self.timeouts.remove(&sequence);
        self.recalled.remove(sequence);
        self.refusals.forget(sequence);
        self.attended.remove(sequence);
        self.limiter.revoke(sequence);
    }

    pub(super) fn check(&self) {
        assert_eq!(self.note_bytes, self.notes.iter().map(|(_, note)| note.bytes()).sum::<usize>(), "notes");
    }
}
