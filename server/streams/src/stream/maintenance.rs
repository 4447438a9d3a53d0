//! Proposes the commands that no client asks for: releases, consumer progress and expiry.

use super::conditions::Conditions;
use super::log::Waiter;
use super::state::Stream;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::config::metadata_records::Phase;
use crate::config::stream::Retention;
use crate::context::turn::Turn;
use crate::machine::command::Command;
use std::task::{Poll, ready};

/// Acknowledgements that wait for a full disk; further ones count, and are not confirmed.
const UNCONFIRMED_MAX: usize = 256;
/// Progress that nobody waits for is logged within this time.
const PROGRESS_NANOS: u64 = 50 * MILLISECOND;
/// Messages expire at most so often, many at once.
const EXPIRY_NANOS: u64 = 10 * MILLISECOND;

impl Stream {
    /// Returns when there is more to do.
    pub fn propose_maintenance(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        if self.is_read_only || self.machine.counters.index == 0 {
            self.releases.settled.clear();
            self.acknowledgers.clear();
            return None;
        }
        let (now, unix) = (turn.clock.now, turn.clock.unix);
        if conditions.is_disk_full && self.spares_log(conditions, now) {
            return Some(now + SECOND / 2);
        }
        let clock = self.review_clock(turn);
        self.log_copiers(turn);
        let releases = self.has_more(|stream| stream.release(turn)).then_some(now);
        // A work queue is not swept after a crash, so its releases must precede the progress in the log.
        let mut progress = None;
        if self.machine.config.retention != Retention::WorkQueue || !self.releases.has_postponed() {
            self.log_due_progress(conditions, turn);
            progress = self.progress_due.or(conditions.is_disk_full.then_some(now + SECOND));
        }
        if turn.common.is_leaving {
            return releases;
        }
        let (last, at) = self.expiring;
        let may_expire = self.log.has_applied(last) && !turn.common.wall_clock.is_unknown();
        // The wall clock may be set meanwhile.
        let expiry = self.machine.expiry().filter(|_| may_expire);
        let mut expiry =
            expiry.map(|time| (now + time.saturating_sub(unix).min(60 * SECOND)).max(at + EXPIRY_NANOS));
        if expiry.take_if(|due| *due <= now).is_some() {
            self.expiring = (self.log.propose(unix, &Command::Expire, Waiter::Nobody), now);
        }
        earliest([expiry, clock, progress, releases, self.request_copies(conditions, turn)])
    }

    /// A work queue removes what is copied, so a stream whose creation may still fail must not copy.
    fn request_copies(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        if self.record().is_some_and(|record| record.phase == Phase::Creating) {
            return None;
        }
        self.copies.ask([self.id, self.key], (&self.machine, &self.log), conditions.takes_own_messages, turn)
    }

    /// On a full disk the log does not grow: it is used once a second, and at last not at all.
    fn spares_log(&mut self, conditions: Conditions, now: u64) -> bool {
        if !conditions.is_disk_cramped && now >= self.spent_at + SECOND {
            self.spent_at = now;
            return false;
        }
        self.releases.postpone(self.machine.config.retention);
        self.acknowledgers.truncate(UNCONFIRMED_MAX);
        true
    }

    /// Logs the patterns of the streams that copy this one, if they have changed.
    pub fn log_copiers(&mut self, turn: &Turn<'_>) {
        if !self.is_read_only && self.is_serving() && std::mem::take(&mut self.releases.have_copiers_changed)
        {
            let patterns = self.releases.copied_patterns();
            if patterns != self.copied {
                self.copied.clone_from(&patterns);
                // A sweep must also see the messages that are stored for the old patterns.
                self.swept = self.log.propose(turn.clock.unix, &Command::Copiers(patterns), Waiter::Nobody);
            }
        }
    }

    fn release(&mut self, turn: &mut Turn<'_>) -> Poll<()> {
        if std::mem::take(&mut self.machine.consumers.need_fewer) {
            self.releases.sweep_anew();
        }
        // A sweep waits for its earlier releases, so that it cannot fill the log.
        let sweeps = self.log.has_applied(self.swept) && !turn.common.is_leaving;
        let mut unneeded = Vec::new();
        let settled = self.releases.examine_settled(&self.machine, &mut unneeded, &mut turn.budget);
        let before = unneeded.len();
        let swept = sweeps.then(|| self.releases.sweep(&self.machine, &mut unneeded, &mut turn.budget));
        for sequences in unneeded.chunks(1024) {
            self.log.propose(turn.clock.unix, &Command::Release(sequences.to_vec()), Waiter::Nobody);
        }
        if unneeded.len() > before {
            self.swept = self.log.proposed;
        }
        if self.machine.config.retention == Retention::WorkQueue
            && let Some(command) = self.releases.handover()
        {
            self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
        }
        ready!(settled);
        swept.unwrap_or(Poll::Ready(()))
    }

    /// Logs what the next leader needs to continue without redeliveries.
    pub fn log_all_progress(&mut self, turn: &mut Turn<'_>) {
        if self.machine.config.retention != Retention::WorkQueue
            || self.releases.settled.is_empty() && !self.releases.has_postponed()
        {
            self.log_progress(turn);
            self.log_acknowledgers(turn);
        }
    }

    /// Logs the consumers' progress if a client waits for it, or once it has waited for `PROGRESS_NANOS`.
    fn log_due_progress(&mut self, conditions: Conditions, turn: &mut Turn<'_>) {
        let is_needed = self.is_on_disk() || self.export.is_some() || self.log.is_replicated();
        let now = turn.clock.now;
        // A full disk leaves the write-ahead log to the commands that free space.
        let may_wait = !is_needed || self.machine.consumers.moved.is_empty() || conditions.is_disk_full;
        self.progress_due = if may_wait { None } else { self.progress_due.or(Some(now + PROGRESS_NANOS)) };
        let is_awaited = !self.acknowledgers.is_empty() || turn.common.is_leaving;
        if is_needed && is_awaited || self.progress_due.is_some_and(|due| due <= now) {
            self.log_progress(turn);
        }
        self.log_acknowledgers(turn);
    }

    fn log_progress(&mut self, turn: &mut Turn<'_>) {
        let consumers = &mut self.machine.consumers;
        let bytes_before = self.log.bytes;
        while let Some(key) = consumers.moved.pop_first() {
            let consumer = &mut *consumers.all[key];
            let command = Command::Progress(&consumer.config.name, consumer.progress.update());
            self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
        }
        turn.budget.charge((self.log.bytes - bytes_before) / 8);
        self.progress_due = None;
    }

    /// Each client that waits for its ack to be confirmed gets an empty command behind the progress.
    fn log_acknowledgers(&mut self, turn: &Turn<'_>) {
        for reply in std::mem::take(&mut self.acknowledgers) {
            self.log.propose(turn.clock.unix, &Command::Release(Vec::new()), Waiter::Acknowledger(reply));
        }
    }
}
