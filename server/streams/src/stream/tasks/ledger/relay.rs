//! The ledger's side of the sessions: opens them, and gives each unfinished task a job.

use std::task::{Poll, ready};

use ringbolt_protocol::headers;

use super::queue::{Deferred, Knock, Link};
use super::reports::PROPOSED_MAX;
use super::state::{Ledger, Place, Purpose};
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::base::task_protocol::{DEADLINE, INPUT};
use crate::base::task_relay::{Body, JobName, Order, Parts, Relay};
use crate::base::time::{MILLISECOND, SECOND};
use crate::consumer::lanes::parse_deadline;
use crate::context::host::Incident;
use crate::context::turn::Turn;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::{failure, job_in};
use crate::stream::tasks::session::{Session, detour, post};
use crate::stream::tasks::site::{Site, read, read_in_order};

const STEPS: i64 = 4096;
/// The least time between two sessions of a queue.
const REOPEN_NANOS: u64 = 10 * MILLISECOND;
/// How long after its deadline another cluster may still report a task's end.
const ELSEWHERE_NANOS: u64 = 600 * SECOND;

impl Ledger {
    pub fn receive(&mut self, Relay { capability, session, via, body, .. }: Relay, turn: &mut Turn<'_>) {
        let key = self.wake_queue(&capability);
        let queue = &mut self.queues[key];
        let is_over = match (&mut queue.link, body) {
            (_, Body::Open | Body::Orders(_)) => false,
            (None, _) => true,
            (Some(link), Body::Knock) => session == 0 || session == link.session.id(),
            (Some(link), Body::Reports(batch)) => {
                session == link.session.id() && !link.session.receive(batch, turn.clock.now)
            }
        };
        if is_over {
            queue.close();
            queue.knock = Some(Knock { via });
        }
    }

