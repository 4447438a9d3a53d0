//! Parents and their unfinished children.

use std::task::{Poll, ready};

use super::state::{Ledger, Place, Purpose};
use super::task::{Phase, Task};
use crate::base::task_protocol::{CHILD_LINKS, FINAL, ID, SUBMITTED, decode};
use crate::base::task_relay::{header_text, key_of};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::damage::read_record;
use crate::stream::tasks::records::{Ancestor, NAMED_ANCESTORS_MAX, State, Submission};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::step::Step;

/// The unfinished ancestors of one task.
const ANCESTORS_MAX: usize = 256;

/// The least position of a task's children. Earlier ones had a parent whose id has been used again.
fn first_child(generation: u64, position: u64) -> u64 {
    if generation == 1 { position } else { 0 }
}

impl Ledger {
    pub(super) fn add_child(&mut self, place: Place, task: &Task) {
        let Some((parent, _)) = task.parent() else { return };
        self.children.insert((self.places.hash(parent), place.position), place.queue);
        match self.places.get(parent) {
            None => self.queue_review(place),
            // Its submission was in the log when a deletion found its parent.
            Some(&parent) if self.is_doomed(parent) => self.queues[place.queue].condemn(place.position),
            Some(&parent) if self.is_reviving(parent) => self.queue_review(parent),
            Some(_) => {}
        }
    }

    pub(super) fn remove_child(&mut self, place: Place, parent: &str) {
        if self.children.remove(&(self.places.hash(parent), place.position)).is_some()
            && let Some(&parent) = self.places.get(parent)
        {
            self.queue_review(parent);
        }
    }

    fn queue_review(&mut self, place: Place) {
        self.queues[place.queue].reviews.insert(place.position);
        self.scheduler.wake(place.queue);
    }

    fn next_child(&self, from @ (parent, _): (u128, u64)) -> Option<Place> {
        let (&(_, position), &queue) = self.children.range(from..=(parent, u64::MAX)).next()?;
        Some(Place { queue, position })
    }

    pub(super) fn open_children(&self, place: Place) -> impl Iterator<Item = Place> {
        let task = self.task(place);
        let parent = self.places.hash(&task.id);
        let first = first_child(task.generation.into(), place.position);
        let children = self.children.range((parent, first)..=(parent, u64::MAX));
        children.map(|(&(_, position), &queue)| Place { queue, position })
    }

    pub(super) fn has_open_children(&self, place: Place) -> bool {
        let has_retry = || self.retried_children.values().any(|parent| *parent == self.task(place).id);
        self.is_reviving(place) || self.open_children(place).next().is_some() || has_retry()
    }

