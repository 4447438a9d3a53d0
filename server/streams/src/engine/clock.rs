//! Keeps a shard's wall clock up to date, and notifies the streams when the clock steps.

use super::entry_points::Streams;
use super::state::Engine;
use crate::base::time::{Clock, SECOND, duration_text};
use crate::base::wall_clock::WallClock;
use crate::context::host::StreamId;
use crate::context::turn::Turn;
use crate::stream::clock_steps::ClockEvent;

impl Streams {
    /// The wall clock that the streams have after this reading of the system clock.
    #[doc(hidden)]
    #[inline]
    pub fn wall_clock(&self, system: Clock) -> WallClock {
        let mut clock = self.common.wall_clock;
        if clock.read(system).is_none() {
            clock.update(system, self.common.network.is_enabled, self.common.network.view.clock);
        }
        clock
    }

    /// Makes work due because the system clock was set. Idle streams must log a jump before a restart, too.
    pub fn on_clock_set(&mut self) {
        self.due = Some(0);
    }

    /// Tells the streams that the machine was suspended, so that they count this much of the next step of the
    /// system clock as time that has passed. Durations keep their length through the rest of a step.
    pub fn add_sleep(&mut self, nanos: u64) {
        self.common.wall_clock.add_sleep(nanos);
    }
}

impl Engine {
    /// Corrects the wall clock after the system clock was set or the view has changed.
    #[cold]
    pub(super) fn update_clock(&mut self, system: Clock, turn: &mut Turn<'_>) {
        let common = &mut *turn.common;
        let before = common.wall_clock;
        let has_stepped =
            common.wall_clock.update(system, common.network.is_enabled, common.network.view.clock);
        turn.clock = common.wall_clock.corrected(system);
        let (error, step) = (common.wall_clock.error(), common.wall_clock.step());
        let has_new_error = error.is_some() != before.error().is_some();
        if has_new_error && common.shard == 0 {
            log_error(error, turn);
        }
        let start = (!before.has_started()).then_some(ClockEvent::Start);
        let event = has_stepped.then_some(ClockEvent::Step).or(start);
        if event.is_none() && !has_new_error {
            return;
        }
        turn.budget.charge(self.streams.len());
        for id in self.streams.ids().collect::<Vec<StreamId>>() {
            self.update_and_wake(id, |stream| {
                stream.note_step(step);
                if let Some(event) = event {
                    stream.log_clock(event, turn);
                }
                // Consumers have set their timers for deadlines and pauses by the old time.
                if has_stepped {
                    turn.budget.charge(stream.machine.consumers.all.len());
                    stream.wake_consumers();
                }
            });
        }
    }
}

/// Logs a wrong or corrected system clock. `error` is the nanoseconds by which it is behind the majority's.
fn log_error(error: Option<i64>, turn: &mut Turn<'_>) {
    let Some(error) = error else {
        return turn.host.log(false, format_args!("this server's clock agrees with the majority's again"));
    };
    let amount = duration_text((error.unsigned_abs() + SECOND / 2) / SECOND * SECOND);
    let direction = if error > 0 { "behind" } else { "ahead of" };
    turn.host.log(
        true,
        format_args!(
            "this server's clock is {amount} {direction} the majority's; until the clock is set, the server \
             avoids leading streams and uses the majority's time for them"
        ),
    );
}
