//! Version 3.1, bridges, packet sizes, deadlines and repeated packets.

use super::device::{Device, Site, v5};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_protocol::mqtt::properties::{self as property, Value};
use ringbolt_protocol::mqtt::{AckKind, Version};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

#[test]
fn version_3_1_needs_a_client_id_and_resumes_without_the_session_flag() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        assert_eq!(Device::refusal(world, Login::new(Version::V3_1, "")), 2);
        let mut device = Device::connect(world, Login::new(Version::V3_1, &"long".repeat(9)).persistent(1));
        device.listen(world, "t", 2);
        device.leave(world);
        Device::connect(world, v5("")).send(world, Message::new("t", "queued", 2));
        assert!(!device.resume(world));
        device.expect(world, "queued");
    }
}

#[test]
fn a_bridge_gets_the_retain_flag_and_none_of_its_own_messages() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |_| {}) {
        let world = &mut world;
        let mut other = Device::connect(world, v5(""));
        for version in [Version::V3_1, Version::V3_1_1] {
            let topic = version.name();
            let login = Login { is_bridge: true, ..Login::new(version, topic) };
            let mut bridge = Device::connect(world, login.persistent(1));
            bridge.listen(world, topic, 2);
            for qos in 0..3 {
                bridge.send(world, Message::new(topic, "own", qos));
                other.send(world, Message::new(topic, "other", qos).retained());
                assert!(bridge.exactly(world, 1)[0].retain);
                bridge.resume(world);
                world.run(SECOND / 10);
            }
        }
    }
}

/// 3.1.2-24.
#[test]
fn no_answer_exceeds_the_maximum_packet_size() {
    let limited = |id, bytes| v5(id).with(property::MAXIMUM_PACKET_SIZE, Value::Long(bytes));
    let bare = |reason| Heard::ConnAck { has_session: false, reason, properties: Vec::new() };
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        assert_eq!(Device::open(world, 0, limited("d", 4)).ending(world), None);
        assert_eq!(Device::open(world, 0, limited("d", 5)).answer(world), bare(0));
        assert_eq!(Device::open(world, 0, limited("", 20)).answer(world), bare(0x95), "the assigned id");
        let enhanced = limited("d", 20).with(property::AUTHENTICATION_METHOD, Value::Text("SCRAM"));
        assert_eq!(Device::open(world, 0, enhanced).answer(world), bare(0x8c));
        for two_filters in [&b"\x82\x0b\0\x09\0\0\x01a\0\0\x01b\0"[..], b"\xa2\x09\0\x09\0\0\x01a\0\x01b"] {
            let mut device = Device::connect(world, limited("d", 6));
            assert_eq!(device.listen(world, "t", 0), 0);
            device.written.push_back(two_filters.to_vec());
            device.ending(world);
            assert_eq!(device.answers, [Heard::Disconnect(0x95)]);
        }
    }
}

#[test]
fn no_session_gets_a_message_after_its_deadline() {
    let until = |time: &str, payload| {
        let deadline = format!("2027-01-15T{time}Z");
        Message::new("t", payload, 1)
            .with(property::USER_PROPERTY, Value::Pair("Ringbolt-Deadline", &deadline))
    };
    // The clocks start at 08:00.
    let prepare = |world: &mut World| {
        world.unix_epoch_nanos = 1_800_000_000 * SECOND;
        world.mqtt.in_flight_max = 1;
    };
    for (_, mut world) in Site::worlds(&[Site::Single], 2, prepare) {
        let world = &mut world;
        let sessions = [(v5("a"), "t"), (v5("b").persistent(600), "t"), (v5("c"), "$share/g/t")];
        let devices = sessions.map(|(login, filter)| {
            let mut device = Device::connect(world, login);
            device.listen(world, filter, 1);
            device
        });
        let mut publisher = Device::connect(world, v5(""));
        publisher.send(world, until("07:00:00", "past"));
        publisher.send(world, until("09:00:00", "first"));
        publisher.send(world, until("08:00:20", "waiting").retained());
        publisher.send(world, until("09:00:00", "last"));
        world.run(20 * SECOND);
        for mut device in devices {
            device.expect(world, "first last");
        }
        publisher.listen(world, "t", 1);
        publisher.expect(world, "");
    }
}

fn with_ack_wait(world: &mut World) {
    world.mqtt.ack_wait_nanos = Some(2 * SECOND);
}

/// The packets that have arrived after this time, and are not answered.
fn heard_after(seconds: u64, device: &mut Device, world: &mut World) -> Vec<Heard> {
    world.run(seconds * SECOND);
    device.transfer(world);
    device.heard.iter().cloned().collect()
}

#[test]
fn a_client_of_version_3_gets_an_unacknowledged_packet_again_after_ack_wait() {
    for (_, mut world) in Site::worlds(&[Site::Single], 2, with_ack_wait) {
        let world = &mut world;
        let mut publisher = Device::connect(world, v5(""));
        let mut recent = Device::connect(world, v5(""));
        recent.listen(world, "t", 2);
        for (qos, clean_start) in [(1, true), (2, true), (1, false), (2, false)] {
            let mut device =
                Device::connect(world, Login { clean_start, ..Login::new(Version::V3_1_1, "d") });
            device.listen(world, "t", 2);
            publisher.send(world, Message::new("t", "m", qos));
            assert_eq!(heard_after(1, &mut device, world).len(), 1);
            let Some(Heard::Publish(first)) = device.heard.pop_front() else { panic!("no PUBLISH") };
            let release = Heard::Ack(AckKind::PubRel, first.id, 0);
            let again = Heard::Publish(Message { is_duplicate: true, ..first });
            assert_eq!(heard_after(2, &mut device, world), [again]);
            device.exchange(world);
            if qos == 2 {
                assert_eq!(heard_after(3, &mut device, world), [release.clone(), release]);
                device.exchange(world);
            }
            assert_eq!(heard_after(3, &mut device, world), []);
            device.leave(world);
        }
        assert_eq!(heard_after(0, &mut recent, world).len(), 4);
    }
}

#[test]
fn the_copies_for_ack_wait_are_bounded_and_lose_no_message() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, with_ack_wait) {
        let world = &mut world;
        let mut device = Device::connect(world, Login::new(Version::V3_1_1, "d").persistent(1));
        device.listen(world, "t", 1);
        let mut publisher = Device::connect(world, v5(""));
        (0..300).for_each(|_| publisher.publish(Message::new("t", &"x".repeat(1000), 1)));
        publisher.finish(world);
        assert!((1..70).contains(&heard_after(1, &mut device, world).len()));
        device.exactly(world, 300);
    }
}
