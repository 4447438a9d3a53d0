//! What a comparison of peers looks like: a table for each row, and a page that adds their latencies.

use super::figures::{Entry, Peers, RowResult, Spread};
use super::rows::{Figure, ROWS, STREAM_ROWS};
use crate::output::chart::{Chart, tail_of};
use crate::output::{Report, about, grouped, write_json};
use crate::result::decode;
use std::path::Path;
use std::{fs, io};

const HEADINGS: [&str; 10] =
    ["", "msg/s", "CPU, ns/msg", "cores", "p50", "p99", "p99.9", "MiB", "relative score", "driver busy"];

/// A row's figures, with the one that counts beside what it is of the first system.
pub fn of_row(row: &RowResult) -> Report {
    let figure =
        ROWS.iter().chain(STREAM_ROWS).find(|known| known.name == row.name).map(|known| known.figure);
    let (mut rows, mut failures, mut notes) =
        (vec![HEADINGS.map(str::to_owned).to_vec()], Vec::new(), Vec::new());
    let mut chart = Chart::of_percentiles(&format!("{}: latency by percentile", row.name));
    for entry in &row.entries {
        // `peers.json` keeps the identifiers that scripts match.
        let name = entry.system.replace("limit, ", "baseline relay, ").replace(" a frame", "/frame");
        rows.push(cells(&name, entry, figure.and_then(|figure| entry.ratio(figure, &row.entries[0]))));
        failures.extend(entry.failed.iter().map(|reason| format!("{name}: {reason}")));
        if figure == Some(Figure::Memory) {
            notes.push(format!("{name}: {} bytes per connection", cell(entry.bytes_per_connection, 1.0, 0)));
        }
        chart.add(name, decode(&entry.response).iter().flat_map(tail_of));
    }
    let mut report = Report::default();
    report.heading(&format!("{}: {}", row.name, row.about));
    report.paragraph(&format!("ringbolt-loadgen {}", row.flags));
    report.table("dense", &rows, &[]);
    report.remarks("failed", failures);
    report
        .remarks("warning", row.interrupted.then_some("interrupted: only the runs that had finished count"));
    notes.iter().chain(&row.notes).for_each(|note| report.paragraph(note));
    report.chart(&chart, "");
    report
}

fn cells(name: &str, entry: &Entry, ratio: Option<f64>) -> Vec<String> {
    let latency = |micros: Option<Spread>| match micros.map(|spread| spread.median) {
        Some(1e3..) => cell(micros, 1e3, 2) + " ms",
        Some(_) => cell(micros, 1.0, 1) + " µs",
        None => "-".to_owned(),
    };
    let rate = match entry.rate_per_second.map(|spread| spread.median) {
        Some(1e6..) => cell(entry.rate_per_second, 1e6, 2) + " M",
        Some(1e4..) => cell(entry.rate_per_second, 1e3, 2) + " k",
        _ => cell(entry.rate_per_second, 1.0, 0),
    };
    vec![
        name.to_owned(),
        rate,
        cell(entry.cpu_nanos_per_message, 1.0, 1),
        cell(entry.cores, 1.0, 2),
        latency(entry.p50_micros),
        latency(entry.p99_micros),
        latency(entry.p999_micros),
        cell(entry.resident_bytes, f64::from(1 << 20), 1),
        ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
        entry.generator_busy.map_or("-".to_owned(), |busy| format!("{:.0} %", 100.0 * busy.median)),
    ]
}

/// The median with half the spread, as multiples of `unit`.
fn cell(spread: Option<Spread>, unit: f64, digits: usize) -> String {
    let Some(Spread { median, least, most }) = spread else { return "-".to_owned() };
    let number = |value: f64| if digits == 0 { grouped(value) } else { format!("{value:.digits$}") };
    format!("{} ±{}", number(median / unit), number((most - least) / 2.0 / unit))
}

pub fn write(peers: &Peers, folder: &Path) -> io::Result<()> {
    let mut page = Report::default();
    page.facts(about::of_command(peers.started_unix_millis, &peers.command_line, &peers.host));
    page.caption(&format!(
        "Medians of {} rounds of {} s ± half the range. The relative score compares a workload's main figure \
         with the first system; higher is better.",
        peers.rounds, peers.seconds
    ));
    peers.rows.iter().for_each(|row| page.append(&of_row(row)));
    fs::create_dir_all(folder)?;
    write_json(&folder.join("peers.json"), peers)?;
    fs::write(folder.join("index.html"), page.page("Peers", &peers.builds))
}
