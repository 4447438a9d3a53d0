//! An imported API, removed accounts and tiered limits. Single servers are compared with nats-server.

use super::bus::{consume, create};
use super::wire::{INBOX, Nats, Store, ours};
use crate::harness::cluster::Kind;
use crate::harness::http;
use crate::harness::server::{Server, await_some};
use crate::identity::mint::{Creds, Operator};
use crate::identity::wire::Nats as JwtClient;
use crate::replication::support::Cluster;
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};
use std::path::Path;

const PURGED: &str = r#"{"initiated":true,"type":"io.nats.jetstream.api.v1.account_purge_response"}"#;

fn account(name: &str, more: &str) -> String {
    format!("{name} {{ users: [{{ user: {name}, pass: {name} }}]\n{more} }}\n")
}

fn accounts(names: &[&str]) -> String {
    let all: String = names.iter().map(|name| account(name, "jetstream: on")).collect();
    format!("system_account: SYS, accounts {{ {}{all} }}", account("SYS", ""))
}

fn fill(client: &mut Nats, stream: &str) {
    create(client, stream, json!({}));
    consume(client, stream, "C", json!({ "durable_name": "C", "ack_policy": "explicit" }));
    (0..2).for_each(|_| drop(client.request(&format!("{stream}.x"), "job")));
}

