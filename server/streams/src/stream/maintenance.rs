//! Proposes the commands that no client requests: message releases, consumer progress and expiry.

use super::conditions::{Conditions, LOG_MARGIN_BYTES};
use super::state::Stream;
use super::tasks::session::next_period;
use super::waiters::Waiter;
use crate::base::error::{DISK_FULL, READ_ONLY};
use crate::base::mqtt_protocol::RENEWAL_NANOS;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::config::metadata_records::Phase;
use crate::config::stream::{Retention, StreamConfig};
use crate::context::turn::Turn;
use crate::machine::command::{Command, Outcome};
use std::task::{Poll, ready};

/// Acks that may wait for confirmation while the disk is full. Further acks take effect but are not
/// confirmed.
const UNCONFIRMED_MAX: usize = 256;
/// Consumer progress that no client waits for is logged within this time.
const PROGRESS_NANOS: u64 = 50 * MILLISECOND;
/// The minimum interval between expiry commands, so that each removes many messages.
const EXPIRY_NANOS: u64 = 10 * MILLISECOND;
/// One command expires the task records among this many sequences, because submissions wait behind it.
const EXPIRY_PORTION: u64 = 2048;

impl Stream {
    /// Whether the commands in the log, which end accepted tasks, can be written and replicated.
    pub fn can_log_for_tasks(&self, conditions: Conditions) -> bool {
        !self.is_read_only && conditions.has_log_space_for(self.log.largest_open_entry() + LOG_MARGIN_BYTES)
    }

    /// Refuses the commands of tasks, so that they do not block purges. Returns whether there were any.
    #[cold]
    fn refuse_task_commands(&mut self, turn: &mut Turn<'_>) -> bool {
        let error = if self.is_read_only { READ_ONLY } else { DISK_FULL };
        let waiters = self.log.withdraw(|waiter| matches!(waiter, Waiter::Tasks { .. }));
        let has_refused = !waiters.is_empty();
        for waiter in waiters {
            self.reply_to_waiter(waiter, Outcome::Refused(error.clone()), turn);
        }
        has_refused
    }

    /// Proposes the maintenance commands that are due. Returns when to run again.
    pub fn propose_maintenance(&mut self, mut conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        if self.is_for_tasks {
            // Heartbeats and keyed jobs wait for the consumer's progress, so that is logged without delay,
            // but never in the reserve.
            conditions.is_disk_full = !self.can_log_for_tasks(conditions);
            conditions.is_wal_reserve_low = conditions.is_disk_full;
            if conditions.is_disk_full && self.refuse_task_commands(turn) {
                return Some(0);
            }
        }
        if self.is_read_only || self.machine.counters.index == 0 {
            self.releases.settled.clear();
            self.acknowledgers.clear();
            return None;
        }
        let now = turn.clock.now;
        let unix = turn.clock.unix;
        if conditions.is_disk_full && self.defer_on_full_disk(conditions, now) {
            return Some(now + SECOND / 2);
        }
        let clock = self.review_clock(turn);
        self.log_copiers(turn);
        let may_defer = conditions.allows_deferred_releases && !self.log.has_urgent_commands();
        let releases = self.run_resumable(|stream| stream.propose_releases(turn)).then_some(now);
        // A work queue is not swept after a crash, so its releases must precede the progress in the log.
        let mut progress_due = None;
        if self.machine.config.retention != Retention::WorkQueue || !self.releases.has_postponed() {
            let last_release = self.log.proposed;
            self.log_due_progress(conditions, turn);
            // Releases wait for the progress of their acks, so that many share a sync.
            if may_defer
                && self.progress_due.is_some()
                && self.log.proposed == last_release
                && self.log.has_open_entry()
                && !self.is_log_awaited()
            {
                self.log.defer();
            }
            progress_due = self.progress_due.or(conditions.is_disk_full.then_some(now + SECOND));
        }
        if turn.common.is_shutting_down {
            return releases;
        }
        let may_expire = self.log.has_applied(self.expiry_command) && !turn.common.wall_clock.is_unknown();
        // The wait is at most a minute, because the wall clock may be set in the meantime.
        let expiry = self.machine.expiry().filter(|_| may_expire);
        let mut not_before = self.expiry_proposed_at + EXPIRY_NANOS;
        if self.machine.traits.has_renewed_records
            && let Some(step) = turn.common.wall_clock.stepped_forward_at()
        {
            not_before = not_before.max(step + RENEWAL_NANOS);
        }
        let mut expiry =
            expiry.map(|time| (now + time.saturating_sub(unix).min(60 * SECOND)).max(not_before));
        if expiry.take_if(|due| *due <= now).is_some() {
            // A full disk takes one command per second, and no submissions.
            if !conditions.is_disk_full {
                self.limit_expiry(None, turn);
            }
            let has_portions = !conditions.is_disk_full && self.machine.config.holds_tasks();
            let command = if has_portions { Command::ExpirePortion } else { Command::Expire };
            self.expiry_command = self.log.propose(unix, &command, Waiter::Nobody);
            self.expiry_proposed_at = now;
            self.end_at_expiry = self.machine.end();
        }
        earliest([expiry, clock, progress_due, releases, self.request_copies(conditions, turn)])
    }

