//! Continues the work that `fixtures/record_customers.py` left in a store.
//!
//! The recorded answers show that the data is there. These checks show that it still has its effect: a token
//! wakes its task, a limit refuses one, and a pause holds one back.

use super::released_data::assert_contains;
use super::released_tasks::{ask, assert_next_job_completes, replay, text, work};
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

const HISTORY_TASKS: usize = 40;
/// Keeps a new task from starting during the test.
const LATER: &str = "Task-Delay: 24h";

/// Sends a request about one task of the capability with this tag.
fn ask_about(client: &mut Nats, verb: &str, tag: &str, id: &str, headers: &[&str]) -> Value {
    let id = format!("Task-Id: {id}");
    ask(client, &format!("$TASKAPI.{verb}.orders{tag}"), &[&[&*id], headers].concat(), "")
}

/// Call this after the replay of `tasks.jsonl`, whose answers it changes.
pub fn assert_customers_resume(server: &Server, tags: &[&str]) {
    for tag in tags {
        let client = &mut Nats::connect(server, "fleet");
        assert_history_is_known(client, tag);
        work(client, &format!("orders{tag}"));
        assert_eq!(assert_next_job_completes(client, &format!("orders{tag}"), "topic", "planned")["kept"], 1);
        assert_question_can_be_answered(client, tag);
        assert_inputs_are_kept(client, tag);
        assert_deleted_tasks_stay_deleted(client, tag);
        for (id, status) in [("first", ""), ("second", "507")] {
            let answer =
                ask_about(client, "submit", tag, &format!("{id}{tag}"), &["Task-Tenant: t18", LATER]);
            assert_eq!(answer["headers"]["Status"], status, "a limit in a bookmark applies: {answer}");
        }
    }
}

pub fn assert_history_is_known(client: &mut Nats, tag: &str) {
    for number in 0..HISTORY_TASKS {
        let answer = ask_about(client, "call", tag, &format!("old{tag}-{number}"), &["Task-Wait: 1s"]);
        let known = json!({ "headers": { "Task-Existed": "true" }, "body": format!("result {number}") });
        assert_contains(&answer, &known, &format!("{answer} "));
    }
}

fn assert_question_can_be_answered(client: &mut Nats, tag: &str) {
    let (capability, id) = (format!("orders{tag}"), format!("asking{tag}"));
    let waiting = ask_about(client, "get", tag, &id, &[])["body"]["waiting"].take();
    assert_eq!(waiting["note"], "Refund?");
    let headers = [&*format!("Task-Id: {id}"), &format!("Task-Question: {}", text(&waiting["question"]))];
    let answer = ask(client, &format!("$TASKAPI.signal.{capability}"), &headers, "no");
    assert_eq!(answer["headers"]["Status"], "", "{answer}");
    let signal = json!({ "name": "approve", "number": 2, "data": BASE64_STANDARD.encode("no") });
    let resumed = assert_next_job_completes(client, &capability, "order", "mailed");
    assert_contains(&resumed["signal"], &signal, "the answer");
}

/// The release has completed the first task, and this build the second.
fn assert_inputs_are_kept(client: &mut Nats, tag: &str) {
    let kept = json!({
        "state": "completed", "input": BASE64_STANDARD.encode("order"), "headers": { "Customer": "ann" },
    });
    for id in [format!("kept{tag}"), format!("asking{tag}")] {
        assert_contains(&ask_about(client, "inspect", tag, &id, &[])["body"], &kept, &id);
        assert_eq!(ask_about(client, "delete", tag, &id, &[])["body"]["deleted"], 1, "{id}");
        assert_eq!(ask_about(client, "inspect", tag, &id, &[])["headers"]["Status"], "404", "{id}");
    }
}

