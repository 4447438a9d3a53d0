//! The wall clock that a shard's streams use to timestamp and expire messages.
//!
//! A clock is described by its *epoch*: the Unix time in nanoseconds at which the monotonic clock was zero.
//! The epoch changes only when the clock is set. A standalone server uses the system clock. A node of a
//! cluster uses it only while it is close to the majority's.

use super::time::{Clock, DAY, SECOND};
use serde::{Deserialize, Serialize};

/// Clocks that differ by no more than this agree, and a smaller change of the time is not a step.
pub const CLOCK_TOLERANCE: u64 = 5 * SECOND;
/// A smaller change of an epoch is drift or an error of measurement.
pub const EPOCH_NOISE: u64 = SECOND;
/// A clock that has stepped back is expected to return to its earlier epoch within this time. After that, the
/// new time counts as correct.
pub const RETURN_NANOS_MAX: u64 = DAY;

/// The result of comparing a node's clock with those of the other nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Agreement {
    pub epoch: i64,
    /// No majority agrees. `epoch` is then a fallback, which other nodes must not adopt.
    pub is_disputed: bool,
    /// The nanoseconds by which the fallback may be behind.
    pub spread: u64,
    /// The epoch of this node's system clock when a majority last agreed.
    pub checked_epoch: Option<i64>,
}

impl Agreement {
    pub fn on(epoch: i64) -> Agreement {
        Agreement { epoch, is_disputed: false, spread: 0, checked_epoch: None }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock {
    /// `None` before the first reading.
    system_epoch: Option<i64>,
    /// Nanoseconds that are added to the system time.
    correction: i64,
    /// This node has not been able to compare its clock with a majority's.
    is_unknown: bool,
    /// The time may be behind, which only a comparison with other nodes can show.
    is_unconfirmed: bool,
    /// The system clock differs from the majority's.
    is_wrong: bool,
    /// The time is a fallback, because no majority agrees.
    is_disputed: bool,
    /// See [`WallClock::jumped_at`].
    jumped_at: Option<u64>,
    step_back: Option<StepBack>,
    /// The monotonic time of the last forward step.
    stepped_forward_at: Option<u64>,
    /// The epoch before that step, if the time was known.
    epoch_before_step: Option<i64>,
    /// The time for which the machine was suspended, until the epoch has advanced by it.
    slept: u64,
    /// See [`WallClock::step`].
    step: Option<Step>,
}

/// A step of the time that is not explained by time that has passed.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// Negative for a step back.
    pub nanos: i64,
    /// The part that undoes a step back which this process has seen.
    pub undone: u64,
    /// The clock after the step.
    pub to: Clock,
}

/// A backward step of the clock that may still be reversed.
#[derive(Clone, Copy, Debug)]
struct StepBack {
    /// The highest epoch before the step.
    epoch: i64,
    /// The monotonic time until which the clock may return to `epoch`.
    until: u64,
}

fn epoch_of(clock: Clock) -> i64 {
    clock.unix.wrapping_sub(clock.now) as i64
}

/// Whether the first epoch is earlier than the second by more than the tolerance.
fn is_behind(epoch: i64, other: i64) -> bool {
    epoch < other.saturating_sub_unsigned(CLOCK_TOLERANCE)
}

impl WallClock {
    /// Corrects a reading of the system clock. Returns `None` before the first [`WallClock::update`], and if
    /// the clock has been set since the last one.
    #[inline]
    pub fn read(&self, system: Clock) -> Option<Clock> {
        let is_unchanged = epoch_of(system).abs_diff(self.system_epoch?) <= EPOCH_NOISE;
        is_unchanged.then(|| self.corrected(system))
    }

    pub fn corrected(&self, system: Clock) -> Clock {
        Clock { now: system.now, unix: system.unix.saturating_add_signed(self.correction) }
    }

    /// Reverses [`WallClock::corrected`].
    pub fn uncorrected(&self, clock: Clock) -> Clock {
        Clock { now: clock.now, unix: clock.unix.saturating_add_signed(self.correction.saturating_neg()) }
    }

