//! `try` leaves the settings and the journal as it found them.

use crate::fake::{Answer, FakeHost, READ_ONLY_NUMBER};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

const JOURNAL: &str = "var/lib/ringbolt-tune/journal";
const TRIAL: &str = "var/lib/ringbolt-tune/trial";
const SWAPPINESS: &str = "proc/sys/vm/swappiness";

/// A host with a profile of its own, and another profile to try.
fn tuned_host() -> (FakeHost, String) {
    let host = FakeHost::plain();
    host.run(&["apply", &host.profile("sysctl:vm.stat_interval set 5")]).expect(0);
    let profile = host.profile("sysctl:vm.swappiness set 1");
    (host, profile)
}

fn journal(host: &FakeHost) -> Vec<u8> {
    fs::read(host.path().join(JOURNAL)).expect("the journal")
}

/// Starts a trial and waits until it is on. Nobody reads its output after that.
fn switch_on(host: &FakeHost, profile: &str) -> Child {
    let mut command = host.command(&["try", profile]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("it starts");
    writeln!(child.stdin.as_mut().expect("a pipe"), "on").expect("it reads");
    let output = BufReader::new(child.stdout.take().expect("a pipe"));
    assert!(output.lines().map_while(Result::ok).any(|line| line.starts_with("on: ")));
    child
}

#[test]
fn a_trial_has_the_values_of_an_apply_and_keeps_other_tuners_out() {
    let (host, profile) = tuned_host();
    let before = (host.snapshot(), journal(&host));
    let mut trial = switch_on(&host, &profile);
    let tried = host.snapshot();
    for words in [&["apply", &profile][..], &["try", &profile], &["revert"]] {
        let output = host.command(words).env("RINGBOLT_TUNE_LOCK_SECONDS", "0").output();
        Answer::of(&output.expect("it starts")).expect(75);
    }
    assert!(trial.wait().expect("it ends with its input").success());
    assert_eq!((host.snapshot(), journal(&host)), before);
    host.run(&["apply", &profile]).expect(0);
    host.is_as(&tried);
}

#[test]
fn a_signal_ends_a_trial() {
    let (host, profile) = tuned_host();
    let before = (host.snapshot(), journal(&host));
    let mut trial = switch_on(&host, &profile);
    let _open_input = trial.stdin.take();
    let kill = format!("kill -TERM {}", trial.id());
    assert!(Command::new("bash").args(["-c", &kill]).status().expect("bash runs").success());
    assert_eq!(trial.wait().expect("it ends").code(), Some(130));
    assert_eq!((host.snapshot(), journal(&host)), before);
}

#[test]
fn a_trial_that_is_killed_after_any_write_is_ended_by_the_next() {
    let (host, profile) = tuned_host();
    let before = (host.snapshot(), journal(&host));
    host.put("orders", "on\noff");
    // The trial's journal, two values, and the same two back.
    for writes in 1..=5 {
        let mut command = host.command(&["try", &profile]);
        command.stdin(File::open(host.path().join("orders")).expect("the orders"));
        let output = command.env("RINGBOLT_TUNE_CRASH_AFTER", writes.to_string()).output();
        assert_eq!(output.expect("it starts").status.code(), None);
        host.run(&["try", &profile]).expect(0);
        assert_eq!((host.snapshot(), journal(&host)), before, "{writes}");
    }
}

#[test]
fn a_stored_trial_is_shown_and_reverted() {
    const PORTS: &str = "proc/sys/net/ipv4/ip_local_reserved_ports";
    let host = FakeHost::plain();
    host.put(PORTS, "7700");
    host.put(TRIAL, include_str!("../fixtures/0.5.0/trial").trim_end());
    assert!(host.run(&["show"]).expect(0).text.contains("On trial: /etc/mine.conf"));
    host.run(&["revert"]).expect(0);
    assert!(host.value(PORTS).is_empty() && !host.exists(TRIAL));
}

#[test]
fn a_value_that_does_not_go_back_is_left_to_revert() {
    let (host, profile) = tuned_host();
    let mut trial = switch_on(&host, &profile);
    host.link(SWAPPINESS, READ_ONLY_NUMBER);
    assert_eq!(trial.wait().expect("it ends").code(), Some(1));
    assert!(host.run(&["try", &profile]).expect(0).line("vm.swappiness").contains("read-only"));
    host.put(SWAPPINESS, "1");
    host.run(&["revert"]).expect(0);
    host.is_as(&FakeHost::plain().snapshot());
}
