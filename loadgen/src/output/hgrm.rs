//! The percentile distribution file of HdrHistogram's tools: value, percentile, count, 1/(1-percentile).

use crate::histogram::{QUANTILES, quantile};
use hdrhistogram::Histogram;
use std::fmt::Write;

/// Lines for each halving of the distance to 100 %.
const TICKS_A_HALVING: u32 = 5;
/// The format has no field for the unit, so a comment states it.
pub(crate) const UNIT_PREFIX: &str = "#[Unit:";

/// Renders nanoseconds as microseconds, which is what the plotting tools are mostly fed.
pub fn render(histogram: &Histogram<u64>) -> String {
    let mut out =
        format!("{:>12} {:>14} {:>10} {:>14}\n\n", "Value", "Percentile", "TotalCount", "1/(1-Percentile)");
    for (percentile, nanos) in rows(histogram) {
        let value = nanos as f64 / 1e3;
        let count = histogram.count_between(0, nanos);
        let _ = if percentile < 1.0 {
            let inverse = 1.0 / (1.0 - percentile);
            writeln!(out, "{value:12.3} {percentile:2.12} {count:10} {inverse:14.2}")
        } else {
            writeln!(out, "{value:12.3} {percentile:2.12} {count:10}")
        };
    }
    let (mean, deviation) = (histogram.mean() / 1e3, histogram.stdev() / 1e3);
    let (max, total) = (histogram.max() as f64 / 1e3, histogram.len());
    let _ = write!(
        out,
        "#[Mean    = {mean:12.3}, StdDeviation   = {deviation:12.3}]\n\
         #[Max     = {max:12.3}, Total count    = {total:12}]\n\
         #[Buckets = {:12}, SubBuckets     = {:12}]\n\
         {UNIT_PREFIX} microseconds]\n",
        histogram.buckets(),
        2048
    );
    out
}

/// The usual quantiles of the format with their values, and those that reports show. The usual ones skip p99
/// and above, which a reader could then only interpolate.
fn rows(histogram: &Histogram<u64>) -> Vec<(f64, u64)> {
    let reported = QUANTILES.iter().filter_map(|&(_, share)| Some((share, quantile(histogram, share)?)));
    let mut rows: Vec<(f64, u64)> = reported.collect();
    for step in histogram.iter_quantiles(TICKS_A_HALVING) {
        let share = step.quantile_iterated_to();
        if rows.iter().all(|(listed, _)| (listed - share).abs() > 1e-13) {
            rows.push((share, step.value_iterated_to()));
        }
    }
    rows.sort_by(|one, other| one.0.total_cmp(&other.0));
    rows
}
