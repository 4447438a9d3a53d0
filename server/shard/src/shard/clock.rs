//! Keeps the shard's Unix time, which every expiry and deadline uses. With clustered streams it is the
//! majority's time, and otherwise that of the system clock.

use super::{Shard, ShardState};
use crate::base::ids::Nanos;
use crate::event::turn::Turn;
use crate::monitoring::incidents::{Incident, Severity};
use ringbolt_streams::{Clock, duration_text};

const SECOND: u64 = 1_000_000_000;
/// A smaller change of a clock is not a step.
const STEP_NANOS_MIN: u64 = 5 * SECOND;

impl Shard {
    /// The Unix time that decides on expiries and deadlines.
    #[doc(hidden)]
    pub fn agreed_unix_nanos(&self, now: Nanos) -> u64 {
        self.state.bus.identity.unix_epoch_nanos + now.0
    }

    /// Tells the streams that the machine was suspended. Call this before [`crate::Event::ClockSet`].
    #[doc(hidden)]
    pub fn add_sleep(&mut self, nanos: u64) {
        if let Some(bridge) = &mut self.state.streams {
            bridge.streams.add_sleep(nanos);
        }
    }
}

impl ShardState {
    #[cold]
    #[inline(never)]
    pub(super) fn on_clock_set(&mut self, system_epoch: u64, turn: &mut Turn<'_>) {
        let before = self.bus.sinks.delivery.system_epoch_nanos();
        let step = system_epoch.abs_diff(before);
        if step >= STEP_NANOS_MIN && self.bus.sinks.own == 0 {
            let direction = if system_epoch > before { "forward" } else { "back" };
            let amount = duration_text((step + SECOND / 2) / SECOND * SECOND);
            let words = format!("The system clock has stepped {direction} by {amount}");
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Warning, words });
        }
        if let Some(bridge) = self.streams.as_mut().filter(|_| step >= STEP_NANOS_MIN) {
            bridge.streams.on_clock_set();
        }
        self.update_time(system_epoch, turn);
    }

    /// Adopts the time of the streams, or without them that of the system clock.
    pub(super) fn update_time(&mut self, system_epoch: u64, turn: &mut Turn<'_>) {
        let now = turn.now.0;
        let system = Clock { now, unix: system_epoch + now };
        let clock = self.streams.as_ref().map(|bridge| bridge.streams.wall_clock(system)).unwrap_or_default();
        let unix = clock.corrected(system).unix;
        let epoch = unix.saturating_sub(now);
        let before = std::mem::replace(&mut self.bus.identity.unix_epoch_nanos, epoch);
        let delivery = &mut self.bus.sinks.delivery;
        delivery.unix_epoch_nanos = epoch;
        delivery.clock.correction = epoch.wrapping_sub(system_epoch) as i64;
        delivery.clock.is_unknown = clock.is_unknown();
        delivery.clock.lag_max = match clock.doubt(now) {
            None => 0,
            Some(0) => u64::MAX,
            Some(reached) => reached.saturating_sub(unix),
        };
        if epoch >= before + STEP_NANOS_MIN {
            delivery.clock.stepped_at = Some(turn.now);
            turn.charge(self.bus.mqtt.wake_all());
        }
    }
}
