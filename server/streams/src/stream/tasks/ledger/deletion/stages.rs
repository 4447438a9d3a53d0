//! Takes a deletion from one stage to the next.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::eraser::Eraser;
use super::requests::identity_of;
use super::state::{Deletion, Stage, Tasks, late_copy};
use crate::base::task_protocol::{CHILD_LINKS, DELETION, FINAL, ID, SCHEDULE_STREAM, SUBMITTED};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::Ancestor;
use crate::stream::tasks::schedules::firings::key_for;
use crate::stream::tasks::site::Site;

/// A queue that answers but cannot commit starts no job either.
const WITHHOLDING_NANOS: u64 = 10 * SECOND;

type Next = Poll<Result<Stage, Refusal>>;

fn has_records(id: &str, site: &Site<'_, '_>) -> Poll<bool> {
    let has_submission = ready!(site.machine.task_record(id, SUBMITTED)).is_some();
    Poll::Ready(has_submission || ready!(site.machine.task_record(id, FINAL)).is_some())
}

impl Deletion {
    /// Is ready once the deletion has ended.
    pub(super) fn advance(
        &mut self,
        tasks: &mut Tasks<'_>,
        eraser: &mut Eraser,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        self.obstacle.clear();
        while !matches!(self.stage, Stage::Ended(_)) {
            let next = match self.stage {
                Stage::Opening | Stage::Searching | Stage::Checking | Stage::Unscheduling => {
                    self.prepare(tasks, site)
                }
                Stage::Settling
                | Stage::Marking
                | Stage::Dooming(..)
                | Stage::Withholding(_)
                | Stage::Canceling => self.stop_tasks(tasks, site).map(Ok),
                _ => self.remove_tasks(tasks, eraser, site),
            };
            self.stage = ready!(next).unwrap_or_else(|refusal| self.close(Err(refusal), site));
        }
        Poll::Ready(())
    }

