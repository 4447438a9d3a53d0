//! Logs steps of the wall clock, so that message ages stay correct on every replica.

use super::state::Stream;
use super::waiters::Waiter;
use crate::base::wall_clock::{CLOCK_TOLERANCE, RETURN_NANOS_MAX};
use crate::context::turn::Turn;
use crate::machine::ages::{CLOCK_STEP_MAX, Doubt};
use crate::machine::command::Command;

/// The reason for which a stream checks the clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClockEvent {
    /// This node starts to serve the stream. The clock may have stepped since the last command.
    Start,
    /// The time has stepped, or a doubt about it has begun or ended.
    Step,
}

impl Stream {
    /// Handles a missed event, and ends a doubt that has timed out. Returns when to check again.
    pub(super) fn review_clock(&mut self, turn: &Turn<'_>) -> Option<u64> {
        if !self.clock.is_checked {
            self.log_clock(ClockEvent::Start, turn);
        } else if self.clock.review_at.is_some_and(|due| due <= turn.clock.now) {
            self.log_clock(ClockEvent::Step, turn);
        }
        self.clock.review_at
    }

    /// Proposes a `Command::Clock` if the stream needs one. It must precede all commands with the new time.
    pub fn log_clock(&mut self, event: ClockEvent, turn: &Turn<'_>) {
        let machine = &self.machine;
        self.clock.is_checked = self.is_serving()
            && machine.counters.index > 0
            && !machine.is_deleted
            && !self.is_read_only
            && turn.common.network.is_loaded();
        self.clock.review_at = None;
        if !self.clock.is_checked {
            return;
        }
        let unix = turn.clock.unix;
        let open_doubt = machine.doubt();
        if event == ClockEvent::Start || open_doubt.is_none() {
            self.clock.has_seen_step = event == ClockEvent::Step;
        }
        // After a restart, a clock that has passed its earlier time may have been corrected or may just have
        // kept running.
        let may_return = |doubt: &Doubt| {
            let is_recent = doubt.reached > 0 && unix < doubt.since.saturating_add(RETURN_NANOS_MAX);
            doubt.reached > unix.saturating_add(CLOCK_TOLERANCE) || is_recent && !self.clock.has_seen_step
        };
        // The latest time that the clock is known to have reached before a step back.
        let reached = [
            turn.common.wall_clock.doubt(turn.clock.now),
            open_doubt.filter(may_return).map(|doubt| doubt.reached),
            Some(machine.counters.last_time).filter(|&time| time > unix.saturating_add(CLOCK_STEP_MAX)),
        ];
        let reached = reached.into_iter().flatten().max();
        self.clock.review_at = reached.filter(|&time| time > 0).map(|time| {
            turn.clock
                .now
                .saturating_add(time.saturating_sub(unix).max(RETURN_NANOS_MAX))
                .saturating_add(CLOCK_STEP_MAX)
        });
        // Each command delays expiry by the time since the last message. Once a doubt has lasted a day,
        // restarts therefore log no further command.
        let is_lasting = |doubt: Doubt| {
            reached.is_some() && machine.ages().stepped_at() > doubt.since.saturating_add(RETURN_NANOS_MAX)
        };
        let is_needed = match open_doubt {
            Some(doubt) => event == ClockEvent::Step || !is_lasting(doubt),
            None => {
                let may_be_stale = event == ClockEvent::Step || !machine.has_logged_clock();
                reached.is_some() || self.clock.has_doubt || may_be_stale && machine.has_stepped_messages()
            }
        };
        if is_needed {
            self.clock.has_doubt = reached.is_some();
            self.log.propose(unix, &Command::Clock { reached }, Waiter::Nobody);
        }
        if self.publishing.is_some() && (is_needed || event == ClockEvent::Step) {
            self.restart_schedules();
        }
    }
}
