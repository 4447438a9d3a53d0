//! `compare` and `ab`: what they say, what they write, how they exit.

use crate::fake_host::FakeHost;
use crate::support::{WHATEVER_RATE, command, loadgen};
use ringbolt_loadgen::histogram::LatencySet;
use ringbolt_loadgen::result::{Histograms, RunResult};
use std::path::Path;

/// A run that passed. It is a recorded one, so that no comparison depends on the speed of this host.
pub fn template() -> RunResult {
    serde_json::from_str(include_str!("../fixtures/0.4.0/run.json")).expect("the fixture")
}

/// Rounds of a run whose latencies are all about `micros`; returns them as an argument.
fn rounds(folder: &Path, template: &RunResult, label: &str, micros: [u64; 3]) -> String {
    let paths: Vec<String> = (0..)
        .zip(micros)
        .map(|(round, micros)| {
            let mut set = LatencySet::default();
            for sample in 0..10_000 {
                set.record(0, 0, micros * 1000 + 10 * sample % 997 + 100 * round, 1);
            }
            let mut run = template.clone();
            run.latency = Histograms::of(&set);
            let path = folder.join(format!("{label}{round}.json"));
            run.save(&path).expect("writes");
            path.to_str().expect("UTF-8").to_owned()
        })
        .collect();
    format!("{label}={}", paths.join(","))
}

#[test]
fn the_gate_closes_for_what_is_significantly_worse_and_only_for_that() {
    let template = template();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let [base, same, slower] = [("base", 100), ("same", 100), ("slower", 130)]
        .map(|(label, micros)| rounds(folder.path(), &template, label, [micros; 3]));
    let code = |arguments: &[&str]| loadgen(&[&["compare"], arguments].concat()).code;
    assert_eq!(code(&[&base, &same, "--gate", "p99"]), Some(0));
    assert_eq!(code(&[&base, &slower, "--gate", "p99"]), Some(1));
    assert_eq!(code(&[&slower, &base, "--gate", "p99"]), Some(0), "better is not worse");
    assert_eq!(
        code(&[&base, &slower, "--gate", "p50", "--fail-over", "50"]),
        Some(0),
        "30 % is less than 50 %"
    );
    assert_eq!(code(&[&base, &slower, "--gate", "nonsense"]), Some(2));
    assert_eq!(code(&[&base, "missing.json"]), Some(2));

    let html = folder.path().join("page.html");
    let finished = loadgen(&["compare", &base, &slower, "--html", html.to_str().expect("UTF-8")]);
    assert_eq!(finished.code, Some(0));
    for words in ["base → slower", "p99 µs", "worse", "98 % interval", "detectable"] {
        assert!(finished.stdout.contains(words), "{words} in {}", finished.stdout);
    }
    let page = std::fs::read_to_string(html).expect("the page");
    assert!(finished.stdout.starts_with("\nMedian latency is worse: it rose by 30 %"), "{}", finished.stdout);
    assert!(["is worse:", "<svg", "<table"].map(|part| page.find(part).expect(part)).is_sorted());
}

#[test]
fn the_change_of_a_row_is_that_from_one_of_its_values_to_the_other() {
    let template = template();
    let folder = tempfile::tempdir().expect("a temporary directory");
    // Their medians are the same, their means are not.
    let before = rounds(folder.path(), &template, "before", [10, 17, 17]);
    let after = rounds(folder.path(), &template, "after", [17, 17, 30]);
    let finished = loadgen(&["compare", &before, &after]);
    let mut changes = Vec::new();
    for metric in ["p50", "p90", "p99", "p99.9", "mean", "rate", "cpu"] {
        let words = finished.stdout.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
        let row = words.into_iter().find(|words| words.first() == Some(&metric)).expect(metric);
        let [before, after, change] = [2, 3, 4].map(|place| row[place].parse::<f64>().expect(metric));
        let follows = (after / before - 1.0) * 100.0;
        assert!((follows - change).abs() < 0.15, "{row:?}: {follows:+.2} %");
        changes.push(change);
    }
    assert!(changes[0] > 30.0, "{}", finished.stdout);
}

