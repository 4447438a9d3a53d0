//! The HdrHistogram log, version 1.3, as the Java, Python and JavaScript tools read it.
//!
//! For each interval a line tagged `response`, `service` and `lateness`, and one tagged `gaps` if the
//! drivers' own loops paused. Values are in nanoseconds; the column of the maximum is in milliseconds, as the
//! format wants.

use super::header::Header;
use crate::histogram::new_histogram;
use crate::meter::GAP_NANOS_MIN;
use crate::result::{Interval, RunResult, TAGS, decode, encode};
use hdrhistogram::Histogram;
use std::fmt::Write;
use std::io;

pub(crate) const WRITER_PREFIX: &str = "#[ringbolt-loadgen ";
/// The number of intervals lets a reader detect a log that was cut off between two lines.
pub(crate) const INTERVALS_PREFIX: &str = "#[Intervals:";
const NANOS_A_MILLI: f64 = 1e6;

/// The whole log.
pub fn render(run: &RunResult) -> io::Result<String> {
    let start = run.started_unix_millis as f64 / 1e3;
    let mut out = String::new();
    let _ = write!(
        out,
        "#[Histogram log format version 1.3]\n\
         {WRITER_PREFIX}{}: {}]\n\
         {INTERVALS_PREFIX} {}]\n\
         {}#[BaseTime: {start:.3} (seconds since epoch)]\n\
         \"StartTimestamp\",\"Interval_Length\",\"Interval_Max\",\"Interval_Compressed_Histogram\"\n",
        env!("CARGO_PKG_VERSION"),
        run.name.replace(['\n', ']'], " "),
        run.intervals.len(),
        Header::of(run).comments(),
    );
    for interval in &run.intervals {
        for (tag, text) in TAGS.into_iter().zip(interval.latency.by_tag()) {
            line(&mut out, tag, interval, &decode(text)?, text);
        }
        if interval.gaps > 0 {
            let gaps = gaps(interval.gaps, interval.gap_nanos_max);
            line(&mut out, "gaps", interval, &gaps, &encode(&gaps));
        }
    }
    Ok(out)
}

fn line(out: &mut String, tag: &str, interval: &Interval, histogram: &Histogram<u64>, text: &str) {
    let (start, seconds) = (interval.start_seconds, interval.seconds);
    let max = histogram.max() as f64 / NANOS_A_MILLI;
    let _ = writeln!(out, "Tag={tag},{start:.3},{seconds:.3},{max:.3},{text}");
}

/// Drivers keep the count and the longest of an interval's gaps: all but the longest stand at the
/// threshold above which a pause is a gap.
fn gaps(count: u64, longest: u64) -> Histogram<u64> {
    let mut histogram = new_histogram();
    // Both values are within bounds: a gap is shorter than its interval.
    let _ = histogram.record_n(GAP_NANOS_MIN, count - 1);
    let _ = histogram.record(longest);
    histogram
}
