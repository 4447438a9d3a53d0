//! A run as text.

use super::about;
use super::phrases::{grouped, item, workload};
use crate::histogram::{LatencySet, QUANTILES, quantile};
use crate::result::{Lane, RunResult, decode};
use hdrhistogram::Histogram;
use ringbolt_protocol::text;
use std::fmt::Write;

/// A run that flaps has many outages. `run.json` lists them all.
const OUTAGES_MAX: usize = 20;

/// The run's figures, aligned for a terminal.
pub fn table(run: &RunResult) -> String {
    let mut out = String::new();
    // Writing to a String cannot fail.
    let _ = write(run, &mut out);
    text::lines(out)
}

fn write(run: &RunResult, out: &mut String) -> std::fmt::Result {
    verdict(run, out)?;
    writeln!(out)?;
    for (name, figure, rest) in totals(run) {
        writeln!(out, "  {name:<10} {figure:>14} {rest}")?;
    }
    lanes(run, out)?;
    match run.latency.decode() {
        Ok(set) => latencies(&set, out),
        Err(error) => writeln!(out, "  the histograms cannot be read: {error}"),
    }
}

/// Rates, counts and costs, which the page shows too: a name, a figure, and the words after it.
pub(super) fn totals(run: &RunResult) -> Vec<(&'static str, String, String)> {
    let (rates, counts, item) = (&run.rates, &run.counts, item(run));
    let payload = format!("{item}/s, {:.1} MB/s of payload", rates.delivered_bytes_per_second / 1e6);
    let faults = format!(
        "of {} expected; {} lost, {} duplicated, {} reordered, {} corrupted",
        grouped(counts.expected as f64),
        counts.lost,
        counts.duplicated,
        counts.reordered,
        counts.corrupted
    );
    let mut rows = vec![
        ("sent", grouped(rates.sent_per_second), format!("{item}/s")),
        ("delivered", grouped(rates.delivered_per_second), payload),
        ("checked", grouped(counts.delivered as f64), faults),
    ];
    for (number, outage) in (1..).zip(&run.outages).take(OUTAGES_MAX) {
        rows.push(("outage", format!("{number} of {}:", run.outages.len()), about::outage(outage)));
    }
    for server in run.usage.server.iter().chain(&run.other_nodes) {
        let rest = format!(
            "ns CPU per {}; {:.2} cores; {:.1} MiB resident ({:+.1})",
            item.replace("msg", "message"),
            server.cpu_seconds / rates.seconds,
            server.resident_bytes as f64 / 1048576.0,
            server.resident_bytes_growth as f64 / 1048576.0
        );
        rows.push(("server", format!("{:.0}", server.cpu_nanos_per_message), rest));
    }
    if let Some(balance) = &run.shards {
        let rest = format!("of {} used; {}", balance.busy.len(), balance.shares());
        rows.push(("shards", format!("{:.1}", balance.shards_used()), rest));
        if let Some(share) = balance.on_packet_cpu {
            let rest = "% of connections on their packets' CPU".to_owned();
            rows.push(("placement", format!("{:.0}", 100.0 * share), rest));
        }
    }
    rows.push(("generator", format!("{:.0}", 100.0 * run.usage.generator_busy_share), "% busy".to_owned()));
    if let Some(members) = &run.members {
        let rest =
            format!("acknowledged; {} refused, {} never answered", members.refused, members.unanswered);
        rows.push(("members", grouped(members.acknowledged as f64), rest));
        if members.keys > 0 {
            let rest = format!("keys; {} times a key moved to another member", members.moved);
            rows.push(("keys", members.keys.to_string(), rest));
        }
    }
    rows
}

fn verdict(run: &RunResult, out: &mut String) -> std::fmt::Result {
    let workload = &run.workload;
    let word = if run.verdict.pass { "PASS" } else { "FAIL" };
    writeln!(
        out,
        "\n{word}  {}: {} over {} at {}",
        run.name,
        workload.kind,
        format!("{:?}", workload.dialect).to_lowercase(),
        workload.address
    )?;
    writeln!(out, "      {}", self::workload(run))?;
    let mut facts = vec![about::dates([run.started_unix_millis].into_iter())];
    facts.extend(about::server(run).map(|server| ("server", server)));
    facts.extend(about::hosts(run));
    out.push_str(&about::text(&facts));
    out.push_str(&run.builds.line("      "));
    for reason in &run.verdict.reasons {
        writeln!(out, "      failed: {reason}")?;
    }
    for target in run.verdict.targets.iter().filter(|target| target.pass) {
        writeln!(out, "      reached: {}: {}", target.asked, target.seen)?;
    }
    for warning in &run.verdict.warnings {
        writeln!(out, "      warning: {warning}")?;
    }
    Ok(())
}

