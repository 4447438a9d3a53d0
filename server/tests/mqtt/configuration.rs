//! The `mqtt` block of nats.conf, and the subjects of topics, beside nats-server.

use super::{LISTENER, free_address, v5};
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::{await_some, nats_mode, scratch};
use ringbolt_needs::{needs, on_both_servers};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

#[needs(nats_server)]
#[test]
fn topics_have_the_subjects_and_the_qos_header_that_they_have_on_nats_server() {
    let topics = ["a", "/a", "a/", "a//b", "/", "a.b/c", "./..", "spBv1.0/x/", "$a/b", "küche/a*"];
    let play = |kind| {
        // nats-server logs the port that it was given.
        let address = free_address().to_string();
        let node =
            Node::start(kind, &format!("jetstream {{ store_dir: store }}\nmqtt {{ listen: {address:?} }}"));
        let (mut nats, mut mqtt) =
            (Nats::connect(&node, ""), Mqtt::connect(&address, Login::new(Version::V3_1_1, "d")));
        mqtt.listen("back/#", 0);
        nats.subscribe(">");
        nats.drain();
        let mut seen = Vec::new();
        for topic in topics {
            mqtt.send(Message::new(topic, "mark", 1));
            let message = std::iter::repeat_with(|| nats.message(">"))
                .find(|own| own.payload == b"mark" && !own.subject.starts_with("$MQTT"))
                .expect("an endless iterator");
            nats.publish(&format!("back.{}", message.subject), "", &[], "");
            mqtt.until(|own| !own.messages.is_empty());
            seen.push((
                message.subject,
                message.headers.contains("Nmqtt-Pub:1") || message.headers.contains("Nmqtt-Pub: 1"),
                mqtt.messages.remove(0).topic,
            ));
        }
        seen
    };
    assert_eq!(play(Kind::Ringbolt(2)), play(Kind::Nats));
}

#[needs(nats_server)]
#[test]
fn sparkplug_births_and_deaths_arrive_as_on_nats_server() {
    let play = |kind| {
        let address = free_address().to_string();
        let _node =
            Node::start(kind, &format!("jetstream {{ store_dir: store }}\nmqtt {{ listen: {address:?} }}"));
        let connect = |id| Mqtt::connect(&address, Login::new(Version::V3_1_1, id));
        let mut client = connect("edge");
        client.listen("spBv1.0/#", 0);
        client.listen("$sparkplug/#", 0);
        for topic in ["NBIRTH", "DBIRTH/e/d/x", "NDATA/e", "NBIRTH/e", "DBIRTH/e/d", "NDEATH/e", "DDEATH/e/d"]
        {
            client.send(Message::new(&format!("spBv1.0/g/{topic}"), "\x08\x01\x18\x07", 0));
        }
        client.until(|client| client.messages.len() >= 9);
        // nats-server indexes retained messages in the background.
        let retained = await_some("the certificates", || {
            let mut late = connect("");
            late.listen("$sparkplug/#", 0);
            late.finish();
            (late.messages.len() >= 2).then(|| late.messages.clone())
        });
        let describe = |message: &Message| {
            assert!(message.payload.starts_with('\x08') && message.payload.ends_with("\x18\x07"));
            let has_new_timestamp = message.payload.len() > 4;
            (message.topic.clone(), message.retain, has_new_timestamp)
        };
        let mut seen: Vec<_> = client.messages.iter().chain(&retained).map(describe).collect();
        seen.sort();
        seen
    };
    assert_eq!(play(Kind::Ringbolt(2)), play(Kind::Nats));
}

#[test]
fn the_keys_of_the_block_take_effect_or_are_reported() {
    let keys = "max_ack_pending: 2, reject_qos2_publish: true, downgrade_qos2_subscribe: true, js_domain: hub
                stream_replicas: 1, consumer_inactive_threshold: 1h, js_api_timeout: 10s, ack_wait: 5s
                consumer_memory_storage: true";
    let text = format!(
        "jetstream {{ store_dir: store, domain: hub }}\n{}",
        LISTENER.replace('}', &format!("\n{keys} }}"))
    );
    let node = Node::start(Kind::Ringbolt(2), &text);
    let output = nats_mode(1).current_dir(&node.folder).args(["-c", "nats.conf", "-t"]).output().unwrap();
    assert!(output.status.success());
    assert!(String::from_utf8_lossy(&output.stderr).contains("consumer_memory_storage has no effect"));
    assert_eq!(node.page("/varz")["mqtt"]["ack_wait"], 5_000_000_000u64);
    assert_eq!(node.page("/varz")["mqtt"]["max_ack_pending"], 2);
    let mut client = Mqtt::open(&node.mqtt_address(), v5("d").persistent(u32::MAX));
    let Heard::ConnAck { properties, .. } = client.answers.remove(0) else { panic!("no CONNACK") };
    assert!(properties.windows(5).any(|own| own == b"\x11\0\0\x0e\x10"), "the session lasts an hour");
    client.subscribe("t", 2, &[]);
    client.publish(Message::new("t", "", 2));
    client.until(|_| false);
    assert_eq!(client.answers, [Heard::SubAck(vec![1]), Heard::Disconnect(0x9b)]);
    assert!(!node.reload("jetstream { store_dir: store, domain: hub }"), "the listener stays");
}

#[test]
fn a_wrong_block_is_refused_with_its_reason() {
    for (keys, reason) in [
        ("js_domain: hub", "is not the domain of this server"),
        ("max_ack_pending: 70000", "max_ack_pending takes 0 to 65535"),
        ("stream_replicas: 9", "write a number from 1 to 5"),
        ("no_auth_user: nobody", "nobody"),
        ("qos: 1", "unknown field \"qos\""),
    ] {
        let folder = scratch();
        std::fs::write(folder.path().join("a.conf"), format!("mqtt {{ port: 1883, {keys} }}")).unwrap();
        let output = nats_mode(1).current_dir(&folder).args(["-c", "a.conf", "-t"]).output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains(reason), "{keys}: {error}");
    }
}

#[on_both_servers]
fn with_js_domain_the_hub_keeps_the_sessions_of_a_leaf_node_as_nats_server_does(kind: Kind) {
    let hub = Node::hub(kind, "jetstream { store_dir: store, domain: hub }");
    let start_leaf = || {
        let address = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let leaf = Node::leaf(kind, &hub, &format!("mqtt {{ listen: {address:?}, js_domain: hub }}"));
        leaf.await_leaves(1);
        await_interest(&leaf, &hub, "");
        (leaf, address)
    };
    let login = Login::new(Version::V3_1_1, "d").persistent(60);
    let (first, address) = start_leaf();
    let mut device = Mqtt::connect(&address, login.clone());
    device.listen("t", 1);
    device.close(true);
    Mqtt::connect(&address, Login::new(Version::V3_1_1, "p")).send(Message::new("t", "kept", 1));
    drop(first);
    let (_second, address) = start_leaf();
    assert_eq!(Mqtt::connect(&address, login).payloads(1), ["kept"]);
}
