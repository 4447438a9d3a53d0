//! Groups without ticks: what they save, and the faults that no tick repairs.

use super::client::{Messages, is_success};
use super::degraded::terms;
use super::failover_times::with_stream_on_later_shard;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::sim::describe_frame;
use serde_json::json;

fn is_quiesced(cluster: &Cluster, name: &str) -> bool {
    cluster.nodes.iter().all(|node| node.view(name).is_some_and(|view| view.is_quiesced))
}

/// A cluster whose stream `S` has one message and is quiesced.
fn quiesced(seed: u64, config: serde_json::Value) -> (Cluster, Messages) {
    let mut cluster = Cluster::with_stream(seed, 3, config);
    let stored = cluster.fill(0, "S", 1);
    cluster.pass(SECOND);
    assert!(is_quiesced(&cluster, "S"), "{}", cluster.summary());
    (cluster, stored)
}

/// The messages between the replicas of `S` while `act` runs.
fn replica_messages(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> Vec<String> {
    let prefix = format!("{:x} Replica(", cluster.nodes[0].view("S").expect("a replica").group);
    cluster.env.network.captured = Some(Vec::new());
    act(cluster);
    let frames = cluster.env.network.captured.take().expect("frames are captured");
    let text: String = frames.iter().map(|frame| describe_frame(frame)).collect();
    text.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect()
}

#[test]
fn a_healthy_group_sends_no_heartbeats() {
    each_seed(6, |seed| {
        let (mut cluster, _) = quiesced(seed, json!({}));
        let interval = [2, 40, 300][seed as usize % 3] * MILLISECOND;
        let messages = replica_messages(&mut cluster, |cluster| {
            for _ in 0..SECOND / interval {
                cluster.fill(0, "S", 1);
                cluster.pass(interval);
            }
            cluster.pass(SECOND);
        });
        assert!(messages.iter().any(|message| message.starts_with("Raft(RaftMessage { kind: 0,")));
        assert_eq!(messages.iter().find(|message| message.starts_with("Raft(RaftMessage { kind: 2,")), None);
    });
}

#[test]
fn a_busy_group_stops_its_heartbeats_again_after_a_fault() {
    each_seed(4, |seed| {
        let (mut cluster, _) = quiesced(seed, json!({}));
        let [leader, follower] = cluster.roles("S");
        let publish = |cluster: &mut Cluster| {
            for _ in 0..200 {
                cluster.send(leader, "S.a", "", "");
                cluster.pass(5 * MILLISECOND);
            }
        };
        cluster.nodes[follower].is_paused = true;
        publish(&mut cluster);
        // The group also does without ticks while a member stays away.
        cluster.nodes[follower].is_paused = seed % 2 == 0;
        publish(&mut cluster);
        let messages = replica_messages(&mut cluster, publish);
        assert_eq!(messages.iter().find(|message| message.starts_with("Raft(RaftMessage { kind: 2,")), None);
    });
}

#[test]
fn followers_learn_and_store_the_last_commit_of_an_idle_group() {
    each_seed(8, |seed| {
        let has_local_reads = seed % 2 == 0;
        let config = json!({ "metadata": { "ringbolt.reads": "local" } });
        let (mut cluster, mut stored) = quiesced(seed, if has_local_reads { config } else { json!({}) });
        let [leader, follower] = cluster.roles("S");
        stored.extend(cluster.fill(leader, "S", 1));
        cluster.pass(if has_local_reads { 55 } else { 130 } * MILLISECOND);
        assert!(cluster.is_replicated("S", 3) && is_quiesced(&cluster, "S"), "{}", cluster.summary());
        cluster.pass(10 * MILLISECOND);
        let applied = cluster.nodes[leader].view("S").expect("a replica").applied;
        cluster.isolate(&[follower]);
        cluster.reboot(follower);
        cluster.pass(2 * SECOND);
        assert_eq!(cluster.nodes[follower].view("S").map(|view| view.applied), Some(applied));
    });
}

/// Loses each frame in turn that follows one request. No later request repairs the loss.
#[test]
fn a_group_recovers_from_the_loss_of_any_one_message() {
    each_seed(6, |seed| {
        for lost in 0.. {
            let (mut cluster, mut stored) = quiesced(seed, json!({}));
            let leader = cluster.leader("S");
            cluster.env.network.replica_frames_before_loss = Some(lost);
            let inbox = match seed % 3 {
                0 => {
                    stored.insert(2, "last".to_owned());
                    cluster.send(leader, "S.a", "", "last")
                }
                1 => cluster.call(leader, "STREAM.MSG.GET.S", json!({ "seq": 1 })),
                _ => cluster.call(leader, "STREAM.LEADER.STEPDOWN.S", json!({})),
            };
            cluster.pass(SECOND / 2);
            let answers = cluster.take(&inbox);
            assert!(matches!(&answers[..], [only] if is_success(&only.json())), "frame {lost}: {answers:?}");
            cluster.pass(3 * SECOND);
            let has_settled = cluster.is_replicated("S", 3) && is_quiesced(&cluster, "S");
            assert!(has_settled, "frame {lost} was lost\n{}", cluster.summary());
            let was_lost = cluster.env.network.replica_frames_before_loss.take().is_none();
            cluster.assert_holds("S", 3, &stored);
            if !was_lost {
                assert!(lost >= 6, "the request caused only {lost} frames");
                break;
            }
        }
    });
}

/// Cuts the links in one direction at some moment of the last publish.
#[test]
fn a_link_that_fails_in_one_direction_loses_no_write_and_serves_no_stale_read() {
    each_seed(36, |seed| {
        let (mut cluster, mut stored) = quiesced(seed, json!({}));
        let [leader, second, third] = cluster.roles("S");
        let inbox = cluster.send(leader, "S.a", "", "last");
        cluster.pass([0, 1, 2, 10, 60, 500][seed as usize / 6 % 6] * MILLISECOND);
        let cuts = [
            [(leader, second); 2],
            [(second, leader); 2],
            [(leader, second), (leader, third)],
            [(second, leader), (third, leader)],
            [(leader, second), (third, leader)],
            [(second, third); 2],
        ];
        cuts[seed as usize % 6].into_iter().for_each(|(from, to)| cluster.cut(from, to));
        cluster.pass(4 * SECOND);
        let new_leader = cluster.leader("S");
        let ack = cluster.publish(new_leader, "S.a", "", "newest");
        stored.insert(ack["seq"].as_u64().expect("the publish is stored"), "newest".to_owned());
        for node in cluster.all() {
            let read = cluster.api(node, "STREAM.MSG.GET.S", json!({ "last_by_subj": "S.a" }));
            assert!(!is_success(&read) || read["message"]["seq"] == ack["seq"], "n{node} reads {read}");
        }
        cluster.heal();
        cluster.pass(4 * SECOND);
        assert!(cluster.is_replicated("S", 3) && is_quiesced(&cluster, "S"), "{}", cluster.summary());
        let first_ack = cluster.take(&inbox).first().map(|sent| sent.json()).filter(is_success);
        stored.extend(first_ack.and_then(|ack| Some((ack["seq"].as_u64()?, "last".to_owned()))));
        let held = cluster.messages(leader, "S");
        assert!(stored.iter().all(|(sequence, payload)| held.get(sequence) == Some(payload)), "{held:?}");
    });
}

/// The heartbeats of the leader's node still pass, and its shard answers pings.
#[test]
fn an_unanswered_request_replaces_an_idle_leader_whose_shard_cannot_send() {
    each_seed(6, |seed| {
        let (mut cluster, name, shard) = with_stream_on_later_shard(seed);
        let [leader, client] = cluster.roles(&name);
        let mut stored = cluster.fill(client, &name, 1);
        cluster.pass(SECOND);
        cluster.env.network.cut_shard = Some((leader, shard));
        cluster.call(client, &format!("STREAM.INFO.{name}"), json!({}));
        cluster.pass(5 * SECOND / 2);
        assert!(cluster.current_leader(&name).is_some_and(|node| node != leader), "{}", cluster.summary());
        stored.extend(cluster.fill(client, &name, 1));
        cluster.heal();
        cluster.assert_holds(&name, 3, &stored);
    });
}

#[test]
fn a_shard_that_stalls_for_a_second_causes_no_election() {
    each_seed(12, |seed| {
        let (mut cluster, name, shard) = with_stream_on_later_shard(seed);
        cluster.pass(SECOND);
        cluster.fill(0, &name, 1);
        cluster.pass([0, 200, 3000][seed as usize % 3] * MILLISECOND);
        let leader = cluster.leader(&name);
        let before = (cluster.nodes[leader].view(&name).map(|view| view.term), terms(&cluster));
        cluster.nodes[leader].stalled_shard = Some(shard);
        cluster.pass(SECOND);
        cluster.heal();
        cluster.pass(3 * SECOND);
        assert_eq!((cluster.nodes[leader].view(&name).map(|view| view.term), terms(&cluster)), before);
        assert!(is_quiesced(&cluster, &name), "{}", cluster.summary());
    });
}

#[test]
fn a_group_with_a_long_election_timeout_keeps_its_ticks_while_it_is_in_use() {
    let mut cluster = Cluster::new(0, 3);
    cluster.nodes.iter_mut().for_each(|node| node.cluster.election_nanos = 600 * MILLISECOND);
    cluster.form();
    cluster.create("S", json!({ "num_replicas": 3 }));
    cluster.pass(5 * SECOND);
    let messages = replica_messages(&mut cluster, |cluster| {
        cluster.fill(0, "S", 1);
        cluster.pass(3 * SECOND);
    });
    assert!(messages.iter().any(|message| message.starts_with("Raft(RaftMessage { kind: 2,")));
    assert!(is_quiesced(&cluster, "S"), "{}", cluster.summary());
}

#[test]
fn only_a_dead_follower_of_an_idle_stream_looks_inactive() {
    each_seed(4, |seed| {
        let (mut cluster, _) = quiesced(seed, json!({}));
        let [leader, follower] = cluster.roles("S");
        let idle_seconds = |cluster: &mut Cluster| {
            cluster.pass(22 * SECOND);
            let info = cluster.must(leader, "STREAM.INFO.S", json!({}));
            let replicas = info["cluster"]["replicas"].as_array().expect("followers");
            let mut seconds =
                Vec::from_iter(replicas.iter().map(|it| it["active"].as_u64().unwrap() / SECOND));
            seconds.sort_unstable();
            seconds
        };
        assert_eq!(idle_seconds(&mut cluster), [0, 0]);
        cluster.kill(follower);
        let silent = idle_seconds(&mut cluster);
        assert!(silent[0] == 0 && silent[1] >= 22, "{silent:?}");
        assert_eq!(idle_seconds(&mut cluster), [0, silent[1] + 22]);
    });
}
