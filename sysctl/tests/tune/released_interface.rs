//! The commands, flags and profiles of the last release still exist.

use crate::fake::FakeHost;
use ringbolt_testkit::released::assert_flags_accepted;

#[test]
fn released_commands_flags_and_profiles_are_accepted() {
    let host = FakeHost::plain();
    assert_flags_accepted(|| host.command(&[]), include_str!("../fixtures/0.6.0/flags.txt"));
    // An unknown command prints the general help.
    let general = host.run(&["--help"]).text;
    for command in ["show", "plan", "apply", "revert", "verify", "explain", "irq"] {
        assert_ne!(host.run(&[command, "--help"]).expect(0).text, general, "{command}");
    }
    for profile in ["development", "latency", "throughput"] {
        host.run(&["plan", profile]).expect(0);
    }
}
