//! The unfinished tasks of an account, in the queues of their capabilities.
//!
//! A task is found by its id, by its place and through its parent. The table owns these three indexes, so
//! that they change together, and counts their memory. A change may give a queue work, so the table also owns
//! the order of the queues' turns.

use std::collections::BTreeMap;
use std::ops::{Index, IndexMut};
use std::task::{Poll, ready};

use compact_str::CompactString;
use slab::Slab;

use super::children::Children;
use super::id_map::IdMap;
use super::queue::{Queue, Reviving, TaskCounts};
use super::task::{Phase, Place, Task};
use super::tenants::Tenants;
use crate::base::budget::Budget;
use crate::base::scheduler::Scheduler;
use crate::base::task_relay::{JobName, Order};
use crate::machine::state::Machine;
use crate::stream::tasks::records::State;
use crate::stream::tasks::status::unfinished_state;

const QUEUE_BYTES: usize = 2048;

#[derive(Debug, Default)]
pub struct Table {
    queues: Slab<Queue>,
    capabilities: BTreeMap<CompactString, usize>,
    places: IdMap<Place>,
    children: Children,
    /// The memory of the tasks and of their tenants.
    task_bytes: usize,
    scheduler: Scheduler<usize>,
    /// The queues that wait for the disk or the log, and so are woken in each turn.
    stalled: Vec<usize>,
}

impl Index<usize> for Table {
    type Output = Queue;

    fn index(&self, key: usize) -> &Queue {
        &self.queues[key]
    }
}

impl IndexMut<usize> for Table {
    fn index_mut(&mut self, key: usize) -> &mut Queue {
        &mut self.queues[key]
    }
}

impl Table {
    pub fn new(seed: u64) -> Table {
        Table { places: IdMap::new(seed), ..Table::default() }
    }

    /// The key of a capability's queue, which is added if necessary, and gets a turn.
    pub fn wake_queue(&mut self, capability: &str) -> usize {
        let key = self.key_of(capability).unwrap_or_else(|| {
            let key = self.queues.insert(Queue { capability: capability.into(), ..Queue::default() });
            self.capabilities.insert(capability.into(), key);
            key
        });
        self.wake(key);
        key
    }

    /// The queue must have no task.
    pub fn remove_queue(&mut self, key: usize) {
        let queue = self.queues.remove(key);
        self.task_bytes -= queue.tenants.bytes();
        self.capabilities.remove(&queue.capability);
        self.scheduler.forget(key);
    }

    pub fn queue_mut(&mut self, key: usize) -> Option<&mut Queue> {
        self.queues.get_mut(key)
    }

    /// `change` gets the count of bytes that the methods of [`Tenants`] keep.
    pub fn change_tenants<T>(&mut self, key: usize, change: impl FnOnce(&mut Tenants, &mut usize) -> T) -> T {
        change(&mut self.queues[key].tenants, &mut self.task_bytes)
    }

    pub fn wake(&mut self, key: usize) {
        self.scheduler.wake(key);
    }

    pub fn stall(&mut self, key: usize) {
        self.stalled.push(key);
    }

    pub fn wake_stalled(&mut self) {
        for key in self.stalled.drain(..) {
            self.scheduler.wake(key);
        }
    }

    /// The keys in it may be those of removed queues.
    pub fn scheduler(&mut self) -> &mut Scheduler<usize> {
        &mut self.scheduler
    }

    pub fn insert(&mut self, place: Place, task: Task) {
        self.task_bytes += task.bytes();
        let before = self.places.insert(&task.id, place);
        debug_assert!(before.is_none(), "an id has one unfinished task");
        if let Some((parent, _)) = task.parent() {
            self.add_child(place, parent);
        }
        if task.generation > 1 {
            self.review_children(&task.id);
        }
        let queue = &mut self.queues[place.queue];
        queue.follow_key(place.position, task.awaited_key());
        queue.series.extend(task.series().map(|series| (series, place.position)));
        queue.tasks.insert(place.position, task);
    }

    pub fn remove(&mut self, place: Place) -> Option<Task> {
        let task = self.queues[place.queue].remove(place.position)?;
        self.queues[place.queue].tenants.remove(task.tenant, &mut self.task_bytes);
        self.places.remove(&task.id);
        if let Some((parent, _)) = task.parent() {
            self.remove_child(place, parent);
        }
        self.task_bytes -= task.bytes();
        self.wake(place.queue);
        Some(task)
    }

    /// Returns the place of a job's task, or drops the job if no unfinished task needs it.
    pub fn bind_or_drop(&mut self, key: usize, job: &JobName) -> Option<Place> {
        let place = self.find(&job.id);
        let queue = &mut self.queues[key];
        let place = place.filter(|place| place.queue == key && queue.bind(place.position, job));
        if place.is_none() {
            queue.order(Order::Drop { sequence: job.sequence, has_outcome: false });
        }
        place
    }

