//! Finds the delayed, suspended or asking tasks for a list, however many others lie between them.

use std::iter::successors;

use super::state::{Ledger, Place};
use super::waiting_index::Waiting;
use crate::base::budget::Budget;
use crate::stream::tasks::reading::Candidate;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::step::Step;

/// Passing over this many tasks in memory costs about as much as reading one status.
const PASSED_MAX: usize = 64;
/// Deny rules of this size cost as much as passing over a task.
const RULE_BYTES: usize = 256;

impl Ledger {
    /// Takes over a task's record `step`.
    pub(super) fn take_step(&mut self, place: Place, step: &Step) {
        let queue = &mut self.queues[place.queue];
        queue.on_step(place.position, step);
        self.waiting.remove(place.position);
        self.waiting.add(place.position, place.queue, &queue.tasks[&place.position]);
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
