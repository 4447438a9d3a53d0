//! Properties of the MQTT decoder and of the mappings to subjects and headers that hold for any input.

use ringbolt_protocol::headers;
use ringbolt_protocol::mqtt::decode::{self, Connect, Frame, Packet, Publish};
use ringbolt_protocol::mqtt::encode::PublishHead;
use ringbolt_protocol::mqtt::message::{DeliveryHeaders, write_block, write_properties};
use ringbolt_protocol::mqtt::properties::{self, Properties};
use ringbolt_protocol::mqtt::topic::{Filter, subject_of, topic_of};
use ringbolt_protocol::mqtt::{Qos, Version, sparkplug};
use ringbolt_protocol::subject::{Pattern, Subject, is_literal};

pub fn check(input: &[u8]) {
    check_topic(input);
    check_block(input);
    check_run(input);
    if let Ok(filter) = str::from_utf8(input) {
        check_filter(filter);
    }
    check_connect(b"\0\x04MQTT", input);
    check_connect(b"\0\x06MQIsdp", input);
    check_death(input);
    let Some((&first, body)) = input.split_first() else { return };
    if let Ok(packet) = decode::packet(first, body, Version::V3_1_1) {
        assert_eq!(decode::packet(first, body, Version::V3_1), Ok(packet));
    }
    for version in [Version::V3_1, Version::V3_1_1, Version::V5] {
        match decode::packet(first, body, version) {
            Ok(Packet::Publish(publish)) => {
                check_message(&publish);
                let again = encoded(&publish, version, first & 8 != 0);
                let Frame { body: start, end } = decode::frame(&again).unwrap().unwrap();
                assert_eq!((again[0], &again[start..], end), (first, body, again.len()));
            }
            Ok(Packet::Subscribe(_, filters) | Packet::Unsubscribe(_, filters)) => {
                assert!(filters.map(|(filter, ..)| check_filter(filter)).count() > 0);
            }
            _ => {}
        }
    }
}

/// The flag of a bridge changes nothing else.
fn check_connect(name: &[u8], input: &[u8]) {
    let Some((&level, rest)) = input.split_first() else { return };
    let [plain, flagged] = [level & 0x7f, level | 0x80].map(|level| [name, &[level], rest].concat());
    let connect = decode::connect(&plain);
    let is_bridge = decode::version(&plain) != Ok(Version::V5);
    assert_eq!(decode::connect(&flagged), connect.map(|connect| Connect { is_bridge, ..connect }));
    if let Ok(connect) = connect {
        assert!(!connect.is_bridge);
        connect.will.iter().for_each(check_message);
    }
}

/// A payload stays valid with a new timestamp, and the next one leaves no trace of it.
fn check_death(payload: &[u8]) {
    let Some(stamped) = sparkplug::with_timestamp(payload, u64::MAX) else { return };
    assert!(stamped.len() <= payload.len() + 11);
    assert_eq!(sparkplug::with_timestamp(&stamped, 1), sparkplug::with_timestamp(payload, 1));
}

pub fn encoded(publish: &Publish<'_>, version: Version, is_duplicate: bool) -> Vec<u8> {
    let Publish { qos, retain, id, topic, properties, payload } = *publish;
    let head = PublishHead { version, qos, retain, is_duplicate, id, topic, properties: properties.0 };
    let mut out = Vec::new();
    head.put(payload.len(), &mut out);
    out.extend_from_slice(payload);
    assert_eq!(out.len(), head.packet_bytes(payload.len()));
    out
}

/// A topic has a subject that any link can carry, and comes back from it. No subject gives an invalid topic.
pub fn check_topic(text: &[u8]) {
    let (mut subject, mut topic) = (String::new(), Vec::new());
    if subject_of(text, &mut subject).is_ok() && text.len() < 1 << 16 {
        assert!(Subject::relaxed(subject.as_bytes()).is_ok() && is_literal(&subject), "{subject}");
        assert!(subject.bytes().all(|byte| byte > b' ' && byte != 0x7f), "{subject:?}");
        assert!(topic_of(subject.as_bytes(), &mut topic) && topic == text, "{subject}");
    }
    if Subject::relaxed(text).is_ok() && topic_of(text, &mut topic) {
        subject_of(&topic, &mut subject).expect("a valid topic");
        assert_eq!(subject.split('.').count(), text.split(|&byte| byte == b'.').count());
    }
}

fn check_filter(text: &str) {
    let Ok(filter) = Filter::parse(text) else { return };
    assert!(filter.patterns().all(|pattern| Pattern::relaxed(pattern.as_bytes()).is_ok()), "{filter:?}");
    assert!(filter.group.iter().flat_map(|group| group.bytes()).all(|byte| byte > b' ' && byte != b';'));
}

/// The properties of a message come back from its headers, in their order.
pub fn check_message(publish: &Publish<'_>) {
    let (mut block, mut again) = (Vec::new(), Vec::new());
    write_block(publish, 0, &mut block);
    let read = DeliveryHeaders::read(&block);
    assert_eq!((read.qos, read.retain), (publish.qos, publish.retain));
    assert_eq!(block.windows(4).position(|end| end == b"\r\n\r\n"), Some(block.len() - 4));
    if headers::without_owned(&block).is_some() {
        return;
    }
    write_properties(&block, &mut again);
    let apart = [
        properties::MESSAGE_EXPIRY,
        properties::RESPONSE_TOPIC,
        properties::TOPIC_ALIAS,
        properties::WILL_DELAY,
    ];
    let carried = publish.properties.iter().filter(|(id, _)| !apart.contains(id));
    assert!(carried.eq(Properties(&again).iter()), "{}", String::from_utf8_lossy(&block));
    assert_eq!(read.has_properties, !again.is_empty());
}

/// Any header block gives valid properties.
fn check_block(block: &[u8]) {
    let mut written = Vec::new();
    write_properties(block, &mut written);
    let properties = Properties(&written);
    let publish =
        Publish { qos: Qos::AtMostOnce, retain: false, id: 0, topic: b"t", properties, payload: b"" };
    let packet = encoded(&publish, Version::V5, false);
    let body = &packet[decode::frame(&packet).unwrap().unwrap().body..];
    assert_eq!(decode::packet(packet[0], body, Version::V5), Ok(Packet::Publish(publish)));
}

/// A run has the messages that the decoder finds one by one.
fn check_run(input: &[u8]) {
    let (mut spans, mut start) = (Vec::new(), 0);
    decode::scan_run(input, b"\0\x01t", 100, 1000, &mut spans);
    for span in spans {
        let Frame { body, end } = decode::frame(&input[start..]).unwrap().unwrap();
        let packet = decode::packet(input[start], &input[start + body..start + end], Version::V3_1_1);
        let (qos, properties, payload) = (Qos::AtMostOnce, Properties::default(), span.payload(input));
        assert_eq!(
            packet,
            Ok(Packet::Publish(Publish { qos, retain: false, id: 0, topic: b"t", properties, payload }))
        );
        start += end;
    }
}
