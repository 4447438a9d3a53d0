//! What clients see when a leader pauses, freezes, dies, steps down or cannot replicate.

use super::client::{Messages, is_success};
use super::degraded::terms;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use serde_json::json;

/// Publishes without waiting for acknowledgements, one message every 20 ms. Returns the inboxes and payloads.
fn publish_for(cluster: &mut Cluster, node: usize, nanos: u64, bytes: usize) -> Vec<(String, String)> {
    let mut sent = Vec::new();
    for _ in 0..nanos / (20 * MILLISECOND) {
        let payload = format!("{:0bytes$}", cluster.requests);
        sent.push((cluster.send(node, "S.a", "", &payload), payload));
        cluster.pass(20 * MILLISECOND);
    }
    sent
}

/// Asserts that every message was acknowledged, in the order in which it was sent.
#[track_caller]
fn assert_stored_in_order(cluster: &mut Cluster, sent: Vec<(String, String)>) -> Messages {
    let mut stored = Messages::new();
    for (number, (inbox, payload)) in sent.into_iter().enumerate() {
        let ack = cluster.json_answer(&inbox);
        assert_eq!(ack["seq"], number + 1, "{ack}");
        stored.insert(number as u64 + 1, payload);
    }
    stored
}

#[track_caller]
fn assert_logged(cluster: &Cluster, parts: &[&str]) {
    let mut lines = cluster.env.notices.iter().chain(&cluster.env.warnings);
    let is_logged = lines.any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(is_logged, "{parts:?} in {:#?} {:#?}", cluster.env.notices, cluster.env.warnings);
}

#[test]
fn a_pause_of_up_to_a_second_causes_no_election_and_fails_no_publish() {
    each_seed(24, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.pass([SECOND / 10, 3 * SECOND][seed as usize / 12 % 2]);
        let [leader, follower, client] = cluster.roles("S");
        let before = terms(&cluster);
        let nanos = [300 * MILLISECOND, SECOND][seed as usize % 2];
        let paused = [[leader; 2], [follower, client], [leader, follower]][seed as usize / 2 % 3];
        paused.iter().for_each(|&node| cluster.nodes[node].is_paused = true);
        let is_busy = seed / 6 % 2 == 0;
        let mut sent = publish_for(&mut cluster, client, if is_busy { nanos } else { 0 }, 8);
        cluster.pass(if is_busy { 0 } else { nanos });
        paused.iter().for_each(|&node| cluster.nodes[node].is_paused = false);
        cluster.pass(3 * SECOND);
        sent.extend(publish_for(&mut cluster, client, SECOND / 10, 8));
        let stored = assert_stored_in_order(&mut cluster, sent);
        cluster.assert_holds("S", 3, &stored);
        assert_eq!(terms(&cluster), before);
    });
}

#[test]
fn a_killed_leader_is_replaced_at_once_and_a_frozen_one_within_two_seconds() {
    each_seed(16, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.pass([SECOND / 10, 3 * SECOND][seed as usize / 2 % 2]);
        let [leader, client] = cluster.roles("S");
        let (limit, cause) = if seed % 2 == 0 {
            cluster.kill(leader);
            (400 * MILLISECOND, "closed its connection")
        } else {
            cluster.nodes[leader].is_paused = true;
            (1800 * MILLISECOND, "stopped responding")
        };
        let start = cluster.env.now;
        cluster.pass(if seed % 2 == 0 { MILLISECOND } else { 400 * MILLISECOND });
        assert!(is_success(&cluster.publish(client, "S.a", "", "")));
        assert!(cluster.env.now - start < limit, "{} ms", (cluster.env.now - start) / MILLISECOND);
        assert_logged(&cluster, &["now leads stream \"S\"", &format!("server \"n{leader}\" {cause}")]);
    });
}

#[test]
fn requests_that_a_frozen_leader_did_not_commit_are_forwarded_again() {
    each_seed(8, |seed| {
        let transform = json!({ "subject_transform": { "src": "S.>", "dest": "S.once.>" } });
        let mut cluster = Cluster::with_stream(seed, 3, transform);
        let [leader, follower] = cluster.roles("S");
        cluster.must(follower, "STREAM.INFO.S", json!({}));
        cluster.nodes[leader].is_paused = true;
        let sent = publish_for(&mut cluster, [leader, follower][seed as usize % 2], 100 * MILLISECOND, 8);
        cluster.pass(2 * SECOND);
        assert_ne!(cluster.leader("S"), leader);
        cluster.nodes[leader].is_paused = false;
        let stored = assert_stored_in_order(&mut cluster, sent);
        cluster.assert_holds("S", 3, &stored);
        let last = cluster.must(follower, "STREAM.MSG.GET.S", json!({ "seq": 1 }));
        assert_eq!(last["message"]["subject"], "S.once.a");
    });
}

