//! The demo, and how an installed load generator finds the other programs. The tuner is always a mock.

use crate::fake_host::FakeHost;
use crate::support::{command, server_program};
use ringbolt_loadgen::builds::OWN;
use ringbolt_loadgen::output::grouped;
use ringbolt_loadgen::result::RunResult;
use ringbolt_needs::needs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

fn script(path: &Path, body: &str) {
    std::fs::write(path, format!("#!/bin/sh\n{body}\n")).expect("a script");
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).expect("its mode");
}

fn read(path: PathBuf) -> String {
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Standard output of a command that ran to its end. The verdict depends on the speed of the machine.
fn finished(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// A short demo in `directory`, which is also its `PATH`.
fn demo(directory: &Path) -> Command {
    let mut demo = command();
    demo.args(["demo", "--rounds", "1", "-d", "300ms"]).current_dir(directory);
    demo.env("PATH", directory).env("RINGBOLT_TUNE", "");
    demo
}

#[needs(nats_server)]
#[test]
fn demo_shows_histograms_beside_nats_server_before_the_tuning_comparison() {
    let nats_server = ringbolt_testkit::nats_server();
    let directory = TempDir::with_prefix("with space").expect("a directory");
    symlink(nats_server.get_program(), directory.path().join("nats-server")).expect("a link");
    let text = finished(&mut demo(directory.path()));
    let parts = ["Latency:", "nats-server, % of requests", "Throughput:", "Tasks:", "Tuning:", "finding"];
    assert!(parts.map(|part| text.find(part).expect(part)).is_sorted(), "{text}");
    let report = directory.path().join("report");
    let (page, plot) = (read(report.join("index.html")), read(report.join("histograms.svg")));
    for (side, name) in [("a1", "ringbolt"), ("b1", "nats-server")] {
        let run = RunResult::load(&report.join("throughput").join(side).join("run.json")).expect("a run");
        let rate = grouped(run.rates.delivered_per_second);
        assert!(
            text.contains(&rate) && page.contains(&format!("{name}</th><td>{rate} msg/s")),
            "{rate}: {text}"
        );
        assert!(report.join(side).join("run.json").exists(), "the tuning runs are saved");
    }
    assert!(plot.contains("nats-server") && !plot.contains("var(--"), "the plot needs no style sheet");
    assert!([&text, &page].iter().all(|shown| shown.contains("The host was not tuned: an empty")), "{text}");
    for link in ["latency/index.html", "throughput/index.html", "tuning.html"] {
        assert!(page.contains(link) && read(report.join(link)).contains("<svg"), "{link}");
    }
}

#[test]
fn demo_skips_a_broken_nats_server_and_opens_its_page_with_the_verdict_on_tuning() {
    let directory = TempDir::new().expect("a directory");
    let host = FakeHost::new();
    script(&directory.path().join("nats-server"), "exit 1");
    let text = finished(demo(directory.path()).env("RINGBOLT_TUNE", host.tuner()));
    assert_eq!(text.matches("Skipping nats-server").count(), 1, "{text}");
    assert!(text.contains("ringbolt, % of requests") && !text.contains("nats-server, %"), "{text}");
    assert!(host.was_used() && text.contains("current settings → profile latency"), "{text}");

    let report = directory.path().join("report");
    let (page, plot) = (read(report.join("index.html")), read(report.join("histograms.svg")));
    let parts =
        ["class=\"verdict", "Latency by percentile", "<table", "<h2>Throughput", "every task ran once"];
    assert!(parts.map(|part| page.find(part).expect(part)).is_sorted());
    assert!([" UTC", "demo --rounds 1", "both hosts"].iter().all(|part| page.contains(part)));
    assert!(!page.contains("<pre") && !page.contains("not tuned"));

    let is_demo = OWN == "demo";
    assert_eq!([&text, &page, &plot].map(|shown| shown.contains("with the demo build")), [is_demo; 3]);
    assert_eq!([&text, &page].map(|shown| shown.contains("cargo demo --release")), [is_demo; 2]);
    assert_eq!([plot.contains("% of tasks"), report.join("tasks/result.hgrm").exists()], [!is_demo; 2]);
}

#[test]
fn demo_refuses_bad_flags_before_measuring() {
    for (flag, error) in [("--rounds=0", "--rounds"), ("--out=/dev/null/report", "cannot write")] {
        let output = command().args(["demo", flag]).env("RINGBOLT_TUNE", "").output().expect("it runs");
        assert_eq!((output.status.code(), output.stdout.len()), (Some(2), 0));
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
}

#[test]
fn installed_generator_finds_server_and_tuner_beside_itself_or_on_the_path() {
    for is_beside in [true, false] {
        let bin = TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
        let home = TempDir::new().expect("a directory");
        let generator = bin.path().join("ringbolt-loadgen");
        std::fs::hard_link(env!("CARGO_BIN_EXE_ringbolt-loadgen"), &generator).expect("a link");
        let others = if is_beside { bin.path() } else { home.path() };
        symlink(server_program(), others.join("ringbolt-server")).expect("a link");
        let host = FakeHost::new();
        symlink(host.tuner(), others.join("ringbolt-tune")).expect("a link");
        let flags = "ab --profile development --rounds 1 -r 1k -d 100ms --warm-up 100ms".split(' ');
        finished(Command::new(generator).args(flags).env_clear().env("PATH", home.path()).current_dir(&home));
        assert!(host.was_used());
    }
}
