//! Words for a run and its counts, which tables and pages share.

use crate::histogram::quantile;
use crate::result::RunResult;
use hdrhistogram::Histogram;
use indicatif::HumanCount;

pub const PERCENTILES: [(&str, f64); 3] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)];

/// Thousands apart: 1 234 567.
pub fn grouped(number: f64) -> String {
    let sign = if number < 0.0 { "-" } else { "" };
    format!("{sign}{}", HumanCount(number.abs().round_ties_even() as u64)).replace(',', " ")
}

/// A latency with its unit.
pub fn time(nanos: u64) -> String {
    let (value, unit) =
        if nanos < 1_000_000 { (nanos as f64 / 1e3, "µs") } else { (nanos as f64 / 1e6, "ms") };
    let decimals = if nanos >= 100_000_000 { 0 } else { 1 + usize::from(value < 10.0) };
    format!("{value:.decimals$} {unit}")
}

/// A dash where the samples cannot support it.
pub fn percentile(histogram: &Histogram<u64>, share: f64) -> String {
    quantile(histogram, share).map_or("-".to_owned(), time)
}

/// A histogram in a line.
pub fn summary(histogram: &Histogram<u64>) -> String {
    let [p50, p99] = [0.5, 0.99].map(|share| percentile(histogram, share));
    format!(
        "p50 {p50}, p99 {p99}, max {} ({} samples)",
        time(histogram.max()),
        grouped(histogram.len() as f64)
    )
}

/// What the rates of a run count.
pub(crate) fn item(run: &RunResult) -> &'static str {
    if run.workload.kind.starts_with("task") { "task" } else { "msg" }
}

/// The load and the length of a run, in a line.
pub fn workload(run: &RunResult) -> String {
    let workload = &run.workload;
    let pacing = match (workload.rate_asked, workload.window) {
        (Some(rate), _) => format!("open loop, {} {}/s requested", grouped(rate), item(run)),
        (None, window) => {
            let sender = if item(run) == "task" { "caller" } else { "publisher" };
            format!("closed loop, {} in flight per {sender}", window.unwrap_or(1))
        }
    };
    format!(
        "{} connections ({} + {}), {} subjects, {} B; {pacing}; {} s after {} s warm-up",
        workload.connections,
        workload.publishers,
        workload.subscribers,
        workload.subjects,
        workload.payload,
        (run.rates.seconds * 1e3).round() / 1e3,
        workload.warm_up_seconds
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn thousands_stand_apart() {
        assert_eq!(super::grouped(1_234_567.4), "1 234 567");
        assert_eq!(super::grouped(12.0), "12");
    }
}
