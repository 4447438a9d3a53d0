//! Snapshots pass between ringbolt and nats-server in both directions.

use super::wire::{INBOX, Nats, Store, ours, theirs};
use crate::harness::server::await_some;
use ringbolt_needs::needs;
use serde_json::{Value, json};

const FIXTURES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/nats-snapshots");

#[track_caller]
fn must(client: &mut Nats, call: &str, request: Value) -> Value {
    let answer = client.api(call, &request.to_string());
    assert!(answer["error"].is_null(), "{call}: {answer}");
    answer
}

/// Creates the stream `T` with every kind of gap, and consumers with pending and repeated deliveries.
pub fn populate(client: &mut Nats) {
    let config = json!({ "name": "T", "subjects": ["t.*"], "max_msgs_per_subject": 5, "compression": "s2" });
    must(client, "STREAM.CREATE.T", config);
    for number in 1..=40_u8 {
        let (header, payload) = (
            format!("Colour: green {number}"),
            Vec::from_iter((1..number).map(|own| own.wrapping_mul(number))),
        );
        let subject = format!("t.{}", if number % 2 == 0 { 0 } else { number });
        client.publish_bytes(&subject, INBOX, &[header.as_str()][..usize::from(number % 3 == 0)], &payload);
        assert_eq!(client.message(INBOX).json()["seq"], number);
    }
    for sequence in [1, 21, 23, 40] {
        must(client, "STREAM.MSG.DELETE.T", json!({ "seq": sequence, "no_erase": sequence != 21 }));
    }
    for (name, filter) in [("C", ""), (&"long".repeat(40), "t.0")] {
        let config = json!({
            "durable_name": name, "ack_policy": "explicit", "filter_subject": filter, "ack_wait": 1_u64 << 59,
        });
        must(client, &format!("CONSUMER.CREATE.T.{name}"), json!({ "stream_name": "T", "config": config }));
    }
    for ack in ["+ACK", "+WPI", "+ACK", "-NAK", "+WPI"] {
        let delivery = client.request("$JS.API.CONSUMER.MSG.NEXT.T.C", "1");
        client.request(&delivery.reply, ack);
    }
}

pub fn describe(client: &mut Nats) -> Value {
    let pick = |info: &Value, paths: &str| -> Value {
        paths.split(' ').map(|path| (path, json!(info.pointer(path)))).collect()
    };
    let stream = "/state/messages /state/bytes /state/first_seq /state/last_seq /config/max_msgs_per_subject";
    let consumer = "/name /config/filter_subject /num_pending /num_ack_pending /num_redelivered \
                    /delivered/consumer_seq /ack_floor/consumer_seq";
    let mut all = vec![pick(&client.api("STREAM.INFO.T", ""), stream)];
    all.extend(
        ["C", &"long".repeat(40)]
            .map(|name| pick(&client.api(&format!("CONSUMER.INFO.T.{name}"), ""), consumer)),
    );
    all.extend(
        (1..=40)
            .map(|seq| client.api("STREAM.MSG.GET.T", &json!({ "seq": seq }).to_string())["message"].take()),
    );
    all.into()
}

/// Returns the request that restores it, and its data.
pub fn snapshot(client: &mut Nats, name: &str) -> (Value, Vec<u8>) {
    let (subject, mut data) = (format!("chunks.{name}"), Vec::new());
    client.subscribe(&subject);
    let answer =
        must(client, &format!("STREAM.SNAPSHOT.{name}"), json!({ "deliver_subject": subject, "jsck": true }));
    loop {
        let chunk = client.message(&subject);
        if chunk.payload.is_empty() {
            assert!(chunk.headers.is_empty() || chunk.headers.contains("204"), "{chunk:?}");
            return (json!({ "config": answer["config"], "state": answer["state"] }), data);
        }
        data.extend(chunk.payload);
        if !chunk.reply.is_empty() {
            client.publish(&chunk.reply, "", &[], "");
        }
    }
}

pub fn restore(client: &mut Nats, (request, data): &(Value, Vec<u8>)) -> Value {
    let name = request["config"]["name"].as_str().expect("a name");
    let answer = must(client, &format!("STREAM.RESTORE.{name}"), request.clone());
    let subject = answer["deliver_subject"].as_str().expect("a subject");
    for chunk in data.chunks(64 << 10) {
        client.publish_bytes(subject, INBOX, &[], chunk);
        assert_eq!(client.message(INBOX).payload, b"");
    }
    let answer = client.request(subject, "").json();
    assert_eq!(answer["type"], "io.nats.jetstream.api.v1.stream_create_response");
    answer
}

fn await_messages(client: &mut Nats, name: &str, count: u64) {
    await_some(name, || {
        (client.api(&format!("STREAM.INFO.{name}"), "")["state"]["messages"] == count).then_some(())
    });
}

#[test]
fn a_child_whose_id_is_taken_keeps_its_other_id_through_a_snapshot() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let client = &mut Nats::connect(&server, "");
    let submit = |client: &mut Nats, capability: &str, headers: &[&str]| {
        await_some("a submission", || {
            client.publish(&format!("$TASKAPI.submit.{capability}"), INBOX, headers, "");
            let answer = client.message(INBOX).headers;
            answer.lines().find_map(|line| line.strip_prefix("Task-Id: ")).map(str::to_owned)
        })
    };
    let child = ["Task-Id: child", "Task-Parent: parent", "Task-Parent-Capability: work"];
    submit(client, "work", &["Task-Id: parent"]);
    submit(client, "other", &child[..1]);
    let id = submit(client, "work", &child);
    assert_ne!(id, "child");
    let saved = snapshot(client, "TASKS");
    must(client, "STREAM.DELETE.TASKS", json!({}));
    restore(client, &saved);
    assert_eq!(submit(client, "work", &child), id);
}

