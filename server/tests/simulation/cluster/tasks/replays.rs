//! The replay of a task's dead letter must not repeat work that nobody wants any more.

use super::agents::CHILDREN;
use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::{DEAD_LETTERS_STREAM as LETTERS, REPLAY_DEAD_LETTER};
use serde_json::{Value, json};

/// Waits until a task has failed, and the dead letter with this sequence is stored.
pub fn await_letter(fleet: &mut Fleet, id: &str, sequence: u64) {
    fleet.ends(id, "failed");
    fleet.eventually("the dead letter", |fleet| {
        let info = fleet.request(&format!("$JS.API.STREAM.INFO.{LETTERS}"), &[], "");
        info.task_json()["state"]["last_seq"] == sequence
    });
}

pub fn start_replay(fleet: &mut Fleet, host: Host, sequence: u64) -> u64 {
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

pub fn move_leader(fleet: &mut Fleet, stream: &str, host: Host) {
    let subject = format!("$JS.API.STREAM.LEADER.STEPDOWN.{stream}");
    let body = json!({ "placement": { "preferred": format!("n{host}") } }).to_string();
    fleet.eventually("the new leader", |fleet| {
        let has_moved = fleet.leader(stream) == host;
        if !has_moved {
            fleet.request(&subject, &[], &body);
        }
        has_moved
    });
}

/// The task is deleted while its letter is on the way to the node that replays it.
#[test]
fn a_replay_does_not_bring_back_a_task_that_is_deleted_after_its_letter_was_read() {
    let [replayer, ledger, keeper] = [0, 1, 2];
    for world in World::each(2) {
        let fleet = &mut Fleet::new(world, 3);
        fleet.add_worker(1);
        fleet.submit("t", &[], "reject");
        await_letter(fleet, "t", 1);
        for (stream, host) in [(QUEUE, ledger), ("TASKS", ledger), (LETTERS, keeper)] {
            move_leader(fleet, stream, host);
        }
        fleet.pass(SECOND);
        fleet.site.cut(keeper, replayer);
        let replay = start_replay(fleet, replayer, 1);
        fleet.pass(20 * MILLISECOND);
        let deletion =
            fleet.site.administer(ledger, "A", "$TASKAPI.delete", b"NATS/1.0\r\nTask-Id: t\r\n\r\n");
        assert_eq!(await_answer(fleet, deletion), json!({ "deleted": 1 }));
        assert!(!fleet.site.answers.contains_key(&replay));
        fleet.site.heal();
        assert_eq!(await_answer(fleet, replay)["success"], false);
        assert_eq!((fleet.verb("get", "t", &[], "").task_status(), fleet.starts_of("t").len()), (404, 1));
    }
}

#[test]
fn a_replay_does_not_bring_back_a_task_that_is_deleted_after_its_status_was_read() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("other", &[], "hold");
        // The retry of a replay that has seen generation 1, and that of one which has found no records.
        for (generation, status) in [("Task-Generation: 1\r\n", 404), ("", 200)] {
            let job = "NATS/1.0\r\nTask-Id: t\r\n\r\n";
            let lines = format!("Task-Id: t\r\n{generation}Task-Input-Headers: {}\r\n", job.len());
            let request = format!("NATS/1.0\r\n{lines}\r\n{job}hold");
            let ticket = fleet.site.administer(0, "A", "$TASKAPI.retry.c", request.as_bytes());
            await_answer(&mut fleet, ticket);
            assert_eq!(fleet.verb("get", "t", &[], "").task_status(), status);
        }
    }
}
