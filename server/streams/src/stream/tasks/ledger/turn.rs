//! The ledger's turn. Each kind of work has a budget of its own, so that none starves another.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use super::deadlocks::WaitGraph;
use super::deletion::Tasks;
use super::state::Ledger;
use crate::base::scheduler::earliest;
use crate::base::time::SECOND;
use crate::context::host::Reach;
use crate::stream::tasks::answers::{send_repeat, send_state};
use crate::stream::tasks::output::page::Page;
use crate::stream::tasks::reading::Reading;
use crate::stream::tasks::site::Site;

const STEPS: i64 = 4096;

impl Ledger {
    /// Returns when the next turn is due. Work that waits for a failing disk is tried once per second.
    pub fn work(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let due = |can_continue: bool| if can_continue { 0 } else { now + SECOND };
        // This comes first, so that the removals do not pile up while a long expiry holds up all else.
        let removals =
            site.run(STEPS, |site| self.summary.follow_removals(site.machine, &mut site.turn.budget));
        if let Some(can_continue) = removals {
            return Some(due(can_continue));
        }
        if site.machine.is_changing_task() {
            return None;
        }
        if let Some(can_continue) = site.run(2 * STEPS, |site| self.follow(site)) {
            return Some(due(can_continue));
        }
        self.table.wake_stalled();
        let losses = site.run(STEPS, |site| self.losses.repeat((&mut self.table, &mut self.proposals), site));
        let orphans = site.run(STEPS, |site| self.table.find_orphans(&mut site.turn.budget));
        let questions = site.run(STEPS, |site| {
            ready!(self.views.tell(&mut self.table, &mut self.waits, site));
            self.ages.tell(site)
        });
        let requests = site.run(STEPS, |site| self.serve_requests(site));
        let Ledger { table, proposals, tombstones, summary, losses: lost, .. } = self;
        let deletions =
            self.deletions.serve(&mut Tasks { table, proposals, tombstones, summary, losses: lost }, site);
        let queued = self.requests.len();
        // A session would give jobs to the tasks of a resumed deletion that has not found them yet.
        let has_sessions = !self.deletions.precede_sessions(now);
        let queues = if has_sessions { site.run(2 * STEPS, |site| self.serve_queues(site)) } else { None };
        let readings = site.run(STEPS, |site| self.serve_readings(|ledger| &mut ledger.readings, site));
        let history = site.run(STEPS, |site| self.summary.read_history(site));
        let lists = site.run(STEPS, |site| self.serve_readings(|ledger| &mut ledger.lists, site));
        let waits = site.run(STEPS, |site| self.end_waits(site));
        earliest([
            [losses, orphans, questions, requests, queues, readings, history, lists, waits]
                .into_iter()
                .flatten()
                .max()
                .map(due),
            (self.requests.len() > queued).then_some(0),
            self.waits.first().map(|(due, _)| due).filter(|_| waits.is_none()),
            self.losses.due().filter(|_| losses.is_none()),
            self.table.scheduler().due().filter(|_| has_sessions),
            deletions,
            self.explanations.send(&self.table, site),
            self.deletions.erase(site),
            self.tombstones.expire(site),
        ])
    }

    /// Whether the stream should apply no more records until the ledger has read the earlier ones.
    pub fn is_behind(&self, end: u64) -> bool {
        self.earlier.is_empty() && self.next_record < end
    }

    fn end_waits(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let now = site.turn.clock.now;
        while let Some((_, first)) = self.waits.first().filter(|&(due, _)| due <= now) {
            ready!(site.turn.budget.take(8));
            let state = if first.until <= now {
                Some(ready!(self.table.state_of(&first.id, site.machine)))
            } else {
                None
            };
            let (position, wait) = self.waits.pop_first().expect("there is a first");
            let to = wait.reply.within(&site.machine.birth.account);
            match (state, &wait.viewer) {
                (Some(_), Some(cursor)) => Page::without_stream(**cursor, false).send(to, None, site.turn),
                (Some(state), None) => send_state(to, &wait.id, state, wait.existed, site.turn),
                (None, _) if site.turn.reach(to) == Reach::Nobody => send_repeat(to, &wait.id, site.turn),
                (None, _) => self.waits.insert(position, wait, now),
            }
        }
        Poll::Ready(())
    }

    fn serve_readings(
        &mut self,
        readings: fn(&mut Ledger) -> &mut VecDeque<Reading>,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        while readings(self).front().is_some_and(|reading| site.log.has_applied(reading.after_command)) {
            let mut reading = readings(self).pop_front().expect("there is a first");
            let graph = WaitGraph::new(&self.table, &self.waits);
            let Poll::Ready(answer) =
                reading.advance(&|id, budget| graph.blocked(id, budget), &self.summary, site)
            else {
                readings(self).push_front(reading);
                return Poll::Pending;
            };
            match answer {
                Ok(page) => {
                    self.request_bytes -= reading.request.bytes();
                    self.explanations.explain(reading.request, page, &mut self.table, site);
                }
                Err(refusal) => self.refuse(&reading.request, &refusal, site),
            }
            ready!(site.turn.budget.take(16));
        }
        Poll::Ready(())
    }
}
