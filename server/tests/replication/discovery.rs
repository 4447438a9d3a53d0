//! Nodes find each other by DNS and by multicast. Tests that send anything run in namespaces of their own.

use super::support::{await_nodes, status};
use crate::harness::http;
use crate::harness::server::{Server, await_some, program, scratch};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const INSIDE: &str = "RINGBOLT_TEST_IN_NAMESPACE";

/// Runs the current test again with only a loopback interface, and the file `hosts` as the only resolver.
fn isolated(test: impl Fn(&Path)) {
    if let Some(folder) = std::env::var_os(INSIDE) {
        return test(folder.as_ref());
    }
    ringbolt_testkit::require_root();
    let setup = "ip link set lo up; touch hosts; echo 'hosts: files' >nsswitch.conf
        for file in *; do mount --bind $file /etc/$file; done; exec \"$0\" --exact \"$1\" --ignored";
    let (folder, mut command) = (scratch(), Command::new("unshare"));
    command.args(["--net", "--mount", "sh", "-ec", setup]).current_dir(&folder).env(INSIDE, folder.path());
    command.arg(std::env::current_exe().expect("the test executable"));
    let output = command.arg(std::thread::current().name().expect("the test's name")).output();
    let output = output.expect("unshare runs");
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(text.contains("ok. 1 passed"), "{text}");
}

fn start(number: u8, discovery: &str) -> Server {
    let flags = format!(
        "--name n{number} --streams-directory n{number} --cluster 127.0.1.{number}:6222 --cluster-name east \
         --cluster-user u --cluster-password secret --cluster-expected-nodes 3 {discovery}"
    );
    Server::start(&flags.split(' ').collect::<Vec<_>>())
}

fn peers(node: &Server) -> u64 {
    http::get(&node.admin, "/varz").json()["remotes"].as_u64().expect("a count")
}

/// The first two nodes connect, but form no cluster and do not reach the third.
fn assert_two_wait(nodes: &[Server; 3]) {
    await_some("a route", || (peers(&nodes[0]) == 1).then_some(()));
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(nodes.each_ref().map(peers), [1, 1, 0]);
    assert!(nodes.iter().all(|node| status(node)["leader"].is_null()));
}

#[test]
#[ignore = "needs root; part of the long tier"]
fn all_addresses_of_a_name_are_dialled_as_they_appear() {
    isolated(|folder| {
        let dns = "--cluster-dns bus.test";
        let nodes = [start(1, dns), start(2, dns), start(3, "--cluster-dns missing.test")];
        let list = |count| {
            let lines: Vec<_> = (1..=count).map(|number| format!("127.0.1.{number} bus.test\n")).collect();
            std::fs::write(folder.join("hosts"), lines.concat()).expect("a writable file");
        };
        list(2);
        assert_two_wait(&nodes);
        list(3);
        nodes.iter().for_each(|node| await_nodes(node, 3));
    });
}

#[test]
#[ignore = "needs root; part of the long tier"]
fn multicast_joins_only_nodes_with_the_key() {
    isolated(|_| {
        let [own, other] = ["own", "other"].map(|file| {
            assert!(program().args(["keys", "new", "token", file]).status().expect("it runs").success());
            format!("--cluster-multicast yes --cluster-multicast-key-file {file}")
        });
        // The third node has the route password, so any dial to it would succeed.
        let mut nodes = [start(1, &own), start(2, &own), start(3, &other)];
        assert_two_wait(&nodes);
        nodes[2] = start(4, &own);
        nodes.iter().for_each(|node| await_nodes(node, 3));
    });
}

#[test]
fn incomplete_or_invalid_cluster_settings_are_refused() {
    let node = "--cluster 127.0.0.1:0 --name a --cluster-name east";
    for (flags, text) in [
        ("--cluster-dns bus.test".to_owned(), "needs a route listener"),
        (format!("{node} --cluster-dns u:p@bus.test"), "takes HOST[:PORT]"),
        (format!("{node} --cluster-dns bus.test --streams-directory data"), "cluster_expected_nodes"),
        (format!("{node} --cluster-multicast yes"), "keys new token"),
        (format!("{node} --cluster-multicast-key-file key"), "has no effect"),
        (format!("{node} --cluster-multicast-group 127.0.0.1:1"), "multicast address"),
        (format!("{node} --cluster-catch-up-rate 1KiB"), "cluster_catch_up_rate"),
    ] {
        let output = program().arg("check-config").args(flags.split(' ')).output().expect("it runs");
        assert_eq!(output.status.code(), Some(2), "{flags}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(text), "{output:?}");
    }
}
