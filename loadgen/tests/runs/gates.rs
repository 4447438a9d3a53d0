//! `--gate`: it passes only complete, correct runs of one workload, and agrees with the table.

use crate::comparing::template;
use crate::histogram_files::{FORMATS, Runs};
use ringbolt_loadgen::histogram::LatencySet;
use ringbolt_loadgen::result::{Histograms, RunResult, TargetSeen};

const HOUR_MILLIS: u64 = 3_600_000;

/// A run of one second, in which every response takes `micros`.
fn steady(micros: u64) -> RunResult {
    let mut set = LatencySet::default();
    set.record(0, 1000, micros * 1000, 20_000);
    with_latencies(&set)
}

fn with_latencies(set: &LatencySet) -> RunResult {
    let mut run = template();
    run.latency = Histograms::of(set);
    run.intervals.truncate(1);
    run.intervals[0].latency = Histograms::of(set);
    run
}

/// Saves the runs `a0` to `a2` and `b0` to `b2`, which alternate unless `change` moves them.
fn sides(before: [u64; 3], after: [u64; 3], change: impl Fn(&str, &mut RunResult)) -> Runs {
    let runs = Runs::empty();
    for (side, micros, offset) in [("a", before, 0), ("b", after, 3000)] {
        for (round, micros) in (0..).zip(micros) {
            let (name, mut run) = (format!("{side}{round}"), steady(micros));
            run.started_unix_millis += 6000 * round + offset;
            change(&name, &mut run);
            runs.add(&name, &run);
        }
    }
    runs
}

fn arguments(file: &str, flags: &str) -> String {
    format!("old=a0/{file},a1/{file},a2/{file} new=b0/{file},b1/{file},b2/{file} {flags}").trim().to_owned()
}

#[track_caller]
fn assert_gate(runs: &Runs, file: &str, flags: &str, code: i32, words: &[&str]) -> String {
    let finished = runs.compare(&arguments(file, flags));
    let text = finished.stdout + &finished.stderr;
    assert_eq!(finished.code, Some(code), "{file} {flags}: {text}");
    assert!(words.iter().all(|words| text.contains(words)), "{words:?} with {file} {flags}: {text}");
    text
}

#[test]
fn gate_passes_only_complete_correct_runs_of_one_workload_in_every_format() {
    type Change = fn(&mut RunResult);
    let cases: [(Change, &str); 7] = [
        (|run| run.counts.lost = 44, "lost or mishandled"),
        (|run| run.counts.corrupted = 1, "lost or mishandled"),
        (|run| run.verdict.pass = false, "failed"),
        (|run| run.interrupt("a signal".to_owned()), "interrupted"),
        (|run| run.workload.kind = "stream-publish".to_owned(), "kind pubsub"),
        (|run| run.workload.rate_asked = Some(50.0), "rate_asked"),
        (|run| run.workload.subjects = 1, "subjects"),
    ];
    for (index, (change, words)) in cases.into_iter().enumerate() {
        let changed = ["b2", "a1"][index % 2];
        let runs = sides([100; 3], [100; 3], |name, run| {
            if name == changed {
                change(run);
            }
        });
        for file in FORMATS {
            let text = assert_gate(&runs, file, "--gate p99", 1, &["gate: p99 failed"]);
            assert!(text.lines().last().is_some_and(|line| line.contains(words)), "{words}: {text}");
        }
    }
    let elsewhere = sides([100; 3], [100; 3], |name, run| run.workload.address = name.to_owned());
    assert_gate(&elsewhere, "run.json", "--gate p99", 0, &["gate: p99 passed"]);
}

#[test]
fn gate_is_inconclusive_if_the_runs_cannot_rule_out_a_regression() {
    let runs = sides([100, 101, 102], [210, 900, 4000], |_, _| {});
    for flags in ["--gate p99 --fail-over 10", "--gate p99"] {
        let text = assert_gate(&runs, "run.json", flags, 3, &["gate: p99 is inconclusive", "too wide"]);
        let row = text.lines().find(|line| line.starts_with("  p99 ")).expect("a row");
        assert!(row.ends_with("inconclusive") && !row.contains(['…', '±']), "{text}");
        assert_gate(&runs, "run.json", &format!("{flags} --pass-inconclusive"), 0, &["is inconclusive"]);
        assert_gate(&runs, "run.json", &format!("{flags} --pass-inconclusive --fail-inconclusive"), 3, &[]);
    }
    let runs = sides([100, 101, 102], [104, 105, 106], |_, _| {});
    for (tolerated, code, words) in [(1, 1, "p99 failed"), (5, 3, "inconclusive"), (10, 0, "p99 passed")] {
        let flags = format!("--gate p99 --fail-over {tolerated}");
        assert_gate(&runs, "run.json", &flags, code, &[words]);
    }
    assert_gate(&runs, "run.json", "--gate p99 --fail-over=-1", 2, &["--fail-over"]);
}