    fn add_child(&mut self, place: Place, parent: &str) {
        self.children.insert(self.places.hash(parent), place);
        match self.find(parent) {
            None => self.review(place),
            // Its submission was in the log when a deletion found its parent.
            Some(parent) if self.is_doomed(parent) => self.queues[place.queue].condemn(place.position),
            Some(parent) if self.is_reviving(parent) => self.review(parent),
            Some(_) => {}
        }
    }

    pub fn remove_child(&mut self, place: Place, parent: &str) {
        if self.children.remove(self.places.hash(parent), place)
            && let Some(parent) = self.find(parent)
        {
            self.review(parent);
        }
    }

    fn review(&mut self, place: Place) {
        self.queues[place.queue].reviews.insert(place.position);
        self.wake(place.queue);
    }

    pub fn review_children(&mut self, parent: &str) {
        if self.has_children() {
            self.children.review(self.places.hash(parent));
        }
    }

    /// Carries out [`Table::review_children`].
    pub fn find_orphans(&mut self, budget: &mut Budget) -> Poll<()> {
        while let Some(found) = self.children.next_orphan() {
            if let Some(child) = found {
                self.review(child);
            }
            ready!(budget.take(2));
        }
        Poll::Ready(())
    }

    /// Keeps a parent from waking until the command that retries its child is decided.
    pub fn await_retry(&mut self, proposal: u64, parent: CompactString) {
        self.children.add_retry(proposal, parent);
    }

    pub fn on_decided(&mut self, proposal: u64) {
        if let Some(parent) = self.children.take_retry(proposal).and_then(|id| self.find(&id)) {
            self.review(parent);
        }
    }

    /// Moves on from a child that cannot be retried. Its parent gets the end that it has.
    pub fn skip_child(&mut self, parent: &str, number: u64) {
        if let Some(place) = self.find(parent)
            && let Some(progress) = self[place.queue].reviving.get_mut(&place.position)
            && progress.links + 1 == number
        {
            *progress = Reviving { links: number, repeat_at: 0 };
        }
    }

    pub fn queues(&self) -> &Slab<Queue> {
        &self.queues
    }

    pub fn key_of(&self, capability: &str) -> Option<usize> {
        self.capabilities.get(capability).copied()
    }

    pub fn count(&self) -> usize {
        self.places.len()
    }

    pub fn bytes(&self) -> usize {
        self.task_bytes + self.queues.len() * QUEUE_BYTES
    }

    pub fn find(&self, id: &str) -> Option<Place> {
        self.places.get(id).copied()
    }

    pub fn has(&self, id: &str) -> bool {
        self.places.contains_key(id)
    }

    pub fn task(&self, place: Place) -> &Task {
        &self.queues[place.queue].tasks[&place.position]
    }

    /// The state of an unfinished task. A retry removes its runs, but leaves it in its step.
    pub fn state_of(&self, id: &str, machine: &Machine) -> Poll<State> {
        match self.find(id) {
            Some(place) if self.task(place).step > 1 => Poll::Ready(State::Working),
            _ => unfinished_state(id, machine),
        }
    }

    pub fn is_doomed(&self, place: Place) -> bool {
        self.queues[place.queue].doomed.contains_key(&place.position)
    }

    pub fn is_reviving(&self, place: Place) -> bool {
        self.queues[place.queue].reviving.contains_key(&place.position)
    }

    /// Whether any unfinished task is a child.
    pub fn has_children(&self) -> bool {
        !self.children.is_empty()
    }

    pub fn open_children(&self, place: Place) -> impl Iterator<Item = Place> {
        let task = self.task(place);
        // The children before a first generation had a parent whose id has been used again.
        let first = if task.generation == 1 { place.position } else { 0 };
        self.children.of(self.places.hash(&task.id), first)
    }

    pub fn has_open_children(&self, place: Place) -> bool {
        self.is_reviving(place)
            || self.open_children(place).next().is_some()
            || self.children.has_retry(&self.task(place).id)
    }

    pub fn check(&self) {
        let queues = || self.queues.iter().map(|(_, queue)| queue);
        assert_eq!(self.capabilities.len(), self.queues.len(), "each queue has a capability");
        assert_eq!(queues().map(|queue| queue.tasks.len()).sum::<usize>(), self.places.len(), "tasks");
        for queue in queues() {
            assert_eq!(queue.tasks.values().filter(|task| task.is_running).count(), queue.running, "runs");
            let TaskCounts { delayed, suspended, asking, .. } = queue.counts;
            let count = |has: fn(&Task) -> bool| queue.tasks.values().filter(|task| has(task)).count() as u64;
            assert_eq!(count(Task::is_waiting), delayed + suspended, "waiting tasks");
            assert_eq!(count(|task| matches!(task.phase, Phase::Waiting { for_signal: true, .. })), asking);
        }
        let task_bytes = queues().flat_map(|queue| queue.tasks.values()).map(Task::bytes).sum::<usize>();
        let tenant_bytes = queues().map(|queue| queue.tenants.bytes()).sum::<usize>();
        assert_eq!(task_bytes + tenant_bytes, self.task_bytes, "the memory of tasks");
        queues().flat_map(|queue| &queue.link).for_each(|link| link.session.check());
    }
}
