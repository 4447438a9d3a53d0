//! Failure schedules with degraded disks, degraded links and heavy load.

use super::client::is_success;
use super::invariants::META;
use super::workload::TIGHT_MEMORY_BYTES;
use super::world::{Cluster, each_seed};
use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::Sizes;
use serde_json::json;

pub fn terms(cluster: &Cluster) -> [Option<u64>; 2] {
    ["S", META].map(|name| cluster.nodes.iter().filter_map(|node| Some(node.view(name)?.term)).max())
}

pub fn with_real_sizes(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 3);
    cluster.nodes.iter_mut().for_each(|node| node.settings.sizes = Sizes::default());
    cluster.form();
    cluster.create("S", json!({ "num_replicas": 3 }));
    cluster
}

#[test]
fn writes_proceed_when_one_disk_fills_slows_or_hangs() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let roles: [usize; 3] = cluster.roles("S");
        let victim = &mut cluster.nodes[roles[seed as usize % 2]];
        match seed % 3 {
            0 => victim.disk.capacity = Some(0),
            1 => victim.disk_latency = 400 * MILLISECOND,
            _ => victim.is_disk_hung = true,
        }
        let stored = (0..60).flat_map(|_| cluster.fill(roles[2], "S", 5)).collect();
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn slow_disks_neither_depose_a_leader_nor_prevent_an_election() {
    each_seed(3, |seed| {
        let mut cluster = with_real_sizes(seed);
        cluster.nodes.iter_mut().for_each(|node| node.disk_latency = 400 * MILLISECOND);
        let (before, [leader, other]) = (terms(&cluster), cluster.roles("S"));
        (0..5).for_each(|_| drop(cluster.fill(other, "S", 2)));
        assert_eq!(terms(&cluster), before);
        cluster.kill(leader);
        assert_eq!(cluster.fill(other, "S", 1).keys().next(), Some(&11));
    });
}

#[test]
fn a_leaderless_group_does_not_pin_the_log_of_its_volume() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.nodes.iter_mut().for_each(|node| node.shard_count = 1);
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 3 }));
        cluster.create("BUSY", json!({ "max_msgs": 10 }));
        let (node, stored) = (cluster.holders("BUSY")[0], cluster.fill(0, "S", 3));
        cluster.move_leader("S", node);
        cluster.isolate(&[node]);
        cluster.send(node, "S.a", "", "uncommitted");
        for _ in 0..400 {
            assert!(is_success(&cluster.publish(node, "BUSY.a", "", &"x".repeat(8000))));
            cluster.pass(10 * MILLISECOND);
        }
        assert!(cluster.nodes[node].disk.used() < 1 << 20);
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn one_way_cuts_cause_no_election_storm() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.pass(seed / 6 % 2 * 3 * SECOND);
        let [leader, follower, client] = cluster.roles("S");
        let cuts = [
            [(leader, follower); 2],
            [(follower, leader); 2],
            [(leader, follower), (leader, client)],
            [(follower, leader), (client, leader)],
            [(leader, follower), (client, follower)],
            [(follower, leader), (follower, client)],
        ];
        cuts[seed as usize % 6].into_iter().for_each(|(from, to)| cluster.cut(from, to));
        let (before, mut stored) = (terms(&cluster), cluster.fill(client, "S", 1));
        for _ in 0..4 {
            cluster.pass(2 * SECOND);
            stored.extend(cluster.fill(client, "S", 1));
        }
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);
        for (before, after) in before.into_iter().zip(terms(&cluster)) {
            assert!(after <= before.map(|term| term + 4), "from term {before:?} to {after:?}");
        }
    });
}

#[test]
fn a_flood_and_a_32_mib_message_cause_no_election() {
    each_seed(1, |seed| {
        let mut cluster = with_real_sizes(seed);
        cluster.invariants.is_disabled = true;
        // The large message occupies a link for two election timeouts.
        cluster.env.network.nanos_per_byte = 10;
        let (before, [_, client]) = (terms(&cluster), cluster.roles("S"));
        cluster.fill(client, "S", 10_000);
        let ack = cluster.publish(client, "S.large", "", &"x".repeat((32 << 20) - 100));
        assert_eq!(ack["seq"], 10_001, "{ack}");
        let inbox = cluster.call(client, "DIRECT.GET.S", json!({ "seq": 10_001 }));
        assert_eq!(cluster.answer(&inbox).map(|sent| sent.payload.len()), Some((32 << 20) - 100));
        cluster.converge("S", 3);
        assert_eq!(terms(&cluster), before);
    });
}

#[test]
fn the_death_of_a_node_with_many_quiesced_groups_costs_one_election_each() {
    let groups = if ringbolt_testkit::is_long() { 10_000 } else { 200 };
    let mut cluster = with_real_sizes(ringbolt_testkit::seeds::first());
    cluster.invariants.is_disabled = true;
    let frames_per_second = |cluster: &mut Cluster| {
        cluster.pass(5 * SECOND);
        let before = cluster.env.network.frames_sent;
        cluster.pass(SECOND);
        cluster.env.network.frames_sent - before
    };
    let names: Vec<String> = (0..groups).map(|number| format!("G{number}")).collect();
    for batch in names.chunks(50) {
        let create = |name: &String| {
            let config = stream_config(name, json!({ "num_replicas": 3 }));
            cluster.call(0, &format!("STREAM.CREATE.{name}"), config)
        };
        for inbox in batch.iter().map(create).collect::<Vec<String>>() {
            let answer = cluster.json_answer(&inbox);
            assert!(is_success(&answer), "{answer}");
        }
    }
    assert!(frames_per_second(&mut cluster) < 1000);
    assert!(cluster.gauge(|gauges| gauges.quiesced) >= 3 * groups);
    let led: u64 = cluster.nodes[0].shards.iter().map(|streams| streams.cluster_gauges().leaders).sum();
    cluster.kill(0);
    let before = cluster.gauge(|gauges| gauges.elections_won);
    cluster.pass(3 * SECOND);
    assert!(names.iter().all(|name| cluster.current_leader(name).is_some()));
    // Each leader wakes once more when the node is declared down.
    cluster.wait_for("the failure detector", |cluster| cluster.gauge(|gauges| gauges.nodes_down) == 2);
    assert!(frames_per_second(&mut cluster) < 1000);
    let elections = cluster.gauge(|gauges| gauges.elections_won) - before;
    assert!(led > groups / 5 && elections <= led + led / 20 + 1, "{elections} elections for {led} groups");
    assert!(cluster.gauge(|gauges| gauges.quiesced) >= 2 * groups, "groups quiesce without the dead node");
}

