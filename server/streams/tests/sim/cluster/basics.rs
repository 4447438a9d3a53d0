//! A cluster forms, serves streams from every node, and fails over.

use super::invariants::META;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use serde_json::json;

#[test]
fn nodes_form_one_cluster() {
    each_seed(4, |seed| {
        let count = [3, 2, 5, 7][seed as usize % 4];
        let mut cluster = Cluster::formed(seed, count);
        cluster.converge(META, count.min(5));
        let first = cluster.must(0, "$CLUSTER.STATUS", json!({}));
        assert!(first["leader"].is_string(), "{first}");
        for node in cluster.all() {
            let status = cluster.must(node, "$CLUSTER.STATUS", json!({}));
            assert_eq!((&status["id"], &status["leader"]), (&first["id"], &first["leader"]));
            assert_eq!(status["nodes"].as_array().map(Vec::len), Some(count));
        }
    });
}

fn use_from_every_node(seed: u64, nodes: usize, replicas: usize) {
    let mut cluster = Cluster::formed(seed, nodes);
    cluster.create("S", json!({ "num_replicas": replicas }));
    cluster.consume("S", json!({}));
    for node in cluster.all() {
        let ack = cluster.publish(node, "S.a", "", "hello");
        assert_eq!(ack["seq"], node + 1, "{ack}");
        assert_eq!(cluster.messages(node, "S").len(), node + 1);
        let deliveries = cluster.pull(node, "S", 5);
        assert_eq!(deliveries.len(), 1);
        assert!(cluster.acknowledge(node, &deliveries[0]));
        assert_eq!(cluster.must(node, "CONSUMER.INFO.S.C", json!({}))["ack_floor"]["stream_seq"], node + 1);
        let info = cluster.must(node, "STREAM.INFO.S", json!({}));
        assert_eq!(info["cluster"]["replicas"].as_array().map_or(0, Vec::len), replicas - 1, "{info}");
        assert_eq!(cluster.must(node, "STREAM.LIST", json!({}))["streams"][0]["state"], info["state"]);
    }
    let stored = cluster.messages(0, "S");
    cluster.all().for_each(|node| cluster.lose_power(node));
    cluster.form();
    cluster.assert_holds("S", replicas, &stored);
    cluster.must(0, "STREAM.DELETE.S", json!({}));
    cluster.wait_for("the deletion", |cluster| cluster.nodes.iter().all(|node| node.listeners.is_empty()));
}

#[test]
fn an_r1_stream_is_usable_from_every_node() {
    each_seed(4, |seed| use_from_every_node(seed, 3, 1));
}

#[test]
fn an_r3_stream_is_usable_from_every_node() {
    each_seed(4, |seed| use_from_every_node(seed, 3 + seed as usize % 2, 3));
}

#[test]
fn large_messages_reach_every_replica_and_survive_a_power_loss() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let mut stored = cluster.fill(0, "S", 1);
        for sequence in 2..14 {
            let lines = if sequence % 2 == 0 { "" } else { "Trace: 1" };
            let payload = format!("{sequence:7}").repeat(10_000);
            assert_eq!(cluster.publish(sequence as usize % 3, "S.a", lines, &payload)["seq"], sequence);
            stored.insert(sequence, payload);
        }
        cluster.assert_holds("S", 3, &stored);
        for node in cluster.all() {
            cluster.lose_power(node);
        }
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn acks_of_a_work_queue_share_syncs_and_reach_the_next_leader() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        cluster.consume("S", json!({}));
        let mut stored = cluster.fill(0, "S", 41);
        let [leader, follower] = cluster.roles("S");
        let deliveries = cluster.pull(leader, "S", 40);
        cluster.pass(2 * SECOND);
        let before = cluster.nodes[follower].disk.syncs;
        for delivery in &deliveries {
            cluster.send_ack(leader, delivery);
            cluster.pass(2 * MILLISECOND);
        }
        // A checkpoint may add some.
        let syncs = cluster.nodes[follower].disk.syncs - before;
        assert!((1..15).contains(&syncs), "{syncs}");
        cluster.move_leader("S", follower);
        cluster.assert_holds("S", 3, &stored.split_off(&41));
    });
}

#[test]
fn a_follower_takes_over_from_a_dead_leader() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let mut stored = cluster.fill(0, "S", 10);
        cluster.pass(seed % 2 * 5 * SECOND);
        let [leader, follower] = cluster.roles("S");
        cluster.lose_power(leader);
        assert!(cluster.run_until(2 * SECOND, |cluster| cluster.current_leader("S").is_some()));
        stored.extend(cluster.fill(follower, "S", 10));
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);
    });
}
