//! Persistent sessions, takeover, expiry and wills.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_protocol::mqtt::properties::{self as property, Value};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};

fn publish(world: &mut World, topic: &str, payloads: &str, qos: u8) {
    let mut publisher = Device::connect(world, v5(""));
    payloads.split(' ').for_each(|payload| publisher.publish(Message::new(topic, payload, qos)));
    publisher.finish(world);
    publisher.leave(world);
}

#[test]
fn a_session_gets_what_was_published_while_it_was_away_on_any_node_after_a_power_cut() {
    for (site, mut world) in Site::worlds(&Site::STORING, 4, |_| {}) {
        let world = &mut world;
        let version = world.pick(&VERSIONS);
        let mut device = Device::connect(world, Login::new(version, "a.b c").persistent(600));
        publish(world, "t/a", "before", 1);
        for (filter, qos) in [("t/+", 1), ("t/#", 2), ("zero", 0)] {
            device.listen(world, filter, qos);
        }
        device.leave(world);
        publish(world, "t/a", "1 2", 1);
        publish(world, "t/a", "unqueued", 0);
        publish(world, "t", "3", 2);
        site.restart(world);
        assert!(device.resume(world));
        device.expect(world, "1 2 3");
        publish(world, "zero", "4", 1);
        device.expect(world, "4");
        assert!(device.resume(world));
        device.expect(world, "");

        device.leave(world);
        publish(world, "t/a", "discarded", 1);
        Device::connect(world, Login::new(version, "a.b c")).leave(world);
        assert!(!device.resume(world));
        publish(world, "t/a", "unwanted", 1);
        device.expect(world, "");
        world.run(5 * SECOND);
        let state = &world.info((0, ""), "$MQTT")["state"];
        assert_eq!((&state["messages"], &state["consumer_count"]), (&1.into(), &1.into()), "{state}");
    }
}

/// 4.4.0-1.
#[test]
fn unacknowledged_messages_come_again_with_their_packet_ids() {
    for (_, mut world) in Site::worlds(&Site::STORING, 3, |_| {}) {
        let world = &mut world;
        publish(world, "x", "advances the sequence", 1);
        let mut device =
            Device::connect(world, v5("d").persistent(600).with(property::RECEIVE_MAXIMUM, Value::Short(3)));
        device.listen(world, "t", 2);
        let qos = world.pick(&[1, 2]);
        publish(world, "t", "1 2 3 4 5", qos);
        world.run(SECOND);
        device.transfer(world);
        let first: Vec<Heard> = device.heard.drain(..).collect();
        assert_eq!(first.len(), 3, "{first:?}");
        assert!(device.resume(world));
        let again = device.exactly(world, 5);
        for (first, again) in first.into_iter().zip(again) {
            assert!(again.is_duplicate);
            assert_eq!(first, Heard::Publish(Message { is_duplicate: false, ..again }));
        }
    }
}

/// 3.1.4-3.
#[test]
fn a_login_closes_the_earlier_connection_of_its_client_id_on_any_shard_and_node() {
    for (site, mut world) in Site::worlds(&Site::ALL, 3, |world| world.shards_min = 2) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5(""));
        watcher.listen(world, "gone", 0);
        for round in 0..6 {
            let login = v5(&round.to_string()).with_will(Message::new("gone", "will", 0));
            let login =
                if Site::STORING.contains(&site) && round % 2 == 0 { login.persistent(60) } else { login };
            let mut earlier = Device::connect(world, login.clone());
            let mut later = Device::connect(world, login);
            assert_eq!(earlier.ending(world), Some(0x8e));
            later.finish(world);
            watcher.expect(world, "will");
        }
    }
}

#[test]
fn simultaneous_logins_leave_exactly_one_connection() {
    for (site, mut world) in Site::worlds(&Site::ALL, 4, |world| world.shards_min = 2) {
        let world = &mut world;
        for round in 0..12 {
            let persists = Site::STORING.contains(&site) && round % 2 == 0;
            let login = v5(&(round / 4).to_string());
            let mut devices = [(); 3].map(|()| {
                let host = world.pick(site.hosts());
                let mut device = Device::open(
                    world,
                    host,
                    if persists { login.clone().persistent(60) } else { login.clone() },
                );
                device.transfer(world);
                let pause = world.pick(&[0, 50_000, MILLISECOND]);
                world.run(pause);
                device
            });
            world.run(3 * SECOND);
            devices.iter_mut().for_each(|device| device.exchange(world));
            let mut open: Vec<_> =
                devices.into_iter().filter(|device| !world.is_closed(device.socket)).collect();
            assert_eq!(open.len(), 1, "round {round}");
            open[0].greeting(world);
            open[0].listen(world, "t", 1);
            publish(world, "t", "served", 1);
            open[0].expect(world, "served");
            open[0].leave(world);
        }
    }
}

