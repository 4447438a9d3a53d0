//! Finds the tasks of a deletion, each after its descendants, and ends those that are unfinished.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::batch::{STORE_IS_FULL, has_left_step_of};
use super::state::{Deletion, Found, Stage, Tasks};
use crate::base::filter::Filter;
use crate::base::task_protocol::{
    CANCEL, CHILD_LINKS, FINAL, ID, INPUT, SUBMISSION_PATTERN, SUBMITTED, TENANT, decode, split_record,
};
use crate::base::task_relay::{ErasedTask, header_text};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::damage::read_end;
use crate::stream::tasks::ledger::families::is_parent_replaced;
use crate::stream::tasks::ledger::proposals::Purpose;
use crate::stream::tasks::records::{Ancestor, NAMED_ANCESTORS_MAX, State, Submission, cancellation, job_in};
use crate::stream::tasks::request::Request;
use crate::stream::tasks::site::{Site, read, read_in_order};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::summary::state::{Selector, TaskSummary};

const BATCH_MAX: usize = 512;
/// A chain of tasks that each start the next can be longer. Its end is then deleted first.
const PATH_MAX: usize = 8192;

/// The submission of a task, and its link in a parent that exists.
type Root = (Submission, Option<(CompactString, u64)>);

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

impl Deletion {
    /// Continues until the batch is full, or no task is left. While surveying, it collects none.
    pub(super) fn walk(
        &mut self,
        tasks: &mut Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        while self.batch.len() < BATCH_MAX {
            match ready!(self.walk_on(tasks, site)) {
                Ok(true) => {}
                Ok(false) => break,
                Err(refusal) => self.spare_root(refusal)?,
            }
            ready!(site.turn.budget.take(16));
        }
        Poll::Ready(Ok(()))
    }

