//! Failure schedules for the metadata, membership changes and catch-up.

use super::client::{Messages, error_code, is_success};
use super::invariants::META;
use super::world::{Cluster, PATIENCE, each_seed};
use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::{FileKind, Sizes};
use serde_json::{Value, json};

fn replicas(count: usize) -> Value {
    stream_config("S", json!({ "num_replicas": count }))
}

#[test]
fn a_recreated_name_never_meets_the_data_of_a_node_with_old_metadata() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::formed(seed, 4);
        let count = [3, 1][seed as usize % 2];
        cluster.create("S", replicas(count));
        cluster.create("T", replicas(3));
        cluster.fill(0, "S", 10);
        let (kept, stale) = (cluster.fill(0, "T", 5), cluster.holders("S")[0]);
        let other = (stale + 1) % 4;
        cluster.lose_power(stale);
        cluster.wait_for("the failure detector", |it| it.nodes[other].shards[0].available_nodes() == 3);
        if count == 1 {
            cluster.retry(other, "$CLUSTER.REMOVE", json!({ "peer": format!("n{stale}") }));
        }
        cluster.retry(other, "STREAM.DELETE.S", json!({}));
        cluster.create("S", replicas(3));
        let stored = cluster.fill(other, "S", 2);
        cluster.heal();
        cluster.wait_for("the old replica to be deleted", |it| !it.holders("S").contains(&stale));
        let members = 3 + usize::from(count > 1);
        cluster.retry(stale, "STREAM.UPDATE.S", replicas(members));
        cluster.assert_holds("S", members, &stored);
        cluster.assert_holds("T", 3, &kept);
    });
}

#[test]
fn damaged_metadata_deletes_no_stream() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        for node in &mut cluster.nodes {
            node.settings.sizes = Sizes::default();
            node.cluster.tags = vec![node.settings.server_name.clone()];
        }
        cluster.form();
        cluster.create("ELSEWHERE", json!({ "placement": { "tags": ["n1"] } }));
        cluster.create("S", json!({ "placement": { "tags": ["n0"] } }));
        let stored = cluster.fill(0, "S", 5);
        cluster.pass(SECOND);
        let kind = [FileKind::Wal, FileKind::Segment][seed as usize % 2];
        [Cluster::kill, Cluster::stop][seed as usize % 2](&mut cluster, 0);
        let disk = &mut cluster.nodes[0].disk;
        disk.flip(disk.find(kind, "ELSEWHERE.>"));
        cluster.invariants.is_disabled = true;
        cluster.start(0);
        cluster.pass(3 * SECOND);
        cluster.repair(0);
        cluster.form();
        cluster.converge(META, 3);
        cluster.assert_holds("S", 1, &stored);
        cluster.fill(0, "ELSEWHERE", 1);
    });
}

#[test]
fn replica_changes_complete_across_partitions() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::formed(seed, 5);
        cluster.create("S", replicas(1));
        let mut stored = cluster.fill(0, "S", 30);
        for count in [3, 5, 3, 1] {
            let (side, steps) = ([cluster.any_node(), cluster.any_node()], cluster.env.dice.below(500));
            cluster.call(0, "STREAM.UPDATE.S", replicas(count));
            cluster.steps(steps);
            cluster.isolate(&side);
            cluster.pass(SECOND);
            cluster.heal();
            stored.extend(cluster.fill(side[0], "S", 5));
            cluster.retry(0, "STREAM.UPDATE.S", replicas(count));
            cluster.wait_for("the new replica count", |cluster| cluster.holders("S").len() == count);
            cluster.assert_holds("S", count, &stored);
        }
    });
}

#[test]
fn new_replicas_survive_their_leader_as_soon_as_they_are_reported() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let mut stored = Messages::new();
        if seed % 3 > 0 {
            cluster.create("S", replicas(1));
            stored = cluster.fill(0, "S", 3);
        }
        let inbox =
            cluster.call(0, if seed % 3 > 0 { "STREAM.UPDATE.S" } else { "STREAM.CREATE.S" }, replicas(3));
        if seed % 3 < 2 {
            assert!(is_success(&cluster.json_answer(&inbox)));
        } else {
            let is_current = |info: Value| {
                [0, 1].map(|at| info["cluster"]["replicas"][at]["current"] == true) == [true; 2]
            };
            assert!((0..10_000).any(|_| {
                cluster.pass(MILLISECOND / 10);
                is_current(cluster.api(0, "STREAM.INFO.S", json!({})))
            }));
        }
        let [leader, one, other] = cluster.roles("S");
        cluster.wipe(leader);
        [one, other].into_iter().for_each(|node| cluster.lose_power(node));
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_minority_changes_no_membership() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 5, json!({}));
        let [one, two, other] = cluster.roles(["S", META][seed as usize % 2]);
        let mut stored = cluster.fill(one, "S", 5);
        cluster.isolate(&[one, two]);
        let peer = json!({ "peer": format!("n{other}") });
        let requests = [
            ("STREAM.UPDATE.S", replicas(1)),
            ("STREAM.PEER.REMOVE.S", peer.clone()),
            ("$CLUSTER.REMOVE", peer),
            ("STREAM.DELETE.S", json!({})),
        ];
        for inbox in requests.map(|(words, body)| cluster.call(one, words, body)) {
            assert!(!is_success(&cluster.json_answer(&inbox)));
        }
        stored.extend(cluster.fill(other, "S", 5));
        cluster.form();
        cluster.pass(2 * SECOND);
        cluster.assert_holds("S", 5, &stored);
    });
}