#[test]
fn what_differs_between_hosts_and_workloads_is_said() {
    let template = template();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let base = rounds(folder.path(), &template, "base", [100; 3]);
    let mut other = template;
    other.host.facts.insert("sysctl.vm.swappiness".to_owned(), "17".to_owned());
    other.workload.payload = "9999".to_owned();
    let changed = rounds(folder.path(), &other, "changed", [100; 3]);
    let finished = loadgen(&["compare", &base, &changed]);
    assert!(finished.stdout.contains("sysctl.vm.swappiness") && finished.stdout.contains("→ 17"));
    assert!(finished.stdout.contains("the workloads differ"), "{}", finished.stdout);
}

#[test]
fn ab_runs_both_sides_in_turns_and_writes_every_round() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let out = folder.path().to_str().expect("UTF-8");
    let earlier = folder.path().join("b3");
    std::fs::create_dir(&earlier).expect("a directory");
    std::fs::write(earlier.join("run.json"), "").expect("it is written");
    let arguments = ["ab", "--a=--wait balanced", "--b=--wait efficient", "--rounds", "2", "-r", "2k"];
    let more = ["-d", "100ms", "--warm-up", "100ms", "--quiet", "-o", out];
    let finished = loadgen(&[&arguments[..], &more, &WHATEVER_RATE].concat());
    assert_eq!(finished.code, Some(0), "{}", finished.stderr);
    assert!(finished.stdout.contains("ringbolt --wait balanced → ringbolt --wait efficient"));
    for file in
        ["a1/run.json", "a2/run.hlog", "b1/run.hgrm", "b2/report.html", "comparison.json", "index.html"]
    {
        assert!(folder.path().join(file).exists(), "{file}");
    }
    assert!(!earlier.exists(), "a round of an earlier comparison is left");
    let saved = std::fs::read(folder.path().join("comparison.json")).expect("the comparison");
    let saved: serde_json::Value = serde_json::from_slice(&saved).expect("JSON");
    assert_eq!(finished.stdout.trim_start().lines().next(), saved[0]["verdict"]["sentence"].as_str());
    assert!(finished.stdout.contains("2 alternating pairs"), "{}", finished.stdout);
    let same = loadgen(&["ab", "--rounds", "1"]);
    assert_ne!(same.code, Some(0), "two equal sides are no comparison");
}

#[test]
fn ab_and_the_demo_default_to_ten_pairs_of_two_seconds() {
    for name in ["ab", "demo"] {
        let matches = ringbolt_loadgen::cli::command().get_matches_from(["ringbolt-loadgen", name]);
        let flags = matches.subcommand_matches(name).expect(name);
        assert_eq!(flags.get_one("rounds"), Some(&10_u32));
        assert_eq!(flags.get_one("duration"), Some(&std::time::Duration::from_secs(2)));
    }
}

#[test]
fn ab_names_skipped_rows_and_stops_if_the_profile_lacks_a_setting_or_changes_nothing() {
    for (rows, code, words) in [
        ("-vm.swapiness = 1", 2, "changes nothing"),
        ("-vm.swapiness = 1\nvm.swappiness = 1", 0, "current settings → profile"),
        ("vm.swapiness = 1\nvm.swappiness = 1", 2, "listed as missing"),
    ] {
        let host = FakeHost::new();
        let profile = host.put("mine.conf", rows);
        let flags = "ab --rounds 1 -r 1k -d 50ms --warm-up 10ms --profile".split(' ');
        let output =
            command().args(flags).arg(profile).env("RINGBOLT_TUNE", host.tuner()).output().expect("it runs");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        assert_eq!(output.status.code(), Some(code), "{text}");
        assert!(["vm.swapiness", "not on this host", words].iter().all(|part| text.contains(part)), "{text}");
        assert_eq!(text.contains("round 1"), code == 0, "{text}");
    }
}
