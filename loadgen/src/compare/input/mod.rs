//! Reads one round from a run file, a histogram log or a percentile table. The content decides the format.

mod hgrm;
mod hlog;
mod layout;
mod lines;
mod options;
mod unit;

pub use options::Options;
pub use unit::Unit;

use super::side::Round;
use crate::result::{Histograms, RunResult};
use layout::Layout;
use lines::Lines;
use options::{RESPONSE, RUN_TAGS, missing_tag};
use std::io::{BufReader, Read};

/// The format must show within this many bytes.
const HEAD_BYTES: u64 = 64 << 10;
/// A file in UTF-16, or with lines that end in CR, is converted in memory.
const CONVERTED_BYTES_MAX: u64 = 64 << 20;
/// Several times the size of the file of the longest run.
const RUN_BYTES_MAX: u64 = 2 << 30;

/// Returns the round and the unit in which the file was read. Errors start with `name`.
pub fn read(name: &str, mut source: impl Read, options: &Options) -> Result<(Round, Unit), String> {
    let mut head = Vec::new();
    source.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(|error| format!("{name}: {error}"))?;
    let is_wide = matches!(head[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
    if is_wide || head.contains(&b'\r') && !head.contains(&b'\n') && !head.contains(&0) {
        let text = convert(head.as_slice().chain(source)).map_err(|error| format!("{name}:1: {error}"))?;
        return read(name, text.as_bytes(), options);
    }
    let text = String::from_utf8_lossy(&head);
    let source = BufReader::new(head.as_slice().chain(source));
    if lines::trimmed(&text).starts_with('{') {
        let run = read_run(source, options).map_err(|error| format!("{name}: {error}"))?;
        return Ok((Round::of(run), Unit::Nanos));
    }
    if let Some(layout) = Layout::find(&text) {
        hgrm::read(Lines::new(name, source), layout, options)
    } else if text.lines().map(lines::trimmed).any(hlog::is_characteristic) {
        hlog::read(Lines::new(name, source), options)
    } else {
        Err(format!("{name}:1: {}", unknown_format(&head, &text)))
    }
}

/// Returns the text in UTF-8, with lines that end in LF.
fn convert(source: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    source.take(CONVERTED_BYTES_MAX).read_to_end(&mut bytes).map_err(|error| error.to_string())?;
    if bytes.len() as u64 == CONVERTED_BYTES_MAX {
        return Err("save a file of 64 MiB or more as UTF-8, with lines that end in LF or CRLF".to_owned());
    }
    let wide = |unit: fn([u8; 2]) -> u16| {
        String::from_utf16_lossy(&Vec::from_iter(bytes.as_chunks().0.iter().copied().map(unit)))
    };
    let text = match bytes[..] {
        [0xff, 0xfe, ..] => wide(u16::from_le_bytes),
        [0xfe, 0xff, ..] => wide(u16::from_be_bytes),
        _ => String::from_utf8_lossy(&bytes).into_owned(),
    };
    Ok(text.replace("\r\n", "\n").replace('\r', "\n"))
}

fn unknown_format(head: &[u8], text: &str) -> &'static str {
    match head {
        _ if lines::trimmed(text).is_empty() => "the file is empty",
        [0x1f, 0x8b, ..] => "the file is compressed: unpack it with gunzip",
        _ => {
            "unknown format: expected a run.json, an HdrHistogram log (.hlog), or a percentile table (.hgrm) \
             with the columns Value, Percentile and TotalCount"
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
    // Only the response time includes the send delay.
    run.latency.lateness.clear();
    // Early versions recorded only the response times of an interval.
    run.intervals.retain(|interval| !select(&interval.latency).is_empty());
    for interval in &mut run.intervals {
        interval.latency.response = select(&interval.latency).clone();
    }
    Ok(run)
}
