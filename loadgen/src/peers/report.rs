//! What a comparison of peers looks like: a table a row, a page with all of them overlaid, and JSON.

use super::figures::{Entry, Peers, RowResult, Spread};
use super::rows::{Figure, ROWS};
use super::stream_rows::STREAM_ROWS;
use crate::output::{about, grouped, html, plot};
use crate::result::decode;
use std::fmt::Write;
use std::io;
use std::path::Path;

const COLUMNS: [&str; 9] = [
    "msg/s",
    "CPU, ns/msg",
    "cores",
    "p50, µs",
    "p99, µs",
    "p99.9, µs",
    "MiB",
    "relative score",
    "driver busy",
];

/// What counts in a row; `None` if there is none of that name.
fn figure_of(name: &str) -> Option<Figure> {
    let of_streams = STREAM_ROWS.iter().find(|row| row.name == name).map(|row| row.figure);
    ROWS.iter().find(|row| row.name == name).map(|row| row.figure).or(of_streams)
}

/// What stands beside a system's name, column by column.
fn cells(row: &RowResult, entry: &Entry) -> [String; COLUMNS.len()] {
    let ratio = row.entries.first().and_then(|first| ratio(figure_of(&row.name)?, first, entry));
    [
        rate(entry.rate_per_second),
        cell(entry.cpu_nanos_per_message, 1),
        cell(entry.cores, 2),
        cell(entry.p50_micros, 1),
        cell(entry.p99_micros, 1),
        cell(entry.p999_micros, 1),
        cell(entry.resident_bytes.map(|bytes| bytes.scaled(1.0 / f64::from(1 << 20))), 1),
        ratio.map_or("-".to_owned(), |ratio| format!("{ratio:.2}")),
        entry.generator_busy.map_or("-".to_owned(), |busy| format!("{:.0} %", 100.0 * busy.median)),
    ]
}

/// The name of a system in reports. `peers.json` keeps the identifier that scripts match.
fn display_name(entry: &Entry) -> String {
    entry.system.replace("limit, ", "baseline relay, ").replace(" a frame", "/frame")
}

/// Notes printed below a system's figures.
fn remarks(row: &RowResult, entry: &Entry) -> Vec<String> {
    let mut remarks: Vec<String> = entry.failed.iter().map(|reason| format!("failed: {reason}")).collect();
    if row.interrupted {
        remarks.push("interrupted: only the runs that had finished count".to_owned());
    }
    if figure_of(&row.name) == Some(Figure::Memory) {
        remarks.push(format!("{} bytes per connection", cell(entry.bytes_per_connection, 0)));
    }
    remarks
}

/// A row as text, the figure that counts beside what it is of the first system.
pub fn table(row: &RowResult) -> String {
    let mut out = format!("\n{}: {}\n  ringbolt-loadgen {}\n\n", row.name, row.about, row.flags);
    let _ = write!(out, "  {:<30}", "");
    out.extend(COLUMNS.map(|column| format!(" {column:>18}")));
    out.push('\n');
    for entry in &row.entries {
        let _ = write!(out, "  {:<30}", display_name(entry));
        out.extend(cells(row, entry).map(|cell| format!(" {cell:>18}")));
        out.push('\n');
        out.extend(remarks(row, entry).iter().map(|remark| format!("  {:<30} {remark}\n", "")));
    }
    out.extend(row.notes.iter().map(|note| format!("  {note}\n")));
    out
}

/// The same for the page.
fn table_of_page(row: &RowResult) -> String {
    let head: String = COLUMNS.iter().map(|column| format!("<th>{column}</th>")).collect();
    let mut rows = format!("<tr><th></th>{head}</tr>\n");
    for entry in &row.entries {
        let name = html::escaped(&display_name(entry));
        let data: String = cells(row, entry).iter().map(|cell| format!("<td>{cell}</td>")).collect();
        let _ = writeln!(rows, "<tr><th>{name}</th>{data}</tr>");
        for remark in remarks(row, entry) {
            let width = COLUMNS.len();
            let _ =
                writeln!(rows, "<tr><th></th><td colspan=\"{width}\">{}</td></tr>", html::escaped(&remark));
        }
    }
    let notes: String = row.notes.iter().map(|note| format!("<p>{}</p>", html::escaped(note))).collect();
    format!("<div class=\"wide\"><table class=\"figures dense\">\n{rows}</table></div>{notes}")
}

