//! The verdict of a comparison on given histograms: how often it errs, and what it must not hide.

use crate::comparing::template;
use fastrand::Rng;
use hdrhistogram::Histogram;
use ringbolt_loadgen::compare::{Comparison, Finding, Gate, Side};
use ringbolt_loadgen::result::{Interval, RunResult, encode};
use std::process::ExitCode;

/// With a hundred seeds, a count is a percentage.
const SEEDS: u64 = 100;
const NOISE: f64 = 0.1;
const PAIRS: usize = 10;

/// The runs of a side, which a test may change before they are compared.
struct Group {
    label: String,
    runs: Vec<RunResult>,
}

fn compare(groups: &[Group]) -> Vec<Comparison> {
    let sides = Vec::from_iter(groups.iter().map(|group| Side::of(&group.label, group.runs.clone())));
    ringbolt_loadgen::compare::compare(&sides)
}

fn histogram(median_micros: f64, tail_micros: f64) -> String {
    let mut histogram = Histogram::<u64>::new(2).expect("two digits");
    for (micros, count) in [(median_micros, 19_000), (tail_micros, 1_000)] {
        histogram.record_n((micros * 1e3) as u64, count).expect("it grows");
    }
    encode(&histogram)
}

/// Runs in the order of `ab`. `latency` gives the median and the tail for a side and a place in that order.
fn alternating(pairs: usize, mut latency: impl FnMut(usize, usize) -> (f64, f64)) -> [Group; 2] {
    let template = RunResult { intervals: Vec::new(), host: Default::default(), ..template() };
    let mut groups = ["old", "new"].map(|label| Group { label: label.to_owned(), runs: Vec::new() });
    for (place, side) in [0, 1, 1, 0].into_iter().cycle().take(2 * pairs).enumerate() {
        let mut run = RunResult { started_unix_millis: 2500 * place as u64, ..template.clone() };
        let (median, tail) = latency(side, place);
        run.latency.response = histogram(median, tail);
        groups[side].runs.push(run);
    }
    groups
}

fn normal(random: &mut Rng) -> f64 {
    (-2.0 * (1.0 - random.f64()).ln()).sqrt() * (std::f64::consts::TAU * random.f64()).cos()
}

/// The number of seeds that give `finding`, if `factor` scales the latency of a side at a place.
fn seeds_with(finding: Finding, pairs: usize, factor: fn(usize, usize) -> f64) -> usize {
    let drift_per_run = if pairs == 1 { 0.05 } else { 0.015 };
    let has_finding = |&seed: &u64| {
        let mut random = Rng::with_seed(seed);
        let drift = if random.bool() { drift_per_run } else { -drift_per_run };
        let groups = alternating(pairs, |side, place| {
            let median =
                30.0 * factor(side, place) * (NOISE * normal(&mut random) + drift * place as f64).exp();
            (median, 10.0 * median * (0.5 * normal(&mut random)).exp())
        });
        compare(&groups)[0].verdict.finding == finding
    };
    (0..SEEDS).filter(has_finding).count()
}

#[track_caller]
fn assert_verdict(groups: &[Group], start: &str, words: &str) -> Comparison {
    let comparison = compare(groups).remove(0);
    let sentence = &comparison.verdict.sentence;
    assert!(sentence.starts_with(start) && sentence.contains(words), "{}", comparison.table());
    comparison
}

#[test]
fn noise_and_drift_are_rarely_a_finding_for_single_runs() {
    assert!(seeds_with(Finding::NotSeen, 1, |_, _| 1.0) >= 90);
}

#[test]
fn noise_and_drift_are_rarely_a_finding_for_alternating_pairs() {
    assert!(seeds_with(Finding::NotSeen, PAIRS, |_, _| 1.0) >= 90);
}

#[test]
fn alternating_pairs_find_a_rise_of_30_percent() {
    assert!(seeds_with(Finding::Worse, PAIRS, |side, _| [1.0, 1.3][side]) >= 90);
}

#[test]
fn alternating_pairs_find_a_fall_of_30_percent_despite_stalled_runs() {
    let factor = |side: usize, place| if [5, 12].contains(&place) { 50.0 } else { [1.0, 0.7][side] };
    assert!(seeds_with(Finding::Better, PAIRS, factor) >= 90);
}

