//! Deletions that also overwrite the bytes of their tasks, on the disks of all nodes.

use super::backups::replacing;
use super::deletion::{CANCEL, populate};
use super::fleet::Fleet;
use super::limits::submit_many;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_streams::{FileKind, FileName, Sizes};
use serde_json::{Value, json};

const ERASE: [&str; 3] = ["Task-Tenant: doomed", CANCEL, "Task-Erase: true"];

fn files_with(fleet: &Fleet, host: Host, text: &str) -> Vec<FileName> {
    let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|window| window == text.as_bytes());
    fleet.site.disks[&host]
        .files
        .iter()
        .filter(|(_, file)| has_text(&file.seen))
        .map(|(&name, _)| name)
        .collect()
}

/// Two tenants with tasks in every state, partly in segments, beside an ordinary stream.
fn prepare(fleet: &mut Fleet) -> Vec<String> {
    fleet.configure(&["Task-Ack-Wait: 5s", "Task-Attempts: 100"]);
    fleet.add_worker(32);
    let config = json!({ "name": "S", "subjects": ["s"], "num_replicas": fleet.site.nodes });
    fleet.api("STREAM.CREATE.S", &config);
    fleet.request("s", &[], "ordinary");
    submit_many(fleet, "doomed", 20, &[ERASE[0]], "echo 0 doomed");
    let [_, spared] = ["doomed", "spared"].map(|name| populate(fleet, name));
    fleet.pass(35 * SECOND);
    assert!((0..fleet.site.nodes).all(|host| !files_with(fleet, host, "doomed").is_empty()));
    spared
}

/// Returns the nodes that were down.
#[track_caller]
fn erase(fleet: &mut Fleet, headers: &[&str]) -> Value {
    let (answer, _) = fleet.try_delete("$TASKAPI.delete", headers);
    assert_eq!(answer.task_status(), 200, "{answer:?}");
    answer.task_json()["unreachable"].take()
}

#[test]
fn an_erasure_leaves_no_trace_in_any_file_through_a_crash() {
    for mut fleet in Fleet::each(6) {
        let fleet = &mut fleet;
        let spared = prepare(fleet);
        let states =
            |fleet: &mut Fleet| Vec::from_iter(spared.iter().map(|id| fleet.get(id)["state"].take()));
        let before = states(fleet);
        if fleet.site.seed / 2 % 3 > 0 {
            let first = fleet.send("$TASKAPI.delete", &ERASE, "");
            let millis = fleet.site.pick(&[10, 100, 500, 1100, 1300, 1600]);
            fleet.pass(millis * MILLISECOND);
            let nodes = fleet.site.nodes;
            let host = fleet.site.below(nodes.into()) as Host;
            fleet.crash(host, SECOND);
            fleet.answer(first);
            fleet.pass(5 * SECOND);
        }
        assert_eq!(erase(fleet, &ERASE), Value::Null);
        for host in 0..fleet.site.nodes {
            assert_eq!(files_with(fleet, host, "doomed"), [], "on {host}");
        }
        super::steps::restart_all(fleet);
        assert_eq!((states(fleet), fleet.count_in("S")), (before, 1));
        assert!(fleet.stores("ordinary"));
    }
}

#[test]
fn a_node_that_is_down_is_named_and_erases_when_it_returns() {
    for world in World::each(2) {
        let mut fleet = Fleet::new(world, 3);
        let fleet = &mut fleet;
        prepare(fleet);
        fleet.site.kill(1);
        assert_eq!(erase(fleet, &ERASE), json!(["n1"]));
        assert_eq!([0, 2].map(|host| files_with(fleet, host, "doomed")), [[], []]);
        if fleet.site.seed % 2 == 1 {
            // The node then needs a catch-up, because the leaders no longer have its entries.
            submit_many(fleet, "filler", 20, &[], &format!("echo 0 {}", "x".repeat(30_000)));
            fleet.pass(40 * SECOND);
        }
        fleet.site.start_node(1);
        fleet.eventually("the erasure", |fleet| files_with(fleet, 1, "doomed").is_empty());
    }
}

#[test]
fn an_erasure_also_overwrites_what_plain_deletions_and_replaced_streams_have_left() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        prepare(fleet);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        fleet.restore(&file, &[], &replacing()).expect("a restore");
        fleet.delete(&ERASE[..2]);
        assert_eq!(erase(fleet, &["Task-Id: unknown", ERASE[2]]), Value::Null);
        for host in 0..fleet.site.nodes {
            assert_eq!(files_with(fleet, host, "doomed"), [], "on {host}");
        }
    }
}

