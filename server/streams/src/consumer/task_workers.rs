//! The members of a capability's queue: the slots of handlers that were told to stop, and breakers that bad
//! inputs cannot open.
//!
//! A failure counts against a worker only when the task then succeeds elsewhere. A breaker stays open only
//! while another member is healthy, and closes with the first success.

use super::members::{COMPARED_MAX, Hold, Member, Members, notify};
use crate::base::breaker::{Breaker, State};
use crate::base::group_protocol::{MemberNotice, Presence};
use crate::context::reply::Client;
use crate::context::turn::Turn;

impl Member {
    fn failures_in_row(&self) -> u64 {
        self.worker.as_ref().map_or(0, |worker| worker.failures_in_row)
    }

    fn is_healthy(&self) -> bool {
        self.presence == Presence::Ready && !self.is_suspect() && self.failures_in_row() == 0
    }

    pub(super) fn is_among(&self, numbers: &[u64]) -> bool {
        let (.., number) = self.id;
        numbers.contains(&number)
    }
}

impl Members {
    /// The member that has a job's current delivery, and that delivery.
    pub fn holder(&self, sequence: u64) -> Option<(usize, Hold)> {
        let key = *self.holders.get(&sequence)?;
        Some((key, self.all[key].held[&sequence]))
    }

    /// The name of the worker that has a job's current delivery.
    pub fn worker_of(&self, sequence: u64) -> Option<&str> {
        Some(&self.all[*self.holders.get(&sequence)?].worker.as_ref()?.name)
    }

    pub fn is_worker(&self, client: Client, turn: &mut Turn<'_>) -> bool {
        self.worker_at(client, turn).is_some()
    }

    /// The member that is a worker on this connection.
    pub fn worker_at(&self, client: Client, turn: &mut Turn<'_>) -> Option<usize> {
        turn.budget.charge(self.all.len() / 8);
        let mut workers = self.all.iter().filter(|(_, member)| member.worker.is_some()).map(|(key, _)| key);
        workers.find(|&key| self.is_client(key, client, turn))
    }

    pub fn tell_to_stop(&self, sequence: u64, reason: &str, account: &str, turn: &mut Turn<'_>) {
        if let Some((key, hold)) = self.holder(sequence).filter(|&(key, _)| self.all[key].worker.is_some()) {
            let notice =
                MemberNotice::Stop { sequence, deliveries: hold.deliveries, reason: reason.to_owned() };
            notify(&self.all[key].inbox, &notice, account, turn);
        }
    }

    /// Like [`Members::release`], but the slot stays taken until the handler has stopped.
    pub fn stop(
        &mut self,
        sequence: u64,
        reason: &str,
        account: &str,
        turn: &mut Turn<'_>,
    ) -> Option<(usize, Hold)> {
        self.tell_to_stop(sequence, reason, account, turn);
        let (key, hold) = self.release(sequence)?;
        self.on_stopped(sequence, hold.deliveries);
        self.stopping.insert((sequence, hold.deliveries), (key, hold.since));
        self.change(key, |member| member.stopping.insert((sequence, hold.deliveries), turn.clock.now));
        Some((key, hold))
    }

    pub fn on_stopped(&mut self, sequence: u64, deliveries: u64) {
        if let Some((key, _)) = self.stopping.remove(&(sequence, deliveries)) {
            self.note_change(sequence);
            self.change(key, |member| member.stopping.remove(&(sequence, deliveries)));
        }
    }

    /// Keeps the slot of a delivery that is not current. Returns whether that delivery was told to stop.
    pub fn on_still_running(&mut self, sequence: u64, deliveries: u64, now: u64) -> bool {
        for key in self.strays_of(sequence).collect::<Vec<usize>>() {
            if let Some(hold) =
                self.all[key].held.get_mut(&sequence).filter(|hold| hold.deliveries == deliveries)
            {
                hold.since = now;
            }
        }
        let Some(&(key, _)) = self.stopping.get(&(sequence, deliveries)) else { return false };
        self.all[key].stopping.insert((sequence, deliveries), now);
        true
    }

    /// Frees the slots of a member's stopping handlers that have been silent since before this time.
    pub fn forget_silent_stops(&mut self, key: usize, before: u64) {
        let silent = self.all[key].stopping.iter().filter(|&(_, &seen_at)| seen_at < before);
        for (sequence, deliveries) in silent.map(|(&delivery, _)| delivery).collect::<Vec<(u64, u64)>>() {
            self.on_stopped(sequence, deliveries);
        }
    }

    /// Each report of a worker, about once per second, allows one more probe beside its running jobs.
    pub fn on_worker_report(&mut self, key: usize, name: &str, account: &str, turn: &mut Turn<'_>) {
        self.change(key, |member| {
            let worker = member.worker.get_or_insert_default();
            worker.name = name.into();
            worker.probe_slots = member.load.outstanding + 1;
        });
        if self.all[key].is_suspect() && !self.all.iter().any(|(_, member)| member.is_healthy()) {
            self.close_breaker(key, account, turn);
        }
    }

    pub(super) fn record_attempt(
        &mut self,
        key: usize,
        has_succeeded: bool,
        account: &str,
        turn: &mut Turn<'_>,
    ) {
        let member = &mut self.all[key];
        let Some(worker) = &mut member.worker else { return };
        worker.failures_in_row = if has_succeeded { 0 } else { worker.failures_in_row + 1 };
        if has_succeeded {
            self.close_breaker(key, account, turn);
        } else if member.breaker.state() == State::HalfOpen {
            self.count_against(key, account, turn);
        }
    }

    /// Counts a task that has succeeded against the workers in `tried`, unless they have had a success since,
    /// or are running jobs.
    pub fn blame(&mut self, tried: &[u64], account: &str, turn: &mut Turn<'_>) {
        turn.budget.charge(self.all.len() / 8);
        let is_blamed = |member: &Member| {
            member.failures_in_row() > 0
                && !member.is_suspect()
                && member.held.is_empty()
                && member.is_among(tried)
        };
        let blamed = self.all.iter().filter(|(_, member)| is_blamed(member));
        for key in blamed.map(|(key, _)| key).collect::<Vec<usize>>() {
            self.count_against(key, account, turn);
        }
    }

    /// Whether each free worker is in `tried` and has failed so often in a row, while a healthy one is busy.
    pub fn has_only_failing_slots(&self, tried: &[u64], failures: u64) -> bool {
        let mut free = self.available.iter().take(COMPARED_MAX).map(|&key| &self.all[key]);
        self.options.breaker
            && free.all(|member| member.is_among(tried) && member.failures_in_row() >= failures.max(1))
            && self.all.iter().any(|(_, member)| member.is_healthy() && !member.is_among(tried))
    }

    fn count_against(&mut self, key: usize, account: &str, turn: &mut Turn<'_>) {
        if self.options.breaker && self.change(key, |member| member.breaker.failed(turn.clock.now)) {
            self.on_breaker_change(key, account, turn);
        }
    }

    fn close_breaker(&mut self, key: usize, account: &str, turn: &mut Turn<'_>) {
        if self.all[key].breaker == Breaker::default() {
            return;
        }
        let before = self.change(key, |member| std::mem::take(&mut member.breaker)).state();
        if let State::Open(until) = before {
            self.open_breakers.remove(&(until, key));
        }
        if before != State::Closed {
            self.on_breaker_change(key, account, turn);
        }
    }
}
