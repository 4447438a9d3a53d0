//! The options that select a histogram in a file and give its unit.

use super::unit::Unit;

pub(super) const RESPONSE: &str = "response";
/// The histograms that a run records for every interval.
pub(super) const RUN_TAGS: [&str; 3] = [RESPONSE, "service", "lateness"];

/// What the command line specifies for a file.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Applies if the file does not state its unit.
    pub unit: Option<Unit>,
    /// The unit was given for all sides at once, so it may be meant for another file.
    pub is_unit_shared: bool,
    pub tag: Option<String>,
}

/// The error for a `--tag` that a file does not have.
pub(super) fn missing_tag(tag: &str, present: &str) -> String {
    format!(
        "no histogram has the tag '{tag}' (the file has: {present}). Give --tag one of these, or a value for \
         each run, such as --tag auto,{tag}"
    )
}
