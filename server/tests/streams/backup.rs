//! `streams backup` and `streams restore` with the buckets, mirrors and groups of a released store.

use super::bus::{consume, create};
use super::released_data::{assert_recorded_answers, assert_work_resumes, command_in, start, unpack};
use super::released_fleet::{MQTT_FLAGS, assert_sessions_resume, assert_tasks_resume, device_login, worker};
use super::wire::{Nats, Store, ours};
use crate::harness::http;
use crate::harness::mqtt::Mqtt;
use crate::harness::server::{Server, scratch};
use crate::replication::support::{Cluster, RINGBOLT, await_replicas};
use ringbolt_server::sim::mqtt_client::Message;
use serde_json::json;
use std::fs;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

const FLAGS: &str = "--access-file access.conf --shards 2 --streams-directory";

fn streams_command(admin: &str, directory: &Path, arguments: &str) -> Command {
    let mut command = command_in(directory);
    command.arg("streams").args(arguments.split(' ')).args(["--admin", admin]);
    command
}

#[track_caller]
pub(super) fn assert_run(server: &Server, directory: &Path, arguments: &str, code: i32, words: &str) {
    assert_outcome(&mut streams_command(&server.admin, directory, arguments), code, words);
}

#[track_caller]
fn assert_outcome(command: &mut Command, code: i32, words: &str) {
    let output = command.output().expect("the command runs");
    let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
    assert!(output.status.code() == Some(code) && text.contains(words), "{}: {text}", output.status);
}

#[test]
fn a_running_server_is_backed_up_and_restored_on_another() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    let [old, new] = ["store", "new"].map(|store| start(directory, &format!("{FLAGS} {store}")));
    assert_run(&old, directory, "backup all --stream TYPO", 1, "no matching stream");
    assert_run(&old, directory, "backup all", 0, "saving ");
    assert_run(&old, directory, "backup all", 1, "--force");
    assert_eq!(fs::metadata(directory.join("all")).expect("the backup").permissions().mode() & 0o777, 0o600);

    let mut client = Nats::connect(&old, "shop");
    assert!(client.request("$BACKUP.CALL.ORDERS_A", "\x02\x01").payload.is_empty(), "clients cannot export");
    assert_eq!(http::request(&old.admin, "POST /streams/backup", &["Ringbolt-Admin: 1"]).status, 401);

    let bytes = fs::read(directory.join("all")).expect("the backup");
    fs::write(directory.join("cut"), &bytes[..bytes.len() - 16]).expect("a writable directory");
    assert_run(&new, directory, "restore cut", 1, "truncated");
    assert_run(&new, directory, "restore all --stream ORDERS_A", 0, "/ORDERS_A: messages");
    assert_run(&new, directory, "restore all", 1, "ORDERS_A already exists");
    assert_run(&new, directory, "restore all --skip-existing", 0, "restoring ");
    assert_recorded_answers(&new, directory);
    assert_work_resumes(&mut Nats::connect(&new, "shop"), "A");
}

fn pipe_with(bytes: &[u8]) -> Stdio {
    let ((reader, mut writer), bytes) = (std::io::pipe().expect("a pipe"), bytes.to_vec());
    std::thread::spawn(move || writer.write_all(&bytes));
    reader.into()
}

#[test]
fn a_backup_goes_to_standard_output_and_is_restored_from_standard_input() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    let [old, new] = ["store", "new"].map(|store| start(directory, &format!("{FLAGS} {store}")));
    let backup = || streams_command(&old.admin, directory, "backup -");
    let restore = || streams_command(&new.admin, directory, "restore -");
    let saved = backup().output().expect("the command runs");
    assert!(saved.status.success() && !directory.join("-").exists());
    assert!(String::from_utf8_lossy(&saved.stderr).contains("/ORDERS_A: messages"));
    let closed = std::io::pipe().expect("a pipe").1;
    assert_outcome(backup().stdout(closed), 1, "Broken pipe");
    assert_outcome(backup().arg("--force"), 1, "no effect");

    let bytes = &saved.stdout;
    assert_outcome(restore().stdin(pipe_with(&bytes[..bytes.len() - 16])), 1, "truncated");
    assert_outcome(restore().stdin(pipe_with(bytes)).env("TMPDIR", "missing"), 1, "set TMPDIR");
    assert_outcome(restore().stdin(pipe_with(bytes)), 0, "restored standard input");
    assert_recorded_answers(&new, directory);

    fs::write(directory.join("all"), bytes).expect("a writable directory");
    let file = fs::File::open(directory.join("all")).expect("the backup");
    assert_outcome(restore().stdin(file).env("TMPDIR", "missing"), 1, "already exists");
}

