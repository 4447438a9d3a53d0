//! Malformed packets, slow clients and full stores.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_protocol::mqtt::properties::{self as property, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;

#[test]
fn a_malformed_packet_closes_only_its_connection_with_the_reason_of_the_standard() {
    let cases: &[(&[u8], u8)] = &[
        (b"\x00\x00", 0x81),
        (b"\x30\xff\xff\xff\xff\x01", 0x81),
        (b"\x30\xff\xff\xff\x7f", 0x95),
        (b"\x36\x06\0\x01t\0\x01\0", 0x81),
        (b"\x30\x02\0\x09", 0x81),
        (b"\x30\x04\0\x01#\0", 0x90),
        (b"\x30\x04\0\x01\xff\0", 0x81),
        (b"\x30\x03\0\0\0", 0x82),
        (b"\x30\x07\0\x01t\x03\x23\x01\x00", 0x94),
        (b"\x30\x06\0\0\x03\x23\0\x01", 0x82),
        (b"\x80\x07\0\x01\0\0\x01t\0", 0x81),
        (b"\x82\x03\0\x01\0", 0x82),
        (b"\xc0\x01\0", 0x81),
        (b"\xe0\x07\0\x05\x11\0\0\0\x01", 0x82),
        (&v5("again").packet(), 0x82),
    ];
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        let mut bystander = Device::connect(world, v5(""));
        for &(packet, reason) in cases {
            let mut device = Device::connect(world, v5(""));
            device.written.push_back(packet.to_vec());
            assert_eq!(device.ending(world), Some(reason), "{packet:02x?}");
        }
        bystander.finish(world);
        let mut old = Device::open(world, 0, Login::new(VERSIONS[0], ""));
        old.written = [b"\x10\x0f\0\x06MQIsdp\x02\x02\0\0\0\x01a".to_vec()].into();
        assert_eq!(old.ending(world), Some(1));
        assert_eq!(
            Device::refusal(world, v5("").with(property::AUTHENTICATION_METHOD, Value::Text("SCRAM"))),
            0x8c
        );
        assert_eq!(bystander.listen(world, "a/b+", 0), 0x8f);
    }
}

#[test]
fn a_client_that_withholds_its_acknowledgements_is_disconnected_unless_its_messages_are_stored() {
    for (_, mut world) in Site::worlds(&Site::STORING, 2, |world| world.mqtt.in_flight_max = 10) {
        let world = &mut world;
        let [mut live, mut stored] =
            [v5("live"), v5("stored").persistent(60)].map(|login| Device::connect(world, login));
        assert_eq!([&mut live, &mut stored].map(|device| device.listen(world, "t", 1)), [1, 1]);
        let mut publisher = Device::connect(world, v5(""));
        (0..1500).for_each(|number| publisher.publish(Message::new("t", &format!("{number:500}"), 1)));
        publisher.finish(world);
        stored.transfer(world);
        assert_eq!(stored.heard.len(), 10);
        assert_eq!(live.ending(world), Some(0x97));
        assert_eq!(world.count(live.host, Counter::ConnectionsClosedSlowConsumer), 1);
        let numbers =
            stored.exactly(world, 1500).into_iter().map(|own| own.payload.trim().parse::<usize>().unwrap());
        assert!(numbers.eq(0..1500));
    }
}

/// 3.1.2-25.
#[test]
fn a_message_above_the_maximum_packet_size_of_a_client_is_skipped() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        for login in [v5("a"), v5("b").persistent(60)] {
            let mut device =
                Device::connect(world, login.with(property::MAXIMUM_PACKET_SIZE, Value::Long(50)));
            device.listen(world, "t", 1);
            device.send(world, Message::new("t", &"x".repeat(50), 1));
            device.send(world, Message::new("t", "small", 1));
            device.expect(world, "small");
            device.leave(world);
        }
        assert_eq!(world.count(0, Counter::DropsMqttLimits), 2);
    }
}

#[test]
fn an_abandoned_session_is_deleted_at_its_limit_and_its_client_is_told() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, |world| world.mqtt.queued_max = 20) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(3600));
        device.listen(world, "t", 1);
        device.leave(world);
        let mut publisher = Device::connect(world, v5(""));
        (0..21).for_each(|_| publisher.publish(Message::new("t", "m", 1)));
        publisher.finish(world);
        world.run(150 * SECOND);
        assert_eq!(world.logged("see mqtt_queued_max"), 1);
        assert!(!device.resume(world));
        device.expect(world, "");
    }
}

#[test]
fn a_full_store_acknowledges_nothing_more_and_a_session_can_empty_it() {
    let limited = |world: &mut World| {
        world.access.allow_streams(0, Some(AccountLimits { max_storage: 200_000, ..AccountLimits::NONE }));
        world.mqtt.queued_percent = Some(100);
    };
    for (_, mut world) in Site::worlds(&Site::STORING, 1, limited) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(3600));
        device.listen(world, "t", 1);
        device.leave(world);
        let (mut publisher, mut acknowledged) = (Device::connect(world, v5("")), 0);
        while publisher.answers.is_empty() {
            assert!(acknowledged < 1000, "the limit does not apply");
            publisher.publish(Message::new("t", &"x".repeat(1000), 1));
            publisher.until(world, "answer", |own, _| own.in_flight() == 0 || !own.answers.is_empty());
            acknowledged += 1 - publisher.in_flight();
        }
        assert_eq!(publisher.answers, [Heard::Disconnect(0x97)]);
        assert!(device.resume(world));
        device.exactly(world, acknowledged);
        world.run(2 * SECOND);
        publisher.resume(world);
        publisher.finish(world);
        device.exactly(world, 1);
    }
}

