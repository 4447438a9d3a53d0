//! From what was measured to a result: counts, rates, verdict.

use crate::balance::Balance;
use crate::builds::Builds;
use crate::engine::Outcome;
use crate::histogram::{LatencySet, quantile};
use crate::host::{Fingerprint, ProcessUsage};
use crate::observer::Bench;
use crate::parse::name_of;
use crate::result::{
    Counts, Histograms, Interval, Lane, MemberCounts, Rates, RunResult, SCHEMA_VERSION, ServerUsage, Usage,
    Verdict, WorkloadSummary, encode,
};
use crate::targets::Target;
use crate::words::redact;
use crate::workload::{Kind, LANES, Pacing, Ramp, Workload};
use ringbolt_protocol::command::Priority;
use ringbolt_ring::Address;

/// A run that sent less than this share of what was asked missed its rate.
const RATE_SHARE_MIN: f64 = 0.99;
/// And this many standard deviations less where arrivals are a matter of chance.
const DEVIATIONS_MAX: f64 = 4.0;
/// A backlog may grow by this time, or by this share of the run if that is more.
const BACKLOG_SECONDS_MAX: f64 = 0.2;
const BACKLOG_SHARE_MAX: f64 = 0.01;
/// At a low constant rate, so many messages may be under way at the end without being a backlog.
const IN_FLIGHT_MAX: f64 = 32.0;
/// Short runs with a count check installations, also on busy hosts, so a smaller backlog only warns there.
const COUNTED_BACKLOG_SECONDS_MAX: f64 = 0.5;
/// Above this share of the response P99.9, the generator's own lateness explains the tail.
const LATENESS_SHARE_MAX: f64 = 0.2;
/// A driver with less idle time than this leaves has its own queue.
pub(crate) const BUSY_SHARE_MAX: f64 = 0.9;
/// A driver with less work than this is late because it lost its core, and not because of its load.
const RELAXED_SHARE_MAX: f64 = 0.5;

pub fn judge(workload: &Workload, address: &Address, outcome: &Outcome) -> RunResult {
    let recorder = &outcome.recorder;
    let total = recorder.total();
    let seconds = (outcome.window.stop - outcome.window.start) as f64 / 1e9;
    let counts = Counts {
        lost: recorder.counts.expected.saturating_sub(recorder.counts.delivered),
        overflow: total.overflow,
        negative: total.negative,
        ..recorder.counts
    };
    let rates = Rates {
        sent_per_second: recorder.sent_measured as f64 / seconds,
        delivered_per_second: recorder.delivered_measured as f64 / seconds,
        delivered_bytes_per_second: recorder.delivered_bytes_measured as f64 / seconds,
        seconds,
    };
    let members = MemberCounts { keys: workload.members.keys, ..recorder.members.counts };
    let mut run = RunResult {
        schema_version: SCHEMA_VERSION,
        name: workload.name.clone(),
        started_unix_millis: outcome.started_unix_millis,
        command_line: command_line(),
        interrupted: false,
        workload: summary(workload, address),
        other_nodes: outcome.observed.other_nodes.iter().map(|node| server_usage(node, outcome)).collect(),
        shards: outcome.observed.shards.clone().ok().flatten(),
        counts,
        rates,
        verdict: Verdict::default(),
        latency: Histograms::of(&total),
        lanes: lanes(workload, outcome),
        members: workload.members.group.contains(";ack").then_some(members),
        intervals: intervals(outcome),
        usage: Usage {
            generator_cpu_seconds: outcome.generator_cpu_seconds,
            generator_busy_share: recorder.busy_share_max,
            server: outcome.observed.server.as_ref().map(|server| server_usage(server, outcome)),
        },
        particulars: None,
        outages: recorder.timeline.outages(recorder.window.start..recorder.window.stop),
        server: outcome.observed.facts.clone(),
        host: Fingerprint::gather(),
        builds: Builds::of_run(),
    };
    run.verdict = verdict(workload, outcome, &total, &run);
    if outcome.interrupted {
        let asked = workload.duration.as_secs_f64();
        run.interrupt(format!("interrupted after {seconds:.1} s of {asked:.1} s"));
    }
    run
}

/// Judges a run of streams or tasks. `faults` is what its own checks and its clean-up have found.
pub(crate) fn judge_load(
    kind: &str,
    bench: Bench<'_>,
    mut outcome: Outcome,
    faults: Vec<String>,
) -> RunResult {
    outcome.faults.extend(faults);
    // Several drivers often meet the same.
    outcome.faults.dedup();
    // A write costs every replica, so the nodes count together.
    let observed = &mut outcome.observed;
    for (before, after) in std::mem::take(&mut observed.other_nodes) {
        observed.server = observed.server.map(|sum| (sum.0.plus(before), sum.1.plus(after)));
    }
    let mut run = judge(bench.workload, &bench.nodes[0].address, &outcome);
    kind.clone_into(&mut run.workload.kind);
    if crate::interrupts::caught() && !run.interrupted {
        run.interrupt("interrupted before its last checks".to_owned());
    }
    run
}

