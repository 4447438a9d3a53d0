//! A task that does not run says why, through every node.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::Version::Current;
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::{SECOND, World, publish};
use serde_json::{Value, json};

const TENANT: &str = "Task-Tenant: blue";

/// The cause of the task `t` with its scope, and whether its end is known.
#[track_caller]
fn cause_of(fleet: &mut Fleet) -> String {
    fleet.pass(2 * SECOND);
    let mut answers = Vec::new();
    for host in 0..fleet.site.nodes {
        let socket = fleet.connect_to(host);
        for (verb, headers) in [("get", "Task-Id: t"), ("list", "")] {
            fleet.write(socket, &publish(&format!("$TASKAPI.{verb} inbox.{socket}.why"), headers, ""));
            fleet.pass(SECOND / 10);
            let answer = fleet.read(socket)[0].task_json();
            let listed = answer["tasks"].as_array().and_then(|all| all.iter().find(|task| task["id"] == "t"));
            let waits_for = &listed.unwrap_or(&answer)["waits_for"];
            assert_eq!(waits_for["text"].is_string(), !waits_for.is_null(), "{answer}");
            let until = if waits_for["until"].is_string() { json!("until") } else { Value::Null };
            let words = [&waits_for["cause"], &waits_for["scope"], &until].map(Value::as_str);
            answers.push(Vec::from_iter(words.into_iter().flatten()).join(" "));
        }
    }
    answers.dedup();
    answers.join(", ")
}

fn with_slots(slots: usize, limits: &[&str]) -> impl Iterator<Item = Fleet> {
    World::each(1).map(move |world| {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&[&["Task-Ack-Wait: 1h", "Task-Backoff: 1h..1h"], limits].concat());
        fleet.add_worker(Current, slots);
        fleet
    })
}

#[test]
fn a_task_waits_for_a_worker_and_then_for_a_slot() {
    for world in World::each(2) {
        let mut fleet = Fleet::new(world, 3);
        let fleet = &mut fleet;
        for id in ["first", "t"] {
            fleet.submit(id, &[], "hold");
        }
        assert_eq!(cause_of(fleet), "no_worker");
        fleet.add_worker(Current, 1);
        assert_eq!(cause_of(fleet), "no_slot");
        fleet.end_run("first", &[], "");
        assert_eq!(cause_of(fleet), "");
        fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
        fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
        assert_eq!(cause_of(fleet), "");
    }
}

#[test]
fn a_task_behind_another_names_the_limit_or_the_key() {
    for (limit, expected) in [
        ("Task-Pause: 1h", "pause capability until"),
        ("Task-Rate: 1/1h", "rate capability until"),
        ("Task-Tenant-Rate: 1/1h", "rate tenant until"),
        ("Task-Concurrency: 1", "concurrency capability"),
        ("Task-Tenant-Concurrency: 1", "concurrency tenant"),
    ] {
        for mut fleet in with_slots(4, &[limit]) {
            for id in ["first", "t"] {
                fleet.submit(id, &[TENANT], "hold");
            }
            assert_eq!(cause_of(&mut fleet), expected);
        }
    }
    for mut fleet in with_slots(4, &[]) {
        for id in ["first", "t"] {
            fleet.submit(id, &["Task-Key: k"], "hold");
        }
        assert_eq!(cause_of(&mut fleet), "key");
        fleet.end_step("first", &[ANY_SIGNAL], "");
        assert_eq!(cause_of(&mut fleet), "key");
    }
}

#[test]
fn a_task_names_the_wait_that_its_own_handler_has_caused() {
    for (headers, expected) in
        [(&[][..], "backoff until"), (&["Task-Pause: 1h", "Task-Pause-Scope: tenant"], "pause tenant until")]
    {
        for mut fleet in with_slots(4, &[]) {
            fleet.submit("t", &[TENANT], "hold");
            let job = fleet.running_job("t");
            fleet.request(&job.reply, headers, "-NAK");
            assert_eq!(cause_of(&mut fleet), expected);
        }
    }
    for (condition, expected) in
        [(ANY_SIGNAL, "question"), (CHILDREN, "children"), ("Task-Delay: 1h", "delay until")]
    {
        for mut fleet in with_slots(4, &[]) {
            fleet.submit("t", &[], "hold");
            fleet.add_child("t", "child", "hold");
            fleet.end_step("t", &[condition], "");
            assert_eq!(cause_of(&mut fleet), expected);
        }
    }
}
