//! Retries the children of a retried parent, one at a time. The parent's step says that this is unfinished,
//! so a new leader continues it.

use std::task::{Poll, ready};

use super::queue::Reviving;
use super::state::Ledger;
use super::task::Place;
use crate::base::task_protocol::{CHILD_LINKS, FINAL, ID, INPUT, STATE, is_capability};
use crate::base::task_relay::header_text;
use crate::base::time::SECOND;
use crate::stream::tasks::records::State;
use crate::stream::tasks::request::{Request, Verb};
use crate::stream::tasks::site::{Site, read};
use crate::stream::tasks::status::submission_of;
use crate::stream::tasks::step::{Revival, Step};

impl Ledger {
    /// Requests the next retry, or ends the revival. The start of that child brings the next review, and a
    /// timer does if the retry is refused.
    pub(super) fn revive_children(&mut self, place: Place, unix: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        let id = &self.table.task(place).id.clone();
        let step = ready!(Step::of(id, site));
        let Some(mut step) = self.intact(place, step, site) else { return Poll::Ready(()) };
        let queue = &mut self.table[place.queue];
        let progress = queue.reviving.entry(place.position).or_default();
        while let Some(revival) = &step.revival
            && let Some(link) = ready!(site.machine.series_record(id, CHILD_LINKS, progress.links + 1))
        {
            // A later link is of a child that has started or ended since the parent's retry.
            if link < place.position
                && let Some(request) =
                    ready!(retry_of((id, &step), (progress.links + 1, link), revival, site))
            {
                queue.timers.insert(((unix / SECOND + 1) * SECOND, place.position));
                if progress.repeat_at <= now {
                    progress.repeat_at = now + SECOND;
                    self.push(Box::new(request));
                }
                return Poll::Ready(());
            }
            *progress = Reviving { links: progress.links + 1, repeat_at: 0 };
            ready!(site.turn.budget.take(16));
        }
        if !self.proposals.locks(id) {
            step.revival = None;
            self.proposals.propose_step(&mut self.table, place, &step, &[], None, site);
        }
        Poll::Ready(())
    }
}

/// The retry for the child of the link with this number and sequence, if it needs one and has its input.
fn retry_of(
    (parent, step): (&str, &Step),
    (number, link): (u64, u64),
    revival: &Revival,
    site: &mut Site<'_, '_>,
) -> Poll<Option<Request>> {
    let machine = &mut *site.machine;
    let block = ready!(read(&mut machine.messages, Some(link))).map_or(&[][..], |link| link.parts().0);
    let state = header_text(block, STATE).and_then(State::parse);
    let is_needed = match state {
        Some(State::Canceled) => link > revival.end,
        Some(State::Failed) => revival.awaited.contains(&number),
        _ => false,
    };
    let Some(id) = header_text(block, ID).filter(|_| is_needed) else { return Poll::Ready(None) };
    let mut request = Request { verb: Verb::Retry, id: id.into(), ..Request::default() };
    let submission = ready!(submission_of(&request.id, machine));
    let can_retry = is_capability(&submission.capability)
        && submission.parent == parent
        && submission.child == number
        && (state != Some(State::Failed) || step.repeats(&request.id))
        && ready!(machine.task_record(&request.id, FINAL)).is_some()
        && ready!(machine.task_record(&request.id, INPUT)).is_some();
    request.capability = submission.capability;
    request.revived_link = Some(Box::new((parent.into(), number)));
    request.generation = Some(submission.generation);
    Poll::Ready(can_retry.then_some(request))
}
