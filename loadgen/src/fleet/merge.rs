//! Combines simultaneous runs of one workload. Histograms are added; percentiles are never averaged.

use crate::builds::Builds;
use crate::encoding::sum;
use crate::result::{Histograms, RunResult, Verdict, encode};
use ringbolt_driver::add;
use std::io;

/// The host and the server's usage are those that the first run saw.
pub fn merge(runs: &[RunResult]) -> io::Result<RunResult> {
    let (first, others) = runs.split_first().ok_or_else(|| io::Error::other("there is no run to merge"))?;
    let mut all = first.clone();
    others.iter().try_for_each(|run| add_run(&mut all, run))?;
    let delivered = (all.rates.delivered_per_second * all.rates.seconds).max(1.0);
    for server in all.usage.server.iter_mut().chain(&mut all.other_nodes) {
        server.cpu_nanos_per_message = server.cpu_seconds * 1e9 / delivered;
    }
    all.verdict = Verdict { pass: runs.iter().all(|run| run.verdict.pass), ..Verdict::default() };
    for (number, run) in (1..).zip(runs) {
        let named = |text| format!("generator {number}: {text}");
        all.verdict.reasons.extend(run.verdict.reasons.iter().map(named));
        all.verdict.warnings.extend(run.verdict.warnings.iter().map(named));
    }
    Ok(all)
}

fn add_run(all: &mut RunResult, run: &RunResult) -> io::Result<()> {
    all.outages.extend(run.outages.iter().cloned());
    add!(all.workload, run.workload, connections publishers subscribers subjects);
    all.counts.add(&run.counts);
    add!(all.rates, run.rates, sent_per_second delivered_per_second delivered_bytes_per_second);
    add!(all.usage, run.usage, generator_cpu_seconds);
    all.usage.generator_busy_share = all.usage.generator_busy_share.max(run.usage.generator_busy_share);
    all.workload.rate_asked = all.workload.rate_asked.zip(run.workload.rate_asked).map(|(a, b)| a + b);
    all.workload.driver_cores.extend(&run.workload.driver_cores);
    all.builds = Builds::of_all([&all.builds, &run.builds]);
    all.interrupted |= run.interrupted;
    if let Some((into, from)) = all.members.as_mut().zip(run.members) {
        add!(into, from, acknowledged refused unanswered keys moved);
    }
    for (into, from) in all.lanes.iter_mut().zip(&run.lanes) {
        add!(into, from, expected delivered);
        add_histogram(&mut into.response, &from.response)?;
        into.done.iter_mut().zip(&from.done).try_for_each(|(into, from)| add_histogram(into, from))?;
    }
    for (into, from) in all.intervals.iter_mut().zip(&run.intervals) {
        add!(into, from, gaps);
        into.gap_nanos_max = into.gap_nanos_max.max(from.gap_nanos_max);
        add_histograms(&mut into.latency, &from.latency)?;
    }
    all.intervals.extend(run.intervals.iter().skip(all.intervals.len()).cloned());
    add_histograms(&mut all.latency, &run.latency)
}

fn add_histograms(into: &mut Histograms, from: &Histograms) -> io::Result<()> {
    add_histogram(&mut into.response, &from.response)?;
    add_histogram(&mut into.service, &from.service)?;
    add_histogram(&mut into.lateness, &from.lateness)
}

fn add_histogram(into: &mut String, from: &String) -> io::Result<()> {
    sum([&*into, from]).map(|both| *into = encode(&both))
}
