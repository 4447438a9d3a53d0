//! What the readers of all formats share.

use crate::result::TAGS;
use clap::ValueEnum;
use std::fmt;
use std::str::FromStr;

const LINE_BYTES_MAX: usize = 16 << 20;
pub const RESPONSE: &str = TAGS[0];

/// What the command line specifies for a file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Applies if the file does not state its unit.
    pub unit: Option<Unit>,
    /// The unit was given for all sides at once, so it may be meant for another file.
    pub is_unit_shared: bool,
    pub tag: Option<String>,
}

/// Passes each line that is not blank to `take`, with its line ending if it has one. An error starts with
/// `name:line`. Returns that place for the last line.
pub fn each_line(
    name: &str,
    text: &str,
    mut take: impl FnMut(&str) -> Result<(), String>,
) -> Result<String, String> {
    for (number, line) in (1_u64..).zip(text.split_inclusive('\n')) {
        if line.len() >= LINE_BYTES_MAX {
            return Err(format!("{name}:{number}: the line exceeds the limit of 16 MiB"));
        }
        if !line.trim().is_empty() {
            take(line).map_err(|error| format!("{name}:{number}: {error}"))?;
        }
    }
    Ok(format!("{name}:{}", text.lines().count()))
}

/// The error for a `--tag` that a file does not have.
pub fn missing_tag(tag: &str, present: &str) -> String {
    format!(
        "no histogram has the tag '{tag}' (the file has: {present}). Give --tag one of these, or a value for \
         each run, such as --tag auto,{tag}"
    )
}

/// The unit of the values in a histogram file, which HdrHistogram's formats do not record. Each has the value
/// of its nanoseconds.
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
