//! Reads the percentile table of HdrHistogram's tools, in its plain or its CSV form. The hdrhistogram crate
//! has no reader for it.

use super::lines::Lines;
use super::options::{Options, RESPONSE};
use super::unit::Unit;
use crate::compare::distribution::{Distribution, SAMPLES_MAX, Step};
use crate::compare::side::Round;
use crate::output::hgrm::UNIT_PREFIX;
use crate::output::hlog::INTERRUPTED_PREFIX;
use std::io::BufRead;

/// Tables usually have about a hundred rows.
const ROWS_MAX: usize = 1_000_000;
/// Larger than any value in a histogram, and small enough that no calculation overflows.
const VALUE_MAX: f64 = 1e20;
/// Up to version 0.2.0 the load generator did not state the unit. Its tables have these numbers of buckets,
/// of sub-buckets and of decimals in a percentile. wrk2 has the same buckets, but six decimals.
const OWN_LAYOUT: (Option<f64>, Option<f64>, usize) = (Some(27.0), Some(2048.0), 12);

pub(super) fn is_header(line: &str) -> bool {
    let names = line.split(|letter: char| letter.is_whitespace() || matches!(letter, ',' | '"'));
    names.filter(|name| !name.is_empty()).take(3).eq(["Value", "Percentile", "TotalCount"])
}

/// Values are in the unit of the file.
struct Row {
    value: f64,
    /// The quantile that the writer looked up, from 0 to 1.
    share: f64,
    /// The number of samples up to and including the value.
    count: u64,
}

#[derive(Default)]
struct Table {
    has_header: bool,
    is_csv: bool,
    rows: Vec<Row>,
    decimals: usize,
    mean: Option<f64>,
    total: Option<f64>,
    buckets: Option<f64>,
    sub_buckets: Option<f64>,
    unit: Option<Unit>,
    interrupted: bool,
}

pub(super) fn read(mut lines: Lines<'_, impl BufRead>, options: &Options) -> Result<(Round, Unit), String> {
    let name = lines.name;
    if let Some(tag) = options.tag.as_deref().filter(|&tag| tag != RESPONSE) {
        return Err(format!(
            "{name}: a percentile table has no tags, so --tag {tag} cannot apply. Compare the .hlog file, or \
             give a value for each run, such as --tag auto,{tag}"
        ));
    }
    let mut table = Table::default();
    while let Some(line) = lines.read()? {
        table.add_line(&line).map_err(|error| lines.error(error))?;
    }
    let samples = table.samples().map_err(|error| lines.error(error))?;
    let unit = table.unit(options).map_err(|error| format!("{name}: {error}"))?;
    let mut notes = Vec::new();
    if table.unit.or(options.unit).is_none() {
        notes.push(format!(
            "{name} states no unit and is read as µs, as ringbolt-loadgen 0.2 wrote it. If another tool \
             wrote it, give its unit with --unit"
        ));
    }
    let latency = table.distribution(samples, unit);
    Ok((Round { latency, interrupted: table.interrupted, notes, ..Round::default() }, unit))
}

impl Table {
    fn add_line(&mut self, line: &str) -> Result<(), String> {
        if line.starts_with('#') {
            return self.add_comment(line);
        }
        if is_header(line) {
            if self.has_header {
                return Err("a second table starts here: save each table in its own file".to_owned());
            }
            self.has_header = true;
            self.is_csv = line.contains(',');
            return Ok(());
        }
        // Tools such as wrk2 print a report around the table.
        let is_outside = !self.has_header || self.total.is_some();
        if is_outside || line.bytes().all(|byte| byte == b',') {
            return Ok(());
        }
        self.add_row(line)
    }

    fn add_row(&mut self, line: &str) -> Result<(), String> {
        let cells: Vec<&str> = if self.is_csv {
            // Spreadsheets pad rows with empty cells.
            line.trim_end_matches(',').split(',').take(5).map(|cell| cell.trim().trim_matches('"')).collect()
        } else {
            line.split_whitespace().take(5).collect()
        };
        let row = parse_row(&cells).ok_or(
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
        self.decimals = cells[1].split_once('.').map_or(0, |(_, decimals)| decimals.len());
        self.rows.push(row);
        Ok(())
    }

    /// The footer has lines such as `#[Max = 1.5, Total count = 100]`.
    fn add_comment(&mut self, line: &str) -> Result<(), String> {
        self.interrupted |= line.starts_with(INTERRUPTED_PREFIX);
        if let Some(rest) = line.strip_prefix(UNIT_PREFIX) {
            self.unit = Some(rest.strip_suffix(']').ok_or("the unit is truncated")?.parse()?);
            return Ok(());
        }
        let Some(rest) = line.strip_prefix("#[").filter(|_| self.has_header) else { return Ok(()) };
        let fields = rest.strip_suffix(']').ok_or("the footer is truncated")?;
        for (key, value) in fields.split(", ").filter_map(|field| field.split_once('=')) {
            let field = match key.trim() {
                "Mean" => &mut self.mean,
                "Total count" | "TotalCount" => &mut self.total,
                "Buckets" => &mut self.buckets,
                "SubBuckets" => &mut self.sub_buckets,
                _ => continue,
            };
            let invalid = || format!("{} is not a number such as 12.345", key.trim());
            *field = Some(parse_number(value.trim(), VALUE_MAX).ok_or_else(invalid)?);
        }
        Ok(())
    }

    /// Checks that the table is complete, and returns its number of samples.
    fn samples(&self) -> Result<u64, String> {
        let Some(last) = self.rows.last().filter(|row| row.count > 0) else {
            return Err("the table contains no samples".to_owned());
        };
        if last.share < 1.0 {
            return Err("the table is truncated: its last row is not the percentile 1.0".to_owned());
        }
        match self.total {
            None if !self.is_csv => Err("the table is truncated: the footer has no total count".to_owned()),
            Some(total) if total != last.count as f64 => {
                Err(format!("the footer counts {total} samples, but the rows count {}", last.count))
            }
            _ => Ok(last.count),
        }
    }

    fn unit(&self, options: &Options) -> Result<Unit, String> {
        let has_own_layout = (self.buckets, self.sub_buckets, self.decimals) == OWN_LAYOUT;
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
            }
        }
        Distribution { steps, mean_micros: self.mean.map(|mean| mean * micros_per_unit) }
    }
}

/// The fourth column follows from the second, and the last row may lack it.
fn parse_row(cells: &[&str]) -> Option<Row> {
    let ([value, share, count] | [value, share, count, _]) = cells else { return None };
    Some(Row {
        value: parse_number(value, VALUE_MAX)?,
        share: parse_number(share, 1.0)?,
        count: count.parse().ok().filter(|&count| count <= SAMPLES_MAX)?,
    })
}

fn parse_number(text: &str, most: f64) -> Option<f64> {
    text.parse().ok().filter(|number| (0.0..=most).contains(number))
}
