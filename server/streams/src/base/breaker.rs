//! A circuit breaker per member, which suspends deliveries after failures and then probes.

/// Consecutive failures that open the breaker.
pub const FAILURES_TO_OPEN: u8 = 3;
/// Consecutive successes that close the breaker.
pub const SUCCESSES_TO_CLOSE: u8 = 5;
/// The window for the error rate, and the failures within it that open the breaker.
const WINDOW: u32 = 20;
const WINDOW_FAILURES_TO_OPEN: u32 = 10;
/// The initial open time, and its limit after doubling.
const OPEN_NANOS: u64 = 1_000_000_000;
const OPEN_NANOS_MAX: u64 = 30_000_000_000;

const _: () = assert!(WINDOW < u32::BITS, "the window must fit a word");
const _: () =
    assert!(WINDOW_FAILURES_TO_OPEN <= WINDOW && FAILURES_TO_OPEN as u32 <= WINDOW_FAILURES_TO_OPEN);
const _: () = assert!(OPEN_NANOS <= OPEN_NANOS_MAX);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum State {
    /// Messages go to the member.
    #[default]
    Closed,
    /// No deliveries until this monotonic time, in nanoseconds.
    Open(u64),
    /// One probe delivery at a time.
    HalfOpen,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            State::Closed => "closed",
            State::Open(_) => "open",
            State::HalfOpen => "half-open",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Breaker {
    state: State,
    failures_in_row: u8,
    successes_in_row: u8,
    /// Recent results, newest in the lowest bit. A set bit is a failure.
    outcomes: u32,
    outcomes_seen: u32,
    /// Openings since the breaker last closed.
    openings: u32,
}

impl Breaker {
    pub fn state(&self) -> State {
        self.state
    }

    /// The in-flight limit in the current state.
    pub fn admits(&self, in_flight_max: u32) -> u32 {
        match self.state {
            State::Closed => in_flight_max,
            State::HalfOpen => 1,
            State::Open(_) => 0,
        }
    }

    /// A delivery was acknowledged. Returns whether the state changed.
    pub fn succeeded(&mut self) -> bool {
        self.note(false);
        self.failures_in_row = 0;
        self.successes_in_row = self.successes_in_row.saturating_add(1);
        let closes = self.state == State::HalfOpen && self.successes_in_row >= SUCCESSES_TO_CLOSE;
        if closes {
            *self = Breaker::default();
        }
        closes
    }

    /// A delivery failed. Returns whether the state changed.
    pub fn failed(&mut self, now: u64) -> bool {
        self.note(true);
        self.successes_in_row = 0;
        self.failures_in_row = self.failures_in_row.saturating_add(1);
        let opens = match self.state {
            State::Closed => {
                let failures = (self.outcomes & ((1 << WINDOW) - 1)).count_ones();
                let often = self.outcomes_seen >= WINDOW && failures >= WINDOW_FAILURES_TO_OPEN;
                self.failures_in_row >= FAILURES_TO_OPEN || often
            }
            State::HalfOpen => true,
            // The delivery was already in flight when the breaker opened.
            State::Open(_) => false,
        };
        debug_assert!(self.state != State::Closed || self.openings == 0, "opening count");
        if opens {
            let nanos = OPEN_NANOS.saturating_mul(1 << self.openings.min(16)).min(OPEN_NANOS_MAX);
            self.openings += 1;
            self.state = State::Open(now + nanos);
        }
        opens
    }

    /// Moves from open to half-open when due. Returns whether the state changed.
    pub fn tick(&mut self, now: u64) -> bool {
        let over = matches!(self.state, State::Open(until) if until <= now);
        if over {
            debug_assert!(self.openings > 0, "opening count");
            self.state = State::HalfOpen;
            self.successes_in_row = 0;
        }
        over
    }

    fn note(&mut self, failure: bool) {
        let ended = self.failures_in_row == 0 || self.successes_in_row == 0;
        debug_assert!(ended, "only one streak at a time");
        self.outcomes = self.outcomes << 1 | u32::from(failure);
        self.outcomes_seen = self.outcomes_seen.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> u64 {
        millis * 1_000_000
    }

    #[test]
    fn three_failures_in_a_row_open_it_and_five_successes_close_it() {
        let mut breaker = Breaker::default();
        assert!(!breaker.failed(at(0)) && !breaker.failed(at(0)) && !breaker.succeeded());
        assert!(!breaker.failed(at(0)) && !breaker.failed(at(0)), "the streak was broken");
        assert!(breaker.failed(at(0)));
        assert_eq!((breaker.state(), breaker.admits(64)), (State::Open(at(1000)), 0));
        assert!(!breaker.failed(at(1)) && !breaker.tick(at(999)));
        assert!(breaker.tick(at(1000)));
        assert_eq!(breaker.admits(64), 1, "a probe");
        assert!((0..4).all(|_| !breaker.succeeded()));
        assert!(breaker.succeeded());
        assert_eq!((breaker.state(), breaker.admits(64)), (State::Closed, 64));
    }

    #[test]
    fn a_probe_that_fails_opens_it_for_longer() {
        let mut breaker = Breaker::default();
        assert_eq!([0; 3].map(|millis| breaker.failed(at(millis))), [false, false, true]);
        let mut now = 0;
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            assert_eq!(breaker.state(), State::Open(at(now + 1000 * seconds)));
            now += 1000 * seconds;
            assert!(breaker.tick(at(now)) && breaker.failed(at(now)));
        }
    }

    #[test]
    fn half_of_many_failing_opens_it() {
        let mut breaker = Breaker::default();
        let opened = (0..40).position(|turn| {
            if turn % 2 == 0 {
                breaker.succeeded();
                return false;
            }
            breaker.failed(at(0))
        });
        assert_eq!(opened, Some(19), "once the window is full");
    }
}
