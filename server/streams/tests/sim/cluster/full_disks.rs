//! Replicas whose disk is full, or whose node has reached its storage limit.

use super::client::is_success;
use super::health::await_problem;
use super::replacement::is_healthy;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::Sizes;
use serde_json::json;

const DISK_BYTES: usize = 16 << 20;

fn with_small_disks(seed: u64, config: serde_json::Value) -> Cluster {
    let mut cluster = Cluster::new(seed, 3);
    cluster.invariants.is_disabled = true;
    for node in &mut cluster.nodes {
        node.settings.sizes = Sizes::for_disk(DISK_BYTES as u64, node.shard_count);
    }
    cluster.form();
    cluster.create("S", config);
    cluster
}

/// Sends messages from several publishers at once. Returns how many were acknowledged.
fn publish_round(cluster: &mut Cluster, subject: &str, publishers: usize, bytes: usize) -> u64 {
    let payload = "x".repeat(bytes);
    let nodes = cluster.running().into_iter().cycle().take(publishers);
    let inboxes: Vec<String> = nodes.map(|node| cluster.send(node, subject, "", &payload)).collect();
    cluster.run_until(3 * SECOND, |it| inboxes.iter().all(|inbox| it.env.inboxes.contains_key(inbox)));
    let acks = inboxes.iter().flat_map(|inbox| cluster.take(inbox));
    acks.filter(|ack| is_success(&ack.json())).count() as u64
}

#[test]
fn reads_and_purges_work_when_all_disks_fill_under_load() {
    each_seed(8, |seed| {
        let mut cluster = with_small_disks(seed, json!({ "num_replicas": 3 }));
        cluster.nodes.iter_mut().for_each(|node| node.disk.capacity = Some(DISK_BYTES));
        let publishers = [8, 32][seed as usize % 2];
        let mut acknowledged = 0;
        let mut refused_rounds = 0;
        while refused_rounds < 5 {
            let count = publish_round(&mut cluster, "S.a", publishers, 100_000);
            acknowledged += count;
            refused_rounds += u64::from(count == 0);
        }
        cluster.pass(seed % 3 * 10 * SECOND);
        let info = cluster.retry(0, "STREAM.INFO.S", json!({}));
        assert!(info["state"]["messages"].as_u64() >= Some(acknowledged), "{info}");
        cluster.must(1, "STREAM.MSG.GET.S", json!({ "seq": 1 }));
        cluster.must(2, "STREAM.PURGE.S", json!({}));
        let stored = cluster.fill(0, "S", 3);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_full_follower_frees_the_space_of_messages_that_were_purged_by_subject() {
    let run = |seed| {
        let mut cluster = with_small_disks(seed, json!({ "num_replicas": 3 }));
        let [leader, full] = cluster.roles("S");
        cluster.publish(leader, "S.kept", "", "the oldest message");
        cluster.nodes[full].disk.capacity = Some(DISK_BYTES / 2);
        for _ in 0..100 {
            assert!(is_success(&cluster.publish(leader, "S.a", "", &"x".repeat(100_000))));
            cluster.pass(10 * MILLISECOND);
        }
        await_problem(&mut cluster, leader, full, "disk_full");
        if seed % 2 == 1 {
            cluster.kill(full);
            cluster.nodes[full].disk.capacity = Some(DISK_BYTES / 2);
            cluster.start(full);
        }
        cluster.must(leader, "STREAM.PURGE.S", json!({ "filter": "S.a" }));
        cluster.converge("S", 3);
        cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, full));
    };
    each_seed(4, run);
    // Here the offer of a trim arrives while committed messages wait for space in the log.
    run(23);
}

#[test]
fn a_replica_stops_at_its_nodes_storage_limit_and_its_stream_goes_on() {
    const LIMIT: u64 = 200_000;
    each_seed(4, |seed| {
        let mut cluster = with_small_disks(seed, json!({ "num_replicas": 3 }));
        let small = cluster.leader("S");
        cluster.stop(small);
        cluster.nodes[small].settings.stored_bytes_max[1] = Some(LIMIT);
        cluster.form();
        let leader = (small + seed as usize % 2) % 3;
        cluster.move_leader("S", leader);
        for number in 0..400 {
            let subject = if number % 8 == 0 { "S.kept" } else { "S.a" };
            let ack = cluster.publish(leader, subject, "", &"x".repeat(2000));
            assert!(is_success(&ack), "message {number}: {ack}");
        }
        let stored: u64 = cluster.nodes[small].shards.iter().map(|it| it.gauges().stored_bytes[1]).sum();
        assert!(stored < LIMIT + LIMIT / 4, "the node stores {stored} bytes");
        await_problem(&mut cluster, small, small, "storage_limit");
        assert!(!is_healthy(&cluster, small));
        cluster.must(leader, "STREAM.PURGE.S", json!({ "filter": "S.a" }));
        cluster.converge("S", 3);
    });
}

#[test]
fn reads_and_purges_work_when_the_only_follower_fills_under_load() {
    each_seed(12, |seed| {
        let replicas = 2 + seed as usize % 2;
        let mut cluster = with_small_disks(seed, json!({ "num_replicas": replicas }));
        let leader = cluster.leader("S");
        let followers: Vec<usize> = cluster.holders("S").into_iter().filter(|&node| node != leader).collect();
        cluster.nodes[followers[0]].disk.capacity = Some(DISK_BYTES / 2);
        followers[1..].iter().for_each(|&down| cluster.kill(down));
        let (mut acknowledged, mut refused_rounds) = (0, 0);
        while refused_rounds < 5 {
            let count = publish_round(&mut cluster, "S.a", 8, 100_000);
            acknowledged += count;
            refused_rounds += u64::from(count == 0);
        }
        let info = cluster.retry(leader, "STREAM.INFO.S", json!({}));
        assert!(info["state"]["messages"].as_u64() >= Some(acknowledged), "{info}");
        cluster.must(leader, "STREAM.PURGE.S", json!({}));
        let stored = cluster.fill(leader, "S", 3);
        followers[1..].iter().for_each(|&down| cluster.start(down));
        cluster.assert_holds("S", replicas, &stored);
    });
}

#[test]
fn a_full_replica_continues_when_the_only_other_store_is_replaced() {
    let mut cluster = with_small_disks(0, json!({ "num_replicas": 2 }));
    let [full, wiped] = cluster.holders("S")[..] else { panic!("two nodes have the stream") };
    assert_eq!(publish_round(&mut cluster, "S.a", 8, 100_000), 8);
    cluster.wipe(wiped);
    cluster.stop(full);
    cluster.nodes[full].settings.stored_bytes_max[1] = Some(200_000);
    cluster.form();
    assert_eq!(cluster.retry(full, "STREAM.INFO.S", json!({}))["state"]["messages"], 8);
    cluster.must(full, "STREAM.PURGE.S", json!({}));
    let stored = cluster.fill(full, "S", 3);
    cluster.assert_holds("S", 2, &stored);
}

#[test]
fn the_only_complete_replica_is_unhealthy_while_it_cannot_serve() {
    let mut cluster = with_small_disks(0, json!({ "num_replicas": 3 }));
    let [leader, full, complete] = cluster.roles("S");
    cluster.nodes[full].disk.capacity = Some(DISK_BYTES / 2);
    for _ in 0..100 {
        assert!(is_success(&cluster.publish(leader, "S.a", "", &"x".repeat(100_000))));
    }
    assert!(is_healthy(&cluster, complete));
    cluster.kill(leader);
    cluster.pass(3 * SECOND);
    assert!(!cluster.run_until(5 * SECOND, |cluster| is_healthy(cluster, complete)));
}
