//! Takes a deletion from one stage to the next.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::eraser::Eraser;
use super::requests::identity_of;
use super::state::{Deletion, Stage, late_copy};
use crate::base::task_protocol::{CHILD_LINKS, DELETION, FINAL, ID, SCHEDULE_STREAM, SUBMITTED};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::ledger::state::Ledger;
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

impl Ledger {
    /// Is ready once the deletion has ended.
    pub(super) fn advance_deletion(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<()> {
        deletion.obstacle.clear();
        while !matches!(deletion.stage, Stage::Ended(_)) {
            let next = match deletion.stage {
                Stage::Opening | Stage::Searching | Stage::Checking | Stage::Unscheduling => {
                    self.prepare(deletion, site)
                }
                Stage::Settling
                | Stage::Marking
                | Stage::Dooming(..)
                | Stage::Withholding(_)
                | Stage::Canceling => self.stop_tasks(deletion, site).map(Ok),
                _ => self.remove_tasks(deletion, site),
            };
            deletion.stage = ready!(next).unwrap_or_else(|refusal| deletion.close(Err(refusal), site));
        }
        Poll::Ready(())
    }

    /// The stages that change no task.
    fn prepare(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Next {
        Poll::Ready(Ok(match deletion.stage {
            Stage::Opening if deletion.is_of_tenant() => {
                (deletion.has_many, deletion.has_links_left, deletion.has_remains) = (true, true, true);
                deletion.unschedule(site)
            }
            Stage::Opening => {
                while let Some(id) = deletion.roots.last().cloned() {
                    // A list must not overtake a submission that is in the log.
                    if self.locked.contains_key(&id) {
                        return Poll::Pending;
                    }
                    if deletion.may_be_late && ready!(has_records(&id, site)) {
                        return Poll::Ready(Err(late_copy()));
                    }
                    deletion.root.clone_from(&id);
                    match ready!(self.open_named(&id, deletion, site)) {
                        Ok(()) => _ = deletion.roots.pop(),
                        Err(refusal) => deletion.spare_root(refusal)?,
                    }
                    ready!(site.turn.budget.take(32));
                }
                deletion.has_many |= deletion.selection.iter().len() > 1 || !deletion.gaps.is_empty();
                deletion.has_remains = deletion.has_absent;
                deletion.rewind();
                if deletion.has_absent { Stage::Searching } else { Stage::Checking }
            }
            Stage::Searching => {
                while let Some((id, _)) = ready!(deletion.find_link(site)) {
                    deletion.has_links_left = true;
                    deletion.search_below(&id);
                    deletion.next_record += 1;
                    ready!(site.turn.budget.take(2));
                }
                deletion.rewind();
                Stage::Checking
            }
            Stage::Checking => {
                if !deletion.request.cancels {
                    ready!(self.walk(deletion, site))?;
                }
                deletion.unschedule(site)
            }
            _ => {
                ready!(deletion.await_streams(site));
                if deletion.has_many {
                    deletion.covered = Some(u64::MAX);
                    deletion.command = site.log.proposed;
                    Stage::Settling
                } else {
                    deletion.begin_dooming()
                }
            }
        }))
    }

    fn open_named(
        &mut self,
        id: &CompactString,
        deletion: &mut Deletion,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<(), Refusal>> {
        let exists = ready!(has_records(id, site));
        let has_children = ready!(site.machine.series_record(id, CHILD_LINKS, 1)).is_some();
        let root = ready!(self.check_root(id, deletion, site))?;
        self.tombstones.add_name((ID, id, &deletion.request.capability), site);
        let named = deletion.selection.get_mut(id).expect("the task is named");
        named.origin = root.as_ref().map_or(0, |(submission, _)| submission.origin);
        named.is_absent = !exists;
        deletion.has_absent |= named.is_absent;
        deletion.has_many |= root.is_some() && has_children;
        deletion.has_links_left |= root.is_some() && deletion.request.erases;
        // Without a link, nothing says that a user with fewer rights may delete the task's descendants.
        if deletion.request.erases && deletion.request.reaches("") {
            deletion.search_below(id);
        }
        Poll::Ready(Ok(()))
    }

    /// The stages from the mark to the cancellations.
    fn stop_tasks(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Poll<Stage> {
        let now = site.turn.clock.now;
        Poll::Ready(match deletion.stage {
            Stage::Settling | Stage::Marking if !site.log.has_applied(deletion.command) => {
                return Poll::Pending;
            }
            Stage::Settling => {
                deletion.propose_mark(site);
                site.log.require_sync();
                Stage::Marking
            }
            Stage::Marking => deletion.begin_dooming(),
            Stage::Dooming(..) => {
                if deletion.is_of_tenant() {
                    ready!(self.doom_tenant(deletion, site));
                } else {
                    // The next walk meets a refusal again, after the tasks that are doomed by then have
                    // ended.
                    ready!(self.walk(deletion, site)).ok();
                }
                Stage::Withholding(now + WITHHOLDING_NANOS)
            }
            Stage::Withholding(until) if now < until && !self.have_queues_withheld(deletion, site) => {
                return Poll::Pending;
            }
            Stage::Withholding(_) => Stage::Canceling,
            _ => {
                ready!(self.cancel_doomed(deletion, site));
                deletion.rewind();
                Stage::Collecting
            }
        })
    }

    fn remove_tasks(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Next {
        Poll::Ready(Ok(match deletion.stage {
            Stage::Collecting => {
                ready!(self.walk(deletion, site))?;
                self.after_walk(deletion, site)
            }
            Stage::Rechecking => {
                while let Some(id) = deletion.roots.last() {
                    let exists = ready!(has_records(id, site));
                    if let Some(named) = deletion.selection.get_mut(id) {
                        named.is_absent &= !exists;
                    }
                    deletion.roots.pop();
                    ready!(site.turn.budget.take(8));
                }
                deletion.ask_queues(site);
                Stage::ClearingQueues
            }
            Stage::ClearingQueues => {
                ready!(deletion.await_streams(site));
                deletion.ask_others(site);
                Stage::ClearingOthers
            }
            Stage::ClearingOthers => {
                ready!(deletion.await_streams(site));
                if deletion.batch.is_empty() { self.after_walk(deletion, site) } else { Stage::Removing(0) }
            }
            Stage::Removing(_) => {
                ready!(self.remove_batch(deletion, site));
                Stage::Counting(0)
            }
            Stage::Counting(_) => {
                ready!(deletion.count_removed(site));
                if deletion.batch.is_empty() { Stage::Collecting } else { Stage::Removing(0) }
            }
            Stage::Unlinking => {
                ready!(deletion.forget_links(site));
                self.after_walk(deletion, site)
            }
            Stage::Reviewing(index) => match deletion.selection.refused_id(index) {
                Some(id) => {
                    let exists = ready!(has_records(id, site));
                    if !exists {
                        deletion.selection.withdraw_refusal(index);
                    }
                    deletion.stage = Stage::Reviewing(index + usize::from(exists));
                    ready!(site.turn.budget.take(8));
                    Stage::Reviewing(index + usize::from(exists))
                }
                None => self.conclude(deletion, site),
            },
            Stage::Closing(ref outcome) => {
                let outcome = outcome.clone();
                ready!(deletion.remove_marks(site));
                match outcome {
                    Ok(()) if deletion.request.erases => Stage::Erasing(self.eraser.request()),
                    outcome => Stage::Ended(outcome.map(|()| Vec::new())),
                }
            }
            Stage::Erasing(scrub) => {
                let Some(unreachable) = self.eraser.outcome(scrub) else {
                    deletion.obstacle = self.eraser.obstacle(site);
                    return Poll::Pending;
                };
                Stage::Ended(Ok(unreachable))
            }
            _ => unreachable!("the earlier stages have their own functions"),
        }))
    }

    fn after_walk(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Stage {
        if deletion.batch.is_empty() && std::mem::take(&mut deletion.has_links_left) {
            deletion.next_record = 0;
            Stage::Unlinking
        } else if !deletion.batch.is_empty() {
            deletion.ask_queues(site);
            Stage::ClearingQueues
        } else if std::mem::take(&mut deletion.has_remains) {
            deletion.rewind();
            Stage::Rechecking
        } else {
            Stage::Reviewing(0)
        }
    }

    fn conclude(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Stage {
        // A new leader finds either the mark or the eraser's bookmark.
        if deletion.request.erases {
            Eraser::announce(site);
        }
        // A repeat must find the refusals again, because no answer is stored.
        if let Some(identity) = identity_of(&deletion.request)
            && deletion.selection.refused_id(0).is_none()
        {
            self.tombstones.add_name((DELETION, &identity, &deletion.request.capability), site);
        }
        deletion.close(Ok(()), site)
    }
}

impl Deletion {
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
