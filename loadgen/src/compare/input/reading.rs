//! What the readers of all formats share.

use super::unit::Unit;
use crate::result::TAGS;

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
