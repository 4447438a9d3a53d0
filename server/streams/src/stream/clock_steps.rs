//! Logs steps of the wall clock, so that ages and durations stay correct on every replica.

use super::state::Stream;
use super::waiters::Waiter;
use crate::base::features::Features;
use crate::base::jumps::Jump;
use crate::base::time::SECOND;
use crate::base::wall_clock::{CLOCK_TOLERANCE, RETURN_NANOS_MAX, Step};
use crate::context::turn::Turn;
use crate::machine::ages::CLOCK_STEP_MAX;
use crate::machine::bookmarks::Doubt;
use crate::machine::command::Command;

/// A step of all clocks moves leaderships, so a node still logs it if it takes over within this time.
const TAKEOVER_NANOS: u64 = 60 * SECOND;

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
        // A full disk may have refused the jump.
        if self.machine.jumps.as_ref().is_some_and(|jumps| jumps.has_proposed())
            && self.log.has_applied(self.clock.jump_command)
        {
            self.machine.load_jumps(None);
        }
        if !self.clock.is_checked {
            self.log_clock(ClockEvent::Start, turn);
        } else if self.clock.review_at.is_some_and(|due| due <= turn.clock.now) {
            self.log_clock(ClockEvent::Step, turn);
        }
        self.clock.review_at
    }

    pub fn note_step(&mut self, step: Option<Step>) {
        self.clock.step = step.or(self.clock.step);
    }

    /// The nanoseconds that the stream has yet to log for a step. They are negative if it takes back a jump.
    fn unlogged_jump(&self, step: Step) -> Option<i64> {
        let machine = &self.machine;
        let latest_jump = machine.jumps.as_ref().map_or(0, |jumps| jumps.latest());
        if step.nanos < 0 {
            return (latest_jump > step.to.unix + CLOCK_TOLERANCE).then_some(step.nanos);
        }
        // The durations that have begun in a doubt allow for this much already.
        let lag = match machine.doubt() {
            Some(doubt) if step.undone == 0 => doubt.reached.saturating_sub(doubt.since),
            _ => step.undone,
        };
        let nanos = step.nanos.saturating_sub_unsigned(lag);
        // Another leader may have seen the step first, or only this node's monotonic clock has stood still.
        let known = latest_jump.max(machine.ages().stepped_at()).max(machine.counters.last_time);
        let is_new = known < step.to.unix.saturating_add_signed(-nanos / 2);
        (nanos > CLOCK_TOLERANCE as i64 && is_new).then_some(nanos)
    }

    /// Proposes a `Command::ClockJump` if the latest step needs one.
    fn log_jump(&mut self, turn: &Turn<'_>) {
        let network = &turn.common.network;
        let is_possible = !network.is_enabled || network.view.features.has(Features::CLOCK_JUMPS);
        let step = self.clock.step.filter(|step| turn.clock.now < step.to.now + TAKEOVER_NANOS);
        let step = step.filter(|_| is_possible && !self.machine.is_restoring);
        let Some(nanos) = step.and_then(|step| self.unlogged_jump(step)) else { return };
        // The wrong time of a cluster outlasts the runs of its nodes.
        let first = if network.is_enabled { 1 } else { self.clock.first_of_run };
        let unix = turn.clock.unix;
        self.clock.jump_command =
            self.log.propose(unix, &Command::ClockJump { first, nanos }, Waiter::Nobody);
        if nanos > 0 {
            // Every message that is applied before the command was stored by the earlier clock.
            self.machine.load_jumps(Some(Jump { first, last: u64::MAX, nanos: nanos as u64, to: unix }));
        } else {
            self.clock.step = None;
        }
        self.machine.consumers.change_all(|consumer| consumer.follow_jump(nanos, turn.clock));
        if self.publishing.is_some() {
            self.restart_schedules();
        }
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
        if event == ClockEvent::Start {
            self.machine.load_jumps(None);
        }
        self.log_jump(turn);
        let machine = &self.machine;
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
