//! Finds the tasks of a deletion, each after its descendants, and ends those that are unfinished.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::batch::{STORE_IS_FULL, has_left_step_of};
use super::state::{Deletion, Doomed, Stage};
use crate::base::filter::Filter;
use crate::base::task_protocol::{
    CANCEL, CHILD_LINKS, FINAL, ID, INPUT, SUBMISSION_PATTERN, SUBMITTED, TENANT, decode, split_record,
};
use crate::base::task_relay::{ErasedTask, header_text};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::damage::read_end;
use crate::stream::tasks::ledger::reports::PROPOSED_MAX;
use crate::stream::tasks::ledger::state::{Ledger, Place, Purpose};
use crate::stream::tasks::records::{State, Submission, cancellation, job_in};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::{Site, read, read_in_order};
use crate::stream::tasks::status::submission_of;

const BATCH_MAX: usize = 512;
/// A chain of tasks that each start the next can be longer. Its end is then deleted first.
const PATH_MAX: usize = 8192;

fn unfinished(what: &str, id: &str) -> Refusal {
    let id = decode(id.as_bytes());
    Refusal::new(412, format!("{what} {id:?} is unfinished: wait for its end, or send {CANCEL}: true"))
}

fn end_of(id: &str, site: &mut Site<'_, '_>) -> Poll<Option<State>> {
    let Some(end) = ready!(site.machine.task_record(id, FINAL)) else { return Poll::Ready(None) };
    read_end(&mut site.machine.messages, end).map(|(block, _)| Some(State::of_end(block)))
}

/// Whether a child has completed, and its parent has failed or was canceled in the step that submits it.
fn would_run_again(child: &str, (parent, number): (&str, u64), site: &mut Site<'_, '_>) -> Poll<bool> {
    let may_be_retried = ready!(end_of(parent, site)).is_some_and(|state| state != State::Completed);
    Poll::Ready(
        may_be_retried
            && ready!(end_of(child, site)) == Some(State::Completed)
            && !ready!(has_left_step_of(parent, number, site)),
    )
}

/// Like [`submission_of`]. If that record is damaged, the tenant comes from the stored job.
fn owner_of(id: &str, site: &mut Site<'_, '_>) -> Poll<Submission> {
    let mut submission = ready!(submission_of(id, site.machine));
    if submission.damage.is_some() {
        let input = ready!(site.machine.task_record(id, INPUT));
        let job = ready!(read(&mut site.machine.messages, input)).and_then(job_in);
        submission.tenant = job.and_then(|(block, _)| header_text(block, TENANT)).unwrap_or_default().into();
    }
    Poll::Ready(submission)
}

/// Whether a task is outside the deletion of a tenant.
fn is_spared(id: &str, request: &Request, site: &mut Site<'_, '_>) -> Poll<bool> {
    let Submission { tenant, capability, .. } = ready!(owner_of(id, site));
    Poll::Ready(!request.tenant.is_empty() && (tenant != request.tenant || !request.reaches(&capability)))
}