#[test]
fn a_client_port_given_as_the_admin_address_is_named() {
    let server = Server::start(&["--shards", "1"]);
    for (address, words) in [(&server.nats, "is a NATS port"), (&server.native, "is a native port")] {
        for arguments in ["streams backup all", "dlq list", "nodes list"] {
            let mut command = command_in(server.folder.path());
            assert_outcome(command.args(arguments.split(' ')).args(["--admin", address]), 1, words);
        }
    }
}

/// The fixture is the output of `streams backup` for `store-stopped`.
#[test]
fn a_backup_in_format_1_is_restored_whole_and_survives_a_kill() {
    let directory = unpack("0.1.0/store-stopped");
    let (directory, flags) = (directory.path(), format!("{FLAGS} new"));
    fs::write(directory.join("all"), include_bytes!("../fixtures/format-1.backup")).expect("it is written");
    let mut server = start(directory, &flags);
    assert_run(&server, directory, "restore all", 0, "restored all");
    server.signal("KILL");
    server.await_exit();
    let server = start(directory, &flags);
    assert_recorded_answers(&server, directory);
    assert_work_resumes(&mut Nats::connect(&server, "shop"), "A");
}

fn has_text(file: &Path, text: &str) -> bool {
    fs::read(file).expect("the backup").windows(text.len()).any(|window| window == text.as_bytes())
}

/// With `RINGBOLT_BLESS_BACKUP=FILE`, this records the fixture of the next test.
#[test]
fn the_backup_of_an_encrypted_store_is_encrypted_and_outlasts_a_rotation() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    ["first", "second"].iter().for_each(|key| fs::write(directory.join(key), key).expect("it is written"));
    let old = start(directory, &format!("{FLAGS} store --streams-key-file first"));
    assert_run(&old, directory, "backup all", 0, "saved all");
    let piped = streams_command(&old.admin, directory, "backup -").output().expect("the command runs");
    fs::write(directory.join("piped"), piped.stdout).expect("it is written");
    for (file, text) in [("all", "message 7"), ("all", "ORDERS_A"), ("piped", "message 7")] {
        assert!(!has_text(&directory.join(file), text), "{file} shows {text:?}");
    }
    if let Ok(file) = std::env::var("RINGBOLT_BLESS_BACKUP") {
        fs::copy(directory.join("all"), file).expect("it is copied");
    }
    assert_run(&old, directory, "backup plain --unencrypted", 0, "saved plain");
    assert!(has_text(&directory.join("plain"), "message 7"));
    assert_run(&old, directory, "backup other --key-file second", 0, "saved other");
    assert_run(&old, directory, "restore piped --replace-existing", 0, "restored piped");
    drop(old);

    let keys = "--streams-key-file second --streams-previous-key-file first";
    let rotating = start(directory, &format!("{FLAGS} store {keys}"));
    assert_run(&rotating, directory, "restore all --replace-existing", 0, "restored all");
    drop(rotating);
    let rotated = start(directory, &format!("{FLAGS} store --streams-key-file second"));
    assert_run(&rotated, directory, "restore all --replace-existing", 1, "another key than the server's");
    assert_run(&rotated, directory, "restore all --replace-existing --key-file second", 1, "another key");
    assert_run(&rotated, directory, "restore plain --replace-existing --key-file first", 1, "not encrypted");
    assert_recorded_answers(&rotated, directory);
    for arguments in ["all --key-file first", "other", "plain"] {
        assert_run(&rotated, directory, &format!("restore {arguments} --replace-existing"), 0, "restored");
    }
    assert_recorded_answers(&rotated, directory);
}

#[test]
fn a_setting_that_the_asked_server_lacks_is_not_ignored() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    fs::write(directory.join("key"), "key").expect("it is written");
    let server = start(directory, &format!("{FLAGS} store"));
    assert_run(&server, directory, "backup all --streams-key-file key", 1, "the server has no key");
    assert!(!directory.join("all").exists());
    assert_run(&server, directory, "backup all --streams-key-file key --unencrypted", 0, "saved all");
    // The file is missing, so no server would be asked even without the refusal.
    let words = "streams restore missing --replace-existing --streams-directory other";
    assert_outcome(command_in(directory).args(words.split(' ')), 2, "give --admin");
}

