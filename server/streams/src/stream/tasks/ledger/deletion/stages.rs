//! Takes a deletion from one stage to the next.

use std::task::{Poll, ready};

use super::eraser::Eraser;
use super::state::{Deletion, Stage};
use crate::base::task_protocol::{CHILD_LINKS, FINAL, SCHEDULE_STREAM, SUBMITTED};
use crate::base::time::SECOND;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::ledger::state::Ledger;
use crate::stream::tasks::records::Ancestor;
use crate::stream::tasks::schedules::firings::key_for;
use crate::stream::tasks::site::Site;

/// A queue that answers but cannot commit starts no job either.
const WITHHOLDING_NANOS: u64 = 10 * SECOND;

type Next = Poll<Result<Stage, Refusal>>;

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
            Stage::Opening => ready!(self.open_named(deletion, site))?,
            Stage::Searching => {
                deletion.has_links_left = ready!(deletion.find_link(site)).is_some();
                // Without a link, nothing says that this user may delete the task's descendants.
                let request = &deletion.request;
                if deletion.has_links_left || request.erases && request.reaches("") {
                    deletion.gaps.insert(Ancestor::new(&request.id, 0));
                    deletion.has_many = true;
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

    fn open_named(&mut self, deletion: &mut Deletion, site: &mut Site<'_, '_>) -> Next {
        let id = &deletion.request.id.clone();
        let records =
            [ready!(site.machine.task_record(id, SUBMITTED)), ready!(site.machine.task_record(id, FINAL))];
        let has_children = ready!(site.machine.series_record(id, CHILD_LINKS, 1)).is_some();
        let root = ready!(self.check_root(id, deletion, site))?;
        deletion.origin = root.as_ref().map_or(0, |(submission, _)| submission.origin);
        deletion.has_many = root.is_some() && has_children || !deletion.gaps.is_empty();
        deletion.is_absent = records == [None, None];
        deletion.has_remains = deletion.is_absent;
        deletion.has_links_left = root.is_some() && deletion.request.erases;
        deletion.rewind();
        Poll::Ready(Ok(if deletion.is_absent { Stage::Searching } else { Stage::Checking }))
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
        } else if !deletion.batch.is_empty() || std::mem::take(&mut deletion.has_remains) {
            deletion.ask_queues(site);
            Stage::ClearingQueues
        } else {
            // A new leader finds either the mark or the eraser's bookmark.
            if deletion.request.erases {
                Eraser::announce(site);
            }
            deletion.close(Ok(()), site)
        }
    }
}

impl Deletion {
    fn unschedule(&mut self, site: &mut Site<'_, '_>) -> Stage {
        if self.resumed_at.is_some() {
            return self.begin_dooming();
        }
        let has_schedule = self.is_of_tenant() || self.origin != 0 && key_for(&self.request.id).is_some();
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
