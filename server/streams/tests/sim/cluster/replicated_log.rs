//! Failure schedules for the log of one replicated stream.

use super::client::{Messages, is_success, status};
use super::invariants::META;
use super::world::{Cluster, each_seed};
use crate::world::{MILLISECOND, SECOND, Sent};
use ringbolt_streams::{FileKind, Sizes, SyncPolicy};
use serde_json::json;

/// Three nodes that sync only when replication needs it.
fn lazily_synced(seed: u64) -> Cluster {
    let mut cluster = Cluster::new(seed, 3);
    cluster.nodes.iter_mut().for_each(|node| node.settings.sync = SyncPolicy::Os);
    cluster.form();
    let storage = ["file", "memory"][seed as usize % 2];
    cluster.create("S", json!({ "num_replicas": 3, "storage": storage }));
    cluster
}

#[test]
fn an_ack_survives_a_power_loss_of_all_nodes() {
    each_seed(4, |seed| {
        let (mut cluster, mut stored) = (lazily_synced(seed), Messages::new());
        for _ in 0..4 {
            let leader = cluster.leader("S");
            stored.extend(cluster.fill(leader, "S", 3));
            cluster.all().for_each(|node| cluster.reboot(node));
        }
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn an_ack_survives_when_a_rebooted_node_and_a_laggard_form_the_quorum() {
    each_seed(4, |seed| {
        let mut cluster = lazily_synced(seed);
        let [leader, follower, laggard] = cluster.roles("S");
        let (slow, lost) = if seed % 4 < 2 { (follower, leader) } else { (leader, follower) };
        cluster.isolate(&[laggard]);
        cluster.nodes[slow].disk_latency = 40 * MILLISECOND;
        let stored = cluster.fill(leader, "S", 3);
        cluster.kill(lost);
        cluster.reboot(slow);
        cluster.heal_network();
        assert_eq!(cluster.messages(laggard, "S"), stored);
    });
}

#[test]
fn overwritten_entries_never_return() {
    each_seed(1, |seed| {
        for operations in 0.. {
            let mut cluster = Cluster::with_stream(seed, 3, json!({}));
            let [old, other] = cluster.roles("S");
            let mut stored = cluster.fill(old, "S", 3);
            cluster.isolate(&[old]);
            let checkpoints = |cluster: &Cluster| {
                cluster.nodes[old].locate("S").map(|(streams, _)| streams.gauges().checkpoints)
            };
            let before = checkpoints(&cluster);
            let inboxes = [0; 4].map(|_| {
                cluster.pass(3 * MILLISECOND);
                cluster.send(old, "S.doomed", "", &"x".repeat(20_000))
            });
            cluster.wait_for("a checkpoint", |cluster| checkpoints(cluster) > before);
            stored.extend(cluster.fill(other, "S", 3));
            // A publish that Raft has not taken would go to the next leader, until it times out.
            cluster.pass(5 * SECOND);
            cluster.heal_network();
            let limit = cluster.nodes[old].disk_operations + operations;
            let was_cut = cluster.run_until(2 * SECOND, |it| it.nodes[old].disk_operations >= limit);
            cluster.reboot(old);
            cluster.move_leader("S", old);
            cluster.assert_holds("S", 3, &stored);
            assert!(!inboxes.iter().flat_map(|inbox| cluster.take(inbox)).any(|it| is_success(&it.json())));
            if !was_cut {
                return assert!(operations > 1);
            }
        }
    });
}

/// Asserts that the votes in the captured frames are synced. Returns their number.
fn check_sent_votes(cluster: &mut Cluster, voter: usize) -> usize {
    let frames = cluster.env.network.captured.replace(Vec::new()).unwrap_or_default();
    let Some(view) = cluster.nodes[voter].view("S") else { return 0 };
    let items: String = frames.iter().map(|frame| ringbolt_streams::sim::describe_frame(frame)).collect();
    let response = format!("kind: 7, from: {},", view.replica);
    let votes = items.lines().filter(|item| item.contains(&response) && item.contains("rejection: None"));
    let check = |item: &&str| {
        let field = |name| item.split_once(name)?.1.split(',').next()?.parse::<u64>().ok();
        let (term, vote) = field(" term: ").zip(field(" to: ")).expect("a Raft message");
        assert!(term < view.term || (term, vote) == (view.term, view.vote), "an unsynced vote: {item}");
    };
    votes.inspect(check).count()
}

/// Two candidates cannot see each other. The invariants check the votes and the leaders.
#[test]
fn a_voter_that_crashes_around_its_sync_votes_once_per_term() {
    each_seed(2, |seed| {
        let mut cluster = lazily_synced(seed);
        let stored = cluster.fill(0, "S", 3);
        let mut votes = 0;
        for delay in 0..12 {
            cluster.converge("S", 3);
            let [voter, one, other] = cluster.roles("S");
            let term = cluster.nodes[voter].view("S").expect("it leads").term;
            cluster.cut(one, other);
            cluster.cut(other, one);
            cluster.env.network.latency = 30 * MILLISECOND;
            cluster.nodes[voter].disk_latency = 20 * MILLISECOND;
            cluster.lose_power(voter);
            cluster.pass(MILLISECOND);
            cluster.start(voter);
            let is_campaigning = |it: &Cluster| {
                [one, other].iter().any(|&node| it.nodes[node].view("S").is_some_and(|view| view.term > term))
            };
            assert!(cluster.run_until(20 * SECOND, is_campaigning));
            let crash_at = cluster.env.now + (10 + delay * 5) * MILLISECOND;
            while cluster.step(crash_at) {
                votes += check_sent_votes(&mut cluster, voter);
            }
            cluster.env.network.captured = None;
            cluster.reboot(voter);
            cluster.pass(300 * MILLISECOND);
            cluster.heal();
        }
        assert!(votes > 0);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_leader_that_resumes_from_a_pause_gives_no_stale_answer() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_msgs_per_subject": 1 }));
        let [old, other] = cluster.roles("S");
        assert_eq!(cluster.publish(old, "S.key", "", "old")["seq"], 1);
        cluster.pass(seed % 2 * 3 * SECOND);
        let paused_at = cluster.env.now;
        cluster.nodes[old].is_paused = true;
        if seed & 2 == 0 {
            cluster.isolate(&[old]);
        }
        cluster.leader("S");
        cluster.wait_for("a write", |it| it.publish(other, "S.key", "Nats-Msg-Id: 1", "new")["seq"] == 2);
        let [direct, get] = ["DIRECT.GET.S", "STREAM.MSG.GET.S"]
            .map(|words| cluster.call(old, words, json!({ "last_by_subj": "S.key" })));
        let [stale, fresh] = [1, 2].map(|last| {
            cluster.send(old, "S.key", &format!("Nats-Expected-Last-Subject-Sequence: {last}"), "new")
        });
        let node = &mut cluster.nodes[old];
        node.is_paused = false;
        if seed & 4 == 0 {
            // The clock of a suspended virtual machine stands still.
            node.skew.now = node.skew.now.wrapping_sub(cluster.env.now - paused_at);
        }
        let direct = cluster.answer(&direct);
        assert!(direct.iter().all(|sent| sent.payload == "new" || status(sent) == Some(503)), "{direct:?}");
        assert_ne!(cluster.json_answer(&get)["message"]["seq"], 1);
        assert!(!is_success(&cluster.json_answer(&stale)));
        assert_ne!(cluster.json_answer(&fresh)["error"]["err_code"], 10071);
        cluster.heal();
        cluster.converge("S", 3);
    });
}

#[test]
fn a_wiped_node_and_a_laggard_elect_no_leader() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, wiped, laggard] = cluster.roles("S");
        let id = cluster.must(leader, "$CLUSTER.STATUS", json!({}))["id"].take();
        cluster.isolate(&[laggard]);
        let stored = cluster.fill(leader, "S", 5);
        cluster.lose_power(leader);
        cluster.wipe(wiped);
        cluster.start(wiped);
        cluster.pass(2 * SECOND);
        cluster.heal_network();
        let peers = [cluster.nodes[laggard].id];
        cluster.nodes[wiped].shards[0].set_peers(&peers, true);
        let has_leader = |it: &Cluster| it.current_leader("S").or(it.current_leader(META)).is_some();
        assert!(!cluster.run_until(15 * SECOND, has_leader), "{}", cluster.summary());
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
        assert_eq!(cluster.must(wiped, "$CLUSTER.STATUS", json!({}))["id"], id);
    });
}

