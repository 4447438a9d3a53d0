//! Memory pressure levels. First, publishers to large outboxes are throttled. Then lanes are shed from the
//! lowest priority up, and restored with hysteresis.

use crate::base::lanes::{LANES, Lane};

/// Memory use at which publishers are throttled.
const THROTTLE_PERCENT: usize = 50;
/// Memory use at which the first lane is shed, and the increase for each further lane.
const FIRST_PERCENT: usize = 80;
const STEP_PERCENT: usize = 5;
/// Memory use from which subscribers that keep up also lose messages.
const ALMOST_PERCENT: usize = 95;
/// A level ends this far below the point at which it began.
const HYSTERESIS_PERCENT: usize = 20;

const _: () = assert!(FIRST_PERCENT + STEP_PERCENT * (LANES - 1) <= 100, "all lanes are shed by 100 %");
const _: () = assert!(STEP_PERCENT < HYSTERESIS_PERCENT && HYSTERESIS_PERCENT < THROTTLE_PERCENT);
const _: () = assert!(THROTTLE_PERCENT < FIRST_PERCENT, "throttling precedes shedding");

#[derive(Debug, Default)]
pub struct MemoryPressure {
    /// The shard's memory, its share of what streams use, and the rest, which is for clients.
    limit: usize,
    streams_bytes: usize,
    bytes_max: usize,
    /// Memory use at the last update.
    bytes: usize,
    /// 0 is no pressure and 1 is throttling. Each further stage sheds a lane.
    stage: usize,
    /// The bounds of the current stage.
    lower: usize,
    upper: usize,
    span: usize,
}

impl MemoryPressure {
    pub fn new(bytes_max: usize) -> MemoryPressure {
        let mut pressure = MemoryPressure::default();
        pressure.limit(bytes_max);
        pressure
    }

    pub fn limit(&mut self, bytes_max: usize) {
        self.limit = bytes_max;
        self.leave_to_streams(self.streams_bytes);
    }

    /// Lowers the limit by memory that streams use. Shedding cannot free that, so it causes no pressure.
    pub fn leave_to_streams(&mut self, bytes: usize) {
        (self.streams_bytes, self.bytes_max) = (bytes, self.limit - bytes.min(self.limit / 4 * 3));
        self.bound();
    }

    /// The number of lanes that are shed.
    pub fn level(&self) -> usize {
        self.stage.saturating_sub(1)
    }

    /// Whether publishers to large outboxes are throttled.
    pub fn is_throttling(&self) -> bool {
        self.stage > 0
    }

    /// Whether all lanes are shed.
    #[inline]
    pub fn is_full(&self) -> bool {
        self.level() == LANES
    }

    /// Whether the memory limit is reached.
    pub fn is_over(&self) -> bool {
        self.bytes >= self.bytes_max
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    pub fn sheds(&self, lane: Lane) -> bool {
        lane as usize + self.level() >= LANES
    }

    /// Whether a lane is shed for one connection. Lagging subscribers lose the busy normal lane at once, so
    /// that the others lose nothing until memory is almost full.
    pub fn sheds_of(&self, lane: Lane, keeps_up: bool) -> bool {
        if keeps_up {
            self.sheds(lane) && self.bytes >= self.bytes_max / 100 * ALMOST_PERCENT
        } else {
            self.sheds(lane) || self.level() > 0 && lane as usize >= Lane::Normal as usize
        }
    }

    /// Records memory use. Returns whether the stage must change.
    #[inline]
    pub fn needs_change(&mut self, bytes: usize) -> bool {
        self.bytes = bytes;
        // One comparison suffices, because the subtraction wraps below the lower bound.
        bytes.wrapping_sub(self.lower) >= self.span
    }

    /// Moves to the stage for this memory use.
    #[cold]
    pub fn turn(&mut self, bytes: usize) {
        while bytes >= self.upper {
            self.stage += 1;
            self.bound();
        }
        while bytes < self.lower {
            debug_assert!(self.stage > 0, "stage out of range");
            self.stage -= 1;
            self.bound();
        }
        debug_assert!(!self.needs_change(bytes), "the stage is stable");
    }

    fn bound(&mut self) {
        assert!(self.level() <= LANES, "stage out of range");
        let from = |stage: usize| {
            let percent =
                if stage == 1 { THROTTLE_PERCENT } else { FIRST_PERCENT + STEP_PERCENT * (stage - 2) };
            (self.bytes_max / 100 * percent, self.bytes_max / 100 * (percent - HYSTERESIS_PERCENT))
        };
        self.upper = if self.level() == LANES { usize::MAX } else { from(self.stage + 1).0 };
        self.lower = if self.stage == 0 { 0 } else { from(self.stage).1 };
        assert!(self.lower <= self.upper, "inverted bounds");
        self.span = self.upper - self.lower;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_starts_before_shedding_and_outlasts_it() {
        let mut pressure = MemoryPressure::new(1000);
        for (bytes, tight) in [(499, false), (500, true), (300, true), (299, false), (800, true), (599, true)]
        {
            if pressure.needs_change(bytes) {
                pressure.turn(bytes);
            }
            assert_eq!(pressure.is_throttling(), tight, "at {bytes}");
        }
        assert_eq!(pressure.level(), 0);
    }

    #[test]
    fn lanes_are_shed_by_importance_and_come_back_late() {
        let mut pressure = MemoryPressure::new(1000);
        let shed =
            |pressure: &MemoryPressure| Lane::ALL.into_iter().filter(|&lane| pressure.sheds(lane)).count();
        for (bytes, lanes) in [
            (799, 0),
            (800, 1),
            (849, 1),
            (700, 1),
            (850, 2),
            (700, 2),
            (649, 1),
            (599, 0),
            (790, 0),
            (1000, 5),
            (5000, 5),
            (781, 4),
            (0, 0),
        ] {
            if pressure.needs_change(bytes) {
                pressure.turn(bytes);
            }
            assert_eq!((pressure.level(), shed(&pressure)), (lanes, lanes), "at {bytes}");
        }
        pressure.turn(800);
        assert!(pressure.sheds(Lane::Background) && !pressure.sheds(Lane::Low));
        pressure.limit(10_000);
        assert!(pressure.needs_change(800), "the limit was raised");
    }
}