pub(crate) fn check_targets(run: &mut RunResult, targets: &[Target]) {
    for target in targets.iter().map(|target| target.look(run)).collect::<Vec<_>>() {
        if !target.pass {
            run.verdict.reasons.push(format!("{}: {}", target.asked, target.seen));
            run.verdict.pass = false;
        }
        run.verdict.targets.push(target);
    }
}

fn verdict(workload: &Workload, outcome: &Outcome, total: &LatencySet, run: &RunResult) -> Verdict {
    let RunResult { counts, rates, outages, .. } = run;
    let mut verdict = Verdict { reasons: outcome.faults.clone(), ..Verdict::default() };
    let mut fail = |wrong: bool, reason: String| {
        if wrong {
            verdict.reasons.push(reason);
        }
    };
    let words = outcome.recorder.last_words.as_deref().unwrap_or("no reason given");
    let lost = losses(workload, outcome, run);
    fail(lost.is_some(), lost.unwrap_or_default());
    // Where members fail on purpose, every message comes at least once.
    let twice = counts.duplicated > 0 && !workload.members.fails();
    fail(twice, format!("{} deliveries were duplicates", counts.duplicated));
    fail(counts.reordered > 0, format!("{} deliveries were out of order", counts.reordered));
    fail(counts.corrupted > 0, format!("{} payloads were corrupted", counts.corrupted));
    let refusal = outcome.recorder.refusal.as_deref().unwrap_or(words);
    fail(counts.refused > 0, format!("the server refused {} operations: {refusal}", counts.refused));
    fail(counts.disconnects > 0, format!("{} connections were lost: {words}", counts.disconnects));
    for outage in outages {
        fail(true, outage.describe(rates.seconds, outcome.counts_answers));
    }
    fail(counts.delivered == 0, "nothing was delivered".to_owned());
    fail(counts.overflow > 0, format!("{} latencies exceed the histogram's range", counts.overflow));
    if let (Pacing::Open { rate, poisson }, None) = (workload.pacing, workload.count) {
        let asked = mean_rate(rate, outcome);
        // The number of independent arrivals has its square root as standard deviation.
        let arrivals = asked * rates.seconds / f64::from(workload.batch);
        let chance = if poisson { DEVIATIONS_MAX / arrivals.max(1.0).sqrt() } else { 0.0 };
        let missed = rates.sent_per_second < (RATE_SHARE_MIN - chance) * asked;
        fail(missed, format!("sent {:.0} msg/s instead of the requested {asked:.0}", rates.sent_per_second));
    }
    let mut behind = backlog(workload, outcome, total, rates);
    let is_failure =
        |(seconds, _): &mut (f64, _)| workload.count.is_none() || *seconds > COUNTED_BACKLOG_SECONDS_MAX;
    verdict.reasons.extend(behind.take_if(is_failure).map(|(_, words)| words));
    verdict.pass = verdict.reasons.is_empty();
    verdict.warnings = warnings(total, outcome.recorder.busy_share_max);
    verdict.warnings.extend(behind.map(|(_, words)| words));
    verdict.warnings.extend(match &outcome.observed.shards {
        Ok(balance) => balance.as_ref().and_then(Balance::limit),
        Err(error) => Some(format!("the work of the shards is unknown: {error}")),
    });
    verdict
}

pub(crate) const OVERLOADED: &str = "the server was overloaded";
pub(crate) const PATH_OVERLOADED: &str = "the network or the disk was overloaded";
/// A server that falls behind with less than this share of a core is waiting, and not working.
const WAITING_CORES_MAX: f64 = 0.1;

