//! The options of a nats-server peer's `leafnodes` and `cluster` blocks. None may change a transcript.
//!
//! TLS, WebSocket, proxies and keys have their tests in the clustering suite.

use super::{Player, Topology};
use crate::harness::cluster::{Kind, Node, cluster_block};
use ringbolt_needs::needs;

const RINGBOLT: Kind = Kind::Ringbolt(2);
const LOGIN: &str = "authorization { user: u, password: p, timeout: 20 }";

/// For the `leafnodes` block of a hub.
const HUB_OPTIONS: [&str; 10] = [
    "no_advertise: true",
    "advertise: \"127.0.0.1\"",
    "min_version: \"2.15.0\"",
    "isolate: true",
    "compression: off",
    "compression: s2_best",
    "compression: accept",
    "write_deadline: \"20s\", write_timeout: retry",
    LOGIN,
    "authorization { users: [{ user: u, password: p }], timeout: 20 }",
];

/// For the remote of a leaf node.
const REMOTE_OPTIONS: [&str; 8] = [
    "hub: true",
    "account: \"$G\"",
    "deny_imports: [\"x.>\"], deny_exports: [\"y.>\"]",
    "isolate: true",
    "request_isolation: true",
    "compression: off",
    "compression: s2_best",
    "no_randomize: true, ignore_discovered_servers: true, first_info_timeout: \"20s\"",
];

/// For the `cluster` block of the peer, with the options that all members must then have.
const CLUSTER_OPTIONS: [(&str, &str); 12] = [
    ("no_advertise: true", ""),
    ("advertise: \"127.0.0.1\"", ""),
    ("pool_size: -1", ""),
    ("pool_size: 1", ""),
    ("pool_size: 5", ""),
    ("", "accounts: [\"$G\"]"),
    ("compression: off", ""),
    ("compression: s2_auto", ""),
    (r#"permissions { import { deny: "x.>" }, export: ["t.>", "mark.*", "inbox.*", "probe.*"] }"#, ""),
    ("connect_retries: 3, connect_backoff: true, ping_interval: \"1s\", ping_max: 30", ""),
    ("write_deadline: \"20s\", write_timeout: retry", ""),
    ("", LOGIN),
];

/// Plays the transcripts on each pair of nodes, and compares them with those of two plain nats-servers.
fn compare(topology: Topology, pairs: impl Iterator<Item = (String, Vec<Node>)>) {
    let seeds = ringbolt_testkit::seeds::range(1);
    let mut reference = Player::start(topology, [Kind::Nats; 2]);
    let expected: Vec<_> = seeds.clone().map(|seed| reference.play(seed)).collect();
    for (options, nodes) in pairs {
        // A link that never comes up ends in a timeout, which does not name the options.
        println!("{options}");
        let mut player = Player::on(nodes, topology);
        for (seed, expected) in seeds.clone().zip(&expected) {
            assert_eq!(&player.play(seed), expected, "RINGBOLT_SEED={seed} {options}");
        }
    }
}

fn leaf_and_hub([leaf, hub]: [Kind; 2], remote_options: &str, hub_options: &str) -> Vec<Node> {
    let hub = Node::start(hub, &format!("leafnodes {{ listen: \"127.0.0.1:-1\"\n{hub_options} }}"));
    let remote = format!("{{ url: \"nats://u:p@{}\"\n{remote_options} }}", hub.leaf_address());
    vec![Node::start(leaf, &format!("leafnodes {{ remotes: [{remote}] }}")), hub]
}

/// The second node dials the first.
fn members(kinds: [Kind; 2], (own, common): (&str, &str)) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for kind in kinds {
        let options = format!("{common}\n{}", if kind == Kind::Nats { own } else { "" });
        let file = cluster_block(nodes.first().as_slice(), &options).replace("nats://", "nats://u:p@");
        nodes.push(Node::start(kind, &file));
    }
    nodes
}

#[needs(nats_server)]
#[test]
fn transcripts_match_with_each_option_of_a_hub() {
    let start = |options: &str| (options.to_owned(), leaf_and_hub([RINGBOLT, Kind::Nats], "", options));
    compare(Topology::Leaf, HUB_OPTIONS.into_iter().map(start));
}

#[needs(nats_server)]
#[test]
fn transcripts_match_with_each_option_of_a_remote() {
    let start = |options: &str| (options.to_owned(), leaf_and_hub([Kind::Nats, RINGBOLT], options, ""));
    compare(Topology::Leaf, REMOTE_OPTIONS.into_iter().map(start));
}

#[needs(nats_server)]
#[test]
fn transcripts_match_with_each_option_of_a_member_that_accepts() {
    let start = |options| (format!("{options:?}"), members([Kind::Nats, RINGBOLT], options));
    compare(Topology::Route, CLUSTER_OPTIONS.into_iter().map(start));
}

#[needs(nats_server)]
#[test]
fn transcripts_match_with_each_option_of_a_member_that_dials() {
    let start = |options| (format!("{options:?}"), members([RINGBOLT, Kind::Nats], options));
    compare(Topology::Route, CLUSTER_OPTIONS.into_iter().map(start));
}
