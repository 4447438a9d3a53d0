//! Leaders that requests cannot reach give way: behind a cut link, and on a node with a frozen shard.

use super::client::is_success;
use super::health::await_problem;
use super::invariants::META;
use super::replacement::is_healthy;
use super::world::{Cluster, each_seed};
use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND};
use serde_json::json;

const STREAMS: [&str; 8] = ["A", "B", "C", "D", "E", "F", "G", "H"];
const SHARDS: u16 = 4;
const RECOVERY_NANOS_MAX: u64 = 10 * SECOND;

/// A cluster whose streams have three replicas, and are idle for even seeds.
fn with_streams(seed: u64, nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(seed, nodes);
    cluster.nodes.iter_mut().for_each(|node| node.shard_count = SHARDS);
    cluster.form();
    STREAMS.iter().for_each(|name| cluster.create(name, json!({ "num_replicas": 3 })));
    cluster.pass(2 * SECOND);
    if seed % 2 == 1 {
        await_publishes(&mut cluster, &[0], 0);
    }
    cluster
}

/// Repeats publishes until one round succeeds for all streams through all `nodes`. That round must start
/// within `nanos`.
#[track_caller]
fn await_publishes(cluster: &mut Cluster, nodes: &[usize], nanos: u64) {
    let start = cluster.env.now;
    loop {
        let places = nodes.iter().flat_map(|&node| STREAMS.map(|name| (node, name)));
        let mut left = Vec::from_iter(
            places.map(|(node, name)| (node, name, cluster.send(node, &format!("{name}.a"), "", ""))),
        );
        cluster.pass(200 * MILLISECOND);
        left.retain(|(.., inbox)| !cluster.take(inbox).first().is_some_and(|sent| is_success(&sent.json())));
        let waited = cluster.env.now - start;
        if left.is_empty() {
            return cluster.env.trace(1, 0, format_args!("== available after {} ms", waited / MILLISECOND));
        }
        assert!(waited <= nanos, "no answers for {left:?}\n{}", cluster.summary());
    }
}

/// The fault goes on for longer than a node needs to get its leaderships back.
#[track_caller]
fn assert_stays_available(cluster: &mut Cluster, nodes: &[usize]) {
    cluster.pass(3 * SECOND);
    let elections = cluster.gauge(|gauges| gauges.elections_won);
    for _ in 0..4 {
        cluster.pass(9 * SECOND);
        await_publishes(cluster, nodes, 0);
        assert!(nodes.iter().all(|&node| is_healthy(cluster, node)), "{}", cluster.summary());
    }
    assert_eq!(cluster.gauge(|gauges| gauges.elections_won), elections, "leaders flap");
}

fn cut_link(cluster: &mut Cluster, one: usize, other: usize) {
    cluster.cut(one, other);
    cluster.cut(other, one);
}

#[test]
fn leaders_move_to_the_node_that_reaches_both_ends_of_a_cut_link() {
    each_seed(4, |seed| {
        let mut cluster = with_streams(seed, 3);
        let [one, other, _] = cluster.roles(META);
        cluster.cut(one, other);
        if seed / 2 % 2 == 0 {
            cluster.cut(other, one);
        }
        if cluster.env.dice.one_in(2) {
            cluster.announce_routes();
        }
        await_publishes(&mut cluster, &[0, 1, 2], RECOVERY_NANOS_MAX);
        assert_stays_available(&mut cluster, &[0, 1, 2]);
        cluster.must(other, "STREAM.CREATE.NEW", stream_config("NEW", json!({ "num_replicas": 3 })));
        cluster.converge("NEW", 3);
        await_problem(&mut cluster, one, one, "cut_link");
    });
}

#[test]
fn leaders_follow_a_cut_that_moves_and_return_once_after_it() {
    each_seed(1, |seed| {
        let mut cluster = with_streams(seed, 3);
        let preferred = STREAMS.map(|name| cluster.leader(name));
        for node in cluster.all() {
            cut_link(&mut cluster, node, (node + 1) % 3);
            await_publishes(&mut cluster, &[0, 1, 2], RECOVERY_NANOS_MAX);
            cluster.heal();
        }
        let elections = cluster.gauge(|gauges| gauges.elections_won);
        cluster.pass(40 * SECOND);
        assert_eq!(STREAMS.map(|name| cluster.leader(name)), preferred);
        assert!(cluster.gauge(|gauges| gauges.elections_won) <= elections + STREAMS.len() as u64 + 1);
    });
}

/// The other end of the link has no replica of some streams.
#[test]
fn leaders_leave_both_ends_of_a_cut_link_among_five_nodes() {
    each_seed(2, |seed| {
        let mut cluster = with_streams(seed, 5);
        let [one, other] = cluster.roles("A");
        cut_link(&mut cluster, one, other);
        await_publishes(&mut cluster, &[0, 1, 2, 3, 4], RECOVERY_NANOS_MAX);
        assert_stays_available(&mut cluster, &[0, 1, 2, 3, 4]);
    });
}

