//! Finds the next task that a list has to read, and counts the ones before it that a count need not read.
//!
//! The summary knows nothing of requests. This applies a request's deny rules to its candidates, once for
//! each capability, because matching the rules costs far more than passing over a task.

use super::counts::Counts;
use super::request::{Grouping, Request};
use super::summary::stage::{Stage, Stages};
use super::summary::state::{Candidate, Found, Selector, TaskSummary, Visit};
use crate::base::budget::Budget;

/// One search meets at most so many capabilities, which bounds what it adds to a page of counts.
const CAPABILITIES_MAX: usize = 8;

#[derive(Debug)]
struct Capability {
    number: u16,
    is_reached: bool,
    tasks_by_stage: [u64; Stage::ALL.len()],
}

pub struct ListSearch<'a> {
    summary: &'a TaskSummary,
    list: &'a Request,
    /// The stages in which the summary says all that a count asks of a task.
    counted: Stages,
    met: Vec<Capability>,
}

fn selector(list: &Request) -> Selector<'_> {
    let is_selected = |stage: Stage| {
        list.state.is_none_or(|state| stage.state() == Some(state))
            && (!list.only_waiting || stage.is_waiting())
            && (!list.skips_waiting || !stage.is_waiting())
            && (!list.only_asking || stage == Stage::Asking)
    };
    Selector {
        stages: Stages::matching(is_selected),
        capability: &list.capability,
        tenant: &list.tenant,
        changed_since: list.changed_since,
        ..Selector::ALL
    }
}

/// Whether a list would read finished tasks that are no part of its answer, unless the summary has them.
pub fn needs_history(list: &Request) -> bool {
    let is_selective = list.state.is_some()
        || !list.capability.is_empty()
        || !list.tenant.is_empty()
        || list.denied.bytes() > 0
        || list.changed_since > 0;
    (is_selective || list.count.is_some()) && list.parent.is_empty() && selector(list).needs_history()
}

impl<'a> ListSearch<'a> {
    pub fn new(summary: &'a TaskSummary, list: &'a Request) -> ListSearch<'a> {
        let is_exact = list.tenant.is_empty() && list.id_prefix.is_empty() && list.changed_since == 0;
        let counted = Stages::matching(|stage| match list.count {
            Some(Grouping::States) => is_exact,
            Some(Grouping::Errors) => is_exact && stage != Stage::Failed,
            None => false,
        });
        ListSearch { summary, list, counted, met: Vec::new() }
    }

    /// Searches the positions before `end`.
    pub fn run(mut self, end: u64, counts: &mut Counts, budget: &mut Budget) -> Found {
        let (summary, selector) = (self.summary, selector(self.list));
        let found = summary.search_back(end, &selector, budget, |task, budget| self.visit(task, budget));
        for Capability { number, tasks_by_stage, .. } in self.met {
            for (stage, tasks) in Stage::ALL.into_iter().zip(tasks_by_stage) {
                if let Some(state) = stage.state().filter(|_| tasks > 0) {
                    counts.add(summary.capability(number), state, stage.is_waiting(), tasks);
                    budget.charge(2);
                }
            }
        }
        found
    }

    #[inline]
    fn visit(&mut self, task: Candidate, budget: &mut Budget) -> Visit {
        let known = self.met.iter().position(|capability| capability.number == task.capability);
        let Some(index) = known.or_else(|| self.meet(task.capability, budget)) else { return Visit::Pause };
        let capability = &mut self.met[index];
        if !capability.is_reached {
            Visit::Pass
        } else if self.counted.contains(task.stage) {
            capability.tasks_by_stage[task.stage as usize] += 1;
            Visit::Pass
        } else {
            Visit::Stop
        }
    }

    /// Returns the index of a new capability, unless the search has done enough.
    fn meet(&mut self, number: u16, budget: &mut Budget) -> Option<usize> {
        if self.met.len() == CAPABILITIES_MAX || !self.met.is_empty() && budget.is_spent() {
            return None;
        }
        budget.charge_bytes(16 * self.list.denied.bytes());
        let is_reached = self.list.reaches(self.summary.capability(number));
        self.met.push(Capability { number, is_reached, tasks_by_stage: [0; Stage::ALL.len()] });
        Some(self.met.len() - 1)
    }
}