/// A backlog that has grown during the measured part, although every message arrived in the end: its seconds,
/// and a description.
fn backlog(
    workload: &Workload,
    outcome: &Outcome,
    total: &LatencySet,
    rates: &Rates,
) -> Option<(f64, String)> {
    let (recorder, Pacing::Open { poisson, .. }) = (&outcome.recorder, workload.pacing) else { return None };
    let due =
        recorder.sent_measured as f64 * recorder.counts.expected as f64 / recorder.counts.sent.max(1) as f64;
    let service = |share| total.service.value_at_quantile(share) as f64 / 1e9;
    let seconds = match workload.count.is_some_and(|count| recorder.counts.sent >= count) {
        // The server has caught up after the last message, so only the latencies show the backlog.
        true => service(0.99) - service(0.01),
        false => rates.seconds * (1.0 - recorder.delivered_measured as f64 / due.max(1.0)),
    };
    let by_chance = (DEVIATIONS_MAX * due.sqrt()).min(if poisson { f64::MAX } else { IN_FLIGHT_MAX });
    let chance = rates.seconds * by_chance / due.max(1.0);
    let has_grown = seconds > BACKLOG_SECONDS_MAX.max(BACKLOG_SHARE_MAX * rates.seconds).max(chance);
    let response = |share| total.response.value_at_quantile(share) as f64 / 1e9;
    // A stall near the end leaves the median low, and a distant server delays all messages alike.
    let is_overload = response(0.5) > seconds / 4.0 && response(0.99) - response(0.01) > seconds / 2.0;
    let (delivered, offered) = (rates.delivered_per_second, due / rates.seconds);
    let kept = match delivered < RATE_SHARE_MIN * offered {
        true => format!("delivered {delivered:.0} of {offered:.0} msg/s, and "),
        false => String::new(),
    };
    let cores =
        outcome.observed.server.map(|(before, after)| after.since(&before).cpu_seconds / rates.seconds);
    let cause = match cores.filter(|&cores| cores < WAITING_CORES_MAX) {
        Some(cores) => format!("{PATH_OVERLOADED}: the server used only {cores:.2} cores, but it"),
        None => format!("{OVERLOADED}: it"),
    };
    (has_grown && is_overload && !workload.may_shed)
        .then(|| (seconds, format!("{cause} {kept}fell {seconds:.1} s behind")))
}

fn warnings(total: &LatencySet, busy: f64) -> Vec<String> {
    let mut warnings = Vec::new();
    // A short run has too few samples for a p99.9.
    let at =
        |(name, share)| Some((name, quantile(&total.lateness, share)?, quantile(&total.response, share)?));
    if let Some((name, lateness, response)) =
        [("p99.9", 0.999), ("p99", 0.99), ("p90", 0.9)].into_iter().find_map(at)
        && lateness as f64 > LATENESS_SHARE_MAX * response as f64
    {
        let cause = if busy < RELAXED_SHARE_MAX {
            "the host paused the generator, which shows in the tail"
        } else {
            "the generator was the bottleneck in the tail"
        };
        let [lateness, response] = [lateness, response].map(crate::output::time);
        warnings.push(format!(
            "{cause}: at {name} it sent {lateness} late, and the response time was {response}"
        ));
    }
    if busy > BUSY_SHARE_MAX {
        warnings.push(format!(
            "the generator was the bottleneck: a thread was busy {:.0} % of the time; the server may be \
             faster than shown",
            100.0 * busy
        ));
    }
    if total.negative > 0 {
        warnings.push(format!("{} messages arrived before they were sent: clocks differ", total.negative));
    }
    warnings
}

/// What is missing that may not be.
fn losses(workload: &Workload, outcome: &Outcome, run: &RunResult) -> Option<String> {
    if !workload.may_shed {
        let what = match outcome.counts_answers {
            true => "operations got no answer, although the server may have stored them",
            false => "deliveries were lost",
        };
        let words = format!("{} of {} {what}", run.counts.lost, run.counts.expected);
        return (run.counts.lost > 0).then_some(words);
    }
    let most = run.lanes.first()?;
    let missing = most.expected.saturating_sub(most.delivered);
    let words = format!("{missing} of {} deliveries in the {} lane were lost", most.expected, most.name);
    (missing > 0).then_some(words)
}

/// The lanes that were asked for, by importance.
fn lanes(workload: &Workload, outcome: &Outcome) -> Vec<Lane> {
    let asked = LANES.iter().filter(|(_, priority)| workload.lanes.contains(priority));
    let lane = |&(name, priority): &(&str, Priority)| {
        let record = &outcome.recorder.lanes[priority as usize];
        let (expected, delivered) = (record.expected, record.delivered);
        let done = workload.members.takes_time().then(|| encode(&record.done));
        Lane { name: name.to_owned(), expected, delivered, response: encode(&record.response), done }
    };
    asked.map(lane).collect()
}

/// The mean of the asked rate over the measured part.
fn mean_rate(rate: Ramp, outcome: &Outcome) -> f64 {
    const STEPS: u32 = 1000;
    let (start, stop) = (outcome.window.start as f64 / 1e9, outcome.window.stop as f64 / 1e9);
    let at = |step: u32| start + (stop - start) * (f64::from(step) + 0.5) / f64::from(STEPS);
    (0..STEPS).map(|step| rate.at(at(step))).sum::<f64>() / f64::from(STEPS)
}

