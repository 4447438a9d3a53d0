//! Nodes with a certificate each: joining, the addresses that they announce, renewals and a new CA.

use super::support::{RINGBOLT, private_host};
use crate::exposure::peers::{Authority, ask, from};
use crate::harness::cluster::Node;
use crate::harness::http;
use crate::harness::server::{Server, await_some};
use serde_json::{Value, json};
use std::net::TcpListener;

/// The nodes of one test. Node `n` is called `bus-n`, which is also the file of its certificate and its key.
struct Hosts {
    authority: Authority,
    /// The last part of the address of node 0.
    first: usize,
}

impl Hosts {
    /// Nodes 1 to 3 get certificates for their addresses, by which the routes list them.
    fn new(first: usize) -> Hosts {
        let hosts = Hosts { authority: Authority::new(), first };
        hosts.issue(&hosts.authority);
        hosts
    }

    fn issue(&self, authority: &Authority) {
        for node in 1..=3 {
            authority.issue("issued", &private_host(self.first + node));
            self.authority.write(&format!("bus-{node}"), &authority.read("issued"));
        }
    }

    fn route(&self, node: usize) -> String {
        format!("{}:6222", private_host(self.first + node))
    }

    fn start(&self, node: usize, routes: &[usize], more: &str) -> Server {
        let (name, listen) = (format!("bus-{node}"), self.route(node));
        let [own, ca] = [&name, "ca"].map(|file| self.authority.path(file));
        let routes = routes.iter().map(|&other| self.route(other)).collect::<Vec<_>>().join(",");
        let flags = format!(
            "--name {name} --cluster {listen} --cluster-name bus --cluster-routes {routes} --shards 1 \
             --streams-directory {own}.store --log info --log-file {own}.log --cluster-election-timeout 1s \
             --cluster-pool-size 1 --tls-handshake-threads 1 \
             --tls-cert-file {own} --tls-key-file {own} --tls-ca-file {ca} --tls-timeout 20s {more}"
        );
        await_some("a free route port", || TcpListener::bind(&listen).ok());
        Server::start(&flags.split_whitespace().collect::<Vec<_>>())
    }

    fn three(&self, more: &str) -> Vec<Server> {
        let nodes = Vec::from([1, 2, 3].map(|node| self.start(node, &[1, 2, 3], more)));
        nodes.iter().for_each(|node| await_nodes(node, 3));
        nodes
    }

    fn await_log(&self, node: usize, words: &str) {
        await_some(words, || self.authority.read(&format!("bus-{node}.log")).find(words));
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for node in (1..=5).filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(self.authority.path(&format!("bus-{node}.log")));
            eprintln!("--- bus-{node}\n{}", log.unwrap_or_default());
        }
    }
}

/// Waits until the node knows this many members, and has dialled both channels to each other one.
fn await_nodes(node: &Server, count: u8) {
    for (name, wanted) in [("nodes", count), ("channels", 2 * (count - 1))] {
        node.await_metric(&format!("ringbolt_cluster_{name}"), |now| now == f64::from(wanted));
    }
}

fn readiness(node: &Server) -> String {
    let page = http::get(&node.admin, "/readyz");
    format!("{} {}", page.status, page.body.trim())
}

fn greeting(address: &str) -> Value {
    serde_json::from_str(&ask(&mut from(1, address), "", "\r\n")["INFO ".len()..]).expect("JSON")
}

/// It lists one node, so the other two learn of it by gossip.
#[test]
fn a_node_joins_with_a_name_that_the_others_do_not_list() {
    let hosts = Hosts::new(160);
    let mut nodes = hosts.three("");
    hosts.authority.issue("bus-4", "bus-4.invalid");
    nodes.push(hosts.start(4, &[1], ""));
    nodes.iter().for_each(|node| await_nodes(node, 4));
    await_some("a ready node", || (readiness(&nodes[3]) == "200 ready").then_some(()));
}

