//! The `mqtt` block of nats.conf, and the subjects of topics, beside nats-server.

use super::{LISTENER, v5};
use crate::harness::cluster::{Kind, Node};
use crate::harness::mqtt::Mqtt;
use crate::harness::nats::Nats;
use crate::harness::server::{nats_mode, scratch};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use std::net::TcpListener;

#[test]
fn topics_have_the_subjects_and_the_qos_header_that_they_have_on_nats_server() {
    let topics = ["a", "/a", "a/", "a//b", "/", "a.b/c", "./..", "spBv1.0/x/", "$a/b", "küche/a*"];
    let play = |kind| {
        // nats-server logs the port that it was given.
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let node =
            Node::start(kind, &format!("jetstream {{ store_dir: store }}\nmqtt {{ listen: {address:?} }}"))?;
        let (mut nats, mut mqtt) =
            (Nats::connect(&node, ""), Mqtt::connect(&address, Login::new(Version::V3_1_1, "d")));
        mqtt.listen("back/#", 0);
        nats.subscribe(">");
        nats.drain();
        let mut seen = Vec::new();
        for topic in topics {
            mqtt.send(Message::new(topic, "mark", 1));
            let message = std::iter::repeat_with(|| nats.message(">"))
                .find(|own| own.payload == b"mark" && !own.subject.starts_with("$MQTT"))?;
            nats.publish(&format!("back.{}", message.subject), "", &[], "");
            mqtt.until(|own| !own.messages.is_empty());
            seen.push((
                message.subject,
                message.headers.contains("Nmqtt-Pub:1") || message.headers.contains("Nmqtt-Pub: 1"),
                mqtt.messages.remove(0).topic,
            ));
        }
        Some(seen)
    };
    let Some(expected) = play(Kind::Nats) else { return };
    assert_eq!(play(Kind::Ringbolt(2)), Some(expected));
}

#[test]
fn the_keys_of_the_block_take_effect_or_are_reported() {
    let keys = "max_ack_pending: 2, reject_qos2_publish: true, downgrade_qos2_subscribe: true, js_domain: hub
                stream_replicas: 1, consumer_inactive_threshold: 1h, js_api_timeout: 10s, ack_wait: 5s";
    let text = format!(
        "jetstream {{ store_dir: store, domain: hub }}\n{}",
        LISTENER.replace('}', &format!("\n{keys} }}"))
    );
    let node = Node::start(Kind::Ringbolt(2), &text).unwrap();
    let output = nats_mode(1).current_dir(&node.folder).args(["-c", "nats.conf", "-t"]).output().unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("ack_wait has no effect"));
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
        ("js_domain: hub", "js_domain must be the domain of this server"),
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