#[test]
fn sentence_table_json_and_gate_agree_on_every_metric() {
    let runs = sides([100; 3], [100; 3], |name, run| {
        let mut set = LatencySet::default();
        set.record(0, 0, 100_000, 19_000);
        set.record(0, 0, if name.starts_with('a') { 500_000 } else { 515_000 }, 1000);
        run.latency = Histograms::of(&set);
    });
    let (table, rows) = runs.rows(&arguments("run.json", ""));
    let sentence = table.trim_start().lines().next().expect("a sentence");
    assert!(sentence.starts_with("Median latency shows no change"), "{table}");
    for row in rows {
        let (metric, is_worse) = (row["metric"].as_str().expect("a name"), row["finding"] == "worse");
        assert_eq!(is_worse, ["p99", "p99.9", "mean"].contains(&metric), "{table}");
        assert_eq!(row["difference"], row["typical"]["difference"]);
        let line = table.lines().find(|line| line.starts_with(&format!("  {metric} "))).expect(metric);
        assert_eq!([line.ends_with("worse"), sentence.contains(metric)], [is_worse; 2], "{metric}: {table}");
        assert_gate(&runs, "run.json", &format!("--gate {metric}"), is_worse.into(), &[]);
    }
}

#[test]
fn drift_is_judged_alike_in_every_format() {
    let slower = |hours: u64| {
        sides([1000, 1001, 1002], [1040, 1041, 1042], |name, run| {
            run.started_unix_millis += hours * HOUR_MILLIS * u64::from(name.starts_with('b'));
        })
    };
    let (later, alternating) = (slower(1), slower(0));
    for file in FORMATS {
        assert_gate(&later, file, "--gate p50", 0, &["Median latency shows no change", "some drift"]);
        assert_gate(&alternating, file, "--gate p50", 1, &["Median latency is worse", "3 alternating"]);
    }
    assert!(alternating.compare("a2,a0,a1 b0,b1,b2").stdout.contains("3 alternating pairs"));
    for name in ["a0", "a1", "a2"].map(|run| format!("{run}/run.hgrm")) {
        alternating.write(&name, alternating.read(&name).replace("#[StartTime", "#[Other"));
    }
    assert_gate(&alternating, "run.hgrm", "--gate p50", 0, &["shows no change", "some drift"]);
}

#[test]
fn unsteady_seconds_widen_the_interval_of_a_log_as_of_its_run() {
    let mut run = steady(200);
    run.intervals = [90, 200, 600].map(|micros| steady(micros).intervals.remove(0)).into();
    let runs = Runs::empty();
    runs.add("a", &steady(100));
    runs.add("b", &run);
    for file in ["run.json", "run.hlog"] {
        let text = runs.compare(&format!("a/{file} b/{file}")).stdout;
        assert!(text.starts_with("\nMedian latency gives no verdict"), "{text}");
    }
}

/// The generator sends `late` of 20 000 messages up to 300 ms late. Their burst also slows the server.
fn paused(service_micros: u64, late: u64) -> RunResult {
    let mut set = LatencySet::default();
    set.record(0, 1000, service_micros * 1000, 20_000 - late);
    for delay in (1..=late).map(|message| 300_000_000 * message / late) {
        set.record(0, delay, delay + 3_000_000, 1);
    }
    with_latencies(&set)
}

#[test]
fn paused_generator_gives_no_verdict_on_the_server() {
    let runs = Runs::empty();
    runs.add("calm", &steady(100));
    runs.add("paused", &paused(100, 3000));
    runs.add("burst", &paused(300, 3000));
    runs.add("slower", &paused(300, 30));
    let mut missed = paused(100, 15_000);
    missed.verdict.pass = false;
    runs.add("missed", &missed);
    for file in ["run.json", "run.hlog"] {
        for [before, after] in [["calm", "paused"], ["paused", "calm"], ["calm", "missed"], ["calm", "burst"]]
        {
            let text = runs.compare(&format!("{before}/{file} {after}/{file}")).stdout;
            let words = ["latency gives no verdict on the server", "the generator was paused"];
            assert!(words.iter().all(|words| text.contains(words)), "{text}");
            assert!(!text.contains("worse") && !text.contains("better"), "{text}");
        }
    }
    for name in ["calm", "paused"] {
        runs.write(&format!("{name}.json"), runs.read(&format!("{name}/run.json")));
    }
    let text = runs.compare("calm,calm.json paused,paused.json --gate p99").stdout;
    assert!(text.contains("gate: p99 is inconclusive: the generator"), "{text}");
    let text = runs.compare("calm slower").stdout;
    assert!(text.starts_with("\nMedian latency is worse") && text.contains("the generator"), "{text}");
}