#[test]
fn another_certificate_of_the_ca_does_not_pass_for_that_of_a_new_node() {
    let hosts = Hosts::new(170);
    let nodes = hosts.three("");
    hosts.authority.issue("bus-4", "bus-4.invalid");
    hosts.authority.issue("bus-5", "bus-5.invalid");
    let _other = hosts.start(5, &[5], "");
    let new = hosts.start(4, &[1], &format!("--cluster-advertise {}", hosts.route(5)));
    hosts.await_log(2, "not valid for name \"bus-4.invalid\"");
    new.await_metric("ringbolt_cluster_started", |started| started == 1.0);
    assert_eq!(readiness(&new), "503 joining");
    await_nodes(&nodes[0], 3);
}

#[test]
fn a_node_is_ready_once_it_has_joined_and_then_needs_no_majority() {
    let hosts = Hosts::new(180);
    let start = |node| hosts.start(node, &[1, 2, 3], "");
    let mut nodes = vec![start(1)];
    nodes[0].await_metric("ringbolt_cluster_started", |started| started == 1.0);
    assert_eq!(readiness(&nodes[0]), "503 joining");
    nodes.extend([2, 3].map(start));
    for node in &nodes {
        await_nodes(node, 3);
        await_some("a ready node", || (readiness(node) == "200 ready").then_some(()));
    }
    nodes.clear();
    let alone = start(1);
    await_some("a ready member", || (readiness(&alone) == "200 ready").then_some(()));
}

#[test]
fn clients_leaf_nodes_and_gateways_get_the_name_in_the_certificate() {
    let hosts = Hosts::new(190);
    hosts.authority.issue("bus-4", "bus-4.invalid");
    let [leaf, gateway] = [7422, 7222].map(|port| format!("{}:{port}", private_host(194)));
    let first = hosts.start(1, &[1], &format!("--nats {}:4222", private_host(191)));
    let new = hosts.start(4, &[1], &format!("--leaf {leaf} --gateway {gateway}"));
    let urls = await_some("both URLs", || greeting(&first.nats)["connect_urls"].as_array().cloned());
    assert_eq!(json!(urls), json!([first.nats, new.nats.replace("127.0.0.1", "bus-4.invalid")]));
    assert_eq!(greeting(&leaf)["leafnode_urls"], json!(["bus-4.invalid:7422"]));
    assert_eq!(http::get(&new.admin, "/varz").json()["gateway"]["advertise"], "bus-4.invalid:7222");
}

/// Native clients have no setting of their own, and verify an address under the name that they were given.
#[test]
fn native_clients_keep_the_address_if_the_name_is_overridden() {
    let hosts = Hosts::new(220);
    hosts.authority.issue("bus-4", "bus-4.invalid");
    let node = hosts.start(4, &[4], "--nats-advertise public.invalid:4222");
    let mut route = hosts.authority.secure(from(1, &hosts.route(4)), "bus-1", "bus-4.invalid");
    let announced = ask(&mut route, "", "\r\n");
    assert!(announced.contains(&node.native), "{announced}");
}

