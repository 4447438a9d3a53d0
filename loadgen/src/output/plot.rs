//! Plots as SVG, with colours as CSS variables so that one page serves light and dark.

use crate::histogram::quantile;
use hdrhistogram::Histogram;
use plotters::coord::ranged1d::{KeyPointHint, NoDefaultFormatting, Ranged, ValueFormatter};
use plotters::prelude::*;
use std::ops::Range;

type Fault = Box<dyn std::error::Error>;

/// The style sheet shows one of these, because the labels of a wide plot are unreadable on a phone.
const SIZES: [(&str, (u32, u32)); 2] = [("for-desktop", (960, 380)), ("for-phone", (440, 340))];
/// Stand-ins the page's variables replace.
pub const INK: RGBColor = RGBColor(1, 1, 1);
const GRID: RGBColor = RGBColor(2, 2, 2);
pub const SERIES_MAX: usize = 9;
pub const SERIES: [RGBColor; SERIES_MAX] = [
    RGBColor(11, 1, 1),
    RGBColor(12, 1, 1),
    RGBColor(13, 1, 1),
    RGBColor(14, 1, 1),
    RGBColor(15, 1, 1),
    RGBColor(16, 1, 1),
    RGBColor(17, 1, 1),
    RGBColor(18, 1, 1),
    RGBColor(19, 1, 1),
];

/// A line over time keeps the extremes of this many stretches, about one for every two pixels.
const STRETCHES_MAX: usize = 400;

pub type Points = Vec<(f64, f64)>;

/// A named line.
pub struct Line {
    pub name: String,
    pub points: Points,
}

/// Latency over quantiles, the tail stretched: every further nine has the same width.
pub fn percentiles(runs: &[(String, &Histogram<u64>)]) -> Result<String, Fault> {
    let lines: Vec<Line> = runs
        .iter()
        .map(|(name, histogram)| Line { name: name.clone(), points: tail_of(histogram) })
        .collect();
    over_percentiles(&lines, &[])
}

/// Plots lines that [`tail_points`] made. Each of `faint` lies behind the line with its index.
pub fn over_percentiles(lines: &[Line], faint: &[(usize, Points)]) -> Result<String, Fault> {
    let nines = span(lines, |point| point.0).1.max(2.0);
    let faint_values = faint.iter().flat_map(|(_, points)| points).map(|point| point.1);
    let (least, most) = faint_values.fold(span(lines, |point| point.1), widen);
    let axis = Log { low: least.max(0.1), high: most.max(1.0) };
    draw(lines, faint, &[], (Nines(nines), "percentile"), (axis, "latency, µs"))
}

/// Values over seconds, on a logarithmic axis. The `shaded` times lie behind them.
pub fn over_time(lines: &[Line], label: &str, shaded: &[Range<f64>]) -> Result<String, Fault> {
    let (least, most) = span(lines, |point| point.1);
    let axis = Log { low: least.max(0.1), high: most.max(1.0) };
    draw(&thinned(lines), &[], shaded, seconds(lines), (axis, label))
}

/// The same on a linear axis, where a second without deliveries is at zero.
pub fn rate_over_time(lines: &[Line], label: &str, shaded: &[Range<f64>]) -> Result<String, Fault> {
    let axis = Plain(0.0, 1.15 * span(lines, |point| point.1).1.max(1.0));
    draw(&thinned(lines), &[], shaded, seconds(lines), (axis, label))
}

/// Points are at the middle of their intervals, so the axis ends half an interval after the last.
fn seconds(lines: &[Line]) -> (Plain, &'static str) {
    let (first, last) = span(lines, |point| point.0);
    (Plain(0.0, (last + first.min(0.5)).max(0.001)), "seconds")
}

/// The page of a run that lasts for days stays small, and still shows each stall.
fn thinned(lines: &[Line]) -> Vec<Line> {
    let extremes = |stretch: &[(f64, f64)]| {
        let mut points = stretch.to_vec();
        points.sort_by(|one, other| one.1.total_cmp(&other.1));
        points.drain(1..points.len().max(2) - 1);
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        points
    };
    let thin = |line: &Line| {
        let stretches = line.points.chunks(line.points.len().div_ceil(STRETCHES_MAX).max(1));
        Line { name: line.name.clone(), points: stretches.flat_map(extremes).collect() }
    };
    lines.iter().map(thin).collect()
}