#[test]
fn a_cut_link_outweighs_wrong_clocks_in_the_choice_of_a_leader() {
    each_seed(1, |seed| {
        let mut cluster = with_streams(seed, 3);
        cluster.nodes[2].skew.unix += 3600 * SECOND;
        await_problem(&mut cluster, 0, 2, "wrong_clock");
        cut_link(&mut cluster, 0, 1);
        await_publishes(&mut cluster, &[0, 1, 2], RECOVERY_NANOS_MAX);
    });
}

#[test]
fn a_brief_cut_or_the_loss_of_a_node_moves_no_other_leader() {
    each_seed(2, |seed| {
        let mut cluster = with_streams(seed, 3);
        let leaders = STREAMS.map(|name| cluster.leader(name));
        cut_link(&mut cluster, 0, 1);
        cluster.pass(3 * SECOND);
        cluster.heal();
        cluster.pass(SECOND);
        assert_eq!(STREAMS.map(|name| cluster.leader(name)), leaders);
        cluster.isolate(&[2]);
        cluster.pass(10 * SECOND);
        for (name, leader) in STREAMS.into_iter().zip(leaders).filter(|&(_, leader)| leader != 2) {
            assert_eq!(cluster.leader(name), leader, "{name}");
        }
    });
}

#[test]
fn leaders_leave_a_node_with_a_frozen_shard() {
    each_seed(8, |seed| {
        let mut cluster = with_streams(seed, 3);
        let [frozen, second, third] = cluster.roles(META);
        cluster.freeze_shard(frozen, (seed / 2) as u16 % SHARDS);
        await_publishes(&mut cluster, &[second, third], RECOVERY_NANOS_MAX);
        if seed % 4 == 0 {
            assert_stays_available(&mut cluster, &[second, third]);
        }
        cluster.pass(3 * SECOND);
        cluster.must(second, "$CLUSTER.BALANCE", json!({}));
        await_publishes(&mut cluster, &[second, third], 0);
        let start = cluster.env.now;
        cluster.must(second, "STREAM.CREATE.NEW", stream_config("NEW", json!({ "num_replicas": 3 })));
        cluster.must(third, "INFO", json!({}));
        assert_eq!(cluster.must(third, "STREAM.LIST", json!({}))["missing"], json!(null));
        assert!(cluster.env.now < start + SECOND, "the API waits for the frozen node");
        cluster.heal();
        await_publishes(&mut cluster, &[0, 1, 2], RECOVERY_NANOS_MAX);
        STREAMS.iter().chain(&["NEW"]).for_each(|name| cluster.converge(name, 3));
        cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, frozen));
    });
}

#[test]
fn groups_quiesce_without_a_frozen_shard_and_wake_when_it_runs_again() {
    each_seed(2, |seed| {
        let mut cluster = with_streams(seed, 3);
        cluster.nodes[0].stalled_shard = Some(1);
        await_publishes(&mut cluster, &[1], RECOVERY_NANOS_MAX);
        cluster.pass(4 * SECOND);
        assert!(STREAMS.iter().all(|name| cluster.nodes[1].view(name).is_some_and(|it| it.is_quiesced)));
        cluster.heal();
        cluster.pass(2 * SECOND);
        assert!(STREAMS.iter().all(|name| cluster.is_replicated(name, 3)), "{}", cluster.summary());
    });
}

#[test]
fn a_node_with_a_frozen_shard_still_serves_what_no_other_can() {
    each_seed(2, |seed| {
        let mut cluster = with_streams(seed, 3);
        cluster.create("ONLY", json!({}));
        let node = cluster.holders("ONLY")[0];
        let shard_of = |name| cluster.nodes[node].locate(name).expect("it is listed").1.shard(SHARDS);
        let shard = if shard_of("ONLY") == 1 { 2 } else { 1 };
        let running = Vec::from_iter(STREAMS.into_iter().filter(|name| shard_of(name) != shard));
        cluster.nodes[node].stalled_shard = Some(shard);
        cluster.kill((node + 1) % 3);
        await_problem(&mut cluster, (node + 2) % 3, node, "shard_stalled");
        for name in running.into_iter().chain(["ONLY"]) {
            assert!(is_success(&cluster.publish((node + 2) % 3, &format!("{name}.a"), "", "")), "{name}");
        }
    });
}

#[test]
fn a_pause_of_all_nodes_does_not_look_like_a_frozen_shard() {
    each_seed(2, |seed| {
        let mut cluster = with_streams(seed, 3);
        cluster.pass(SECOND);
        let elections = cluster.gauge(|gauges| gauges.elections_won);
        (1..3).for_each(|node| cluster.nodes[node].is_paused = true);
        cluster.pause(0, 20 * SECOND);
        cluster.heal();
        cluster.pass(5 * SECOND);
        assert_eq!(cluster.gauge(|gauges| gauges.elections_won), elections);
    });
}
