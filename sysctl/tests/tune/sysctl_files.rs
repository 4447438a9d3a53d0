//! Files in the format of sysctl.d(5) as profiles.

use crate::fake::{Answer, FakeHost, READ_ONLY_NUMBER};

const FILE: &str = "etc/sysctl.d/90-mine.conf";

/// Runs a command on the file, which is named without a directory.
fn run(host: &FakeHost, command: &str) -> Answer {
    let mut command = host.command(&[command, "90-mine.conf", "--strict"]);
    Answer::of(&command.current_dir(host.path().join("etc/sysctl.d")).output().expect("it starts"))
}

#[test]
fn a_sysctl_file_is_planned_applied_and_reverted() {
    let text = "\u{feff}; a comment\r
        # another
        vm.swappiness = 5
        net/ipv4/tcp_rmem=1\t2  3
        -net.core.somaxconn = 128  # lower
        kernel.core_pattern = |/bin/dump --as=\"%e\" #1
        kernel.domainname =
        net.ipv4.conf.eth0/100.rp_filter = 1
        net.ipv4.conf.*.rp_filter = 2
        -net.ipv4.conf.all.rp_filter
        vm/swappiness = 7";
    let expected = [
        ("vm/swappiness", "7"),
        ("net/ipv4/tcp_rmem", "1 2 3"),
        ("net/core/somaxconn", "128"),
        ("kernel/core_pattern", "|/bin/dump --as=\"%e\" #1"),
        ("kernel/domainname", ""),
        ("net/ipv4/conf/eth0.100/rp_filter", "1"),
        ("net/ipv4/conf/lo/rp_filter", "2"),
        ("net/ipv4/conf/all/rp_filter", "0"),
    ];
    let host = FakeHost::plain();
    host.put(FILE, text);
    for (key, _) in expected {
        host.put(&format!("proc/sys/{key}"), "0");
    }
    let before = host.snapshot();
    assert!(run(&host, "plan").expect(0).text.contains(": 7 to change, 0 already set"));
    run(&host, "apply").expect(0);
    for (key, value) in expected {
        assert_eq!(host.value(&format!("proc/sys/{key}")), value, "{key}");
    }
    run(&host, "verify").expect(0);
    host.run(&["revert"]).expect(0);
    host.is_as(&before);
}

#[test]
fn a_minus_sign_makes_a_refusal_harmless() {
    for (line, code) in [("-vm.swappiness = 1", 0), ("vm.swappiness = 1", 1)] {
        let host = FakeHost::plain();
        host.link("proc/sys/vm/swappiness", READ_ONLY_NUMBER);
        host.put(FILE, line);
        run(&host, "apply").expect(code);
        run(&host, "verify").expect(code);
    }
}

#[test]
fn a_broken_line_is_named() {
    let host = FakeHost::plain();
    for (line, said) in
        [("vm.swappiness 1", "KEY = VALUE"), ("= 1", "KEY = VALUE"), ("vm.//.x = 1", "two dots")]
    {
        host.put(FILE, &format!("vm.stat_interval = 2\n{line}"));
        let errors = run(&host, "apply").expect(78).errors;
        assert!(errors.contains("90-mine.conf:2: ") && errors.contains(said), "{errors}");
    }
}

#[test]
fn values_that_the_kernel_changes_along_with_forwarding_are_restored() {
    let host = FakeHost::plain();
    let put = |key: &str, value| host.put(&format!("proc/sys/net/ipv4/{key}"), value);
    put("ip_forward", "0");
    put("conf/eth0/forwarding", "1");
    put("conf/all/accept_redirects", "0");
    let before = host.snapshot();
    host.put(FILE, "net.ipv4.ip_forward = 1");
    run(&host, "apply").expect(0);
    // The kernel does this when ip_forward returns to 0.
    put("conf/eth0/forwarding", "0");
    put("conf/all/accept_redirects", "1");
    host.run(&["revert"]).expect(0);
    host.is_as(&before);
}