    /// The stages that change no task.
    fn prepare(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Next {
        Poll::Ready(Ok(match self.stage {
            Stage::Opening if self.is_of_tenant() => {
                (self.has_many, self.has_links_left, self.has_remains) = (true, true, true);
                self.unschedule(site)
            }
            Stage::Opening => {
                while let Some(id) = self.roots.last().cloned() {
                    // A list must not overtake a submission that is in the log.
                    if tasks.proposals.locks(&id) {
                        return Poll::Pending;
                    }
                    if self.may_be_late && ready!(has_records(&id, site)) {
                        return Poll::Ready(Err(late_copy()));
                    }
                    self.root.clone_from(&id);
                    match ready!(self.open_named(&id, tasks, site)) {
                        Ok(()) => _ = self.roots.pop(),
                        Err(refusal) => self.spare_root(refusal)?,
                    }
                    ready!(site.turn.budget.take(32));
                }
                self.has_many |= self.selection.iter().len() > 1 || !self.gaps.is_empty();
                self.has_remains = self.has_absent;
                self.rewind();
                if self.has_absent { Stage::Searching } else { Stage::Checking }
            }
            Stage::Searching => {
                while let Some((id, _)) = ready!(self.find_link(site)) {
                    self.has_links_left = true;
                    self.search_below(&id);
                    self.next_record += 1;
                    ready!(site.turn.budget.take(2));
                }
                self.rewind();
                Stage::Checking
            }
            Stage::Checking => {
                if !self.request.cancels {
                    ready!(self.walk(tasks, site))?;
                }
                self.unschedule(site)
            }
            _ => {
                ready!(self.await_streams(site));
                if self.has_many {
                    self.covered = Some(u64::MAX);
                    self.command = site.log.proposed;
                    Stage::Settling
                } else {
                    self.begin_dooming()
                }
            }
        }))
    }

    fn open_named(
        &mut self,
        id: &CompactString,
        tasks: &mut Tasks<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        let exists = ready!(has_records(id, site));
        let has_children = ready!(site.machine.series_record(id, CHILD_LINKS, 1)).is_some();
        let root = ready!(self.check_root(id, tasks, site))?;
        tasks.tombstones.add_name((ID, id, &self.request.capability), site);
        let named = self.selection.get_mut(id).expect("the task is named");
        named.origin = root.as_ref().map_or(0, |(submission, _)| submission.origin);
        named.is_absent = !exists;
        self.has_absent |= named.is_absent;
        self.has_many |= root.is_some() && has_children;
        self.has_links_left |= root.is_some() && self.request.erases;
        // Without a link, nothing says that a user with fewer rights may delete the task's descendants.
        if self.request.erases && self.request.reaches("") {
            self.search_below(id);
        }
        Poll::Ready(Ok(()))
    }

    /// The stages from the mark to the cancellations.
    fn stop_tasks(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Poll<Stage> {
        let now = site.turn.clock.now;
        Poll::Ready(match self.stage {
            Stage::Settling | Stage::Marking if !site.log.has_applied(self.command) => {
                return Poll::Pending;
            }
            Stage::Settling => {
                self.propose_mark(site);
                site.log.require_sync();
                Stage::Marking
            }
            Stage::Marking => self.begin_dooming(),
            Stage::Dooming(..) => {
                if self.is_of_tenant() {
                    ready!(self.doom_tenant(tasks, site));
                } else {
                    // The next walk meets a refusal again, after the tasks that are doomed by then have
                    // ended.
                    ready!(self.walk(tasks, site)).ok();
                }
                Stage::Withholding(now + WITHHOLDING_NANOS)
            }
            Stage::Withholding(until) if now < until && !self.have_queues_withheld(tasks, site) => {
                return Poll::Pending;
            }
            Stage::Withholding(_) => Stage::Canceling,
            _ => {
                ready!(self.cancel_doomed(tasks, site));
                self.rewind();
                Stage::Collecting
            }
        })
    }

    fn remove_tasks(&mut self, tasks: &mut Tasks<'_>, eraser: &mut Eraser, site: &mut Site<'_, '_>) -> Next {
        Poll::Ready(Ok(match self.stage {
            Stage::Collecting => {
                ready!(self.walk(tasks, site))?;
                self.after_walk(site)
            }
            Stage::Rechecking => {
                while let Some(id) = self.roots.last() {
                    let exists = ready!(has_records(id, site));
                    if let Some(named) = self.selection.get_mut(id) {
                        named.is_absent &= !exists;
                    }
                    self.roots.pop();
                    ready!(site.turn.budget.take(8));
                }
                self.ask_queues(site);
                Stage::ClearingQueues
            }
            Stage::ClearingQueues => {
                ready!(self.await_streams(site));
                self.ask_others(site);
                Stage::ClearingOthers
            }
            Stage::ClearingOthers => {
                ready!(self.await_streams(site));
                if self.batch.is_empty() { self.after_walk(site) } else { Stage::Removing(0) }
            }
            Stage::Removing(_) => {
                ready!(self.remove_batch(tasks, site));
                Stage::Counting(0)
            }
            Stage::Counting(_) => {
                ready!(self.count_removed(site));
                if self.batch.is_empty() { Stage::Collecting } else { Stage::Removing(0) }
            }
            Stage::Unlinking => {
                ready!(self.forget_links(site));
                self.after_walk(site)
            }
            Stage::Reviewing(index) => match self.selection.refused_id(index) {
                Some(id) => {
                    let exists = ready!(has_records(id, site));
                    if !exists {
                        self.selection.withdraw_refusal(index);
                    }
                    self.stage = Stage::Reviewing(index + usize::from(exists));
                    ready!(site.turn.budget.take(8));
                    Stage::Reviewing(index + usize::from(exists))
                }
                None => self.conclude(tasks, site),
            },
            Stage::Closing(ref outcome) => {
                let outcome = outcome.clone();
                ready!(self.remove_marks(site));
                if self.request.lacks_queue && !self.request.lacks_memory && outcome.is_ok() {
                    self.is_capability_unknown = ready!(tasks.summary.lacks(&self.request.capability));
                }
                match outcome {
                    Ok(()) if self.request.erases => Stage::Erasing(eraser.request()),
                    outcome => Stage::Ended(outcome.map(|()| Vec::new())),
                }
            }
            Stage::Erasing(scrub) => {
                let Some(unreachable) = eraser.outcome(scrub) else {
                    self.obstacle = eraser.obstacle(site);
                    return Poll::Pending;
                };
                Stage::Ended(Ok(unreachable))
            }
            _ => unreachable!("the earlier stages have their own functions"),
        }))
    }

    fn after_walk(&mut self, site: &mut Site<'_, '_>) -> Stage {
        if self.batch.is_empty() && std::mem::take(&mut self.has_links_left) {
            self.next_record = 0;
            Stage::Unlinking
        } else if !self.batch.is_empty() {
            self.ask_queues(site);
            Stage::ClearingQueues
        } else if std::mem::take(&mut self.has_remains) {
            self.rewind();
            Stage::Rechecking
        } else {
            Stage::Reviewing(0)
        }
    }

    fn conclude(&mut self, tasks: &mut Tasks<'_>, site: &mut Site<'_, '_>) -> Stage {
        // A new leader finds either the mark or the eraser's bookmark.
        if self.request.erases {
            Eraser::announce(site);
        }
        // A repeat must find the refusals again, because no answer is stored.
        if let Some(identity) = identity_of(&self.request)
            && self.selection.refused_id(0).is_none()
        {
            tasks.tombstones.add_name((DELETION, &identity, &self.request.capability), site);
        }
        self.close(Ok(()), site)
    }

    /// Looks for the descendants of a named task that has no records, whichever task has had its id.
    fn search_below(&mut self, id: &str) {
        if self.selection.get(id).is_some_and(|named| named.is_absent) {
            self.gaps.insert(Ancestor::new(id, 0));
            self.has_many = true;
        }
    }

    fn unschedule(&mut self, site: &mut Site<'_, '_>) -> Stage {
        if self.resumed_at.is_some() {
            return self.begin_dooming();
        }
        let has_schedule = self.is_of_tenant()
            || self.selection.iter().any(|(id, named)| named.origin != 0 && key_for(id).is_some());
        self.ask(Vec::from_iter(has_schedule.then(|| SCHEDULE_STREAM.into())), site);
        Stage::Unscheduling
    }

    fn begin_dooming(&mut self) -> Stage {
        self.rewind();
        if self.has_many && self.request.cancels { Stage::Dooming(0, 0) } else { Stage::Collecting }
    }

    pub(super) fn close(&mut self, outcome: Result<(), Refusal>, site: &mut Site<'_, '_>) -> Stage {
        (self.covered, self.command, self.repeat_at) = (None, site.log.proposed, 0);
        Stage::Closing(outcome)
    }
}