/// Latencies in microseconds over rates, both on logarithmic axes.
pub fn over_rate(lines: &[Line]) -> Result<String, Fault> {
    let [rates, latencies] = [span(lines, |point| point.0), span(lines, |point| point.1)]
        .map(|(least, most)| Log { low: least.max(0.1), high: most.max(1.0) });
    draw(lines, &[], &[], (rates, "offered rate, msg/s"), (latencies, "latency, µs"))
}

/// Values over numbers of cores, both on logarithmic axes. Perfect scaling is a straight line.
pub fn over_cores(lines: &[Line], x_label: &str, y_label: &str) -> Result<String, Fault> {
    let (least, most) = span(lines, |point| point.1);
    // Flat lines need a range with several marks.
    let values = Log { low: (least / 1.5).max(0.1), high: (most * 1.5).max(1.0) };
    let cores = Doublings(span(lines, |point| point.0).1.max(2.0));
    draw(lines, &[], &[], (cores, x_label), (values, y_label))
}

pub(crate) fn tail_of(histogram: &Histogram<u64>) -> Points {
    tail_points(|share| Some(quantile(histogram, share)? as f64 / 1e3))
}

/// Pairs of the number of nines and the latency, for each quantile that `micros_at` knows.
pub fn tail_points(micros_at: impl Fn(f64) -> Option<f64>) -> Vec<(f64, f64)> {
    let steps = (0..=400).map(|step| f64::from(step) * 0.015);
    steps.filter_map(|nines| Some((nines, micros_at(1.0 - 10f64.powf(-nines))?))).collect()
}

fn span(lines: &[Line], of: impl Fn(&(f64, f64)) -> f64) -> (f64, f64) {
    let values = lines.iter().flat_map(|line| line.points.iter().map(&of));
    values.fold((f64::MAX, f64::MIN), widen)
}

fn widen((least, most): (f64, f64), value: f64) -> (f64, f64) {
    (least.min(value), most.max(value))
}

fn draw(
    lines: &[Line],
    faint: &[(usize, Points)],
    shaded: &[Range<f64>],
    (x, x_label): (impl Axis, &str),
    (y, y_label): (impl Axis, &str),
) -> Result<String, Fault> {
    let mut pictures = String::new();
    for (class, size) in SIZES {
        let mut svg = String::new();
        let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        let text = |size: i32| ("sans-serif", size).into_font().color(&INK);
        let mut chart = ChartBuilder::on(&root)
            .margin(8)
            .margin_right(28)
            .x_label_area_size(44)
            .y_label_area_size(60)
            .build_cartesian_2d(x, y)?;
        chart
            .configure_mesh()
            .x_labels(size.0 as usize / 60)
            .y_labels(12)
            .axis_style(INK)
            .bold_line_style(GRID)
            .light_line_style(TRANSPARENT)
            .label_style(text(16))
            .axis_desc_style(text(16))
            .x_desc(x_label)
            .y_desc(y_label)
            .draw()?;
        let band = |times: &Range<f64>| [(times.start, y.range().start), (times.end, y.range().end)];
        for style in [INK.mix(0.12).filled(), INK.mix(0.3).stroke_width(1)] {
            chart.draw_series(shaded.iter().map(|times| Rectangle::new(band(times), style)))?;
        }
        for (place, points) in faint {
            chart
                .draw_series(LineSeries::new(points.iter().copied(), SERIES[place % SERIES_MAX].mix(0.25)))?;
        }
        let width = if faint.is_empty() { 2 } else { 3 };
        for (place, line) in lines.iter().enumerate() {
            let colour = SERIES[place % SERIES_MAX];
            chart.draw_series(LineSeries::new(line.points.iter().copied(), colour.stroke_width(width)))?;
            // A run of one second has a single point, which no line shows.
            if let [only] = line.points[..] {
                chart.draw_series([Circle::new(only, 4, colour.filled())])?;
            }
        }
        root.present()?;
        drop(chart);
        drop(root);
        pictures += &themed(&svg).replacen("<svg", &format!("<svg class=\"{class}\""), 1);
    }
    Ok(pictures)
}

/// Lets the page choose colours.
pub fn themed(svg: &str) -> String {
    let mut text = svg.replace("#010101", "var(--ink)").replace("#020202", "var(--grid)");
    for place in 0..SERIES_MAX {
        text = text.replace(&format!("#{:02X}0101", 11 + place), &format!("var(--series-{place})"));
    }
    text.replacen("<svg", "<svg role=\"img\"", 1)
}

trait Axis: Copy + Ranged<ValueType = f64> + ValueFormatter<f64> {}

