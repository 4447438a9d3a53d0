//! Changes made while the nodes of a stream are away, and streams and consumers in memory.

use super::client::{NO_LEADER, error_code};
use super::world::{Cluster, each_seed};
use crate::client::stream_config;
use crate::world::SECOND;
use ringbolt_streams::Sizes;
use serde_json::json;

#[test]
fn a_partial_replica_is_not_recovered_while_a_whole_one_is_reachable() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let stored = cluster.fill(0, "S", 300);
        cluster.converge("S", 3);
        let [leader, wiped, whole] = cluster.roles("S");
        cluster.wipe(wiped);
        cluster.start(wiped);
        assert!(cluster.run_until(20 * SECOND, |it| it.nodes[wiped].view("S").is_some()));
        cluster.kill(leader);
        cluster.pass(5 * SECOND);
        let refusal = cluster.api(wiped, "$CLUSTER.RECOVER.S", json!({}));
        assert!(refusal["error"].to_string().contains(&format!("n{whole}")), "{refusal}");
        cluster.must(whole, "$CLUSTER.RECOVER.S", json!({}));
        assert_eq!(cluster.messages(whole, "S"), stored);
    });
}

#[test]
fn a_stream_that_may_still_take_writes_elsewhere_is_not_deleted() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        cluster.create("S", json!({}));
        let [away, other] = [0, 1].map(|step| (cluster.holders("S")[0] + step) % 3);
        cluster.isolate(&[away]);
        cluster.pass(2 * SECOND);
        assert_eq!(error_code(&cluster.api(other, "STREAM.DELETE.S", json!({}))), Some(NO_LEADER));
        cluster.must(other, "$CLUSTER.REMOVE", json!({ "peer": format!("n{away}") }));
        cluster.must(other, "STREAM.DELETE.S", json!({}));
    });
}

#[test]
fn a_memory_stream_that_was_started_anew_replaces_the_old_copy() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::formed(seed, 4);
        cluster.create("S", json!({ "storage": "memory" }));
        cluster.fill(0, "S", 7);
        let [away, other] = [0, 1].map(|step| (cluster.holders("S")[0] + step) % 4);
        cluster.isolate(&[away]);
        cluster.pass(2 * SECOND);
        let words = ["$CLUSTER.REMOVE", "STREAM.PEER.REMOVE.S"][seed as usize % 2];
        cluster.must(other, words, json!({ "peer": format!("n{away}") }));
        let (stored, replicas) = (cluster.fill(other, "S", 3), 1 + (seed as usize & 2));
        let config = stream_config("S", json!({ "storage": "memory", "num_replicas": replicas }));
        cluster.must(other, "STREAM.UPDATE.S", config);
        cluster.heal();
        cluster.wait_for("the old copy to go", |it| !it.holders("S").contains(&away));
        cluster.all().for_each(|node| assert_eq!(cluster.messages(node, "S"), stored));
    });
}

#[test]
fn a_memory_stream_and_its_consumer_survive_restarts_once_they_are_replicated() {
    each_seed(4, |seed| {
        let (mut cluster, replicas) = (Cluster::formed(seed, 3), 2 + seed as usize % 2);
        cluster.create("S", json!({ "storage": "memory" }));
        cluster.consume("S", json!({ "mem_storage": true }));
        let (stored, deliveries) = (cluster.fill(0, "S", 2), cluster.pull(0, "S", 1));
        assert!(cluster.acknowledge(0, &deliveries[0]));
        let config = stream_config("S", json!({ "storage": "memory", "num_replicas": replicas }));
        cluster.must(0, "STREAM.UPDATE.S", config);
        cluster.pass(5 * SECOND);
        cluster.all().for_each(|node| cluster.reboot(node));
        cluster.form();
        cluster.assert_holds("S", replicas, &stored);
        assert_eq!(cluster.pull(0, "S", 1)[0].sequence(), 2);
    });
}

#[test]
fn a_stream_whose_record_a_recovery_has_lost_is_moved_off_its_removed_node() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        cluster.kill(0);
        cluster.pass(2 * SECOND);
        cluster.create("S", json!({}));
        let (stored, holder) = (cluster.fill(1, "S", 5), cluster.holders("S")[0]);
        (1..3).for_each(|node| cluster.kill(node));
        cluster.start(0);
        cluster.pass(10 * SECOND);
        cluster.invariants.is_disabled = true;
        cluster.must(0, "$CLUSTER.RECOVER", json!({}));
        for peer in ["n1", "n2"] {
            cluster.retry(0, "$CLUSTER.REMOVE", json!({ "peer": peer }));
        }
        cluster.start(holder);
        cluster.wait_for("the move", |it| it.holders("S") == [0]);
        assert_eq!(cluster.messages(0, "S"), stored);
    });
}

#[test]
fn cache_entries_of_a_deleted_replica_do_not_evict_the_messages_of_its_successor() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        for node in &mut cluster.nodes {
            node.settings.sizes = Sizes { chunk_bytes: 128, cache_bytes_max: 32 << 10, ..Sizes::default() };
        }
        cluster.form();
        let others = ["A", "B", "C"];
        for name in others {
            cluster.create(name, json!({ "num_replicas": 3 }));
            cluster.fill(0, name, 200);
        }
        cluster.pass(31 * SECOND);
        cluster.create("S", json!({ "num_replicas": 3 }));
        let stored = cluster.fill(0, "S", 3);
        cluster.pass(31 * SECOND);
        for count in [1, 3] {
            cluster.must(0, "STREAM.UPDATE.S", stream_config("S", json!({ "num_replicas": count })));
            cluster.wait_for("the replicas", |it| it.holders("S").len() == count);
        }
        let [_, follower] = cluster.roles("S");
        for name in others {
            cluster.move_leader(name, follower);
            cluster.messages(follower, name);
        }
        cluster.assert_holds("S", 3, &stored);
    });
}
