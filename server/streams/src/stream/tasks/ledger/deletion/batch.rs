//! Removes one batch of ended tasks from the other streams, and then from the records.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use compact_str::CompactString;

use super::selection::Named;
use super::state::{Deletion, Stage, Tasks};
use crate::base::task_protocol::{
    CHECKPOINT, CHILD_LINKS, CLAIMED, CURRENT_STEP, ERRORS, FINAL, ID, INPUT, LETTER_STREAM, OUTPUT,
    OUTPUT_STREAM, QUEUES, RUNS, SCHEDULE_STREAM, SIGNALS, SUBMITTED, TENANT, decode, is_capability,
    queue_stream,
};
use crate::base::task_relay::{Body, ErasedTask, Erasure};
use crate::base::time::SECOND;
use crate::machine::command::{ChildLink, Command, Message, TaskRecords};
use crate::machine::task_records::LINKS_PORTION;
use crate::stream::tasks::damage::read_end;
use crate::stream::tasks::erasures::release;
use crate::stream::tasks::ledger::table::Table;
use crate::stream::tasks::question::Question;
use crate::stream::tasks::records::{State, deleted_link_headers};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::Site;
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::step::Step;

pub(super) const STORE_IS_FULL: &str = "the disk has no room to log the deletion";
/// With the last two at the end, a backup that ends between these has a task that has ended.
const KINDS: [&str; 11] =
    [CHILD_LINKS, RUNS, ERRORS, SIGNALS, INPUT, CHECKPOINT, OUTPUT, CURRENT_STEP, CLAIMED, SUBMITTED, FINAL];

fn records_of(id: &str, site: &Site<'_, '_>) -> Poll<(u64, u64)> {
    let submitted = ready!(site.machine.task_record(id, SUBMITTED)).unwrap_or(0);
    site.machine.task_record(id, FINAL).map(|end| (submitted, end.unwrap_or(0)))
}

/// Whether a parent has suspended for the child of this link, and so will not submit it again.
pub(super) fn has_left_step_of(parent: &str, number: u64, site: &mut Site<'_, '_>) -> Poll<bool> {
    let awaited = ready!(Step::of(parent, site)).ok().and_then(|step| step.children);
    Poll::Ready(awaited.is_some_and(|links| number < links.end))
}

impl Deletion {
    pub(super) fn ask_queues(&mut self, site: &mut Site<'_, '_>) {
        if self.batch.is_empty() {
            // The engine answers this name with those of all queues.
            return self.ask(Vec::from_iter(self.is_of_tenant().then(|| QUEUES.into())), site);
        }
        site.turn.budget.charge(self.batch.len());
        let capabilities = BTreeSet::from_iter(self.batch.iter().map(|task| &task.name.capability));
        let queues = capabilities.into_iter().filter(|name| is_capability(name));
        self.ask(queues.map(|name| queue_stream(name).into()).collect(), site);
    }

    pub(super) fn ask_others(&mut self, site: &mut Site<'_, '_>) {
        self.ask(vec![OUTPUT_STREAM.into(), LETTER_STREAM.into()], site);
    }

    pub(super) fn ask(&mut self, streams: Vec<CompactString>, site: &mut Site<'_, '_>) {
        self.streams = streams;
        self.question = Question::random(site.turn);
        self.repeat_at = 0;
    }

    /// Repeats the question until each stream has confirmed it.
    pub(super) fn await_streams(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let Some(first) = self.streams.first() else { return Poll::Ready(()) };
        if self.question.attempts() > 1 {
            let advice = if first.starts_with(QUEUES) { "; a handler may not have stopped yet" } else { "" };
            self.obstacle = format!("stream {first} has not confirmed the deletion{advice}");
        }
        if self.question.attempt(site.turn.clock.now + SECOND / 2, site.turn) {
            for stream in &self.streams {
                site.turn.budget.charge(self.batch.len().max(self.selection.iter().len()));
                self.question.post("", Body::Erase(Box::new(self.erasure_for(stream))), site.turn);
            }
        }
        Poll::Pending
    }

    fn erasure_for(&self, stream: &CompactString) -> Erasure {
        let is_queue = stream.starts_with(QUEUES);
        let is_here = |capability: &str| !is_queue || queue_stream(capability) == *stream;
        let tasks = self.batch.iter().map(|task| &task.name).filter(|task| is_here(&task.capability));
        let capability = self.request.capability.clone();
        let tenant =
            if self.batch.is_empty() { self.request.tenant.clone() } else { CompactString::default() };
        let mut tasks = Vec::from_iter(tasks.cloned());
        if self.batch.is_empty() {
            // The schedules are asked about the tasks that exist, and the other streams about the rest.
            let named =
                self.selection.iter().filter(|(_, named)| named.is_absent != (stream == SCHEDULE_STREAM));
            let capability = &capability;
            let erased = |(id, named): (&CompactString, &Named)| ErasedTask {
                id: id.clone(),
                capability: capability.clone(),
                origin: named.origin,
            };
            tasks.extend(named.map(erased));
        }
        Erasure { stream: stream.clone(), tasks, tenant, capability }
    }

