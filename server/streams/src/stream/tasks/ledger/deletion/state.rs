//! The progress of one deletion. Times are monotonic.

use compact_str::CompactString;

use crate::base::task_relay::ErasedTask;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::request::Request;

/// With names of the greatest length.
const TASK_BYTES: usize = 384;

/// An ended task that is to be deleted.
#[derive(Clone, Debug)]
pub struct Doomed {
    pub name: ErasedTask,
    /// The sequences of its records `submitted` and `final`. With others, it has been retried.
    pub records: (u64, u64),
    /// The id of its parent and the number of its link there, if the parent may stay.
    pub link: Option<(CompactString, u64)>,
    /// The number of its own links that were followed.
    pub children: u64,
}

#[derive(Debug)]
pub enum Stage {
    /// Looks for an unfinished task, so that a refused deletion has removed nothing.
    Checking,
    /// Removes the tenant's schedules, which would otherwise add further tasks.
    Unscheduling,
    /// Cancels the tenant's tasks in the queue with this key, from this position on.
    Canceling(usize, u64),
    Collecting,
    /// A job that is still in its queue may yet become a dead letter, so the queues come first.
    ClearingQueues,
    ClearingOthers,
    /// Proposes the removal of the batch's records, from this index on.
    Removing(usize),
    Counting(usize),
    Ended(Result<(), Refusal>),
}

#[derive(Debug)]
pub struct Deletion {
    /// The random number with which a client continues this deletion.
    pub cursor: u64,
    /// The latest request.
    pub request: Box<Request>,
    /// When that is answered in any case, unless it has been.
    pub answer_at: Option<u64>,
    /// Without another request, the deletion is given up at this time.
    pub forget_at: u64,
    pub stage: Stage,
    /// The tasks that were removed since the last answer.
    pub deleted: u64,
    /// What the deletion waits for, or empty.
    pub obstacle: String,
    /// The tasks whose descendants are yet to be found, besides those of a tenant from `next_record` on.
    pub roots: Vec<CompactString>,
    pub next_record: u64,
    /// The task whose links are being followed, after its ancestors.
    pub path: Vec<Doomed>,
    pub batch: Vec<Doomed>,
    /// A round without tasks has yet to remove the tenant's limits, pauses and stray letters. It comes last,
    /// because the tenant's waiting tasks would otherwise start without their limits.
    pub has_tenant_left: bool,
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
        size_of::<Deletion>() + self.request.bytes() + tasks * TASK_BYTES
    }
}
