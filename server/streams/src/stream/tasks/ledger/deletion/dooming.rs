//! Ends the unfinished tasks of a deletion so that none of them starts.
//!
//! Each cancellation frees a key or a slot, or wakes a parent. So all tasks are first *doomed*, which is only
//! a note in their queue's table and an order to withhold their job. They are canceled once every queue has
//! confirmed that.

use std::task::{Poll, ready};

use super::state::{Deletion, Stage};
use crate::stream::tasks::ledger::queue::Doom;
use crate::stream::tasks::ledger::state::{Ledger, Place};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::summary::stage::Stages;
use crate::stream::tasks::summary::state::Selector;

impl Ledger {
    pub(in super::super) fn is_doomed(&self, place: Place) -> bool {
        self.queues[place.queue].doomed.contains_key(&place.position)
    }

    /// Whether an unfinished task is doomed, or is about to be.
    pub(in super::super) fn is_being_deleted(&self, place: Place) -> bool {
        let (queue, task) = (&self.queues[place.queue], self.task(place));
        let covers = |deletion: &Deletion| {
            deletion.request.cancels
                && deletion.covers(
                    (&task.id, place.position),
                    queue.tenants.name(task.tenant),
                    &queue.capability,
                )
        };
        self.is_doomed(place) || self.deletions.items.iter().any(covers)
    }

    pub(super) fn doom(&mut self, place: Place, deletion: &mut Deletion) {
        deletion.doomed.insert((place.queue, place.position));
        if !self.is_doomed(place) {
            let queue = &mut self.queues[place.queue];
            queue.doomed.insert(place.position, Doom::Withheld);
            queue.withhold(place.position);
            self.scheduler.wake(place.queue);
        }
    }

    /// The table has all of a tenant's unfinished tasks, so this reads no record.
    pub(super) fn doom_tenant(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Stage::Dooming(key, next) = deletion.stage
            && key < self.queues.capacity()
        {
            ready!(site.turn.budget.take(2));
            let request = &deletion.request;
            let queue = self.queues.get(key).filter(|queue| {
                request.reaches(&queue.capability) && queue.tenants.count(&request.tenant) > 0
            });
            let first = queue.and_then(|queue| {
                let stages = Stages::matching(|stage| !stage.is_final());
                let selector = Selector { stages, capability: &queue.capability, ..deletion.selector() };
                let next = self.summary.skip(next, &selector, &mut site.turn.budget);
                Some((queue, queue.tasks.range(next..).next()?))
            });
            let is_covered = |position| deletion.covered.is_none_or(|last| position <= last);
            let Some((queue, (&position, task))) = first.filter(|(_, (position, _))| is_covered(**position))
            else {
                deletion.stage = Stage::Dooming(key + 1, 0);
                continue;
            };
            deletion.stage = Stage::Dooming(key, position + 1);
            if queue.tenants.name(task.tenant) == request.tenant {
                self.doom(Place { queue: key, position }, deletion);
            }
        }
        Poll::Ready(())
    }

    pub(super) fn have_queues_withheld(&mut self, deletion: &Deletion, site: &mut Site<'_, '_>) -> bool {
        let after = |key: &usize| deletion.doomed.range((key + 1, 0)..).next().map(|&(key, _)| key);
        let mut have_withheld = true;
        for key in std::iter::successors(deletion.doomed.first().map(|&(key, _)| key), after) {
            site.turn.budget.charge(2);
            if self.queues.get_mut(key).is_some_and(|queue| !queue.has_withheld()) {
                have_withheld = false;
                self.scheduler.wake(key);
            }
        }
        have_withheld
    }

    /// The reviews cancel many tasks at a time. The walk would wait for each commit.
    pub(super) fn cancel_doomed(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some((key, position)) = deletion.doomed.pop_first() {
            if let Some(queue) = self.queues.get_mut(key).filter(|queue| queue.tasks.contains_key(&position))
            {
                queue.condemn(position);
                self.scheduler.wake(key);
            }
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }
}
