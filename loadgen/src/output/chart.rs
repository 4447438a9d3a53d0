//! The one kind of chart: named lines over two axes, as SVG.
//!
//! A [`Chart`] owns only its data. The [`Scale`] of each axis decides the range, the marks and the unit, so a
//! latency looks the same on every page.

use crate::histogram::quantile;
use hdrhistogram::Histogram;
use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::prelude::*;
use std::ops::Range;

type Area<'s> = DrawingArea<SVGBackend<'s>, Shift>;
type Drawn = Result<(), Box<dyn std::error::Error>>;
pub type Points = Vec<(f64, f64)>;

/// The style sheet shows one of these, because the labels of a wide plot are unreadable on a phone.
const SIZES: [(&str, (u32, u32)); 2] = [("for-desktop", (960, 380)), ("for-phone", (440, 340))];
const PANEL_PIXELS: (u32, u32) = (480, 360);
/// The colours of a standalone picture. A page replaces them with the variables of its style sheet.
const INK: u32 = 0x23262b;
const GRID: u32 = 0xdfe2e6;
const SERIES: [u32; SERIES_MAX] =
    [0x2458c5, 0xc8501e, 0x2b8a5a, 0x8a4bb8, 0xa07a10, 0x4a8ea8, 0xb0356b, 0x5f6b7a, 0x6b8e23];
pub const SERIES_MAX: usize = 9;
/// A line over time keeps the extremes of this many stretches, about one for every two pixels.
const STRETCHES_MAX: usize = 400;

#[derive(Clone, Copy, PartialEq)]
pub enum Scale {
    /// From zero.
    Linear,
    Log,
    /// Microseconds on a logarithmic axis. Each mark has its unit.
    Latency,
    /// The middles of a run's intervals.
    Seconds,
    /// Quantiles by their nines: every further nine has the same width.
    Percentiles,
    /// Counts from 1, with a mark at each power of two.
    Doublings,
}

pub struct Chart {
    pub title: String,
    axes: [(Scale, String); 2],
    lines: Vec<(String, Points)>,
    /// Each lies behind the line with its index.
    pub faint: Vec<(usize, Points)>,
    /// Stretches of the first axis.
    pub shaded: Vec<Range<f64>>,
    /// The lines are the outlines of bars.
    pub is_filled: bool,
}

impl Chart {
    pub fn new(title: &str, x: (Scale, &str), y: (Scale, &str)) -> Chart {
        let axes = [x, y].map(|(scale, label)| (scale, label.to_owned()));
        let (lines, faint, shaded) = Default::default();
        Chart { title: title.to_owned(), axes, lines, faint, shaded, is_filled: false }
    }

    /// For lines that [`tail_points`] made.
    pub fn of_percentiles(title: &str) -> Chart {
        Chart::new(title, (Scale::Percentiles, "percentile"), (Scale::Latency, ""))
    }

