//! Workload files, rate sweeps and fleets against the real server.

use super::support::{Finished, WHATEVER_RATE, loadgen};
use ringbolt_loadgen::result::{RunResult, decode};
use std::fs;
use std::path::Path;

fn run_to(out: &Path, command: &[&str], options: &str) -> Finished {
    let options: Vec<&str> = options.split(' ').collect();
    loadgen(
        &[command, &options, &WHATEVER_RATE, &["--warm-up=0s", "--out", out.to_str().expect("UTF-8")]]
            .concat(),
    )
}

fn result(out: &Path, part: &str) -> RunResult {
    RunResult::load(&out.join(part).join("run.json")).expect("a result")
}

#[test]
fn a_fleet_adds_up_the_counts_and_histograms_of_its_processes() {
    let (out, server) = (tempfile::tempdir().expect("a directory"), ringbolt_testkit::Server::start(&[]));
    let via = format!("env '{}'", env!("CARGO_BIN_EXE_ringbolt-loadgen"));
    let options = format!("--address {} -r 1k -d 600ms --target rate>1M", server.native);
    let finished = run_to(out.path(), &["fleet", "--processes", "1", "--via", &via, "--"], &options);
    assert_eq!(finished.code, Some(1), "{}", finished.stderr);
    let runs = ["", "1", "2"].map(|part| result(out.path(), part));
    let [all, first, second] = &runs;
    assert!(first.verdict.pass && second.verdict.pass, "{}", finished.stdout);
    assert_eq!(all.verdict.reasons.len(), 1, "only the merged run is held to the target");
    assert_eq!(all.counts.delivered, first.counts.delivered + second.counts.delivered);
    assert_eq!(all.workload.rate_asked, Some(2000.0));
    let [all, first, second] = runs.map(|run| decode(&run.latency.response).expect("a histogram"));
    assert!(!all.is_empty() && all == first + &second);

    let finished = run_to(out.path(), &["fleet", "--processes", "1", "--via", "false", "--"], &options);
    assert!(finished.stderr.contains("generator 2 (false) exited without a result"), "{}", finished.stderr);
}

#[test]
fn phases_run_in_order_and_each_load_has_its_own_verdict() {
    let out = tempfile::tempdir().expect("a directory");
    let file = out.path().join("load.toml");
    let text = "warm_up = '0s'\nduration = '500ms'\nrate = 500\ncount = 1000000\n\
        [[phase]]\nname = '<first>'\n\
        [[phase]]\n[[phase.load]]\nworkload = 'request'\n[[phase.load]]\ntarget = 'rate>1M'";
    fs::write(&file, text).expect("it is written");
    let finished = loadgen(&["phases", &file.to_string_lossy(), "--out", &out.path().to_string_lossy()]);
    assert_eq!(finished.code, Some(1), "{}", finished.stderr);
    let runs = ["1", "2", "3"].map(|part| result(out.path(), part));
    let seen = runs.each_ref().map(|run| (run.workload.kind.as_str(), run.verdict.pass));
    assert_eq!(seen, [("pubsub", true), ("request", true), ("pubsub", false)], "{}", finished.stdout);
    assert!(runs.iter().all(|run| run.workload.address == runs[0].workload.address));
    assert!(runs[1].started_unix_millis >= runs[0].started_unix_millis + 500);
    assert!(fs::read_to_string(out.path().join("index.html")).expect("a page").contains("&lt;first&gt;"));
}

#[test]
fn a_sweep_plots_its_steps_and_ends_after_two_failures() {
    let out = tempfile::tempdir().expect("a directory");
    let finished = run_to(out.path(), &["sweep"], "--from 3k --to 12k --steps 3 -d 500ms --target rate>1M");
    assert!(finished.code == Some(1) && finished.stdout.contains("no rate passed"), "{}", finished.stderr);
    assert_eq!(["1", "2"].map(|part| result(out.path(), part).workload.rate_asked), [Some(3e3), Some(6e3)]);
    assert!(!out.path().join("3").exists());
    let page = fs::read_to_string(out.path().join("index.html")).expect("a page");
    for part in ["offered rate", " UTC", "sweep --from 3k", "both hosts"] {
        assert!(page.contains(part), "{part}");
    }
}
