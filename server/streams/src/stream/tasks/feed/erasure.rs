//! Confirms that a queue has nothing left of deleted tasks.
//!
//! Their jobs leave by the ledger's ordinary orders, so this only waits. A job with a key stays until its
//! handler has stopped, and a failed one until its dead letter is stored.

use std::task::{Poll, ready};

use super::reporter::Reporter;
use crate::base::task_relay::{Erasure, JobName, Report};
use crate::machine::command::Command;
use crate::stream::tasks::site::{Site, read};
use crate::stream::waiters::Waiter;

/// The first exchange with the ledger brings the jobs that were on their way. The second brings the orders
/// to drop them.
const EXCHANGES: u8 = 2;

#[derive(Debug, Default)]
pub struct Progress {
    /// The session of these exchanges, and how many have begun.
    session: u64,
    exchanges: u8,
    /// The batch of the last, and the proposal number of the last command at its confirmation.
    batch: u64,
    command: Option<u64>,
    /// The stream's last sequence once that command was applied.
    last_job: Option<u64>,
    /// The jobs that were on their way out after the exchanges, and may be those of the tasks.
    leaving: Option<Vec<u64>>,
    /// The proposal number of the removal of the tenant's bookmark.
    limits_command: u64,
    /// The proposal number of the last command before the tenant's limits were refused.
    pub closed_at: Option<u64>,
}

impl Progress {
    fn exchange(&mut self, reporter: &mut Reporter, site: &Site<'_, '_>) -> Poll<()> {
        if self.session != reporter.session.id() {
            *self = Progress { session: reporter.session.id(), ..Progress::default() };
        }
        if reporter.listed_in.is_none() || !reporter.session.is_confirmed(self.batch) {
            return Poll::Pending;
        }
        if self.exchanges == EXCHANGES {
            return Poll::Ready(());
        }
        let command = *self.command.get_or_insert(site.log.proposed);
        if site.log.has_applied(command)
            && reporter.next_job > *self.last_job.get_or_insert(site.machine.counters.last)
        {
            self.batch = reporter.session.push(Report::Ping, 0);
            self.exchanges += 1;
            self.command = None;
            self.last_job = None;
        }
        Poll::Pending
    }

    /// Only the jobs that are leaving are read, so the cost does not depend on the length of the queue.
    fn await_jobs(
        &mut self,
        erasure: &Erasure,
        leaving: impl FnOnce(&Site<'_, '_>) -> Vec<u64>,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        let jobs = self.leaving.get_or_insert_with(|| leaving(site));
        while let Some(&sequence) = jobs.last() {
            if let Some(job) = ready!(read(&mut site.machine.messages, Some(sequence))) {
                site.turn.budget.charge(8 + erasure.tasks.len() / 16);
                if JobName::read(sequence, job.parts().0).is_some_and(|job| erasure.has_task(&job.id)) {
                    return Poll::Pending;
                }
            }
            jobs.pop();
            ready!(site.turn.budget.take(1));
        }
        Poll::Ready(())
    }
}

/// `settled` are the jobs that the consumer is done with, and whose removal is not in the log yet.
pub(super) fn erase(
    erasure: &Erasure,
    progress: &mut Progress,
    (reporter, consumer): (Option<&mut Reporter>, usize),
    settled: impl Iterator<Item = u64>,
    site: &mut Site<'_, '_>,
) -> Poll<()> {
    match reporter {
        _ if erasure.tasks.is_empty() => {}
        Some(reporter) => {
            ready!(progress.exchange(reporter, site));
            let leaving = |site: &Site<'_, '_>| {
                site.machine.consumers.all[consumer].dropped_jobs().chain(settled).collect()
            };
            ready!(progress.await_jobs(erasure, leaving, site));
        }
        // A queue with jobs asks for a session.
        None if site.machine.messages.count > 0 || !site.log.has_applied(site.log.proposed) => {
            return Poll::Pending;
        }
        None => {}
    }
    site.turn.budget.charge(erasure.tasks.len());
    if !site.machine.tenant_limits(&erasure.tenant).is_empty() {
        if site.log.has_applied(progress.limits_command) {
            let command = Command::TenantLimits(&erasure.tenant, Default::default());
            progress.limits_command = site.log.propose(site.turn.clock.unix, &command, Waiter::Nobody);
        }
        return Poll::Pending;
    }
    let now = site.turn.clock.now;
    let is_clean = site.machine.consumers.change(consumer, |consumer| consumer.forget_deleted(erasure, now));
    if site.machine.consumers.all[consumer].tasks().is_some_and(|tasks| tasks.must_log_limits) {
        site.machine.consumers.scheduler.wake(consumer);
    }
    if is_clean { Poll::Ready(()) } else { Poll::Pending }
}
