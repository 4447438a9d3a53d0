//! The commands, flags and profiles of the released versions still exist.

use crate::fake::FakeHost;
use ringbolt_testkit::released::assert_flags_accepted;
use std::collections::BTreeSet;

#[test]
fn released_commands_flags_and_profiles_are_accepted() {
    let host = FakeHost::plain();
    let releases = [
        include_str!("../fixtures/0.1.0/flags.txt"),
        include_str!("../fixtures/0.2.0/flags.txt"),
        include_str!("../fixtures/0.3.0/flags.txt"),
        include_str!("../fixtures/0.4.0/flags.txt"),
        include_str!("../fixtures/0.5.0/flags.txt"),
    ];
    // Each line costs a process, and most are the same in every release.
    let lines: BTreeSet<&str> = releases.into_iter().flat_map(str::lines).collect();
    assert_flags_accepted(|| host.command(&[]), &Vec::from_iter(lines).join("\n"));
    // An unknown command prints the general help.
    let general = host.run(&["--help"]).text;
    for command in ["show", "plan", "apply", "revert", "verify", "explain", "irq"] {
        assert_ne!(host.run(&[command, "--help"]).expect(0).text, general, "{command}");
    }
    for profile in ["development", "latency", "throughput"] {
        host.run(&["plan", profile]).expect(0);
    }
}
