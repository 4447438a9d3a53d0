//! Every request under `$JS.API` gets an answer, also if the server does not carry it out.

use super::bus::create;
use super::wire::{Nats, Store, ours};
use crate::harness::server::{Server, await_some};
use crate::replication::support::{Cluster, await_replicas};
use serde_json::json;

const ACCOUNTS: &str = "system_account: SYS, accounts {
    SYS { users: [{ user: SYS, pass: SYS }] }
    A { jetstream: on, users: [{ user: A, pass: A }] }
}";
const UNKNOWN: [&str; 4] = ["UNKNOWN", "STREAM.INFO", "STREAM.INFO.S.more", "STREAM.TEMPLATE.NAMES"];
const UNSUPPORTED: [&str; 7] = [
    "SERVER.EVACUATE",
    "META.RESCUE",
    "ACCOUNT.STREAM.MOVE.A.S",
    "ACCOUNT.STREAM.CANCEL_MOVE.A.S",
    "STREAM.CANCEL_MOVE.S",
    "CONSUMER.PEER.REMOVE.S.C",
    "CONSUMER.PEER.EVACUATE.S.C",
];
const OF_OPERATORS: [&str; 2] = ["SERVER.REMOVE", "META.LEADER.STEPDOWN"];

/// Each call gets this error once, with and without the domain.
fn assert_refused(server: &Server, user: &str, calls: &[&str], (code, words): (u16, &str)) {
    let mut client = Nats::connect(server, user);
    for prefix in ["$JS.API", "$JS.d.API"] {
        for call in calls {
            let error = client.request(&format!("{prefix}.{call}"), "").json()["error"].take();
            let is_expected = error["err_code"] == code && error["description"].to_string().contains(words);
            assert!(is_expected, "{user}, {prefix}.{call}: {error}");
        }
    }
    assert!(client.drain().is_empty());
}

#[test]
fn a_single_server_answers_calls_that_it_does_not_serve() {
    let store = Store::in_memory();
    let server = store.start(ours(2), &format!("jetstream {{ domain: d }}\n{ACCOUNTS}"));
    for user in ["A", "SYS"] {
        assert_refused(&server, user, &UNKNOWN, (10003, "is not a JetStream API call"));
        assert_refused(&server, user, &UNSUPPORTED, (10010, "clustering"));
        assert_refused(&server, user, &OF_OPERATORS, (10010, "clustering"));
    }
    assert_refused(&server, "A", &["STREAM.PEER.EVACUATE.S"], (10010, "clustering"));
    assert_refused(&server, "A", &["ACCOUNT.PURGE.A"], (10003, "system account"));
}

#[test]
fn a_cluster_answers_calls_that_it_does_not_serve() {
    let cluster = Cluster::start(3, &format!("jetstream {{ store_dir: NODE, domain: d }}\n{ACCOUNTS}"));
    for node in [0, 1, 2].map(|index| cluster.node(index)) {
        for user in ["A", "SYS"] {
            assert_refused(node, user, &UNKNOWN, (10003, "is not a JetStream API call"));
            assert_refused(node, user, &UNSUPPORTED, (10003, "is not supported: "));
        }
        assert_refused(node, "A", &OF_OPERATORS, (10003, "system account"));
    }
}

#[test]
fn an_evacuated_replica_moves_with_its_messages() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    create(&mut client, "S", json!({}));
    assert_eq!(client.request("S.a", "kept").json()["seq"], 1);
    let before = await_replicas(&mut client, "S", 1);
    let answer =
        client.api("STREAM.PEER.EVACUATE.S", &json!({ "peer": format!("n{}", before[0]) }).to_string());
    let kind = "io.nats.jetstream.api.v1.stream_evacuate_peer_response";
    assert_eq!(answer, json!({ "success": true, "type": kind }));
    await_some("the move", || (await_replicas(&mut client, "S", 1) != before).then_some(()));
    assert_eq!(client.api("STREAM.INFO.S", "")["state"]["messages"], 1);
}

#[test]
fn a_put_through_an_imported_api_prefix_gets_only_its_acknowledgement() {
    let accounts = r#"accounts {
        A { jetstream: on, users: [{ user: A, pass: A }],
            exports: [{ service: "$JS.API.>" }, { service: "$KV.>" }] }
        B { users: [{ user: B, pass: B }], imports: [
            { service: { account: A, subject: "$JS.API.>" }, to: "fromA.>" }
            { service: { account: A, subject: "$KV.>" }, to: "fromA.$KV.>" }
        ] }
    }"#;
    let store = Store::in_memory();
    let server = store.start(ours(2), &format!("jetstream {{}}\n{accounts}"));
    let mut client = Nats::connect(&server, "B");
    let created = client.request("fromA.STREAM.CREATE.KV_b", r#"{"name":"KV_b","subjects":["$KV.b.>"]}"#);
    assert_eq!(created.json()["config"]["name"], "KV_b");
    assert_eq!(client.request("fromA.$KV.b.key", "value").json()["seq"], 1);
    assert!(client.drain().is_empty());
}
