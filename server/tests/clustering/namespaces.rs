//! Runs a test again in new network and mount namespaces, so that it leaves the host's network alone.

use crate::harness::cluster::Kind;
use std::process::Command;

const INSIDE: &str = "RINGBOLT_TEST_IN_NAMESPACE";
/// The test's own address on the bridge.
pub const BRIDGE: &str = "192.0.2.99";

pub fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn host(index: usize) -> String {
    format!("192.0.2.{}", index + 1)
}

/// Creates the namespaces `n0`, `n1` and so on. Each has an input filter, the chain `ip t c`.
pub fn build_network(hosts: usize) {
    assert_eq!(shell("ip -o address"), "", "the network namespace is new");
    shell(&format!(
        "mount -t tmpfs none /run; ip link add hub up type bridge; ip address add {BRIDGE}/24 dev hub"
    ));
    for index in 0..hosts {
        shell(&format!(
            "n=n{index}; ip netns add $n
             ip link add $n type veth peer name eth0 netns $n; ip link set $n master hub up
             ip -n $n address add {}/24 dev eth0; ip -n $n link set eth0 up; ip -n $n link set lo up
             ip netns exec $n nft add table ip t
             ip netns exec $n nft 'add chain ip t c {{ type filter hook input priority 0; }}'",
            host(index)
        ));
    }
}

/// Drops all packets in one direction.
pub fn cut(from: usize, to: usize) {
    shell(&format!("ip netns exec n{to} nft add rule ip t c ip saddr {} drop", host(from)));
}

/// Ends all cuts.
pub fn heal() {
    shell("ip -all netns exec nft flush chain ip t c");
}

/// The command of a server in a namespace.
pub fn command_in(index: usize, kind: Kind) -> Command {
    let (server, mut command) = (kind.command(), Command::new("ip"));
    command.args(["netns", "exec", &format!("n{index}")]).arg(server.get_program()).args(server.get_args());
    command
}

/// `name` selects the calling test, which must be ignored by default.
pub fn run_inside(name: &str, test: fn()) {
    if std::env::var_os(INSIDE).is_none() {
        ringbolt_testkit::require_root();
    }
    run_unshared("-nm", name, test);
}

/// Like [`run_inside`], for a test that needs only user namespaces.
pub fn run_as_mapped_root(name: &str, test: fn()) {
    run_unshared("-rnm", name, test);
}

fn run_unshared(namespaces: &str, name: &str, test: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        return test();
    }
    let mut command = Command::new("unshare");
    command.arg(namespaces).arg(std::env::current_exe().expect("the test executable"));
    command.args([name, "--include-ignored", "--nocapture"]).env(INSIDE, "1");
    command.env("RINGBOLT_SERVER_PROGRAM", ringbolt_testkit::server_program());
    assert!(command.status().expect("unshare runs").success());
}
