//! Transcripts on three clusters. Every choice of ringbolt or nats-server must give the results of
//! nats-server.

use super::{ACCOUNTS, Player, Topology};
use crate::harness::cluster::{Kind, Node, cluster_block, gateway_block};
use ringbolt_needs::needs;

const NAMES: [&str; 3] = ["test", "west", "south"];
/// nats-server needs a system account for leaf nodes beside gateways. All clients are in the global account.
const SYSTEM: &str = "accounts { SYS {} }, system_account: SYS, no_auth_user: A
    authorization { users: [{user: A, password: A}, {user: B, password: B}] }\n";

/// Each cluster has one server. The later ones know the first, and discover each other.
fn three_clusters(kinds: &[Kind], extra: &str) -> Vec<Node> {
    let mut nodes: Vec<Node> = Vec::new();
    for (&kind, name) in kinds.iter().zip(NAMES) {
        let seed = nodes.first().map(|first| (NAMES[0], first));
        nodes.push(Node::start(kind, &(gateway_block(name, seed.as_slice(), "") + extra)));
    }
    nodes
}

/// The first cluster has two servers, and the first two have a leaf node each.
fn with_routes_and_leaves(kinds: &[Kind]) -> Vec<Node> {
    let gateway_block =
        |name, remotes: &[(&str, &Node)], options| gateway_block(name, remotes, options) + SYSTEM;
    let first = Node::hub(kinds[0], &(gateway_block(NAMES[0], &[], "") + &cluster_block(&[], "")));
    let second = Node::member(kinds[1], &[&first], &gateway_block(NAMES[0], &[], ""));
    let west = Node::hub(kinds[2], &gateway_block(NAMES[1], &[(NAMES[0], &first)], ""));
    let south = Node::start(kinds[3], &gateway_block(NAMES[2], &[(NAMES[0], &second)], ""));
    let leaves = [Node::leaf(kinds[4], &first, ""), Node::leaf(kinds[5], &west, "")];
    [first, second, west, south].into_iter().chain(leaves).collect()
}

/// Each bit of a choice makes one node a ringbolt server.
fn compare(topology: Topology, choices: &[u32], start: impl Fn(&[Kind]) -> Vec<Node>) {
    let seeds = ringbolt_testkit::seeds::range(2);
    let kinds = |choice: u32| -> Vec<Kind> {
        (0..6)
            .map(|node| if choice >> node & 1 == 1 { Kind::Ringbolt(2 - node % 2) } else { Kind::Nats })
            .collect()
    };
    let mut reference = Player::on(start(&kinds(0)), topology);
    let expected: Vec<_> = seeds.clone().map(|seed| reference.play(seed)).collect();
    assert!(expected.iter().flatten().any(|(_, results)| !results.is_empty()), "nothing was delivered");
    drop(reference);
    for &choice in choices {
        let mut player = Player::on(start(&kinds(choice)), topology);
        for (seed, expected) in seeds.clone().zip(&expected) {
            let played = player.play(seed);
            for (step, (ours, theirs)) in played.iter().zip(expected).enumerate() {
                let steps = || played[..=step].iter().map(|(text, _)| &**text).collect::<Vec<_>>().join("\n");
                // A step's text may have the random reply subject of an import.
                assert_eq!(ours.1, theirs.1, "RINGBOLT_SEED={seed} {:?}\n{}", kinds(choice), steps());
            }
        }
    }
}

#[needs(nats_server)]
#[test]
fn transcripts_on_three_clusters_match_in_every_pairing() {
    compare(Topology::Gateways, &[1, 2, 3, 4, 5, 6, 7], |kinds| three_clusters(kinds, ""));
}

#[needs(nats_server)]
#[test]
fn transcripts_with_imports_on_three_clusters_match() {
    compare(Topology::Supercluster, &[0b001, 0b110, 0b111], |kinds| three_clusters(kinds, ACCOUNTS));
}

#[needs(nats_server)]
#[test]
fn transcripts_match_with_mixed_clusters_and_leaf_nodes_on_both_sides() {
    compare(Topology::Supercluster, &[0b10_0101, 0b01_1010, 0b11_1111], with_routes_and_leaves);
}
