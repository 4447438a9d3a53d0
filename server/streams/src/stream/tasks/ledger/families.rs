//! The rules that bind a child to its parent.
//!
//! A child names only its parent's id, and that id may have gone to another task, or be changing in the log
//! or in a deletion. So each rule reads those parts of the ledger beside the records. None of them changes
//! any.

use std::task::{Poll, ready};

use super::deletion::Deletions;
use super::proposals::Proposals;
use super::table::Table;
use super::task::{Phase, Place};
use crate::base::task_protocol::{CHILD_LINKS, FINAL, ID, SUBMITTED, decode};
use crate::base::task_relay::{header_text, key_of};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::damage::{read_end, read_record};
use crate::stream::tasks::records::{Ancestor, NAMED_ANCESTORS_MAX, State, Submission};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::step::Step;

/// The unfinished ancestors of one task.
const ANCESTORS_MAX: usize = 256;

pub struct Families<'a> {
    table: &'a Table,
    proposals: &'a Proposals,
    deletions: &'a Deletions,
}

impl<'a> Families<'a> {
    pub fn new(table: &'a Table, proposals: &'a Proposals, deletions: &'a Deletions) -> Self {
        Families { table, proposals, deletions }
    }

    /// The parent that a submission names, if that may have this child.
    pub fn parent_for(
        &self,
        request: &Request,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Place>, Refusal>> {
        let id = &request.parent;
        if id.is_empty() {
            return Poll::Ready(Ok(None));
        }
        let is_named = |place: &Place| self.table[place.queue].capability == request.parent_capability;
        let Some(parent) = self.table.find(id).filter(is_named) else {
            let has_ended = ready!(submission_of(id, site.machine)).capability == request.parent_capability;
            let ended = Refusal::new(412, format!("the parent {:?} has ended", decode(id.as_bytes())));
            let absent = if request.run.is_some() { Refusal::superseded() } else { Refusal::no_task(id) };
            return Poll::Ready(Err(if has_ended { ended } else { absent }));
        };
        // The parent may have been deleted, and its id have gone to another task.
        if request.run.is_some_and(|run| run.ticket != self.table.task(parent).ticket)
            || self.deletions.covers(parent, self.table)
        {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        if !request.after.is_empty() && ready!(self.is_ahead_of_sibling(request, site)) {
            let text = format!("the child {:?} has not been submitted", decode(request.after.as_bytes()));
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        let key = key_of(&request.headers);
        let above = |&place: &Place| self.table.find(self.table.task(place).parent()?.0);
        for (depth, ancestor) in std::iter::successors(Some(parent), above).enumerate() {
            site.turn.budget.charge(4);
            if depth == ANCESTORS_MAX {
                let text = format!("a task may have {ANCESTORS_MAX} unfinished ancestors");
                return Poll::Ready(Err(Refusal::invalid(text)));
            }
            let queue = &self.table[ancestor.queue];
            let task = self.table.task(ancestor);
            if key.is_none() || queue.capability != request.capability {
                continue;
            }
            if task.ticket == 0 && task.needs_job(queue.epoch) {
                let text = "the queue has not reported the key of an ancestor yet";
                return Poll::Ready(Err(Refusal::new(503, text)));
            }
            if task.key() == key {
                let text =
                    "a child cannot have the capability and the key of an ancestor, which holds that key";
                return Poll::Ready(Err(Refusal::invalid(text)));
            }
        }
        Poll::Ready(Ok(Some(parent)))
    }

    /// What a child of this parent keeps of the tasks above it.
    pub fn ancestors_for(&self, parent: Option<Place>, site: &mut Site<'_, '_>) -> Poll<Vec<Ancestor>> {
        let Some(task) = parent.map(|place| self.table.task(place)).filter(|task| task.parent().is_some())
        else {
            return Poll::Ready(Vec::new());
        };
        site.turn.budget.charge(32);
        let own = ready!(submission_of(&task.id, site.machine));
        // A later origin is that of another task with this id.
        let origin =
            Some(ready!(submission_of(&own.parent, site.machine)).origin).filter(|&it| it <= own.origin);
        let nearest = Ancestor::new(&own.parent, origin.unwrap_or(0));
        let mut ancestors = own.ancestors;
        ancestors.insert(0, nearest);
        // The first task of the family stays, so that its deletion finds all descendants.
        if ancestors.len() > NAMED_ANCESTORS_MAX {
            ancestors.remove(NAMED_ANCESTORS_MAX - 1);
        }
        Poll::Ready(ancestors)
    }

    /// Refuses to submit a child under the id of another task, for which its parent would not wait. `link`
    /// has the parent of the stored task, and its number there.
    pub fn check_parent(
        &self,
        request: &Request,
        link: (&str, u64),
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        let what = match link {
            _ if request.parent.is_empty() => return Poll::Ready(Ok(())),
            (parent, _) if request.parent != parent => "no child of this parent",
            _ if ready!(is_parent_replaced(self.proposals, &request.id, link, site)) => {
                "the child of an earlier task with this parent's id; use another id"
            }
            _ => return Poll::Ready(Ok(())),
        };
        let id = decode(request.id.as_bytes());
        Poll::Ready(Err(Refusal::new(422, format!("task {id:?} exists, and is {what}"))))
    }

    /// Whether a request submits a child again for a parent that was retried since the child's `end`.
    pub fn is_needed_again(
        &self,
        request: &Request,
        end: u64,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<bool, Refusal>> {
        if self.table.find(&request.parent).is_none_or(|parent| parent.position <= end) {
            return Poll::Ready(Ok(false));
        }
        let state = State::of_end(ready!(read_end(&mut site.machine.messages, end)).0);
        if state == State::Completed {
            return Poll::Ready(Ok(false));
        }
        let step = ready!(Step::of(&request.parent, site));
        let step = step.map_err(|damage| Refusal::new(412, format!("in the parent, {damage}")))?;
        // The parent may also have replaced a child that was canceled while it ran.
        let has_ended_with_parent =
            state == State::Canceled && step.revival.as_ref().is_some_and(|revival| revival.end < end);
        Poll::Ready(Ok(has_ended_with_parent || step.repeats(&request.id)))
    }

    /// Refuses the retry of a child whose result nobody would take. Its parent has seen the failure, and may
    /// have done the work another way.
    pub fn check_awaited(&self, child: &Submission, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let parent = &child.parent;
        if self.proposals.locks(parent) {
            return Poll::Ready(Err(Refusal::new(503, "the task's parent is changing")));
        }
        let why = match self.table.find(parent).map(|place| self.table.task(place).phase) {
            _ if parent.is_empty() => return Poll::Ready(Ok(())),
            Some(Phase::Waiting { for_children: true, .. }) if child.child > 0 => {
                let links = ready!(Step::of(parent, site)).ok().and_then(|step| step.children);
                if links.is_some_and(|links| links.contains(&child.child)) {
                    return Poll::Ready(Ok(()));
                }
                "has moved on"
            }
            Some(_) if child.child > 0 => "does not wait for it",
            _ => "has ended",
        };
        let text = format!("the task's parent {:?} {why}", decode(parent.as_bytes()));
        Poll::Ready(Err(Refusal::new(412, text)))
    }

    /// Whether a task's parent has failed or was canceled since the task's submission or retry.
    pub fn is_orphan(&self, place: Place, site: &mut Site<'_, '_>) -> Poll<bool> {
        let Some((parent, _)) = self.table.task(place).parent().filter(|(id, _)| !self.table.has(id)) else {
            return Poll::Ready(false);
        };
        // The parent's retry is in the log, and would not know of a cancellation that follows it.
        if self.proposals.locks(parent) {
            return Poll::Pending;
        }
        let machine = &mut *site.machine;
        site.turn.budget.charge(16);
        let mut end = ready!(machine.task_record(parent, FINAL));
        // Only a client may retry a child for itself. A revival may have overlapped with the parent's end.
        if end.is_some_and(|end| end < place.position)
            && !ready!(submission_of(&self.table.task(place).id, machine)).is_revived
        {
            end = None;
        }
        // A damaged end may have been a completion, after which children run on.
        let record = ready!(read(&mut machine.messages, end));
        Poll::Ready(record.is_some_and(|end| State::of_end(end.parts().0) != State::Completed))
    }

    /// Whether a child would overtake the one that it names, which is neither stored nor in the log.
    fn is_ahead_of_sibling(&self, request: &Request, site: &mut Site<'_, '_>) -> Poll<bool> {
        // The request is held until its queue has answered, perhaps behind that sibling, and decided again.
        if self.table.key_of(&request.capability).is_none_or(|key| self.table[key].limits.is_none()) {
            return Poll::Ready(false);
        }
        if self.proposals.start_of(&request.after).is_some_and(|sibling| sibling.parent == request.parent) {
            return Poll::Ready(false);
        }
        site.turn.budget.charge(16);
        submission_of(&request.after, site.machine).map(|sibling| sibling.parent != request.parent)
    }
}

/// Whether the id of a child's parent now belongs to another task. The child names only that id and the
/// number of its link, so the link decides.
pub fn is_parent_replaced(
    proposals: &Proposals,
    child: &str,
    (parent, number): (&str, u64),
    site: &mut Site<'_, '_>,
) -> Poll<bool> {
    let machine = &mut *site.machine;
    site.turn.budget.charge(16);
    let link = ready!(machine.series_record(parent, CHILD_LINKS, number));
    Poll::Ready(match ready!(read_record(&mut machine.messages, CHILD_LINKS, link)) {
        Ok(Some(link)) => header_text(link.parts().0, ID) != Some(child),
        Ok(None) => proposals.locks(parent) || ready!(machine.task_record(parent, SUBMITTED)).is_some(),
        // The child's end repairs the link. A parent that reads it earlier fails as lost.
        Err(_) => false,
    })
}
