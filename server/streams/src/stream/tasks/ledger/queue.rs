//! The ledger's view of one capability: its unfinished tasks, and the session with its queue. Times are
//! monotonic, in nanoseconds, unless noted.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use compact_str::CompactString;

use crate::base::node::NodeId;
use crate::base::task_relay::{JobName, Order, QueueLimits, Report};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::session::Session;

/// An unfinished task.
#[derive(Debug)]
pub struct Task {
    pub id: CompactString,
    pub ticket: u64,
    pub generation: u32,
    /// `job` counts only while this is the queue's epoch.
    pub epoch: u32,
    /// The sequence of its job.
    pub job: u64,
    /// Its final record is the outcome of that job.
    pub has_outcome: bool,
}

/// A request that is answered once the queue has confirmed a batch.
#[derive(Debug)]
pub struct Deferred {
    pub request: Box<Request>,
    pub batch: u64,
    /// When it is answered in any case.
    pub until: u64,
    /// The job may be on its way into the queue, in which case a second batch must drop it.
    pub needs_second_batch: bool,
}

/// A queue's request for a session, with the detour that it has taken.
#[derive(Debug)]
pub struct Knock {
    pub via: Option<NodeId>,
}

/// The progress of one session. Tasks are named by their position.
#[derive(Debug)]
pub struct Link {
    pub session: Session<Report, Order>,
    /// Set once the queue has listed its jobs: the next task that may need one.
    pub next_task: Option<u64>,
    /// Tasks with neither a job nor an input, each after the batch by whose confirmation its job must be
    /// known.
    pub jobless: VecDeque<(u64, u64)>,
    /// Those whose job may be in another cluster, each after the Unix time at which it counts as lost.
    pub elsewhere: BTreeSet<(u64, u64)>,
    /// The next task that a purge may cancel.
    pub next_canceled: u64,
}

#[derive(Debug, Default)]
pub struct Queue {
    pub capability: CompactString,
    /// By position: the sequence of the record `submitted`.
    pub tasks: BTreeMap<u64, Task>,
    /// The commands for its tasks that are not decided, and how many of those add a task.
    pub proposed: usize,
    pub reserved: usize,
    /// As last reported.
    pub limits: Option<QueueLimits>,
    /// The submissions that wait for the limits, each with the time at which it is refused.
    pub held: VecDeque<(u64, Box<Request>)>,
    pub deferred: VecDeque<Deferred>,
    pub link: Option<Link>,
    pub knock: Option<Knock>,
    /// Counts the sessions from 1.
    pub epoch: u32,
    /// The sessions in a row that have ended in silence.
    pub failures: u64,
    /// No session is opened before this time.
    pub open_at: u64,
}

impl Queue {
    pub fn is_needed(&self) -> bool {
        !self.tasks.is_empty() || !self.held.is_empty() || self.proposed > 0
    }

    pub fn job_of(&self, task: &Task) -> Option<u64> {
        (task.epoch == self.epoch && task.job > 0).then_some(task.job)
    }

    /// Makes a job that of a task. Returns false if it is of another submission, or the task has another.
    pub fn bind(&mut self, position: u64, job: &JobName) -> bool {
        let task = self.tasks.get_mut(&position).expect("the task is unfinished");
        let is_own = task.ticket == job.ticket && (task.epoch != self.epoch || task.job == job.sequence);
        if is_own {
            task.epoch = self.epoch;
            task.job = job.sequence;
        }
        is_own
    }

    /// Returns the number of the order's batch. Without a session, the next one makes the order unnecessary.
    pub fn order(&mut self, order: Order) -> Option<u64> {
        Some(self.link.as_mut()?.session.push(order, 0))
    }

    pub fn close(&mut self) {
        self.link = None;
        for deferred in &mut self.deferred {
            deferred.until = 0;
        }
    }
}