    /// Takes one step. Returns false if the walk is over, or must wait for the removal of its batch.
    fn walk_on(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<Result<bool, Refusal>> {
        if !self.path.is_empty() {
            return self.follow_link(tasks, site).map_ok(|()| true);
        }
        let Some(id) = self.roots.last().cloned() else {
            let searches = self.is_of_tenant() || !self.gaps.is_empty();
            if searches && !self.request.lacks_memory {
                tasks.summary.want_history();
            }
            return if searches { self.find_root(tasks.summary, site) } else { Poll::Ready(Ok(false)) };
        };
        // The batch makes the chain shorter.
        if self.is_too_deep && !self.batch.is_empty() && !self.is_of_tenant() {
            return Poll::Ready(Ok(false));
        }
        self.root.clone_from(&id);
        self.gaps_of_root.clear();
        let root = ready!(self.enter_root(&id, tasks, site))?;
        self.roots.pop();
        self.path.extend(root);
        Poll::Ready(Ok(true))
    }

    fn enter_root(
        &mut self,
        id: &CompactString,
        tasks: &mut Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Found>, Refusal>> {
        let Some((submission, link)) = ready!(self.check_root(id, tasks, site))? else {
            return Poll::Ready(Ok(None));
        };
        let root = ready!(self.enter(id, submission, tasks, site))?;
        Poll::Ready(Ok(root.map(|root| Found { link, ..root })))
    }

    /// Applies the rules for a task whose parent may stay. Returns `None` if the deletion does not concern
    /// it.
    pub(super) fn check_root(
        &self,
        id: &CompactString,
        tasks: &Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Root>, Refusal>> {
        let submission = ready!(owner_of(id, site));
        let request = &self.request;
        let named = self.selection.get(id);
        let is_named = named.is_some();
        // The id has been used since the deletion began.
        if named.is_some_and(|named| named.is_absent) {
            return Poll::Ready(Ok(None));
        }
        // A resumed deletion may have removed its task already, and the id be another's.
        if is_named
            && self.covered.is_some()
            && ready!(site.machine.task_record(id, SUBMITTED)) > self.covered
        {
            return Poll::Ready(Ok(None));
        }
        if is_named && !request.reaches(&submission.capability) {
            let exists = ready!(site.machine.task_record(id, FINAL)).is_some();
            let is_hidden = exists && submission.capability.is_empty();
            let text = "no record names this task's capability, so delete it without one";
            return Poll::Ready(if is_hidden { Err(Refusal::new(412, text)) } else { Ok(None) });
        }
        if !submission.capability.is_empty()
            && named.and_then(|named| named.generation).is_some_and(|named| named != submission.generation)
        {
            let text = format!("the task is in generation {} now", submission.generation);
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        let link = (submission.parent.clone(), submission.child);
        let has_parent =
            link.1 > 0 && !ready!(is_parent_replaced(tasks.proposals, id, (&link.0, link.1), site));
        if has_parent && !request.cancels && tasks.table.has(&link.0) {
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
        Poll::Ready(Ok(Some((submission, has_parent.then_some(link)))))
    }

    /// Enters the next child of the last task on the path, or moves that task to the batch.
    fn follow_link(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let last = self.path.last().expect("the path has a task");
        let (parent, number) = (last.name.id.clone(), last.children + 1);
        let origin = last.name.origin.max(1);
        let Some(sequence) = ready!(site.machine.series_record(&parent, CHILD_LINKS, number)) else {
            let task = self.path.pop().expect("the path has a task");
            site.turn.budget.charge(self.batch.len() / 32);
            let is_known = self.batch.iter().any(|known| known.records == task.records);
            if !is_known && !self.is_surveying() {
                self.batch.push(task);
            }
            return Poll::Ready(Ok(()));
        };
        let link = ready!(read(&mut site.machine.messages, Some(sequence)));
        let mut child = None;
        if let Some(id) = link.and_then(|link| header_text(link.parts().0, ID)).map(CompactString::from) {
            let submission = ready!(submission_of(&id, site.machine));
            // The child may have expired, and its id gone to another task.
            if (&submission.parent, submission.child) == (&parent, number) {
                child = ready!(self.enter(&id, submission, tasks, site))?;
            } else if self.is_surveying() {
                // A distant descendant names only its nearest ancestors and the first of its family.
                let Found { name: first, family, .. } = &self.path[0];
                if let Some(family) = *family {
                    let earliest = self.families.entry(family).or_insert(first.origin);
                    *earliest = first.origin.min(*earliest);
                }
                for gap in [Ancestor::new(&parent, origin), Ancestor::new(&first.id, first.origin.max(1))] {
                    self.gaps_of_root.extend(self.gaps.insert(gap).then_some(gap));
                }
            }
        }
        self.path.last_mut().expect("the path has a task").children = number;
        self.path.extend(child);
        if self.path.len() > PATH_MAX {
            // A check removes nothing, so it would come just as deep again.
            if !self.is_surveying() {
                self.roots.push(self.path[0].name.id.clone());
                self.is_too_deep = true;
            }
            self.path.drain(..PATH_MAX / 2);
        }
        Poll::Ready(Ok(()))
    }

    /// Waits until a task has ended. Returns `None` if it does not exist, or is another tenant's.
    fn enter(
        &mut self,
        id: &CompactString,
        submission: Submission,
        tasks: &mut Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Found>, Refusal>> {
        let request = &self.request;
        let family = submission.family();
        let Submission { capability, origin, tenant, .. } = submission;
        if !request.tenant.is_empty() && tenant != request.tenant {
            return Poll::Ready(Ok(None));
        }
        if !capability.is_empty() && capability != request.capability && request.denied.covers(&capability) {
            if matches!(self.stage, Stage::Dooming(..)) {
                return Poll::Ready(Ok(None));
            }
            let text = format!("this user may not delete the task's descendants of capability {capability}");
            return Poll::Ready(Err(Refusal::new(403, text)));
        }
        let place = tasks.table.find(id);
        if let Some(place) = place.filter(|_| matches!(self.stage, Stage::Dooming(..))) {
            self.doom(place, tasks);
        } else if tasks.proposals.locks(id) {
            return Poll::Pending;
        } else if let Some(place) = place {
            if !request.cancels {
                return Poll::Ready(Err(unfinished("task", id)));
            }
            if site.conditions.lacks_log_space() {
                STORE_IS_FULL.clone_into(&mut self.obstacle);
            } else if site.log.has_applied(self.command) && self.repeat_at <= site.turn.clock.now {
                tasks.proposals.end(tasks.table, place, &cancellation(), Purpose::Record, site);
                self.command = site.log.proposed;
                self.repeat_at = site.turn.clock.now + SECOND;
            }
            return Poll::Pending;
        }
        let submitted = ready!(site.machine.task_record(id, SUBMITTED)).unwrap_or(0);
        let end = ready!(site.machine.task_record(id, FINAL)).unwrap_or(0);
        if tasks.losses.contains(submitted) && end == 0 {
            return Poll::Pending;
        }
        self.repeat_at = 0;
        let name = ErasedTask { id: id.clone(), capability, origin };
        let task = Found { name, records: (submitted, end), link: None, children: 0, family };
        Poll::Ready(Ok((task.records != (0, 0)).then_some(task)))
    }

    /// Examines the next submission that may be selected. Returns false after the last that the mark covers.
    /// Without a mark, a retry stores its submission anew, so the search cannot miss it either.
    fn find_root(&mut self, summary: &TaskSummary, site: &mut Site<'_, '_>) -> Poll<Result<bool, Refusal>> {
        let end = site.machine.end().min(self.covered.map_or(u64::MAX, |last| last.saturating_add(1)));
        let end = end.max(self.next_record);
        let mut range = summary.skip(self.next_record, &self.selector(), &mut site.turn.budget).min(end)..end;
        let found =
            site.machine.messages.next(&Filter::new([SUBMISSION_PATTERN]), &mut range, &mut site.turn.budget);
        self.next_record = range.start;
        let Some(entry) = ready!(found) else { return Poll::Ready(Ok(false)) };
        self.next_record = entry.sequence;
        let id =
            CompactString::from(split_record(site.machine.messages.subject(entry)).map_or("", |(id, _)| id));
        let submission = match ready!(read_in_order(&mut site.machine.messages, Some(entry.sequence))) {
            None => ready!(owner_of(&id, site)),
            record => Submission::read(record),
        };
        if self.selects(&submission) {
            self.roots.push(id);
        } else if self.selection.get(&id).is_none() && ready!(self.may_select(&submission, site)) {
            let text = format!(
                "too many generations have expired to tell whether task {:?} is a descendant: delete that \
                 task first, or the first task of its family",
                decode(id.as_bytes())
            );
            // No listed task could be spared instead, so this ends the whole deletion.
            self.root.clear();
            return Poll::Ready(Err(Refusal::new(412, text)));
        }
        self.next_record += 1;
        Poll::Ready(Ok(true))
    }

    /// Whether a root may be among the ancestors that a task does not name, and to which no link leads.
    fn may_select(&self, submission: &Submission, site: &Site<'_, '_>) -> Poll<bool> {
        let is_distant_relative = !self.is_of_tenant()
            && submission.ancestors.len() >= NAMED_ANCESTORS_MAX
            && submission
                .family()
                .and_then(|family| self.families.get(&family))
                .is_some_and(|&root| root <= submission.origin);
        Poll::Ready(
            is_distant_relative && ready!(site.machine.task_record(&submission.parent, SUBMITTED)).is_none(),
        )
    }

    /// Covers the tasks that [`Deletion::selects`].
    pub(super) fn selector(&self) -> Selector<'_> {
        let Request { tenant, capability, .. } = &*self.request;
        if self.is_of_tenant() {
            Selector { capability, tenant, ..Selector::ALL }
        } else {
            Selector { only_children: true, ..Selector::ALL }
        }
    }

    fn selects(&self, submission: &Submission) -> bool {
        if self.is_of_tenant() {
            return submission.tenant == self.request.tenant && self.request.reaches(&submission.capability);
        }
        // The origin 0 stands for every task that has had the id.
        let is_gap =
            |it: &Ancestor| self.gaps.contains(it) || self.gaps.contains(&Ancestor { origin: 0, ..*it });
        submission.ancestors.iter().any(is_gap)
            || submission.child > 0 && self.gaps.contains(&Ancestor::new(&submission.parent, 0))
    }
}
