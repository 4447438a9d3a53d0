//! Names, logs and ends the pauses that handlers have requested.

use std::task::{Poll, ready};

use crate::base::time::SECOND;
use crate::consumer::task_pauses::{Cause, Pauses};
use crate::machine::bookmarks::PAUSES;
use crate::machine::state::Machine;
use crate::stream::tasks::site::{Site, read};

const STEPS: i64 = 4096;
const SAVED_MAX: usize = 128;

/// A pause's cause, and its end unless it is removed.
type Change = (Cause, Option<u64>);

#[derive(Debug, Default)]
pub struct PauseLog {
    is_loaded: bool,
    /// The proposal number and the changes of the command that is not decided.
    command: Option<(u64, Vec<Change>)>,
}

fn change<R>(machine: &mut Machine, consumer: usize, change: impl FnOnce(&mut Pauses) -> R) -> R {
    machine
        .consumers
        .change(consumer, |consumer| change(&mut consumer.tasks_mut().expect("the feed is current").pauses))
}

fn pauses(machine: &Machine, consumer: usize) -> &Pauses {
    &machine.consumers.all[consumer].tasks().expect("the feed is current").pauses
}

impl PauseLog {
    /// Takes over the pauses of earlier leaders, before the first job starts.
    #[inline]
    pub fn load(&mut self, consumer: usize, site: &mut Site<'_, '_>) {
        if std::mem::replace(&mut self.is_loaded, true) {
            return;
        }
        // A new leader may have proposed a jump of the clock, which has not moved the bookmarks yet.
        let jump = site.machine.jumps.as_ref().map_or(0, |jumps| jumps.proposed_since(u64::MAX));
        let found = Vec::from_iter(PAUSES.iter(&site.machine.counters.positions));
        site.turn.budget.charge(16 * found.len());
        change(site.machine, consumer, |pauses| {
            for (_, cause, until) in found {
                pauses.set(cause, until.saturating_add(jump));
            }
        });
    }

    /// Returns when to run again.
    #[inline]
    pub fn serve(&mut self, consumer: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        if self.command.is_none() && pauses(site.machine, consumer).is_idle() {
            return None;
        }
        let now = site.turn.clock.now;
        match site.run(STEPS, |site| self.update(consumer, site)) {
            Some(can_continue) => Some(if can_continue { 0 } else { now + SECOND }),
            // The wait is at most a second, because the wall clock may be set.
            None => pauses(site.machine, consumer)
                .first()
                .map(|(until, _)| now + until.saturating_sub(site.turn.clock.unix).min(SECOND)),
        }
    }

    fn update(&mut self, consumer: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        let unix = site.turn.clock.unix;
        while let Some((_, scope)) =
            pauses(site.machine, consumer).first().filter(|&(until, _)| until <= unix)
        {
            site.machine.consumers.change(consumer, |consumer| consumer.end_pause(scope));
            site.machine.consumers.scheduler.wake(consumer);
            ready!(site.turn.budget.take(16));
        }
        while let Some((&scope, &sequence)) = pauses(site.machine, consumer).unnamed.first_key_value() {
            let job = ready!(read(&mut site.machine.messages, Some(sequence)));
            let block = job.map(|job| job.parts().0.to_vec());
            change(site.machine, consumer, |pauses| pauses.name(scope, block.as_deref()));
            ready!(site.turn.budget.take(16));
        }
        self.save(consumer, site)
    }

    fn save(&mut self, consumer: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        let stored = |machine: &Machine, cause: &Cause| PAUSES.of(cause).get(&machine.counters.positions);
        if let Some((_, mut changes)) = self.command.take_if(|(number, _)| site.log.has_applied(*number)) {
            // A full disk may have refused them.
            changes.retain(|(cause, until)| stored(site.machine, cause) != *until);
            change(site.machine, consumer, |pauses| {
                pauses.is_saving = false;
                for (cause, until) in changes {
                    pauses.unsaved.entry(cause).or_insert(until);
                }
            });
        }
        while self.command.is_none() && !pauses(site.machine, consumer).unsaved.is_empty() {
            if site.conditions.lacks_log_space() {
                return Poll::Pending;
            }
            let mut changes: Vec<_> = change(site.machine, consumer, |pauses| {
                std::iter::from_fn(|| pauses.unsaved.pop_first()).take(SAVED_MAX).collect()
            });
            site.turn.budget.charge(8 * changes.len());
            changes.retain(|(cause, until)| stored(site.machine, cause) != *until);
            if !changes.is_empty() {
                let bookmarks = changes.iter().map(|(cause, until)| PAUSES.of(cause).change(*until));
                self.command = Some((site.set_bookmarks(bookmarks.collect()), changes));
                change(site.machine, consumer, |pauses| pauses.is_saving = true);
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }
}