fn summary(workload: &Workload, address: &Address) -> WorkloadSummary {
    let others: String = workload
        .other_nodes
        .iter()
        .filter(|node| node.address != *address)
        .map(|node| format!(",{}", node.address))
        .collect();
    let (pacing, rate_asked, window) = match workload.pacing {
        Pacing::Open { rate, .. } => ("open", Some(rate.end), None),
        Pacing::Closed { window } => ("closed", None, Some(window)),
    };
    WorkloadSummary {
        kind: name_of(workload.kind),
        dialect: workload.dialect,
        address: format!("{}{address}{others}", workload.transport.scheme()),
        connections: workload.connections(),
        publishers: workload.publishers,
        subscribers: workload.subscribers,
        subjects: workload.subjects,
        wildcard_share: workload.wildcard_share,
        payload: workload.payload.to_string(),
        options: String::new(),
        settings: settings(workload),
        pacing: pacing.to_owned(),
        rate_asked,
        window,
        warm_up_seconds: workload.warm_up.as_secs_f64(),
        seconds: workload.duration.as_secs_f64(),
        driver_cores: workload.driver_cores.clone(),
    }
}

/// A gate refuses to compare runs that differ in these.
fn settings(workload: &Workload) -> String {
    let Workload { members, stalled, lanes, .. } = workload;
    let (ramp, poisson) = match workload.pacing {
        Pacing::Open { rate, poisson } => (rate, poisson),
        Pacing::Closed { .. } => (Ramp::constant(0.0), false),
    };
    let settings = [
        (true, format!("batch {}", workload.batch)),
        (poisson, "poisson arrivals".to_owned()),
        (ramp.start != ramp.end, format!("ramp from {} in {:?}", ramp.start, ramp.over)),
        (workload.kind == Kind::Queue, format!("group {}", members.group)),
        (members.takes_time(), format!("work {:?}..{:?}", members.work.least, members.work.most)),
        (members.fails(), format!("nak {}, silent {}", members.nak_share, members.silent_share)),
        (members.keys > 0, format!("{} keys", members.keys)),
        (!lanes.is_empty(), format!("lanes {lanes:?}")),
        (*stalled > 0, format!("{stalled} stalled")),
        (workload.may_shed, "may shed".to_owned()),
        (workload.transport.production, "production".to_owned()),
    ];
    Vec::from_iter(settings.into_iter().filter_map(|(applies, text)| applies.then_some(text))).join(", ")
}

fn intervals(outcome: &Outcome) -> Vec<Interval> {
    let window = outcome.window;
    let slices = outcome.recorder.slices.iter().zip(&outcome.activity);
    slices
        .enumerate()
        .map(|(place, (slice, activity))| {
            let start = place as u64 * window.interval;
            let length = window.interval.min((window.stop - window.start).saturating_sub(start));
            Interval {
                start_seconds: start as f64 / 1e9,
                seconds: length as f64 / 1e9,
                latency: Histograms::of(&slice.times),
                gaps: slice.gaps,
                gap_nanos_max: slice.gap_nanos_max,
                interrupts: activity.interrupts,
                context_switches: activity.context_switches,
            }
        })
        .collect()
}

fn server_usage((before, after): &(ProcessUsage, ProcessUsage), outcome: &Outcome) -> ServerUsage {
    let cpu_seconds = after.since(before).cpu_seconds;
    ServerUsage {
        cpu_seconds,
        cpu_nanos_per_message: cpu_seconds * 1e9 / outcome.recorder.delivered_measured.max(1) as f64,
        resident_bytes: after.resident_bytes,
        resident_bytes_growth: after.resident_bytes as i64 - before.resident_bytes as i64,
    }
}

/// The command line without secrets, because results get shared.
pub(crate) fn command_line() -> Vec<String> {
    redact(std::env::args())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meter::{Recorder, Window};

    /// The warnings about a driver that had work in so many of 100 turns.
    fn warned(busy_turns: u64, lateness: u64) -> String {
        let window = Window { start: 0, stop: 1000, interval: 1000 };
        let (mut driver, mut all) = (Recorder::new(window), Recorder::new(window));
        (0..100).for_each(|turn| driver.turn(turn, 1, turn < busy_turns));
        all.merge(&driver);
        let mut total = LatencySet::default();
        total.record(0, lateness, 1000, 20_000);
        warnings(&total, all.busy_share_max).join("\n")
    }

    #[test]
    fn the_generator_says_when_it_was_the_bottleneck() {
        assert_eq!(warned(80, 100), "");
        assert!(warned(100, 100).contains("bottleneck: a thread was busy 100 %"));
        assert!(warned(80, 500).contains("bottleneck in the tail"));
        assert!(warned(20, 500).contains("the host paused the generator"));
    }
}
