//! Sees the work end that `fixtures/record_unfinished.py` has interrupted.
//!
//! Each capability there has one task with the same name, except `leaving`.

use super::encryption::await_absence;
use super::released_data::assert_contains;
use super::released_tasks::{ask, assert_next_job_completes, work};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::RawNats;
use crate::harness::server::{Server, await_some, program};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Only the tasks that are being erased have this text.
const SECRET: &str = "confidential";

fn ask_about(client: &mut Nats, verb: &str, name: &str) -> Value {
    ask(client, &format!("$TASKAPI.{verb}.{name}"), &[&format!("Task-Id: {name}")], "")["body"].take()
}

/// Call this before a server opens `files`.
pub fn assert_erasure_is_pending(files: &Path) {
    let status = Command::new("grep").args(["-rq", SECRET]).arg(files).status();
    assert!(status.expect("grep runs").success(), "{} has nothing to erase", files.display());
}

/// `store` is the directory that has the bytes to erase.
pub fn assert_unfinished_work_ends(server: &Server, leaf_address: &str, store: &Path) {
    let client = &mut Nats::connect(server, "fleet");
    assert_marked_deletion_ends(client);
    await_absence(store, SECRET);
    assert_tombstones_refuse_late_submissions(leaf_address);
    assert_declined_job_has_its_attempt(client);
    assert_signal_has_its_note(client);
    assert_dead_letter_is_replayed(server, client);
}

/// Nobody repeats the request. Without its mark, the two tasks would stay as canceled ones.
fn assert_marked_deletion_ends(client: &mut Nats) {
    work(client, "leaving");
    for id in ["Task-Id: running", "Task-Id: waiting"] {
        await_some("the deletion", || {
            (ask(client, "$TASKAPI.get.leaving", &[id], "")["headers"]["Status"] == "404").then_some(())
        });
    }
    let jobs = client.drain();
    assert!(jobs.is_empty(), "{jobs:?}");
}

/// Only a link can say that a submission is older than the server.
fn assert_tombstones_refuse_late_submissions(leaf_address: &str) {
    const TEN_MINUTES_OLD: &str = "Nats-Task-Age: 600000000000";
    const REQUEST: &str = "$TASKAPI.submit.deleted + inbox $RB.streams";
    let login = r#"{"name":"edge","user":"fleet","pass":"fleet","headers":true}"#;
    let mut leaf = RawNats::connect(leaf_address, login);
    leaf.say("LS+ inbox\r\n");
    let mut submit = |id: &str| {
        let block = format!("NATS/1.0\r\nTask-Id: {id}\r\n{TEN_MINUTES_OLD}\r\n\r\n");
        leaf.say(&format!("HMSG {REQUEST} {0} {0}\r\n{block}\r\n", block.len()));
        leaf.read_past("NATS/1.0");
        leaf.read_past("\r\n\r\n")
    };
    await_some("a late submission of another id", || submit("other").contains("Task-State").then_some(()));
    let refusal = submit("deleted");
    assert!(refusal.starts_with(" 503") && refusal.contains("older than a deletion"), "{refusal}");
}

/// The capability allows one attempt.
fn assert_declined_job_has_its_attempt(client: &mut Nats) {
    let offered = json!({ "finished": null, "attempts": [{ "attempt": 1, "worker": "w" }] });
    assert_contains(&ask_about(client, "get", "declined"), &offered, "declined");
    work(client, "declined");
    let job = client.message("$TASK.job.declined");
    ask(client, &job.reply, &["Ringbolt-Ack: result"], "accepted");
    assert_eq!(ask_about(client, "wait", "declined"), "accepted");
    let completed = json!({ "attempts": [{ "attempt": 1 }, { "attempt": 1 }], "errors": null });
    assert_contains(&ask_about(client, "get", "declined"), &completed, "declined");
}

fn assert_signal_has_its_note(client: &mut Nats) {
    let data = BASE64_STANDARD.encode("yes");
    let taken = json!({ "taken": [{ "user": "planner", "question": "Pay?", "data": data }] });
    assert_contains(&ask_about(client, "inspect", "answered"), &taken, "answered");
    work(client, "answered");
    assert_eq!(assert_next_job_completes(client, "answered", "input", "asked")["signal"]["data"], data);
}

fn assert_dead_letter_is_replayed(server: &Server, client: &mut Nats) {
    assert_eq!(ask_about(client, "get", "rejected")["reason"], "rejected");
    let output = program().args(["dlq", "replay", "--all", "--admin", &server.admin]).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
    work(client, "rejected");
    let job = client.message("$TASK.job.rejected");
    assert!(job.payload == b"input" && job.headers.contains("Task-Generation: 2"), "{job:?}");
}
