//! One run, as a table for a terminal, as a page and as files. The page opens with a headline and the
//! circumstances, so that it needs no covering note.

use super::chart::{Chart, tail_of};
use super::header::Header;
use super::phrases::{grouped, item, percentile, time, workload};
use super::report::Report;
use super::timeline::{self, Timeline};
use super::{about, hgrm, hlog};
use crate::histogram::{LatencySet, QUANTILES, quantile};
use crate::outage::Outage;
use crate::result::{Lane, RunResult, decode};
use hdrhistogram::Histogram;
use std::io;
use std::path::Path;

/// A run that flaps has many outages. `run.json` lists them all.
const OUTAGES_MAX: usize = 20;

type OfLane = fn(&Lane) -> Option<&String>;
/// The heading of a table, the title of a chart, and their histogram.
const LANE_TIMES: [(&str, &str, OfLane); 2] = [
    ("lane", "Latency by percentile, by lane", |lane| Some(&lane.response)),
    ("until done", "Time until done by percentile, by lane", |lane| lane.done.as_ref()),
];

/// The run's verdict and figures, aligned for a terminal.
pub fn table(run: &RunResult) -> String {
    let mut report = Report::default();
    let mut facts = vec![("workload", workload(run)), about::dates([run.started_unix_millis].into_iter())];
    facts.extend(about::server(run).map(|server| ("server", server)));
    report.facts(facts.into_iter().chain(about::hosts(run)));
    report.append(&remarks(run));
    report.print("\n");
    match run.latency.decode() {
        Ok(set) => add_figures(&mut report, run, &set),
        Err(error) => report.paragraph(&format!("the histograms cannot be read: {error}")),
    }
    let (kind, address) = (&run.workload.kind, &run.workload.address);
    let dialect = format!("{:?}", run.workload.dialect).to_lowercase();
    let found =
        run.highest_rate().map_or(String::new(), |rate| format!("the highest rate is {rate}\n      "));
    let title =
        format!("\n{}  {found}{}: {kind} over {dialect} at {address}\n", run.verdict.word(), run.name);
    ringbolt_protocol::text::lines(title) + &report.text()
}

/// What the verdict rests on, and what makes the figures doubtful.
pub fn remarks(run: &RunResult) -> Report {
    let mut report = Report::default();
    report.print(&run.builds.line("  "));
    report.remarks("failed", &run.verdict.reasons);
    report.remarks("reached", reached(run));
    report.remarks("warning", &run.verdict.warnings);
    report
}

fn reached(run: &RunResult) -> impl Iterator<Item = String> {
    let targets = run.verdict.targets.iter();
    let reached = targets.filter(|target| target.pass && Some(target.seen.as_str()) != run.highest_rate());
    reached.map(|target| format!("{}: {}", target.asked, target.seen))
}

pub fn page(run: &RunResult) -> io::Result<String> {
    let (set, timeline, mut page) = (run.latency.decode()?, Timeline::of(run), Report::default());
    add_headline(&mut page, run, &set.response, &timeline);
    page.facts(about::of_runs([("", run)]));
    page.remarks("warning", &run.verdict.warnings);
    let Timeline { p50, p99, max, send_delay_max, rate } = timeline;
    let latency =
        [("p50", p50), ("p99", p99), ("max", max), ("generator's longest send delay", send_delay_max)];
    timeline::add_charts(&mut page, latency, [("delivered", rate)], Some(run));
    let mut chart = Chart::of_percentiles("Latency by percentile");
    times(&set).into_iter().for_each(|(name, histogram)| chart.add(name, tail_of(histogram)));
    page.chart(&chart, "The response time is the generator's send delay plus the service time.");
    for (_, title, histogram) in LANE_TIMES {
        let mut chart = Chart::of_percentiles(title);
        lanes(run, histogram).for_each(|(lane, times)| chart.add(&lane.name, tail_of(&times)));
        page.chart(&chart, "");
    }
    page.heading("Figures");
    add_figures(&mut page, run, &set);
    timeline::add_noise(&mut page, &[(String::new(), run)]);
    about::add_settings(&mut page, run);
    Ok(page.page(&run.name, &run.builds))
}