/// With `RINGBOLT_BLESS_SNAPSHOT=2.10`, this records that fixture from `RINGBOLT_NATS_SERVER`.
#[needs(nats_server)]
#[test]
fn a_stream_moves_from_nats_server_and_back() {
    let command = theirs();
    let stores = [Store::in_memory(), Store::in_memory()];
    let servers = [stores[0].start(command, ""), stores[1].start(ours(2), "")];
    let [mut nats, mut ringbolt] = servers.each_ref().map(|server| Nats::connect(server, ""));
    populate(&mut nats);
    let (expected, saved) = (describe(&mut nats), snapshot(&mut nats, "T"));
    if let Ok(version) = std::env::var("RINGBOLT_BLESS_SNAPSHOT") {
        std::fs::write(format!("{FIXTURES}/{version}.json"), json!([saved.0, expected]).to_string())
            .expect("writes");
        return std::fs::write(format!("{FIXTURES}/{version}.s2"), saved.1).expect("writes");
    }
    ringbolt.subscribe("$JS.EVENT.ADVISORY.STREAM.>");
    assert_eq!(restore(&mut ringbolt, &saved)["config"], nats.api("STREAM.INFO.T", "")["config"]);
    assert_eq!(describe(&mut ringbolt), expected);
    for (call, request) in [
        ("STREAM.SNAPSHOT.T", ""),
        ("STREAM.SNAPSHOT.T", r#"{"deliver_subject":"a..b"}"#),
        ("STREAM.SNAPSHOT.T", r#"{"colour":1}"#),
        ("STREAM.SNAPSHOT.X", r#"{"deliver_subject":"a"}"#),
        ("STREAM.RESTORE.X", ""),
        ("STREAM.RESTORE.T", r#"{"config":{"name":"T"}}"#),
        ("STREAM.RESTORE.X", r#"{"config":{"name":"Y"}}"#),
        ("STREAM.RESTORE.X", r#"{"config":{"name":"X","max_age":-1}}"#),
    ] {
        assert_eq!(
            ringbolt.api(call, request)["error"],
            nats.api(call, request)["error"],
            "{call} {request}"
        );
    }
    must(&mut nats, "STREAM.DELETE.T", json!({}));
    assert_eq!(restore(&mut nats, &snapshot(&mut ringbolt, "T"))["error"], Value::Null);
    assert_eq!(describe(&mut nats), expected);
    let events = ["CREATED", "RESTORE_COMPLETE", "RESTORE_CREATE", "SNAPSHOT_COMPLETE", "SNAPSHOT_CREATE"];
    let mut heard = events.map(|_| ringbolt.message("$JS.EVENT.ADVISORY.STREAM.>").subject);
    heard.sort();
    assert_eq!(heard, events.map(|event| format!("$JS.EVENT.ADVISORY.STREAM.{event}.T")));
}

#[needs(nats_server)]
#[test]
fn mirrors_and_sources_of_nats_server_continue_after_a_restore() {
    let command = theirs();
    let stores = [Store::in_memory(), Store::in_memory()];
    let servers = [stores[0].start(command, ""), stores[1].start(ours(1), "")];
    let [mut nats, mut ringbolt] = servers.each_ref().map(|server| Nats::connect(server, ""));
    must(&mut nats, "STREAM.CREATE.O", json!({ "name": "O" }));
    (0..3).for_each(|_| drop(nats.request("O", "old")));
    must(&mut nats, "STREAM.CREATE.M", json!({ "name": "M", "mirror": { "name": "O" } }));
    must(
        &mut nats,
        "STREAM.CREATE.A",
        json!({ "name": "A", "sources": [{ "name": "O", "filter_subject": "O" }] }),
    );
    for name in ["O", "M", "A"] {
        await_messages(&mut nats, name, 3);
        assert_eq!(restore(&mut ringbolt, &snapshot(&mut nats, name))["error"], Value::Null);
    }
    ringbolt.request("O", "new");
    for name in ["M", "A"] {
        await_messages(&mut ringbolt, name, 4);
        assert_eq!(
            ringbolt.api(&format!("STREAM.MSG.GET.{name}"), r#"{"seq":4}"#)["message"]["data"],
            "bmV3"
        );
    }
}

#[test]
fn recorded_snapshots_of_nats_server_are_restored_and_truncated_ones_are_not() {
    let store = Store::in_memory();
    let server = store.start(ours(2), "");
    let mut client = Nats::connect(&server, "");
    for version in ["2.10", "2.11", "2.12", "2.14", "2.15"] {
        let [text, data] = ["json", "s2"]
            .map(|kind| std::fs::read(format!("{FIXTURES}/{version}.{kind}")).expect("a fixture"));
        let [request, expected]: [Value; 2] = serde_json::from_slice(&text).expect("JSON");
        let refusal = restore(&mut client, &(request.clone(), data[..data.len() - 1].to_vec()));
        assert_eq!(refusal["error"]["description"], "restore failed: the snapshot is truncated");
        assert_eq!(restore(&mut client, &(request, data))["error"], Value::Null, "{version}");
        assert_eq!(describe(&mut client), expected, "{version}");
        must(&mut client, "STREAM.DELETE.T", json!({}));
    }
}
