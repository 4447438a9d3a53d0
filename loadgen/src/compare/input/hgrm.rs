//! Reads the percentile table of HdrHistogram's tools, plain or as CSV. The hdrhistogram crate has no reader
//! for it.

use super::reading::{Options, RESPONSE, Unit, each_line};
use crate::compare::distribution::{Distribution, SAMPLES_MAX, Step};
use crate::compare::side::Round;
use crate::output::header::Header;
use crate::output::hgrm::UNIT_PREFIX;

/// Tables usually have about a hundred rows.
const ROWS_MAX: usize = 1_000_000;
/// Larger than any value in a histogram, and small enough that no calculation overflows.
const VALUE_MAX: f64 = 1e20;
/// Up to version 0.2.0 the load generator did not state the unit. Its tables have these numbers of buckets,
/// of sub-buckets and of decimals in a percentile. wrk2 has the same buckets, but six decimals.
const OWN_LAYOUT: (Option<f64>, Option<f64>, usize) = (Some(27.0), Some(2048.0), 12);

/// How a table is written. A row starts with its value. Its count stands between the percentile and
/// `1/(1-Percentile)`, which may be missing.
#[derive(Clone, Copy, Default)]
pub(super) struct Layout {
    is_csv: bool,
    count_column: usize,
    /// From a heading such as `Value(ms)`.
    unit: Option<Unit>,
}

/// Values are in the unit of the file.
struct Row {
    value: f64,
    /// The quantile that the writer looked up, from 0 to 1.
    share: f64,
    /// The number of decimals with which it is written.
    decimals: usize,
    /// The number of samples up to and including the value.
    count: u64,
    /// The percentile is 1, and not only rounded to it.
    is_last: bool,
}

#[derive(Default)]
struct Table {
    has_header: bool,
    layout: Layout,
    rows: Vec<Row>,
    mean: Option<f64>,
    total: Option<f64>,
    buckets: Option<f64>,
    sub_buckets: Option<f64>,
    unit: Option<Unit>,
    comments: Header,
}

pub(super) fn read(
    name: &str,
    text: &str,
    layout: Layout,
    options: &Options,
) -> Result<(Round, Unit), String> {
    if let Some(tag) = options.tag.as_deref().filter(|&tag| tag != RESPONSE) {
        return Err(format!(
            "{name}: a percentile table has no tags, so --tag {tag} cannot apply. Compare the .hlog file, or \
             give a value for each run, such as --tag auto,{tag}"
        ));
    }
    let mut table = Table { layout, unit: layout.unit, ..Table::default() };
    let end = each_line(name, text, |line| table.add_line(line.trim()))?;
    let samples = table.samples().map_err(|error| format!("{end}: {error}"))?;
    let unit = table.unit(options).map_err(|error| format!("{name}: {error}"))?;
    let mut notes = Vec::new();
    if table.unit.or(options.unit).is_none() {
        notes.push(format!(
            "{name} states no unit and is read as µs, as ringbolt-loadgen 0.2 wrote it. If another tool \
             wrote it, give its unit with --unit"
        ));
    }
    let latency = table.distribution(samples, unit);
    Ok((Round { latency, header: table.comments, notes, ..Round::default() }, unit))
}

impl Table {
    fn add_line(&mut self, line: &str) -> Result<(), String> {
        if line.starts_with('#') {
            return self.add_comment(line);
        }
        if Layout::of_header(line).is_some() {
            if self.has_header {
                return Err("a second table starts here: save each table in its own file".to_owned());
            }
            self.has_header = true;
            return Ok(());
        }
        // Tools such as wrk2 print a report around the table.
        if !self.has_header || self.total.is_some() {
            return Ok(());
        }
        let row = self.layout.row(line).ok_or(
            "the row is truncated or invalid: expected a value, a percentile from 0 to 1 and a count, such \
             as 12.345 0.990000 9900",
        )?;
        let is_lower =
            |last: &Row| row.value < last.value || row.share < last.share || row.count < last.count;
        if self.rows.last().is_some_and(is_lower) {
            return Err(
                "the row is truncated or out of order: a column is lower than in the row above".into()
            );
        }
        if self.rows.len() == ROWS_MAX {
            return Err(format!("the table has more than {ROWS_MAX} rows"));
        }
        self.rows.push(row);
        Ok(())
    }

    /// The footer has lines such as `#[Max = 1.5, Total count = 100]`.
    fn add_comment(&mut self, line: &str) -> Result<(), String> {
        self.comments.read_comment(line);
        if let Some(rest) = line.strip_prefix(UNIT_PREFIX) {
            self.unit = Some(rest.strip_suffix(']').ok_or("the unit is truncated")?.parse()?);
            return Ok(());
        }
        let Some(rest) = line.strip_prefix("#[").filter(|_| self.has_header) else { return Ok(()) };
        let fields = rest.strip_suffix(']').ok_or("the footer is truncated")?;
        for (before, after) in fields.split('=').zip(fields.split('=').skip(1)) {
            let key = before.trim_end().rsplit([' ', ',']).next().unwrap_or_default();
            let field = match key {
                "Mean" => &mut self.mean,
                "count" | "TotalCount" => &mut self.total,
                "Buckets" => &mut self.buckets,
                "SubBuckets" => &mut self.sub_buckets,
                _ => continue,
            };
            let value =
                number(after.split_whitespace().next().unwrap_or_default().trim_end_matches(','), VALUE_MAX);
            *field = Some(value.ok_or_else(|| format!("{key} is not a number such as 12.345"))?);
        }
        Ok(())
    }