#[test]
fn catch_up_finishes_under_load_after_a_crash_of_either_end() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_msgs": 400 }));
        cluster.consume("S", json!({}));
        let [one, other, laggard] = cluster.roles("S");
        let mut stored = cluster.fill(one, "S", 200);
        [Cluster::lose_power, Cluster::wipe][seed as usize % 2](&mut cluster, laggard);
        stored.extend(cluster.fill(one, "S", 300));
        // A restart after a checkpoint empties the in-memory log, so only a copy can help the laggard.
        cluster.pass(SECOND);
        [one, other].into_iter().for_each(|node| cluster.stop(node));
        cluster.heal();
        cluster.nodes[laggard].disk_latency = 3 * MILLISECOND;
        assert!(
            cluster.run_until(PATIENCE, |it| it.nodes[laggard].view("S").is_some_and(|it| it.is_partial))
        );
        let (leader, steps) = (cluster.leader("S"), cluster.env.dice.below(150));
        cluster.call(leader, "STREAM.PURGE.S", json!({ "filter": "S.1" }));
        cluster.steps(steps);
        cluster.reboot(if seed & 2 == 0 { leader } else { laggard });
        for round in 0.. {
            assert!(round < 1000, "the catch-up does not finish\n{}", cluster.summary());
            let target = cluster.nodes[one].view("S").map_or(u64::MAX, |view| view.applied);
            stored.extend(cluster.fill(one, "S", 10));
            cluster.pull(one, "S", 2);
            cluster.retry(one, "STREAM.PURGE.S", json!({ "filter": "S.1" }));
            let view = cluster.nodes[laggard].view("S").filter(|view| !view.is_partial);
            if cluster.voters("S").contains(&laggard) && view.is_some_and(|view| view.applied >= target) {
                break;
            }
        }
        cluster.move_leader("S", laggard);
        let first = cluster.must(laggard, "STREAM.INFO.S", json!({}))["state"]["first_seq"].as_u64();
        stored.retain(|&at, text| Some(at) >= first && text[8..].parse::<u64>().is_ok_and(|id| id % 4 != 1));
        assert!(stored.len() >= 290);
        cluster.assert_holds("S", 3, &stored);
    });
}

fn disk_operations(cluster: &Cluster) -> u64 {
    cluster.nodes.iter().map(|node| node.disk_operations).sum()
}

/// Calls `attempt` with growing counts of disk operations until it returns false. A seed covers every third.
fn at_each_write(attempt: impl Fn(u64, u64) -> bool) {
    each_seed(1, |seed| assert!((seed % 3..).step_by(3).take_while(|&at| attempt(seed, at)).count() > 0));
}

#[test]
fn bootstrap_survives_the_death_of_the_founder_at_each_step() {
    at_each_write(|seed, operations| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.run_until(PATIENCE, |it| disk_operations(it) >= operations || it.is_replicated(META, 3));
        let was_cut = !cluster.is_replicated(META, 3);
        let lowest = cluster.all().min_by_key(|&node| cluster.nodes[node].id);
        cluster.lose_power(cluster.current_leader(META).or(lowest).expect("there are nodes"));
        cluster.pass(operations % 2 * SECOND);
        cluster.form();
        cluster.converge(META, 3);
        was_cut
    });
}

#[test]
fn bootstrap_survives_the_wipe_of_a_node_at_each_step() {
    at_each_write(|seed, operations| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.heal();
        cluster.run_until(PATIENCE, |it| disk_operations(it) >= operations || it.is_replicated(META, 3));
        let (was_cut, victim) = (!cluster.is_replicated(META, 3), cluster.any_node());
        cluster.wipe(victim);
        cluster.pass(SECOND);
        // An unfinished cluster may be replaced by a new one, whose terms start over.
        cluster.invariants = Default::default();
        cluster.form();
        was_cut
    });
}

/// Kills the metadata leader during a request, and heals. Returns whether the request had succeeded.
fn interrupt(cluster: &mut Cluster, operations: u64, words: &str, body: Value) -> bool {
    let ([leader, client], limit) = (cluster.roles(META), disk_operations(cluster) + operations);
    let inbox = cluster.call(client, words, body);
    let is_due = |it: &Cluster| disk_operations(it) >= limit || it.env.inboxes.contains_key(&inbox);
    assert!(cluster.run_until(PATIENCE, is_due));
    let answer = cluster.take(&inbox).pop().inspect(|sent| assert!(is_success(&sent.json()), "{sent:?}"));
    cluster.lose_power(leader);
    cluster.pass(SECOND);
    cluster.form();
    answer.is_some()
}

