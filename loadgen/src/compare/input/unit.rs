//! The unit of the values in a histogram file. HdrHistogram's formats do not record it.

use std::fmt;
use std::str::FromStr;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    Nanos,
    Micros,
    Millis,
    Seconds,
}

impl Unit {
    pub(super) const UNKNOWN: &'static str =
        "the file does not state the unit of its values: add --unit with ns, us, ms or s";

    pub(super) fn nanos(self) -> f64 {
        match self {
            Unit::Nanos => 1.0,
            Unit::Micros => 1e3,
            Unit::Millis => 1e6,
            Unit::Seconds => 1e9,
        }
    }
}

impl FromStr for Unit {
    type Err = String;

    fn from_str(text: &str) -> Result<Unit, String> {
        match text.trim() {
            "ns" | "nanoseconds" => Ok(Unit::Nanos),
            "us" | "µs" | "microseconds" => Ok(Unit::Micros),
            "ms" | "milliseconds" => Ok(Unit::Millis),
            "s" | "seconds" => Ok(Unit::Seconds),
            _ => Err("unknown unit: write ns, us, ms or s".to_owned()),
        }
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Unit::Nanos => "ns",
            Unit::Micros => "us",
            Unit::Millis => "ms",
            Unit::Seconds => "s",
        })
    }
}
