//! Options, conflicts and wrong usage.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::fake::{Answer, FakeHost, sysctl_directory, tune};

#[test]
fn rows_can_be_added_changed_and_left_out() {
    let host = FakeHost::plain();
    host.put("proc/sys/net/core/netdev_max_backlog", "1000");
    let choices = ["--with", "netdev_max_backlog", "--with", "thp=never", "--without", "vm.swappiness"];
    let mut arguments = vec!["apply", "latency"];
    arguments.extend(choices);
    host.run(&arguments).expect(0);
    assert_eq!(host.value("proc/sys/net/core/netdev_max_backlog"), "5000");
    assert_eq!(host.value("sys/kernel/mm/transparent_hugepage/enabled"), "never");
    assert_eq!(host.value("proc/sys/vm/swappiness"), "60");
    host.run(&["verify", "latency"]).expect(0);
    let other = host.run(&["verify", "latency", "--with", "thp=madvise"]).expect(1);
    assert!(other.line("kernel/mm/transparent_hugepage/enabled").contains("never, wanted madvise"));
    host.run(&["apply", "latency"]).expect(0);
    assert_eq!(host.value("proc/sys/net/core/netdev_max_backlog"), "1000", "no longer asked for");
    host.run(&["revert"]).expect(0);
    assert_eq!(host.value("sys/kernel/mm/transparent_hugepage/enabled"), "always");
}

#[test]
fn housekeeping_gets_the_cores_the_server_does_not() {
    let host = FakeHost::plain();
    host.cpus("0-39");
    host.put("sys/devices/virtual/workqueue/cpumask", "ff,ffffffff");
    let without = host.run(&["plan", "latency"]).expect(0);
    assert!(without.line("sysfs:devices/virtual/workqueue/cpumask").contains("needs --cores"));
    host.run(&["apply", "latency", "--cores", "2-33"]).expect(0);
    assert_eq!(host.value("sys/devices/virtual/workqueue/cpumask"), "fc,00000003");
    host.run(&["verify", "latency"]).expect(0);
    host.run(&["revert"]).expect(0);
    assert_eq!(host.value("sys/devices/virtual/workqueue/cpumask"), "ff,ffffffff");
    let all = host.run(&["plan", "latency", "--cores", "0-39"]).expect(0);
    assert!(all.line("sysfs:devices/virtual/workqueue/cpumask").contains("none is left for the kernel"));
}

#[test]
fn tuned_irqbalance_and_sysctl_files_are_named() {
    let host = FakeHost::plain();
    host.run(&["apply", "latency"]).expect(0);
    host.put("etc/tuned/active_profile", "virtual-guest");
    host.put("proc/17/comm", "tuned");
    host.put("proc/23/comm", "irqbalance");
    host.put("etc/sysctl.conf", "# a comment\nvm.swappiness=10\nnet.ipv4.ip_forward=1");
    host.put("etc/sysctl.d/10-a.conf", "-kernel/timer_migration = 1\nnet.core.rmem_max = 33554432");
    host.put("usr/lib/sysctl.d/10-a.conf", "vm.stat_interval = 7");
    host.put("usr/lib/sysctl.d/20-b.conf", "net.core.wmem_max = 1048576");
    let verify = host.run(&["verify", "latency"]).expect(0);
    for part in [
        "tuned: TuneD is running with the profile \"virtual-guest\"",
        "irqbalance: irqbalance is running",
        "/etc/sysctl.conf:2 sets vm.swappiness = 10 where the profile wants 1",
        "/etc/sysctl.d/10-a.conf:1 sets kernel/timer_migration = 1 where the profile wants 0",
        "/usr/lib/sysctl.d/20-b.conf:1 sets net.core.wmem_max = 1048576",
    ] {
        assert!(verify.text.contains(part), "{part}:\n{}", verify.text);
    }
    assert!(!verify.text.contains("rmem_max"), "a higher cap is no conflict");
    assert!(!verify.text.contains("stat_interval"), "a file of the same name in /etc hides it");
    assert_eq!(verify.text.matches("conflict  ").count(), 5);
    host.run(&["verify", "latency", "--strict"]).expect(1);
    let json = host.run(&["verify", "latency", "--json"]).expect(0).json();
    assert_eq!(json["conflicts"].as_array().map(Vec::len), Some(5));
    assert!(host.run(&["plan", "latency"]).expect(0).text.contains("conflict  tuned"));
}

/// What `verify` says about sysctl files that hold the given lines.
fn conflicts(files: &[(&str, &str)]) -> String {
    let host = FakeHost::plain();
    host.run(&["apply", "latency"]).expect(0);
    for (path, text) in files {
        host.put(path, text);
    }
    let text = host.run(&["verify", "latency"]).expect(0).text;
    text.lines().filter(|line| line.contains("conflict  ")).collect::<Vec<_>>().join("\n")
}

#[test]
fn the_sysctl_file_that_wins_at_boot_is_the_one_that_is_named() {
    // Which directory a file lies in decides only between files of one name.
    let said = conflicts(&[
        ("etc/sysctl.d/10-a.conf", "vm.swappiness = 60"),
        ("run/sysctl.d/20-b.conf", "vm.swappiness = 50"),
        ("usr/lib/sysctl.d/90-z.conf", "vm.swappiness = 40\nvm.swappiness = 30"),
    ]);
    assert!(said.contains("/usr/lib/sysctl.d/90-z.conf:2 sets vm.swappiness = 30"), "{said}");
    assert_eq!(said.lines().count(), 1, "{said}");
    let said = conflicts(&[
        ("etc/sysctl.d/10-a.conf", "vm.swappiness = 60"),
        ("usr/local/lib/sysctl.d/90-z.conf", "vm.swappiness = 1"),
        ("usr/lib/sysctl.d/90-z.conf", "vm.swappiness = 70"),
    ]);
    assert_eq!(said, "", "the last file sets what the profile wants, and hides that of the same name");
}

