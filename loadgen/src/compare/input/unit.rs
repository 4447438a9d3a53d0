//! The unit of the values in a histogram file. HdrHistogram's formats do not record it.

use clap::ValueEnum;
use std::fmt;
use std::str::FromStr;

/// Each has the value of its nanoseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Unit {
    #[value(name = "ns", alias = "nanoseconds")]
    Nanos = 1,
    #[value(name = "us", aliases = ["µs", "microseconds"])]
    Micros = 1_000,
    #[value(name = "ms", alias = "milliseconds")]
    Millis = 1_000_000,
    #[value(name = "s", alias = "seconds")]
    Seconds = 1_000_000_000,
}

impl Unit {
    pub(super) const UNKNOWN: &'static str =
        "the file does not state the unit of its values: add --unit with ns, us, ms or s";

    pub(super) fn nanos(self) -> f64 {
        f64::from(self as u32)
    }
}

impl FromStr for Unit {
    type Err = String;

    fn from_str(text: &str) -> Result<Unit, String> {
        ValueEnum::from_str(text.trim(), false).map_err(|_| "unknown unit: write ns, us, ms or s".to_owned())
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.to_possible_value().expect("no unit is skipped").get_name())
    }
}
