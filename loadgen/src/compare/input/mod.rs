//! Reads one round from a run file, a histogram log or a percentile table. The content decides the format.

mod hgrm;
mod hlog;
mod lines;
mod options;
mod unit;

pub use options::Options;
pub use unit::Unit;

use super::side::Round;
use crate::result::{Histograms, RunResult};
use lines::Lines;
use options::{RESPONSE, RUN_TAGS, missing_tag};
use std::io::{BufReader, Read};

/// The format must show within this many bytes.
const HEAD_BYTES: u64 = 64 << 10;
/// Several times the size of the file of the longest run.
const RUN_BYTES_MAX: u64 = 2 << 30;

/// Returns the round and the unit in which the file was read. Errors start with `name`.
pub fn read(name: &str, mut source: impl Read, options: &Options) -> Result<(Round, Unit), String> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| format!("{name}: {error}"))?;
    let text = String::from_utf8_lossy(&head);
    let source = BufReader::new(head.as_slice().chain(source));
    if lines::trimmed(&text).starts_with('{') {
        let run = read_run(source, options).map_err(|error| format!("{name}: {error}"))?;
        return Ok((Round::of(run), Unit::Nanos));
    }
    if text.contains('\r') && !text.contains(['\n', '\0']) && !lines::trimmed(&text).is_empty() {
        return Err(format!("{name}:1: the lines end in CR: save them with LF or CRLF"));
    }
    let has_line = |test: fn(&str) -> bool| text.lines().map(lines::trimmed).any(test);
    if has_line(hgrm::is_header) {
        hgrm::read(Lines::new(name, source), options)
    } else if has_line(hlog::is_characteristic) {
        hlog::read(Lines::new(name, source), options)
    } else {
        Err(format!("{name}:1: {}", unknown_format(&head, &text)))
    }
}

fn unknown_format(head: &[u8], text: &str) -> &'static str {
    match head {
        _ if lines::trimmed(text).is_empty() => "the file is empty",
        [0x1f, 0x8b, ..] => "the file is compressed: unpack it with gunzip",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => "the file is in UTF-16: save it as UTF-8",
        _ => {
            "unknown format: expected a run.json, an HdrHistogram log (.hlog), or a percentile table (.hgrm) \
             with the columns Value, Percentile and TotalCount, separated by spaces or commas"
        }
    }
}

/// The histogram that `--tag` selects takes the place of the response times.
fn read_run(source: impl Read, options: &Options) -> Result<RunResult, String> {
    let mut text = String::new();
    let bytes = source.take(RUN_BYTES_MAX).read_to_string(&mut text).map_err(|error| error.to_string())?;
    if bytes as u64 == RUN_BYTES_MAX {
        return Err("a run.json must be smaller than 2 GiB: compare its run.hlog instead".to_owned());
    }
    let mut run = RunResult::parse(&text)?;
    let select: fn(&Histograms) -> &String = match options.tag.as_deref() {
        None | Some(RESPONSE) => return Ok(run),
        Some("service") => |times| &times.service,
        Some("lateness") => |times| &times.lateness,
        Some(tag) => return Err(missing_tag(tag, &RUN_TAGS.join(", "))),
    };
    run.latency.response = select(&run.latency).clone();
    // Early versions recorded only the response times of an interval.
    run.intervals.retain(|interval| !select(&interval.latency).is_empty());
    for interval in &mut run.intervals {
        interval.latency.response = select(&interval.latency).clone();
    }
    Ok(run)
}
