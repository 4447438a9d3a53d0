//! The flags and library entry points of the last release still exist.

use ringbolt_testkit::released::assert_flags_accepted;

#[allow(unused_imports, reason = "the imports are the check")]
mod entry_points {
    use ringbolt_loadgen::{engine::run, result::RunResult, workload::Workload};
}

const _: fn() -> std::process::ExitCode = ringbolt_loadgen::cli::main;

#[test]
fn released_flags_are_accepted() {
    assert_flags_accepted(crate::support::command, include_str!("../fixtures/0.6.0/flags.txt"));
}
