//! Batches, counters and message schedules on replicated streams, while leaders fail.

use super::client::is_success;
use super::world::{Cluster, each_seed};
use crate::publishing::{batch_headers, schedule_headers};
use crate::world::SECOND;
use ringbolt_streams::sim::Dice;
use serde_json::json;

/// After a random number of events, takes the leader out in a random way until the others have replaced it.
fn fail_over(cluster: &mut Cluster, leader: usize, dice: &mut Dice) {
    let most = 1 << dice.below(9);
    cluster.steps(dice.below(most));
    match dice.below(4) {
        0 => cluster.lose_power(leader),
        1 => cluster.isolate(&[leader]),
        2 => cluster.stop(leader),
        _ => cluster.all().for_each(|node| cluster.lose_power(node)),
    }
    cluster.pass(2 * SECOND);
    cluster.heal();
    cluster.converge("S", 3);
}

#[test]
fn a_failover_leaves_all_of_a_batch_or_none() {
    each_seed(4, |seed| {
        let (mut cluster, mut dice) =
            (Cluster::with_stream(seed, 3, json!({ "allow_atomic": true })), Dice(seed));
        for id in 0..6 {
            let (leader, node) = (cluster.leader("S"), cluster.any_node());
            let mut send = |n| cluster.send(node, "S.a", &batch_headers(id, n, 20), &id.to_string());
            let inboxes: Vec<String> = (1..=20).map(&mut send).collect();
            cluster.pass(if id == 0 { SECOND } else { 0 });
            fail_over(&mut cluster, leader, &mut dice);
            let answer = cluster.json_answer(&inboxes[19]);
            let count = cluster.messages(node, "S").values().filter(|own| **own == id.to_string()).count();
            assert!(id > 0 || is_success(&answer), "{answer}");
            assert!(
                count == 20 && answer["error"].is_null() || count == 0 && !is_success(&answer),
                "{count}: {answer}"
            );
        }
    });
}

#[test]
fn counters_stay_exact_across_failovers() {
    each_seed(3, |seed| {
        let (mut cluster, mut dice) =
            (Cluster::with_stream(seed, 3, json!({ "allow_msg_counter": true })), Dice(seed));
        for _ in 0..4 {
            let leader = cluster.leader("S");
            for n in 0..30 {
                cluster.send(n % 3, "S.a", "Nats-Incr: 1", "");
                cluster.steps(dice.below(4));
            }
            fail_over(&mut cluster, leader, &mut dice);
        }
        cluster
            .wait_for("an increment", |cluster| is_success(&cluster.publish(0, "S.a", "Nats-Incr: 1", "")));
        for (sequence, payload) in cluster.messages(0, "S") {
            assert_eq!(payload, format!(r#"{{"val":"{sequence}"}}"#));
        }
    });
}

#[test]
fn a_failover_neither_loses_nor_repeats_a_firing() {
    each_seed(3, |seed| {
        let (mut cluster, mut dice) =
            (Cluster::with_stream(seed, 3, json!({ "allow_msg_schedules": true })), Dice(seed));
        let start = cluster.env.now;
        assert!(is_success(&cluster.publish(0, "S.every", &schedule_headers("@every 20s", "S.a"), "tick")));
        for round in 1..=3 {
            cluster.pass(start + (20 * round - 2) * SECOND - cluster.env.now);
            let (leader, once) = (cluster.leader("S"), schedule_headers("@at 2020-01-01T00:00:00Z", "S.b"));
            if round == 2 {
                assert!(is_success(&cluster.publish(leader, "S.once", &once, "once")));
            } else {
                let before = cluster.nodes[leader].disk_operations;
                cluster.run_until(3 * SECOND, |cluster| cluster.nodes[leader].disk_operations > before);
            }
            fail_over(&mut cluster, leader, &mut dice);
            cluster.pass(4 * SECOND);
            let info = cluster.retry(0, "STREAM.INFO.S", json!({ "subjects_filter": ">" }));
            let counts =
                ["S.a", "S.b", "S.once"].map(|own| info["state"]["subjects"][own].as_u64().unwrap_or(0));
            assert_eq!(counts, [round, (round > 1).into(), 0]);
        }
    });
}
