//! Histograms of several servers over common bins, for a terminal, for the page and as a standalone SVG.

use crate::builds::Builds;
use crate::histogram::quantile;
use crate::output::{html, micros, plot};
use hdrhistogram::Histogram;
use plotters::coord::Shift;
use plotters::prelude::*;
use std::error::Error;

const TEXT_BINS: usize = 8;
const PLOT_BINS: usize = 40;
const BAR_COLUMNS: usize = 20;
const PANEL_PIXELS: (u32, u32) = (480, 340);
const NOTE_PIXELS: u32 = 18;
/// On the page, the title and the legend are text.
const CARD_PIXELS: (u32, u32) = (440, 260);
const COLOURS: [RGBColor; 2] = [RGBColor(0x24, 0x58, 0xc5), RGBColor(0xc8, 0x50, 0x1e)];
/// Samples are nanoseconds, and charts show microseconds.
const SCALE: f64 = 1e3;

type Area<'s> = DrawingArea<SVGBackend<'s>, Shift>;

pub(super) struct Chart {
    pub title: &'static str,
    /// What the bars count.
    pub samples: &'static str,
    pub series: Vec<Series>,
}

pub(super) struct Series {
    pub label: String,
    pub summary: String,
    pub histogram: Histogram<u64>,
}

impl Series {
    pub fn of_latencies(label: &str, histogram: Histogram<u64>) -> Series {
        let [p50, p99] = [0.5, 0.99].map(|share| quantile(&histogram, share).map_or("-".to_owned(), micros));
        Series { label: label.to_owned(), summary: format!("p50 {p50} µs, p99 {p99} µs"), histogram }
    }
}

/// Bins of equal width on a logarithmic axis, from the smallest sample to beyond the largest p99.
/// The last bin also counts all larger samples.
struct Bins {
    low: f64,
    ratio: f64,
    count: usize,
}

impl Bins {
    fn new(series: &[Series], count: usize) -> Bins {
        let histograms = || series.iter().map(|series| &series.histogram);
        let low = histograms().map(Histogram::min).min().unwrap_or(0).max(1) as f64 / 1.1;
        let high = histograms().map(|histogram| histogram.value_at_quantile(0.99)).max().unwrap_or(0);
        Bins { low, ratio: (high.max(1) as f64 * 1.1 / low).powf(1.0 / count as f64), count }
    }

