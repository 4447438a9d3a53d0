//! Compares the simulated time of a failover with that of version 0.5.0, whose groups ticked while they were
//! in use.

use super::client::is_success;
use super::world::Cluster;
use crate::world::{MILLISECOND, SECOND};
use serde_json::json;

/// The seeds are fixed, because the limits apply to their mean.
const SEEDS: u64 = 24;
const RETRY_NANOS: u64 = 5 * MILLISECOND;
/// A failover that takes longer counts as this long.
const NEVER_NANOS: u64 = 5 * SECOND;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    StallShard,
}

/// Three nodes with three shards each, and a stream that is not on shard 0. Returns its name and shard.
pub fn with_stream_on_later_shard(seed: u64) -> (Cluster, String, u16) {
    let mut cluster = Cluster::new(seed, 3);
    cluster.nodes.iter_mut().for_each(|node| node.shard_count = 3);
    cluster.form();
    loop {
        let name = format!("S{}", cluster.requests);
        cluster.create(&name, json!({ "num_replicas": 3 }));
        let (_, id) = cluster.nodes[0].locate(&name).expect("the stream is listed");
        if id.shard(3) > 0 {
            return (cluster, name, id.shard(3));
        }
    }
}

/// The time from the fault until another node leads or, with `has_client`, until a publish is acknowledged.
/// Before the fault, the stream gets a message every `interval`.
fn failover_nanos(seed: u64, fault: Fault, interval: u64, has_client: bool) -> u64 {
    let (mut cluster, name, shard) = with_stream_on_later_shard(seed);
    cluster.pass(SECOND);
    let [leader, client] = cluster.roles(&name);
    let subject = format!("{name}.a");
    for _ in 0..(SECOND / 2).div_ceil(interval) {
        cluster.send(client, &subject, "", "");
        cluster.pass(interval);
    }
    cluster.send(client, &subject, "", "");
    let phase = cluster.env.dice.below(interval as usize / 2);
    cluster.pass(interval / 2 + phase as u64);
    match fault {
        Fault::Kill => cluster.kill(leader),
        Fault::Freeze => cluster.nodes[leader].is_paused = true,
        Fault::StallShard => cluster.nodes[leader].stalled_shard = Some(shard),
    }
    let start = cluster.env.now;
    if !has_client {
        cluster.run_until(NEVER_NANOS, |it| it.current_leader(&name).is_some_and(|node| node != leader));
        return cluster.env.now - start;
    }
    cluster.env.inboxes.clear();
    let mut inboxes = Vec::new();
    while cluster.env.now < start + NEVER_NANOS {
        inboxes.push(cluster.send(client, &subject, "", ""));
        cluster.pass(RETRY_NANOS);
        let mut answers = cluster.env.inboxes.iter().filter(|(inbox, _)| inboxes.contains(inbox));
        if answers.any(|(_, sent)| is_success(&sent[0].json())) {
            break;
        }
    }
    cluster.env.now - start
}

/// `released` has the mean milliseconds of version 0.5.0 for a busy, an occasional and an idle stream: until
/// the election without a client, and until a client's publish is acknowledged.
fn assert_as_fast(fault: Fault, released: [[u64; 2]; 3]) {
    let measured = [5 * MILLISECOND, 200 * MILLISECOND, 3 * SECOND].map(|interval| {
        [false, true].map(|has_client| {
            let total: u64 = (0..SEEDS).map(|seed| failover_nanos(seed, fault, interval, has_client)).sum();
            total / SEEDS / MILLISECOND
        })
    });
    println!("{fault:?}: {measured:?} ms, and {released:?} ms in version 0.5.0");
    let mut pairs = measured.as_flattened().iter().zip(released.as_flattened());
    assert!(pairs.all(|(&measured, &released)| measured <= released + released / 4));
}

#[test]
fn failover_after_a_kill_is_as_fast_as_with_ticks() {
    assert_as_fast(Fault::Kill, [[122, 132], [78, 85], [28, 36]]);
}

#[test]
fn failover_from_a_frozen_node_is_as_fast_as_with_ticks() {
    assert_as_fast(Fault::Freeze, [[1270, 1277], [1299, 1307], [1284, 1291]]);
}

/// Version 0.5.0 never replaced the leader of an idle group, so that has the limits of an occasional one.
#[test]
fn failover_from_a_stalled_shard_is_as_fast_as_with_ticks() {
    assert_as_fast(Fault::StallShard, [[1270, 2278], [1300, 2299], [1300, 2299]]);
}