impl Ledger {
    /// Cancels a tenant's tasks many at a time. The walk would wait for each commit.
    pub(super) fn cancel_tenant(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<()> {
        let Deletion { request, stage: Stage::Canceling(key, next), .. } = deletion else {
            return Poll::Ready(());
        };
        while request.cancels && *key < self.queues.capacity() {
            ready!(site.turn.budget.take(2));
            let queue = self.queues.get(*key).filter(|queue| {
                request.reaches(&queue.capability) && queue.tenants.count(&request.tenant) > 0
            });
            let Some((queue, (&position, task))) =
                queue.and_then(|it| Some((it, it.tasks.range(*next..).next()?)))
            else {
                (*key, *next) = (*key + 1, 0);
                continue;
            };
            if queue.tenants.name(task.tenant) == request.tenant {
                if queue.proposed >= PROPOSED_MAX || site.conditions.is_behind_disk {
                    return Poll::Pending;
                }
                self.end(Place { queue: *key, position }, &cancellation(), Purpose::Record, site);
                deletion.command = site.log.proposed;
            }
            *next = position + 1;
        }
        Poll::Ready(())
    }

    /// Continues until the batch is full, or no task is left. While checking, it collects none.
    pub(super) fn walk(
        &mut self,
        deletion: &mut Deletion,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        while deletion.batch.len() < BATCH_MAX {
            if !deletion.path.is_empty() {
                ready!(self.follow_link(deletion, site))?;
            } else if let Some(id) = deletion.roots.last().cloned() {
                // The walk before may have come too deep, and its batch makes the chain shorter.
                if !deletion.batch.is_empty() && deletion.request.tenant.is_empty() {
                    break;
                }
                let root = ready!(self.enter_root(&id, deletion, site))?;
                deletion.roots.pop();
                deletion.path.extend(root);
            } else if deletion.request.tenant.is_empty() || !ready!(deletion.find_root(site)) {
                break;
            }
            ready!(site.turn.budget.take(16));
        }
        Poll::Ready(Ok(()))
    }

    fn enter_root(
        &mut self,
        id: &CompactString,
        deletion: &mut Deletion,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Doomed>, Refusal>> {
        let submission = ready!(owner_of(id, site));
        let request = &deletion.request;
        let is_named = *id == request.id;
        if is_named && !request.reaches(&submission.capability) {
            let exists = ready!(site.machine.task_record(id, FINAL)).is_some();
            let is_hidden = exists && submission.capability.is_empty();
            let text = "no record names this task's capability, so delete it without one";
            return Poll::Ready(if is_hidden { Err(Refusal::new(412, text)) } else { Ok(None) });
        }
        if is_named
            && !submission.capability.is_empty()
            && request.generation.is_some_and(|named| named != submission.generation)
        {
            let text = format!("the task is in generation {} now", submission.generation);
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        let link = (submission.parent.clone(), submission.child);
        let has_parent = link.1 > 0 && !ready!(self.is_parent_replaced(id, (&link.0, link.1), site));
        if has_parent && !request.cancels && self.places.contains_key(&link.0) {
            return Poll::Ready(Err(unfinished("the parent", &link.0)));
        }
        if has_parent
            && ready!(would_run_again(id, (&link.0, link.1), site))
            && (is_named || ready!(is_spared(&link.0, request, site)))
        {
            let parent = decode(link.0.as_bytes());
            let id = decode(id.as_bytes());
            let text = format!("a retry of the parent {parent:?} would run {id:?} again: delete the parent");
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        let root = ready!(self.enter(id, submission, deletion, site))?;
        Poll::Ready(Ok(root.map(|root| Doomed { link: has_parent.then_some(link), ..root })))
    }

    /// Enters the next child of the last task on the path, or moves that task to the batch.
    fn follow_link(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let last = deletion.path.last().expect("the path has a task");
        let (parent, number) = (last.name.id.clone(), last.children + 1);
        let Some(sequence) = ready!(site.machine.series_record(&parent, CHILD_LINKS, number)) else {
            let task = deletion.path.pop().expect("the path has a task");
            site.turn.budget.charge(deletion.batch.len() / 32);
            let is_known = deletion.batch.iter().any(|known| known.records == task.records);
            if !is_known && !matches!(deletion.stage, Stage::Checking) {
                deletion.batch.push(task);
            }
            return Poll::Ready(Ok(()));
        };
        let link = ready!(read(&mut site.machine.messages, Some(sequence)));
        let mut child = None;
        if let Some(id) = link.and_then(|link| header_text(link.parts().0, ID)).map(CompactString::from) {
            let submission = ready!(submission_of(&id, site.machine));
            // The child may have expired, and its id gone to another task.
            if (&submission.parent, submission.child) == (&parent, number) {
                child = ready!(self.enter(&id, submission, deletion, site))?;
            }
        }
        deletion.path.last_mut().expect("the path has a task").children = number;
        deletion.path.extend(child);
        if deletion.path.len() > PATH_MAX {
            // A check removes nothing, so it would come just as deep again.
            if !matches!(deletion.stage, Stage::Checking) {
                deletion.roots.push(deletion.path[0].name.id.clone());
            }
            deletion.path.drain(..PATH_MAX / 2);
        }
        Poll::Ready(Ok(()))
    }

    /// Waits until a task has ended. Returns `None` if it does not exist, or is another tenant's.
    fn enter(
        &mut self,
        id: &CompactString,
        submission: Submission,
        deletion: &mut Deletion,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Doomed>, Refusal>> {
        let request = &deletion.request;
        let Submission { capability, origin, tenant, .. } = submission;
        if !request.tenant.is_empty() && tenant != request.tenant {
            return Poll::Ready(Ok(None));
        }
        if !capability.is_empty() && capability != request.capability && request.denied.covers(&capability) {
            let text = format!("this user may not delete the task's descendants of capability {capability}");
            return Poll::Ready(Err(Refusal::new(403, text)));
        }
        if self.locked.contains_key(id) {
            return Poll::Pending;
        }
        if let Some(&place) = self.places.get(id) {
            if !request.cancels {
                return Poll::Ready(Err(unfinished("task", id)));
            }
            if site.conditions.lacks_log_space() {
                STORE_IS_FULL.clone_into(&mut deletion.obstacle);
            } else if site.log.has_applied(deletion.command) && deletion.repeat_at <= site.turn.clock.now {
                self.end(place, &cancellation(), Purpose::Record, site);
                deletion.command = site.log.proposed;
                deletion.repeat_at = site.turn.clock.now + SECOND;
            }
            return Poll::Pending;
        }
        let submitted = ready!(site.machine.task_record(id, SUBMITTED)).unwrap_or(0);
        let end = ready!(site.machine.task_record(id, FINAL)).unwrap_or(0);
        if self.losses.contains(submitted) && end == 0 {
            return Poll::Pending;
        }
        deletion.repeat_at = 0;
        let name = ErasedTask { id: id.clone(), capability, origin };
        let task = Doomed { name, records: (submitted, end), link: None, children: 0 };
        Poll::Ready(Ok((task.records != (0, 0)).then_some(task)))
    }
}

impl Deletion {
    /// Examines the next submission for the tenant. Returns false at the end of the stream. A retry stores
    /// its submission anew, so the search cannot miss it.
    fn find_root(&mut self, site: &mut Site<'_, '_>) -> Poll<bool> {
        let mut range = self.next_record..site.machine.end();
        let found =
            site.machine.messages.next(&Filter::new([SUBMISSION_PATTERN]), &mut range, &mut site.turn.budget);
        self.next_record = range.start;
        let Some(entry) = ready!(found) else { return Poll::Ready(false) };
        self.next_record = entry.sequence;
        let id =
            CompactString::from(split_record(site.machine.messages.subject(entry)).map_or("", |(id, _)| id));
        let submission = match ready!(read_in_order(&mut site.machine.messages, Some(entry.sequence))) {
            None => ready!(owner_of(&id, site)),
            record => Submission::read(record),
        };
        if submission.tenant == self.request.tenant && self.request.reaches(&submission.capability) {
            self.roots.push(id);
        }
        self.next_record += 1;
        Poll::Ready(true)
    }
}