#[test]
fn an_erasure_ends_while_a_stream_keeps_erasing_messages() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        prepare(fleet);
        let mut ticket = fleet.send("$TASKAPI.delete", &ERASE, "");
        for round in 0.. {
            assert!(round < 20_000, "the erasure does not end");
            let sequence = fleet.request("s", &[], "passing").task_json()["seq"].take();
            fleet.api("STREAM.MSG.DELETE.S", &json!({ "seq": sequence }));
            let Some(answer) = fleet.callers.answers.remove(&ticket) else { continue };
            let Some(cursor) = answer.task_json()["cursor"].as_str().map(|it| format!("Task-Cursor: {it}"))
            else {
                break;
            };
            ticket = fleet.send("$TASKAPI.delete", &[&ERASE[..], &[&cursor]].concat(), "");
        }
        assert!((0..fleet.site.nodes).all(|host| files_with(fleet, host, "doomed").is_empty()));
    }
}

/// A stream `NAME` with the subjects `NAME.>`, which keeps one message of each, as a bucket does.
fn create_bucket(fleet: &mut Fleet, name: &str, replicas: Host) {
    let config = json!({
        "name": name, "subjects": [format!("{name}.>")], "num_replicas": replicas,
        "max_msgs_per_subject": 1, "allow_rollup_hdrs": true, "deny_delete": true,
    });
    fleet.api(&format!("STREAM.CREATE.{name}"), &config);
}

/// Leaves a replaced and a purged value in a chunk that other keys keep alive.
fn purge_keys(fleet: &mut Fleet, name: &str) {
    for key in ["first", "doomed", "replaced", "second", "third", "last"] {
        let value = if ["doomed", "replaced"].contains(&key) { "doomed" } else { "kept" };
        fleet.request(&format!("{name}.{key}"), &[], value);
    }
    fleet.pass(35 * SECOND);
    fleet.request(&format!("{name}.replaced"), &[], "kept");
    fleet.request(&format!("{name}.doomed"), &["Nats-Msg-Id: doomed"], "doomed");
    fleet.api(&format!("STREAM.PURGE.{name}"), &json!({ "filter": format!("{name}.doomed") }));
}

#[test]
fn an_erasure_covers_the_buckets_streams_and_consumers_of_the_account() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let nodes = fleet.site.nodes;
        fleet.configure(&[]);
        for (name, replicas) in [("ALL", nodes), ("ONE", 1), ("GONE", nodes)] {
            create_bucket(fleet, name, replicas);
            purge_keys(fleet, name);
        }
        let config = json!({ "durable_name": "doomed", "ack_policy": "explicit" });
        fleet.api("CONSUMER.CREATE.ALL.doomed", &json!({ "stream_name": "ALL", "config": config }));
        fleet.api("CONSUMER.DELETE.ALL.doomed", &json!({}));
        let config = json!({ "name": "NAMED", "subjects": ["doomed"], "num_replicas": nodes });
        fleet.api("STREAM.CREATE.NAMED", &config);
        fleet.api("STREAM.DELETE.NAMED", &json!({}));
        fleet.api("STREAM.DELETE.GONE", &json!({}));
        assert_eq!(erase(fleet, &ERASE), Value::Null);
        for host in 0..nodes {
            assert_eq!(files_with(fleet, host, "doomed"), [], "on {host}");
        }
        super::steps::restart_all(fleet);
        assert_eq!(["ALL", "ONE"].map(|name| fleet.count_in(name)), [5, 5]);
    }
}

#[test]
fn a_stream_without_a_majority_does_not_hold_up_an_erasure() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        let fleet = &mut fleet;
        fleet.configure(&[]);
        create_bucket(fleet, "TWO", 2);
        purge_keys(fleet, "TWO");
        fleet.pass(SECOND);
        let down = fleet.leader("TWO");
        fleet.site.kill(down);
        assert_eq!(erase(fleet, &ERASE), json!([format!("n{down}")]));
        for host in (0..3).filter(|&host| host != down) {
            assert_eq!(files_with(fleet, host, "doomed"), [], "on {host}");
        }
        fleet.site.start_node(down);
        fleet.eventually("the erasure", |fleet| files_with(fleet, down, "doomed").is_empty());
    }
}

#[test]
fn an_erasure_waits_until_the_files_of_a_large_deleted_stream_are_overwritten() {
    for mut world in World::each(1) {
        world.store_sizes = Sizes { wal_bytes: 16 << 10, checkpoint_bytes: 16 << 10, ..Sizes::default() };
        let mut fleet = Fleet::new(world, 1);
        let fleet = &mut fleet;
        fleet.configure(&[]);
        fleet.api("STREAM.CREATE.S", &json!({ "name": "S", "subjects": ["s"] }));
        while fleet.site.disks[&0].of(FileKind::Segment).len() < 200 {
            fleet.request("s", &[], &"doomed".repeat(2000));
        }
        fleet.api("STREAM.DELETE.S", &json!({}));
        assert_eq!(erase(fleet, &ERASE), Value::Null);
        assert_eq!(files_with(fleet, 0, "doomed"), []);
    }
}