fn pull_and_ack(client: &mut Nats, stream: &str) {
    let job = client.request(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.C"), "1");
    assert_eq!(job.payload, b"job", "{job:?}");
    assert_eq!(client.request(&job.reply, "+ACK").headers, "");
    assert_eq!(client.api("INFO", "")["streams"], 1);
    assert!(client.drain().is_empty());
}

#[on_both_servers]
fn an_api_imported_without_to_replies_once(kind: Kind) {
    let imports = |api: &str| {
        let service = |subject| format!("{{ service: {{ account: A, subject: {subject:?} }} }}");
        format!("imports: [{}]", [api, "$JS.ACK.>"].map(service).join(","))
    };
    let exports = r#"exports: [{ service: "$JS.API.>", response_type: stream }, { service: "$JS.ACK.>" }]"#;
    let all = [
        account("A", &format!("jetstream: on, {exports}")),
        account("B", &imports("$JS.API.>")),
        account("C", &format!("jetstream: on, {}", imports("$JS.API.CONSUMER.MSG.NEXT.>"))),
    ];

    let store = Store::in_memory();
    let server = store.start(kind.command(), &format!("accounts {{ {} }}", all.concat()));
    let [mut owner, mut guest, mut mixed] = ["A", "B", "C"].map(|user| Nats::connect(&server, user));
    fill(&mut owner, "S");
    fill(&mut mixed, "OWN");
    assert_eq!(guest.api("STREAM.INFO.NONE", "")["error"]["err_code"], 10059);
    pull_and_ack(&mut guest, "S");
    pull_and_ack(&mut mixed, "S");
    pull_and_ack(&mut mixed, "OWN");
}

#[on_both_servers]
fn an_account_that_imports_the_account_info_has_no_responders_for_other_calls(kind: Kind) {
    let imports = |calls: &[&str]| {
        let service = |call| format!("{{ service: {{ account: A, subject: \"$JS.API.{call}\" }} }}");
        format!("imports: [{}]", calls.iter().map(service).collect::<Vec<_>>().join(","))
    };
    let all = [
        account("A", r#"jetstream: on, exports: [{ service: "$JS.API.>", response_type: stream }]"#),
        account("B", &imports(&["INFO", "CONSUMER.MSG.NEXT.S.C"])),
        account("C", &imports(&["CONSUMER.MSG.NEXT.S.C"])),
    ];
    let conf = format!("jetstream {{ domain: d }}\naccounts {{ {} }}", all.concat());

    let store = Store::in_memory();
    let server = store.start(kind.command(), &conf);
    let [mut owner, mut with_info, mut without] = ["A", "B", "C"].map(|user| Nats::connect(&server, user));
    fill(&mut owner, "S");
    for subject in ["$JS.API.CONSUMER.INFO.S.C", "$JS.d.API.STREAM.NAMES", "$JS.API.UNKNOWN"] {
        let answer = with_info.request(subject, "");
        assert_eq!(answer.headers, format!("NATS/1.0 503\r\nNats-Subject: {subject}\r\n\r\n"));
    }
    assert_eq!(with_info.api("INFO", "")["streams"], 1);
    assert_eq!(with_info.request("$JS.API.CONSUMER.MSG.NEXT.S.C", "1").payload, b"job");
    assert!(with_info.drain().is_empty());
    assert_eq!(without.api("CONSUMER.INFO.S.C", "")["error"]["err_code"], 10039);
}

#[test]
fn every_waiting_pull_is_told_of_a_shutdown() {
    let (store, streams) = (Store::in_memory(), ["A", "B"]);
    let mut server = store.start(ours(2), "");
    let (mut owner, mut clients) = (Nats::connect(&server, ""), Vec::new());
    for stream in streams {
        create(&mut owner, stream, json!({}));
        consume(&mut owner, stream, "C", json!({ "durable_name": "C" }));
    }
    for (number, stream) in streams.repeat(8).into_iter().enumerate() {
        let (mut client, inbox) = (Nats::connect(&server, ""), format!("in.{number}"));
        client.subscribe(&inbox);
        client.publish(&format!("$JS.API.CONSUMER.MSG.NEXT.{stream}.C"), &inbox, &[], "1");
        client.drain();
        clients.push((client, inbox));
    }
    server.signal("TERM");
    for (mut client, inbox) in clients {
        assert!(client.message(&inbox).headers.starts_with("NATS/1.0 409 Server Shutdown"));
    }
    assert!(server.await_exit().success());
}

/// Returns the error code.
fn reserve(server: &Server, user: &str, replicas: u8) -> Value {
    let config = json!({ "name": "S", "max_bytes": 7_000_000, "num_replicas": replicas });
    Nats::connect(server, user).api("STREAM.CREATE.S", &config.to_string())["error"]["err_code"].take()
}

fn await_orphan_report(log: &Path) {
    let words = r#"account "A" is missing or has no JetStream, and has 1 orphaned"#;
    await_some("the report", || std::fs::read_to_string(log).ok()?.contains(words).then_some(()));
}

fn purge(server: &Server, account: &str) {
    let answer = Nats::connect(server, "SYS").api(&format!("ACCOUNT.PURGE.{account}"), "");
    assert_eq!(answer, PURGED.parse::<Value>().expect("JSON"));
}

fn count_streams(server: &Server, user: &str) -> Value {
    Nats::connect(server, user).api("STREAM.NAMES", "")["total"].take()
}

#[on_both_servers]
fn a_removed_account_reserves_nothing_and_keeps_its_streams_until_a_purge(kind: Kind) {
    let store = Store::in_memory();
    let run = |names: &[&str], act: &dyn Fn(&Server)| {
        let conf = format!("jetstream {{ max_file_store: 10MB }}\n{}", accounts(names));
        act(&store.start(kind.command(), &conf));
    };
    run(&["A", "B"], &|server| {
        assert_eq!(["A", "B"].map(|user| reserve(server, user, 1)), [Value::Null, json!(10047)]);
    });
    run(&["B"], &|server| {
        assert_eq!(reserve(server, "B", 1), Value::Null);
        kind.is_ringbolt().then(|| await_orphan_report(&store.0.path().join("log")));
        let mut stranger = Nats::connect(server, "B");
        stranger.publish("$JS.API.ACCOUNT.PURGE.A", INBOX, &[], "");
        stranger.drain();
        ["B", "UNKNOWN"].into_iter().for_each(|account| purge(server, account));
    });
    run(&["A", "B"], &|server| assert_eq!(["A", "B"].map(|user| count_streams(server, user)), [1, 0]));
    run(&["B"], &|server| purge(server, "A"));
    run(&["A"], &|server| assert_eq!(count_streams(server, "A"), 0));
}

#[test]
fn a_cluster_releases_and_purges_a_removed_account() {
    let limit = "jetstream { store_dir: NODE, max_file_store: 10MB }";
    let cluster = Cluster::start(3, &format!("{limit}\n{}", accounts(&["A", "B"])));
    assert_eq!(["A", "B"].map(|user| reserve(cluster.node(0), user, 3)), [Value::Null, json!(10005)]);
    for index in 0..3 {
        let (conf, log) = (cluster.path(index, "conf"), cluster.path(index, "log"));
        let text = std::fs::read_to_string(&conf).expect("the file");
        std::fs::write(conf, text.replace(&account("A", "jetstream: on"), "")).expect("it is writable");
        assert!(cluster.node(index).reload_logged_to(&log));
    }
    (0..3).for_each(|index| await_orphan_report(&cluster.path(index, "log")));
    assert_eq!(reserve(cluster.node(0), "B", 3), Value::Null);
    // At least one of the two nodes does not lead the metadata.
    for (index, account, left) in [(1, "A", 1.0), (2, "B", 0.0)] {
        purge(cluster.node(index), account);
        (0..3).for_each(|index| cluster.node(index).await_metric("ringbolt_streams", |count| count == left));
    }
}

#[on_both_servers]
fn monitoring_requests_are_not_counted_as_api_calls(kind: Kind) {
    let store = Store::in_memory();
    let server = store.start(kind.command(), "");
    let mut client = Nats::connect(&server, "");
    fill(&mut client, "S");
    for page in ["/varz", "/jsz?consumers=true", "/healthz"] {
        assert_eq!(http::get(&server.admin, page).status, 200);
    }
    assert_eq!(client.api("INFO", "")["api"]["total"], 2);
}

/// A configuration with one account that has these tiers, and a user of it.
fn with_tiers(tiers: &Value) -> (String, Creds) {
    let (operator, key) = (Operator::new(), nkeys::KeyPair::new_account());
    let limits = json!({ "subs": -1, "conn": -1, "payload": -1, "tiered_limits": tiers });
    let jwt = operator.account(&key, &json!({ "limits": limits }));
    (operator.file(&json!({}), "MEMORY", &[jwt]), Creds::plain(&key))
}

/// Returns the error code, or 0.
fn code(client: &mut JwtClient, subject: &str, body: &str) -> u64 {
    client.request(subject, body).json()["error"]["err_code"].as_u64().unwrap_or(0)
}

fn configure(client: &mut JwtClient, (verb, name, replicas, bytes): (&str, &str, u8, u64)) -> u64 {
    let config = json!({ "name": name, "num_replicas": replicas, "max_bytes": bytes });
    code(client, &format!("$JS.API.STREAM.{verb}.{name}"), &config.to_string())
}

fn add_consumer(client: &mut JwtClient, stream: &str, name: &str) -> u64 {
    let body = json!({ "stream_name": stream, "config": { "durable_name": name } });
    code(client, &format!("$JS.API.CONSUMER.CREATE.{stream}.{name}"), &body.to_string())
}

#[on_both_servers]
fn account_info_shows_tiers_as_nats_server_does(kind: Kind) {
    let tier = json!({ "disk_storage": 5000, "streams": 2, "consumer": 1 });
    for (tiers, created) in [(json!({ "R1": tier, "R3": tier }), 0), (json!({ "R3": tier }), 10120)] {
        let ((conf, creds), mut first) = (with_tiers(&tiers), None);
        for kind in [Kind::Ringbolt(2)].into_iter().chain((kind == Kind::Nats).then_some(kind)) {
            let store = Store::in_memory();
            let server = store.start(kind.command(), &conf);
            let client = &mut JwtClient::of(&server, &creds);
            assert_eq!(configure(client, ("CREATE", "S", 1, 1000)), created);
            if created == 0 {
                assert_eq!(code(client, "S", "stored"), 0);
                assert_eq!(["a", "b"].map(|name| add_consumer(client, "S", name)), [0, 10026]);
            }
            let mut info = client.request("$JS.API.INFO", "").json();
            info["api"].take();
            assert_eq!(info["tiers"]["R3"]["limits"]["max_storage"], 5000);
            assert_eq!(*first.get_or_insert(info.clone()), info);
        }
    }
}

#[test]
fn each_tier_limits_only_its_own_streams() {
    let (conf, creds) = with_tiers(&json!({
        "R1": { "disk_storage": 5000, "streams": 2, "consumer": 1 },
        "R3": { "disk_storage": 10_000, "disk_max_stream_bytes": 9000, "consumer": 2 },
    }));
    let cluster = Cluster::start(3, &conf);
    // A login makes each node load the account.
    let [client, ..] = &mut [0, 1, 2].map(|index| JwtClient::of(cluster.node(index), &creds));
    for (change, expected) in [
        (("CREATE", "A", 1, 1000), 0),
        (("CREATE", "B", 2, 0), 10120),
        (("CREATE", "C", 3, 9001), 10122),
        (("CREATE", "C", 3, 9000), 0),
        (("CREATE", "D", 3, 2000), 10047),
        (("CREATE", "E", 3, 0), 0),
        (("UPDATE", "C", 1, 9000), 10047),
        (("CREATE", "F", 1, 0), 0),
        (("CREATE", "G", 1, 0), 10027),
        (("UPDATE", "E", 1, 0), 10027),
        (("UPDATE", "A", 2, 0), 10120),
    ] {
        assert_eq!(configure(client, change), expected, "{change:?}");
    }
    assert_eq!(["a", "b", "c"].map(|name| add_consumer(client, "C", name)), [0, 0, 10026]);
    for (stream, bytes, expected) in
        [("F", 6000, 10002), ("E", 11_000, 10002), ("E", 6000, 0), ("F", 3000, 0)]
    {
        assert_eq!(code(client, stream, &"x".repeat(bytes)), expected, "{bytes} bytes to {stream}");
    }
    let await_storage = |client: &mut JwtClient, expected: [u64; 2]| {
        await_some("the usage of each tier", || {
            let tiers = client.request("$JS.API.INFO", "").json()["tiers"].take();
            (["R1", "R3"].map(|name| tiers[name]["storage"].clone()) == expected).then_some(tiers)
        })
    };
    let tiers = await_storage(client, [3031, 3 * 6031]);
    assert_eq!(
        ["reserved_storage", "streams", "consumers"].map(|key| tiers["R3"][key].clone()),
        [9000, 2, 2]
    );
    assert_eq!(configure(client, ("UPDATE", "F", 3, 0)), 0);
    await_storage(client, [0, 3 * (3031 + 6031)]);
    // The leader learns the usage of the other nodes with a delay.
    await_some("a full tier", || {
        let is_full = code(client, "C", &"x".repeat(2000)) == 10002;
        assert_eq!(code(client, "$JS.API.STREAM.PURGE.C", ""), 0);
        is_full.then_some(())
    });
}

#[test]
fn a_stream_moves_only_to_a_tier_that_can_store_its_messages() {
    let (conf, creds) =
        with_tiers(&json!({ "R1": { "disk_storage": 10_000 }, "R3": { "disk_storage": 5000 } }));
    let cluster = Cluster::start(3, &conf);
    let [client, ..] = &mut [0, 1, 2].map(|index| JwtClient::of(cluster.node(index), &creds));
    assert_eq!(configure(client, ("CREATE", "S", 1, 0)), 0);
    for _ in 0..2 {
        assert_eq!(code(client, "S", &"x".repeat(3000)), 0);
    }
    assert_eq!(configure(client, ("UPDATE", "S", 3, 0)), 10047);
    assert_eq!(configure(client, ("UPDATE", "S", 1, 0)), 0);
    assert_eq!(code(client, "$JS.API.STREAM.PURGE.S", r#"{"keep":1}"#), 0);
    // Each of the two fits, and the second moves before the nodes have reported the first one's replicas.
    assert_eq!(configure(client, ("CREATE", "T", 1, 0)), 0);
    assert_eq!(code(client, "T", &"x".repeat(3000)), 0);
    assert_eq!(["S", "T"].map(|name| configure(client, ("UPDATE", name, 3, 0))), [0, 10047]);
}

#[test]
fn a_stream_gets_only_as_many_replicas_as_its_account_can_store() {
    let limits = account("A", "jetstream { max_file: 10000, max_mem: 10000 }");
    let cluster = Cluster::start(3, &format!("accounts {{ {limits} }}"));
    let mut client = Nats::connect(cluster.node(0), "A");
    for (name, storage, refusal) in [("F", "file", 10047), ("M", "memory", 10028)] {
        create(&mut client, name, json!({ "storage": storage }));
        assert_eq!(client.request(&format!("{name}.x"), &"x".repeat(4000)).json()["seq"], 1);
        for (replicas, expected) in [(3, json!(refusal)), (2, Value::Null), (1, Value::Null)] {
            let config = json!({ "name": name, "storage": storage, "num_replicas": replicas });
            let answer = client.api(&format!("STREAM.UPDATE.{name}"), &config.to_string());
            assert_eq!(answer["error"]["err_code"], expected, "{answer}");
        }
    }
}

#[test]
fn dead_letters_are_stored_within_the_tiers_of_their_account() {
    let (conf, creds) = with_tiers(&json!({ "R1": { "disk_storage": 1 << 20 } }));
    let cluster = Cluster::start(3, &format!("{conf}\nringbolt {{ dead_letters: stream }}"));
    let options = |nonce: &str| {
        let mut options = creds.options(nonce);
        options["headers"] = true.into();
        options
    };
    let connect = |index| JwtClient::knock(1, cluster.node(index), options).admitted().expect("a login");
    let [client, ..] = &mut [0, 1, 2].map(connect);
    let block = "NATS/1.0\r\nRingbolt-Unroutable: dead-letter\r\n\r\n";
    client.say(format!("HPUB job {0} {0}\r\n{block}\r\n", block.len()));
    await_some("the stored dead letter", || {
        (client.request("$JS.API.STREAM.INFO.DEAD_LETTERS", "").json()["state"]["messages"] == 1)
            .then_some(())
    });
}
