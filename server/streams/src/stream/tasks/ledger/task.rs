//! What the ledger keeps in memory for an unfinished task.

use compact_str::CompactString;

use super::tenants::Tenant;
use crate::base::scheduler::earliest;
use crate::stream::tasks::records::Submission;
use crate::stream::tasks::step::Step;

/// Where an unfinished task is in the table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub queue: usize,
    /// The sequence of its record `submitted`.
    pub position: u64,
}

/// A task's entries in both maps and among the timers, without a long id.
const TASK_BYTES: usize = 232;
/// [`Ties`], with an entry among the children or the holders or followers of keys.
const TIES_BYTES: usize = 160;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// The task needs a job.
    Ready,
    /// The queue has reported the job with this sequence. That counts only while `epoch` is the queue's.
    Queued { epoch: u32, job: u64 },
    /// The task is delayed or suspended. `due` is the Unix time of its wake or its deadline, or `u64::MAX`.
    Waiting { due: u64, for_children: bool, for_signal: bool },
}

impl Phase {
    pub fn of(step: &Step) -> Phase {
        step.waiting.as_ref().map_or(Phase::Ready, |condition| Phase::Waiting {
            due: earliest([condition.until, step.running_deadline()]).unwrap_or(u64::MAX),
            for_children: condition.children,
            for_signal: condition.signal.is_some(),
        })
    }
}

/// What becomes of a task's deadline if another task holds its key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deadline {
    /// It is the caller's or already far away, or the task is not queued behind any other.
    Stays,
    Extendable,
    Extended,
}

impl Deadline {
    pub fn of(step: &Step) -> Deadline {
        match step {
            Step { is_extended: true, .. } => Deadline::Extended,
            Step { has_fixed_deadline: false, key: None, waiting: None, .. } => Deadline::Extendable,
            _ => Deadline::Stays,
        }
    }
}

/// What ties a task to others.
#[derive(Debug)]
struct Ties {
    parent: CompactString,
    child: u64,
    key: Option<u64>,
    series: Option<u64>,
}

#[derive(Debug)]
pub struct Task {
    pub id: CompactString,
    /// The ticket of the current step's job.
    pub ticket: u64,
    pub generation: u32,
    pub step: u32,
    pub tenant: Option<Tenant>,
    pub phase: Phase,
    pub deadline: Deadline,
    ties: Option<Box<Ties>>,
    pub has_step_record: bool,
    /// Under this leader, an attempt has started and not failed.
    pub is_running: bool,
    /// Its final record is the outcome of its job.
    pub has_outcome: bool,
    /// The leader of the stored output has asked about it.
    pub is_watched: bool,
}

fn heap_bytes(text: &CompactString) -> usize {
    if text.is_heap_allocated() { text.len() + 16 } else { 0 }
}

impl Task {
    pub fn new(id: CompactString, submission: Submission, tenant: Option<Tenant>) -> Task {
        let Submission { ticket, generation, parent, child, key, series, has_fixed_deadline, .. } =
            submission;
        let has_ties = child > 0 || key.or(series).is_some() || ticket == 0;
        Task {
            id,
            ticket,
            generation: generation as u32,
            step: 1,
            tenant,
            phase: Phase::Ready,
            deadline: if has_fixed_deadline { Deadline::Stays } else { Deadline::Extendable },
            ties: has_ties.then(|| Box::new(Ties { parent, child, key, series })),
            is_running: false,
            has_step_record: false,
            has_outcome: false,
            is_watched: false,
        }
    }

    pub fn bytes(&self) -> usize {
        TASK_BYTES
            + heap_bytes(&self.id)
            + self.ties.as_ref().map_or(0, |ties| TIES_BYTES + heap_bytes(&ties.parent))
    }

    /// The id of its parent, and the number of its link there.
    pub fn parent(&self) -> Option<(&str, u64)> {
        self.ties.as_ref().filter(|ties| ties.child > 0).map(|ties| (&*ties.parent, ties.child))
    }

    pub fn key(&self) -> Option<u64> {
        self.ties.as_ref()?.key
    }

    pub fn series(&self) -> Option<u64> {
        self.ties.as_ref()?.series
    }

    /// The key behind which the task would get a later deadline.
    pub fn awaited_key(&self) -> Option<u64> {
        self.key().filter(|_| self.deadline == Deadline::Extendable)
    }

    /// A client of version 0.3.0 names the key only in the job, so its task always has room for one.
    pub fn learn_key(&mut self, key: Option<u64>) {
        if let Some(ties) = &mut self.ties {
            ties.key = ties.key.or(key);
        }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Waiting { .. })
    }

    /// The sequence of its job in this epoch of its queue.
    pub fn job(&self, current: u32) -> Option<u64> {
        match self.phase {
            Phase::Queued { epoch, job } if epoch == current => Some(job),
            _ => None,
        }
    }

    pub fn needs_job(&self, epoch: u32) -> bool {
        !self.is_waiting() && self.job(epoch).is_none()
    }
}
