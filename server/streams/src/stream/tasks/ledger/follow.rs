//! Keeps the table in line with the records, and continues the work whose commands are decided.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::deadlocks::WaitGraph;
use super::proposals::{Proposal, Purpose};
use super::state::Ledger;
use super::task::{Place, Task};
use super::views::release_viewers;
use crate::base::task_protocol::{
    CURRENT_STEP, FINAL, FIRST_RUN, SUBMITTED, is_capability, is_token, split_record,
};
use crate::base::task_relay::Order;
use crate::base::time::SECOND;
use crate::index::page::Entry;
use crate::machine::bookmarks::HELD_KEYS;
use crate::machine::command::Outcome;
use crate::stream::tasks::answers::{send_awaited, send_end, send_repeat};
use crate::stream::tasks::damage::{read_end, read_record_in_order};
use crate::stream::tasks::records::{State, Submission};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::Step;
use crate::stream::tasks::summary::stage::Stage;
use crate::stream::tasks::waits::Awaited;

impl Ledger {
    pub(super) fn follow(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        ready!(self.load_marks(site));
        ready!(self.tombstones.load(site));
        self.deletions.resume(site);
        while !self.earlier.is_empty() {
            let found =
                ready!(site.machine.messages.next_open_task(&mut self.earlier, &mut site.turn.budget));
            self.earlier.start = found.unwrap_or(self.earlier.end);
            if let Some(sequence) = found {
                ready!(self.on_record(sequence, site));
                self.earlier.start += 1;
                ready!(site.turn.budget.take(2));
            }
        }
        while self.next_record < site.machine.end() {
            ready!(site.turn.budget.take(2));
            let Some(entry) = ready!(site.machine.messages.at_least(self.next_record)) else { break };
            ready!(self.on_record(entry.sequence, site));
            self.next_record = entry.sequence + 1;
        }
        self.next_record = site.machine.end();
        while let Some((proposal, outcome)) = self.proposals.pop_decided(&mut self.table) {
            self.on_decided(proposal, outcome, site);
            site.turn.budget.charge(4);
        }
        Poll::Ready(())
    }

    /// Takes over the marks on keys that earlier leaders have left.
    fn load_marks(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while !self.has_loaded_marks
            && let Some((bookmark, (capability, key), last_follower)) =
                HELD_KEYS.next(&site.machine.counters.positions, self.last_loaded_mark.as_ref())
        {
            let queue = self.table.wake_queue(&capability);
            self.table[queue].keys.take_over(key, last_follower);
            self.last_loaded_mark = Some(bookmark);
            ready!(site.turn.budget.take(8));
        }
        self.has_loaded_marks = true;
        Poll::Ready(())
    }

    fn on_record(&mut self, sequence: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        let messages = &site.machine.messages;
        let Some(entry) = ready!(messages.get(sequence)) else { return Poll::Ready(()) };
        match split_record(messages.subject(entry)) {
            Some((id, SUBMITTED))
                if is_token(id) && ready!(site.machine.task_record(id, FINAL)).is_none() =>
            {
                return self.on_submitted(id.into(), entry, site);
            }
            // Reading such a task would need several pages at once, and the log waits meanwhile.
            Some((_, SUBMITTED)) => self.summary.add_unknown(sequence),
            Some((id, kind @ (FIRST_RUN | CURRENT_STEP | FINAL))) => match (self.table.find(id), kind) {
                (Some(place), FIRST_RUN) => self.summary.change_stage(place.position, Stage::after_run),
                (Some(place), CURRENT_STEP) => return self.on_step(place, site),
                (Some(place), _) => return self.on_end(place, entry, site),
                (None, FINAL) => {
                    if let Some(position) = ready!(site.machine.task_record(id, SUBMITTED)) {
                        self.summary.add_unknown(position);
                    }
                }
                (None, _) => {}
            },
            _ => {}
        }
        Poll::Ready(())
    }

    fn on_submitted(&mut self, id: CompactString, entry: Entry, site: &mut Site<'_, '_>) -> Poll<()> {
        let position = entry.sequence;
        if let Some(earlier) = self.table.find(&id) {
            self.abandon(earlier, site);
        }
        let submission =
            match ready!(read_record_in_order(&mut site.machine.messages, SUBMITTED, Some(position))) {
                Ok(record) => Submission::read(record),
                Err(damage) => {
                    self.summary.add_unknown(position);
                    self.losses.add((id, position), damage, (&mut self.table, &mut self.proposals), site);
                    return Poll::Ready(());
                }
            };
        site.turn.budget.charge(12);
        if !is_capability(&submission.capability) {
            self.summary.add_unknown(position);
            return Poll::Ready(());
        }
        let step = if self.earlier.is_empty() {
            ready!(Step::find(&id, submission.ticket, site))
        } else {
            ready!(Step::kept(&id, &submission, site))
        };
        let is_past_first_step = matches!(&step, Ok(Some(step)) if step.number > 1);
        let has_started = is_past_first_step || ready!(site.machine.task_record(&id, FIRST_RUN)).is_some();
        let stage = if has_started { Stage::Started } else { Stage::Queued };
        self.summary.add(position, &submission, stage, entry.time);
        let queue = self.table.wake_queue(&submission.capability);
        let tenant =
            self.table.change_tenants(queue, |tenants, bytes| tenants.add(&submission.tenant, bytes));
        self.table[queue].counts.submitted += u64::from(self.earlier.is_empty());
        let place = Place { queue, position };
        let mut task = Task::new(id, submission, tenant);
        // Until its failure is stored, the task must not get the job of its first step.
        task.has_step_record = step.is_err();
        self.table.insert(place, task);
        if let Some(step) = self.intact(place, step, site).flatten() {
            self.take_step(place, &step);
        }
        Poll::Ready(())
    }

