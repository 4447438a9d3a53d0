//! Selects the seeds of a randomized test. The quick tier starts at 0, the long tier at a fresh seed.

use std::ops::Range;

/// The long tier runs this many times the seeds of the quick tier.
const LONG_FACTOR: u64 = 20;

/// The number in an environment variable, if it is set.
pub fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

/// The first seed to run.
pub fn first() -> u64 {
    number("RINGBOLT_SEED").or_else(|| number("RINGBOLT_FIRST_SEED")).unwrap_or(0)
}

/// The seeds for a test that runs `quick` seeds in the quick tier.
///
/// `RINGBOLT_SEED` selects a single seed, and `RINGBOLT_SEEDS` sets the count.
pub fn range(quick: u64) -> Range<u64> {
    let default = if crate::is_long() { quick * LONG_FACTOR } else { quick };
    let count = number("RINGBOLT_SEED").map_or_else(|| number("RINGBOLT_SEEDS").unwrap_or(default), |_| 1);
    first()..first() + count
}