fn lanes(run: &RunResult, out: &mut String) -> std::fmt::Result {
    let done = run.lanes.iter().any(|lane| lane.done.is_some());
    if !run.lanes.is_empty() {
        lane_table("lane, µs", run, |lane| Some(lane.response.as_str()), out)?;
    }
    if done {
        lane_table("until done", run, |lane| lane.done.as_deref(), out)?;
    }
    Ok(())
}

fn lane_table<'r>(
    title: &str,
    run: &'r RunResult,
    histogram: impl Fn(&'r Lane) -> Option<&'r str>,
    out: &mut String,
) -> std::fmt::Result {
    writeln!(out, "\n  {title:<12} {:>10} {:>10} {:>10} {:>10}  delivered", "p50", "p99", "p99.9", "max")?;
    for lane in &run.lanes {
        let Some(Ok(times)) = histogram(lane).map(decode) else { continue };
        let at = |share| quantile(&times, share).map_or("-".to_owned(), micros);
        let (p50, p99, p999) = (at(0.5), at(0.99), at(0.999));
        let (delivered, expected) = (grouped(lane.delivered as f64), grouped(lane.expected as f64));
        let most = micros(times.max());
        writeln!(
            out,
            "  {:<12} {p50:>10} {p99:>10} {p999:>10} {most:>10}  {delivered} of {expected}",
            lane.name
        )?;
    }
    Ok(())
}

/// The headings, and a row for each percentile, the maximum and the mean.
pub(super) fn latency_rows(set: &LatencySet) -> Vec<[String; 4]> {
    let row = |name: &str, value: &dyn Fn(&Histogram<u64>) -> Option<u64>| {
        let cell = |histogram| value(histogram).map_or("-".to_owned(), micros);
        [name.to_owned(), cell(&set.response), cell(&set.service), cell(&set.lateness)]
    };
    let mut rows = vec![["latency, µs", "response", "service", "send delay"].map(str::to_owned)];
    rows.extend(QUANTILES.map(|(name, share)| row(name, &|histogram| quantile(histogram, share))));
    rows.push(row("max", &|histogram| Some(histogram.max())));
    rows.push(row("mean", &|histogram| Some(histogram.mean() as u64)));
    rows
}

fn latencies(set: &LatencySet, out: &mut String) -> std::fmt::Result {
    writeln!(out)?;
    let mut unresolved = false;
    for [name, response, service, delay] in latency_rows(set) {
        unresolved |= response == "-";
        writeln!(out, "  {name:<11} {response:>12} {service:>12} {delay:>12}")?;
    }
    writeln!(out, "  {} samples", grouped(set.response.len() as f64))?;
    if unresolved {
        writeln!(out, "  - : not reported, because fewer than ten samples lie above this percentile")?;
    }
    Ok(())
}

/// A histogram in a line.
pub fn summary(histogram: &hdrhistogram::Histogram<u64>) -> String {
    let [p50, p99] =
        [0.5, 0.99].map(|share| crate::histogram::quantile(histogram, share).map_or("-".to_owned(), micros));
    format!(
        "p50 {p50}, p99 {p99}, max {} µs ({} samples)",
        micros(histogram.max()),
        grouped(histogram.len() as f64)
    )
}

/// Microseconds with a tenth.
pub fn micros(nanos: u64) -> String {
    format!("{:.*}", if (1..10_000).contains(&nanos) { 2 } else { 1 }, nanos as f64 / 1e3)
}

#[cfg(test)]
mod tests {
    #[test]
    fn thousands_stand_apart() {
        assert_eq!(super::grouped(1_234_567.4), "1 234 567");
        assert_eq!(super::grouped(12.0), "12");
    }
}