#[test]
fn pipelined_deletions_are_answered_truthfully_through_a_change_of_leader() {
    each_seed(24, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, follower] = cluster.roles("S");
        cluster.fill(leader, "S", 20);
        let delete =
            |seq| cluster.call(leader, "STREAM.MSG.DELETE.S", json!({ "seq": seq, "no_erase": true }));
        let inboxes: Vec<String> = (1..=20).map(delete).collect();
        cluster.steps(seed as usize % 24 * 6);
        cluster.nodes[leader].is_paused = true;
        cluster.pass(2 * SECOND);
        cluster.nodes[leader].is_paused = false;
        let answers: Vec<_> = inboxes.iter().map(|inbox| cluster.json_answer(inbox)).collect();
        let left = cluster.messages(follower, "S");
        for (sequence, answer) in (1..).zip(answers) {
            assert!(!answer.is_null(), "{sequence} is not answered");
            assert_eq!(is_success(&answer), !left.contains_key(&sequence), "{sequence}: {answer}");
        }
    });
}

#[test]
fn a_leader_whose_large_frames_are_lost_gives_way() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, follower] = cluster.roles("S");
        cluster.drop_large_frames(leader, false);
        cluster.send(follower, "S.a", "", &"x".repeat(2000));
        cluster.pass(3 * SECOND);
        assert_ne!(cluster.leader("S"), leader);
        assert!(is_success(&cluster.publish(follower, "S.a", "", &"x".repeat(2000))));
        assert_logged(&cluster, &["stream \"S\"", "committed nothing"]);
        cluster.pass(60 * SECOND);
        assert_ne!(cluster.leader("S"), leader, "the leadership returned to a node that cannot replicate");
    });
}

#[test]
fn a_leader_that_cannot_receive_large_frames_hands_over() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, follower] = cluster.roles("S");
        cluster.drop_large_frames(leader, true);
        cluster.pass(8 * SECOND);
        assert!(is_success(&cluster.publish(follower, "S.a", "", &"x".repeat(2000))));
        assert_logged(&cluster, &[&format!("server \"n{leader}\" is unhealthy"), "large"]);
    });
}

#[test]
fn a_leader_that_cannot_commit_passes_on_its_publishes_in_order() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, second, third] = cluster.roles("S");
        // The followers get heartbeats but no appends.
        cluster.env.network.congested.extend([(leader, second), (leader, third)]);
        let sent = publish_for(&mut cluster, [leader, second, third][seed as usize % 3], 4 * SECOND, 8);
        assert_ne!(cluster.leader("S"), leader);
        let stored = assert_stored_in_order(&mut cluster, sent);
        cluster.heal();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn step_downs_under_load_fail_no_publish() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let client = seed as usize % 3;
        let mut sent = Vec::new();
        for _ in 0..6 {
            cluster.call(client, "STREAM.LEADER.STEPDOWN.S", json!({}));
            for _ in 0..100 {
                let payload = cluster.requests.to_string();
                sent.push((cluster.send(client, "S.a", "", &payload), payload));
                cluster.pass(MILLISECOND / 2);
            }
            cluster.pass(500 * MILLISECOND);
        }
        assert_stored_in_order(&mut cluster, sent);
        assert_logged(&cluster, &["now leads stream \"S\"", "handed over"]);
    });
}

#[test]
fn a_watcher_continues_after_a_step_down_and_after_a_crash() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_msgs_per_subject": 1 }));
        let [leader, client] = cluster.roles("S");
        cluster.publish(client, "S.a", "", "1");
        let config = json!({
            "name": "W", "deliver_subject": "watch", "deliver_policy": "last_per_subject",
            "filter_subject": "S.>", "ack_policy": "none", "max_deliver": 1, "flow_control": true,
            "idle_heartbeat": 5 * SECOND, "num_replicas": 1, "mem_storage": true,
        });
        let body = json!({ "stream_name": "S", "config": config });
        let inbox = cluster.call(leader, "CONSUMER.CREATE.S.W", body);
        assert!(is_success(&cluster.json_answer(&inbox)));
        assert_eq!(cluster.answer("watch").map(|sent| sent.payload).as_deref(), Some("1"));
        if seed % 2 == 0 {
            cluster.must(client, "STREAM.LEADER.STEPDOWN.S", json!({}));
        } else {
            cluster.pass(SECOND / 10);
            cluster.kill(leader);
        }
        let start = cluster.env.now;
        cluster.pass(10 * MILLISECOND);
        cluster.send(client, "S.a", "", "2");
        let next = cluster.answer("watch").expect("the watcher gets the next value");
        assert!(cluster.env.now - start < SECOND / 2);
        // A client starts again if the consumer's sequence has a gap.
        assert!(next.payload == "2" && next.reply.starts_with("$JS.ACK.S.W.1.2.2."), "{next:?}");
    });
}