#[test]
fn a_replica_with_a_corrupt_log_is_recopied_after_a_repair_or_wipe() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.nodes.iter_mut().for_each(|node| node.settings.sizes = Sizes::default());
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 3 }));
        let mut stored: Messages = (0..6).flat_map(|_| cluster.fill(0, "S", 1)).collect();
        cluster.converge("S", 3);
        let victim = cluster.roles::<2>("S")[seed as usize % 2];
        cluster.kill(victim);
        let disk = &mut cluster.nodes[victim].disk;
        disk.flip(disk.find(FileKind::Wal, &stored[&2]));
        cluster.start(victim);
        stored.extend(cluster.fill((victim + 1) % 3, "S", 3));
        [Cluster::repair, Cluster::wipe][seed as usize / 2 % 2](&mut cluster, victim);
        cluster.form();
        cluster.move_leader("S", victim);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_damaged_segment_loses_no_message() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let stored = cluster.fill(0, "S", 100);
        cluster.consume("S", json!({ "ack_wait": SECOND }));
        cluster.converge("S", 3);
        cluster.stop(0);
        let disk = &mut cluster.nodes[0].disk;
        disk.flip(disk.find(FileKind::Segment, &stored[&50]));
        // The replicas differ until the damage is found.
        cluster.invariants.is_disabled = true;
        cluster.form();
        cluster.move_leader("S", 0);
        if seed.is_multiple_of(2) {
            assert_eq!(cluster.messages(1, "S"), stored);
        }
        let mut delivered = Messages::new();
        cluster.wait_for("every delivery", |cluster| {
            delivered.extend(cluster.pull(1, "S", 100).into_iter().map(|it| (it.sequence(), it.payload)));
            delivered == stored
        });
        cluster.wait_for("a new copy", |it| it.nodes[0].describe("S") == it.nodes[1].describe("S"));
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_follower_that_was_rolled_back_catches_up() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, victim] = cluster.roles("S");
        let mut stored = cluster.fill(leader, "S", 3);
        let backup = cluster.nodes[victim].disk.clone();
        (0..5).for_each(|_| stored.extend(cluster.fill(leader, "S", 2)));
        cluster.pass(100 * MILLISECOND + seed % 2 * 3 * SECOND);
        cluster.kill(victim);
        cluster.nodes[victim].disk = backup;
        cluster.start(victim);
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_retry_after_the_leader_died_before_its_ack_is_a_duplicate() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let mut unanswered_duplicates = 0;
        for round in 1..=16 {
            cluster.converge("S", 3);
            let ([leader, client], id) = (cluster.roles("S"), format!("Nats-Msg-Id: {round}"));
            let inbox = cluster.send(client, "S.a", &id, "once");
            cluster.pass(round * MILLISECOND / 4);
            cluster.lose_power(leader);
            cluster.leader("S");
            cluster.pass(100 * MILLISECOND);
            let was_acknowledged = cluster.take(&inbox).iter().any(|sent| is_success(&sent.json()));
            let ack = cluster.publish(client, "S.a", &id, "once");
            assert_eq!(ack["seq"], round, "{ack}");
            assert!(!was_acknowledged || ack["duplicate"] == true);
            unanswered_duplicates += u32::from(!was_acknowledged && ack["duplicate"] == true);
            cluster.heal();
        }
        assert!(unanswered_duplicates > 0);
    });
}