/// The fixture is the output of `streams backup` for `store-stopped` with the key `first`.
#[test]
fn a_backup_in_format_2_is_restored_whole_with_its_key() {
    let directory = unpack("0.1.0/store-stopped");
    let directory = directory.path();
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/format-2.backup");
    fs::copy(fixture, directory.join("all")).and(fs::write(directory.join("key"), "first")).expect("writes");
    let server = start(directory, &format!("{FLAGS} new"));
    assert_run(&server, directory, "restore all", 1, "the server has no key");
    assert_run(&server, directory, "restore all --key-file key", 0, "restored all");
    assert_recorded_answers(&server, directory);
    assert_work_resumes(&mut Nats::connect(&server, "shop"), "A");
}

#[test]
fn a_backup_is_checked_without_a_server() {
    let (directory, fixtures) = (scratch(), Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures"));
    let [plain, secret] =
        ["format-1.backup", "format-2.backup"].map(|name| fs::read(fixtures.join(name)).expect("a fixture"));
    let mut flipped = plain.clone();
    flipped[plain.len() / 2] ^= 1;
    let cut = &plain[..plain.len() - 16];
    for (name, bytes) in [
        ("plain", &*plain),
        ("secret", &secret),
        ("flipped", &flipped),
        ("cut", cut),
        ("key", b"first"),
        ("other", b"second"),
    ] {
        fs::write(directory.path().join(name), bytes).expect("a writable directory");
    }
    let streams = |arguments: &str| {
        let mut command = command_in(directory.path());
        command.arg("streams").args(arguments.split(' '));
        command
    };
    for (arguments, code, words) in [
        ("check plain", 0, "plain is a complete backup; streams: "),
        ("check plain", 0, "/ORDERS_A: messages"),
        ("check flipped", 1, "damaged"),
        ("check cut", 1, "truncated"),
        ("check key", 1, "backup"),
        ("check plain --key-file key", 1, "not encrypted"),
        ("check secret", 1, "encrypted: give the key that it was written with as --key-file"),
        ("check secret --key-file other", 1, "another key"),
        ("check secret --key-file key", 0, "complete backup"),
        ("check secret --key-file other --previous-key-file key", 0, "complete backup"),
        ("repair plain", 1, "not a directory"),
        ("measure plain", 1, "not a directory"),
    ] {
        assert_outcome(&mut streams(arguments), code, words);
    }
    assert_outcome(streams("check -").stdin(pipe_with(&plain)), 0, "standard input is a complete backup");
    assert_outcome(streams("check secret").env("RINGBOLT_STREAMS_KEY", "first"), 0, "complete backup");
}

/// A placed stream with a replicated consumer and a mirror, a bucket, and a durable group with one job.
fn fill_cluster(client: &mut Nats) {
    create(client, "S", json!({ "num_replicas": 3, "placement": { "cluster": "test" } }));
    consume(client, "S", "C", json!({ "durable_name": "C", "ack_policy": "explicit", "num_replicas": 3 }));
    let mirror = json!({ "name": "M", "num_replicas": 2, "mirror": { "name": "S" } });
    let bucket = json!({
        "name": "KV_B", "subjects": ["$KV.B.>"], "num_replicas": 3, "max_msgs_per_subject": 1,
        "allow_direct": true, "allow_rollup_hdrs": true, "deny_delete": true, "discard": "new",
    });
    for (name, config) in [("M", mirror), ("KV_B", bucket)] {
        assert_eq!(client.api(&format!("STREAM.CREATE.{name}"), &config.to_string())["config"]["name"], name);
    }
    client.subscribe("jobs w;ack;durable;replicas=3");
    client.say("UNSUB jobs\r\n");
    client.drain();
    for subject in ["S.a", "$KV.B.key", "jobs"] {
        assert_eq!(client.request(subject, "kept").json()["seq"], 1, "{subject}");
    }
}

fn assert_usable(server: &Server, replicas: usize) {
    let mut client = Nats::connect(server, "");
    let list = client.api("STREAM.LIST", "");
    let streams = list["streams"].as_array().expect("streams");
    assert_eq!(streams.len(), 5, "with those of the group and of its dead letters");
    assert!(streams.iter().all(|info| info["config"]["num_replicas"] == replicas), "{list}");
    assert_eq!(client.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "1").payload, b"kept");
    assert_eq!(client.request("$JS.API.DIRECT.GET.KV_B.$KV.B.key", "").payload, b"kept");
    client.subscribe(&format!("jobs w;ack;durable;replicas={replicas}"));
    assert_eq!(client.message("jobs").payload, b"kept");
}

