//! What the leader of a durable group knows beyond the log: its members, why jobs have failed, and the
//! outcomes that are being stored. A new leader starts without any of it.

use std::collections::BTreeMap;

use super::members::Members;
use super::task_jobs::TaskJobs;
use crate::base::scheduler::earliest;
use crate::base::task_run::Run;
use crate::context::reply::Reply;
use crate::index::sequences::Sequences;

/// Estimates that cover an error text, or a few reply subjects.
const HISTORY_BYTES: usize = 1024;
const CONFIRMATION_BYTES: usize = 512;
pub const OUTCOME_BYTES: usize = 1024;

/// The failed deliveries of a job.
#[derive(Debug, Default)]
pub struct History {
    /// The numbers of the members that have failed the job.
    pub tried: Vec<u64>,
    /// The last text that a member has given with a verb, on one line.
    pub error: String,
    /// The last delivery timed out, or its member asked for a delay.
    pub is_overload: bool,
    pub is_poison: bool,
    /// The job is dead, and its failure has reached its result subject if it has one.
    pub is_reported: bool,
    /// Set once the job's task has ended: how often its dead letter has been sent.
    pub dead_letter_attempts: Option<u8>,
    /// What the worker of a task has named with the last failure: its run, and the hashes of the children
    /// that have caused it.
    pub run: Option<Run>,
    pub causes: Vec<u64>,
}

/// A result or a failure on its way to the job's result subject.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Empty until it has been read from the job.
    pub subject: String,
    /// The header block, or empty.
    pub headers: Vec<u8>,
    pub payload: Vec<u8>,
    pub is_failure: bool,
    /// The payload is the state of a task, which only its records may receive.
    pub is_suspension: bool,
    /// Matches the storing stream's answers to this outcome.
    pub ticket: u64,
    /// When a stream last listened to the subject, in monotonic nanoseconds.
    pub stream_seen_at: Option<u64>,
    /// The memory that is counted for it.
    pub bytes: usize,
}

#[derive(Debug, Default)]
pub struct Dispatch {
    /// A random number. A member accepts jobs from one tenure at a time.
    pub tenure: u64,
    pub members: Members,
    /// The number of deliveries in this tenure.
    pub serial: u64,
    /// The value of `serial` when a silent member was last given up.
    pub given_up_serial: u64,
    /// Counts the jobs that members have finished or rejected, and their reports of progress.
    pub progress_count: u64,
    /// Jobs in flight whose member is unknown, because an earlier leader has delivered them or because their
    /// member is silent.
    pub orphans: Sequences,
    /// The sweeps that members still have for claiming the orphans. `None` if the members cannot know them.
    pub orphan_sweeps: Option<u8>,
    /// The sequence at which this sweep's release of orphans continues.
    pub orphans_from: u64,
    /// The same for an earlier leader's orphans without a key, which an unreachable node does not hold up,
    /// and the sequence at which their release continues.
    pub keyless_sweeps: Option<u8>,
    pub keyless_from: u64,
    /// The monotonic time of the next sweep for silent members, and the member with which it continues.
    pub sweep_at: u64,
    pub sweep_from: usize,
    /// By sequence.
    pub histories: BTreeMap<u64, History>,
    pub outcomes: BTreeMap<u64, Outcome>,
    pub outcome_bytes: usize,
    /// The number of outcomes that are results.
    pub results: usize,
    /// The members that wait until a job is settled, by sequence.
    pub unconfirmed: BTreeMap<u64, Vec<Reply>>,
    /// The members whose job is settled, until they are passed to the stream.
    pub confirmed: Vec<Reply>,
    /// The waiting jobs that have gone ahead of the first retry.
    pub overtakes: u8,
    /// Set in the queue of a capability.
    pub tasks: Option<Box<TaskJobs>>,
}

impl Dispatch {
    pub fn bytes(&self) -> usize {
        size_of::<Dispatch>()
            + self.members.bytes()
            + self.orphans.heap_bytes()
            + self.histories.len() * HISTORY_BYTES
            + self.unconfirmed.len() * CONFIRMATION_BYTES
            + self.outcome_bytes
            + self.tasks.as_ref().map_or(0, |tasks| tasks.bytes())
    }

    pub fn due(&self) -> Option<u64> {
        let held_until = self.tasks.as_ref().and_then(|tasks| tasks.held_until);
        earliest([
            Some(self.sweep_at),
            held_until,
            self.tasks.as_ref().and_then(|tasks| tasks.limiter.windows.due()),
            self.members.due(),
            (!self.confirmed.is_empty()).then_some(0),
        ])
    }

    /// The handlers that may be running.
    pub fn handlers(&self) -> u64 {
        self.members.handlers() as u64 + self.orphans.count()
    }

    pub fn is_in_flight(&self, sequence: u64) -> bool {
        self.members.holders.contains_key(&sequence) || self.orphans.contains(sequence)
    }

    pub fn insert_outcome(&mut self, sequence: u64, mut outcome: Outcome) {
        outcome.bytes = OUTCOME_BYTES + outcome.headers.len() + outcome.payload.len();
        self.outcome_bytes += outcome.bytes;
        self.results += usize::from(!outcome.is_failure);
        let before = self.outcomes.insert(sequence, outcome);
        debug_assert!(before.is_none(), "a job has one outcome");
    }

    pub fn take_outcome(&mut self, sequence: u64) -> Option<Outcome> {
        let outcome = self.outcomes.remove(&sequence)?;
        self.outcome_bytes -= outcome.bytes;
        self.results -= usize::from(!outcome.is_failure);
        Some(outcome)
    }

    /// Drops all that is known about a settled job.
    pub fn forget(&mut self, sequence: u64) {
        self.members.release(sequence);
        self.orphans.remove(sequence);
        self.histories.remove(&sequence);
        if let Some(tasks) = &mut self.tasks {
            tasks.forget(sequence);
        }
        self.take_outcome(sequence);
        self.confirmed.extend(self.unconfirmed.remove(&sequence).into_iter().flatten());
    }

    /// The first job about which anything is known.
    pub fn first_job(&self) -> Option<u64> {
        earliest([
            self.members.holders.keys().next().copied(),
            self.orphans.at_least(0),
            self.histories.keys().next().copied(),
            self.outcomes.keys().next().copied(),
            self.unconfirmed.keys().next().copied(),
        ])
    }
}