    /// Takes over a task's record `step`.
    pub(super) fn take_step(&mut self, place: Place, step: &Step) {
        self.table[place.queue].on_step(place.position, step);
        self.summary.change_stage(place.position, |stage| stage.after_step(step));
    }

    fn on_step(&mut self, place: Place, site: &mut Site<'_, '_>) -> Poll<()> {
        let step = ready!(Step::of(&self.table.task(place).id, site));
        let Some(step) = self.intact(place, step, site) else { return Poll::Ready(()) };
        let asking = step.asking();
        while let Some(asking) = &asking
            && let Some(wait) = self.waits.pop_awaiting(place.position, Awaited::Signal)
        {
            let to = wait.reply.within(&site.machine.birth.account);
            send_awaited(
                to,
                (&wait.id, &self.table[place.queue].capability),
                asking,
                wait.existed,
                site.turn,
            );
            ready!(site.turn.budget.take(4));
        }
        let was_holder = self.table[place.queue].keys.is_holder(place.position);
        self.take_step(place, &step);
        // The ledger also marks the key before it ends the holder, but a purge may do that first.
        if !was_holder {
            self.table[place.queue].mark_key(place.position, site);
        }
        if step.key.is_some() && step.waiting.as_ref().is_some_and(|condition| condition.children) {
            WaitGraph::new(&self.table, &self.waits).report_cycle(place, site);
        }
        self.table.wake(place.queue);
        Poll::Ready(())
    }

    fn on_end(&mut self, place: Place, entry: Entry, site: &mut Site<'_, '_>) -> Poll<()> {
        ready!(release_viewers(&mut self.waits, place, site));
        let end = ready!(read_end(&mut site.machine.messages, entry.sequence));
        let capability = &self.table[place.queue].capability;
        while let Some(wait) = self.waits.pop_of(place.position) {
            let to = wait.reply.within(&site.machine.birth.account);
            send_end(to, (&wait.id, capability), end, wait.existed, site.turn);
            ready!(site.turn.budget.take(4));
        }
        let task = self.table.remove(place).expect("the task is unfinished");
        let queue = &mut self.table[place.queue];
        if let Some(sequence) = queue.job_of(&task) {
            queue.order(Order::Drop { sequence, has_outcome: task.has_outcome });
        }
        let state = State::of_end(end.0);
        self.summary.end(place.position, state, entry.time);
        match state {
            State::Completed => queue.counts.completed += 1,
            State::Canceled => queue.counts.canceled += 1,
            _ => queue.counts.failed += 1,
        }
        if state != State::Completed {
            self.table.review_children(&task.id);
        }
        if task.is_watched {
            self.views.on_end(task.id);
        }
        site.turn.budget.charge(8);
        Poll::Ready(())
    }

    fn on_decided(
        &mut self,
        Proposal { place, purpose, followers }: Proposal,
        outcome: Outcome,
        site: &mut Site<'_, '_>,
    ) {
        let queue = &mut self.table[place.queue];
        // A review may have been skipped for the lock, or its command refused.
        let is_refused = matches!(outcome, Outcome::Refused(_));
        if (is_refused || matches!(purpose, Purpose::Step(..))) && queue.tasks.contains_key(&place.position) {
            queue.reviews.insert(place.position);
        }
        followers.into_iter().rev().for_each(|request| self.requests.push_front(request));
        self.table.wake(place.queue);
        if matches!(outcome, Outcome::Done) {
            // Had the task ended, it would have left the table.
            self.abandon(place, site);
        }
        match (purpose, outcome) {
            (
                Purpose::Start(request, _)
                | Purpose::Cancel { request, .. }
                | Purpose::Step(_, Some(request)),
                Outcome::Refused(error),
            ) => {
                self.refuse(&request, &error.into(), site);
            }
            (
                Purpose::Start(request, _)
                | Purpose::Cancel { request, .. }
                | Purpose::Step(_, Some(request)),
                Outcome::Done,
            ) => {
                self.requests.push_front(request);
            }
            (Purpose::Step(_, Some(request)), _) => self.answer(request, 0, site),
            (Purpose::Start(request, _), _) => self.on_started(request, site),
            (Purpose::Cancel { request, has_job }, _) => self.defer(request, place.queue, !has_job, site),
            (_, Outcome::Refused(_)) => {
                let queue = &mut self.table[place.queue];
                queue.close();
                queue.open_at = site.turn.clock.now + SECOND;
                queue.review_at = queue.open_at;
            }
            (Purpose::Adopt(job, epoch), _) if epoch == self.table[place.queue].epoch => {
                _ = self.table.bind_or_drop(place.queue, &job);
            }
            (Purpose::Adopt(..) | Purpose::Step(..) | Purpose::Outcome | Purpose::Record, _) => {}
        }
    }

    /// Forgets a task whose record `submitted` is gone. The next session adopts or drops its job.
    fn abandon(&mut self, place: Place, site: &mut Site<'_, '_>) {
        if self.table.remove(place).is_some() {
            self.table[place.queue].close();
            while let Some(wait) = self.waits.pop_of(place.position) {
                send_repeat(wait.reply.within(&site.machine.birth.account), &wait.id, site.turn);
            }
        }
    }
}
