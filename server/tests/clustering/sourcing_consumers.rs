//! A nats-server leaf mirrors and sources the streams of a ringbolt hub.

use super::support::RINGBOLT;
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use ringbolt_needs::needs;
use serde_json::{Value, json};

fn must(client: &mut Nats, domain: &str, call: &str, body: &Value) -> Value {
    let reply = client.request(&format!("$JS.{domain}.API.{call}"), &body.to_string());
    let answer: Value = serde_json::from_slice(&reply.payload).expect("JSON");
    assert!(answer["error"].is_null(), "{call}: {answer}");
    answer
}

fn await_messages(client: &mut Nats, domain: &str, stream: &str, count: u64) {
    await_some(&format!("{count} messages in {stream}"), || {
        let info = must(client, domain, &format!("STREAM.INFO.{stream}"), &json!({}));
        (info["state"]["messages"] == count).then_some(())
    });
}

#[needs(nats_server)]
#[test]
fn nats_server_copies_streams_of_every_retention() {
    let hub = Node::hub(RINGBOLT, "jetstream { store_dir: store, domain: hub }");
    let leaf = Node::leaf(Kind::Nats, &hub, "jetstream { store_dir: store, domain: edge }");
    await_interest(&leaf, &hub, "");
    let client = &mut Nats::connect(&leaf, "");
    let retentions = ["limits", "workqueue", "interest"];
    for name in retentions {
        must(client, "hub", &format!("STREAM.CREATE.{name}"), &json!({ "name": name, "retention": name }));
    }
    let config = json!({
        "durable_name": "C", "deliver_subject": "copy", "ack_policy": "flow_control", "max_ack_pending": 7,
    });
    must(
        client,
        "hub",
        "CONSUMER.CREATE.interest.C",
        &json!({ "stream_name": "interest", "config": config }),
    );
    await_interest(&leaf, &hub, "");
    retentions.repeat(30).into_iter().for_each(|subject| drop(client.request(subject, "message")));

    let mut sources = retentions.map(|name| json!({ "name": name, "external": { "api": "$JS.hub.API" } }));
    sources[2]["consumer"] = json!({ "name": "C", "deliver_subject": "copy" });
    must(client, "edge", "STREAM.CREATE.M", &json!({ "name": "M", "mirror": sources[0] }));
    must(client, "edge", "STREAM.CREATE.ALL", &json!({ "name": "ALL", "sources": sources }));
    await_messages(client, "edge", "M", 30);
    await_messages(client, "edge", "ALL", 90);
    await_messages(client, "hub", "workqueue", 0);
    await_messages(client, "hub", "interest", 0);
    let stored = must(client, "hub", "STREAM.MSG.GET.limits", &json!({ "seq": 30 }));
    assert_eq!(must(client, "edge", "STREAM.MSG.GET.M", &json!({ "seq": 30 })), stored);
}
