//! Status 0 means that everything was done.

use crate::fake::{Answer, FakeHost, READ_ONLY_NUMBER};
use std::io::Write;
use std::process::Stdio;

const QUEUE: &str = "sys/class/net/eth0/queues/rx-0";

fn try_on(host: &FakeHost, profile: &str) -> Answer {
    let (input, mut orders) = std::io::pipe().expect("a pipe");
    writeln!(orders, "on").expect("the pipe has room");
    drop(orders);
    Answer::of(&host.command(&["try", profile]).stdin(Stdio::from(input)).output().expect("it starts"))
}

fn host_with_a_card() -> FakeHost {
    let host = FakeHost::plain();
    host.put(&format!("{QUEUE}/rps_cpus"), "0");
    host.put(&format!("{QUEUE}/rps_flow_cnt"), "0");
    host.put("proc/sys/net/core/rps_sock_flow_entries", "0");
    host
}

#[test]
fn a_setting_that_the_host_lacks_fails_unless_its_row_is_optional() {
    for (row, why) in [
        ("sysctl:vm.swapiness set 1", "not on this host"),
        ("vm.swapiness = 1", "not on this host"),
        ("net.ipv4.conf.*.rp_filtr = 1", "not on this host"),
        ("Include=latency", "write include in lower case"),
        ("sysfs:kernel/mm/transparent_hugepage/enabled set nevr", "offers only"),
        ("sysfs:kernel/mm/*/enabld set never", "not on this host"),
        ("hugepages:2000kB raise-only 4", "not on this host"),
        ("sysfs:devices/virtual/workqueue/cpumask set @housekeeping", "needs --cores"),
    ] {
        let host = FakeHost::plain();
        let profile = host.profile(&format!("{row}\nvm.stat_interval = 5"));
        assert!(!try_on(&host, &profile).expect(1).text.contains("ready:"), "{row}");
        assert_eq!(host.run(&["plan", &profile, "--json"]).expect(1).json()["ok"], false, "{row}");
        for command in ["plan", "apply", "verify"] {
            let text = host.run(&[command, &profile]).expect(1).text;
            assert!(text.lines().any(|line| line.starts_with("  missing") && line.contains(why)), "{text}");
        }
        assert_eq!(host.value("proc/sys/vm/stat_interval"), "5", "the other rows are applied");
        host.tune("verify").expect(1);
        let mark = if row.contains(" = ") { "-" } else { "#: optional\n" };
        host.run(&["apply", &host.profile(&format!("{mark}{row}"))]).expect(0);
        host.tune("verify").expect(0);
    }
}

#[test]
fn what_is_asked_for_by_name_is_not_optional() {
    let host = FakeHost::plain();
    for choice in ["thp=nevr", "no_turbo", "governor=performance"] {
        host.run(&["apply", "latency", "--with", choice]).expect(1);
    }
    host.run(&["apply", &host.profile("include latency\nhugepages:2048kB raise-only 8")]).expect(1);
}

#[test]
fn a_trial_with_a_refused_value_fails() {
    let host = FakeHost::plain();
    // The name of a process takes 15 characters.
    host.link("proc/sys/kernel/taken", "/proc/self/comm");
    try_on(&host, &host.profile("kernel.taken = a-name-that-is-too-long")).expect(1);
}

#[test]
fn an_option_that_a_card_cannot_take_fails() {
    let host = host_with_a_card();
    host.tune("irq apply --nic eth0 --cores 0-1").expect(0);
    for option in ["--rx-usecs 0", "--busy-poll"] {
        for action in ["plan", "apply"] {
            host.tune(&format!("irq {action} --nic eth0 --cores 0-1 {option}")).expect(1);
        }
        host.tune("verify").expect(1);
    }
    let mut late = host.command(&["irq", "apply", "--nic", "eth0", "--cores", "0", "--wait-for", "eth1"]);
    Answer::of(&late.env("RINGBOLT_TUNE_CARD_SECONDS", "0").output().expect("it starts")).expect(1);
}

#[test]
fn reverting_a_misspelt_card_fails() {
    let host = host_with_a_card();
    host.tune("irq apply --nic eth0 --cores 0-1").expect(0);
    host.tune("irq revert --nic eht0").expect(2).says("eht0");
}

#[test]
fn revert_counts_as_restored_only_what_it_has_restored() {
    let host = host_with_a_card();
    host.link("proc/sys/vm/swappiness", READ_ONLY_NUMBER);
    let before = host.snapshot();
    let profile = host.profile("vm.swappiness = 1\nnet.core.rps_sock_flow_entries = 65536");
    host.run(&["apply", &profile]).expect(1);
    host.tune("irq apply --nic eth0 --cores 0-1").expect(0);
    let revert = host.tune("revert --all").expect(0);
    assert!(revert.line("vm.swappiness").contains("refused it at apply: nothing to restore"));
    assert!(revert.text.contains("3 values restored, 1 kept, 0 not restored"), "{}", revert.text);
    host.is_as(&before);
}