    /// A line without points is left out.
    pub fn add(&mut self, name: impl Into<String>, points: impl IntoIterator<Item = (f64, f64)>) {
        let points = Vec::from_iter(points);
        if !points.is_empty() {
            self.lines.push((
                name.into(),
                if self.axes[0].0 == Scale::Seconds { thinned(&points) } else { points },
            ));
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().map(|(name, _)| name.as_str())
    }

    /// For a page, which chooses the size and the colours, and shows the title and the names as text.
    pub fn themed(&self) -> String {
        let sized = |(class, size)| {
            let tag = format!("<svg role=\"img\" class=\"{class}\"");
            svg(size, |area| self.draw(area)).replacen("<svg", &tag, 1)
        };
        let series = (0..).zip(SERIES).map(|(place, rgb)| (format!("series-{place}"), rgb));
        let variables = series.chain([("ink".to_owned(), INK), ("grid".to_owned(), GRID)]);
        variables.fold(SIZES.map(sized).concat(), |text, (name, rgb)| {
            text.replace(&format!("#{rgb:06X}"), &format!("var(--{name})"))
        })
    }

    /// The charts side by side, with their own background and legends, so that any page can embed the file.
    pub fn standalone(charts: &[Chart], note: &str) -> String {
        svg((PANEL_PIXELS.0 * charts.len() as u32, PANEL_PIXELS.1), |root| {
            root.fill(&WHITE)?;
            for (chart, area) in charts.iter().zip(root.split_evenly((1, charts.len()))) {
                area.draw(&Text::new(chart.title.as_str(), (16, 14), font(19)))?;
                for ((name, rgb), top) in chart.names().zip(SERIES).zip([42, 61]) {
                    area.draw(&Rectangle::new([(16, top), (26, top + 10)], colour(rgb).mix(0.7).filled()))?;
                    area.draw(&Text::new(name, (32, top), font(16)))?;
                }
                chart.draw(&area.margin(76, 18, 0, 0))?;
            }
            Ok(root.draw(&Text::new(note, (8, PANEL_PIXELS.1 as i32 - 18), font(12)))?)
        })
    }

    fn draw(&self, area: &Area<'_>) -> Drawn {
        let all =
            self.lines.iter().map(|line| &line.1).chain(self.faint.iter().map(|line| &line.1)).flatten();
        let x = Axis::around(self.axes[0].0, all.clone().map(|point| point.0));
        let y = Axis::around(self.axes[1].0, all.map(|point| point.1));
        let mut plot = ChartBuilder::on(area)
            .margin(8)
            .margin_right(28)
            .x_label_area_size(44)
            .y_label_area_size(64)
            .build_cartesian_2d(x, y)?;
        plot.configure_mesh()
            .x_labels(area.dim_in_pixel().0 as usize / 70)
            .y_labels(12)
            .x_label_formatter(&|value| x.label(*value))
            .y_label_formatter(&|value| y.label(*value))
            .axis_style(colour(INK))
            .bold_line_style(colour(GRID))
            .light_line_style(TRANSPARENT)
            .label_style(font(16))
            .x_desc(&self.axes[0].1)
            .y_desc(&self.axes[1].1)
            .draw()?;
        let band = |times: &Range<f64>| [(times.start, y.low), (times.end, y.high)];
        for style in [colour(INK).mix(0.12).filled(), colour(INK).mix(0.3).stroke_width(1)] {
            plot.draw_series(self.shaded.iter().map(|times| Rectangle::new(band(times), style)))?;
        }
        for (place, points) in &self.faint {
            plot.draw_series(LineSeries::new(points.clone(), colour(SERIES[place % SERIES_MAX]).mix(0.25)))?;
        }
        let width = if self.faint.is_empty() { 2 } else { 3 };
        for ((_, points), colour) in self.lines.iter().zip(SERIES.map(colour).into_iter().cycle()) {
            match points[..] {
                // A run of one second has a single point, which no line shows.
                [only] => plot.draw_series([Circle::new(only, 4, colour.filled())])?,
                _ if self.is_filled => plot.draw_series([Polygon::new(points.clone(), colour.mix(0.7))])?,
                _ => plot.draw_series(LineSeries::new(points.clone(), colour.stroke_width(width)))?,
            };
        }
        Ok(())
    }
}

fn svg(size: (u32, u32), draw: impl FnOnce(&Area<'_>) -> Drawn) -> String {
    let mut text = String::new();
    // Dropping the area completes the text.
    draw(&SVGBackend::with_string(&mut text, size).into_drawing_area())
        .expect("writing to memory does not fail");
    text
}

fn colour(rgb: u32) -> RGBColor {
    let [_, red, green, blue] = rgb.to_be_bytes();
    RGBColor(red, green, blue)
}

fn font(size: i32) -> TextStyle<'static> {
    ("sans-serif", size).into_font().color(&colour(INK))
}

/// The page of a run that lasts for days stays small, and still shows each stall.
fn thinned(points: &[(f64, f64)]) -> Points {
    let extremes = |stretch: &[(f64, f64)]| {
        let mut points = stretch.to_vec();
        points.sort_by(|one, other| one.1.total_cmp(&other.1));
        points.drain(1..points.len().max(2) - 1);
        points.sort_by(|one, other| one.0.total_cmp(&other.0));
        points
    };
    points.chunks(points.len().div_ceil(STRETCHES_MAX)).flat_map(extremes).collect()
}

pub fn tail_of(histogram: &Histogram<u64>) -> Points {
    tail_points(|share| Some(quantile(histogram, share)? as f64 / 1e3))
}

/// Pairs of the number of nines and the latency, for each quantile that `micros_at` knows.
pub fn tail_points(micros_at: impl Fn(f64) -> Option<f64>) -> Points {
    let steps = (0..=400).map(|step| f64::from(step) * 0.015);
    steps.filter_map(|nines| Some((nines, micros_at(1.0 - 10f64.powf(-nines))?))).collect()
}

#[derive(Clone, Copy)]
struct Axis {
    scale: Scale,
    low: f64,
    high: f64,
}

impl Axis {
    /// A little more than the values, so that no line lies on the frame.
    fn around(scale: Scale, values: impl Iterator<Item = f64> + Clone) -> Axis {
        let (least, most) = (values.clone().fold(f64::MAX, f64::min), values.fold(0.0, f64::max));
        let (low, high) = match scale {
            Scale::Linear => (0.0, 1.15 * most.max(1.0)),
            Scale::Log | Scale::Latency => (0.8 * least.min(most).max(0.1), 1.25 * most.max(1.0)),
            Scale::Seconds => (0.0, (most + least.min(0.5)).max(0.001)),
            Scale::Percentiles => (0.0, most.max(2.0)),
            Scale::Doublings => (1.0, most.max(2.0)),
        };
        Axis { scale, low, high }
    }

