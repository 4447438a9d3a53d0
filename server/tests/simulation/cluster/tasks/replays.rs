//! The replay of a task's dead letter must not repeat work that nobody wants any more.

use super::agents::CHILDREN;
use super::fleet::Version::Current;
use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::{DEAD_LETTERS_STREAM as LETTERS, REPLAY_DEAD_LETTER};
use serde_json::{Value, json};

/// Waits until a task has failed, and the dead letter with this sequence is stored.
fn await_letter(fleet: &mut Fleet, id: &str, sequence: u64) {
    fleet.ends(id, "failed");
    fleet.eventually("the dead letter", |fleet| {
        let info = fleet.request(&format!("$JS.API.STREAM.INFO.{LETTERS}"), &[], "");
        info.task_json()["state"]["last_seq"] == sequence
    });
}

fn start_replay(fleet: &mut Fleet, host: Host, sequence: u64) -> u64 {
    let (subject, which) = (format!("$JS.API.{REPLAY_DEAD_LETTER}"), json!({ "seq": sequence }).to_string());
    fleet.site.administer(host, "A", &subject, which.as_bytes())
}

/// The JSON in the answer to an administrator, after any headers.
fn await_answer(fleet: &mut Fleet, ticket: u64) -> Value {
    assert!(fleet.within(MINUTE, |fleet| fleet.site.answers.contains_key(&ticket)));
    let answer = String::from_utf8_lossy(&fleet.site.answers[&ticket]);
    serde_json::from_str(answer.rsplit("\r\n").next().unwrap_or_default()).expect("JSON")
}

fn replay(fleet: &mut Fleet, sequence: u64) -> bool {
    let ticket = start_replay(fleet, 0, sequence);
    await_answer(fleet, ticket)["success"] == true
}

fn fail_child(fleet: &mut Fleet) {
    fleet.submit("order", &[], "hold");
    fleet.add_child("order", "card", "reject");
    fleet.add_child("order", "stock", "hold");
    await_letter(fleet, "card", 1);
}

#[test]
fn a_replay_runs_a_child_only_while_its_parent_waits_for_it() {
    for mut fleet in Fleet::each_with_worker(3) {
        let fleet = &mut fleet;
        fail_child(fleet);
        assert!(!replay(fleet, 1));
        fleet.end_step("order", &[CHILDREN], "");
        assert!(replay(fleet, 1));
        await_letter(fleet, "card", 2);
        fleet.end_run("stock", &[], "");
        fleet.end_run("order", &[], "paid by bank");
        fleet.ends("order", "completed");
        assert!(!replay(fleet, 2));
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.card.>" }));
        assert!(!replay(fleet, 2));
        fleet.pass(SECOND);
        assert_eq!(fleet.starts_of("card").len(), 2);
        assert_eq!(fleet.api(&format!("STREAM.INFO.{LETTERS}"), &json!({}))["state"]["messages"], 1);
    }
}

#[test]
fn a_replay_runs_a_child_while_a_node_has_version_0_4_0() {
    for mut world in World::each(1) {
        world.older_hosts.insert(2);
        world.older_hosts_have_tasks = true;
        let fleet = &mut Fleet::new(world, 3);
        fleet.add_worker(Current, 3);
        fail_child(fleet);
        fleet.end_step("order", &[CHILDREN], "");
        assert!(replay(fleet, 1));
        fleet.await_starts("card", 2, MINUTE);
    }
}

/// Moves a stream's leader away from these nodes, and returns it.
fn leader_other_than(fleet: &mut Fleet, stream: &str, hosts: &[Host]) -> Host {
    loop {
        let leader = fleet.leader(stream);
        if !hosts.contains(&leader) {
            return leader;
        }
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{stream}"));
        fleet.pass(SECOND);
    }
}

/// Deletes a task while the answer of this stream is on its way to the node that replays the task's letter.
fn delete_during_replay(world: World, slow_stream: &str) {
    const REPLAYER: Host = 0;
    let fleet = &mut Fleet::new(world, 3);
    fleet.add_worker(Current, 1);
    fleet.submit("t", &[], "reject");
    await_letter(fleet, "t", 1);
    leader_other_than(fleet, QUEUE, &[REPLAYER]);
    let ledger = leader_other_than(fleet, "TASKS", &[REPLAYER]);
    leader_other_than(fleet, LETTERS, &[REPLAYER, ledger]);
    let slow = fleet.leader(slow_stream);
    fleet.site.cut(slow, REPLAYER);
    let replay = start_replay(fleet, REPLAYER, 1);
    fleet.pass(20 * MILLISECOND);
    let headers = b"NATS/1.0\r\nTask-Id: t\r\n\r\n";
    let deletion = fleet.site.administer(ledger, "A", "$TASKAPI.delete", headers);
    assert_eq!(await_answer(fleet, deletion), json!({ "deleted": 1 }));
    assert!(!fleet.site.answers.contains_key(&replay));
    fleet.site.heal();
    assert_eq!(await_answer(fleet, replay)["success"], false);
    assert_eq!((fleet.verb("get", "t", &[], "").task_status(), fleet.starts_of("t").len()), (404, 1));
}

#[test]
fn a_replay_does_not_bring_back_a_task_that_is_deleted_after_its_letter_was_read() {
    World::each(2).for_each(|world| delete_during_replay(world, LETTERS));
}
