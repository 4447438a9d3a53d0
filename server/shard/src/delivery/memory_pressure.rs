//! Memory pressure levels. First, publishers to large outboxes are throttled. Then lanes are shed from the
//! lowest priority up, and restored with hysteresis.

use crate::base::lanes::{LANES, Lane};

/// Memory use at which publishers are throttled.
const TIGHT_PERCENT: usize = 50;
/// Memory use at which the first lane is shed, and the increase for each further lane.
const FIRST_PERCENT: usize = 80;
const STEP_PERCENT: usize = 5;
/// Memory use from which subscribers that keep up also lose messages.
const ALMOST_PERCENT: usize = 95;
/// A level ends this far below the point at which it began.
const BACK_PERCENT: usize = 20;

const _: () = assert!(FIRST_PERCENT + STEP_PERCENT * (LANES - 1) <= 100, "all lanes are shed by 100 %");
const _: () = assert!(STEP_PERCENT < BACK_PERCENT && BACK_PERCENT < TIGHT_PERCENT);
const _: () = assert!(TIGHT_PERCENT < FIRST_PERCENT, "throttling precedes shedding");

#[derive(Debug)]
pub struct MemoryPressure {
    bytes_max: usize,
    /// Memory use at the last update.
    bytes: usize,
    /// 0 is no pressure and 1 is throttling. Each further stage sheds a lane.
    rung: usize,
    /// The bounds of the current stage.
    lower: usize,
    upper: usize,
    span: usize,
}

impl MemoryPressure {
    pub fn new(bytes_max: usize) -> MemoryPressure {
        let mut emergency = MemoryPressure { bytes_max, bytes: 0, rung: 0, lower: 0, upper: 0, span: 0 };
        emergency.bound();
        emergency
    }

    pub fn limit(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
        self.bound();
    }

    /// The number of lanes that are shed.
    pub fn level(&self) -> usize {
        self.rung.saturating_sub(1)
    }

    /// Whether publishers to large outboxes are throttled.
    pub fn is_tight(&self) -> bool {
        self.rung > 0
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
    pub fn turns_at(&mut self, bytes: usize) -> bool {
        self.bytes = bytes;
        // One comparison suffices, because the subtraction wraps below the lower bound.
        bytes.wrapping_sub(self.lower) >= self.span
    }

    /// Moves to the stage for this memory use.
    #[cold]
    pub fn turn(&mut self, bytes: usize) {
        while bytes >= self.upper {
            self.rung += 1;
            self.bound();
        }
        while bytes < self.lower {
            debug_assert!(self.rung > 0, "stage out of range");
            self.rung -= 1;
            self.bound();
        }
        debug_assert!(!self.turns_at(bytes), "the stage is stable");
    }

    fn bound(&mut self) {
        assert!(self.level() <= LANES, "stage out of range");
        let from = |rung: usize| {
            let percent = if rung == 1 { TIGHT_PERCENT } else { FIRST_PERCENT + STEP_PERCENT * (rung - 2) };
            (self.bytes_max / 100 * percent, self.bytes_max / 100 * (percent - BACK_PERCENT))
        };
        self.upper = if self.level() == LANES { usize::MAX } else { from(self.rung + 1).0 };
        self.lower = if self.rung == 0 { 0 } else { from(self.rung).1 };
        assert!(self.lower <= self.upper, "inverted bounds");
        self.span = self.upper - self.lower;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_tight_before_anything_is_shed_and_for_as_long() {
        let mut emergency = MemoryPressure::new(1000);
        for (bytes, tight) in [(499, false), (500, true), (300, true), (299, false), (800, true), (599, true)]
        {
            if emergency.turns_at(bytes) {
                emergency.turn(bytes);
            }
            assert_eq!(emergency.is_tight(), tight, "at {bytes}");
        }
        assert_eq!(emergency.level(), 0);
    }

    #[test]
    fn lanes_are_shed_by_importance_and_come_back_late() {
        let mut emergency = MemoryPressure::new(1000);
        let shed =
            |emergency: &MemoryPressure| Lane::ALL.into_iter().filter(|&lane| emergency.sheds(lane)).count();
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
            if emergency.turns_at(bytes) {
                emergency.turn(bytes);
            }
            assert_eq!((emergency.level(), shed(&emergency)), (lanes, lanes), "at {bytes}");
        }
        emergency.turn(800);
        assert!(emergency.sheds(Lane::Background) && !emergency.sheds(Lane::Low));
        emergency.limit(10_000);
        assert!(emergency.turns_at(800), "the limit was raised");
    }
}
