//! The agent registry in real processes: with nats-server peers and native clients.

use super::support::{ACCOUNTS, RINGBOLT};
use crate::harness::cluster::{Kind, Node, await_interest, cluster, unique};
use crate::harness::native::publish_frame;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, program, scratch};
use ringbolt_needs::needs;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const EVENTS: &str = "$EVENTS.agent.*";

/// Null if nothing serves the subject.
fn ask(client: &mut Nats, operation: &str, body: &Value) -> Value {
    let reply = client.request(&format!("$REG.{operation}"), &body.to_string());
    serde_json::from_slice(&reply.payload).unwrap_or_default()
}

/// An agent on `outside` registers, is called from each server, renews and leaves. Nothing arrives twice.
fn assert_served(outside: &Node, registries: &[Node], user: &str) {
    let mut agent = Nats::connect(outside, user);
    agent.subscribe("$REG.agent.w.>");
    agent.drain();
    registries.iter().for_each(|node| await_interest(node, outside, user));
    let refusal = await_some("a registry", || {
        ask(&mut agent, "register", &json!({"name": "a"}))["error"]["code"].as_u64()
    });
    assert_eq!(refusal, 400, "a TTL is required");
    let entry = ask(&mut agent, "register", &json!({"name": "a", "caps": ["x"], "inbox": "w", "ttl": "10m"}));
    for node in registries.iter().chain([outside]) {
        let mut caller = Nats::connect(node, user);
        await_some("the agent", || (ask(&mut caller, "find", &json!({}))["total"] == 1).then_some(()));
        caller.publish("$REG.call.x", "back", &["Key: value"], &node.name);
        let call = agent.message("$REG.agent.w.>");
        assert!(
            call.payload == node.name.as_bytes()
                && call.headers.contains("Key: value")
                && call.reply == "back"
        );
    }
    let (mut owner, id) = (Nats::connect(outside, user), entry["id"].as_str().expect("an id"));
    owner.subscribe(EVENTS);
    owner.drain();
    registries.iter().for_each(|node| await_interest(node, outside, user));
    owner.drain();
    for healthy in [false, true].repeat(4) {
        let report = json!({"lease": entry["lease"], "healthy": healthy});
        assert_eq!(ask(&mut owner, &format!("renew.{id}"), &report)["success"], true);
        assert_eq!(owner.message(EVENTS).subject.ends_with(".healthy"), healthy);
    }
    assert_eq!(ask(&mut owner, &format!("leave.{id}"), &json!({}))["error"]["code"], 403);
}

#[needs(nats_server)]
#[test]
fn clients_of_a_nats_server_peer_use_the_registry() {
    let nodes = cluster(&[RINGBOLT, RINGBOLT, Kind::Nats], ACCOUNTS);
    assert_served(&nodes[2], &nodes[..2], "a");
}

#[needs(nats_server)]
#[test]
fn clients_of_a_nats_server_leaf_use_the_registry() {
    let hub = Node::hub(RINGBOLT, "");
    let leaf = Node::leaf(Kind::Nats, &hub, "");
    assert_served(&leaf, &[hub], "");
}

#[test]
fn native_clients_register_and_call_and_the_capture_replays() {
    let folder = scratch();
    let mut server =
        Server::start(&["--shards", "2", "--capture-directory", folder.path().to_str().expect("UTF-8")]);
    let (mut agent, mut caller) = (server.connect_to_shard(1), server.connect_to_shard(0));
    agent.subscribe("inbox", None);
    agent.subscribe("$REG.agent.w.x", None);
    agent.write(&publish_frame(
        "$REG.register",
        Some("inbox"),
        7,
        br#"{"name":"a","caps":["x"],"inbox":"w"}"#,
    ));
    assert_eq!(agent.delivery().correlation_id, 7);
    caller.write(&publish_frame("$REG.call.x", Some("back"), 8, b"job"));
    let call = agent.delivery();
    assert_eq!((call.correlation_id, call.reply.as_deref(), &*call.payload), (8, Some("back"), &b"job"[..]));
    drop((agent, caller));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let replays = std::fs::read_dir(&folder).expect("a directory").map(|file| {
        program().arg("replay").arg(file.expect("a file").path()).output().expect("it runs").status.success()
    });
    assert_eq!(replays.collect::<Vec<_>>(), [true; 2]);
}

