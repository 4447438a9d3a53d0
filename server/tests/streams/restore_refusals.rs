//! The restores that are refused before they change anything.

use super::backup::assert_run;
use super::bus::create;
use super::released_data::start;
use super::wire::{Nats, Store, ours};
use crate::harness::server::{Server, await_some, scratch};
use crate::replication::support::Cluster;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const USER: &str = "accounts { A { jetstream: LIMITS, users: [{ user: a, password: a }] } }";

fn fill(client: &mut Nats, stream: &str, kilobytes: usize) {
    for _ in 0..kilobytes / 10 {
        let answer = client.request(&format!("{stream}.a"), &"x".repeat(10_000)).json();
        assert_eq!(answer["error"], Value::Null);
    }
}

/// Saves a stream `S` with this configuration and size to the file `all`.
fn save(config: Value, kilobytes: usize) -> Store {
    let store = Store::in_memory();
    let server = store.start(ours(2), &USER.replace("LIMITS", "enabled"));
    let mut client = Nats::connect(&server, "a");
    create(&mut client, "S", config);
    fill(&mut client, "S", kilobytes);
    assert_run(&server, store.0.path(), "backup all", 0, "streams: 1");
    store
}

fn messages(client: &mut Nats) -> Value {
    client.api("STREAM.INFO.S", "")["state"]["messages"].take()
}

#[test]
fn a_backup_beyond_a_limit_replaces_nothing_and_one_within_it_counts_the_freed_bytes() {
    let of_account = |limits| USER.replace("LIMITS", limits);
    let of_server = |limits| format!("jetstream {limits}\n{}", of_account("enabled"));
    for (storage, configuration, words) in [
        ("file", of_account("{ max_file: 1000000 }"), "max_storage of account \"A\" leaves"),
        ("memory", of_account("{ max_mem: 1000000 }"), "max_memory of account \"A\" leaves"),
        ("file", of_server("{ max_file_store: 1000000 }"), "max_file_store of server \"one\" leaves"),
        ("memory", of_server("{ max_memory_store: 1000000 }"), "max_memory_store of server \"one\" leaves"),
    ] {
        let (config, store) = (json!({ "storage": storage }), Store::in_memory());
        let (saved, server) = (save(config.clone(), 800), store.start(ours(2), &configuration));
        let mut client = Nats::connect(&server, "a");
        for (stream, kilobytes) in [("S", 600), ("OTHER", 300)] {
            create(&mut client, stream, config.clone());
            fill(&mut client, stream, kilobytes);
        }
        assert_run(&server, saved.0.path(), "restore all --replace-existing", 1, words);
        assert_eq!(messages(&mut client), 60, "{words}");
        client.api("STREAM.DELETE.OTHER", "");
        assert_run(&server, saved.0.path(), "restore all --replace-existing", 0, "messages: 80");
    }
}

#[test]
fn a_backup_that_reserves_too_much_replaces_nothing() {
    let (saved, store) = (save(json!({ "max_bytes": 2_000_000 }), 10), Store::in_memory());
    let server = store.start(ours(2), &USER.replace("LIMITS", "{ max_file: 1000000 }"));
    let mut client = Nats::connect(&server, "a");
    create(&mut client, "S", json!({}));
    fill(&mut client, "S", 20);
    assert_run(&server, saved.0.path(), "restore all --replace-existing", 1, "reserves 2000000 bytes");
    assert_eq!(messages(&mut client), 2);
}

#[test]
fn a_cluster_counts_each_replica_against_the_limits() {
    let saved = save(json!({}), 800);
    for (limits, extra, words) in [
        ("{ max_file: 2000000 }", "", "max_storage of account"),
        ("enabled", "ringbolt { streams_file_bytes_max: 700000 }", "max_file_store of server"),
    ] {
        let cluster = Cluster::start(3, &format!("{}\n{extra}", USER.replace("LIMITS", limits)));
        let mut client = Nats::connect(cluster.node(0), "a");
        create(&mut client, "S", json!({ "num_replicas": 3 }));
        fill(&mut client, "S", 100);
        assert_run(cluster.node(0), saved.0.path(), "restore all --replace-existing --replicas 3", 1, words);
        assert_eq!(messages(&mut client), 10);
    }
}