#[test]
fn a_full_store_takes_the_acknowledgements_of_qos_2_and_deletions_of_retained_messages() {
    for max_bytes_required in [false, true] {
        let limited = |world: &mut World| {
            let limits = AccountLimits { max_storage: 200_000, max_bytes_required, ..AccountLimits::NONE };
            world.access.allow_streams(0, Some(limits));
            world.mqtt.queued_percent = Some(100);
        };
        for (_, mut world) in Site::worlds(&Site::STORING, 1, limited) {
            let world = &mut world;
            let mut device = Device::connect(world, v5("d").persistent(3600));
            device.listen(world, "t", 2);
            device.send(world, Message::new("r", "kept", 1).retained());
            let mut growing = Device::connect(world, v5("g").persistent(3600));
            device.leave(world);
            let (mut publisher, mut acknowledged) = (Device::connect(world, v5("")), 0);
            while publisher.answers.is_empty() {
                assert!(acknowledged < 5000, "the limit does not apply");
                publisher.publish(Message::new("t", "x", 2));
                publisher.until(world, "answer", |own, _| own.in_flight() == 0 || !own.answers.is_empty());
                acknowledged += 1 - publisher.in_flight();
            }
            let mut cleaner = Device::connect(world, v5(""));
            cleaner.send(world, Message::new("r", "", 0).retained());
            cleaner.listen(world, "r", 1);
            cleaner.expect(world, "");
            growing.subscribe(&"grows".repeat(200), 0, &[]);
            assert_eq!(growing.ending(world), Some(0x97));
            assert!(device.resume(world));
            device.exactly(world, acknowledged);
            device.finish(world);
            world.run(2 * SECOND);
            device.send(world, Message::new("t", "room", 2));
            device.expect(world, "room");
        }
    }
}

#[test]
fn messages_above_the_size_of_a_pull_reach_all_sessions_and_one_member() {
    let limited =
        |world: &mut World| (world.memory_bytes_max, world.payload_bytes_max) = (16 << 20, 64 << 10);
    for (_, mut world) in Site::worlds(&Site::STORING, 2, limited) {
        let world = &mut world;
        let mut devices: Vec<Device> =
            (0..40).map(|number| Device::connect(world, v5(&number.to_string()).persistent(600))).collect();
        devices[..36].iter_mut().for_each(|device| _ = device.listen(world, "t", 1));
        devices[36..].iter_mut().for_each(|device| _ = device.listen(world, "$share/g/t", 1));
        let mut publisher = Device::connect(world, v5(""));
        (0..5).for_each(|number| publisher.send(world, Message::new("t", &format!("{number:60000}"), 1)));
        for _ in 0..300 {
            devices.iter_mut().for_each(|device| device.exchange(world));
            world.run(SECOND / 100);
        }
        assert!(devices[..36].iter().all(|device| device.messages.len() == 5));
        assert_eq!(devices[36..].iter().map(|device| device.messages.len()).sum::<usize>(), 5);
    }
}

#[test]
fn a_stream_of_all_subjects_with_one_token_leaves_room_for_the_store() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| {}) {
        let world = &mut world;
        let created = world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["*"]}"#);
        assert_eq!(created["config"]["name"], "S");
        assert_eq!(Device::connect(world, v5("d").persistent(60)).listen(world, "t", 1), 1);
    }
}

#[test]
fn every_packet_id_of_qos_2_may_be_open_at_once() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.events_per_check = 1024) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(60));
        for id in 1..=u16::MAX {
            world.write(device.socket, &[&b"\x34\x06\0\x01t"[..], &id.to_be_bytes(), b"\0"].concat());
        }
        world.until("every PUBREC", |world| {
            device.transfer(world);
            device.heard.len() == usize::from(u16::MAX)
        });
        world.run(5 * SECOND);
        assert!(world.info((0, ""), "$MQTT")["state"]["bytes"].as_u64().unwrap() < 16 << 10);
    }
}

#[test]
fn a_shutdown_tells_the_clients_and_keeps_their_sessions() {
    for (site, mut world) in Site::worlds(&Site::STORING, 2, |_| {}) {
        let world = &mut world;
        let mut device = Device::connect(world, v5("d").persistent(60));
        device.listen(world, "t", 1);
        device.send(world, Message::new("t", "seen", 1));
        device.expect(world, "seen");
        world.drain(device.host);
        assert_eq!(device.ending(world), Some(0x8b));
        world.until("the exit", |world| !world.is_running(device.host));
        site.start(device.host, world);
        Device::connect(world, v5("")).send(world, Message::new("t", "queued", 1));
        assert!(device.resume(world));
        device.expect(world, "queued");
    }
}

#[test]
fn properties_count_towards_the_byte_rate() {
    let limited = |world: &mut World| {
        world.rates.bytes.connection = 1000;
        world.rates.burst_nanos = SECOND;
    };
    for (_, mut world) in Site::worlds(&[Site::Bare], 1, limited) {
        let mut device = Device::connect(&mut world, v5(""));
        let message =
            Message::new("t", "", 1).with(property::USER_PROPERTY, Value::Pair("k", &"v".repeat(500)));
        let start = world.now;
        (0..10).for_each(|_| device.publish(message.clone()));
        device.finish(&mut world);
        assert!(world.now.since(start) > 3 * SECOND);
    }
}