#[test]
fn sysctl_files_are_read_as_the_host_reads_them() {
    let said = conflicts(&[("etc/sysctl.d/a.conf", "vm.swappiness = 1\r\nvm.stat_interval = 10\r")]);
    assert_eq!(said, "", "a carriage return is no part of a value");
    let said = conflicts(&[("etc/sysctl.d/a.conf", " -vm.swappiness=7 \n;vm.stat_interval = 3\n#-x.y = 1")]);
    assert!(said.contains("sets vm.swappiness = 7 where"), "a dash only forgives a failure: {said}");
    assert_eq!(said.lines().count(), 1, "{said}");

    let said = conflicts(&[("etc/sysctl.d/a.conf", "kernel.*_watchdog = 1\nvm/stat_inter??? = 5")]);
    assert!(said.contains("/etc/sysctl.d/a.conf:1 sets kernel.*_watchdog = 1 where"), "{said}");
    assert!(said.contains("/etc/sysctl.d/a.conf:2 sets vm/stat_inter??? = 5 where"), "{said}");
    for (lines, why) in [
        ("kernel.nmi_watchdog = 0\nkernel.*_watchdog = 1", "a key by name counts before a pattern"),
        ("-kernel.nmi_watchdog\nkernel.*_watchdog = 1", "a key without a value is left out of patterns"),
        ("kernel.*_watchdog = 1\nkernel.nmi_* = 0", "the last pattern counts"),
        ("*.nmi_watchdog.x = 1\nkern* = 1", "a star stands for a part of one name"),
        ("kernel.nmi_watchdog", "a line without a value sets nothing"),
    ] {
        assert_eq!(conflicts(&[("etc/sysctl.d/a.conf", lines)]), "", "{why}");
    }
}

#[test]
fn wrong_usage_is_answered_with_one_sentence() {
    let host = FakeHost::plain();
    let before = host.snapshot();
    for (arguments, said) in [
        (&["aply", "latency"][..], "unknown command aply"),
        (&["apply"], "write: ringbolt-tune apply PROFILE"),
        (&["apply", "fast"], "choose one of development latency throughput"),
        (&["apply", "latency", "--whith", "thp"], "unknown option --whith"),
        (&["apply", "latency", "--with"], "--with needs a value"),
        (&["apply", "latency", "--with", "nothing"], "has no row nothing"),
        (&["apply", "latency", "--with", "somaxconn=many"], "takes whole numbers"),
        (&["apply", "latency", "--cores", "3-1"], "not a list of cores"),
        (&["apply", "latency", "--cores", "0,9"], "core 9, which is not online"),
        (&["apply", "latency", "--with", "priority=high"], "other:NICE"),
        (&["irq", "plan", "--cores", "0"], "needs --nic"),
        (&["irq", "apply", "--nic", "eth0"], "no network card"),
        (&["irq", "apply", "--nic", "../x", "--cores", "0"], "no network card"),
        (&["irq", "look", "--nic", "eth0"], "plan, apply or revert"),
        (&["explain", "no-such-key"], "unknown key"),
        (&["apply", "latency", "--state", "/proc/none"], "cannot write to the state directory"),
    ] {
        let answer = host.run(arguments);
        assert!(matches!(answer.code, Some(2 | 78)), "{arguments:?}: {:?}", answer.code);
        assert!(answer.errors.contains(said), "{arguments:?}: {}", answer.errors);
    }
    host.is_as(&before);
}

#[test]
fn every_command_answers_help() {
    for command in ["", "show", "plan", "apply", "revert", "verify", "explain", "irq", "persist"] {
        let mut run = tune();
        if !command.is_empty() {
            run.arg(command);
        }
        let answer = Answer::of(&run.arg("--help").output().expect("it starts")).expect(0);
        assert!(answer.text.contains(&format!("ringbolt-tune {command}")), "{}", answer.text);
    }
    Answer::of(&tune().output().expect("it starts")).expect(2);
}

#[test]
fn without_root_changing_commands_are_refused_politely() {
    let directory = tempfile::TempDir::new().expect("a temporary directory");
    let copied =
        Command::new("cp").arg("-r").arg(sysctl_directory()).arg(directory.path().join("sysctl")).status();
    assert!(copied.expect("cp starts").success());
    let open = std::fs::Permissions::from_mode(0o755);
    std::fs::set_permissions(directory.path(), open).expect("the copy is readable by everyone");
    for arguments in [&["apply", "latency"][..], &["revert"], &["irq", "revert", "--nic", "lo"]] {
        let mut command = Command::new(directory.path().join("sysctl/ringbolt-tune"));
        command.args(arguments).current_dir("/");
        if ringbolt_testkit::is_root() {
            command.uid(65534).gid(65534);
        }
        let answer = Answer::of(&command.output().expect("it starts")).expect(77);
        assert!(answer.errors.contains("needs root: run it with sudo"), "{}", answer.errors);
    }
}
