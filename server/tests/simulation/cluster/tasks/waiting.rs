//! A task that does not run says why, through every node.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_streams::{GroupReport, StreamFigures};
use serde_json::{Value, json};

const TENANT: &str = "Task-Tenant: blue";

pub fn queue_report(fleet: &mut Fleet) -> GroupReport {
    let (subject, payload) = StreamFigures::request(QUEUE);
    let ticket = fleet.site.administer(0, "A", &subject, &payload);
    fleet.eventually("the figures", |fleet| fleet.site.answers.contains_key(&ticket));
    StreamFigures::read(&fleet.site.answers[&ticket]).and_then(|figures| figures.group).expect("a report")
}

/// The waiting jobs by cause, and then those that could start.
pub fn backlog_of(fleet: &mut Fleet) -> String {
    fleet.pass(2 * SECOND);
    let backlog = queue_report(fleet).tasks;
    assert_eq!(backlog.startable > 0, backlog.oldest_startable_nanos > 0, "{backlog:?}");
    let causes = backlog.by_cause.iter().map(|(cause, count)| format!("{count} {cause}"));
    Vec::from_iter(causes.chain([format!("{} startable", backlog.startable)])).join(", ")
}

/// The cause of the task `t` with its scope, and whether its end is known.
#[track_caller]
pub fn cause_of(fleet: &mut Fleet) -> String {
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
    let cause = answers[0].split(' ').next().unwrap_or_default();
    if !["", "delay", "question", "children"].contains(&cause) {
        assert!(queue_report(fleet).tasks.by_cause.contains_key(cause), "the metrics lack {cause}");
    }
    answers.join(", ")
}

fn with_slots(slots: usize, limits: &[&str]) -> impl Iterator<Item = Fleet> {
    World::each(1).map(move |world| {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&[&["Task-Ack-Wait: 1h", "Task-Backoff: 1h..1h"], limits].concat());
        fleet.add_worker(slots);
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
        fleet.add_worker(1);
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

fn submit_all(fleet: &mut Fleet, prefix: &str, count: usize, headers: &[&str]) {
    for number in 0..count {
        fleet.submit(&format!("{prefix}{number}"), headers, "hold");
    }
}

#[test]
fn only_the_jobs_that_a_free_slot_could_start_count_as_startable() {
    for mut fleet in with_slots(2, &["Task-Tenant-Concurrency: 3"]) {
        let fleet = &mut fleet;
        fleet.submit("approval", &["Task-Key: k"], "hold");
        fleet.end_step("approval", &[ANY_SIGNAL], "");
        submit_all(fleet, "runs", 2, &[TENANT]);
        // No slot is free, so the queue has not tried these.
        submit_all(fleet, "behind", 4, &["Task-Key: k"]);
        assert_eq!(backlog_of(fleet), "4 key, 0 startable");
        submit_all(fleet, "blue", 300, &[TENANT]);
        submit_all(fleet, "plain", 5, &[]);
        assert_eq!(backlog_of(fleet), "299 concurrency, 4 key, 6 no_slot, 6 startable");
        for number in 0..5 {
            fleet.verb("cancel", &format!("plain{number}"), &[], "");
        }
        assert_eq!(backlog_of(fleet), "299 concurrency, 4 key, 1 no_slot, 1 startable");
        assert!(queue_report(fleet).tasks.oldest_running_nanos >= 6 * SECOND);
        fleet.configure(&["Task-Concurrency: 2"]);
        assert_eq!(backlog_of(fleet), "300 concurrency, 4 key, 0 startable");
    }
}

#[test]
fn the_waiting_time_of_a_job_continues_through_its_pauses() {
    for mut fleet in with_slots(1, &[]) {
        fleet.submit("t", &[TENANT], "hold");
        for round in 0..4 {
            let job = fleet.running_job("t");
            let run = format!("Nats-Task-Run: {}", job.header("Task-Run").expect("a run"));
            fleet.request(&job.reply, &["Task-Pause: 20s", "Task-Pause-Scope: tenant", &run], "-NAK");
            fleet.restart_worker(0);
            fleet.pass(10 * SECOND);
            let report = queue_report(&mut fleet);
            assert_eq!(report.tasks.handed_back_nanos / (20 * SECOND), round);
            assert_eq!(report.oldest_waiting_nanos / (20 * SECOND), round);
            assert!(report.oldest_waiting_nanos >= 10 * SECOND);
        }
        fleet.pass(60 * SECOND);
        let report = queue_report(&mut fleet);
        assert_eq!((report.tasks.handed_back_nanos, report.oldest_waiting_nanos), (0, 0));
    }
}

#[test]
fn a_task_without_a_worker_names_a_similar_capability_that_its_reader_may_see() {
    for mut fleet in with_slots(1, &[]) {
        for (capability, id) in [("d", "t"), ("b", "unserved"), ("other", "far")] {
            fleet.request(&format!("$TASKAPI.submit.{capability}"), &[&format!("Task-Id: {id}")], "");
        }
        fleet.pass(2 * SECOND);
        for (subject, headers, similar) in [
            ("$TASKAPI.get", &["Task-Id: t"][..], json!("c")),
            ("$TASKAPI.get", &["Task-Id: far"], Value::Null),
            ("$TASKAPI.get", &["Task-Id: t", "Nats-Task-Denied: c"], Value::Null),
            ("$TASKAPI.get.d", &["Task-Id: t"], Value::Null),
        ] {
            let waits_for = &fleet.request(subject, headers, "").task_json()["waits_for"];
            assert_eq!((&waits_for["cause"], &waits_for["similar"]), (&json!("no_worker"), &similar));
            assert_eq!(waits_for["text"].as_str().is_some_and(|text| text.ends_with(" c")), similar == "c");
        }
    }
}

#[test]
fn a_handler_that_ignores_its_timeout_counts_as_running() {
    for mut fleet in with_slots(1, &["Task-Ack-Wait: 30s", "Task-Timeout: 1s"]) {
        fleet.submit("t", &[], "hang 600000");
        fleet.pass(60 * SECOND);
        assert!(queue_report(&mut fleet).tasks.oldest_running_nanos > 55 * SECOND);
    }
}

#[test]
fn a_taken_id_does_not_reveal_its_capability() {
    for mut fleet in with_slots(1, &[]) {
        fleet.request("$TASKAPI.submit.secret", &["Task-Id: t"], "");
        for verb in ["submit", "call"] {
            let answer = fleet.verb(verb, "t", &[], "");
            assert!(answer.task_status() == 422 && !format!("{answer:?}").contains("secret"), "{answer:?}");
        }
    }
}

#[test]
fn a_task_that_has_run_does_not_look_like_a_running_one_while_its_queue_is_slow() {
    for mut fleet in with_slots(1, &[]) {
        let [ledger, queue] = fleet.separate_leaders();
        fleet.submit("t", &[], "fail 0");
        assert_eq!(cause_of(&mut fleet), "backoff until");
        let socket = fleet.connect_to(ledger);
        fleet.pass(SECOND);
        fleet.site.stall(queue, SECOND);
        fleet.write(socket, &publish(&format!("$TASKAPI.list inbox.{socket}.why"), "", ""));
        fleet.pass(SECOND * 3 / 4);
        let task = &fleet.read(socket)[0].task_json()["tasks"][0];
        assert!(task["state"] == "working" && task["waits_for"]["cause"] == "queue", "{task}");
    }
}