#[test]
fn a_waiting_pull_ends_when_its_leader_fails_but_not_when_it_pauses() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::with_stream(seed, 4, json!({}));
        let body = json!({ "stream_name": "S", "config": { "durable_name": "C", "ack_policy": "explicit" } });
        cluster.must(0, "CONSUMER.CREATE.S.C", body);
        let leader = cluster.leader("S");
        let client = (leader + 1 + seed as usize % 3) % 4;
        let inbox = cluster.call(client, "CONSUMER.MSG.NEXT.S.C", json!({ "expires": 60 * SECOND }));
        cluster.pass(SECOND / 10);
        cluster.pause(leader, SECOND);
        cluster.pass(3 * SECOND);
        assert!(cluster.take(&inbox).is_empty());

        let leader = cluster.leader("S");
        let start = cluster.env.now;
        let limit = match seed / 3 % 3 {
            0 => {
                cluster.kill(leader);
                // The three survivors may split their votes.
                SECOND
            }
            1 => {
                cluster.reboot(leader);
                SECOND
            }
            _ => {
                cluster.nodes[leader].is_paused = true;
                2 * SECOND
            }
        };
        let status = cluster.answer(&inbox).expect("the pull ends");
        assert!(status.headers.contains("409 Leadership Change"), "{status:?}");
        assert!(cluster.env.now - start < limit, "after {} ns", cluster.env.now - start);
    });
}

/// Makes one call for each of eight streams, and has the metadata leader step down among them.
fn change_during_step_down(cluster: &mut Cluster, verb: &str) {
    let step_down_at = cluster.env.dice.below(8);
    let mut inboxes = Vec::new();
    for number in 0..8 {
        let node = cluster.any_node();
        let name = format!("S{number}");
        let body = match verb {
            "DELETE" => json!({}),
            _ => json!({ "name": name, "description": verb, "num_replicas": 1 + number % 2 * 2 }),
        };
        inboxes.push(cluster.call(node, &format!("STREAM.{verb}.{name}"), body));
        if number == step_down_at {
            cluster.call(node, "$CLUSTER.STEPDOWN", json!({}));
        }
        let nanos = cluster.env.dice.below(3 * MILLISECOND as usize);
        cluster.pass(nanos as u64);
    }
    cluster.pass(3 * SECOND);
    for (number, inbox) in inboxes.iter().enumerate() {
        let answers = Vec::from_iter(cluster.take(inbox).iter().map(|sent| sent.json()));
        assert!(matches!(&answers[..], [only] if is_success(only)), "{verb} S{number}: {answers:?}");
    }
}

#[test]
fn each_change_succeeds_once_while_the_metadata_leader_steps_down() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        for (verb, streams) in [("CREATE", 8), ("UPDATE", 8), ("DELETE", 0)] {
            change_during_step_down(&mut cluster, verb);
            assert_eq!(cluster.must(0, "STREAM.NAMES", json!({}))["total"], streams);
        }
    });
}

#[test]
fn racing_changes_of_one_stream_are_all_answered_while_the_metadata_leader_steps_down() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let mut calls = Vec::new();
        for _ in 0..24 {
            let node = cluster.any_node();
            let words = cluster.env.dice.pick(&[
                "STREAM.CREATE.S",
                "STREAM.UPDATE.S",
                "STREAM.DELETE.S",
                "$CLUSTER.STEPDOWN",
            ]);
            let has_config = words.contains("CREATE") || words.contains("UPDATE");
            let body = if has_config { json!({ "name": "S", "num_replicas": 3 }) } else { json!({}) };
            calls.push((words, cluster.call(node, words, body)));
            let millis = cluster.env.dice.pick(&[0, 2, 10, 40]);
            cluster.pass(millis * MILLISECOND);
        }
        cluster.pass(5 * SECOND);
        for (words, inbox) in calls {
            assert_eq!(cluster.take(&inbox).len(), 1, "the answers to {words} on {inbox}");
        }
    });
}
