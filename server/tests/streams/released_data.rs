//! Stores, backups and audit logs written by released versions open with all their contents.

use super::released_customers::{
    FingerprintTables, assert_customers_resume, assert_history_is_known, assert_pauses_hold,
    assert_schedules_depend_on_their_author,
};
use super::released_fleet::{MQTT_FLAGS, West, assert_fleet_resumes};
use super::released_tasks::{assert_later_clock_applies, work};
use super::released_unfinished::{assert_erasure_is_pending, assert_unfinished_work_ends};
use super::snapshots::restore;
use super::wire::{INBOX, Nats};
use crate::harness::server::{Server, await_some, program};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

/// Stands for a recorded value that must be present, but may differ.
pub const ANY: &str = "<any>";
const FLAGS: &str = "--access-file access.conf --shards 2";

pub fn unpack(name: &str) -> TempDir {
    let archive = format!("{}/fixtures/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let directory = tempfile::tempdir().expect("a temporary directory");
    let status = Command::new("tar").args(["-xzf", &archive]).current_dir(&directory).status();
    assert!(status.expect("tar runs").success(), "{archive} unpacks");
    directory
}

pub fn command_in(directory: &Path) -> Command {
    let mut command = program();
    command.current_dir(directory);
    command
}

pub fn start(directory: &Path, flags: &str) -> Server {
    let flags: Vec<&str> = flags.split(' ').collect();
    Server::start_in(tempfile::tempdir().expect("a temporary directory"), command_in(directory), &flags)
}

fn stop(mut server: Server) {
    server.signal("TERM");
    assert!(server.await_exit().success());
}

#[track_caller]
fn assert_exit_code(directory: &Path, arguments: &str, code: i32) {
    let output = command_in(directory).args(arguments.split(' ')).output().expect("the server runs");
    assert_eq!(output.status.code(), Some(code), "{output:?}");
}

/// A consumer's pause can end between the recording and the test.
fn has_pause_ended(info: &Value) -> bool {
    let until = info["config"]["pause_until"].as_str();
    until.is_some_and(|text| text.parse::<jiff::Timestamp>().expect("a time") <= jiff::Timestamp::now())
}

/// Later versions may add fields to an object.
pub fn assert_contains(actual: &Value, recorded: &Value, path: &str) {
    match (actual, recorded) {
        (Value::Object(_), Value::Object(fields)) => {
            for (key, field) in fields {
                let field = if key == "paused" && has_pause_ended(recorded) { &Value::Null } else { field };
                assert_contains(&actual[key], field, &format!("{path}/{key}"));
            }
        }
        (Value::Array(actual), Value::Array(recorded)) if actual.len() == recorded.len() => {
            actual.iter().zip(recorded).for_each(|(actual, item)| assert_contains(actual, item, path));
        }
        _ if recorded == ANY => assert!(!actual.is_null(), "{path}"),
        _ => assert_eq!(actual, recorded, "{path}"),
    }
}

pub fn assert_recorded_answers(server: &Server, directory: &Path) {
    let answers = std::fs::read_to_string(directory.join("answers.jsonl")).expect("recorded answers");
    assert!(answers.lines().count() > 400);
    // A client that waited for its turn would miss the server's pings on a slow host.
    let mut clients = BTreeMap::new();
    for line in answers.lines() {
        let record: Value = serde_json::from_str(line).expect("JSON");
        let user = record["user"].as_str().expect("a user");
        let client = clients.entry(user.to_owned()).or_insert_with(|| Nats::connect(server, user));
        let call = record["call"].as_str().expect("a call");
        let request = if record["request"].is_null() { String::new() } else { record["request"].to_string() };
        assert_contains(&client.api(call, &request), &record["answer"], &format!("{call} {request} "));
    }
}

/// Checks the state that no API call reports: message ids, pending deliveries and mirror positions.
pub fn assert_work_resumes(client: &mut Nats, tag: &str) {
    for (id, sequence) in [("Nats-Msg-Id: id-7", 7), ("Nats-Msg-Id: new", 24)] {
        client.publish(&format!("ORDERS_{tag}.1"), INBOX, &[id], "again");
        let ack: Value = serde_json::from_slice(&client.message(INBOX).payload).expect("JSON");
        assert_eq!(ack["seq"], sequence, "{id}");
    }

    let next = format!("$JS.API.CONSUMER.MSG.NEXT.ORDERS_{tag}.packers");
    assert_eq!(client.request(&next, "1").payload, b"message 7");
    client.request(&format!("$JS.ACK.ORDERS_{tag}.packers.1.5.5.0.0"), "-NAK");
    assert_eq!(client.request(&next, "1").payload, b"message 5");

    client.request(&format!("ORIGIN_{tag}.new"), "fifth");
    for copy in ["MIRROR", "SOURCED"] {
        let call = format!("STREAM.MSG.GET.{copy}_{tag}");
        let fifth = await_some(&call, || client.api(&call, r#"{"seq":5}"#).get("message").cloned());
        assert_eq!(fifth["subject"], format!("ORIGIN_{tag}.new"));
    }

    client.subscribe(&format!("jobs.{tag} {tag};ack;durable"));
    assert_eq!(client.message(&format!("jobs.{tag}")).payload, b"waiting");
}

/// Returns the running server with its directory.
fn assert_store_opens(fixture: &str, tags: &[&str], resume: fn(&mut Nats, &str)) -> (Server, TempDir) {
    assert_store_opens_with(MQTT_FLAGS, fixture, tags, resume)
}

fn assert_store_opens_with(
    flags: &str,
    fixture: &str,
    tags: &[&str],
    resume: fn(&mut Nats, &str),
) -> (Server, TempDir) {
    let unpacked = unpack(fixture);
    let directory = unpacked.path();
    let flags = format!("--access-file access.conf --streams-directory store {flags} --shards");
    assert_exit_code(directory, "streams check store", 0);
    let server = start(directory, &format!("{flags} 2"));
    assert_recorded_answers(&server, directory);
    stop(server);

    // The second start reads the old files together with the checkpoint that this build wrote.
    let server = start(directory, &format!("{flags} 1"));
    assert_recorded_answers(&server, directory);
    for tag in tags {
        resume(&mut Nats::connect(&server, "shop"), tag);
    }
    (server, unpacked)
}

#[test]
fn store_of_a_stopped_server_opens_whole() {
    assert_store_opens("0.1.0/store-stopped", &["A"], assert_work_resumes);
}

#[test]
fn store_of_a_killed_server_opens_whole() {
    assert_store_opens("0.1.0/store-killed", &["A", "B"], assert_work_resumes);
}

#[test]
fn format_2_store_opens_whole() {
    assert_store_opens("format-2/store-killed", &["A", "B", "C"], assert_work_resumes);
}

fn assert_features_resume(client: &mut Nats, tag: &str) {
    client.publish(&format!("COUNTERS_{tag}.total"), INBOX, &["Nats-Incr: +1"], "");
    assert_eq!(client.message(INBOX).json()["val"], 10_u128.pow(30).to_string());
    let next = client.request(&format!("$JS.API.CONSUMER.MSG.NEXT.BATCHES_{tag}.reset"), "1");
    assert!(next.reply.contains(".reset.1.100.1."), "{next:?}");
    assert_eq!(client.api(&format!("CONSUMER.INFO.BATCHES_{tag}.paused"), "")["paused"], true);
}

#[test]
fn store_with_batches_counters_schedules_pauses_and_resets_opens_whole() {
    assert_store_opens("commands-1/store-killed", &["A", "B"], assert_features_resume);
}

pub fn assert_task_steps_resume(client: &mut Nats, tag: &str) {
    let name = format!("steps{tag}");
    let id = &*format!("Task-Id: {name}");
    let ask = |client: &mut Nats, verb: &str, headers: &[&str]| {
        client.publish(&format!("$TASKAPI.{verb}.{name}"), INBOX, headers, "");
        client.message(INBOX)
    };
    let waiting = json!({ "step": 3, "signals": ["early"], "waiting": { "signal": "go", "note": "Pay?" } });
    let delayed = json!({ "tenant": "blue", "waiting": { "until": "2120-01-01T00:00:00Z" } });
    let limits =
        json!({ "concurrency": 4, "tenant": { "concurrency": 3 }, "tenants": { "blue": { "tasks": 2 } } });
    for (verb, headers, expected) in [
        ("get", &[id][..], waiting),
        ("signal", &[id, "Task-Signal-Id: 1"], json!({ "signals": ["early"] })),
        ("list", &["Task-State: delayed"], json!({ "tasks": [delayed] })),
        ("schedules", &[], json!({ "schedules": [{ "name": "rare", "cron": "@every 800000h" }] })),
        ("configure", &["Task-Pause: 0s"], limits),
        ("signal", &[id, "Task-Signal: go"], json!({ "waiting": null })),
    ] {
        assert_contains(&ask(client, verb, headers).json(), &expected, verb);
    }
    let output = ask(client, "output", &[id]);
    assert!(output.headers.contains("Task-Lengths: 3,3") && output.payload == b"onetwo", "{output:?}");
    work(client, &name);
    let job = client.message(&format!("$TASK.job.{name}"));
    let run = job.headers.lines().find(|line| line.starts_with("Task-Run:")).expect("a run");
    assert_eq!(ask(client, "resume", &[id, run]).json()["state"], BASE64_STANDARD.encode("state"));
    assert_eq!(
        ask(client, "children", &[id, run]).json()["tasks"][0]["result"],
        BASE64_STANDARD.encode("found")
    );
}

#[test]
fn store_with_named_rows_and_task_commands_opens_whole() {
    assert_store_opens("tasks-1/store-killed", &["A", "B"], |client, tag| {
        client.publish("$TASKAPI.wait", INBOX, &[&format!("Task-Id: {tag}7")], "");
        assert_eq!(client.message(INBOX).payload, b"7");
        work(client, tag);
        assert_eq!(client.message(&format!("$TASK.job.{tag}")).payload, b"retried");
        assert_task_steps_resume(client, tag);
    });
}

#[test]
fn store_of_a_killed_0_2_0_server_opens_whole() {
    assert_store_opens("0.2.0/store-killed", &["A", "B"], |client, tag| {
        assert_work_resumes(client, tag);
        assert_features_resume(client, tag);
    });
}

#[test]
fn store_of_a_killed_0_3_0_server_opens_whole() {
    let opened = assert_store_opens("0.3.0/store-killed", &["A", "B"], |client, tag| {
        assert_work_resumes(client, tag);
        assert_features_resume(client, tag);
    });
    let (server, _) = &opened;
    for tag in ["A", "B"] {
        assert_fleet_resumes(server, &server.mqtt(), tag);
    }
}

#[test]
fn store_of_a_killed_0_4_0_server_opens_whole() {
    let (west, tags) = (West::start(), ["A", "B"]);
    let opened = assert_store_opens_with(&west.peer_flags(), "0.4.0/store-killed", &tags, |client, tag| {
        assert_work_resumes(client, tag);
        assert_features_resume(client, tag);
    });
    let (server, directory) = &opened;
    west.assert_peer_resumes(server, &server.mqtt(), directory.path(), &tags);
}

#[test]
fn store_of_a_killed_0_5_0_server_opens_whole() {
    assert_store_with_customers_opens("0.5.0/store-killed");
}

#[test]
fn store_of_a_killed_0_6_0_server_opens_whole() {
    assert_store_with_customers_opens("0.6.0/store-killed");
}

fn assert_store_with_customers_opens(fixture: &str) {
    let (west, tags) = (West::start(), ["A", "B"]);
    let opened = assert_store_opens_with(&west.peer_flags(), fixture, &tags, |client, tag| {
        assert_work_resumes(client, tag);
        assert_features_resume(client, tag);
    });
    let (server, directory) = &opened;
    west.assert_peer_resumes(server, &server.mqtt(), directory.path(), &tags);
    assert_customers_resume(server, &tags);
    assert_schedules_depend_on_their_author(&[server], directory.path());
}

/// This is the first start. At a later one, a checkpoint of this build may have replaced the tables.
#[test]
fn ids_in_released_fingerprints_are_known() {
    for directory in ["0.5.0/store-killed", "0.6.0/store-killed"].map(unpack) {
        let tables = FingerprintTables::find(&directory.path().join("store"));
        let server = start_on_store(directory.path(), FLAGS);
        tables.assert_accepted();
        assert_history_is_known(&mut Nats::connect(&server, "fleet"), "A");
    }
}

#[test]
fn pauses_in_a_store_hold() {
    for directory in ["0.5.0/pauses", "0.6.0/pauses"].map(unpack) {
        let server = start_on_store(directory.path(), FLAGS);
        assert_pauses_hold(&server, &directory.path().join("standalone.jsonl"));
    }
}

#[test]
fn unfinished_work_in_a_store_of_0_6_0_ends() {
    let (directory, leaf) = (unpack("0.6.0/unfinished"), crate::mqtt::free_address().to_string());
    let store = directory.path().join("store");
    assert_erasure_is_pending(&store);
    let server = start_on_store(directory.path(), &format!("{FLAGS} --leaf {leaf}"));
    assert_unfinished_work_ends(&server, &leaf, &store);
}

#[test]
fn backup_of_0_2_0_is_restored_whole() {
    assert_backup_is_restored(unpack("0.2.0/backup").path(), MQTT_FLAGS);
}

#[test]
fn backup_of_0_3_0_is_restored_whole() {
    let directory = unpack("0.3.0/backup");
    let server = assert_backup_is_restored(directory.path(), MQTT_FLAGS);
    assert_fleet_resumes(&server, &server.mqtt(), "A");
}

#[test]
fn backup_of_0_4_0_is_restored_whole() {
    let (west, directory) = (West::start(), unpack("0.4.0/backup"));
    let server = assert_backup_is_restored(directory.path(), &west.peer_flags());
    west.assert_peer_resumes(&server, &server.mqtt(), directory.path(), &["A"]);
}

#[test]
fn backup_of_0_5_0_is_restored_whole() {
    assert_backup_with_customers_is_restored("0.5.0/backup");
}

#[test]
fn backup_of_0_6_0_is_restored_whole() {
    assert_backup_with_customers_is_restored("0.6.0/backup");
}

fn assert_backup_with_customers_is_restored(fixture: &str) {
    let (west, directory) = (West::start(), unpack(fixture));
    let server = assert_backup_is_restored(directory.path(), &west.peer_flags());
    west.assert_peer_resumes(&server, &server.mqtt(), directory.path(), &["A"]);
    assert_customers_resume(&server, &["A"]);
    assert_schedules_depend_on_their_author(&[&server], directory.path());
}

#[test]
fn backups_keep_the_later_of_two_disputed_clocks() {
    for fixture in ["0.4.0/disputed-clocks", "0.5.0/disputed-clocks", "0.6.0/disputed-clocks"] {
        assert_later_clock_applies(&start_from_backup(unpack(fixture).path(), FLAGS));
    }
}

#[test]
fn pauses_in_a_backup_hold() {
    for directory in ["0.5.0/pauses", "0.6.0/pauses"].map(unpack) {
        let server = start_from_backup(directory.path(), FLAGS);
        assert_pauses_hold(&server, &directory.path().join("standalone.jsonl"));
    }
}

#[test]
fn unfinished_work_in_a_backup_of_0_6_0_ends() {
    let (directory, leaf) = (unpack("0.6.0/unfinished"), crate::mqtt::free_address().to_string());
    assert_erasure_is_pending(&directory.path().join("all"));
    let server = start_from_backup(directory.path(), &format!("{FLAGS} --leaf {leaf}"));
    assert_unfinished_work_ends(&server, &leaf, &directory.path().join("restored"));
}

fn start_on_store(directory: &Path, flags: &str) -> Server {
    start(directory, &format!("{flags} --streams-directory store"))
}

fn start_from_backup(directory: &Path, flags: &str) -> Server {
    let server = start(directory, &format!("{flags} --streams-directory restored"));
    assert_exit_code(directory, &format!("streams restore all --admin {}", server.admin), 0);
    server
}

fn assert_backup_is_restored(directory: &Path, flags: &str) -> Server {
    let flags = format!("--access-file access.conf --streams-directory store {flags} --shards 2");
    let server = start(directory, &flags);
    assert_exit_code(directory, &format!("streams restore all --admin {}", server.admin), 0);
    assert_recorded_answers(&server, directory);
    let mut client = Nats::connect(&server, "shop");
    assert_work_resumes(&mut client, "A");
    assert_features_resume(&mut client, "A");
    server
}

#[test]
fn snapshot_is_restored_with_its_messages_and_consumers() {
    assert_snapshot_is_restored("0.2.0/backup");
    assert_snapshot_is_restored("0.3.0/backup");
    assert_snapshot_is_restored("0.4.0/backup");
    assert_snapshot_is_restored("0.5.0/backup");
    assert_snapshot_is_restored("0.6.0/backup");
}

fn assert_snapshot_is_restored(fixture: &str) {
    let directory = unpack(fixture);
    let read = |name| std::fs::read(directory.path().join(name)).expect(name);
    let server = start_on_store(directory.path(), FLAGS);
    let mut client = Nats::connect(&server, "shop");
    let request = serde_json::from_slice(&read("snapshot.json")).expect("JSON");
    assert_eq!(restore(&mut client, &(request, read("snapshot.s2")))["state"]["messages"], 21);

    let mut compared = 0;
    for record in serde_json::Deserializer::from_slice(&read("answers.jsonl")).into_iter::<Value>() {
        let mut record = record.expect("JSON");
        // A restored consumer has the time of the restore.
        record["answer"].as_object_mut().expect("an object").remove("created");
        let call = record["call"].as_str().expect("a call");
        let is_content = call == "STREAM.MSG.GET.ORDERS_A" || call.starts_with("CONSUMER.INFO.ORDERS_A.");
        if record["user"] == "shop" && is_content {
            let request =
                if record["request"].is_null() { String::new() } else { record["request"].to_string() };
            assert_contains(&client.api(call, &request), &record["answer"], call);
            compared += 1;
        }
    }
    assert_eq!(compared, 24);
}

#[test]
fn audit_log_verifies_and_can_be_continued() {
    assert_audit_log_continues("0.1.0/audit");
    assert_audit_log_continues("0.2.0/audit");
    assert_audit_log_continues("0.3.0/audit");
    assert_audit_log_continues("0.4.0/audit");
    assert_audit_log_continues("0.5.0/audit");
    assert_audit_log_continues("0.6.0/audit");
}

fn assert_audit_log_continues(fixture: &str) {
    let directory = unpack(fixture);
    let (directory, verify) = (directory.path(), "audit verify --key first.key audit.log");
    let log = directory.join("audit.log");
    let recorded = std::fs::read_to_string(&log).expect("the log");
    assert_exit_code(directory, verify, 0);

    stop(start(directory, "--audit-file audit.log --audit-key-file audit.key"));
    let continued = std::fs::read_to_string(&log).expect("the log");
    assert!(continued.starts_with(&recorded) && continued.len() > recorded.len());
    assert_exit_code(directory, verify, 0);

    std::fs::write(&log, continued.replacen("shop", "shoe", 1)).expect("a writable log");
    assert_exit_code(directory, verify, 1);
}
