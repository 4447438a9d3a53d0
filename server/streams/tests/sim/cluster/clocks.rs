//! A minority of the nodes has clocks that are hours ahead or behind. Nothing expires or fires early.

use super::client::is_success;
use super::world::{Cluster, each_seed};
use crate::clock_steps::{HOUR, MINUTE};
use crate::publishing::schedule_headers;
use crate::world::SECOND;
use ringbolt_streams::Time;
use serde_json::json;
use std::collections::BTreeMap;

const RIGHT: u64 = 1_800_000_000 * SECOND;
const AHEAD: u64 = RIGHT + 2 * HOUR;
const BEHIND: u64 = RIGHT - 2 * HOUR;
/// The right clocks of the simulator differ by this much.
const SPREAD: u64 = 2 * SECOND;

#[test]
fn a_leader_whose_clock_jumps_expires_nothing_and_hands_over() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_age": HOUR }));
        let leader = cluster.leader("S");
        let mut stored = cluster.fill(leader, "S", 5);
        cluster.nodes[leader].skew.unix = [BEHIND, AHEAD][seed as usize % 2];
        stored.extend(cluster.fill(leader, "S", 1));
        cluster.pass(10 * SECOND);
        let first_leader = cluster.leader("S");
        cluster.kill(leader);
        cluster.pass(MINUTE);
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);

        assert_ne!(first_leader, leader);
        cluster.pass(MINUTE);
        assert_ne!(cluster.leader("S"), leader, "the leadership does not return");
        let direction = ["behind", "ahead of"][seed as usize % 2];
        let own_warning = format!("s {direction} the majority's");
        let has_warned = |text: &str| cluster.env.warnings.iter().any(|line| line.contains(text));
        assert!(has_warned(&own_warning), "{:?}", cluster.env.warnings);
        assert!(has_warned(&format!("\"n{leader}\" is unhealthy: its clock")));
    });
}

#[test]
fn a_node_that_starts_alone_with_a_wrong_clock_keeps_its_messages() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        cluster.create("S", json!({ "max_age": MINUTE }));
        let node = cluster.holders("S")[0];
        let mut stored = cluster.fill(node, "S", 3);
        cluster.stop(node);
        cluster.isolate(&[node]);
        cluster.nodes[node].skew.unix = [BEHIND, AHEAD][seed as usize % 2];
        cluster.start(node);
        stored.extend(cluster.fill(node, "S", 3));
        cluster.pass(10 * SECOND);
        assert_eq!(cluster.messages(node, "S"), stored);
        if seed % 4 >= 2 {
            cluster.reboot(node);
        }
        cluster.heal();
        cluster.pass(30 * SECOND);
        assert_eq!(cluster.messages(node, "S"), stored);
        cluster.pass(45 * SECOND);
        assert!(cluster.messages(node, "S").is_empty());
    });
}

#[test]
fn two_nodes_that_disagree_expire_by_the_earlier_clock() {
    let mut cluster = Cluster::new(0, 2);
    cluster.nodes[1].skew.unix = AHEAD;
    cluster.form();
    cluster.create("S", json!({ "max_age": 20 * SECOND, "num_replicas": 2 }));
    cluster.move_leader("S", 0);
    let stored = cluster.fill(0, "S", 3);
    cluster.move_leader("S", 1);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.messages(0, "S"), stored);
    cluster.pass(15 * SECOND);
    assert!(cluster.messages(0, "S").is_empty());
    assert!(cluster.env.warnings.iter().any(|line| line.contains("no majority of the servers agrees")));
}

#[test]
fn streams_follow_a_step_of_all_clocks() {
    let mut cluster = Cluster::with_stream(0, 3, json!({ "max_age": MINUTE }));
    let mut stored = cluster.fill(0, "S", 1);
    cluster.nodes.iter_mut().for_each(|node| node.skew.unix -= 2 * HOUR);
    cluster.pass(SECOND);
    stored.extend(cluster.fill(0, "S", 1));
    let time = cluster.retry(0, "STREAM.INFO.S", json!({}))["state"]["last_ts"].take();
    let Time(time) = serde_json::from_value(time).expect("a time");
    assert!(time.abs_diff(BEHIND + cluster.env.now) < 2 * SPREAD);

    cluster.nodes.iter_mut().for_each(|node| node.skew.unix += 2 * HOUR);
    cluster.pass(50 * SECOND);
    cluster.assert_holds("S", 3, &stored);
    cluster.pass(15 * SECOND);
    assert!(cluster.messages(0, "S").is_empty());
}

