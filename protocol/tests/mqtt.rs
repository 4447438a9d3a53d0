//! The MQTT codec: malformed packets, split points, and the mapping of topics and properties.

use crate::checks::mqtt_decode::{check, check_message, check_topic, encoded};
use crate::properties::config;
use proptest::prelude::*;
use ringbolt_protocol::mqtt::decode::{self, Frame, Publish};
use ringbolt_protocol::mqtt::properties::{self, Properties, Value};
use ringbolt_protocol::mqtt::topic::{Filter, subject_of, topic_of};
use ringbolt_protocol::mqtt::{Qos, Reason, Version, sparkplug};

fn message<'a>(properties: &'a [u8], payload: &'a [u8]) -> Publish<'a> {
    Publish {
        qos: Qos::AtLeastOnce,
        retain: true,
        id: 7,
        topic: b"a/b",
        properties: Properties(properties),
        payload,
    }
}

#[test]
fn topics_map_to_the_subjects_of_nats_server_and_back() {
    for (topic, expected) in [
        ("a/b", "a.b"),
        ("/a", "/.a"),
        ("a//b", "a./.b"),
        ("a/", "a./"),
        ("spBv1.0/x", "spBv1//0.x"),
        ("a b/ ", "a/20b./20"),
        ("*/>/a*", "/2a./3e.a*"),
        ("küche/ñ", "küche.ñ"),
    ] {
        let mut subject = String::new();
        subject_of(topic.as_bytes(), &mut subject).unwrap();
        assert_eq!(subject, expected);
        check_topic(topic.as_bytes());
    }
    for subject in ["a.+", "a#", "a/b", "a./2f", "a./41", "a.\0", "a./00", "a./0d/0a", "a\u{85}", "\u{fffe}"]
    {
        assert!(!topic_of(subject.as_bytes(), &mut Vec::new()), "{subject}");
    }
}

/// The rules of section 4.7, on topics.
fn matches(filter: &str, topic: &str) -> bool {
    let (mut wanted, mut levels) = (filter.split('/'), topic.split('/'));
    loop {
        match (wanted.next(), levels.next()) {
            _ if topic.starts_with('$') && filter.starts_with(['+', '#']) => return false,
            (Some("#"), _) | (None, None) => return true,
            (Some(wanted), Some(level)) if wanted == "+" || wanted == level => {}
            _ => return false,
        }
    }
}

#[test]
fn invalid_filters_are_refused() {
    for filter in ["", "a/b+", "a/#/b", "#a", "$share/g", "$share//a", "$share/g/", "$share/+/a"] {
        assert_eq!(Filter::parse(filter).unwrap_err().reason, Reason::INVALID_FILTER, "{filter}");
    }
    let group = |filter| Filter::parse(filter).unwrap().group.unwrap();
    assert_eq!(group("$share/a;ack/x/+"), "a/3back.x.+");
    assert_ne!(group("$share/a.b/c"), group("$share/a/b/c"));
}

#[test]
fn malformed_packets_get_the_reason_code_of_the_standard() {
    let packets: [(&str, &[u8], u8); 20] = [
        ("2.1.3-1", b"\x80\0\x01\0\0\x01a\0", 0x81),
        ("3.6.1-1", b"\x60\0\x01", 0x81),
        ("type 0", b"\x00", 0x81),
        ("3.3.1-4", b"\x36\0\x01a\0\x01\0", 0x81),
        ("3.3.1-2", b"\x38\0\x01a\0", 0x81),
        ("2.2.1-3", b"\x32\0\x01a\0\0\0", 0x82),
        ("a long topic", b"\x30\0\x09a\0", 0x81),
        ("long properties", b"\x30\0\x01a\x09", 0x81),
        ("1.5.5-1", b"\x30\0\x01a\x80\0", 0x81),
        ("a repeated property", b"\x30\0\x01a\x04\x01\0\x01\0", 0x82),
        ("a property of CONNECT", b"\x30\0\x01a\x02\x17\0", 0x81),
        ("3.3.4-6", b"\x30\0\x01a\x02\x0b\x01", 0x82),
        ("1.5.4-2", b"\x30\0\x01a\x04\x03\0\x01\0", 0x81),
        ("1.5.4-1", b"\x82\0\x01\0\0\x03\xed\xa0\x80\0", 0x81),
        ("3.8.3-2", b"\x82\0\x01\0", 0x82),
        ("3.8.3-5", b"\x82\0\x01\0\0\x01a\x40", 0x81),
        ("3.8.3-4", b"\x82\0\x01\0\0\x0a$share/g/a\x04", 0x82),
        ("3.10.3-2", b"\xa2\0\x01\0", 0x82),
        ("3.1.0-2", b"\x10", 0x82),
        ("a ping with a body", b"\xc0\0", 0x81),
    ];
    for (rule, packet, reason) in packets {
        let violation = decode::packet(packet[0], &packet[1..], Version::V5).expect_err(rule);
        assert_eq!(violation.reason, Reason(reason), "{rule}");
    }
    let logins: [(&str, &[u8], u8); 7] = [
        ("3.1.2-2", b"\x06\x02\0\0\0\0", 0x84),
        ("3.1.2-3", b"\x05\x03\0\0\0\0\0", 0x81),
        ("3.1.2-11", b"\x05\x0a\0\0\0\0\0", 0x81),
        ("3.1.2-17", b"\x05\x82\0\0\0\0\0", 0x81),
        ("3.1.2-16", b"\x05\x02\0\0\0\0\0\0\0", 0x81),
        ("Receive Maximum 0", b"\x05\x02\0\0\x03\x21\0\0\0\0", 0x82),
        ("a password alone in 3.1.1", b"\x04\x42\0\0\0\0\0\0", 0x81),
    ];
    for (rule, login, reason) in logins {
        let violation = decode::connect(&[b"\0\x04MQTT", login].concat()).expect_err(rule);
        assert_eq!(violation.reason, Reason(reason), "{rule}");
    }
    assert!(decode::connect(b"\0\x04MQTT\x05\x42\0\0\0\0\0\0\x01p").is_ok(), "a password alone in version 5");
    assert!(decode::frame(b"\x30\xff\xff\xff\xff").is_err());
}

