//! The production row of `peers`. A wrapper around each server reveals its configuration, and an independent
//! client watches the traffic.

use crate::support::{command, loadgen, server_program};
use ringbolt_loadgen::result::RunResult;
use ringbolt_needs::needs;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const OBSERVER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runs/production_observer.py");

/// A script that runs `first`, and then the program in `REAL_SERVER`.
fn write_wrapper(folder: &Path, first: &str) -> PathBuf {
    let wrapper = folder.join("server");
    fs::write(&wrapper, format!("#!/bin/sh\n{first}\nexec \"$REAL_SERVER\" \"$@\"\n"))
        .expect("it is written");
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).expect("it is executable");
    wrapper
}

fn observe(system: &str, server: &Path) {
    let mut python = ringbolt_testkit::python();
    let folder = tempfile::tempdir().expect("a directory");
    let wrapper = write_wrapper(folder.path(), r#"printf '%s\n' "$@" >"$0.arguments""#);
    python.arg(OBSERVER).arg(command().get_program()).arg(system).arg(&wrapper);
    let output = python.env("REAL_SERVER", server).output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[needs(python)]
#[test]
fn the_row_uses_every_ingredient_on_ringbolt() {
    observe("ringbolt", server_program());
}

#[needs(nats_server, python)]
#[test]
fn the_row_uses_every_ingredient_on_nats_server() {
    let server = ringbolt_testkit::nats_server();
    observe("nats-server", Path::new(server.get_program()));
}

#[needs(nats_server)]
#[test]
fn both_servers_deliver_every_message_of_the_row() {
    let server = ringbolt_testkit::nats_server();
    let line = "peers --rows production --rounds 1 --warm-up 0s -d 500ms --quiet --nats-server";
    let finished = loadgen(&line.split(' ').chain(server.get_program().to_str()).collect::<Vec<_>>());
    let report = finished.stdout;
    assert!(finished.code == Some(0) && !report.contains("failed"), "{report}{}", finished.stderr);
    assert!(report.contains("  nats-server ") && report.contains("  ringbolt, NATS"), "{report}");
}

#[test]
fn a_server_without_the_mapping_or_the_import_loses_messages() {
    let run_without = |key: &str| {
        let folder = tempfile::tempdir().expect("a directory");
        // The third argument is the configuration file.
        let wrapper = write_wrapper(folder.path(), &format!("sed -i /{key}/d \"$3\""));
        let mut generator = command();
        generator.args("--production --dialect nats --count 80 --warm-up 0s --quiet --out".split(' '));
        generator.arg(folder.path()).env("RINGBOLT_SERVER", wrapper).env("REAL_SERVER", server_program());
        let output = generator.output().expect("it runs");
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        let counts = RunResult::load(&folder.path().join("run.json")).expect("it was written").counts;
        assert_eq!((counts.sent, counts.lost), (80, 20), "{key}");
    };
    std::thread::scope(|scope| {
        scope.spawn(|| run_without("mappings"));
        run_without("imports");
    });
}

#[test]
fn flags_that_would_leave_out_an_ingredient_are_refused() {
    for (line, words) in [
        ("--production", "requires --dialect nats"),
        ("--production --dialect nats --workload queue", "requires --workload pubsub"),
        ("--production --dialect nats -s 6", "a multiple of 4"),
        ("--production --dialect nats -k 2", "as many --subjects"),
        ("--production --dialect nats --prefix other", "the default --prefix"),
        ("--production --dialect nats --wildcard-share 1", "--wildcard-share 0"),
        ("--production --dialect nats --user ada", "cannot be used with"),
        ("peers --rows production --system Redis", "is not in this row"),
    ] {
        let finished = loadgen(&line.split(' ').collect::<Vec<_>>());
        assert!(finished.code == Some(2) && finished.stderr.contains(words), "{line}: {}", finished.stderr);
    }
}
