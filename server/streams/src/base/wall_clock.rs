//! The time by which a shard's streams stamp and expire messages.
//!
//! A clock is described by its *epoch*: the Unix time at which the monotonic clock was zero. The epoch
//! changes only when the clock is set. A standalone server uses the system clock. A node of a cluster uses it
//! only while it is close to the majority's.

use super::time::{Clock, DAY, SECOND};
use serde::{Deserialize, Serialize};

/// Clocks that differ by no more than this agree, and a smaller change of the time is not a step.
pub const CLOCK_TOLERANCE: u64 = 5 * SECOND;
/// A smaller change of an epoch is drift or an error of measurement.
pub const EPOCH_NOISE: u64 = SECOND;
/// A clock that has stepped back is expected to return within this time. Then it counts as right.
pub const RETURN_NANOS_MAX: u64 = DAY;

/// What a node has learned about the time from the other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Agreement {
    pub epoch: i64,
    /// No majority agrees. `epoch` is then a fallback, which other nodes must not adopt.
    pub is_disputed: bool,
    /// The epoch of this node's system clock when a majority last agreed.
    pub checked_epoch: Option<i64>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock {
    /// `None` before the first reading.
    system_epoch: Option<i64>,
    /// Nanoseconds that are added to the system time.
    correction: i64,
    /// This node has not been able to compare its clock with a majority's.
    is_unknown: bool,
    /// The time may be behind, and only a comparison with other nodes can tell.
    is_unconfirmed: bool,
    /// The system clock differs from the majority's.
    is_wrong: bool,
    /// The epoch before a step back, and the monotonic time until which the clock may return to it.
    before_step: Option<(i64, u64)>,
}

fn epoch_of(clock: Clock) -> i64 {
    clock.unix.wrapping_sub(clock.now) as i64
}

/// Whether the first epoch is earlier than the second by more than the tolerance.
fn is_behind(epoch: i64, other: i64) -> bool {
    epoch < other.saturating_sub_unsigned(CLOCK_TOLERANCE)
}

impl WallClock {
    /// Corrects a reading of the system clock. Returns `None` if the clock was set, which needs an update.
    #[inline]
    pub fn read(&self, system: Clock) -> Option<Clock> {
        let is_unchanged = epoch_of(system).abs_diff(self.system_epoch?) <= EPOCH_NOISE;
        is_unchanged.then(|| self.corrected(system))
    }

    pub fn corrected(&self, system: Clock) -> Clock {
        Clock { now: system.now, unix: system.unix.saturating_add_signed(self.correction) }
    }

    /// The system clock's reading that gave this corrected one.
    pub fn uncorrected(&self, clock: Clock) -> Clock {
        Clock { now: clock.now, unix: clock.unix.saturating_add_signed(self.correction.saturating_neg()) }
    }

    /// Takes a new reading or a new agreement. Returns whether the time has stepped, or a doubt about it has
    /// begun or ended.
    pub fn update(&mut self, system: Clock, is_clustered: bool, agreement: Option<Agreement>) -> bool {
        let before = *self;
        let own = match self.system_epoch {
            Some(epoch) if self.read(system).is_some() => epoch,
            _ => epoch_of(system),
        };
        let differing = agreement.filter(|agreed| agreed.epoch.abs_diff(own) > CLOCK_TOLERANCE);
        self.system_epoch = Some(own);
        self.correction = differing.map_or(0, |agreed| agreed.epoch.saturating_sub(own));
        self.is_wrong = differing.is_some_and(|agreed| !agreed.is_disputed);
        self.is_unknown = is_clustered && agreement.is_none();
        // A system clock that jumps ahead is right if the monotonic clock stood still in a suspended machine.
        let may_have_slept = |agreed: Agreement| {
            is_behind(agreed.epoch, own)
                && agreed.checked_epoch.is_none_or(|checked| checked.abs_diff(own) > EPOCH_NOISE)
        };
        self.is_unconfirmed =
            self.is_unknown || agreement.is_some_and(|agreed| agreed.is_disputed || may_have_slept(agreed));

        let (Some(old), Some(new)) = (before.epoch(), self.epoch()) else { return false };
        self.before_step.take_if(|(epoch, until)| !is_behind(new, *epoch) || *until <= system.now);
        if is_behind(new, old) && !before.is_unknown {
            let highest = self.before_step.map_or(old, |(epoch, _)| epoch.max(old));
            self.before_step = Some((highest, system.now.saturating_add(RETURN_NANOS_MAX)));
        }
        new.abs_diff(old) > CLOCK_TOLERANCE
            || (self.is_unknown, self.is_unconfirmed) != (before.is_unknown, before.is_unconfirmed)
    }

    fn epoch(&self) -> Option<i64> {
        self.system_epoch.map(|epoch| epoch.saturating_add(self.correction))
    }

    pub fn has_started(&self) -> bool {
        self.system_epoch.is_some()
    }

    pub fn system_epoch(&self) -> i64 {
        self.system_epoch.unwrap_or(0)
    }

    /// Whether the time could be ahead by any amount. Nothing expires or fires then.
    pub fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// If the system clock differs from the majority's: the nanoseconds by which it is behind.
    pub fn error(&self) -> Option<i64> {
        self.is_wrong.then_some(self.correction)
    }

    /// If the time may be behind: the Unix time that it would be without its steps back, or else 0.
    pub fn doubt(&self, now: u64) -> Option<u64> {
        let before_step = self.before_step.filter(|&(_, until)| now < until);
        before_step.map(|(epoch, _)| now.saturating_add_signed(epoch)).or(self.is_unconfirmed.then_some(0))
    }
}
