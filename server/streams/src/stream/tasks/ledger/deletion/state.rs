//! The progress of one deletion. Times are monotonic.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;

use super::selection::Selection;
use crate::base::task_relay::ErasedTask;
use crate::base::time::SECOND;
use crate::machine::bookmarks::Bookmark;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::ledger::losses::Losses;
use crate::stream::tasks::ledger::proposals::Proposals;
use crate::stream::tasks::ledger::table::Table;
use crate::stream::tasks::question::Question;
use crate::stream::tasks::records::{Ancestor, Submission};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::summary::state::TaskSummary;
use crate::stream::tasks::tombstones::Tombstones;

/// With names of the greatest length.
const TASK_BYTES: usize = 384;
const ENTRY_BYTES: usize = 48;
/// All of an account's queues wait for a resumed deletion, but no longer than this.
const RESUMING_NANOS: u64 = 2 * SECOND;

/// The parts of the ledger that a deletion uses during its turn.
pub struct Tasks<'a> {
    pub table: &'a mut Table,
    pub proposals: &'a mut Proposals,
    pub tombstones: &'a mut Tombstones,
    pub summary: &'a mut TaskSummary,
    pub losses: &'a Losses,
}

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
    /// See [`Submission::family`].
    pub family: Option<u64>,
}

#[derive(Debug, Default)]
pub enum Stage {
    /// Looks at the tasks that the request names.
    #[default]
    Opening,
    /// Some of those have no records. Looks for the links which show that they have expired.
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
    /// Before the round without tasks, spares the named ids that have been used since.
    Rechecking,
    ClearingOthers,
    /// Proposes the removal of the batch's records, from this index on.
    Removing(usize),
    Counting(usize),
    Unlinking,
    /// Checks that the refused tasks still exist, from this index on.
    Reviewing(usize),
    /// Waits until the mark is gone and the tombstone is stored.
    Closing(Result<(), Refusal>),
    /// Waits for the eraser's scrub with this number.
    Erasing(u64),
    /// Has the names of the nodes that have yet to erase.
    Ended(Result<Vec<String>, Refusal>),
}

#[derive(Debug, Default)]
pub struct Deletion {
    /// The number with which a client continues this deletion. It is random, or follows from the identity.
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
    /// The request's capability has no queue, and no task is left of it.
    pub is_capability_unknown: bool,
    /// What the deletion waits for, or empty, and when it last had no obstacle.
    pub obstacle: String,
    pub unhindered_at: u64,
    /// The deletion covers the submissions up to this sequence. Their tasks cannot be retried meanwhile.
    pub covered: Option<u64>,
    /// Its bookmark and those that it has taken over, until they are known to be gone.
    pub marks: Vec<Bookmark<u64>>,
    /// Set if an earlier leader has logged the mark.
    pub resumed_at: Option<u64>,
    pub selection: Selection,
    /// The request may be a late copy, so the named tasks that exist may have followed its deletion.
    pub may_be_late: bool,
    /// Some named task has no records.
    pub has_absent: bool,
    /// The deletion may concern more than one task.
    pub has_many: bool,
    /// The tasks that it has doomed and not canceled yet, each as the key of its queue and its position.
    pub doomed: BTreeSet<(usize, u64)>,
    /// The tasks whose descendants are yet to be found, besides those of a tenant or behind the `gaps` from
    /// `next_record` on.
    pub roots: Vec<CompactString>,
    pub next_record: u64,
    /// The latest of the roots that was entered, and the gaps that were found below it.
    pub root: CompactString,
    pub gaps_of_root: Vec<Ancestor>,
    /// A chain of tasks is longer than a path may be.
    pub is_too_deep: bool,
    /// The tasks with a link to an expired child, whose own descendants may still exist.
    pub gaps: BTreeSet<Ancestor>,
    /// The families in which a root that is itself a child has a gap below it, each with the earliest origin
    /// of such a root.
    pub families: BTreeMap<u64, u64>,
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
    /// The streams that have yet to confirm the question.
    pub streams: Vec<CompactString>,
    pub question: Question,
    /// The proposal number of the last command. No other command follows until `repeat_at`.
    pub command: u64,
    pub repeat_at: u64,
}

pub fn late_copy() -> Refusal {
    Refusal::new(503, "the deletion may be a late copy of an earlier one: repeat it")
}

impl Deletion {
    pub fn new(request: Box<Request>, cursor: u64, now: u64) -> Deletion {
        let selection = Selection::of(&request);
        let mut deletion = Deletion { cursor, request, selection, unhindered_at: now, ..Deletion::default() };
        deletion.rewind();
        deletion
    }

    pub fn bytes(&self) -> usize {
        let tasks = self.roots.len() + self.path.len() + self.batch.len() + self.streams.len();
        let gaps = self.gaps.len() + self.gaps_of_root.len() + self.families.len();
        let entries = self.doomed.len() + gaps + self.links.len();
        let marks = self.marks.iter().map(|mark| mark.name().len()).sum::<usize>();
        let names = self.request.bytes() + self.selection.bytes() + marks;
        size_of::<Deletion>() + names + tasks * TASK_BYTES + entries * ENTRY_BYTES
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
        let is_early = matches!(self.stage, Stage::Opening | Stage::Searching)
            || self.is_surveying() && self.next_record == 0;
        self.request.cancels && is_early && self.resumed_at.is_some_and(|at| now < at + RESUMING_NANOS)
    }

    /// Begins a walk from the tasks that the request names, or through the tenant's.
    pub fn rewind(&mut self) {
        self.roots = self.selection.iter().map(|(id, _)| id.clone()).collect();
        self.path.clear();
        self.next_record = 0;
    }

    /// Goes on without the current root if that is a listed task. Any other refusal ends the deletion.
    pub fn spare_root(&mut self, refusal: Refusal) -> Result<(), Refusal> {
        if self.request.listed.is_none() || self.selection.get(&self.root).is_none() {
            return Err(refusal);
        }
        self.roots.pop_if(|id| *id == self.root);
        self.path.clear();
        for gap in self.gaps_of_root.drain(..) {
            self.gaps.remove(&gap);
        }
        self.selection.refuse(std::mem::take(&mut self.root), refusal);
        Ok(())
    }

    /// Whether the mark covers a task as a descendant of a named one.
    pub fn covers_descendant(&self, submission: &Submission) -> bool {
        let is_below = self.selection.get(&submission.parent).is_some()
            || submission
                .ancestors
                .iter()
                .any(|it| self.selection.has_hash(it.id_hash) || self.gaps.contains(it));
        self.covered.is_some() && !self.is_of_tenant() && is_below
    }

    /// Whether the mark covers the task whose record `submitted` has this sequence.
    pub fn covers(&self, (id, position): (&str, u64), tenant: &str, capability: &str) -> bool {
        let request = &self.request;
        let is_selected =
            if self.is_of_tenant() { request.tenant == tenant } else { self.selection.get(id).is_some() };
        self.covered >= Some(position) && is_selected && request.reaches(capability)
    }
}