#[test]
fn a_stream_counts_on_each_node_that_may_get_it_and_frees_bytes_only_where_it_is() {
    let (large, reserving) = (save(json!({}), 800), save(json!({ "max_bytes": 2_000_000 }), 10));
    let limit = "ringbolt { streams_file_bytes_max: 1000000 }";
    let cluster = Cluster::start(3, &format!("{}\n{limit}", USER.replace("LIMITS", "enabled")));
    let mut client = Nats::connect(cluster.node(0), "a");
    for (stream, tag) in [("S", "t0"), ("OTHER", "t2")] {
        create(&mut client, stream, json!({ "placement": { "tags": [tag] } }));
        fill(&mut client, stream, 600);
    }
    let restore = |saved: &Store, flags: &str, code, words| {
        assert_run(
            cluster.node(0),
            saved.0.path(),
            &format!("restore all --replace-existing{flags}"),
            code,
            words,
        );
    };
    restore(&large, "", 1, "max_file_store of server \"n2\" leaves");
    restore(&reserving, "", 1, "reserves 2000000 bytes");
    assert_eq!(messages(&mut client), 60);
    restore(&large, " --placement-tag t0", 0, "messages: 80");
}

#[test]
fn a_node_that_cannot_be_asked_for_its_room_stops_a_replacement() {
    let saved = save(json!({}), 10);
    let cluster = Cluster::start(3, &USER.replace("LIMITS", "{ max_streams: 1 }"));
    let mut client = Nats::connect(cluster.node(0), "a");
    create(&mut client, "S", json!({}));
    assert_run(cluster.node(0), saved.0.path(), "restore all --replace-existing", 1, "by hand");
    client.api("STREAM.DELETE.S", "");
    assert_run(cluster.node(0), saved.0.path(), "restore all --replace-existing", 0, "messages: 1");
}

fn task_request(client: &mut Nats, verb: &str, headers: &[&str]) -> Value {
    client.subscribe("answers");
    await_some(verb, || {
        client.publish(&format!("$TASKAPI.{verb}.pay"), "answers", headers, "");
        let answer = client.message("answers");
        let status = serde_json::from_slice(&answer.payload).unwrap_or_default();
        (!answer.headers.starts_with("NATS/1.0 ")).then_some(status)
    })
}

/// Changes a byte of this text wherever a segment below the directory has it.
fn damage(directory: &Path, text: &[u8]) -> usize {
    let mut count = 0;
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            count += damage(&path, text);
        } else if path.file_name().is_some_and(|name| name.to_string_lossy().contains("seg")) {
            let mut bytes = fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(text.len()).position(|window| window == text) {
                bytes[at] ^= 1;
                fs::write(&path, bytes).unwrap();
                count += 1;
            }
        }
    }
    count
}

#[test]
fn tasks_that_may_have_lost_their_end_or_their_delay_are_restored_only_on_request() {
    // A server that starts fails a task without its `step`, so the record before that one stands in for it.
    for (header, doubtful) in [("Task-Canceled", ": \"stopped\";"), ("Only-In-Input", ": \"delayed\";")] {
        let folder = scratch();
        let directory = folder.path();
        let serve =
            |store: &str| -> Server { start(directory, &format!("--shards 1 --streams-directory {store}")) };
        let mut old = serve("old");
        let mut client = Nats::connect(&old, "");
        task_request(&mut client, "submit", &["Task-Id: stopped"]);
        task_request(&mut client, "cancel", &["Task-Id: stopped"]);
        task_request(&mut client, "submit", &["Task-Id: filler"]);
        task_request(&mut client, "cancel", &["Task-Id: filler"]);
        task_request(&mut client, "submit", &["Task-Id: delayed", "Task-Delay: 1h", "Only-In-Input: x"]);
        task_request(&mut client, "submit", &["Task-Id: later"]);
        old.signal("TERM");
        old.await_exit();
        assert_eq!(damage(&directory.join("old"), header.as_bytes()), 1);
        let [old, new] = ["old", "new"].map(serve);
        assert_run(&old, directory, "backup all", 1, "unreadable or lost messages");
        assert_run(&new, directory, "restore all", 1, doubtful);
        let mut client = Nats::connect(&new, "");
        assert_eq!(client.api("STREAM.NAMES", "")["total"], 0);
        assert_run(&new, directory, "restore all --allow-damaged-tasks", 0, "this task may run again");
        assert_eq!(task_request(&mut client, "get", &["Task-Id: later"])["state"], "submitted");
    }
}