#[test]
fn a_backup_of_a_cluster_is_restored_on_a_single_server_and_back() {
    let (cluster, store) = (Cluster::start(3, ""), Store::in_memory());
    let (single, directory) = (store.start(ours(2), ""), store.0.path());
    let mut client = Nats::connect(cluster.node(0), "");
    fill_cluster(&mut client);
    assert_run(cluster.node(0), directory, "backup three", 0, "streams: 5");
    assert_run(&single, directory, "restore three", 0, "/S: replicas: 1 instead of 3");
    assert_run(&single, directory, "backup one", 0, "streams: 5");
    assert_usable(&single, 1);

    for name in client.api("STREAM.NAMES", "")["streams"].as_array().expect("names") {
        assert_eq!(
            client.api(&format!("STREAM.DELETE.{}", name.as_str().expect("a name")), "")["success"],
            true
        );
    }
    assert_run(cluster.node(1), directory, "restore one --replicas 3 --no-placement", 0, "streams: 5");
    await_replicas(&mut client, "S", 3);
    assert!(client.api("STREAM.INFO.S", "")["config"]["placement"].is_null());
    assert_usable(cluster.node(2), 3);
}

#[test]
fn a_restore_replaces_a_placement_that_the_cluster_cannot_meet() {
    let (cluster, store) = (Cluster::start(3, ""), Store::in_memory());
    let (single, directory) = (store.start(ours(2), ""), store.0.path());
    let config = json!({ "persist_mode": "async", "placement": { "cluster": "old", "tags": ["old"] } });
    create(&mut Nats::connect(&single, ""), "S", config);
    assert_run(&single, directory, "backup all", 0, "streams: 1");
    assert_run(cluster.node(0), directory, "restore all", 1, "--no-placement; no stream was restored");
    assert_run(cluster.node(0), directory, "restore all --replicas 2 --placement-tag !t0", 0, "streams: 1");
    let mut nodes = await_replicas(&mut Nats::connect(cluster.node(0), ""), "S", 2);
    nodes.sort_unstable();
    assert_eq!(nodes, [1, 2]);
}