/// Linear.
#[derive(Clone, Copy)]
struct Plain(f64, f64);
/// Quantiles by their nines.
#[derive(Clone, Copy)]
struct Nines(f64);
/// Counts from 1 to this one, with a mark at each power of two.
#[derive(Clone, Copy)]
struct Doublings(f64);
/// Decades.
#[derive(Clone, Copy)]
struct Log {
    low: f64,
    high: f64,
}

impl Axis for Plain {}
impl Axis for Nines {}
impl Axis for Doublings {}
impl Axis for Log {}

impl Ranged for Doublings {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        place(value.log2() / self.0.log2(), limit)
    }

    fn key_points<H: KeyPointHint>(&self, _hint: H) -> Vec<f64> {
        (0..8).map(|power| 2f64.powi(power)).filter(|&at| at <= self.0).collect()
    }

    fn range(&self) -> Range<f64> {
        1.0..self.0
    }
}

impl ValueFormatter<f64> for Doublings {
    fn format(value: &f64) -> String {
        format!("{value:.0}")
    }
}

impl Ranged for Plain {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        place((value - self.0) / (self.1 - self.0), limit)
    }

    fn key_points<H: KeyPointHint>(&self, _hint: H) -> Vec<f64> {
        let step = nice_step((self.1 - self.0) / 8.0);
        (0..=16).map(|count| self.0 + f64::from(count) * step).filter(|&at| at <= self.1 * 1.0001).collect()
    }

    fn range(&self) -> Range<f64> {
        self.0..self.1
    }
}

impl ValueFormatter<f64> for Plain {
    fn format(value: &f64) -> String {
        short(*value)
    }
}

impl Ranged for Nines {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        place(value / self.0, limit)
    }

    fn key_points<H: KeyPointHint>(&self, _hint: H) -> Vec<f64> {
        let half = 0.5f64.log10().abs();
        [half, 1.0, 2.0, 3.0, 4.0, 5.0].into_iter().filter(|&at| at <= self.0 * 1.0001).collect()
    }

    fn range(&self) -> Range<f64> {
        0.0..self.0
    }
}

impl ValueFormatter<f64> for Nines {
    fn format(value: &f64) -> String {
        let percent = 100.0 * (1.0 - 10f64.powf(-value));
        let text = format!("{percent:.4}");
        format!("{}%", text.trim_end_matches('0').trim_end_matches('.'))
    }
}

impl Ranged for Log {
    type FormatOption = NoDefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        let (low, high) = self.bounds();
        let share = (value.max(low).ln() - low.ln()) / (high.ln() - low.ln());
        place(share, limit)
    }

    fn key_points<H: KeyPointHint>(&self, hint: H) -> Vec<f64> {
        let (low, high) = self.bounds();
        let decades = low.log10().floor() as i32..=high.log10().ceil() as i32;
        let is_crowded = 3.0 * (high / low).log10() > hint.bold_points() as f64;
        let digits: &[f64] = match high / low {
            ..4.0 => &[1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 7.0],
            _ if is_crowded => &[1.0],
            _ => &[1.0, 2.0, 5.0],
        };
        decades
            .flat_map(|decade| digits.iter().map(move |digit| digit * 10f64.powi(decade)))
            .filter(|&at| at >= low * 0.999 && at <= high * 1.001)
            .collect()
    }

    fn range(&self) -> Range<f64> {
        let (low, high) = self.bounds();
        low..high
    }
}

impl Log {
    /// A little more than the data, so that no line lies on the frame.
    fn bounds(&self) -> (f64, f64) {
        (self.low.min(self.high) * 0.8, self.high * 1.25)
    }
}

impl ValueFormatter<f64> for Log {
    fn format(value: &f64) -> String {
        short(*value)
    }
}

fn short(value: f64) -> String {
    match value {
        1e6.. => format!("{}M", value / 1e6),
        1e4.. => format!("{}k", value / 1e3),
        _ => format!("{}", (value * 1e3).round() / 1e3),
    }
}

fn place(share: f64, (from, to): (i32, i32)) -> i32 {
    from + (share.clamp(0.0, 1.0) * f64::from(to - from)).round() as i32
}

fn nice_step(rough: f64) -> f64 {
    let decade = 10f64.powf(rough.max(1e-9).log10().floor());
    [1.0, 2.0, 5.0, 10.0].into_iter().map(|digit| digit * decade).find(|&step| step >= rough).unwrap_or(rough)
}