#[test]
fn links_are_dialled_with_the_valid_certificate_after_an_expired_one_has_replaced_it() {
    let (authority, host) = (Authority::new(), private_host(200));
    let tls = |name: &str, more: &str| {
        let [own, ca] = [name, "ca"].map(|file| authority.path(file));
        format!("tls {{ cert_file: {own:?}, key_file: {own:?}, ca_file: {ca:?}, timeout: 20\n{more} }}")
    };
    authority.issue("far", &host);
    let (far, near, any) = (tls("far", "verify: true"), tls("ann", ""), "listen: \"127.0.0.1:-1\"");
    let far_of_nodes = tls("far", "");
    let rows = [
        (
            "ringbolt_routes",
            format!("cluster {{ name: c, {any}, routes: [\"nats://{host}:6222\"], {near} }}"),
            format!("cluster {{ name: c, listen: \"{host}:6222\", {far_of_nodes} }}"),
        ),
        (
            "ringbolt_gateways_outbound",
            format!("gateway {{ name: a, {any}, gateways: [{{ name: b, url: \"{host}:7222\" }}], {near} }}"),
            format!("gateway {{ name: b, listen: \"{host}:7222\", {far_of_nodes} }}"),
        ),
        (
            "ringbolt_leaves",
            format!("leafnodes {{ remotes: [{{ url: \"tls://{host}:7422\", {near} }}] }}"),
            format!("leafnodes {{ listen: \"{host}:7422\", {far} }}"),
        ),
    ];
    for (links, dialling, accepting) in rows {
        authority.issue("ann", "ann");
        let node = Node::start(RINGBOLT, &dialling);
        authority.issue_for_years("ann", "ann", 2000..2001);
        let _far = Node::start(RINGBOLT, &accepting);
        node.await_metric(links, |count| count > 0.0);
        node.await_log("expired on 2001-01-01");
        assert!(!node.reload(&dialling), "{dialling}");
    }
}

#[test]
fn a_renewal_keeps_the_names_that_peers_and_clients_expect() {
    let hosts = Hosts::new(230);
    let issue = |names: &[&str]| hosts.authority.issue_for_names("bus-4", names);
    issue(&["route.invalid", "bus-4.invalid", "bus.invalid"]);
    let _node = hosts.start(4, &[4], "--tls-watch 20ms");
    for (lost, kept) in [("route.invalid", "bus-4.invalid"), ("bus-4.invalid", "route.invalid")] {
        issue(&[kept, "bus.invalid"]);
        hosts.await_log(4, &format!("is not valid for {lost}"));
    }
    assert!(!hosts.authority.read("bus-4.log").contains("Reloaded: TLS files"));
    issue(&["route.invalid", "bus-4.invalid"]);
    hosts.await_log(4, "Reloaded: TLS files");
}

#[test]
fn a_ca_can_be_removed_before_the_node_has_another_certificate() {
    let hosts = Hosts::new(150);
    let _node = hosts.start(1, &[1], "--tls-watch 20ms");
    hosts.authority.write("ca", &Authority::new().read("ca"));
    hosts.await_log(1, "Reloaded: TLS files");
}

#[test]
fn routes_keep_their_certificate_until_the_ca_file_trusts_the_new_one() {
    let (hosts, next) = (Hosts::new(240), Authority::new());
    let first = hosts.start(1, &[1, 2], "--tls-watch 20ms");
    next.issue("issued", &private_host(241));
    hosts.authority.write("bus-1", &next.read("issued"));
    hosts.await_log(1, "is not signed by a CA in the CA file of the routes");
    let second = hosts.start(2, &[1, 2], "");
    [&first, &second].into_iter().for_each(|node| await_nodes(node, 2));
    hosts.authority.write("ca", &(hosts.authority.read("ca") + &next.read("ca")));
    hosts.await_log(1, "Reloaded: TLS files");
}

/// The steps of the runbook. A node restarts after each, so that its links are made with that step's files.
#[test]
fn the_ca_of_a_running_cluster_is_changed_in_three_steps() {
    let (hosts, next, watch) = (Hosts::new(210), Authority::new(), "--tls-watch 20ms");
    let mut nodes = hosts.three(watch);
    let steps: [&dyn Fn(); 3] = [
        &|| hosts.authority.write("ca", &(hosts.authority.read("ca") + &next.read("ca"))),
        &|| hosts.issue(&next),
        &|| hosts.authority.write("ca", &next.read("ca")),
    ];
    for (node, step) in (1..).zip(steps) {
        step();
        nodes.remove(0);
        nodes.push(hosts.start(node, &[1, 2, 3], watch));
        nodes.iter().for_each(|node| await_nodes(node, 3));
    }
}