#[test]
fn a_stream_that_was_scaled_below_its_consumer_is_restored() {
    let cluster = Cluster::start(3, "");
    let (mut client, directory) = (Nats::connect(cluster.node(0), ""), cluster.folder.path());
    create(&mut client, "S", json!({ "num_replicas": 3 }));
    consume(&mut client, "S", "C", json!({ "durable_name": "C", "num_replicas": 3 }));
    assert_eq!(client.api("STREAM.UPDATE.S", r#"{"name":"S"}"#)["config"]["num_replicas"], 1);
    await_replicas(&mut client, "S", 1);
    assert_run(cluster.node(0), directory, "backup all", 0, "consumers: 1");
    assert_eq!(client.api("STREAM.DELETE.S", "")["success"], true);
    assert_run(cluster.node(0), directory, "restore all", 0, "consumers: 1");
    assert_eq!(client.api("CONSUMER.INFO.S.C", "")["config"]["num_replicas"], 1);
}

fn assert_restores_beside_clients(server: &Server, mqtt_address: &str, directory: &Path, arguments: &str) {
    let mut worker = worker(server, "A");
    worker.api("STREAM.CREATE.TASKS", r#"{"name":"TASKS","subjects":["$TASK.state.>"]}"#);
    let mut devices = ["offline", "receiver"].map(|name| {
        let will = Message::new("gone", "yes", 1).retained();
        Mqtt::connect(mqtt_address, device_login(name, "A").with_will(will))
    });
    devices[0].listen("A/queue/#", 1);
    assert_run(server, directory, arguments, 0, "FLEET/$MQTT: messages");
    assert_tasks_resume(&mut worker, "A");
    for device in &mut devices {
        device.until(|own| !own.is_open);
    }
    assert_sessions_resume(mqtt_address, "A");
}

#[test]
fn a_restore_replaces_the_empty_streams_of_clients_that_have_reconnected() {
    let directory = unpack("0.3.0/backup");
    let server = start(directory.path(), &format!("{FLAGS} new {MQTT_FLAGS}"));
    assert_restores_beside_clients(&server, &server.mqtt(), directory.path(), "restore all");
}

#[test]
fn skipping_existing_streams_omits_no_jobs_and_deletes_no_sessions() {
    let directory = unpack("0.3.0/backup");
    let server = start(directory.path(), &format!("{FLAGS} new {MQTT_FLAGS}"));
    let mut worker = worker(&server, "A");
    let mut device = Mqtt::connect(&server.mqtt(), device_login("unsaved", "A"));
    device.listen("news", 1);
    device.close(true);
    assert_run(&server, directory.path(), "restore all --skip-existing", 0, "restored");
    assert_tasks_resume(&mut worker, "A");
    Mqtt::connect(&server.mqtt(), device_login("other", "A")).send(Message::new("news", "queued", 1));
    assert_eq!(Mqtt::connect(&server.mqtt(), device_login("unsaved", "A")).payloads(1), ["queued"]);
}

#[test]
fn a_restore_replaces_the_empty_streams_of_clients_on_a_cluster() {
    let configuration = r#"include access.conf
        mqtt { listen: "127.0.0.1:-1" }
        ringbolt { mqtt_session_expiry_max: "1000000h" }"#;
    let cluster = Cluster::start_in(unpack("0.3.0/backup"), RINGBOLT, 3, configuration);
    cluster.await_nodes(3);
    let arguments = "restore all --account FLEET --replicas 3";
    assert_restores_beside_clients(
        cluster.node(0),
        &cluster.mqtt_address(1),
        cluster.folder.path(),
        arguments,
    );
}

#[test]
fn a_restore_replaces_new_messages_only_on_request() {
    let directory = unpack("0.3.0/backup");
    let directory = directory.path();
    let server = start(directory, &format!("{FLAGS} new {MQTT_FLAGS}"));
    let mut device = Mqtt::connect(&server.mqtt(), device_login("offline", "A"));
    device.send(Message::new("status", "online", 1).retained());
    assert_run(&server, directory, "restore all", 1, "$MQTT already exists");
    assert_run(
        &server,
        directory,
        "restore all --replace-existing --stream $MQTT --replicas 3",
        1,
        "replicas",
    );
    device.listen("status", 1);
    assert_eq!(device.payloads(1), ["online"]);
    assert_run(&server, directory, "restore all --replace-existing", 0, "FLEET/$MQTT: messages");
    assert_sessions_resume(&server.mqtt(), "A");
}

#[test]
fn a_worker_that_joins_during_a_restore_gets_the_restored_jobs() {
    let directory = unpack("0.3.0/backup");
    let server = start(directory.path(), &format!("{FLAGS} new"));
    let unfinished = json!({
        "name": "GROUP_task-A", "subjects": ["$TASK.job.A"], "metadata": { "_ringbolt.restoring": "true" },
    });
    let created = Nats::connect(&server, "fleet").api("STREAM.CREATE.GROUP_task-A", &unfinished.to_string());
    assert_eq!(created["config"]["metadata"]["_ringbolt.restoring"], "true", "{created}");
    let mut worker = worker(&server, "A");
    worker.drain();
    assert_run(&server, directory.path(), "restore all --account FLEET", 0, "restored");
    assert_tasks_resume(&mut worker, "A");
}

#[test]
fn a_backup_names_the_closed_streams_that_it_leaves_out_and_counts_as_incomplete() {
    let folder = scratch();
    let directory = folder.path();
    let server = start(directory, "--shards 2 --streams-directory data");
    let mut client = Nats::connect(&server, "");
    create(&mut client, "OPEN", json!({}));
    let state = json!({ "messages": 0, "first_seq": 0, "last_seq": 0 });
    let staged = json!({ "step": "begin", "origin": 1, "verified": 0 });
    let request = json!({ "config": { "name": "COPY" }, "state": state, "staged": staged });
    let answer = client.api("STREAM.RESTORE.COPY", &request.to_string());
    assert!(answer["error"].is_null(), "{answer}");
    assert_run(&server, directory, "backup all", 1, "lacks $G/COPY");
    // A backup of nothing must not take the place of that one.
    assert_run(&server, directory, "backup all --force --stream COPY", 1, "migration");
    assert_outcome(command_in(directory).args(["streams", "check", "all"]), 0, "$G/OPEN: messages");
    assert_run(&server, directory, "backup open --stream OPEN", 0, "streams: 1");
}
