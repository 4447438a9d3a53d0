//! Gives a job to each unfinished task that does not wait.

use std::task::{Poll, ready};

use super::proposals::Purpose;
use super::queue::{Link, Queue};
use super::reports::PROPOSED_MAX;
use super::state::Ledger;
use super::task::{Place, Task};
use crate::base::shared_buffer;
use crate::base::task_protocol::{CURRENT_STEP, INPUT};
use crate::base::task_relay::{JobName, Order, Parts};
use crate::stream::tasks::damage::{Damage, LOST_REASON, read_record_in_order};
use crate::stream::tasks::records::{failure, job_in};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::Step;

impl Ledger {
    /// Names the held keys, and adds the missing jobs in the order of their tasks, each once per session.
    pub(super) fn add_jobs(&mut self, key: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Queue { link: Some(link), tasks, keys, doomed, epoch, .. } = &mut self.table[key]
            && let Some(next) = link.next_task.filter(|_| link.session.has_room())
        {
            ready!(site.turn.budget.take(2));
            let needs_job = |position, task: &Task| task.needs_job(*epoch) && !doomed.contains_key(&position);
            if let Some(from) = link.next_holder {
                let holder = keys.next_holder(from);
                link.session
                    .push(holder.map_or(Order::KeysListed, |(task, key)| Order::HoldKey { key, task }), 0);
                link.next_holder = holder.map(|(position, _)| position + 1);
            } else if let Some(&position) = link.woken.front() {
                let added = match tasks.get(&position).filter(|task| needs_job(position, task)) {
                    Some(task) => ready!(add_job(link, position, task, site)),
                    None => Ok(()),
                };
                link.woken.pop_front();
                self.intact(Place { queue: key, position }, added, site);
            } else if let Some((&position, task)) = tasks.range(next..).next() {
                let added = if needs_job(position, task) {
                    ready!(add_job(link, position, task, site))
                } else {
                    Ok(())
                };
                link.next_task = Some(position + 1);
                self.intact(Place { queue: key, position }, added, site);
            } else {
                break;
            }
        }
        Poll::Ready(())
    }

    /// Fails the tasks that have lost their job, and have no input from which to make another.
    pub(super) fn fail_jobless(&mut self, key: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Queue { link: Some(link), tasks, epoch, proposed: ..PROPOSED_MAX, .. } =
            &mut self.table[key]
            && let Some(&(batch, position, ticket)) = link.jobless.front()
            && link.session.is_confirmed(batch)
        {
            link.jobless.pop_front();
            if tasks.get(&position).is_some_and(|task| task.ticket == ticket && task.needs_job(*epoch)) {
                let text = "its job has left the queue, and its input was not stored with the task";
                self.proposals.end(
                    &mut self.table,
                    Place { queue: key, position },
                    &failure(LOST_REASON, text),
                    Purpose::Record,
                    site,
                );
            }
            ready!(site.turn.budget.take(4));
        }
        Poll::Ready(())
    }
}

fn add_job(link: &mut Link, position: u64, task: &Task, site: &mut Site<'_, '_>) -> Poll<Result<(), Damage>> {
    let has_new_headers = task.has_step_record || site.machine.jumped_since(position) > 0;
    let step = if has_new_headers { Some(ready!(Step::of(&task.id, site))?) } else { None };
    let ticket = step.as_ref().map_or(task.ticket, |step| step.submission);
    // If the record of its step was deleted, the task cannot continue.
    if step.as_ref().is_some_and(|step| step.ticket != task.ticket) {
        return Poll::Ready(Err(Damage(CURRENT_STEP)));
    }
    // Its job may have left the queue because of a suspension or an end whose record is lost. A
    // restore has warned of what its backup lacks.
    let is_later = |&end: &u64| site.machine.restored_until().is_none_or(|last| end > last + 1);
    if let Some(lost_until) = site.machine.counters.lost.iter().map(|lost| lost.end).max().filter(is_later)
        && ready!(site.machine.task_record(&task.id, CURRENT_STEP)).unwrap_or(0).max(position) < lost_until
    {
        return Poll::Ready(Err(Damage::LATER_RECORDS));
    }
    let input = ready!(site.machine.task_record(&task.id, INPUT));
    let is_own = |(block, _): &(&[u8], &[u8])| {
        JobName::read(0, block).is_some_and(|job| job.id == task.id && job.ticket == ticket)
    };
    let buffer = input.and_then(|sequence| site.machine.messages.shared_buffer(sequence));
    let record = ready!(read_record_in_order(&mut site.machine.messages, INPUT, input))?;
    match record.and_then(job_in).filter(is_own) {
        Some((block, input)) => {
            let renewed = step.map(|step| step.job_headers(block));
            let headers = renewed.as_deref().unwrap_or(block);
            let job = match buffer.and_then(|buffer| shared_buffer::share(&buffer, headers, input)) {
                Some(whole) => Parts { whole, header_bytes: headers.len() },
                None => Parts::new((headers, input)),
            };
            site.turn.budget.charge_bytes(2048 + input.len());
            link.session.push(Order::Add(job), block.len() + input.len());
        }
        // Only the job has the input, so the queue has it by now or has lost it.
        None => {
            let batch = link.session.push_lazily(Order::Commit, 0, site.turn.clock.now);
            link.jobless.push_back((batch, position, task.ticket));
        }
    }
    Poll::Ready(Ok(()))
}
