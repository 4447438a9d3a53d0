//! Completes an answer with what the queues know about its waiting tasks.
//!
//! A cause such as a rate limit changes with every start, and concerns thousands of tasks at once. So no
//! queue reports any by itself. The ledger asks for the tasks of one answer, and holds that answer meanwhile.

use std::collections::{BTreeMap, BTreeSet};

use compact_str::CompactString;

use super::table::Table;
use crate::base::task_relay::{Inquiry, Order};
use crate::base::task_waiting::{Cause, WaitsFor, describe_misspelt};
use crate::base::time::SECOND;
use crate::consumer::job_headers::tenant_of;
use crate::stream::tasks::reading::Page;
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::Site;

/// After this time, or beyond this much in held answers, an answer gives the queue as each missing cause.
const PATIENCE_NANOS: u64 = SECOND / 2;
const HELD_BYTES_MAX: usize = 4 << 20;
/// The work of a search for a similar name, in pairs of characters.
const COMPARISONS_MAX: usize = 1 << 18;

#[derive(Debug)]
struct Held {
    request: Box<Request>,
    page: Page,
    /// The indexes of the unanswered inquiries, and the monotonic time at which they are given up.
    open: BTreeSet<u32>,
    until: u64,
    /// The capability of the answer's only task, if its reader may learn the names of others.
    capability: Option<CompactString>,
    /// That capability has no worker, which the page does not say yet.
    is_unserved: bool,
}

#[derive(Debug, Default)]
pub struct Explanations {
    /// By the number of the question, and so by age.
    held: BTreeMap<u64, Held>,
    complete: Vec<u64>,
    last_question: u64,
    page_bytes: usize,
    request_bytes: usize,
}

impl Explanations {
    /// Sends an answer, once the queues have explained its tasks.
    pub fn explain(
        &mut self,
        request: Box<Request>,
        mut page: Page,
        table: &mut Table,
        site: &mut Site<'_, '_>,
    ) {
        let may_ask = self.page_bytes < HELD_BYTES_MAX;
        let question = self.last_question + 1;
        let mut open = BTreeSet::new();
        // The rights of a request that names a capability say nothing about the others.
        let may_name_others = request.verb != Verb::List && request.capability.is_empty();
        let mut capability = None;
        for (index, id) in std::mem::take(&mut page.unexplained) {
            site.turn.budget.charge(4);
            // A task that counts as running is asked about too: a pause hands its job back without a report.
            let Some(place) = table.find(&id) else { continue };
            let queue = &mut table[place.queue];
            let task = &queue.tasks[&place.position];
            let (tenant, key) = (tenant_of(queue.tenants.name(task.tenant).as_bytes()), task.key());
            match (task.job(queue.epoch), queue.link.as_mut().filter(|link| link.session.is_answered())) {
                (Some(sequence), Some(link)) if may_ask && link.session.has_room() => {
                    let inquiry = Inquiry { question: (question, index as u32), sequence, tenant, key };
                    link.session.push(Order::Explain(inquiry), 0);
                    open.insert(index as u32);
                    capability = may_name_others.then(|| queue.capability.clone());
                    table.wake(place.queue);
                }
                // The job of a new task is on its way.
                (None, Some(link)) if link.next_task.is_some() && task.step <= 1 => {}
                _ if task.is_running => {}
                _ => page.explain(index, &WaitsFor::from(Cause::Queue).describe()),
            }
        }
        if open.is_empty() {
            return page.send(&request, site);
        }
        self.last_question = question;
        self.page_bytes += page.bytes();
        self.request_bytes += request.bytes();
        let until = site.turn.clock.now + PATIENCE_NANOS;
        self.held.insert(question, Held { request, page, open, until, capability, is_unserved: false });
    }

    /// Sends the answers that are complete or overdue. Returns when the next is due.
    pub fn send(&mut self, table: &Table, site: &mut Site<'_, '_>) -> Option<u64> {
        loop {
            let Explanations { held, complete, .. } = self;
            let (&oldest, &Held { until, .. }) = held.first_key_value()?;
            let Some(question) = complete.pop().or((until <= site.turn.clock.now).then_some(oldest)) else {
                return Some(until);
            };
            let Held { request, mut page, open, capability, is_unserved, .. } =
                held.remove(&question).expect("an answer is completed once");
            self.page_bytes -= page.bytes();
            // Without a cause, a task that has had a run would look as if it ran now.
            for index in open {
                site.turn.budget.charge(4);
                page.explain(index as usize, &WaitsFor::from(Cause::Queue).describe());
            }
            if let Some(capability) = capability.filter(|_| is_unserved) {
                let similar = served_name_like(table, &capability, &request, site);
                page.explain(
                    0,
                    &similar.map_or_else(|| WaitsFor::from(Cause::NoWorker).describe(), describe_misspelt),
                );
            }
            self.request_bytes -= request.bytes();
            site.turn.budget.charge_bytes(page.bytes());
            page.send(&request, site);
        }
    }

    pub fn on_answer(&mut self, (question, index): (u64, u32), cause: Option<WaitsFor>) {
        let Some(held) = self.held.get_mut(&question) else { return };
        if !held.open.remove(&index) {
            return;
        }
        match cause {
            Some(WaitsFor { cause: Cause::NoWorker, .. }) if held.capability.is_some() => {
                held.is_unserved = true;
            }
            Some(cause) => held.page.explain(index as usize, &cause.describe()),
            None => {}
        }
        self.complete.extend(held.open.is_empty().then_some(question));
    }

    pub fn requests(&self) -> impl Iterator<Item = &Request> {
        self.held.values().map(|held| &*held.request)
    }

    pub fn page_bytes(&self) -> usize {
        self.page_bytes
    }

    pub fn request_bytes(&self) -> usize {
        self.request_bytes
    }

    pub fn check(&self) {
        assert_eq!(self.requests().map(Request::bytes).sum::<usize>(), self.request_bytes, "held requests");
    }
}

/// The capability with a worker whose name is nearest to this one, if that could be a typing error.
fn served_name_like<'a>(
    table: &'a Table,
    name: &str,
    reader: &Request,
    site: &mut Site<'_, '_>,
) -> Option<&'a str> {
    let edits_max = (name.len() / 3).clamp(1, 3);
    let mut comparisons = 0;
    let mut best = None;
    for (_, queue) in table.queues() {
        let other = queue.capability.as_str();
        comparisons += 16;
        if queue.link.as_ref().is_some_and(|link| link.is_served)
            && other.len().abs_diff(name.len()) <= edits_max
        {
            comparisons += name.len() * other.len() + reader.denied.bytes();
            let edits = strsim::osa_distance(name, other);
            if (1..=edits_max).contains(&edits) && !reader.denied.covers(other) {
                best = Some(best.map_or((edits, other), |best| (edits, other).min(best)));
            }
        }
        if comparisons > COMPARISONS_MAX {
            break;
        }
    }
    site.turn.budget.charge(comparisons / 32);
    best.map(|(_, other)| other)
}