#[test]
fn a_session_expires_after_its_interval_and_leaves_nothing_stored() {
    for (site, mut world) in Site::worlds(&Site::STORING, 2, |_| {}) {
        let world = &mut world;
        let mut devices = [("short", 5), ("long", 1000)].map(|(id, seconds)| {
            let mut device = Device::connect(world, v5(id).persistent(seconds));
            device.listen(world, id, 1);
            device
        });
        // The interval runs from the close.
        world.run(10 * SECOND);
        assert!(devices[0].resume(world));
        devices.iter_mut().for_each(|device| device.leave(world));
        ["short", "long"].iter().for_each(|topic| publish(world, topic, "m", 1));
        site.restart(world);
        world.run(100 * SECOND);
        let state = &world.info((0, ""), "$MQTT")["state"];
        assert_eq!((&state["messages"], &state["consumer_count"]), (&2.into(), &2.into()), "{state}");
        assert_eq!(devices.each_mut().map(|device| device.resume(world)), [false, true]);
        devices[0].expect(world, "");
        devices[1].expect(world, "m");
    }
}

#[test]
fn a_will_is_published_at_any_close_but_a_normal_one() {
    for (_, mut world) in Site::worlds(&Site::ALL, 2, |_| {}) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5(""));
        watcher.listen(world, "gone", 1);
        let connect = |world: &mut World, id: &str, keep_alive_seconds| {
            Device::connect(
                world,
                Login { keep_alive_seconds, ..v5(id).with_will(Message::new("gone", id, 1)) },
            )
        };
        connect(world, "normal", 0).leave(world);
        let dropped = connect(world, "dropped", 0);
        world.close(dropped.socket);
        watcher.expect(world, "dropped");
        for (id, packet, reason) in
            [("asked", &[0xe0, 1, 4][..], None), ("malformed", &[0x36, 0], Some(0x81))]
        {
            let mut device = connect(world, id, 0);
            device.written.push_back(packet.to_vec());
            assert_eq!(device.ending(world), reason);
            watcher.expect(world, id);
        }
        let (mut silent, start) = (connect(world, "silent", 4), world.now);
        assert_eq!(silent.ending(world), Some(0x8d));
        assert!((6 * SECOND..9 * SECOND).contains(&world.now.since(start)));
        watcher.expect(world, "silent");
    }
}

/// 3.1.3-9.
#[test]
fn a_delayed_will_is_cancelled_by_a_resumed_session_on_any_node() {
    for (_, mut world) in Site::worlds(&Site::STORING, 3, |_| {}) {
        let world = &mut world;
        let mut watcher = Device::connect(world, v5(""));
        watcher.listen(world, "gone", 0);
        let will = Message::new("gone", "will", 1).retained().with(property::WILL_DELAY, Value::Long(5));
        let mut device = Device::connect(world, v5("d").persistent(60).with_will(will));
        world.close(device.socket);
        world.run(3 * SECOND);
        assert!(device.resume(world));
        world.run(5 * SECOND);
        world.close(device.socket);
        world.run(4 * SECOND);
        watcher.expect(world, "");
        watcher.expect(world, "will");
        watcher.listen(world, "gone", 0);
        watcher.expect(world, "will");
    }
}

#[test]
fn a_shared_subscription_keeps_messages_for_its_persistent_members() {
    for (site, mut world) in Site::worlds(&Site::STORING, 3, |_| {}) {
        let world = &mut world;
        let mut members = ["a", "b"].map(|id| {
            let mut device = Device::connect(world, v5(id).persistent(600));
            device.listen(world, "$share/g/jobs", 1);
            device.leave(world);
            device
        });
        world.run(60 * SECOND);
        publish(world, "jobs", "1 2 3", 1);
        site.restart(world);
        // The first member takes the messages and fails before it acknowledges them.
        members[0].reopen(world);
        world.until("messages", |world| {
            members[0].transfer(world);
            members[0].heard.len() == 4
        });
        world.close(members[0].socket);
        assert!(members[1].resume(world));
        let mut got: Vec<_> = members[1].exactly(world, 3).into_iter().map(|own| own.payload).collect();
        got.sort();
        assert_eq!(got, ["1", "2", "3"]);
    }
}

#[test]
fn a_server_without_a_store_refuses_what_needs_one() {
    for (_, mut world) in Site::worlds(&[Site::Bare], 1, |_| {}) {
        let world = &mut world;
        assert_eq!(Device::refusal(world, v5("d").persistent(60)), 0x83);
        assert_eq!(Device::refusal(world, Login::new(VERSIONS[0], "d").persistent(60)), 3);
        assert_eq!(Device::refusal(world, v5("d").with_will(Message::new("w", "w", 0).retained())), 0x9a);
        let mut device = Device::connect(world, v5("d"));
        device.publish(Message::new("t", "r", 0).retained());
        assert_eq!(device.ending(world), Some(0x9a));
        assert_eq!(world.logged("set streams_directory"), 4);
    }
}