#[test]
fn a_returning_leader_skips_no_work_and_undoes_no_ack() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        cluster.consume("S", json!({ "ack_wait": SECOND }));
        let [first, second, third] = cluster.roles("S");
        let mut left = cluster.fill(first, "S", 20);
        let ahead = if seed.is_multiple_of(2) { vec![first] } else { vec![second, third] };
        ahead.into_iter().for_each(|node| cluster.nodes[node].skew.unix += 3600 * SECOND);
        let mut work = |cluster: &mut Cluster, node: usize, stride: usize| {
            let deliveries = cluster.pull(node, "S", 6);
            assert!(deliveries.iter().all(|it| left.contains_key(&it.sequence())), "an ack was undone");
            for delivery in deliveries.iter().step_by(stride) {
                assert!(cluster.acknowledge(node, delivery));
                left.remove(&delivery.sequence());
            }
            left.is_empty()
        };
        work(&mut cluster, first, 2);
        let held: Vec<Sent> = cluster.pull(first, "S", 2);
        cluster.isolate(&[first]);
        cluster.call(first, "CONSUMER.MSG.NEXT.S.C", json!({ "batch": 8, "no_wait": true }));
        assert!(!cluster.acknowledge(first, &held[0]), "a minority confirmed an ack");
        cluster.pass(2 * SECOND);
        work(&mut cluster, second, 3);
        cluster.heal();
        // A node whose clock differs from the majority's would hand over again.
        cluster.nodes[first].skew.unix = cluster.nodes[second].skew.unix;
        cluster.move_leader("S", first);
        cluster.wait_for("all work to be done", |cluster| work(cluster, first, 1));
        cluster.assert_holds("S", 3, &Messages::new());
    });
}

#[test]
fn a_deposed_leader_does_not_deliver_what_was_acknowledged_since() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "retention": "workqueue" }));
        cluster.consume("S", json!({}));
        let [old, other] = cluster.roles("S");
        cluster.fill(old, "S", 1);
        cluster.pass(seed % 2 * SECOND);
        cluster.nodes[old].is_paused = true;
        cluster.isolate(&[old]);
        cluster.pass(2 * SECOND);
        let deliveries = cluster.pull(other, "S", 1);
        assert!(cluster.acknowledge(other, &deliveries[0]));
        cluster.nodes[old].is_paused = false;
        assert_eq!(cluster.pull(old, "S", 1), []);
    });
}
