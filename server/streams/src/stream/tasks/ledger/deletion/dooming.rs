//! Ends the unfinished tasks of a deletion so that none of them starts.
//!
//! Each cancellation frees a key or a slot, or wakes a parent. So all tasks are first *doomed*, which is only
//! a note in their queue's table and an order to withhold their job. They are canceled once every queue has
//! confirmed that.

use std::task::{Poll, ready};

use super::state::{Deletion, Stage, Tasks};
use crate::stream::tasks::ledger::queue::Doom;
use crate::stream::tasks::ledger::task::Place;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::summary::stage::Stages;
use crate::stream::tasks::summary::state::Selector;

impl Deletion {
    pub(super) fn doom(&mut self, place: Place, tasks: &mut Tasks<'_>) {
        self.doomed.insert((place.queue, place.position));
        if !tasks.table.is_doomed(place) {
            let queue = &mut tasks.table[place.queue];
            queue.doomed.insert(place.position, Doom::Withheld);
            queue.withhold(place.position);
            tasks.table.wake(place.queue);
        }
    }

    /// The table has all of a tenant's unfinished tasks, so this reads no record.
    pub(super) fn doom_tenant(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Stage::Dooming(key, next) = self.stage
            && key < tasks.table.queues().capacity()
        {
            ready!(site.turn.budget.take(2));
            let request = &self.request;
            let queue = tasks.table.queues().get(key).filter(|queue| {
                request.reaches(&queue.capability) && queue.tenants.count(&request.tenant) > 0
            });
            let first = queue.and_then(|queue| {
                let stages = Stages::matching(|stage| !stage.is_final());
                let selector = Selector { stages, capability: &queue.capability, ..self.selector() };
                let next = tasks.summary.skip(next, &selector, &mut site.turn.budget);
                Some((queue, queue.tasks.range(next..).next()?))
            });
            let is_covered = |position| self.covered.is_none_or(|last| position <= last);
            let Some((queue, (&position, task))) = first.filter(|(_, (position, _))| is_covered(**position))
            else {
                self.stage = Stage::Dooming(key + 1, 0);
                continue;
            };
            self.stage = Stage::Dooming(key, position + 1);
            if queue.tenants.name(task.tenant) == request.tenant {
                self.doom(Place { queue: key, position }, tasks);
            }
        }
        Poll::Ready(())
    }

    pub(super) fn have_queues_withheld(&self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> bool {
        let after = |key: &usize| self.doomed.range((key + 1, 0)..).next().map(|&(key, _)| key);
        let mut have_withheld = true;
        for key in std::iter::successors(self.doomed.first().map(|&(key, _)| key), after) {
            site.turn.budget.charge(2);
            if tasks.table.queue_mut(key).is_some_and(|queue| !queue.has_withheld()) {
                have_withheld = false;
                tasks.table.wake(key);
            }
        }
        have_withheld
    }

    /// The reviews cancel many tasks at a time. The walk would wait for each commit.
    pub(super) fn cancel_doomed(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some((key, position)) = self.doomed.pop_first() {
            if let Some(queue) =
                tasks.table.queue_mut(key).filter(|queue| queue.tasks.contains_key(&position))
            {
                queue.condemn(position);
                tasks.table.wake(key);
            }
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }
}
