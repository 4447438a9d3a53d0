//! Measures deadlines and waits that begin while the clock may be behind.
//!
//! A step back may be a fault or the repair of one. Such a duration therefore gets two ends: one by the clock
//! as it is, and one by the *later clock*. Times are Unix times, and all numbers are nanoseconds.

use serde::{Deserialize, Serialize};

use super::site::Site;
use crate::base::wall_clock::{CLOCK_TOLERANCE, RETURN_NANOS_MAX};

/// The end of a duration by the later clock. It is stored as JSON.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LaterClock {
    /// Once the time has reached this, that clock may have been the right one, and `until` applies.
    pub since: u64,
    pub until: u64,
    /// The clock had stepped back. Otherwise the clocks of the nodes disagreed.
    #[serde(default)]
    pub has_stepped: bool,
}

/// A caller's deadline by a clock that had stepped back. It is stored as JSON. The job has the later
/// deadline, because queues and workers cannot tell a correction from the passing of time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct EarlyDeadline {
    pub due: u64,
    pub later_clock: LaterClock,
}

impl LaterClock {
    /// Moves the earlier end of the duration as far as the clock has caught up. `behind` is
    /// [`open_step_back`].
    pub fn postpone(self, end: u64, unix: u64, behind: u64) -> u64 {
        if unix.saturating_add(behind) < self.since {
            end
        } else {
            end.max(self.until.saturating_sub(behind))
        }
    }
}

/// The part of the backward steps that is not undone, as far as this process has seen them.
pub fn open_step_back(site: &Site<'_, '_>) -> u64 {
    let clock = site.turn.clock;
    site.turn.common.wall_clock.doubt(clock.now).map_or(0, |time| time.saturating_sub(clock.unix))
}

/// Bounds on how far the later clock is ahead.
#[derive(Clone, Copy, Debug)]
pub struct Lag {
    least: u64,
    pub most: u64,
    has_stepped: bool,
}

impl Lag {
    /// The lag after a step back that may still be undone.
    pub fn of_step(site: &Site<'_, '_>) -> Option<Lag> {
        let seen = open_step_back(site);
        if seen > 0 {
            return Some(Lag { least: seen, most: seen, has_stepped: true });
        }
        // After a restart only the stream knows of the step. It has logged the time that the clock had
        // reached, at some point between the start of the doubt and its latest check of the clock.
        let unix = site.turn.clock.unix;
        let doubt = site.machine.doubt().filter(|doubt| {
            doubt.reached > unix.saturating_add(CLOCK_TOLERANCE)
                && unix < doubt.since.saturating_add(RETURN_NANOS_MAX)
        })?;
        Some(Lag {
            least: doubt.reached.saturating_sub(site.machine.ages().stepped_at()),
            most: doubt.reached.saturating_sub(doubt.since),
            has_stepped: true,
        })
    }

    /// The lag while the clocks of the nodes disagree, or else after a step back.
    pub fn of(site: &Site<'_, '_>) -> Option<Lag> {
        match site.turn.clock_spread() {
            0 => Lag::of_step(site),
            spread => Some(Lag { least: spread, most: spread, has_stepped: false }),
        }
    }

    /// Describes a duration that begins at `unix`, and ends at `until` by the later clock.
    pub fn later_clock(self, unix: u64, until: u64) -> LaterClock {
        let since = unix.saturating_add(self.least).saturating_sub(CLOCK_TOLERANCE);
        LaterClock { since, until, has_stepped: self.has_stepped }
    }
}