/// How many times as good as the first system, by the figure that counts.
pub fn ratio(figure: Figure, first: &Entry, entry: &Entry) -> Option<f64> {
    let median = |spread: Option<Spread>| spread.map(|spread| spread.median);
    let of = |entry: &Entry| match figure {
        Figure::Cpu => median(entry.cpu_nanos_per_message),
        Figure::P50 => median(entry.p50_micros),
        Figure::Rate => median(entry.rate_per_second).map(|rate| 1.0 / rate),
        Figure::Memory => median(entry.bytes_per_connection),
    };
    Some(of(first)? / of(entry)?).filter(|ratio| ratio.is_finite())
}

/// Messages a second with half the spread, in thousands or millions.
fn rate(spread: Option<Spread>) -> String {
    let (unit, divisor) = match spread {
        Some(Spread { median, .. }) if median >= 1e6 => (" M", 1e6),
        Some(Spread { median, .. }) if median >= 1e4 => (" k", 1e3),
        _ => return cell(spread, 0),
    };
    cell(spread.map(|spread| spread.scaled(1.0 / divisor)), 2) + unit
}

/// The median with half the spread.
fn cell(spread: Option<Spread>, digits: usize) -> String {
    let Some(Spread { median, least, most }) = spread else { return "-".to_owned() };
    let half = (most - least) / 2.0;
    if digits == 0 {
        return format!("{} ±{}", grouped(median), grouped(half));
    }
    format!("{median:.digits$} ±{half:.digits$}")
}

pub fn load(folder: &Path) -> io::Result<Peers> {
    Ok(serde_json::from_str(&std::fs::read_to_string(folder.join("peers.json"))?)?)
}

pub fn write(peers: &Peers, folder: &Path) -> io::Result<()> {
    std::fs::create_dir_all(folder)?;
    std::fs::write(folder.join("peers.json"), serde_json::to_string_pretty(peers)? + "\n")?;
    std::fs::write(folder.join("index.html"), page(peers)?)
}

fn page(peers: &Peers) -> io::Result<String> {
    let facts = [
        about::dates(peers.started_unix_millis.into_iter()),
        ("command", about::command(&peers.command_line)),
        about::both_hosts(&peers.host),
    ];
    let mut body = format!(
        "{}<section><p class=\"note\">Medians of {} rounds of {} s ± half the range. The relative \
         score compares a workload's main figure with the first system; higher is better.</p></section>\n",
        about::html(&facts),
        peers.rounds,
        peers.seconds
    );
    for row in &peers.rows {
        let _ = writeln!(
            body,
            "<section><h2>{}</h2><p class=\"note\">{}: ringbolt-loadgen {}</p>{}</section>",
            html::escaped(&row.about),
            row.name,
            html::escaped(&row.flags),
            table_of_page(row)
        );
        let responses: Vec<_> =
            row.entries.iter().map(|entry| decode(&entry.response)).collect::<io::Result<_>>()?;
        let names: Vec<String> = row.entries.iter().map(display_name).collect();
        let lines: Vec<_> =
            names.iter().cloned().zip(&responses).filter(|(_, response)| !response.is_empty()).collect();
        if lines.is_empty() {
            continue;
        }
        let title = format!("{}: latency by percentile", row.name);
        let picture = plot::percentiles(&lines).map_err(|error| io::Error::other(error.to_string()))?;
        let names: Vec<String> = lines.into_iter().map(|(name, _)| name).collect();
        html::section(&mut body, &title, &names, &picture);
    }
    Ok(html::page("Peers", &peers.builds, &body))
}
