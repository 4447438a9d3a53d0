//! Times and durations in nanoseconds, and their text in Go's formats.

use jiff::Timestamp;
use jiff::fmt::temporal::DateTimePrinter;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;

pub use ringbolt_protocol::duration::parse_duration;

pub const MILLISECOND: u64 = 1_000_000;
pub const SECOND: u64 = 1000 * MILLISECOND;
pub const DAY: u64 = 86_400 * SECOND;
pub const CENTURY: u64 = 36_500 * DAY;

/// A reading of both clocks. Timeouts use the monotonic clock. Message timestamps and expiry use the wall
/// clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Clock {
    /// Monotonic time in nanoseconds.
    pub now: u64,
    /// Unix time in nanoseconds.
    pub unix: u64,
}

/// Unix time in nanoseconds, formatted as RFC 3339. 0 stands for Go's zero time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Time(pub u64);

const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

impl Time {
    fn timestamp(self) -> Option<Timestamp> {
        Timestamp::new((self.0 / SECOND) as i64, (self.0 % SECOND) as i32).ok().filter(|_| self.0 > 0)
    }

    /// Appends the same text as [`fmt::Display`], without the cost of a formatter.
    pub fn put(self, out: &mut Vec<u8>) {
        const PRINTER: DateTimePrinter = DateTimePrinter::new();
        match self.timestamp() {
            Some(time) => PRINTER.print_timestamp(&time, out).expect("a vector takes everything"),
            None => out.extend_from_slice(ZERO_TIME.as_bytes()),
        }
    }
}

impl fmt::Display for Time {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.timestamp() {
            Some(time) => time.fmt(formatter),
            None => formatter.write_str(ZERO_TIME),
        }
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Time, D::Error> {
        let time: Timestamp = String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)?;
        Ok(Time(time.as_nanosecond().clamp(0, i64::MAX.into()) as u64))
    }
}

/// Formats a duration as Go does, such as `1m0s` or `100ms`.
pub fn duration_text(nanos: u64) -> String {
    let minutes = nanos / (60 * SECOND);
    let seconds = (nanos % (60 * SECOND)) as f64 / 1e9;
    match (nanos, minutes) {
        (1..1000, _) => format!("{nanos}ns"),
        (1000..MILLISECOND, _) => format!("{}µs", nanos as f64 / 1e3),
        (MILLISECOND..SECOND, _) => format!("{}ms", nanos as f64 / 1e6),
        (_, 0) => format!("{seconds}s"),
        (_, 1..60) => format!("{minutes}m{seconds}s"),
        _ => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_and_read_as_go_does() {
        for text in ["0s", "7ns", "1.5µs", "100ms", "1.25s", "1m0s", "2h3m4.5s"] {
            assert_eq!(parse_duration(text).map(duration_text).as_deref(), Some(text));
        }
        assert_eq!(["", "1", "s", "-1s", "1d", "9999999999h"].map(parse_duration), [None; 6]);
    }
}
