//! `--find-max`. The search runs on given outcomes, because real ones depend on the host's speed.

use crate::histogram_files::run_of;
use crate::support::loadgen;
use ringbolt_loadgen::engine::TOO_SLOW;
use ringbolt_loadgen::find_max::search_with;
use ringbolt_loadgen::result::{RunResult, TargetSeen, Verdict};

/// Turns a run that missed the objective into a particular failure.
type Fault = fn(RunResult) -> Result<RunResult, String>;

fn search(start: f64, mut holds: impl FnMut(f64) -> bool, fault: Fault) -> Result<RunResult, String> {
    // Three quarters of each response time are the server's.
    let template = run_of(1000, 1_000_000);
    search_with(start, 1.5, |rate| {
        assert!(rate * 1.5 >= 1000.0, "{rate} msg/s have no p99");
        let (mut run, pass) = (template.clone(), holds(rate));
        let targets = vec![TargetSeen { asked: "p99".to_owned(), seen: "1 ms".to_owned(), pass }];
        let reasons = Vec::from_iter((!pass).then(|| "the cause".to_owned()));
        run.verdict = Verdict { pass, targets, reasons, ..Verdict::default() };
        (run.workload.rate_asked, run.usage.generator_busy_share) = (Some(rate), 0.3);
        if pass { Ok(run) } else { fault(run) }
    })
}

#[test]
fn find_max_ends_with_a_rate_that_holds() {
    // The last two rates hold twice by luck.
    for (start, lucky) in [(1e3, 0.0), (1e6, 0.0), (4e3, 32e3), (40e3, 40e3)] {
        let mut tried = Vec::new();
        let times = |tried: &[f64], rate| tried.iter().filter(|&&other| other == rate).count();
        let holds = |rate| {
            tried.push(rate);
            rate <= 25e3 || rate == lucky && times(&tried, rate) <= 2
        };
        let best = search(start, holds, Ok).expect("a rate");
        let rate = best.workload.rate_asked.expect("an open loop");
        assert!(best.verdict.pass && best.verdict.warnings.is_empty(), "{tried:?}");
        assert!((25e3 / 1.05..=25e3).contains(&rate) && times(&tried, rate) == 3, "{tried:?}");
    }
}

#[test]
fn the_result_says_who_set_the_limit() {
    let saturated: Fault = |mut run| {
        run.usage.generator_busy_share = 0.99;
        Ok(run)
    };
    let late: Fault = |mut run| {
        std::mem::swap(&mut run.latency.service, &mut run.latency.lateness);
        Ok(run)
    };
    let unsent: Fault = |mut run| {
        run.verdict.targets[0].pass = true;
        Ok(run)
    };
    let lossy: Fault = |mut run| {
        (run.verdict.targets[0].pass, run.counts.lost) = (true, 1);
        Ok(run)
    };
    let backlog: Fault = |_| Err(format!("{TOO_SLOW}: the cause"));
    let slow_link: Fault = |mut run| {
        run.verdict.reasons = vec!["the network or the disk was overloaded: the cause".to_owned()];
        Ok(run)
    };
    for (who, faults) in [
        ("the generator", &[saturated, late, unsent][..]),
        ("the server", &[lossy, backlog, Ok]),
        ("the network or the disk", &[slow_link]),
    ] {
        for &fault in faults {
            let found = ringbolt_loadgen::output::table(&search(4e3, |rate| rate < 9e3, fault).unwrap());
            for text in [found, search(4e3, |_| false, fault).expect_err("no rate holds")] {
                assert!(text.contains(&format!("{who} set the limit")), "{text}");
                assert!(text.contains("the cause") && !text.contains("--duration"), "{text}");
            }
        }
    }
    assert_eq!(search(4e3, |_| false, |_| Err("refused".to_owned())).expect_err("it ends"), "refused");
}

#[test]
fn each_failed_step_names_its_cause() {
    // No host answers over TCP within a microsecond.
    let search = |rate| loadgen(&["--find-max", "--slo=1us", "--warm-up=0s", "-d=300ms", "-r", rate]);
    let finished = search("6k");
    let causes: Vec<_> = finished.stderr.lines().filter_map(|line| line.split_once("fails: ")).collect();
    assert!(
        causes.len() == 2 && causes.iter().all(|(_, cause)| cause.contains("p99")),
        "{}",
        finished.stderr
    );
    assert!(finished.code == Some(2) && finished.stderr.contains("set the limit"), "{}", finished.stderr);
    let finished = search("1k");
    assert!(finished.code == Some(2) && finished.stderr.contains("too few samples"), "{}", finished.stderr);
}
