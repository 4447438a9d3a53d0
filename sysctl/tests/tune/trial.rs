//! `try` leaves the settings and the journal as it found them.

use crate::fake::{Answer, FakeHost, READ_ONLY_NUMBER};
use crate::interrupts::multi_queue_host;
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
    switch_on_with(host, &[profile])
}

fn switch_on_with(host: &FakeHost, arguments: &[&str]) -> Child {
    let mut command = host.command(&[&["try"], arguments].concat());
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
fn a_trial_of_a_card_has_the_values_of_its_plan_and_keeps_the_applied_one() {
    let plan = ["--nic", "eth2", "--cores", "2-3"];
    for has_profile in [false, true] {
        let host = multi_queue_host(8, 2);
        host.run(&["apply", &host.profile("sysctl:vm.stat_interval set 5")]).expect(0);
        host.run(&["irq", "apply", "--nic", "eth2", "--cores", "4-7"]).expect(0);
        let profile = host.profile("sysctl:vm.swappiness set 1");
        let profile = if has_profile { &[profile.as_str()][..] } else { &[] };
        let before = (host.snapshot(), journal(&host));
        let mut trial = switch_on_with(&host, &[profile, &plan].concat());
        let tried = host.snapshot();
        assert!(trial.wait().expect("it ends with its input").success());
        assert_eq!((host.snapshot(), journal(&host)), before);
        host.run(&[&["irq", "apply"][..], &plan].concat()).expect(0);
        for profile in profile {
            host.run(&["apply", profile]).expect(0);
        }
        host.is_as(&tried);
    }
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
    assert!(host.run(&["try", &profile]).expect(1).line("vm.swappiness").contains("read-only"));
    host.put(SWAPPINESS, "1");
    host.run(&["revert"]).expect(0);
    host.is_as(&FakeHost::plain().snapshot());
}

#[test]
fn a_trial_releases_the_values_of_the_host_before_it_writes_its_own() {
    let host = FakeHost::plain();
    host.put("proc/sys/vm/dirty_ratio", "20");
    host.put("proc/sys/vm/dirty_bytes", "0");
    host.run(&["apply", &host.profile("sysctl:vm.dirty_ratio set 10")]).expect(0);
    let mut trial = switch_on(&host, &host.profile("sysctl:vm.dirty_bytes set 100000000"));
    // The kernel keeps only the later of the two.
    let log = fs::read_to_string(host.path().join(TRIAL)).expect("the trial's journal");
    let mut writes = log.lines().filter(|line| line.starts_with("state\t"));
    assert!(writes.next_back().is_some_and(|line| line.contains("dirty_bytes")), "{log}");
    assert!(trial.wait().expect("it ends").success());
}

#[test]
fn profiles_may_name_one_file_by_different_paths() {
    let host = FakeHost::plain().with_processor(1);
    host.link("sys/devices/system/cpu/cpufreq/policy0", "../cpu0/cpufreq");
    host.put("sys/devices/system/cpu/cpu0/cpufreq/scaling_available_governors", "a b powersave");
    let before = host.snapshot();
    let profile = |place: &str, governor: &str| {
        host.profile(&format!("sysfs:devices/system/cpu/{place}/scaling_governor set {governor}"))
    };
    let governor = || host.value("sys/devices/system/cpu/cpu0/cpufreq/scaling_governor");
    host.run(&["apply", &profile("cpu*/cpufreq", "a")]).expect(0);
    let other = profile("cpufreq/policy*", "b");
    let mut trial = switch_on(&host, &other);
    assert_eq!(governor(), "b");
    assert!(trial.wait().expect("it ends").success());
    assert_eq!(governor(), "a");
    host.run(&["apply", &other]).expect(0);
    assert_eq!(governor(), "b");
    host.run(&["revert"]).expect(0);
    host.is_as(&before);
}

#[test]
fn the_name_of_an_interface_is_not_read_as_shell_text() {
    let host = FakeHost::plain();
    host.put("proc/sys/net/ipv4/ip_forward", "0");
    host.put("proc/sys/net/ipv4/conf/a$b/forwarding", "0");
    let before = host.snapshot();
    let profile = host.profile("sysctl:net.ipv4.ip_forward set 1");
    assert!(switch_on(&host, &profile).wait().expect("it ends").success());
    assert!(!host.exists(TRIAL));
    host.run(&["apply", &profile]).expect(0);
    host.run(&["revert"]).expect(0);
    host.is_as(&before);
}
