//! Keeps the table in line with the records, and continues the work whose commands are decided.

use std::task::{Poll, ready};

use super::queue::Task;
use super::state::{Ledger, Place, Proposal, Purpose};
use crate::base::error::LOST;
use crate::base::task_protocol::{
    CAPABILITY, FINAL, GENERATION, SUBMITTED, TICKET, is_capability, is_token, split_record,
};
use crate::base::task_relay::{JobName, Order, header_number, header_text};
use crate::base::time::SECOND;
use crate::machine::command::Outcome;
use crate::stream::tasks::answers::{Refusal, send_end};
use crate::stream::tasks::site::{Site, read, read_in_order};

impl Ledger {
    pub(super) fn follow(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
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
        while let Some((number, outcome)) = self.decided.pop_front() {
            let proposal = self.proposals.remove(&number).expect("a command is decided once");
            self.on_decided(proposal, outcome, site);
            site.turn.budget.charge(4);
        }
        Poll::Ready(())
    }

    fn on_record(&mut self, sequence: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        let messages = &site.machine.messages;
        match ready!(messages.get(sequence)).and_then(|entry| split_record(messages.subject(entry))) {
            Some((id, SUBMITTED))
                if is_token(id) && ready!(site.machine.task_record(id, FINAL)).is_none() =>
            {
                let task =
                    Task { id: id.into(), ticket: 0, generation: 1, epoch: 0, job: 0, has_outcome: false };
                self.on_submitted(task, sequence, site)
            }
            Some((id, FINAL)) => match self.places.get(id) {
                Some(&place) => self.on_end(place, sequence, site),
                None => Poll::Ready(()),
            },
            _ => Poll::Ready(()),
        }
    }

    fn on_submitted(&mut self, mut task: Task, position: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        if let Some(&earlier) = self.places.get(&task.id) {
            self.abandon(earlier, site);
        }
        let record = ready!(read_in_order(&mut site.machine.messages, Some(position)));
        let block = record.map_or(&[][..], |record| record.parts().0);
        site.turn.budget.charge(12);
        let Some(capability) = header_text(block, CAPABILITY).filter(|text| is_capability(text)) else {
            return Poll::Ready(());
        };
        task.ticket = header_number(block, TICKET).unwrap_or(0);
        task.generation = header_number(block, GENERATION).unwrap_or(1) as u32;
        let queue = self.wake_queue(capability);
        let proposal = self.starting.get(&task.id).copied().filter(|_| task.ticket == 0);
        self.insert(Place { queue, position }, task);
        // The client's own record has overtaken the adoption of its job.
        if let Some(Proposal { place, purpose: Purpose::Adopt(job, epoch), .. }) =
            proposal.map(|number| &self.proposals[&number])
            && (place.queue, *epoch) == (queue, self.queues[queue].epoch)
        {
            self.queues[queue].bind(position, job);
        }
        Poll::Ready(())
    }

    fn on_end(&mut self, place: Place, sequence: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        let end = ready!(read(&mut site.machine.messages, Some(sequence)));
        while let Some(wait) = self.waits.pop_of(place.position) {
            let to = wait.reply.within(&site.machine.birth.account);
            match end {
                Some(end) => send_end(to, &wait.id, end.parts(), wait.existed, site.turn),
                None => Refusal::from(LOST).send(to, site.turn),
            }
            ready!(site.turn.budget.take(4));
        }
        let task = self.remove(place).expect("the task is unfinished");
        let queue = &mut self.queues[place.queue];
        if let Some(sequence) = queue.job_of(&task) {
            queue.order(Order::Drop { sequence, has_outcome: task.has_outcome });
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
        let queue = &mut self.queues[place.queue];
        let started = match &purpose {
            Purpose::Start(request) => Some(&request.id),
            Purpose::Adopt(job, _) => Some(&job.id),
            Purpose::Cancel { .. } | Purpose::Outcome | Purpose::Record => None,
        };
        queue.reserved -= usize::from(started.and_then(|id| self.starting.remove(id)).is_some());
        queue.proposed -= 1;
        followers.into_iter().rev().for_each(|request| self.requests.push_front(request));
        self.scheduler.wake(place.queue);
        if matches!(outcome, Outcome::Done) {
            // Had the task ended, it would have left the table.
            self.abandon(place, site);
        }
        match (purpose, outcome) {
            (Purpose::Start(request) | Purpose::Cancel { request, .. }, Outcome::Refused(error)) => {
                self.refuse(&request, &error.into(), site);
            }
            (Purpose::Start(request) | Purpose::Cancel { request, .. }, Outcome::Done) => {
                self.requests.push_front(request);
            }
            (Purpose::Start(request), _) => self.on_started(request, site),
            (Purpose::Cancel { request, has_job }, _) => self.defer(request, place.queue, !has_job, site),
            (_, Outcome::Refused(_)) => {
                let queue = &mut self.queues[place.queue];
                queue.close();
                queue.open_at = site.turn.clock.now + SECOND;
            }
            (Purpose::Adopt(job, epoch), _) if epoch == self.queues[place.queue].epoch => {
                _ = self.bind_or_drop(place.queue, &job);
            }
            (Purpose::Adopt(..) | Purpose::Outcome | Purpose::Record, _) => {}
        }
    }

    /// Returns the place of a job's task, or drops the job if no unfinished task needs it.
    pub(super) fn bind_or_drop(&mut self, key: usize, job: &JobName) -> Option<Place> {
        let queue = &mut self.queues[key];
        let place = self
            .places
            .get(&job.id)
            .copied()
            .filter(|place| place.queue == key && queue.bind(place.position, job));
        if place.is_none() {
            queue.order(Order::Drop { sequence: job.sequence, has_outcome: false });
        }
        place
    }
}