#[test]
fn late_generator_does_not_excuse_a_stalled_server() {
    let mut set = LatencySet::default();
    set.record(0, 1000, 100_000, 17_000);
    set.record(0, 2_000_000, 2_100_000, 2500);
    set.record(0, 2_000_000, 300_000_000, 500);
    let runs = Runs::empty();
    let (calm, stalled) =
        (runs.side("calm", 2, &steady(100)), runs.side("stalled", 2, &with_latencies(&set)));
    let finished = runs.compare(&format!("{calm} {stalled} --gate p99"));
    assert!(finished.code == Some(1) && finished.stdout.starts_with("\np99 latency is worse"));
    assert!(finished.stdout.contains("the generator's own delay has moved p90"), "{}", finished.stdout);
}

#[test]
fn closed_loop_of_tasks_is_judged_by_its_throughput_unless_the_generator_was_paused() {
    for (gap_nanos, code, words) in [
        (0, 1, "Throughput is worse: it fell by 40 %, from 1 000 to 600 task/s"),
        (800_000_000, 3, "Throughput gives no verdict on the server"),
    ] {
        let runs = sides([100; 3], [100; 3], |name, run| {
            let is_after = name.starts_with('b');
            run.workload.kind = "task-calls".to_owned();
            (run.workload.rate_asked, run.workload.window) = (None, Some(4));
            run.rates.delivered_per_second = if is_after { 600.0 } else { 1000.0 };
            run.intervals[0].gap_nanos_max = gap_nanos * u64::from(is_after);
        });
        assert_gate(&runs, "run.json", "--gate rate", code, &[words, "ns/task"]);
    }
}

#[test]
fn offered_rate_has_no_interval_unless_a_search_found_it() {
    let runs = sides([100; 3], [100; 3], |name, run| {
        run.rates.delivered_per_second = if name.starts_with('a') { 100.5 } else { 99.5 };
    });
    let text = assert_gate(&runs, "run.json", "--gate rate", 0, &["rate passed"]);
    let line = text.lines().find(|line| line.starts_with("  rate")).expect("a row");
    assert!(line.ends_with("as offered") && !line.contains('…') && !line.contains('±'), "{line}");

    let runs = sides([100; 3], [50; 3], |name, run| {
        let rate = if name.starts_with('a') { 2000.0 } else { 1000.0 };
        run.workload.rate_asked = Some(rate);
        (run.rates.sent_per_second, run.rates.delivered_per_second) = (rate, rate);
        let asked = "the highest rate".to_owned();
        run.verdict.targets.push(TargetSeen { asked, seen: String::new(), pass: true });
    });
    let text = assert_gate(&runs, "run.json", "--gate rate", 1, &["\nThroughput is worse"]);
    assert!(!text.contains("workloads differ"), "{text}");
}

#[test]
fn a_run_that_only_missed_its_rate_makes_the_gate_inconclusive() {
    let late = |after, names: &'static [&str]| {
        sides([100; 3], [after; 3], move |name, run| {
            if names.contains(&name) {
                run.verdict.pass = false;
                run.verdict.reasons = vec!["sent 197 msg/s instead of the requested 200".to_owned()];
            }
        })
    };
    let (equal, slower, always) = (late(100, &["a1"]), late(200, &["a1"]), late(100, &["b0", "b1", "b2"]));
    for file in FORMATS {
        assert_gate(&equal, file, "--gate p99", 3, &["p99 is inconclusive", "1 of 3 runs of 'old' missed"]);
        assert_gate(&slower, file, "--gate p99", 1, &["p99 failed: it is worse"]);
        assert_gate(&always, file, "--gate p99", 1, &["p99 failed"]);
    }
}

#[test]
fn the_verdict_names_tls_if_only_one_side_has_it() {
    let runs = sides([100; 3], [100; 3], |name, run| {
        if name.starts_with('b') {
            run.workload.address.insert_str(0, "tls://");
            run.usage.server.as_mut().expect("usage").cpu_nanos_per_message *= 1.5;
        }
    });
    let text = assert_gate(&runs, "run.json", "--gate p99", 0, &["the transports differ: plain → TLS"]);
    let sentence = text.trim_start().lines().next().expect("a sentence");
    assert!(sentence.contains("CPU per message rose") && sentence.contains("plain → TLS"), "{text}");
}
