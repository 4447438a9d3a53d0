//! Monitoring, other dialects, logs, and stored data.

use super::{LISTENER, start, start_in, tar, v5};
use crate::harness::cluster::{Kind, Node};
use crate::harness::http;
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::scratch;
use crate::replication::support::Cluster;
use ringbolt_protocol::mqtt::properties::{RESPONSE_TOPIC, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Message};
use serde_json::json;
use std::path::Path;

#[test]
fn clients_show_in_the_connection_list_and_the_metrics() {
    let server = start(&[]);
    let mut clients = ["first", "second"].map(|id| Mqtt::connect(&server.mqtt(), v5(id)));
    clients[1].listen("a/+", 1);
    clients[1].send(Message::new("a/b", "hello", 1));
    let page = http::get(&server.admin, "/connz?mqtt_client=second&subs=1").json();
    let [client] = &page["connections"].as_array().unwrap()[..] else { panic!("{page}") };
    let fields = ["type", "mqtt_client", "version", "in_msgs", "out_bytes", "subscriptions_list"];
    assert_eq!(json!(fields.map(|name| &client[name])), json!(["mqtt", "second", "5.0", 1, 5, ["a.*"]]));
    server.await_metric("ringbolt_mqtt_connections", |count| count == 2.0);
    Mqtt::connect(&server.mqtt(), v5("first"));
    server.await_metric("ringbolt_mqtt_takeovers_total", |count| count == 1.0);
}

#[test]
fn a_trace_shows_no_password_and_a_client_id_stays_on_its_line() {
    let text = format!("trace: true, debug: true\nauthorization {{ user: pam, pass: hunter2 }}\n{LISTENER}");
    let node = Node::start(Kind::Ringbolt(2), &text);
    let mut client = Mqtt::connect(&node.mqtt_address(), v5("a\nforged\x1b").as_user("pam", "hunter2"));
    client.written.push_back(vec![0, 0]);
    client.until(|_| false);
    node.await_log("MQTT error 0x81");
    let log = node.log();
    assert!(!log.contains("hunter2") && !log.contains("\nforged") && !log.contains('\x1b'), "{log}");
}

#[test]
fn an_mqtt_client_calls_the_stream_api_and_publishes_into_a_stream() {
    let server = start(&[]);
    let mut nats = Nats::connect(&server, "");
    nats.api("STREAM.CREATE.S", r#"{"name":"S","subjects":["sensors.>"]}"#);
    let mut client = Mqtt::connect(&server.mqtt(), v5(""));
    client.listen("acks", 0);
    client.send(Message::new("sensors/1", "20", 1).with(RESPONSE_TOPIC, Value::Text("acks")));
    assert!(client.payloads(1)[0].contains(r#""seq":1"#));
    client.send(Message::new("$JS/API/STREAM/NAMES", "", 0).with(RESPONSE_TOPIC, Value::Text("acks")));
    assert!(client.payloads(1)[0].contains(r#""S""#));
}

#[test]
fn a_session_continues_on_another_node_when_its_node_is_killed() {
    let mut cluster = Cluster::start(3, LISTENER);
    let login = v5("d").persistent(600);
    let mut device = Mqtt::connect(&cluster.mqtt_address(0), login.clone());
    device.listen("t", 2);
    for node in 0..3 {
        device.close(true);
        let mut publisher = Mqtt::connect(&cluster.mqtt_address(node), v5(""));
        publisher.send(Message::new("t", &node.to_string(), 2));
        cluster.kill(node);
        device = Mqtt::connect(&cluster.mqtt_address((node + 1) % 3), login.clone());
        assert_eq!(device.payloads(1), [node.to_string()]);
        // The server has the PUBREC when it answers the PINGREQ.
        device.finish();
        cluster.revive(node);
        cluster.await_nodes(3);
    }
}

/// `RINGBOLT_BLESS=1` writes the fixture of a new format.
#[test]
fn stored_sessions_and_retained_messages_of_format_1_open_whole() {
    let fixture = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/mqtt-1/store.tar.gz");
    let (login, flags) = (v5("device").persistent(u32::MAX), ["--mqtt-session-expiry-max", "1000000h"]);
    if !fixture.exists() && std::env::var_os("RINGBOLT_BLESS").is_some() {
        let mut server = start(&flags);
        let mut device = Mqtt::connect(&server.mqtt(), login.clone());
        [("orders/#", 2), ("$share/g/jobs", 1)].iter().for_each(|&(filter, qos)| device.listen(filter, qos));
        device.close(true);
        let mut publisher = Mqtt::connect(&server.mqtt(), v5(""));
        publisher.send(Message::new("orders/1", "queued", 2).with(RESPONSE_TOPIC, Value::Text("back")));
        publisher.send(Message::new("jobs", "shared", 1));
        publisher.send(Message::new("state", "retained", 1).retained());
        drop(publisher);
        server.signal("TERM");
        server.await_exit();
        std::fs::create_dir_all(fixture.parent().unwrap()).unwrap();
        tar("-czf", &fixture, server.folder.path());
    }
    let folder = scratch();
    tar("-xzf", &fixture, folder.path());
    let server = start_in(folder, &flags);
    let mut device = Mqtt::open(&server.mqtt(), login);
    assert!(matches!(device.answers.remove(0), Heard::ConnAck { has_session: true, .. }));
    device.listen("state", 1);
    device.until(|own| own.messages.len() == 3);
    device.messages.sort();
    assert_eq!(device.messages[1].properties, b"\x08\0\x04back");
    assert_eq!(device.payloads(3), ["shared", "queued", "retained"]);
}

#[test]
fn a_slow_consumer_gets_whole_packets_and_then_a_disconnect() {
    let server = start(&["--slow-consumer", "disconnect", "--outbox-bytes-max", "4MiB"]);
    let mut slow = Mqtt::connect(&server.mqtt(), v5("slow").with_will(Message::new("gone", "", 0)));
    let mut publisher = Mqtt::connect(&server.mqtt(), v5(""));
    publisher.listen("gone", 0);
    slow.listen("t", 0);
    let payload = "x".repeat(300_000);
    for _ in 0..1000 {
        if !publisher.messages.is_empty() {
            break;
        }
        publisher.send(Message::new("t", &payload, 0));
    }
    slow.until(|_| false);
    assert!(slow.messages.iter().all(|message| message.payload == payload));
    assert_eq!(slow.answers, [Heard::Disconnect(0x97)]);
}
