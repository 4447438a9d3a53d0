//! Parents and their unfinished children.

use std::task::{Poll, ready};

use super::state::{Ledger, Place};
use super::task::Task;
use crate::base::task_protocol::{FINAL, SUBMITTED, decode};
use crate::base::task_relay::key_of;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::State;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;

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
            Some(&parent) if self.is_reviving(parent) => self.queue_review(parent),
            Some(_) => {}
        }
    }

    pub(super) fn remove_child(&mut self, place: Place, task: &Task) {
        let Some((id, _)) = task.parent() else { return };
        self.children.remove(&(self.places.hash(id), place.position));
        if let Some(&parent) = self.places.get(id) {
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

    pub(super) fn has_open_children(&self, place: Place) -> bool {
        let task = self.task(place);
        let first = (self.places.hash(&task.id), first_child(task.generation.into(), place.position));
        self.is_reviving(place) || self.next_child(first).is_some()
    }

    /// Queues a review for each child of the parents that have failed or were canceled.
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
        let position = ready!(machine.task_record(parent, SUBMITTED)).unwrap_or(0);
        let is_own =
            first_child(ready!(submission_of(parent, machine)).generation, position) <= place.position;
        let end = ready!(machine.task_record(parent, FINAL)).filter(|&end| is_own && end > place.position);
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
            return Poll::Ready(Err(if has_ended { ended } else { Refusal::no_task(id) }));
        };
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
}