    /// The lower edge of a bin, in the chart's unit.
    fn edge(&self, bin: f64) -> String {
        let value = self.low * self.ratio.powf(bin) / SCALE;
        format!("{value:.*}", usize::from(value < 100.0))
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

impl Chart {
    pub fn text(&self) -> String {
        let bins = Bins::new(&self.series, TEXT_BINS);
        let mut rows = vec![format!("{:>16}", "µs")];
        for bin in 0..TEXT_BINS {
            let end = if bin + 1 < TEXT_BINS { bins.edge(bin as f64 + 1.0) } else { "max".to_owned() };
            rows.push(format!("{:>8} - {end:>5}", bins.edge(bin as f64)));
        }
        let mut text = format!("\n{}\n", self.title);
        for series in &self.series {
            text += &format!("  {:<12} {}\n", series.label, series.summary);
            let heading = format!("{}, % of {}", series.label, self.samples);
            let bars = bins.percentages(&series.histogram).into_iter().map(|percent| {
                let columns = (percent / 100.0 * BAR_COLUMNS as f64).round() as usize;
                format!("{percent:5.1} {}", "█".repeat(columns))
            });
            for (row, cell) in rows.iter_mut().zip([heading].into_iter().chain(bars)) {
                *row += &format!("   {cell:<0$}", BAR_COLUMNS + 6);
            }
        }
        rows.iter().fold(text + "\n", |text, row| text + row.trim_end() + "\n")
    }

    pub fn html(&self) -> Result<String, Box<dyn Error>> {
        let mut svg = String::new();
        let root = SVGBackend::with_string(&mut svg, CARD_PIXELS).into_drawing_area();
        self.draw_bars(&root, plot::INK, &plot::SERIES)?;
        root.present()?;
        drop(root);
        Ok(html::legend(&self.legend()) + &plot::themed(&svg))
    }

    fn legend(&self) -> Vec<String> {
        self.series.iter().map(|series| format!("{}: {}", series.label, series.summary)).collect()
    }

    fn draw(&self, area: &Area<'_>) -> Result<(), Box<dyn Error>> {
        area.draw(&Text::new(self.title, (16, 14), font(19)))?;
        for ((text, colour), top) in self.legend().into_iter().zip(COLOURS).zip([42, 61]) {
            area.draw(&Rectangle::new([(16, top), (26, top + 10)], colour.mix(0.7).filled()))?;
            area.draw(&Text::new(text, (32, top), font(16)))?;
        }
        self.draw_bars(&area.margin(76, 0, 0, 0), BLACK, &COLOURS)
    }

    fn draw_bars(&self, area: &Area<'_>, ink: RGBColor, colours: &[RGBColor]) -> Result<(), Box<dyn Error>> {
        let bins = Bins::new(&self.series, PLOT_BINS);
        let bars: Vec<_> = self.series.iter().map(|series| bins.percentages(&series.histogram)).collect();
        let tallest = bars.iter().flatten().copied().fold(1.0, f64::max);
        let mut plot = ChartBuilder::on(area)
            .margin(12)
            .margin_right(28)
            .x_label_area_size(42)
            .y_label_area_size(50)
            .build_cartesian_2d(0.0..PLOT_BINS as f64, 0.0..tallest * 1.05)?;
        let edge = |bin: &f64| bins.edge(*bin) + if *bin < PLOT_BINS as f64 { "" } else { "+" };
        plot.configure_mesh()
            .disable_mesh()
            .axis_style(ink)
            .label_style(font(16).color(&ink))
            .x_labels(5)
            .y_labels(6)
            .x_label_formatter(&edge)
            .y_label_formatter(&|percent| format!("{percent}"))
            .x_desc("µs (log scale)")
            .y_desc(format!("% of {}", self.samples))
            .draw()?;
        for (bars, colour) in bars.iter().zip(colours) {
            let fill = colour.mix(0.7).filled();
            plot.draw_series(bars.iter().enumerate().map(|(bin, &percent)| {
                Rectangle::new([(bin as f64, 0.0), (bin as f64 + 0.9, percent)], fill)
            }))?;
        }
        Ok(())
    }
}

fn font(size: i32) -> FontDesc<'static> {
    ("sans-serif", size).into_font()
}

/// The charts side by side, with their own background and legends, so that any page can embed the file.
pub(super) fn svg(charts: &[Chart], builds: &Builds) -> Result<String, Box<dyn Error>> {
    let mut svg = String::new();
    let size = (PANEL_PIXELS.0 * charts.len() as u32, PANEL_PIXELS.1 + NOTE_PIXELS);
    let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    root.fill(&WHITE)?;
    for (chart, area) in charts.iter().zip(root.margin(0, NOTE_PIXELS, 0, 0).split_evenly((1, charts.len())))
    {
        chart.draw(&area)?;
    }
    if let Some(note) = builds.note() {
        root.draw(&Text::new(note, (8, PANEL_PIXELS.1 as i32), font(12)))?;
    }
    root.present()?;
    drop(root);
    Ok(svg)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn series(samples: &[(u64, u64)]) -> Series {
        let mut histogram = crate::histogram::new_histogram();
        samples.iter().for_each(|&(value, count)| histogram.saturating_record_n(value, count));
        Series { label: "server".to_owned(), summary: String::new(), histogram }
    }

    #[test]
    fn servers_share_bins_and_outliers_count_in_the_last_one() {
        let both = [series(&[(1_000, 995), (9_000_000, 5)]), series(&[(12_000, 1), (100_000, 3)])];
        let bins = Bins::new(&both, 4);
        assert_eq!(bins.edge(2.0), "10.0");
        assert_eq!(bins.percentages(&both[0].histogram), [99.5, 0.0, 0.0, 0.5]);
        assert_eq!(bins.percentages(&both[1].histogram), [0.0, 0.0, 25.0, 75.0]);
    }

    #[test]
    fn charts_with_one_sample_or_none_are_drawn() {
        for samples in [&[][..], &[(0, 1)], &[(5_000, 1)]] {
            let chart = Chart { title: "Title", samples: "runs", series: vec![series(samples)] };
            assert_eq!(chart.text().contains("100.0 █"), !samples.is_empty());
            assert!(!svg(&[chart], &Builds::default()).expect("a plot").contains("NaN"));
        }
    }
}
