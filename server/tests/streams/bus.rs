//! Streams among accounts, permissions, shards and slow readers.

use super::wire::{INBOX, Nats, Store, ours};
use crate::harness::raw_nats::RawNats;
use crate::harness::server::Server;
use serde_json::{Value, json};
use std::time::Duration;

const ACCOUNTS: &str = r#"
    jetstream { domain: hub }
    accounts {
        A {
            jetstream: enabled
            users: [
                { user: a, password: a }
                { user: bound, password: bound, permissions: {
                    publish: { allow: ["S.>", "$JS.>"], deny: "$JS.API.STREAM.DELETE.*" }
                    subscribe: { deny: ["S.>", "_INBOX.secret"] }
                } }
            ]
            exports: [{ service: "$JS.API.>", response_type: stream }, { stream: out }]
        }
        B {
            jetstream: enabled
            users: [{ user: b, password: b }]
            imports: [
                { service: { account: A, subject: "$JS.API.>" }, to: "A.API.>" }
                { stream: { account: A, subject: out } }
            ]
        }
    }
"#;

/// Two shards, and a client of A, which has the stream `S`.
fn start(conf: &str) -> (Server, Store, Nats) {
    let store = Store::on_disk();
    let server = store.start(ours(2), &format!("{ACCOUNTS}{conf}"));
    let mut client = Nats::connect(&server, "a");
    create(&mut client, "S", json!({}));
    (server, store, client)
}

pub fn create(client: &mut Nats, name: &str, mut config: Value) {
    (config["name"], config["subjects"]) = (json!(name), json!([format!("{name}.>")]));
    assert_eq!(client.api(&format!("STREAM.CREATE.{name}"), &config.to_string())["error"], Value::Null);
}

pub fn consume(client: &mut Nats, stream: &str, name: &str, config: Value) {
    let request = json!({ "stream_name": stream, "config": config }).to_string();
    assert_eq!(client.api(&format!("CONSUMER.CREATE.{stream}.{name}"), &request)["error"], Value::Null);
}

fn await_info(client: &mut Nats, call: &str, pointer: &str, value: u64) {
    let is_so = |_| {
        std::thread::sleep(Duration::from_millis(10));
        client.api(call, "").pointer(pointer) == Some(&json!(value))
    };
    assert!((0..1000).any(is_so), "{pointer} of {call} is not {value}");
}

#[test]
fn an_account_has_its_own_streams() {
    let (server, _store, mut own) = start("");
    let mut other = Nats::connect(&server, "b");
    assert_eq!(other.api("STREAM.INFO.S", "")["error"]["err_code"], 10059);
    assert!(other.request("S.a", "").headers.starts_with("NATS/1.0 503"));
    create(&mut other, "S", json!({}));
    for client in [&mut own, &mut other] {
        assert_eq!(client.request("S.a", "").payload, br#"{"stream":"S","domain":"hub","seq":1}"#);
    }
}

/// Reported against nats-server as #2686.
#[test]
fn an_importing_account_receives_deliveries_and_its_pulls_end_with_its_interest() {
    let (server, _store, mut own) = start("");
    own.request("S.a", "one");
    consume(&mut own, "S", "PULL", json!({}));
    consume(&mut own, "S", "PUSH", json!({ "deliver_subject": "out" }));
    let mut other = Nats::connect(&server, "b");
    other.subscribe("out");
    assert_eq!(
        [other.request("A.API.CONSUMER.MSG.NEXT.S.PULL", "2").subject, other.message("out").subject],
        ["S.a"; 2]
    );
    await_info(&mut own, "CONSUMER.INFO.S.PULL", "/num_waiting", 1);
    other.say(&format!("UNSUB {INBOX}\r\n"));
    await_info(&mut own, "CONSUMER.INFO.S.PULL", "/num_waiting", 0);
}

#[test]
fn a_delivery_is_judged_by_its_inbox_and_an_answer_goes_only_where_its_client_may_publish() {
    let (server, _store, mut free) = start("");
    free.subscribe("_INBOX.b");
    consume(&mut free, "S", "C", json!({}));
    // On both shards, most likely.
    for _ in 0..8 {
        let mut bound = Nats::connect(&server, "bound");
        bound.subscribe("_INBOX.*");
        for (subject, shown) in [("S.a", "_INBOX.b"), ("$JS.API.CONSUMER.MSG.NEXT.S.C", "S.a")] {
            bound.publish(subject, "_INBOX.b", &[], "");
            assert_eq!(bound.message("_INBOX.*").subject, shown);
        }
    }
    assert!(free.drain().is_empty());
}

#[test]
fn neither_a_domain_nor_a_stream_asks_what_its_client_may_not() {
    let (server, _store, mut free) = start("");
    let mut bound = Nats::connect(&server, "bound");
    free.subscribe("$DLQ.>");
    let mut refused = RawNats::connect(&server.nats, r#"{"user":"bound","pass":"bound"}"#);
    refused.say("PUB $JS.hub.API.STREAM.DELETE.S 0\r\n\r\n");
    assert!(refused.settle().contains("Permissions Violation for Publish"));
    for (name, dest) in [("T", "$JS.API.STREAM.DELETE.S"), ("U", "$DLQ.rejected.a")] {
        create(&mut bound, name, json!({ "republish": { "src": format!("{name}.a"), "dest": dest } }));
        free.request(&format!("{name}.a"), "");
    }
    std::thread::sleep(Duration::from_millis(100));
    assert!(
        bound.request("$JS.hub.API.STREAM.INFO.S", "").payload.windows(7).any(|text| text == b"\"state\"")
    );
    assert!(free.drain().is_empty());
}

#[test]
fn who_reads_late_loses_nothing_of_a_stream_on_either_shard() {
    let (server, _store, mut client) = start("max_pending: 16MB");
    create(&mut client, "T", json!({}));
    let (mut reader, payload) = (Nats::connect(&server, "a"), "x".repeat(20_000));
    for name in ["S", "T"] {
        (0..2000).for_each(|_| client.publish(&format!("{name}.a"), "", &[], &payload));
        await_info(&mut client, &format!("STREAM.INFO.{name}"), "/state/messages", 2000);
        consume(&mut client, name, "C", json!({ "deliver_subject": name }));
        reader.subscribe(name);
        std::thread::sleep(Duration::from_millis(300));
        for sequence in 1..=2000 {
            assert!(reader.message(name).reply.contains(&format!(".1.{sequence}.{sequence}.")));
        }
    }
}

#[test]
fn a_stream_is_no_receiver_of_a_consumer_and_republishing_in_a_circle_ends() {
    let (_server, _store, mut client) = start("");
    for (name, next) in [("T", "U.a"), ("U", "T.a")] {
        create(&mut client, name, json!({ "republish": { "src": format!("{name}.a"), "dest": next } }));
    }
    consume(&mut client, "T", "C", json!({ "deliver_subject": "S.a" }));
    client.request("T.a", "");
    std::thread::sleep(Duration::from_millis(200));
    await_info(&mut client, "CONSUMER.INFO.T.C", "/num_pending", 3);
}