    /// Proposes the removal of the last links of the task at this index, so that its series keeps no gap.
    fn release_links(&mut self, index: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        if !site.log.has_applied(self.command) {
            return Poll::Pending;
        }
        let task = &mut self.batch[index];
        let link =
            |number: u64, site: &Site<'_, '_>| site.machine.series_record(&task.name.id, CHILD_LINKS, number);
        if ready!(link(task.children + 1, site)).is_some() {
            // A full disk has refused the portion before. The task's own removal takes the rest along.
            task.children = 0;
            return Poll::Ready(());
        }
        while self.links.len() < LINKS_PORTION {
            self.links.push(ready!(link(task.children - self.links.len() as u64, site)).unwrap_or(0));
            ready!(site.turn.budget.take(4));
        }
        task.children -= LINKS_PORTION as u64;
        self.command = release(std::mem::take(&mut self.links), site);
        Poll::Ready(())
    }

    /// Drops the removed tasks from the batch. Those that a full disk has refused stay.
    pub(super) fn count_removed(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        if !site.log.has_applied(self.command) {
            return Poll::Pending;
        }
        while let Stage::Counting(index) = self.stage
            && let Some(task) = self.batch.get(index)
        {
            let records = ready!(records_of(&task.name.id, site));
            if records == task.records {
                self.stage = Stage::Counting(index + 1);
                self.repeat_at = site.turn.clock.now + SECOND;
            } else {
                // No retry was in the log before the removal, so other records are those of a new task.
                self.batch.remove(index);
                self.deleted += 1;
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }

    pub(super) fn remove_batch(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<()> {
        if site.conditions.lacks_log_space() || site.turn.clock.now < self.repeat_at {
            STORE_IS_FULL.clone_into(&mut self.obstacle);
            return Poll::Pending;
        }
        while let Stage::Removing(index) = self.stage
            && let Some(task) = self.batch.get(index)
        {
            let id = &task.name.id;
            if tasks.proposals.locks(id) {
                return Poll::Pending;
            }
            let records = ready!(records_of(id, site));
            if records != task.records {
                // A retry has come first. Otherwise the task is gone, and its id may be another's.
                let is_retried = ready!(submission_of(id, site.machine)).origin == task.name.origin;
                let task = self.batch.remove(index);
                self.links.clear();
                self.roots.extend(is_retried.then_some(task.name.id));
                continue;
            }
            let mut headers = Vec::new();
            if let Some((parent, number)) = &task.link {
                if ready!(may_submit_again(tasks.table, parent, *number, site)) {
                    let [id, parent] = [id, parent].map(|id| decode(id.as_bytes()));
                    self.obstacle = format!("the running step of {parent:?} could submit {id:?} again");
                    return Poll::Pending;
                }
                let (end, _) = ready!(read_end(&mut site.machine.messages, task.records.1));
                headers = deleted_link_headers(&task.name.capability, State::of_end(end));
            }
            if task.children > LINKS_PORTION as u64 {
                ready!(self.release_links(index, site));
                continue;
            }
            let Request { tenant, capability, .. } = &*self.request;
            if !tenant.is_empty() {
                tasks.tombstones.add_name((TENANT, tenant, capability), site);
            } else if self.selection.get(id).is_some() {
                tasks.tombstones.add_name((ID, id, capability), site);
            }
            let link = task.link.as_ref().map(|(subject, number)| ChildLink {
                number: *number,
                record: Message { subject, headers: &headers, payload: b"" },
            });
            let (submitted, end) = records;
            let removal =
                TaskRecords { id, submitted, end, removed: KINDS.into(), link, ..Default::default() };
            self.command = site.log_command(&Command::TaskRecords(removal));
            site.log.require_sync();
            self.stage = Stage::Removing(index + 1);
            ready!(site.turn.budget.take(32));
        }
        Poll::Ready(())
    }
}

/// Whether a parent may still be in the step that has submitted the child of this link. Another attempt
/// at that step would find the id free, and run the child a second time.
fn may_submit_again(table: &Table, parent: &str, number: u64, site: &mut Site<'_, '_>) -> Poll<bool> {
    let task = table.find(parent).map(|place| table.task(place));
    if task.is_none_or(|task| task.is_waiting()) {
        return Poll::Ready(false);
    }
    has_left_step_of(parent, number, site).map(|has_left| !has_left)
}
