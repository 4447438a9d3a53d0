//! The flags and library entry points of the released versions still exist.

use ringbolt_testkit::released::assert_flags_accepted;
use std::collections::BTreeSet;

#[allow(unused_imports, deprecated, reason = "the imports are the check")]
mod entry_points {
    use ringbolt_loadgen::{engine::run, result::RunResult, workload::Workload};
}

const _: fn() -> std::process::ExitCode = ringbolt_loadgen::cli::main;

#[test]
fn released_flags_are_accepted() {
    let releases = [
        include_str!("../fixtures/0.1.0/flags.txt"),
        include_str!("../fixtures/0.2.0/flags.txt"),
        include_str!("../fixtures/0.3.0/flags.txt"),
        include_str!("../fixtures/0.4.0/flags.txt"),
        include_str!("../fixtures/0.5.0/flags.txt"),
    ];
    // Each line starts a process, and most lines are in every release.
    let lines: BTreeSet<&str> = releases.into_iter().flat_map(str::lines).collect();
    assert_flags_accepted(crate::support::command, &Vec::from_iter(lines).join("\n"));
}
