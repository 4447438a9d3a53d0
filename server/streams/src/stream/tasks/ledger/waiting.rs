//! Finds the delayed, suspended or asking tasks for a list, however many others lie between them.

use std::collections::BTreeMap;
use std::iter::successors;

use super::state::{Ledger, Place};
use super::task::{Phase, Task};
use crate::base::budget::Budget;
use crate::stream::tasks::reading::Candidate;
use crate::stream::tasks::records::State;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::step::Step;

const ENTRY_BYTES: usize = 28;
/// Passing over this many tasks in memory costs about as much as reading one status.
const PASSED_MAX: usize = 64;
/// Deny rules of this size cost as much as passing over a task.
const RULE_BYTES: usize = 256;

/// The queue of each task, by its position.
type Tasks = BTreeMap<u64, u32>;

#[derive(Debug, Default)]
pub struct Waiting {
    delayed: Tasks,
    /// A suspended task is in one of these two.
    sleeping: Tasks,
    asking: Tasks,
}

impl Waiting {
    pub fn bytes(&self) -> usize {
        (self.delayed.len() + self.sleeping.len() + self.asking.len()) * ENTRY_BYTES
    }

    pub fn remove(&mut self, position: u64) {
        for tasks in [&mut self.delayed, &mut self.sleeping, &mut self.asking] {
            tasks.remove(&position);
        }
    }

    fn add(&mut self, Place { queue, position }: Place, task: &Task) {
        let tasks = match task.phase {
            Phase::Ready | Phase::Queued { .. } => return,
            Phase::Waiting { for_signal: true, .. } => &mut self.asking,
            Phase::Waiting { .. } if task.step > 1 => &mut self.sleeping,
            Phase::Waiting { .. } => &mut self.delayed,
        };
        tasks.insert(position, queue as u32);
    }

    /// The position and the queue of the last task before `end` that is in the state of a list.
    fn last_before(&self, end: u64, list: &Request) -> Option<(u64, u32)> {
        let last = |tasks: &Tasks| tasks.range(..end).next_back().map(|(&position, &key)| (position, key));
        match list.state {
            _ if list.only_asking => last(&self.asking),
            Some(State::Submitted) => last(&self.delayed),
            _ => last(&self.sleeping).max(last(&self.asking)),
        }
    }
}

impl Ledger {
    /// Takes over a task's record `step`.
    pub(super) fn take_step(&mut self, place: Place, step: &Step) {
        let queue = &mut self.queues[place.queue];
        queue.on_step(place.position, step);
        self.waiting.remove(place.position);
        self.waiting.add(place, &queue.tasks[&place.position]);
    }

    /// The newest task before `end` that a list of waiting tasks may select, or the last of several that it
    /// does not.
    pub(super) fn waiting_before(&self, end: u64, list: &Request, budget: &mut Budget) -> Option<Candidate> {
        let before = |end| self.waiting.last_before(end, list);
        let most = PASSED_MAX.div_ceil(1 + list.denied.bytes() / RULE_BYTES);
        let mut last = None;
        for (position, key) in successors(before(end), |&(position, _)| before(position)).take(most) {
            budget.charge(1);
            budget.charge_bytes(16 * list.denied.bytes());
            let queue = &self.queues[key as usize];
            let task = &queue.tasks[&position];
            let is_selected = list.reaches(&queue.capability)
                && (list.tenant.is_empty() || list.tenant == queue.tenants.name(task.tenant))
                && task.id.starts_with(&*list.id_prefix);
            last = Some(Candidate { position, is_selected });
            if is_selected {
                break;
            }
        }
        last
    }

    pub(super) fn check_waiting(&self) {
        let Waiting { delayed, sleeping, asking } = &self.waiting;
        let counted = self.counts().fold([0; 2], |[waiting, asking], (.., counts)| {
            [waiting + counts.delayed + counts.suspended, asking + counts.asking]
        });
        let listed = [delayed.len() + sleeping.len() + asking.len(), asking.len()];
        assert_eq!(listed.map(|count| count as u64), counted, "waiting tasks");
    }
}