#[test]
fn single_runs_find_what_exceeds_the_size_that_they_state() {
    for (after, start) in [
        (139.0, "Median latency shows no"),
        (145.0, "Median latency is worse"),
        (65.0, "Median latency is better"),
    ] {
        let groups = alternating(1, |side, _| ([100.0, after][side], 500.0));
        let limits = "rise below 42 % or a fall below 29 %, so use `ringbolt-loadgen ab`";
        assert_verdict(&groups, start, if after == 139.0 { limits } else { "" });
    }
}

#[test]
fn single_run_with_unsteady_seconds_proves_less() {
    let mut groups = alternating(1, |side, _| ([100.0, 200.0][side], 5000.0));
    let second = |median| {
        let mut second: Interval = template().intervals.remove(0);
        second.latency.response = histogram(median, 5000.0);
        second
    };
    groups[1].runs[0].intervals = [90.0, 200.0, 600.0].map(second).into();
    assert_verdict(&groups, "Median latency gives no verdict", "from 100 to 201 µs");
}

#[test]
fn two_unequal_pairs_give_no_verdict() {
    let groups = alternating(2, |_, place| ([100.0, 100.0, 900.0, 101.0][place], 5000.0));
    let comparison = assert_verdict(&groups, "Median latency gives no verdict", "the runs are too few");
    assert!(comparison.table().contains("too wide to tell"));
}

#[test]
fn small_change_needs_rounds_that_alternate() {
    let mut groups = alternating(4, |side, _| ([100.0, 106.0][side], 500.0));
    assert_verdict(&groups, "Median latency is worse: it rose by 6 %", "");
    groups[1].runs.iter_mut().for_each(|run| run.started_unix_millis += 60_000);
    let comparison = assert_verdict(&groups, "Median latency shows no change", "");
    let gate = Gate { gate: Some("p50".to_owned()), ..Gate::default() };
    assert_eq!(gate.judge(&[comparison]).expect("a metric"), ExitCode::SUCCESS, "as the sentence says");
}

#[test]
fn median_does_not_hide_the_tail() {
    for (pairs, after, start, words) in [
        (PAIRS, (100.0, 1500.0), "p99 latency is worse: it rose by a factor of 3.0", ""),
        (PAIRS, (50.0, 1500.0), "p99 latency is worse", "median and p90 latency fell by up to 50 %"),
        (PAIRS, (100.0, 250.0), "p99 latency is better", ""),
        (
            1,
            (100.0, 1500.0),
            "Median latency shows",
            "p99 latency rose by a factor of 3.0, which may be noise",
        ),
        (1, (100.0, 125.0), "Median latency shows", "p99 latency fell by 75 %, which may be noise"),
        (1, (100.0, 15_000.0), "p99 latency is worse", ""),
    ] {
        assert_verdict(&alternating(pairs, |side, _| [(100.0, 500.0), after][side]), start, words);
    }
}

#[test]
fn median_does_not_hide_losses_failures_throughput_or_cost() {
    let check = |runs: usize, change: fn(&mut RunResult), start, words| {
        let mut groups = alternating(PAIRS, |side, _| ([100.0, 50.0][side], 500.0));
        groups[1].runs[..runs].iter_mut().for_each(change);
        assert_verdict(&groups, start, words);
    };
    check(1, |run| run.counts.lost = 1, "Reliability is worse", "1 of 10 runs of 'new' lost");
    check(1, |run| run.verdict.pass = false, "Median latency is better", "1 of 10 runs of 'new' failed");
    check(PAIRS, |run| run.verdict.pass = false, "Reliability is worse", "10 of 10 runs of 'new' failed");
    check(PAIRS, |run| run.rates.delivered_per_second /= 2.0, "Throughput is worse: it fell by 50 %", "");
    let costlier =
        |run: &mut RunResult| run.usage.server.as_mut().expect("usage").cpu_nanos_per_message *= 1.5;
    check(PAIRS, costlier, "Median latency is better", "CPU per message rose by 50 %");
    check(1, |run| run.latency.response.clear(), "Median latency gives no verdict", "too few samples");
}