#[test]
fn a_jump_of_all_clocks_counts_once_whoever_leads() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_age": MINUTE }));
        let (stored, start) = (cluster.fill(0, "S", 2), cluster.env.now);
        for node in (0..3).map(|offset| (seed as usize + offset) % 3) {
            cluster.nodes[node].skew.unix += 72 * HOUR;
            let pause = cluster.env.dice.pick(&[0, SECOND / 10, SECOND, 3 * SECOND]);
            cluster.pass(pause);
        }
        cluster.pass(5 * SECOND);
        (0..3).for_each(|node| cluster.move_leader("S", node));
        cluster.pass(start + 50 * SECOND - cluster.env.now);
        cluster.assert_holds("S", 3, &stored);
        cluster.pass(20 * SECOND);
        assert!(cluster.messages(0, "S").is_empty());
    });
}

/// What was published to one stream, in simulated time.
#[derive(Default)]
struct Expected {
    /// By sequence: the earliest time at which the message may expire.
    ends: BTreeMap<u64, u64>,
    /// By payload: the time of a schedule.
    firings: BTreeMap<String, u64>,
}

const MAX_AGE: u64 = 30 * SECOND;
const TTL: u64 = 15 * SECOND;

impl Expected {
    fn publish(&mut self, cluster: &mut Cluster, name: &str) {
        let (node, now) = (cluster.any_node(), cluster.env.now);
        let payload = now.to_string();
        if cluster.env.dice.one_in(4) {
            let due = (now + TTL).next_multiple_of(SECOND);
            let headers = schedule_headers(&format!("@at {}", Time(RIGHT + due)), &format!("{name}.fired"));
            self.firings.insert(format!("at {payload}"), due);
            cluster.publish(node, &format!("{name}.timer.{now}"), &headers, &format!("at {payload}"));
            return;
        }
        let (headers, life) = cluster.env.dice.pick(&[("", MAX_AGE), ("Nats-TTL: 15", TTL)]);
        let answer = cluster.publish(node, &format!("{name}.key.{now}"), headers, &payload);
        if is_success(&answer) {
            self.ends.insert(answer["seq"].as_u64().expect("a sequence"), now + life);
        }
    }

    fn check(&self, cluster: &mut Cluster, name: &str) {
        let node = cluster.any_node();
        let left = cluster.messages(node, name);
        let fired =
            cluster.api(node, &format!("STREAM.MSG.GET.{name}"), json!({ "last_by_subj": "*.fired" }));
        let horizon = cluster.env.now + SPREAD;
        for (sequence, _) in self.ends.iter().filter(|&(_, &end)| end > horizon) {
            assert!(left.contains_key(sequence), "message {sequence} of {name} expired early");
        }
        if let Some(payload) = fired["message"]["seq"].as_u64().and_then(|sequence| left.get(&sequence)) {
            assert!(self.firings[payload] <= horizon, "a schedule of {name} fired early");
        }
    }
}

#[test]
fn a_minority_of_wrong_clocks_expires_and_fires_nothing_early() {
    each_seed(3, |seed| {
        let count = [3, 3, 5][seed as usize % 3];
        let mut cluster = Cluster::new(seed, count);
        // A store's first start has a wrong clock too.
        let minority: Vec<usize> = (0..count / 2).map(|_| cluster.env.dice.below(count)).collect();
        cluster.nodes[minority[0]].skew.unix = cluster.env.dice.pick(&[RIGHT, AHEAD, BEHIND]);
        cluster.form();
        let mut streams = BTreeMap::new();
        for (name, replicas) in [("A", 3), ("B", 1), ("C", 1), ("D", 1), ("E", 2)] {
            let config = json!({
                "num_replicas": replicas, "max_age": MAX_AGE,
                "allow_msg_ttl": true, "allow_msg_schedules": true,
            });
            cluster.create(name, config);
            streams.insert(name, Expected::default());
        }
        for _ in 0..8 {
            let node = cluster.env.dice.pick(&minority);
            cluster.nodes[node].skew.unix = cluster.env.dice.pick(&[RIGHT, AHEAD, BEHIND, RIGHT + 9 * HOUR]);
            let other = cluster.any_node();
            match cluster.env.dice.below(6) {
                0 => cluster.reboot(node),
                1 => cluster.kill(other),
                2 => {
                    cluster.isolate(&[node]);
                    cluster.reboot(node);
                }
                3 => {
                    cluster.all().for_each(|node| cluster.reboot(node));
                    cluster.kill(other);
                }
                _ => {}
            }
            for (name, expected) in &mut streams {
                expected.publish(&mut cluster, name);
            }
            cluster.heal();
            cluster.pass(SECOND);
            for (name, expected) in &streams {
                expected.check(&mut cluster, name);
            }
        }
        assert!(streams.values().any(|expected| !expected.ends.is_empty()));
        cluster.pass(2 * MAX_AGE + TTL);
        for name in streams.keys() {
            assert!(cluster.messages(0, name).is_empty(), "{name} has stopped expiring");
        }
    });
}