    /// Checks that the table is complete, and returns its number of samples.
    fn samples(&self) -> Result<u64, String> {
        if self.rows.last().is_some_and(|row| row.count == 0 && row.value > 0.0) {
            return Err(
                "the table has no counts: TotalCount must be the number of samples up to each row".into()
            );
        }
        let Some(last) = self.rows.last().filter(|row| row.count > 0) else {
            return Err("the table contains no samples".to_owned());
        };
        if last.share < 1.0 || !last.is_last && self.total.is_none() {
            return Err("the table is truncated: its last row is not the percentile 1.0".to_owned());
        }
        match self.total {
            Some(total) if total != last.count as f64 => {
                Err(format!("the footer counts {total} samples, but the rows count {}", last.count))
            }
            _ => Ok(last.count),
        }
    }

    fn unit(&self, options: &Options) -> Result<Unit, String> {
        let has_own_layout =
            self.rows.last().is_some_and(|row| (self.buckets, self.sub_buckets, row.decimals) == OWN_LAYOUT);
        match (self.unit, options.unit) {
            (Some(stated), _) => Ok(stated),
            (None, Some(given)) if has_own_layout && options.is_unit_shared && given != Unit::Micros => {
                Err(format!(
                    "--unit {given} is ambiguous, because the table looks like one of ringbolt-loadgen 0.2, \
                     which wrote us. Give a unit for each run, such as --unit us,{given}"
                ))
            }
            (None, Some(given)) => Ok(given),
            (None, None) if has_own_layout => Ok(Unit::Micros),
            (None, None) => Err(Unit::UNKNOWN.to_owned()),
        }
    }

    /// A row gives the value of every rank from that of its percentile up to its count.
    fn distribution(&self, samples: u64, unit: Unit) -> Distribution {
        let micros_per_unit = unit.nanos() / 1e3;
        let mut steps: Vec<Step> = Vec::new();
        for row in &self.rows {
            let below = steps.last().map_or(0, |step| step.last);
            if row.count > below {
                let micros = row.value * micros_per_unit;
                let is_repeated = steps.last().is_some_and(|step| step.micros == micros);
                let rank = if is_repeated { 0 } else { (row.share * samples as f64).ceil() as u64 };
                steps.push(Step { micros, first: rank.clamp(below + 1, row.count), last: row.count });
            } else if let Some(step) = steps.last_mut().filter(|step| row.is_last && step.first == samples) {
                // Tools that derive their counts from the percentile reach the total before the maximum.
                step.micros = row.value * micros_per_unit;
            }
        }
        Distribution { steps, mean_micros: self.mean.map(|mean| mean * micros_per_unit) }
    }
}

impl Layout {
    pub fn of_header(line: &str) -> Option<Layout> {
        let is_csv = line.contains(',');
        let names = cells(line, is_csv);
        let (unit, count_column) = match names[..] {
            // The Rust library speaks of quantiles.
            [value, "QuantileValue", "QuantileIteration", "TotalCount", ..] => {
                (value.strip_prefix("Value")?, 3)
            }
            [value, "Percentile", "TotalCount", ..] => (value.strip_prefix("Value")?, 2),
            _ => return None,
        };
        Some(Layout { is_csv, count_column, unit: unit.trim_matches(['(', ')']).parse().ok() })
    }

    fn row(&self, line: &str) -> Option<Row> {
        let cells = cells(line, self.is_csv);
        let (&[share, count] | &[share, count, _]) = cells.get(self.count_column - 1..)? else { return None };
        let inverse = cells.get(self.count_column + 1).and_then(|cell| number(cell, VALUE_MAX));
        Some(Row {
            value: number(cells[0], VALUE_MAX)?,
            share: number(share, 1.0)?,
            decimals: share.split_once('.').map_or(0, |(_, decimals)| decimals.len()),
            count: number(count, SAMPLES_MAX as f64).filter(|count| count.fract() == 0.0)? as u64,
            is_last: number(share, 1.0)? == 1.0 && inverse.is_none_or(stands_for_infinity),
        })
    }
}

/// The first cells of a line, without their quotes. No table has as many.
fn cells(line: &str, is_csv: bool) -> Vec<&str> {
    let cells = line.split(|letter: char| if is_csv { letter == ',' } else { letter.is_whitespace() });
    cells
        .map(|cell| cell.trim().trim_matches('"'))
        .filter(|cell| is_csv || !cell.is_empty())
        .take(8)
        .collect()
}

fn number(cell: &str, most: f64) -> Option<f64> {
    cell.parse().ok().filter(|number| (0.0..=most).contains(number))
}

/// `1/(1-Percentile)` is infinite in the last row. `nats latency` and Vegeta write 10000000 there, and others
/// zero or the largest integer. A percentile that was only rounded to 1 has none of these, because the
/// libraries choose their percentiles by halving.
fn stands_for_infinity(inverse: f64) -> bool {
    inverse == 0.0 || inverse > SAMPLES_MAX as f64 || (0..16).any(|power| inverse == 10_u64.pow(power) as f64)
}
