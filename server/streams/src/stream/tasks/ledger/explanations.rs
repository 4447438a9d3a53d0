//! Completes an answer with what the queues know about its waiting tasks.
//!
//! A cause such as a rate limit changes with every start, and concerns thousands of tasks at once. So no
//! queue reports any by itself. The ledger asks for the tasks of one answer, and holds that answer meanwhile.

use super::held_answers::{Explanations, Held};
use super::state::Ledger;
use crate::base::features::Features;
use crate::base::task_relay::{Inquiry, Order};
use crate::base::task_waiting::Cause;
use crate::base::time::SECOND;
use crate::consumer::job_headers::tenant_of;
use crate::stream::tasks::reading::Page;
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;

/// After this time, or beyond this much in held answers, an answer goes out without the missing causes.
const PATIENCE_NANOS: u64 = SECOND / 2;
const HELD_BYTES_MAX: usize = 4 << 20;

impl Ledger {
    /// Sends an answer, once the queues have explained its tasks.
    pub(super) fn explain(&mut self, request: Box<Request>, mut page: Page, site: &mut Site<'_, '_>) {
        let may_ask =
            site.turn.common.network.has(Features::TASK_WAITS) && self.explanations.bytes < HELD_BYTES_MAX;
        let question = self.explanations.last_question + 1;
        let mut open = 0;
        for (index, id) in std::mem::take(&mut page.unexplained) {
            site.turn.budget.charge(4);
            // A task that counts as running is asked about too: a pause hands its job back without a report.
            let Some(&place) = self.places.get(&id) else { continue };
            let queue = &mut self.queues[place.queue];
            let task = &queue.tasks[&place.position];
            let (tenant, key) = (tenant_of(queue.tenants.name(task.tenant).as_bytes()), task.key());
            match (task.job(queue.epoch), queue.link.as_mut().filter(|link| link.session.is_answered())) {
                (Some(sequence), Some(link)) if may_ask && link.session.has_room() => {
                    let inquiry = Inquiry { question: (question, index as u32), sequence, tenant, key };
                    link.session.push(Order::Explain(inquiry), 0);
                    self.scheduler.wake(place.queue);
                    open += 1;
                }
                (_, None) if queue.failures > 0 && !task.is_running => {
                    page.explain(index, Cause::Queue.into());
                }
                _ => {}
            }
        }
        if open == 0 {
            self.request_bytes -= request.bytes();
            return page.send(&request, site);
        }
        let explanations = &mut self.explanations;
        explanations.last_question = question;
        explanations.bytes += page.bytes();
        explanations
            .held
            .insert(question, Held { request, page, open, until: site.turn.clock.now + PATIENCE_NANOS });
    }

    /// Sends the answers that are complete or overdue. Returns when the next is due.
    pub(super) fn send_explained(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let Explanations { held, complete, bytes, .. } = &mut self.explanations;
        loop {
            let (&oldest, &Held { until, .. }) = held.first_key_value()?;
            let Some(question) = complete.pop().or((until <= site.turn.clock.now).then_some(oldest)) else {
                return Some(until);
            };
            let Held { request, page, .. } = held.remove(&question).expect("an answer is completed once");
            *bytes -= page.bytes();
            self.request_bytes -= request.bytes();
            site.turn.budget.charge_bytes(page.bytes());
            page.send(&request, site);
        }
    }
}