    fn label(self, value: f64) -> String {
        let (value, unit) = match (self.scale, value) {
            (Scale::Percentiles, _) => (100.0 * (1.0 - 10f64.powf(-value)), "%"),
            (Scale::Latency, 1e6..) => (value / 1e6, " s"),
            (Scale::Latency, 1e3..) => (value / 1e3, " ms"),
            (Scale::Latency, _) => (value, " µs"),
            (_, 1e6..) => (value / 1e6, "M"),
            (_, 1e4..) => (value / 1e3, "k"),
            _ => (value, ""),
        };
        format!("{}{unit}", (value * 1e4).round() / 1e4)
    }
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, (from, to): (i32, i32)) -> i32 {
        // Only a logarithmic axis starts above zero.
        let place = |value: f64| if self.low > 0.0 { value.max(self.low).ln() } else { value };
        let share = (place(*value) - place(self.low)) / (place(self.high) - place(self.low));
        from + (share.clamp(0.0, 1.0) * f64::from(to - from)).round() as i32
    }

    fn key_points<H: KeyPointHint>(&self, hint: H) -> Vec<f64> {
        let Axis { scale, low, high } = *self;
        let marks: Vec<f64> = match scale {
            Scale::Linear | Scale::Seconds => {
                plotters::coord::types::RangedCoordf64::from(low..high).key_points(hint)
            }
            Scale::Percentiles => vec![2f64.log10(), 1.0, 2.0, 3.0, 4.0, 5.0],
            Scale::Doublings => (0..8).map(|power| 2f64.powi(power)).collect(),
            Scale::Log | Scale::Latency => {
                let digits: &[f64] = match high / low {
                    ..4.0 => &[1.0, 1.5, 2.0, 3.0, 4.0, 5.0, 7.0],
                    ratio if 3.0 * ratio.log10() > hint.bold_points() as f64 => &[1.0],
                    _ => &[1.0, 2.0, 5.0],
                };
                let decades = low.log10().floor() as i32..=high.log10().ceil() as i32;
                decades
                    .flat_map(|decade| digits.iter().map(move |digit| digit * 10f64.powi(decade)))
                    .collect()
            }
        };
        marks.into_iter().filter(|mark| (low * 0.999..=high * 1.001).contains(mark)).collect()
    }

    fn range(&self) -> Range<f64> {
        self.low..self.high
    }
}