#[test]
fn a_create_survives_the_death_of_the_metadata_leader_at_each_step() {
    at_each_write(|seed, operations| {
        let mut cluster = Cluster::formed(seed, 3);
        let is_confirmed = interrupt(&mut cluster, operations, "STREAM.CREATE.S", replicas(3));
        if !is_confirmed && cluster.nodes[0].locate("S").is_none() {
            cluster.retry(0, "STREAM.CREATE.S", replicas(3));
        }
        let stored = cluster.fill(0, "S", 2);
        cluster.assert_holds("S", 3, &stored);
        !is_confirmed
    });
}

#[test]
fn an_update_survives_the_death_of_the_metadata_leader_at_each_step() {
    at_each_write(|seed, operations| {
        let (mut cluster, mut config) = (Cluster::with_stream(seed, 3, json!({})), replicas(3));
        config["subjects"] = json!(["T.>"]);
        let is_confirmed = interrupt(&mut cluster, operations, "STREAM.UPDATE.S", config.clone());
        cluster.wait_for("all nodes to listen to the configured subject", |cluster| {
            let subject = cluster.retry(0, "STREAM.INFO.S", json!({}))["config"]["subjects"][0].take();
            assert!(!is_confirmed || subject == "T.>");
            cluster.nodes.iter().flat_map(|node| &node.listeners).all(|(_, pattern, _)| subject == *pattern)
        });
        cluster.retry(0, "STREAM.UPDATE.S", config);
        let stored = cluster.fill(0, "T", 2);
        cluster.assert_holds("S", 3, &stored);
        !is_confirmed
    });
}

#[test]
fn a_delete_survives_the_death_of_the_metadata_leader_at_each_step() {
    at_each_write(|seed, operations| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let stored = cluster.fill(0, "S", 2);
        cluster.pass(SECOND);
        let is_confirmed = interrupt(&mut cluster, operations, "STREAM.DELETE.S", json!({}));
        if error_code(&cluster.api(0, "STREAM.INFO.S", json!({}))) != Some(10059) {
            assert!(!is_confirmed);
            cluster.assert_holds("S", 3, &stored);
            cluster.must(0, "STREAM.DELETE.S", json!({}));
        }
        cluster.create("S", replicas(3));
        cluster.assert_holds("S", 3, &Messages::new());
        !is_confirmed || operations < 3
    });
}

#[test]
fn a_create_that_fails_takes_nothing_from_its_origins() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.all().for_each(|node| cluster.nodes[node].cluster.tags = vec![format!("n{node}")]);
        cluster.form();
        cluster.create("S", json!({ "retention": "workqueue", "num_replicas": 3 }));
        let ([leader, spare, hung], stored) = (cluster.roles(META), cluster.fill(0, "S", 3));
        cluster.move_leader("S", leader);
        cluster.nodes[hung].is_disk_hung = true;
        let placement = json!({ "tags": [format!("!n{spare}")] });
        let sources = json!([{ "name": "S" }, { "name": "Q", "external": { "api": "far" } }]);
        let config =
            stream_config("T", json!({ "sources": sources, "num_replicas": 2, "placement": placement }));
        let inbox = cluster.call(leader, "STREAM.CREATE.T", config.clone());
        cluster.pass(20 * SECOND);
        assert!(error_code(&cluster.json_answer(&inbox)).is_some());
        let has_asked = |it: &Cluster| it.env.inboxes.keys().any(|to| to.starts_with("far.CONSUMER.CREATE"));
        assert!(!has_asked(&cluster));
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
        cluster.retry(leader, "STREAM.CREATE.T", config);
        cluster.pass(SECOND);
        cluster.assert_holds("T", 2, &stored);
        assert!(has_asked(&cluster));
    });
}

#[test]
fn a_restore_is_answered_although_the_metadata_leader_dies_at_its_end() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let begun = cluster.must(0, "STREAM.RESTORE.S", json!({ "config": replicas(3) }));
        let leader = cluster.leader("S");
        if cluster.leader(META) == leader {
            cluster.must(leader, "$CLUSTER.STEPDOWN", json!({}));
        }
        cluster.pass(SECOND);
        let victim = cluster.leader(META);
        assert_ne!(victim, leader);
        cluster.nodes[victim].is_paused = true;
        let inbox = cluster.send(leader, begun["deliver_subject"].as_str().expect("a subject"), "", "");
        cluster.pass(20 * SECOND);
        assert_eq!(error_code(&cluster.json_answer(&inbox)), Some(10062));
    });
}
