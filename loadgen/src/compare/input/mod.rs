//! Reads one round from a run file, a histogram log or a percentile table. The content decides the format.

mod hgrm;
mod hlog;
mod reading;

pub use reading::{Options, Unit};

use super::side::Round;
use crate::result::{Histograms, RunResult, TAGS};
use hgrm::Layout;
use reading::{RESPONSE, missing_tag};
use ringbolt_protocol::text_file::{self, Invalid};
use std::io::Read;

/// The format must show within this many bytes.
const HEAD_BYTES: usize = 64 << 10;
/// Several times the size of the file of the longest run.
const FILE_BYTES_MAX: u64 = 2 << 30;

/// Returns the round and the unit in which the file was read. Errors start with `name`.
pub fn read(name: &str, source: impl Read, options: &Options) -> Result<(Round, Unit), String> {
    let named = |error: String| format!("{name}: {error}");
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| named(error.to_string()))?;
    if bytes.len() as u64 == FILE_BYTES_MAX {
        return Err(format!("{name}: the file must be smaller than 2 GiB"));
    }
    // Comments and titles may be in an 8-bit encoding. A number with a replaced byte does not parse.
    let text = text_file::decode(&bytes, Invalid::Replace).map_err(named)?;
    let head = &text[..text.floor_char_boundary(HEAD_BYTES)];
    if head.trim_start().starts_with('{') {
        drop(text);
        Ok((Round::of(read_run(&bytes, options).map_err(named)?), Unit::Nanos))
    } else if let Some(layout) = head.lines().find_map(Layout::of_header) {
        hgrm::read(name, &text, layout, options)
    } else if head.lines().map(str::trim).any(hlog::is_characteristic) {
        hlog::read(name, &text, options)
    } else if head.trim().is_empty() {
        Err(format!("{name}:1: the file is empty"))
    } else {
        Err(format!(
            "{name}:1: unknown format: expected a run.json, an HdrHistogram log (.hlog), or a percentile \
             table (.hgrm) with the columns Value, Percentile and TotalCount"
        ))
    }
}

/// The histogram that `--tag` selects takes the place of the response times.
fn read_run(bytes: &[u8], options: &Options) -> Result<RunResult, String> {
    let mut run = RunResult::parse(bytes)?;
    let Some(tag) = options.tag.as_deref().filter(|&tag| tag != RESPONSE) else { return Ok(run) };
    let place =
        TAGS.iter().position(|&known| known == tag).ok_or_else(|| missing_tag(tag, &TAGS.join(", ")))?;
    let select = |times: &Histograms| times.by_tag()[place].clone();
    run.latency.response = select(&run.latency);
    // Only the response time includes the send delay.
    run.latency.lateness.clear();
    // Early versions recorded only the response times of an interval.
    run.intervals.retain(|interval| !select(&interval.latency).is_empty());
    for interval in &mut run.intervals {
        interval.latency.response = select(&interval.latency);
    }
    Ok(run)
}
