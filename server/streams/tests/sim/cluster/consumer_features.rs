//! Consumer options, and the priorities and deadlines of durable groups, across failovers.

use super::client::status;
use super::network::{Channel, Event};
use super::world::{Cluster, each_seed};
use crate::world::{SECOND, Sent};
use ringbolt_streams::Time;
use serde_json::json;

/// Returns a node that has stayed up.
fn fail_over(cluster: &mut Cluster) -> usize {
    let [leader, follower] = cluster.roles("S");
    cluster.lose_power(leader);
    cluster.leader("S");
    cluster.heal();
    cluster.converge("S", 3);
    cluster.retry(follower, "CONSUMER.INFO.S.C", json!({}));
    follower
}

#[test]
fn a_new_leader_knows_the_ordered_delivery_that_has_just_been_sent() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        (0..3).for_each(|_| drop(cluster.publish(0, "S.a", "", "")));
        let metadata = json!({ "ringbolt.ordered_by": "subject" });
        cluster
            .consume("S", json!({ "deliver_subject": "d", "ack_wait": 3600 * SECOND, "metadata": metadata }));
        for sequence in 1..=3 {
            let job = cluster.answer("d").expect("a delivery");
            assert_eq!(job.sequence(), sequence);
            let node = fail_over(&mut cluster);
            cluster.pass(SECOND);
            assert_eq!(cluster.take("d"), []);
            cluster.send(node, &job.reply, "", "+ACK");
        }
    });
}

#[test]
fn pauses_and_resets_survive_failovers() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.consume("S", json!({}));
        cluster.fill(0, "S", 4);
        assert_eq!(cluster.pull(0, "S", 4).len(), 4);
        cluster.must(1, "CONSUMER.RESET.S.C", json!({ "seq": 3 }));
        cluster.must(2, "CONSUMER.PAUSE.S.C", json!({ "pause_until": "2200-01-01T00:00:00Z" }));
        let node = fail_over(&mut cluster);
        assert!(cluster.pull(node, "S", 4).is_empty());
        cluster.all().for_each(|node| cluster.lose_power(node));
        cluster.form();
        assert_eq!(cluster.retry(node, "CONSUMER.INFO.S.C", json!({}))["paused"], true);
        cluster.retry(node, "CONSUMER.PAUSE.S.C", json!({}));
        let node = fail_over(&mut cluster);
        assert_eq!(Vec::from_iter(cluster.pull(node, "S", 4).iter().map(Sent::sequence)), [3, 4]);
    });
}

#[test]
fn a_new_leader_refuses_the_old_pin() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.consume("S", json!({ "priority_policy": "pinned_client", "priority_groups": ["g"] }));
        cluster.fill(0, "S", 2);
        let pull = |cluster: &mut Cluster, node, id: Option<&str>| {
            let inbox = cluster.call(node, "CONSUMER.MSG.NEXT.S.C", json!({ "group": "g", "id": id }));
            cluster.answer(&inbox).expect("an answer")
        };
        let first = pull(&mut cluster, 0, None);
        let (old, node) = (first.header("Nats-Pin-Id"), fail_over(&mut cluster));
        assert_eq!(status(&pull(&mut cluster, node, old)), Some(423));
        assert!(pull(&mut cluster, node, None).header("Nats-Pin-Id").is_some_and(|new| Some(new) != old));
    });
}

#[test]
fn a_new_leader_delivers_the_overtaken_jobs_of_a_group() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        for priority in ["low", "normal", "critical", "high"] {
            cluster.publish(0, "S.a", &format!("Ringbolt-Priority: {priority}"), priority);
        }
        cluster.consume("S", json!({ "deliver_subject": "$GROUP.w", "max_ack_pending": 1 }));
        for priority in ["critical", "high", "normal", "low"] {
            cluster.pass(SECOND);
            let node = fail_over(&mut cluster);
            let job = cluster.take("$GROUP.w").pop().expect("a job");
            assert_eq!(job.payload, priority);
            assert!(cluster.acknowledge(node, &job));
        }
    });
}

#[test]
fn a_new_leader_orders_and_expires_jobs_by_their_deadlines() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        cluster.publish(0, "S.a", "", "patient");
        let info = cluster.must(0, "STREAM.INFO.S", json!({}));
        let Time(now) = serde_json::from_value(info["ts"].clone()).expect("a time");
        for (job, seconds) in [("late", 7200), ("soon", 3600), ("waiting", 21), ("running", 20)] {
            cluster.publish(0, "S.a", &format!("Ringbolt-Deadline: {}", Time(now + seconds * SECOND)), job);
        }
        cluster.consume("S", json!({ "deliver_subject": "$GROUP.w", "max_ack_pending": 1 }));
        assert_eq!(cluster.answer("$GROUP.w").expect("a job").payload, "running");
        cluster.pass(SECOND);
        let node = fail_over(&mut cluster);
        cluster.pass(40 * SECOND);
        let mut letters = cluster.take("$DLQ.expired.S.a");
        letters.sort_by(|one, other| one.payload.cmp(&other.payload));
        letters.dedup_by(|one, other| one.payload == other.payload);
        assert_eq!(Vec::from_iter(letters.iter().map(|own| &own.payload)), ["running", "waiting"]);
        let leader = cluster.current_leader("S").expect("a leader");
        for letter in letters {
            cluster.env.network.push(leader, Channel::Server, 0, Event::DeadLetterStored(letter.reply));
        }
        cluster.pass(SECOND);
        for expected in ["soon", "late", "patient"] {
            let job = cluster.take("$GROUP.w").pop().expect("a job");
            assert_eq!(job.payload, expected);
            assert!(cluster.acknowledge(node, &job));
            cluster.pass(SECOND);
        }
        cluster.assert_holds("S", 3, &Default::default());
    });
}

#[test]
fn a_new_leader_keeps_to_the_rate_limit() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_msg_size": 1000 }));
        (0..80).for_each(|_| drop(cluster.publish(0, "S.a", "", &"x".repeat(950))));
        cluster.consume("S", json!({ "deliver_subject": "d", "ack_policy": "none", "rate_limit_bps": 8000 }));
        for _ in 0..2 {
            cluster.take("d");
            cluster.pass(10 * SECOND);
            let count = cluster.take("d").len();
            assert!((9..=12).contains(&count), "{count} deliveries of 1 kB in 10 s");
            fail_over(&mut cluster);
        }
    });
}

#[test]
fn flow_control_acknowledges_under_each_leader() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        let mut stored = cluster.fill(0, "S", 6);
        cluster.consume(
            "S",
            json!({ "deliver_subject": "d", "ack_policy": "flow_control", "max_ack_pending": 2 }),
        );
        for last in [2, 4, 6] {
            cluster.pass(SECOND);
            let node = fail_over(&mut cluster);
            cluster.pass(3 * SECOND);
            cluster.assert_holds("S", 3, &stored);
            let request = cluster.take("d").into_iter().rfind(|sent| sent.reply.starts_with("$JS.FC."));
            let lines = format!("Nats-Last-Stream: {last}\r\nNats-Last-Consumer: {last}");
            cluster.send(node, &request.expect("a flow control request").reply, &lines, "");
            stored.retain(|&sequence, _| sequence > last);
        }
        cluster.pass(SECOND);
        cluster.assert_holds("S", 3, &stored);
    });
}
