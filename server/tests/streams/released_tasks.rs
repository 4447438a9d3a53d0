//! Repeats the requests that `fixtures/record_tasks.py` has recorded, and continues the tasks that it left.

use super::released_data::{ANY, assert_contains, assert_task_steps_resume, start};
use crate::harness::nats::{INBOX, Message, Nats};
use crate::harness::server::{Server, await_some, scratch};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::path::Path;

/// A message in the form of a recorded answer.
fn describe(message: &Message) -> Value {
    let mut lines = message.headers.lines();
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).unwrap_or_default();
    let headers: Value = lines.filter_map(|line| line.split_once(": ")).chain([("Status", status)]).collect();
    let text = String::from_utf8_lossy(&message.payload);
    let body = if text.starts_with('{') { message.json() } else { text.into() };
    json!({ "headers": headers, "body": body })
}

/// Repeats the request while the server asks for that, and continues a deletion to its end.
pub fn ask(client: &mut Nats, subject: &str, headers: &[&str], payload: &str) -> Value {
    let mut answer = ask_leader(client, subject, headers, payload);
    while let Some(deleted) = answer["body"]["deleted"].as_u64()
        && let Some(cursor) = answer["body"]["cursor"].as_str()
    {
        let cursor = format!("Task-Cursor: {cursor}");
        answer = ask_leader(client, subject, &[headers, &[&cursor]].concat(), payload);
        answer["body"]["deleted"] = (deleted + answer["body"]["deleted"].as_u64().expect("a count")).into();
    }
    answer
}

fn ask_leader(client: &mut Nats, subject: &str, headers: &[&str], payload: &str) -> Value {
    await_some(subject, || {
        client.publish(subject, INBOX, headers, payload);
        let answer = describe(&client.message(INBOX));
        (!matches!(answer["headers"]["Status"].as_str(), Some("409" | "429" | "503"))).then_some(answer)
    })
}

pub fn work(client: &mut Nats, capability: &str) {
    client.subscribe(&format!("$TASK.job.{capability} task-{capability};ack;durable;task;slots=1"));
}

pub fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

/// A request without a subject answers the latest job. A header without a value names that job's run, or the
/// latest question that `wait` has found.
pub fn replay(client: &mut Nats, transcript: &str) {
    assert!(!transcript.is_empty());
    let (mut job, mut job_reply, mut question) = (Value::Null, String::new(), Value::Null);
    for (line, number) in transcript.lines().zip(1..) {
        let record: Value = serde_json::from_str(line).expect("JSON");
        if let Some(words) = record["subscribe"].as_str() {
            client.subscribe(words);
            continue;
        }
        let answer = if let Some(subject) = record["job"].as_str() {
            let message = client.message(subject);
            (job, job_reply) = (describe(&message), message.reply);
            job.clone()
        } else {
            let header = |(name, value): (&String, &Value)| {
                let latest = if name == "Task-Question" { &question } else { &job["headers"]["Task-Run"] };
                format!("{name}: {}", text(if value == ANY { latest } else { value }))
            };
            let headers: Vec<_> =
                record["headers"].as_object().expect("headers").iter().map(header).collect();
            let headers: Vec<_> = headers.iter().map(String::as_str).collect();
            ask(client, record["subject"].as_str().unwrap_or(&job_reply), &headers, text(&record["payload"]))
        };
        assert_contains(&answer, &record["answer"], &format!("line {number}: {answer} "));
        if let Some(token) = answer["headers"].get("Task-Question") {
            question = token.clone();
        }
    }
}

#[test]
fn task_requests_get_the_released_answers() {
    let directory = scratch();
    // The answers name the author of a schedule.
    let access = "accounts { LAB { jetstream: enabled, users: [{ user: lab, password: lab }] } }";
    std::fs::write(directory.path().join("access.conf"), access).expect("a writable directory");
    let server = start(directory.path(), "--access-file access.conf --streams-directory store --shards 2");
    replay(&mut Nats::connect(&server, "lab"), include_str!("../fixtures/0.6.0/task_api.jsonl"));
}

pub fn assert_long_tasks_resume(server: &Server, directory: &Path, tags: &[&str]) {
    let statuses = std::fs::read_to_string(directory.join("tasks.jsonl")).expect("recorded statuses");
    let mut client = Nats::connect(server, "fleet");
    replay(&mut client, &statuses);
    for tag in tags {
        assert_task_steps_resume(&mut client, tag);
        let name = format!("waits{tag}");
        work(&mut client, &name);
        assert_next_job_completes(&mut client, &name, "child", "half");
        assert_eq!(assert_next_job_completes(&mut client, &name, "parent", "spawned")["woken"], "children");
    }
}

/// Returns the answer to `resume`.
pub fn assert_next_job_completes(worker: &mut Nats, capability: &str, input: &str, state: &str) -> Value {
    let message = worker.message(&format!("$TASK.job.{capability}"));
    let job = describe(&message);
    assert_eq!(job["body"], input);
    let [id, run] = ["Task-Id", "Task-Run"].map(|name| format!("{name}: {}", text(&job["headers"][name])));
    let resumed = ask(worker, &format!("$TASKAPI.resume.{capability}"), &[&id, &run], "")["body"].take();
    assert_eq!(resumed["state"], BASE64_STANDARD.encode(state));
    ask(worker, &message.reply, &["Ringbolt-Ack: result"], "resumed");
    assert_eq!(ask(worker, &format!("$TASKAPI.wait.{capability}"), &[&id], "")["body"], "resumed");
    resumed
}

/// The task began a wait of 49 years while one of two clocks was 50 years behind. By that clock it is due.
pub fn assert_later_clock_applies(server: &Server) {
    let mut client = Nats::connect(server, "fleet");
    let id = "Task-Id: sleeper";
    await_some("the wait by the later clock", || {
        let status = ask(&mut client, "$TASKAPI.get.clocks", &[id], "");
        let until = status["body"]["waiting"]["until"].as_str().expect("the task still waits");
        until.starts_with("2075-").then_some(())
    });
    ask(&mut client, "$TASKAPI.signal.clocks", &[id, "Task-Signal: go"], "");
    work(&mut client, "clocks");
    assert_eq!(assert_next_job_completes(&mut client, "clocks", "input", "asleep")["woken"], "signal");
}
