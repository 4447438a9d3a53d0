//! The latencies of several servers as histograms over common bins.

use crate::compare::Side;
use crate::encoding::sum;
use crate::output::chart::{Chart, Scale};
use crate::output::{Report, bar, percentile, time};
use hdrhistogram::Histogram;

const TEXT_BINS: usize = 8;
const PLOT_BINS: usize = 40;

/// Owns the sum of each server's runs, so that the table and the chart show the same samples.
pub(super) struct Histograms {
    /// What the bars count.
    samples: &'static str,
    servers: Vec<(String, Histogram<u64>)>,
}

/// Bins of equal width on a logarithmic axis, from the smallest sample to beyond the largest p99.
/// The last bin also counts all larger samples.
struct Bins {
    low: f64,
    ratio: f64,
    count: usize,
}

impl Bins {
    /// The lower edge of a bin, in nanoseconds.
    fn edge(&self, bin: usize) -> f64 {
        self.low * self.ratio.powi(bin as i32)
    }

    fn percentages(&self, histogram: &Histogram<u64>) -> Vec<f64> {
        let mut counts = vec![0; self.count];
        for sample in histogram.iter_recorded() {
            let bin = (sample.value_iterated_to() as f64 / self.low).log(self.ratio) as usize;
            counts[bin.min(self.count - 1)] += sample.count_at_value();
        }
        counts.into_iter().map(|count| 100.0 * count as f64 / histogram.len().max(1) as f64).collect()
    }
}

impl Histograms {
    pub fn of(samples: &'static str, sides: &[Side]) -> Histograms {
        let all = |side: &Side| sum(side.all_runs().map(|run| &run.latency.response)).ok();
        let servers = sides.iter().filter_map(|side| Some((side.label.clone(), all(side)?)));
        Histograms { samples, servers: servers.collect() }
    }

    fn bins(&self, count: usize) -> Bins {
        let histograms = || self.servers.iter().map(|(_, histogram)| histogram);
        let low = histograms().map(Histogram::min).min().unwrap_or(0).max(1) as f64 / 1.1;
        let high = histograms().map(|histogram| histogram.value_at_quantile(0.99)).max().unwrap_or(0);
        Bins { low, ratio: (high.max(1) as f64 * 1.1 / low).powf(1.0 / count as f64), count }
    }

    /// Adds the table for a terminal and the chart for a page. Returns the chart.
    pub fn add_to(&self, report: &mut Report, title: &str) -> Chart {
        let (coarse, fine) = (self.bins(TEXT_BINS), self.bins(PLOT_BINS));
        let mut rows = vec![vec!["from".to_owned()]];
        rows.extend((0..TEXT_BINS).map(|bin| vec![time(coarse.edge(bin) as u64)]));
        let shares = format!("% of {}", self.samples);
        let (mut chart, mut table) =
            (Chart::new(title, (Scale::Latency, ""), (Scale::Linear, &shares)), Report::default());
        chart.is_filled = true;
        table.heading(title);
        for (label, histogram) in &self.servers {
            let summary = format!("p50 {}, p99 {}", percentile(histogram, 0.5), percentile(histogram, 0.99));
            table.facts([(label, &summary)]);
            rows[0].extend([format!("{label}, {shares}"), String::new()]);
            for (row, percent) in rows[1..].iter_mut().zip(coarse.percentages(histogram)) {
                row.extend([format!("{percent:.1}"), bar(percent / 100.0)]);
            }
            let outline = fine.percentages(histogram).into_iter().enumerate().flat_map(|(bin, percent)| {
                let [left, right] = [bin, bin + 1].map(|bin| fine.edge(bin) / 1e3);
                [(left, 0.0), (left, percent), (right, percent), (right, 0.0)]
            });
            chart.add(format!("{label}: {summary}"), outline);
        }
        table.table("", &rows, &[]);
        report.print(&table.text());
        report.chart(&chart, "The last bar also counts all longer latencies.");
        chart
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::histogram::new_histogram;

    fn of(servers: &[&[(u64, u64)]]) -> Histograms {
        let server = |samples: &&[(u64, u64)]| {
            let mut histogram = new_histogram();
            samples.iter().for_each(|&(value, count)| histogram.saturating_record_n(value, count));
            ("server".to_owned(), histogram)
        };
        Histograms { samples: "runs", servers: servers.iter().map(server).collect() }
    }

    #[test]
    fn servers_share_bins_and_outliers_count_in_the_last_one() {
        let both = of(&[&[(1_000, 995), (9_000_000, 5)], &[(12_000, 1), (100_000, 3)]]);
        let bins = both.bins(4);
        assert_eq!(time(bins.edge(2) as u64), "10.0 µs");
        assert_eq!(bins.percentages(&both.servers[0].1), [99.5, 0.0, 0.0, 0.5]);
        assert_eq!(bins.percentages(&both.servers[1].1), [0.0, 0.0, 25.0, 75.0]);
    }

    #[test]
    fn charts_with_one_sample_or_none_are_drawn() {
        for samples in [&[][..], &[(0, 1)], &[(5_000, 1)]] {
            let mut report = Report::default();
            let chart = of(&[samples]).add_to(&mut report, "Title");
            assert_eq!(report.text().contains("100.0 █"), !samples.is_empty());
            assert!(!Chart::standalone(&[chart], "").contains("NaN"));
        }
    }
}