#[test]
fn version_3_1_allows_repeated_packets_and_missing_credentials() {
    for packet in [&b"\x8a\0\x01\0\x01a\0"[..], b"\xaa\0\x01\0\x01a", b"\x6a\0\x01", b"\x60\0\x01"] {
        assert!(decode::packet(packet[0], &packet[1..], Version::V3_1).is_ok());
        assert!(decode::packet(packet[0], &packet[1..], Version::V3_1_1).is_err());
    }
    let connect = decode::connect(b"\0\x06MQIsdp\x83\xcb\0\0\0\x01c").unwrap();
    assert_eq!((connect.is_bridge, connect.client_id, connect.user), (true, "c", None));
    for name in [&b"\0\x06MQIsdp\x04"[..], b"\0\x04MQTT\x03"] {
        assert_eq!(decode::version(name).unwrap_err().reason, Reason::UNSUPPORTED_VERSION);
    }
}

#[test]
fn a_death_gets_a_timestamp_and_keeps_its_other_fields() {
    let stamp = |payload: &[u8]| sparkplug::with_timestamp(payload, 300);
    assert_eq!(stamp(b"\x08\x01\x12\x02\x08\x01").unwrap(), b"\x08\xac\x02\x12\x02\x08\x01");
    assert_eq!(stamp(b"\x18\x07").unwrap(), b"\x18\x07\x08\xac\x02");
    for payload in [&b"{}"[..], b"\x08", b"\x12\x05a", b"\0\0", &[0xff; 12]] {
        assert_eq!(stamp(payload), None);
    }
}

#[test]
fn every_prefix_of_a_packet_is_incomplete_or_knows_the_full_length() {
    for bytes in [0, 100, 119, 120, 16_375, 16_376] {
        let packet = encoded(&message(b"", &vec![b'x'; bytes]), Version::V5, false);
        let whole @ Frame { body, end } = decode::frame(&packet).unwrap().unwrap();
        assert_eq!(end, packet.len());
        for cut in 0..packet.len() {
            assert_eq!(decode::frame(&packet[..cut]), Ok((cut >= body).then_some(whole)), "{bytes} at {cut}");
        }
    }
}

proptest! {
    #![proptest_config(config())]

    #[test]
    fn a_pattern_matches_the_subjects_of_the_topics_that_its_filter_matches(
        filter in "([a.$ *]{0,2}/|\\+/){0,3}([a.$ *]{1,2}|\\+|#)",
        topic in "[a.$ */]{1,6}",
    ) {
        let mut subject = String::new();
        subject_of(topic.as_bytes(), &mut subject).unwrap();
        check_topic(topic.as_bytes());
        prop_assert_eq!(Filter::parse(&filter).unwrap().matches(&subject), matches(&filter, &topic));
    }

    #[test]
    fn properties_survive_as_headers(
        pairs in prop::collection::vec(("(Mqtt-Retain|a|[ -~]{0,4})", "[ a%=:\u{2028}é]{0,5}"), 0..5),
        correlation in prop::collection::vec(any::<u8>(), 0..9),
    ) {
        let mut all = Vec::new();
        properties::put(properties::CORRELATION_DATA, Value::Binary(&correlation), &mut all);
        for (name, value) in &pairs {
            properties::put(properties::USER_PROPERTY, Value::Pair(name, value), &mut all);
        }
        check_message(&message(&all, b""));
    }

    #[test]
    fn any_bytes_are_decoded_or_refused(first: u8, body in prop::collection::vec(0u8..40, 0..24)) {
        check(&[&[first], &body[..]].concat());
    }
}
