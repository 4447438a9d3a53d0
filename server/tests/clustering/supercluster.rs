//! ringbolt as a leaf node of a nats-server supercluster. Each request comes from a new connection to the
//! other cluster, so its reply subject has a gateway prefix.

use super::support::{LISTEN, RINGBOLT, remote};
use crate::harness::cluster::{Kind, Node, await_interest, cluster_block, unique};
use crate::harness::native::Client;
use crate::harness::nats::Nats;
use crate::harness::raw_nats::Message;
use ringbolt_needs::needs;
use serde_json::Value;

/// Returns the servers of the clusters `west` and `test`. `extra` is configuration for the second.
fn supercluster(extra: &str) -> [Node; 2] {
    let system = "accounts { SYS {} }\nsystem_account: SYS";
    let west = Node::start(Kind::Nats, &format!("gateway {{ name: west, {LISTEN} }}\n{system}"));
    let address = west.await_log("Listening for gateways connections on ");
    let gateways = format!("gateways: [{{ name: west, url: \"nats://{address}\" }}]");
    let east = Node::start(
        Kind::Nats,
        &format!("gateway {{ name: test, {LISTEN}, {gateways} }}\n{system}\n{extra}"),
    );
    [west, east]
}

/// Sends a request from a new connection with a new inbox, runs `respond`, and returns the first answer.
fn ask(node: &Node, subject: &str, payload: &str, respond: impl FnOnce()) -> Message {
    let (mut requester, inbox) = (Nats::connect(node, ""), format!("_INBOX.{}", unique()));
    requester.subscribe(&inbox);
    requester.publish(subject, &inbox, &[], payload);
    respond();
    requester.message(&inbox)
}

fn assert_clients_answer(west: &Node, east: &Node, leaf: &Node) {
    let ports = std::fs::read(leaf.folder.path().join("ports")).expect("the ports file");
    let ports: Value = serde_json::from_slice(&ports).expect("JSON");
    let mut native = Client::connect(ports["native"].as_str().expect("an address"));
    native.subscribe("native", None);
    let mut nats = Nats::connect(leaf, "");
    nats.subscribe("nats");
    nats.drain();
    await_interest(west, leaf, "");
    await_interest(east, west, "");
    for _ in 0..10 {
        let answer = ask(west, "nats", "", || {
            let request = nats.message("nats");
            nats.publish(&request.reply, "", &["Key: value"], "answer");
            nats.drain();
        });
        assert!(answer.payload == b"answer" && answer.headers.contains("Key: value"));
        let answer = ask(west, "native", "", || {
            let reply = native.delivery().reply.expect("a request");
            native.publish(&reply, b"answer");
            native.barrier();
        });
        assert_eq!(answer.payload, b"answer");
    }
}

const OWN_SETTINGS: &str = "ringbolt { native: \"127.0.0.1:0\", ports_file: ports }";

#[needs(nats_server)]
#[test]
fn clients_and_streams_of_a_leaf_answer_the_other_cluster() {
    let [west, east] = supercluster(&format!("leafnodes {{ {LISTEN} }}"));
    let file = format!("jetstream {{ store_dir: store, domain: edge }}\n{OWN_SETTINGS}");
    let leaf = Node::leaf(RINGBOLT, &east, &file);
    assert_clients_answer(&west, &east, &leaf);
    let api = |call: &str, payload: &str| ask(&west, &format!("$JS.edge.API.{call}"), payload, || {});
    assert_eq!(api("STREAM.CREATE.S", r#"{"name":"S"}"#).json()["config"]["name"], "S");
    await_interest(&west, &leaf, "");
    assert_eq!(ask(&west, "S", "stored", || {}).json()["seq"], 1);
    let consumer = r#"{"stream_name":"S","config":{"durable_name":"C","ack_policy":"explicit"}}"#;
    assert_eq!(api("CONSUMER.CREATE.S.C", consumer).json()["name"], "C");
    let delivery = api("CONSUMER.MSG.NEXT.S.C", "1");
    assert_eq!((&*delivery.subject, &*delivery.payload), ("S", &b"stored"[..]));
    assert_eq!(ask(&west, &delivery.reply, "+ACK", || {}).headers, "");
    assert_eq!(api("CONSUMER.INFO.S.C", "").json()["ack_floor"]["stream_seq"], 1);
}

#[needs(nats_server)]
#[test]
fn clients_of_a_hub_answer_the_other_cluster_of_its_leaf() {
    let hub = Node::hub(RINGBOLT, OWN_SETTINGS);
    let [west, east] = supercluster(&remote(&format!("nats://{}", hub.leaf_address()), "hub: true"));
    assert_clients_answer(&west, &east, &hub);
}

#[needs(nats_server)]
#[test]
fn a_node_that_joins_over_a_route_logs_that_it_cannot_reach_the_other_cluster() {
    let [_west, east] = supercluster(&cluster_block(&[], ""));
    Node::member(RINGBOLT, &[&east], "").await_log("The peer has gateways");
}
