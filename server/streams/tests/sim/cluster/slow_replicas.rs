//! A replica that is slow, stalled or catching up delays neither its stream nor its node.

use super::client::is_success;
use super::degraded::with_real_sizes;
use super::replacement::is_healthy;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::{Sizes, Streams};
use serde_json::json;

/// Publishes 100 KB every 10 ms, one message at a time. Returns how many were acknowledged.
fn publish_for(cluster: &mut Cluster, node: usize, nanos: u64) -> u64 {
    let payload = "x".repeat(100_000);
    let end = cluster.env.now + nanos;
    let mut acknowledged = 0;
    while cluster.env.now < end {
        acknowledged += u64::from(is_success(&cluster.publish(node, "S.a", "", &payload)));
        cluster.pass(10 * MILLISECOND);
    }
    acknowledged
}

#[test]
fn a_follower_with_a_slow_link_or_a_slow_disk_does_not_slow_down_its_stream() {
    each_seed(2, |seed| {
        let mut cluster = with_real_sizes(seed);
        cluster.invariants.is_disabled = true;
        let config = crate::client::stream_config("S", json!({ "num_replicas": 3, "max_bytes": 2 << 20 }));
        cluster.must(0, "STREAM.UPDATE.S", config);
        let [leader, slow] = cluster.roles("S");
        let healthy = publish_for(&mut cluster, leader, 2 * SECOND);
        if seed % 2 == 0 {
            cluster.slow_down_links(slow);
        } else {
            cluster.nodes[slow].disk_latency = 300 * MILLISECOND;
        }
        for round in 0..15 {
            let rate = publish_for(&mut cluster, leader, 2 * SECOND);
            assert!(10 * rate >= 9 * healthy, "round {round}: {rate} messages instead of {healthy}");
        }
        // Applications ask for the account's info before they create a bucket.
        let start = cluster.env.now;
        cluster.must(leader, "INFO", json!({}));
        cluster.must(leader, "STREAM.LIST", json!({}));
        assert!(cluster.env.now - start < SECOND / 10, "a request waited for the slow node");
        assert!(!is_healthy(&cluster, slow));
        cluster.heal();
        cluster.converge("S", 3);
    });
}

/// A cluster of single-shard nodes with this many streams of 1 MB.
fn with_filled_streams(streams: usize) -> Cluster {
    let mut cluster = Cluster::new(ringbolt_testkit::seeds::first(), 3);
    cluster.invariants.is_disabled = true;
    for node in &mut cluster.nodes {
        node.settings.sizes = Sizes::default();
        node.shard_count = 1;
    }
    cluster.form();
    for number in 0..streams {
        cluster.create(&format!("G{number}"), json!({ "num_replicas": 3 }));
        for _ in 0..10 {
            assert!(is_success(&cluster.publish(0, &format!("G{number}.a"), "", &"x".repeat(100_000))));
        }
    }
    cluster
}

#[test]
fn a_wiped_node_catches_up_on_many_streams_within_its_memory() {
    const MEMORY_BYTES: usize = 16 << 20;
    let mut cluster = with_filled_streams(100);
    cluster.wipe(2);
    cluster.nodes[2].settings.memory_bytes_max = MEMORY_BYTES;
    cluster.nodes[2].disk_latency = 10 * MILLISECOND;
    cluster.start(2);
    let mut peak = 0;
    let has_caught_up = cluster.run_until(120 * SECOND, |cluster| {
        peak = peak.max(cluster.nodes[2].shards.iter().map(Streams::memory_bytes).sum());
        is_healthy(cluster, 2)
    });
    assert!(has_caught_up && peak < MEMORY_BYTES, "{has_caught_up}, {peak} bytes");
    cluster.converge("G7", 3);
}

#[test]
fn all_shards_of_a_node_share_its_catch_up_rate() {
    const RATE: u64 = 2_000_000;
    let mut cluster = with_filled_streams(20);
    cluster.wipe(2);
    cluster.nodes[2].shard_count = 3;
    cluster.nodes[2].cluster.catch_up_rate = RATE;
    let start = cluster.env.now;
    cluster.start(2);
    assert!(cluster.run_until(60 * SECOND, |cluster| is_healthy(cluster, 2)));
    let seconds = (cluster.env.now - start) / SECOND;
    assert!((9..20).contains(&seconds), "20 MB took {seconds} s");
}
