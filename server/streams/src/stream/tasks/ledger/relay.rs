//! The ledger's side of the sessions: opens them, and gives each queue its turns.

use std::task::{Poll, ready};

use super::deadlocks::check_starvation;
use super::queue::{Deferred, Knock, Link};
use super::state::Ledger;
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::task_relay::{Body, Relay};
use crate::base::time::MILLISECOND;
use crate::context::host::Incident;
use crate::context::turn::Turn;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::session::{Session, detour, post};
use crate::stream::tasks::site::Site;

const STEPS: i64 = 4096;
/// The least time between two sessions of a queue.
const REOPEN_NANOS: u64 = 10 * MILLISECOND;

impl Ledger {
    pub fn receive(&mut self, Relay { capability, session, from, via, body }: Relay, turn: &mut Turn<'_>) {
        match body {
            Body::Ask(ids) | Body::Mark(ids) => return self.views.ask(session, via, ids),
            Body::AskAges(stream, ids) => return self.ages.ask(session, via, stream, ids),
            Body::Erased(stream) => return self.deletions.on_erased(session, &stream),
            Body::Queues(names) => return self.deletions.on_listed_queues(session, names),
            Body::Scrubbed => return self.deletions.on_scrubbed(session, from),
            _ => {}
        }
        let key = self.table.wake_queue(&capability);
        let queue = &mut self.table[key];
        let is_over = match (&mut queue.link, body) {
            (None, Body::Knock | Body::Reports(_)) => true,
            (Some(link), Body::Knock) => session == 0 || session == link.session.id(),
            (Some(link), Body::Reports(batch)) => {
                session == link.session.id() && !link.session.receive(batch, turn.clock.now)
            }
            _ => false,
        };
        if is_over {
            queue.close();
            queue.knock = Some(Knock { via });
        }
    }

    pub(super) fn serve_queues(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        while let Some(key) = self.table.scheduler().next(now) {
            if self.table.queues().contains(key) {
                let due = self.serve_queue(key, site);
                self.table.scheduler().wake_at(key, due, now);
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }

    /// Returns when the queue needs its next turn.
    fn serve_queue(&mut self, key: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        self.keep_session(key, site);
        let progress = [
            site.run(STEPS, |site| self.take_reports(key, site)),
            site.run(STEPS, |site| self.add_jobs(key, site)),
            site.run(STEPS, |site| self.fail_jobless(key, site)),
        ];
        let own_due = earliest([
            self.release_requests(key, site),
            self.serve_reviews(key, site),
            check_starvation(&mut self.table, &self.waits, key, site),
        ]);
        let queue = &mut self.table[key];
        let is_needed = queue.is_needed();
        let Some(link) = &mut queue.link else {
            if is_needed || queue.knock.is_some() {
                return earliest([Some(queue.open_at), own_due]);
            }
            self.table.remove_queue(key);
            return None;
        };
        if !site.conditions.is_behind_disk && !site.conditions.lacks_log_space() {
            link.session.confirm(site.log, site.turn.clock.now);
        }
        let is_stalled = progress.contains(&Some(false)) || link.session.is_committing();
        let due = link.session.send(&queue.capability, is_needed, Body::Orders, site.turn);
        if is_stalled {
            self.table.stall(key);
        }
        earliest([due, own_due, progress.contains(&Some(true)).then_some(0)])
    }

    /// Ends a session whose queue is silent, and opens one that is needed.
    fn keep_session(&mut self, key: usize, site: &mut Site<'_, '_>) {
        let now = site.turn.clock.now;
        let account = &site.machine.birth.account;
        let queue = &mut self.table[key];
        if queue.link.as_ref().is_some_and(|link| link.session.is_silent(now)) {
            queue.close();
            queue.failures += 1;
            if queue.failures > 1 && queue.is_needed() {
                let capability = &queue.capability;
                let text = format_args!(
                    "tasks of account {account:?} wait, because the queue of {capability} does not answer"
                );
                site.turn.host.report(Incident::Refused, text);
                site.turn.host.prepare_task_queue(account, capability);
            }
        }
        if queue.link.is_none() && queue.open_at <= now && (queue.is_needed() || queue.knock.is_some()) {
            let via = queue.knock.take().map_or_else(|| detour(queue.failures, site.turn), |knock| knock.via);
            self.open(key, via, site.turn);
        }
    }

    fn open(&mut self, key: usize, via: Option<NodeId>, turn: &mut Turn<'_>) {
        let queue = &mut self.table[key];
        let id = turn.random() | 1;
        queue.epoch = queue.epoch.wrapping_add(1).max(1);
        queue.open_at = turn.clock.now + REOPEN_NANOS;
        queue.link = Some(Link {
            session: Session::new(id, via, turn.clock.now),
            next_task: None,
            woken: Default::default(),
            next_holder: Some(0),
            jobless: Default::default(),
            next_canceled: 0,
            keeps: false,
            is_served: false,
            has_limits: false,
            provenance: Default::default(),
            has_strays: false,
            fence: None,
        });
        post(&queue.capability, id, via, Body::Open, turn);
    }

    /// Answers the requests that no longer wait for the queue. Returns when the next one is due.
    fn release_requests(&mut self, key: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        while self.table[key].held.front().is_some_and(|&(until, _)| until <= now) {
            let (_, request) = self.table[key].held.pop_front()?;
            let refusal = Refusal::new(503, format!("the queue of {} does not answer", request.capability));
            self.refuse(&request, &refusal, site);
        }
        while let Some(first) = self.table[key].deferred.front() {
            let is_late = first.until <= now;
            if !is_late
                && self.table[key].link.as_ref().is_some_and(|link| !link.session.is_confirmed(first.batch))
            {
                break;
            }
            let Deferred { request, needs_second_batch, .. } = self.table[key].deferred.pop_front()?;
            if needs_second_batch && !is_late {
                self.defer(request, key, false, site);
            } else {
                self.answer(request, site.log.proposed, site);
            }
        }
        let queue = &self.table[key];
        earliest([
            queue.held.front().map(|&(until, _)| until),
            queue.deferred.front().map(|first| first.until),
        ])
    }
}