    /// Records a new reading or a new agreement. Returns whether the time has stepped, or has become or
    /// ceased to be unknown or unconfirmed.
    pub fn update(&mut self, system: Clock, is_clustered: bool, agreement: Option<Agreement>) -> bool {
        let before = *self;
        let system_epoch = match self.system_epoch {
            Some(epoch) if self.read(system).is_some() => epoch,
            _ => epoch_of(system),
        };
        let differing = agreement.filter(|agreed| agreed.epoch.abs_diff(system_epoch) > CLOCK_TOLERANCE);
        self.system_epoch = Some(system_epoch);
        self.correction = differing.map_or(0, |agreed| agreed.epoch.saturating_sub(system_epoch));
        self.is_wrong = differing.is_some_and(|agreed| !agreed.is_disputed);
        self.is_disputed = agreement.is_some_and(|agreed| agreed.is_disputed);
        self.is_unknown = is_clustered && agreement.is_none();
        // A system clock that jumps ahead is right if the monotonic clock stood still in a suspended machine.
        let may_have_slept = |agreed: Agreement| {
            is_behind(agreed.epoch, system_epoch)
                && agreed.checked_epoch.is_none_or(|checked| checked.abs_diff(system_epoch) > EPOCH_NOISE)
        };
        self.is_unconfirmed =
            self.is_unknown || agreement.is_some_and(|agreed| agreed.is_disputed || may_have_slept(agreed));

        self.step = None;
        self.slept = if self.correction == 0 { 0 } else { before.slept };
        let (Some(old), Some(new)) = (before.epoch(), self.epoch()) else { return false };
        let to = self.corrected(system);
        self.step_back.take_if(|step| !is_behind(new, step.epoch) || step.until <= system.now);
        if is_behind(new, old) && !before.is_unknown {
            let highest = self.step_back.map_or(old, |step| step.epoch.max(old));
            let until = system.now.saturating_add(RETURN_NANOS_MAX);
            self.step_back = Some(StepBack { epoch: highest, until });
            self.step = (!self.is_disputed).then_some(Step { nanos: new.saturating_sub(old), undone: 0, to });
        }
        if is_behind(old, new) {
            self.stepped_forward_at = Some(system.now);
            self.epoch_before_step = (!before.is_unknown).then_some(old);
            let is_return = before.step_back.is_some_and(|step| !is_behind(step.epoch, new));
            if !(before.is_unknown || before.is_disputed || is_return) {
                self.jumped_at = Some(system.now);
                let nanos = new.abs_diff(old).saturating_sub(before.slept) as i64;
                let open = before.step_back.filter(|step| system.now < step.until);
                self.step = Some(Step { nanos, undone: open.map_or(0, |step| step.epoch.abs_diff(old)), to });
            }
            self.slept = self.slept.saturating_sub(new.abs_diff(old));
        }
        let has_stepped = new.abs_diff(old) > CLOCK_TOLERANCE;
        has_stepped || self.is_unknown != before.is_unknown || self.is_unconfirmed != before.is_unconfirmed
    }

    /// Records that the monotonic clock has stood still in a suspended machine. Call this before the update.
    pub(crate) fn add_sleep(&mut self, nanos: u64) {
        self.slept = self.slept.saturating_add(nanos);
    }

    /// The step that the last update has found, unless it only begins or ends a doubt.
    pub(crate) fn step(&self) -> Option<Step> {
        self.step
    }

    fn epoch(&self) -> Option<i64> {
        self.system_epoch.map(|epoch| epoch.saturating_add(self.correction))
    }

    /// The monotonic time of the last forward step that has skipped time. A step that ends a dispute or
    /// undoes a step back only reveals time that has passed.
    pub(crate) fn jumped_at(&self) -> Option<u64> {
        self.jumped_at
    }

    pub fn stepped_forward_at(&self) -> Option<u64> {
        self.stepped_forward_at
    }

    /// The epoch before the last forward step, if a node may have read this Unix time before that step.
    pub fn earlier_epoch_of(&self, unix: u64) -> Option<i64> {
        let latest = self.stepped_forward_at? + 2 * CLOCK_TOLERANCE;
        self.epoch_before_step.filter(|&epoch| unix <= latest.saturating_add_signed(epoch))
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

    /// Returns the nanoseconds by which the system clock is behind the majority's, or `None` unless they
    /// differ.
    pub fn error(&self) -> Option<i64> {
        self.is_wrong.then_some(self.correction)
    }

    /// Returns `None` unless the time may be behind. Otherwise returns the Unix time that the clock would
    /// show without its backward steps, or 0 if it has not stepped back.
    pub fn doubt(&self, now: u64) -> Option<u64> {
        match self.step_back {
            Some(step) if now < step.until => Some(now.saturating_add_signed(step.epoch)),
            _ => self.is_unconfirmed.then_some(0),
        }
    }
}