    /// Refuses the retry of a child whose result nobody would take. Its parent has seen the failure, and may
    /// have done the work another way.
    pub(super) fn check_awaited(
        &self,
        child: &Submission,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        let parent = &child.parent;
        if self.locked.contains_key(parent) {
            return Poll::Ready(Err(Refusal::new(503, "the task's parent is changing")));
        }
        let why = match self.places.get(parent).map(|&place| self.task(place).phase) {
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

    pub(super) fn on_retry_decided(&mut self, proposal: u64) {
        if let Some(parent) = self.retried_children.remove(&proposal)
            && let Some(&parent) = self.places.get(&parent)
        {
            self.queue_review(parent);
        }
    }

    pub(super) fn review_children(&mut self, parent: &str) {
        if !self.children.is_empty() {
            self.orphans.push_back((self.places.hash(parent), 0));
        }
    }

    /// Carries out [`Ledger::review_children`].
    pub(super) fn find_orphans(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(from @ (parent, _)) = self.orphans.pop_front() {
            if let Some(child) = self.next_child(from) {
                self.queue_review(child);
                self.orphans.push_front((parent, child.position + 1));
            }
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }

    /// Whether the id of a child's parent now belongs to another task. The child names only that id and the
    /// number of its link, so the link decides.
    pub(super) fn is_parent_replaced(
        &self,
        child: &str,
        (parent, number): (&str, u64),
        site: &mut Site<'_, '_>,
    ) -> Poll<bool> {
        let machine = &mut *site.machine;
        site.turn.budget.charge(16);
        let link = ready!(machine.series_record(parent, CHILD_LINKS, number));
        Poll::Ready(match ready!(read_record(&mut machine.messages, CHILD_LINKS, link)) {
            Ok(Some(link)) => header_text(link.parts().0, ID) != Some(child),
            Ok(None) => {
                self.locked.contains_key(parent) || ready!(machine.task_record(parent, SUBMITTED)).is_some()
            }
            // The child's end repairs the link. A parent that reads it earlier fails as lost.
            Err(_) => false,
        })
    }

    /// Stops counting a task among the children of a later task with its parent's id. Returns whether there
    /// is such a task.
    pub(super) fn disown(&mut self, place: Place, site: &mut Site<'_, '_>) -> Poll<bool> {
        let task = self.task(place);
        let Some(link @ (parent, _)) = task.parent() else { return Poll::Ready(false) };
        let is_replaced = ready!(site.machine.task_record(parent, SUBMITTED)) > Some(place.position)
            && ready!(self.is_parent_replaced(&task.id, link, site));
        if is_replaced {
            let parent = parent.to_owned();
            self.remove_child(place, &parent);
        }
        Poll::Ready(is_replaced)
    }

    /// Whether a task's parent has failed or was canceled since the task's submission or retry.
    pub(super) fn is_orphan(&self, place: Place, site: &mut Site<'_, '_>) -> Poll<bool> {
        let Some((parent, _)) = self.task(place).parent().filter(|(id, _)| !self.places.contains_key(id))
        else {
            return Poll::Ready(false);
        };
        // The parent's retry is in the log, and would not know of a cancellation that follows it.
        if self.locked.contains_key(parent) {
            return Poll::Pending;
        }
        let machine = &mut *site.machine;
        site.turn.budget.charge(16);
        let mut end = ready!(machine.task_record(parent, FINAL));
        // Only a client may retry a child for itself. A revival may have overlapped with the parent's end.
        if end.is_some_and(|end| end < place.position)
            && !ready!(submission_of(&self.task(place).id, machine)).is_revived
        {
            end = None;
        }
        // A damaged end may have been a completion, after which children run on.
        let record = ready!(read(&mut machine.messages, end));
        Poll::Ready(record.is_some_and(|end| State::of_end(end.parts().0) != State::Completed))
    }

    /// The parent that a submission names, if that may have this child.
    pub(super) fn parent_for(
        &self,
        request: &Request,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Place>, Refusal>> {
        let id = &request.parent;
        if id.is_empty() {
            return Poll::Ready(Ok(None));
        }
        let is_named = |place: &Place| self.queues[place.queue].capability == request.parent_capability;
        let Some(parent) = self.places.get(id).copied().filter(is_named) else {
            let has_ended = ready!(submission_of(id, site.machine)).capability == request.parent_capability;
            let ended = Refusal::new(412, format!("the parent {:?} has ended", decode(id.as_bytes())));
            let absent = if request.run.is_some() { Refusal::superseded() } else { Refusal::no_task(id) };
            return Poll::Ready(Err(if has_ended { ended } else { absent }));
        };
        // The parent may have been deleted, and its id have gone to another task.
        if request.run.is_some_and(|run| run.ticket != self.task(parent).ticket)
            || self.is_being_deleted(parent)
        {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        if !request.after.is_empty() && ready!(self.is_ahead_of_sibling(request, site)) {
            let text = format!("the child {:?} has not been submitted", decode(request.after.as_bytes()));
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        let key = key_of(&request.headers);
        let above = |&place: &Place| self.places.get(self.task(place).parent()?.0).copied();
        for (depth, ancestor) in std::iter::successors(Some(parent), above).enumerate() {
            site.turn.budget.charge(4);
            if depth == ANCESTORS_MAX {
                let text = format!("a task may have {ANCESTORS_MAX} unfinished ancestors");
                return Poll::Ready(Err(Refusal::invalid(text)));
            }
            let queue = &self.queues[ancestor.queue];
            let task = self.task(ancestor);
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
    pub(super) fn ancestors_for(
        &self,
        parent: Option<Place>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Vec<Ancestor>> {
        let Some(task) = parent.map(|place| self.task(place)).filter(|task| task.parent().is_some()) else {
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

    /// Whether a child would overtake the one that it names, which is neither stored nor in the log.
    fn is_ahead_of_sibling(&self, request: &Request, site: &mut Site<'_, '_>) -> Poll<bool> {
        // The request is held until its queue has answered, perhaps behind that sibling, and decided again.
        if self.capabilities.get(&request.capability).is_none_or(|&key| self.queues[key].limits.is_none()) {
            return Poll::Ready(false);
        }
        let purpose = self.locked.get(&request.after).map(|number| &self.proposals[number].purpose);
        if matches!(purpose, Some(Purpose::Start(sibling, _)) if sibling.parent == request.parent) {
            return Poll::Ready(false);
        }
        site.turn.budget.charge(16);
        submission_of(&request.after, site.machine).map(|sibling| sibling.parent != request.parent)
    }
}
