//! A generator that cannot be fooled: not by a server that stalls, nor by one that errs.

use crate::liar::{Fault, start};
use crate::support::{counted_run, loadgen, short_run};
use std::time::{Duration, Instant};

const MESSAGES: u64 = 600;
const FREEZE: Duration = Duration::from_millis(400);

fn against(fault: Fault, arguments: &[&str]) -> (ringbolt_loadgen::result::RunResult, Option<i32>) {
    let address = start(fault);
    let fixed = ["--dialect", "nats", "--address", &address, "-p", "1", "-s", "1"];
    let (run, finished) = counted_run(MESSAGES, &[&fixed[..], arguments].concat());
    (run, finished.code)
}

#[test]
fn a_stall_is_seen_by_every_message_that_was_due_in_it() {
    // A message is due every millisecond, and the server stands still for 400 of them. Each waits for the
    // rest of the stall, so 300 wait for over 0.1 s. A slow host can only add to them.
    let fault = Fault::Freeze(100, FREEZE);
    let (open, code) = against(fault, &["-r", "1k"]);
    assert_eq!(code, Some(0), "late, but nothing is lost");
    let response = open.latency.decode().expect("histograms").response;
    assert_eq!(response.len(), MESSAGES, "no sample is invented");
    assert!(response.count_between(100_000_000, u64::MAX) >= 300);
    assert!(response.max() >= FREEZE.as_nanos() as u64);

    // A closed loop sends nothing while it waits, and sees the stall once: that is the omission. Its waits
    // do not overlap, so together they fit into the run.
    let began = Instant::now();
    let (closed, _) = against(fault, &["--closed"]);
    let response = closed.latency.decode().expect("histograms").response;
    assert!(response.max() >= FREEZE.as_nanos() as u64);
    assert!(response.mean() * response.len() as f64 <= began.elapsed().as_nanos() as f64);
}

#[test]
fn what_a_server_does_wrong_is_counted_by_kind_and_fails_the_run() {
    type Count = fn(&ringbolt_loadgen::result::Counts) -> u64;
    let cases: [(Fault, Count, &str); 5] = [
        (Fault::None, |_| 1, ""),
        (Fault::Lose(300), |counts| counts.lost, "lost"),
        (Fault::Duplicate(300), |counts| counts.duplicated, "duplicates"),
        (Fault::Swap(300), |counts| counts.reordered, "out of order"),
        (Fault::Corrupt(300), |counts| counts.corrupted, "were corrupted"),
    ];
    let check = |(fault, count, words): (Fault, Count, &str)| {
        let (run, code) = against(fault, &["-r", "5k", "-k", "1"]);
        assert_eq!(count(&run.counts), 1, "{fault:?}: {:?}", run.counts);
        let fails = fault != Fault::None;
        assert_eq!(code, Some(i32::from(fails)), "{fault:?}");
        assert_eq!(run.verdict.pass, !fails);
        assert!(run.verdict.reasons.iter().any(|reason| reason.contains(words)) == fails, "{fault:?}");
    };
    // A run waits five seconds for a missing message.
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

#[test]
fn a_rate_that_was_not_reached_fails_the_run() {
    // A churning client has one message under way, so no backlog ends the run early.
    let (run, finished) = short_run(&["--workload=churn", "-r", "400M", "-p", "1", "--duration", "100ms"]);
    assert_eq!(finished.code, Some(1));
    assert!(
        run.verdict.reasons.iter().any(|reason| reason.contains("requested 400000000")),
        "{:?}",
        run.verdict
    );
}

#[test]
fn percentiles_that_the_samples_cannot_support_are_not_stated() {
    let finished = loadgen(&["-r", "500", "-d", "200ms", "--warm-up", "100ms", "--quiet"]);
    let line = finished.stdout.lines().find(|line| line.trim().starts_with("p99.99 ")).expect("a row");
    assert!(line.contains(" - "), "{line}");
    assert!(finished.stdout.contains("not reported"));
}

#[test]
fn durations_below_a_second_are_not_rounded_to_zero() {
    let stdout = loadgen(&["-r", "500", "-d", "300ms", "--warm-up", "100ms", "--quiet"]).stdout;
    assert!(stdout.contains("after 0.1 s warm-up") && !stdout.contains("; 0 s after"), "{stdout}");
}

#[test]
fn a_short_run_that_sends_late_warns_of_it() {
    // All messages are due at once, and are too few for a p99.9.
    let (run, _) = counted_run(5000, &["-r", "900M", "-p", "1", "-s", "1"]);
    assert!(run.verdict.warnings.iter().any(|text| text.contains("at p99 it sent")), "{:?}", run.verdict);
}