fn add_headline(page: &mut Report, run: &RunResult, response: &Histogram<u64>, timeline: &Timeline) {
    let mut sentence = format!("{}: ", run.verdict.word());
    sentence.extend(run.highest_rate().map(|rate| format!("the highest rate is {rate}. ")));
    sentence.extend(run.verdict.reasons.iter().map(|reason| format!("{reason}. ")));
    sentence += &format!("{} {}/s delivered", grouped(run.rates.delivered_per_second), item(run));
    for (name, share) in [("median latency", 0.5), ("p99", 0.99)] {
        sentence.extend(quantile(response, share).map(|nanos| format!(", {name} {}", time(nanos))));
    }
    let mut notes = Vec::new();
    if let Some(&(middle, micros)) = timeline.max.iter().max_by(|one, other| one.1.total_cmp(&other.1)) {
        let mut note = format!("The slowest response took {}", time((micros * 1e3) as u64));
        let interval = run.intervals.iter().rfind(|interval| interval.start_seconds <= middle);
        note.extend(interval.map(|one| {
            let end = ((one.start_seconds + one.seconds) * 1e3).round() / 1e3;
            format!(", between {} and {end} s", one.start_seconds)
        }));
        let delay = timeline.send_delay_max.iter().find(|delay| delay.0 == middle && 2.0 * delay.1 > micros);
        note.extend(
            delay.map(|delay| format!(", when the generator sent {} late", time((delay.1 * 1e3) as u64))),
        );
        notes.push(note + ".");
    }
    if !run.outages.is_empty() {
        let longest = run.outages.iter().map(|outage| outage.seconds).fold(0.0, f64::max);
        notes.push(format!(
            "Outages: {}, the longest of {}.",
            run.outages.len(),
            time((longest * 1e9) as u64)
        ));
    }
    notes.extend(reached(run).map(|target| format!("Reached {target}.")));
    page.headline(if run.verdict.pass { "pass" } else { "fail" }, &(sentence + "."), &notes.join(" "));
}

fn times(set: &LatencySet) -> [(&'static str, &Histogram<u64>); 3] {
    [("response", &set.response), ("service", &set.service), ("send delay", &set.lateness)]
}

fn lanes(run: &RunResult, histogram: OfLane) -> impl Iterator<Item = (&Lane, Histogram<u64>)> {
    run.lanes.iter().filter_map(move |lane| Some((lane, decode(histogram(lane)?).ok()?)))
}

fn add_figures(report: &mut Report, run: &RunResult, set: &LatencySet) {
    report.facts(totals(run).into_iter().map(|(name, figure, rest)| (name, format!("{figure} {rest}"))));
    for (heading, _, histogram) in LANE_TIMES {
        let mut rows = vec![[heading, "p50", "p99", "p99.9", "max", "delivered"].map(str::to_owned).to_vec()];
        for (lane, times) in lanes(run, histogram) {
            let [p50, p99, p999] = [0.5, 0.99, 0.999].map(|share| percentile(&times, share));
            let delivered =
                format!("{} of {}", grouped(lane.delivered as f64), grouped(lane.expected as f64));
            rows.push(vec![lane.name.clone(), p50, p99, p999, time(times.max()), delivered]);
        }
        if rows.len() > 1 {
            report.table("", &rows, &[]);
        }
    }
    let row = |name: &str, cell: &dyn Fn(&str, &Histogram<u64>) -> String| {
        Vec::from_iter([name.to_owned()].into_iter().chain(times(set).map(|(name, times)| cell(name, times))))
    };
    let mut rows = vec![row("latency", &|name, _| name.to_owned())];
    rows.extend(QUANTILES.map(|(name, share)| row(name, &|_, times| percentile(times, share))));
    rows.push(row("max", &|_, times| time(times.max())));
    rows.push(row("mean", &|_, times| time(times.mean() as u64)));
    report.table("", &rows, &[]);
    report.paragraph(&format!("{} samples", grouped(set.response.len() as f64)));
    if rows.iter().any(|row| row[1] == "-") {
        report.paragraph("- : not reported, because fewer than ten samples lie above this percentile");
    }
}

/// Rates, counts and costs: a name, a figure, and the words after it.
fn totals(run: &RunResult) -> Vec<(&'static str, String, String)> {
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
        rows.push(("outage", format!("{number} of {}:", run.outages.len()), describe(outage)));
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

fn describe(outage: &Outage) -> String {
    let Outage { address, start_seconds, seconds, connections, lost } = outage;
    format!(
        "{address} at {start_seconds:.1} s for {:.0} ms; {connections} connections moved, {lost} lost",
        seconds * 1e3
    )
}

/// Writes `run.json`, `run.hlog`, `run.hgrm` (response times) and `report.html`.
pub fn write_all(directory: &Path, run: &RunResult) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    run.save(&directory.join("run.json"))?;
    std::fs::write(directory.join("run.hlog"), hlog::render(run)?)?;
    let table = hgrm::render(&run.latency.decode()?.response) + &Header::of(run).comments();
    std::fs::write(directory.join("run.hgrm"), table)?;
    std::fs::write(directory.join("report.html"), page(run)?)
}