fn assert_deleted_tasks_stay_deleted(client: &mut Nats, tag: &str) {
    let capability = format!("orders{tag}");
    ask_about(client, "retry", tag, &format!("bereft{tag}"), &[]);
    ask_about(client, "signal", tag, &format!("bereft{tag}"), &["Task-Signal: go"]);
    let job = client.message(&format!("$TASK.job.{capability}"));
    let run = job.headers.lines().find(|line| line.starts_with("Task-Run:")).expect("a run");
    let children = ask_about(client, "children", tag, &format!("bereft{tag}"), &[run])["body"].take();
    let child = json!({ "deleted": true, "state": "completed", "id": "", "result": null });
    assert_contains(&children, &json!({ "tasks": [child] }), "children");

    let tenant = ask(
        client,
        &format!("$TASKAPI.configure.{capability}"),
        &["Task-Tenant: gone", "Task-Create: false"],
        "",
    );
    assert_contains(&tenant["body"], &json!({ "keep": true, "tenants": { "gone": null } }), "limits");
    let mut ids = Vec::from(["deleted", "child", "tenant"].map(|name| format!("{name}{tag}")));
    if tag == "B" {
        ids.push("doomedA".to_owned());
    }
    for id in ids {
        let answer = ask_about(client, "submit", tag, &id, &[LATER]);
        assert_contains(&answer["headers"], &json!({ "Status": "", "Task-Existed": null }), &id);
    }
}

/// Removes the user `planner` from all nodes.
pub fn assert_schedules_depend_on_their_author(nodes: &[&Server], directory: &Path) {
    let mut client = Nats::connect(nodes[0], "fleet");
    let mut schedules = || ask(&mut client, "$TASKAPI.schedules.ordersA", &[], "")["body"].take();
    let running = json!({ "author": "planner", "tenant": "t1", "overlap": "skip", "stopped": null });
    assert_contains(&schedules(), &json!({ "schedules": [running] }), "schedules");

    let path = directory.join("access.conf");
    let access = std::fs::read_to_string(&path).expect("the users");
    std::fs::write(&path, access.replace("planner", "successor")).expect("a writable directory");
    for node in nodes {
        node.signal("HUP");
    }
    let reason = await_some("the schedule to stop", || schedules()["schedules"][0].get("stopped").cloned());
    assert!(text(&reason).contains("planner"), "{reason}");
}

/// Each capability has the name of its pause's cause, and a task of the tenant `red` with that id.
pub fn assert_pauses_hold(server: &Server, transcript: &Path) {
    const CAUSES: [&str; 3] = ["tenant", "capability", "operator"];
    let client = &mut Nats::connect(server, "fleet");
    for cause in CAUSES {
        work(client, cause);
    }
    // This task would start after the older one if that were free.
    ask(client, "$TASKAPI.submit.tenant", &["Task-Tenant: blue"], "free");
    let job = client.message("$TASK.job.tenant");
    assert_eq!(job.payload, b"free");
    ask(client, &job.reply, &["Ringbolt-Ack: result"], "");
    replay(client, &std::fs::read_to_string(transcript).expect("recorded pauses"));
    for cause in CAUSES {
        let early = client.drain();
        assert!(early.is_empty(), "{early:?}");
        ask(client, &format!("$TASKAPI.configure.{cause}"), &["Task-Pause: 0s"], "");
        assert_eq!(client.message(&format!("$TASK.job.{cause}")).payload, b"paused");
    }
}

/// The index files that end with a table of fingerprints, and their lengths.
pub struct FingerprintTables(Vec<(PathBuf, u64)>);

impl FingerprintTables {
    /// Fails unless the store has tables for the history. Their ids would otherwise come from the pages.
    pub fn find(store: &Path) -> FingerprintTables {
        const ROW_BYTES: usize = 9;
        let (mut files, mut rows) = (Vec::new(), 0);
        let paths = std::fs::read_dir(store).expect("a store").map(|entry| entry.expect("a file").path());
        for path in paths.filter(|path| path.extension().is_some_and(|kind| kind == "index")) {
            let bytes = std::fs::read(&path).expect("an index file");
            let Some((rest, offset)) = bytes.split_last_chunk() else { continue };
            let offset = u64::from_le_bytes(*offset) as usize;
            if let Some(table) = rest.get(offset..).filter(|_| offset > 0) {
                rows += table.iter().rposition(|&byte| byte != 0).unwrap_or(0) / ROW_BYTES;
                files.push((path, bytes.len() as u64));
            }
        }
        assert!(rows > 3 * HISTORY_TASKS, "{} has fingerprints for {rows} records", store.display());
        FingerprintTables(files)
    }

    /// A start appends a new table to each file whose table it cannot use.
    pub fn assert_accepted(&self) {
        for (path, length) in &self.0 {
            assert_eq!(path.metadata().expect("an index file").len(), *length, "{}", path.display());
        }
    }
}
