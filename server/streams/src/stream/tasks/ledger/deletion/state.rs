//! The progress of one deletion. Times are monotonic.

use std::collections::BTreeSet;

use compact_str::CompactString;

use crate::base::task_relay::{ErasedTask, hash_of_id};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::{Ancestor, Submission};
use crate::stream::tasks::request::Request;

/// With names of the greatest length.
const TASK_BYTES: usize = 384;
const ENTRY_BYTES: usize = 48;
/// All of an account's queues wait for a resumed deletion, but no longer than this.
const RESUMING_NANOS: u64 = 2 * SECOND;

/// An ended task that is to be deleted.
#[derive(Clone, Debug)]
pub struct Found {
    pub name: ErasedTask,
    /// The sequences of its records `submitted` and `final`. With others, it has been retried.
    pub records: (u64, u64),
    /// The id of its parent and the number of its link there, if the parent may stay.
    pub link: Option<(CompactString, u64)>,
    /// The number of its own links that were followed.
    pub children: u64,
}

#[derive(Debug, Default)]
pub enum Stage {
    /// Looks at the task that the request names.
    #[default]
    Opening,
    /// That task has no records. Looks for a link which shows that it has expired.
    Searching,
    /// Looks for an unfinished task, so that a refused deletion has removed nothing.
    Checking,
    /// Removes the tenant's schedules, which would otherwise add further tasks, or waits out a task's firing.
    Unscheduling,
    /// Waits for the submissions that are in the log, which the mark must cover.
    Settling,
    Marking,
    /// For a tenant, continues in the queue with this key, from this position on.
    Dooming(usize, u64),
    /// Waits for the queues, at most until this time.
    Withholding(u64),
    Canceling,
    Collecting,
    /// A job that is still in its queue may yet become a dead letter, so the queues come first.
    ClearingQueues,
    ClearingOthers,
    /// Proposes the removal of the batch's records, from this index on.
    Removing(usize),
    Counting(usize),
    Unlinking,
    /// Waits until the mark is gone and the tombstone is stored.
    Closing(Result<(), Refusal>),
    /// Waits for the eraser's scrub with this number.
    Erasing(u64),
    /// Has the names of the nodes that have yet to erase.
    Ended(Result<Vec<String>, Refusal>),
}

#[derive(Debug, Default)]
pub struct Deletion {
    /// The random number with which a client continues this deletion.
    pub cursor: u64,
    /// The latest request.
    pub request: Box<Request>,
    /// When that is answered in any case, unless it has been.
    pub answer_at: Option<u64>,
    /// Without another request, the deletion has no client from this time on.
    pub forget_at: u64,
    pub stage: Stage,
    /// The tasks that were removed since the last answer.
    pub deleted: u64,
    /// What the deletion waits for, or empty, and when it last had no obstacle.
    pub obstacle: String,
    pub unhindered_at: u64,
    /// The deletion covers the submissions up to this sequence. Their tasks cannot be retried meanwhile.
    pub covered: Option<u64>,
    /// The names of its bookmark and of those that it has taken over, until they are known to be gone.
    pub marks: Vec<String>,
    /// Set if an earlier leader has logged the mark.
    pub resumed_at: Option<u64>,
    /// The origin of the task that the request names, and whether that has no records.
    pub origin: u64,
    pub is_absent: bool,
    /// The deletion may concern more than one task.
    pub has_many: bool,
    /// The tasks that it has doomed and not canceled yet, each as the key of its queue and its position.
    pub doomed: BTreeSet<(usize, u64)>,
    /// The tasks whose descendants are yet to be found, besides those of a tenant or behind the `gaps` from
    /// `next_record` on.
    pub roots: Vec<CompactString>,
    pub next_record: u64,
    /// The tasks with a link to an expired child, whose own descendants may still exist.
    pub gaps: BTreeSet<Ancestor>,
    /// The task whose links are being followed, after its ancestors.
    pub path: Vec<Found>,
    pub batch: Vec<Found>,
    /// The sequences of the next portion of a large family's links.
    pub links: Vec<u64>,
    /// Other parents may have links to its expired tasks.
    pub has_links_left: bool,
    /// A round without tasks has yet to remove what no record leads to: a tenant's limits and pauses, and the
    /// letters and the output of purged tasks. It comes last, because the tenant's waiting tasks would
    /// otherwise start without their limits.
    pub has_remains: bool,
    /// The streams that have yet to confirm, the number of the question, and how often it was asked.
    pub streams: Vec<CompactString>,
    pub question: u64,
    pub attempts: u64,
    /// The proposal number of the last command. No other command or question follows until `repeat_at`.
    pub command: u64,
    pub repeat_at: u64,
}

impl Deletion {
    pub fn bytes(&self) -> usize {
        let tasks = self.roots.len() + self.path.len() + self.batch.len() + self.streams.len();
        let entries = self.doomed.len() + self.gaps.len() + self.links.len();
        size_of::<Deletion>() + self.request.bytes() + tasks * TASK_BYTES + entries * ENTRY_BYTES
    }

    pub fn is_of_tenant(&self) -> bool {
        !self.request.tenant.is_empty()
    }

    /// Whether the walk only looks at the tasks, and collects none.
    pub fn is_surveying(&self) -> bool {
        matches!(self.stage, Stage::Checking | Stage::Dooming(..))
    }

    /// Whether its tasks may be doomed in their queues, although this leader has not found them yet.
    pub fn precedes_sessions(&self, now: u64) -> bool {
        // The search behind gaps reads the account's whole history.
        let is_early = matches!(self.stage, Stage::Opening) || self.is_surveying() && self.next_record == 0;
        self.request.cancels && is_early && self.resumed_at.is_some_and(|at| now < at + RESUMING_NANOS)
    }

    /// Begins a walk from the task that the request names, or through the tenant's.
    pub fn rewind(&mut self) {
        self.roots = Vec::from_iter((!self.is_of_tenant()).then(|| self.request.id.clone()));
        self.path.clear();
        self.next_record = 0;
    }

    /// Whether the mark covers a task as a descendant of the named one.
    pub fn covers_descendant(&self, submission: &Submission) -> bool {
        let root = hash_of_id(&self.request.id);
        let is_below = submission.parent == self.request.id
            || submission.ancestors.iter().any(|it| it.id_hash == root || self.gaps.contains(it));
        self.covered.is_some() && !self.is_of_tenant() && is_below
    }

    /// Whether the mark covers the task whose record `submitted` has this sequence.
    pub fn covers(&self, (id, position): (&str, u64), tenant: &str, capability: &str) -> bool {
        let request = &self.request;
        let is_selected = if self.is_of_tenant() { request.tenant == tenant } else { request.id == id };
        self.covered >= Some(position) && is_selected && request.reaches(capability)
    }
}