/// Four similar agents on `agents_at` share 16 calls, answer half of them and disconnect, under observation.
fn assert_calls_are_followed(agents_at: &Node, callers_at: &Node, registry: &Node) {
    let mut observer = Nats::connect(registry, "");
    observer.subscribe("$REG.>");
    observer.drain();
    let mut caller = Nats::connect(callers_at, "");
    caller.subscribe("back.*");
    caller.drain();
    await_some("a registry", || ask(&mut caller, "find", &json!({}))["total"].as_u64());
    let mut agents = [0.10, 0.11, 0.12, 0.13].map(|load| {
        let (mut agent, inbox) = (Nats::connect(agents_at, ""), format!("w{}", unique()));
        agent.subscribe(&format!("$REG.agent.{inbox}.>"));
        let body = json!({"name": "w", "caps": ["x"], "inbox": inbox, "load": load, "ttl": "10m"});
        await_some("a registry", || ask(&mut agent, "register", &body)["id"].as_str().map(drop));
        (agent, format!("$REG.agent.{inbox}.>"))
    });
    await_some("the agents", || (ask(&mut caller, "find", &json!({}))["total"] == 4).then_some(()));
    await_interest(registry, agents_at, "");
    await_interest(agents_at, callers_at, "");
    (0..16).for_each(|number| caller.publish("$REG.call.x", &format!("back.{number}"), &[], "job"));
    // An early answer would make its agent the least busy, and give it a fifth call.
    let calls = agents.each_mut().map(|(agent, calls)| [(); 4].map(|()| agent.message(calls)));
    for ((agent, _), calls) in agents.iter_mut().zip(calls) {
        calls[..2].iter().for_each(|call| agent.publish(&call.reply, "", &[], "done"));
        agent.drain();
    }
    drop(agents);
    let replies = [(); 16].map(|()| caller.message("back.*"));
    assert_eq!(replies.iter().map(|reply| &reply.subject).collect::<BTreeSet<_>>().len(), 16);
    let failures: Vec<_> = replies.iter().filter(|reply| reply.payload != b"done").collect();
    assert_eq!(failures.len(), 8, "{replies:?}");
    for failure in failures {
        assert!(failure.headers.starts_with("NATS/1.0 503") && failure.headers.contains("went away"));
    }
    while observer.message("$REG.>").subject != "$REG.call.x" {}
}

#[test]
fn calls_are_followed_across_a_route() {
    let nodes = cluster(&[RINGBOLT, RINGBOLT], "");
    assert_calls_are_followed(&nodes[0], &nodes[1], &nodes[1]);
}

#[needs(nats_server)]
#[test]
fn calls_from_a_nats_server_leaf_are_followed() {
    let hub = Node::hub(RINGBOLT, "");
    let leaf = Node::leaf(Kind::Nats, &hub, "");
    assert_calls_are_followed(&hub, &leaf, &hub);
}

#[test]
fn the_subjects_are_ordinary_when_the_registry_is_off() {
    let server = Server::start(&["--registry", "no"]);
    assert_eq!(ask(&mut Nats::connect(&server, ""), "find", &json!({})), Value::Null);
}

#[test]
fn a_stream_that_names_the_subjects_keeps_them() {
    let node = Node::start(RINGBOLT, "jetstream { store_dir: store }");
    let mut client = Nats::connect(&node, "");
    client.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["$REG.>"],"storage":"memory"}"#);
    assert_eq!(ask(&mut client, "register", &json!({"name": "a"}))["seq"], 1);
    assert_eq!(ask(&mut client, "find", &json!({}))["seq"], 2);
}
