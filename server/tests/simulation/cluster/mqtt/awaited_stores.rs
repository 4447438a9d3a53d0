//! A server without streams acknowledges only what every store has.

use super::device::{Device, Site, v5};
use super::regions::{EAST, ROUTED, WEST, expect_retained, isolate, regions, resume, send, session};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, member};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;

const LEAF: Host = 5;

/// The hub has the session `offline`.
fn cut_off_leaves() -> impl Iterator<Item = World> {
    Site::worlds(&[Site::Single], 2, |_| ()).map(|(_, mut world)| {
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        session(&mut world, 0, "offline", "t").leave(&mut world);
        isolate(&mut world, LEAF);
        world
    })
}

#[track_caller]
fn publish_unacknowledged(world: &mut World, device: &mut Device, payload: &str) {
    device.publish(Message::new("t", payload, 1));
    device.exchange(world);
    world.run(5 * SECOND);
    device.exchange(world);
    assert_eq!(device.in_flight(), 1);
}

#[test]
fn an_acknowledged_message_survives_the_crash_of_a_leaf_node_that_was_cut_off() {
    for mut world in cut_off_leaves() {
        let world = &mut world;
        let mut device = Device::connect_to(world, LEAF, v5(""));
        publish_unacknowledged(world, &mut device, "kept");
        world.heal();
        device.finish(world);
        world.kill(LEAF);
        resume(world, 0, "offline").expect(world, "kept");
    }
}

#[test]
fn a_long_outage_disconnects_the_publisher_and_leaves_no_copy_of_its_attempt() {
    for mut world in cut_off_leaves() {
        let world = &mut world;
        let will = Message::new("t", "will", 1);
        let mut device = Device::connect_to(world, LEAF, v5("").with_will(will));
        device.send(world, Message::new("state", "unawaited", 0).retained());
        publish_unacknowledged(world, &mut device, "attempt");
        assert_eq!((device.ending(world), device.in_flight()), (Some(0x89), 1));
        world.heal();
        resume(world, 0, "offline").expect(world, "will");
        expect_retained(world, 0, "state", "unawaited");
    }
}

#[test]
fn a_leaf_node_that_has_never_reached_a_store_acknowledges_nothing() {
    for mut world in cut_off_leaves() {
        let world = &mut world;
        world.kill(LEAF);
        world.start(LEAF, &leaf(hub(LEAF), 0));
        let mut device = Device::connect_to(world, LEAF, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
        assert_eq!(device.ending(world), Some(0x89));
        assert!(world.logged("mqtt_await_store") > 0);
        world.heal();
        send(world, LEAF, Message::new("t", "later", 1));
        resume(world, 0, "offline").expect(world, "later");
    }
}

#[test]
fn a_message_that_is_too_large_for_the_hub_is_not_acknowledged() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.payload_bytes_max = 8 << 10) {
        let world = &mut world;
        world.payload_bytes_max = 32 << 10;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        let mut device = Device::connect_to(world, LEAF, v5(""));
        device.send(world, Message::new("t", &"x".repeat(8000), 1));
        publish_unacknowledged(world, &mut device, &"x".repeat(9000));
    }
}

#[test]
fn a_leaf_node_acknowledges_nothing_after_days_without_its_hub() {
    for mut world in cut_off_leaves() {
        let world = &mut world;
        for _ in 0..3 {
            world.suspend(86_400 * SECOND);
            world.run(2 * SECOND);
        }
        let mut device = Device::connect_to(world, LEAF, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
    }
}

#[test]
fn a_server_without_streams_waits_for_every_region_and_leaves_no_copy_of_an_attempt() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        for host in [WEST, EAST] {
            session(world, host, "offline", "t").leave(world);
        }
        isolate(world, EAST);
        let mut device = Device::connect_to(world, ROUTED, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
        device.ending(world);
        world.heal();
        send(world, ROUTED, Message::new("t", "kept", 1));
        world.kill(ROUTED);
        for host in [WEST, EAST] {
            resume(world, host, "offline").expect(world, "kept");
        }
    }
}

#[test]
fn a_member_without_streams_that_starts_alone_acknowledges_nothing() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 1, |_| ()) {
        let world = &mut world;
        world.start(ROUTED, &member(ROUTED, "c", &[0]));
        isolate(world, ROUTED);
        let mut device = Device::connect_to(world, ROUTED, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
    }
}

#[test]
fn members_without_streams_wait_for_the_routes_that_have_not_answered() {
    for (site, mut world) in Site::worlds(&[Site::Cluster, Site::Routed], 1, |_| ()) {
        let world = &mut world;
        if site == Site::Cluster {
            session(world, 0, "offline", "t").leave(world);
        }
        site.hosts().iter().for_each(|&host| world.kill(host));
        for host in [3, 4] {
            let mut settings = member(host, "c", &[0, 1, 2, 3, 4]);
            settings.routes.as_mut().expect("a member").expected_nodes = 5;
            world.start(host, &settings);
        }
        world.run(10 * SECOND);
        let mut device = Device::connect_to(world, 3, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
        device.ending(world);
        site.hosts().iter().for_each(|&host| site.start(host, world));
        world.run(20 * SECOND);
        send(world, 3, Message::new("t", "kept", 1));
        if site == Site::Cluster {
            resume(world, 0, "offline").expect(world, "kept");
        }
    }
}

#[test]
fn a_leaf_node_whose_hub_has_no_store_acknowledges_also_during_an_outage() {
    for (_, mut world) in Site::worlds(&[Site::Bare], 2, |_| ()) {
        let world = &mut world;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        send(world, LEAF, Message::new("t", "linked", 1));
        isolate(world, LEAF);
        world.suspend(2 * 86_400 * SECOND);
        world.run(2 * SECOND);
        send(world, LEAF, Message::new("t", "apart", 1));
    }
}

#[test]
fn a_hub_that_refuses_one_topic_takes_the_others_of_its_leaf_node() {
    for (_, mut world) in Site::worlds(&[Site::Single], 2, |world| world.stored_bytes_max = Some(100_000)) {
        let world = &mut world;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        session(world, 0, "away", "full").leave(world);
        session(world, 0, "offline", "t").leave(world);
        let mut publisher = Device::connect_to(world, LEAF, v5(""));
        let will = Message::new("full", "will", 1);
        let mut others = [v5(""), v5("").with_will(will)].map(|login| Device::connect_to(world, LEAF, login));
        let mut count = 0;
        while publisher.answers.is_empty() {
            assert!(count < 100, "nothing is refused");
            publisher.publish(Message::new("full", &"x".repeat(2000), 1));
            publisher.until(world, "answer", |own, _| own.in_flight() == 0 || !own.answers.is_empty());
            count += 1 - publisher.in_flight();
        }
        for (device, topic) in others.iter_mut().zip(["t", "full"]) {
            device.publish(Message::new(topic, "1", 1));
            device.transfer(world);
        }
        assert_eq!(others[1].ending(world), Some(0x97));
        others[0].send(world, Message::new("t", "2", 1));
        resume(world, 0, "offline").expect(world, "1 2");
        resume(world, 0, "away").exactly(world, count);
    }
}