#[test]
fn a_follower_that_is_short_of_memory_catches_up_after_a_purge() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "duplicate_window": SECOND }));
        let [leader, small] = cluster.roles("S");
        cluster.invariants.is_disabled = true;
        cluster.nodes[small].settings.memory_bytes_max = 256 << 10;
        cluster.reboot(small);
        for number in 0..3000 {
            cluster.send(leader, &format!("S.{number:0200}"), "", "");
            cluster.pass(MILLISECOND / 20);
        }
        cluster.pass(2 * SECOND);
        assert!(!cluster.is_replicated("S", 3), "the follower has room for all subjects");
        cluster.must(leader, "STREAM.PURGE.S", json!({}));
        let stored = cluster.fill(leader, "S", 3);
        cluster.assert_holds("S", 3, &stored);
    });
}

/// Kills the leader of a memory stream while it has large uncommitted entries. With `are_sent`, its followers
/// have them too. Returns the cluster, the dead node and another node.
fn with_uncommitted_entries(seed: u64, are_sent: bool) -> (Cluster, usize, usize) {
    let mut cluster = Cluster::with_stream(seed, 3, json!({ "storage": "memory" }));
    cluster.pass(SECOND);
    cluster.converge("S", 3);
    let [leader, second, third] = cluster.roles("S");
    for follower in [second, third] {
        cluster.cut(follower, leader);
        if !are_sent {
            cluster.cut(leader, follower);
        }
    }
    for _ in 0..4 {
        cluster.send(leader, "S.large", "", &"x".repeat(TIGHT_MEMORY_BYTES / 2));
    }
    cluster.pass(200 * MILLISECOND);
    cluster.kill(leader);
    (cluster, leader, second)
}

/// Starts a node with too little memory for its uncommitted entries, and ends all faults.
fn start_full(cluster: &mut Cluster, node: usize) {
    (cluster.nodes[node].shard_count, cluster.nodes[node].settings.memory_bytes_max) =
        (1, TIGHT_MEMORY_BYTES);
    cluster.start(node);
    assert!(cluster.nodes[node].shards[0].memory_bytes() > TIGHT_MEMORY_BYTES, "the entries fill the node");
    cluster.heal();
}

#[test]
fn a_replica_that_is_full_of_stale_entries_lets_an_append_replace_them() {
    each_seed(2, |seed| {
        let (mut cluster, full, other) = with_uncommitted_entries(seed, false);
        let stored = cluster.fill(other, "S", 3);
        start_full(&mut cluster, full);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_replica_that_is_full_of_stale_entries_lets_a_catch_up_replace_them() {
    each_seed(2, |seed| {
        let (mut cluster, full, other) = with_uncommitted_entries(seed, false);
        let stored = cluster.fill(other, "S", 3);
        // A replica starts without the applied entries in its tail.
        cluster.pass(2 * SECOND);
        cluster.running().into_iter().for_each(|node| cluster.reboot(node));
        cluster.leader("S");
        start_full(&mut cluster, full);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_replica_that_is_full_of_uncommitted_entries_learns_of_their_commit_and_purge() {
    each_seed(2, |seed| {
        let (mut cluster, full, other) = with_uncommitted_entries(seed, true);
        assert!(cluster.retry(other, "STREAM.PURGE.S", json!({}))["purged"].as_u64() > Some(0));
        let stored = cluster.fill(other, "S", 3);
        start_full(&mut cluster, full);
        cluster.assert_holds("S", 3, &stored);
    });
}

/// Publishes to new subjects until the stream takes no more, and then purges it.
fn fill_up_and_purge(cluster: &mut Cluster) {
    cluster.invariants.is_disabled = true;
    let is_refused = |round: usize| {
        let [.., last] = [0, 1, 2, 3]
            .map(|number| cluster.send(0, &format!("S.{round:0900}.{number}"), "", &"x".repeat(1000)));
        !is_success(&cluster.json_answer(&last))
    };
    assert!((0..2000).any(is_refused));
    cluster.retry(0, "STREAM.PURGE.S", json!({}));
    let stored = cluster.fill(0, "S", 3);
    cluster.assert_holds("S", 3, &stored);
}

#[test]
fn a_purge_frees_the_memory_of_all_nodes() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        for node in &mut cluster.nodes {
            (node.shard_count, node.settings.memory_bytes_max) = (1 + seed as u16 % 2, 1 << 20);
        }
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 3 }));
        fill_up_and_purge(&mut cluster);
    });
}

#[test]
fn a_purge_frees_the_disks_of_all_nodes() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.nodes.iter_mut().for_each(|node| node.disk.capacity = Some(2 << 20));
        fill_up_and_purge(&mut cluster);
    });
}
