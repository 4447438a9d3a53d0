//! Nodes are replaced in turn with empty stores. The operator waits only for the replaced node's health.

use super::client::{Messages, is_success};
use super::degraded::with_real_sizes;
use super::world::{Cluster, PATIENCE, each_seed};
use crate::world::SECOND;
use ringbolt_streams::{ClusterGauges, Problem, Streams};
use serde_json::json;
use std::collections::BTreeMap;

/// The conditions of `/healthz`.
pub fn is_healthy(cluster: &Cluster, node: usize) -> bool {
    let shards = &cluster.nodes[node].shards;
    let sum = |of: fn(ClusterGauges) -> u64| shards.iter().map(Streams::cluster_gauges).map(of).sum::<u64>();
    sum(|gauges| gauges.metadata_current) == 1
        && sum(|gauges| gauges.problems.iter().any(Problem::fails_health_check).into()) == 0
        && sum(|gauges| gauges.leaderless + gauges.catching_up + gauges.missing + gauges.unsupported) == 0
}

fn filled_streams(cluster: &mut Cluster) -> BTreeMap<&'static str, Messages> {
    let mut streams = BTreeMap::new();
    for (name, storage) in [("A", "file"), ("B", "file"), ("C", "file"), ("M", "memory")] {
        cluster.create(name, json!({ "num_replicas": 3, "storage": storage }));
        streams.insert(name, cluster.fill(0, name, 30));
    }
    streams
}

#[test]
fn replacing_all_nodes_in_turn_loses_nothing() {
    each_seed(4, |seed| {
        let count = [3, 5, 4, 7][seed as usize % 4];
        let mut cluster = Cluster::formed(seed, count);
        let mut streams = filled_streams(&mut cluster);
        for node in cluster.all() {
            let paused = (node + 1 + cluster.env.dice.below(count - 1)) % count;
            if cluster.env.dice.one_in(3) {
                streams.get_mut("A").expect("it exists").extend(cluster.fill(node, "A", 3));
            }
            cluster.nodes[paused].is_paused = cluster.env.dice.one_in(2);
            cluster.wipe(node);
            cluster.start(node);
            if !cluster.run_until(10 * SECOND, |cluster| is_healthy(cluster, node)) {
                cluster.nodes[paused].is_paused = false;
                let has_recovered = cluster.run_until(PATIENCE, |cluster| is_healthy(cluster, node));
                assert!(has_recovered, "n{node} stays unhealthy\n{}", cluster.summary());
            }
            cluster.nodes[paused].is_paused = false;
        }
        for (name, stored) in &streams {
            cluster.assert_holds(name, 3, stored);
        }
    });
}

#[test]
fn an_empty_node_is_unhealthy_while_a_stream_cannot_copy_its_replica() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::formed(seed, 5);
        cluster.create("S", json!({ "num_replicas": 3 }));
        let stored = cluster.fill(0, "S", 10);
        let [wiped, paused, _] = cluster.holders("S")[..] else { panic!("three replicas") };
        cluster.nodes[paused].is_paused = true;
        cluster.wipe(wiped);
        cluster.start(wiped);
        assert!(!cluster.run_until(20 * SECOND, |cluster| is_healthy(cluster, wiped)));

        cluster.nodes[paused].is_paused = false;
        assert!(cluster.run_until(PATIENCE, |cluster| is_healthy(cluster, wiped)));
        assert!(cluster.voters("S").contains(&wiped));
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_restarted_node_is_unhealthy_until_it_has_what_it_missed() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, follower] = cluster.roles("S");
        cluster.kill(follower);
        cluster.fill(leader, "S", 200);
        cluster.pass(2 * SECOND);
        let commit = cluster.nodes[leader].view("S").expect("a replica").commit;
        cluster.start(follower);
        assert!(cluster.run_until(PATIENCE, |cluster| is_healthy(cluster, follower)));
        let view = cluster.nodes[follower].view("S").expect("a replica");
        assert!(view.last >= commit && !view.is_partial, "{view:?} lacks entry {commit}");
    });
}

/// The leader counts a member as current that is a few hundred milliseconds behind.
#[test]
fn a_node_that_restarts_right_after_a_burst_is_unhealthy_until_it_has_the_burst() {
    each_seed(12, |seed| {
        let mut cluster = with_real_sizes(seed);
        cluster.invariants.is_disabled = true;
        cluster.pass(SECOND);
        let [leader, follower] = cluster.roles("S");
        cluster.stop(follower);
        cluster.pass(seed % 3 * SECOND);
        for _ in 0..20 {
            assert!(is_success(&cluster.publish(leader, "S.a", "", &"x".repeat(16 << 10))));
        }
        let commit = cluster.nodes[leader].view("S").expect("a replica").commit;
        cluster.env.network.slow.insert((leader, follower));
        cluster.start(follower);
        assert!(cluster.run_until(PATIENCE, |cluster| is_healthy(cluster, follower)));
        let view = cluster.nodes[follower].view("S").expect("a replica");
        assert!(view.last >= commit && !view.is_partial, "{view:?} lacks entry {commit}");
    });
}

#[test]
fn a_lost_single_replica_stream_does_not_keep_the_new_store_unhealthy() {
    let mut cluster = Cluster::formed(0, 3);
    cluster.create("S", json!({}));
    let node = cluster.holders("S")[0];
    cluster.wipe(node);
    cluster.start(node);
    cluster.pass(10 * SECOND);
    assert!(cluster.all().all(|node| is_healthy(&cluster, node)));
}