    /// Keeps the next command from expiring too many tasks. `update` is the configuration that it brings.
    pub(super) fn limit_expiry(&mut self, update: Option<&StreamConfig>, turn: &Turn<'_>) {
        let config = update.unwrap_or(&self.machine.config);
        if !config.holds_tasks() {
            return;
        }
        // A run of portions advances faster than records are stored, or it might never end.
        let is_in_run = turn.clock.now < self.expiry_proposed_at + SECOND;
        let stored = if is_in_run { self.machine.end().saturating_sub(self.end_at_expiry) } else { 0 };
        let length = EXPIRY_PORTION + 2 * stored;
        if let Some(end) = self.machine.expiry_portion(length, config.max_age, turn.clock.unix) {
            self.log.propose(turn.clock.unix, &Command::LimitExpiry(end), Waiter::Nobody);
        }
    }

    /// Whether a client or background work may wait until the proposed commands are applied.
    fn is_log_awaited(&self) -> bool {
        !self.calls.is_empty()
            || self.logged_calls.count() > 0
            || self.reads.bytes > 0
            || self.export.is_some()
            || !self.snapshots.is_empty()
            || self.machine.config.mirror.is_some()
            || !self.machine.config.sources.is_empty()
            || !self.log.has_applied(self.sweep_after_command)
    }

    /// Lets the mirror or the sources fetch messages. A work queue removes copied messages, so a stream whose
    /// creation may still fail must not copy.
    fn request_copies(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        if self.record().is_some_and(|record| record.phase == Phase::Creating) {
            return None;
        }
        let has_capacity = conditions.allows_internal_messages;
        self.copies.request(self.id, self.key, &self.machine, &self.log, has_capacity, turn)
    }

    /// Returns whether to skip maintenance because the disk is full. Maintenance then runs once per second,
    /// and stops when the reserve of the write-ahead log is nearly used up.
    fn defer_on_full_disk(&mut self, conditions: Conditions, now: u64) -> bool {
        if !conditions.is_wal_reserve_low && now >= self.full_disk_maintenance_at + SECOND {
            self.full_disk_maintenance_at = now;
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
                self.sweep_after_command =
                    self.log.propose(turn.clock.unix, &Command::Copiers(patterns), Waiter::Nobody);
            }
        }
    }

    /// Proposes the removal of the messages that no consumer, mirror or source needs any more.
    fn propose_releases(&mut self, turn: &mut Turn<'_>) -> Poll<()> {
        if std::mem::take(&mut self.machine.consumers.may_release_skipped) {
            self.releases.restart_sweep();
        }
        // A sweep waits for its earlier releases, so that it cannot fill the log.
        let may_sweep = self.log.has_applied(self.sweep_after_command) && !turn.common.is_shutting_down;
        let mut unneeded = Vec::new();
        let settled = self.releases.examine_settled(&self.machine, &mut unneeded, &mut turn.budget);
        let before = unneeded.len();
        let swept = if may_sweep {
            self.releases.sweep(&self.machine, &mut unneeded, &mut turn.budget)
        } else {
            Poll::Ready(())
        };
        for sequences in unneeded.chunks(1024) {
            self.log.propose(turn.clock.unix, &Command::Release(sequences.to_vec()), Waiter::Nobody);
        }
        if unneeded.len() > before {
            self.sweep_after_command = self.log.proposed;
        }
        if self.machine.config.retention == Retention::WorkQueue
            && let Some(command) = self.releases.handover()
        {
            self.log.propose(turn.clock.unix, &command, Waiter::Nobody);
        }
        ready!(settled);
        swept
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
        let latest = || if self.is_for_tasks { next_period(now) } else { now + PROGRESS_NANOS };
        self.progress_due = (!may_wait).then(|| self.progress_due.unwrap_or_else(latest));
        let is_awaited = !self.acknowledgers.is_empty() || turn.common.is_shutting_down;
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

    /// Proposes an empty command after the progress for each client that waits for an ack confirmation. The
    /// client is answered when that command is applied.
    fn log_acknowledgers(&mut self, turn: &Turn<'_>) {
        for reply in std::mem::take(&mut self.acknowledgers) {
            self.log.propose(turn.clock.unix, &Command::Release(Vec::new()), Waiter::Acknowledger(reply));
        }
    }
}