    pub(super) fn serve_queues(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        while let Some(key) = self.scheduler.next(now) {
            if self.queues.contains(key) {
                let due = self.serve_queue(key, site);
                self.scheduler.wake_at(key, due, now);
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
        let requests_due = self.release_requests(key, site);
        let queue = &mut self.queues[key];
        let is_needed = queue.is_needed();
        let Some(link) = &mut queue.link else {
            if is_needed || queue.knock.is_some() {
                return earliest([Some(queue.open_at), requests_due]);
            }
            self.capabilities.remove(&self.queues.remove(key).capability);
            self.scheduler.forget(key);
            return None;
        };
        if !site.conditions.is_behind_disk && !site.conditions.lacks_log_space() {
            link.session.confirm(site.log, site.turn.clock.now);
        }
        if progress.contains(&Some(false)) || link.session.is_committing() {
            self.stalled.push(key);
        }
        let due = link.session.send(&queue.capability, is_needed, Body::Orders, site.turn);
        earliest([due, requests_due, progress.contains(&Some(true)).then_some(0)])
    }

    /// Ends a session whose queue is silent, and opens one that is needed.
    fn keep_session(&mut self, key: usize, site: &mut Site<'_, '_>) {
        let now = site.turn.clock.now;
        let account = &site.machine.birth.account;
        let queue = &mut self.queues[key];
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
        let queue = &mut self.queues[key];
        let id = turn.random() | 1;
        queue.epoch = queue.epoch.wrapping_add(1).max(1);
        queue.open_at = turn.clock.now + REOPEN_NANOS;
        queue.link = Some(Link {
            session: Session::new(id, via, turn.clock.now),
            next_task: None,
            jobless: Default::default(),
            elsewhere: Default::default(),
            next_canceled: 0,
        });
        post(&queue.capability, id, via, Body::Open, turn);
    }

    /// Adds the missing jobs in the order of their tasks, each once per session.
    fn add_jobs(&mut self, key: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        let queue = &mut self.queues[key];
        let Some(Link { session, next_task: Some(next), jobless, .. }) = &mut queue.link else {
            return Poll::Ready(());
        };
        for (&position, task) in queue.tasks.range(*next..) {
            if !session.has_room() {
                break;
            }
            ready!(site.turn.budget.take(1));
            if task.epoch != queue.epoch {
                let input = ready!(site.machine.task_record(&task.id, INPUT));
                let is_own = |(block, _): &(&[u8], &[u8])| {
                    JobName::read(0, block).is_some_and(|job| job.id == task.id && job.ticket == task.ticket)
                };
                match ready!(read_in_order(&mut site.machine.messages, input)).and_then(job_in).filter(is_own)
                {
                    Some(job @ (block, input)) => {
                        site.turn.budget.charge_bytes(2048 + input.len());
                        session.push(Order::Add(Parts::new(job)), block.len() + input.len());
                    }
                    // A client stores its job before its record, so the queue has it by now or has lost it.
                    None => jobless
                        .push_back((session.push_lazily(Order::Commit, 0, site.turn.clock.now), position)),
                }
            }
            *next = position + 1;
        }
        Poll::Ready(())
    }

    /// Fails the tasks that have lost their job, and have no input from which to make another.
    fn fail_jobless(&mut self, key: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        let unix = site.turn.expiry_time();
        while self.queues[key].proposed < PROPOSED_MAX {
            let queue = &mut self.queues[key];
            let Some(link) = &mut queue.link else { break };
            let is_jobless =
                |position: u64| queue.tasks.get(&position).is_some_and(|task| task.epoch != queue.epoch);
            if let Some(&(_, position)) = link.elsewhere.first().filter(|&&(due, _)| due <= unix) {
                link.elsewhere.pop_first();
                if is_jobless(position) {
                    let end = failure(
                        "lost",
                        "its job has left the queue, and its input was not stored with the task",
                    );
                    self.end(Place { queue: key, position }, &end, Purpose::Record, site);
                }
            } else if let Some(&(_, position)) =
                link.jobless.front().filter(|&&(batch, _)| link.session.is_confirmed(batch))
            {
                if is_jobless(position) {
                    link.elsewhere.insert((ready!(lost_at(position, site)), position));
                }
                link.jobless.pop_front();
            } else {
                break;
            }
            ready!(site.turn.budget.take(4));
        }
        Poll::Ready(())
    }

    /// Answers the requests that no longer wait for the queue. Returns when the next one is due.
    fn release_requests(&mut self, key: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        while self.queues[key].held.front().is_some_and(|&(until, _)| until <= now) {
            let (_, request) = self.queues[key].held.pop_front()?;
            let refusal = Refusal::new(503, format!("the queue of {} does not answer", request.capability));
            self.refuse(&request, &refusal, site);
        }
        while let Some(first) = self.queues[key].deferred.front() {
            let is_late = first.until <= now;
            if !is_late
                && self.queues[key].link.as_ref().is_some_and(|link| !link.session.is_confirmed(first.batch))
            {
                break;
            }
            let Deferred { request, needs_second_batch, .. } = self.queues[key].deferred.pop_front()?;
            if needs_second_batch && !is_late {
                self.defer(request, key, false, site);
            } else {
                self.answer(request, site.log.proposed, site);
            }
        }
        let queue = &self.queues[key];
        earliest([
            queue.held.front().map(|&(until, _)| until),
            queue.deferred.front().map(|first| first.until),
        ])
    }
}

/// The Unix time from which a task without a job counts as lost.
fn lost_at(position: u64, site: &mut Site<'_, '_>) -> Poll<u64> {
    let record =
        ready!(read(&mut site.machine.messages, site.turn.host.has_other_clusters().then_some(position)));
    let deadline = record.and_then(|record| parse_deadline(headers::find(record.parts().0, DEADLINE)?));
    Poll::Ready(deadline.map_or(0, |deadline| deadline.saturating_add(ELSEWHERE_NANOS)))
}
