//! A server without streams acknowledges only what every store has.

use super::device::{Device, Site, v5};
use super::regions::{EAST, ROUTED, WEST, expect_retained, isolate, regions, resume, send, session, west};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, member, with_gateways};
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
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "t").leave(world);
        (0..4).for_each(|host| world.kill(host));
        // East's store does not stand for that of West.
        world.start(ROUTED, &west(ROUTED));
        world.run(10 * SECOND);
        let mut device = Device::connect_to(world, ROUTED, v5(""));
        publish_unacknowledged(world, &mut device, "attempt");
        // A publisher that gives up early leaves the reason in the log too.
        world.close(device.socket);
        world.run(30 * SECOND);
        assert!(world.logged("mqtt_await_store") > 0);
    }
}

/// Expects a refusal that names the remedy, without a wait.
#[track_caller]
fn expect_no_store(world: &mut World, host: Host) {
    let mut device = Device::connect_to(world, host, v5(""));
    device.publish(Message::new("t", "attempt", 1));
    device.transfer(world);
    world.run(SECOND);
    assert!(world.text(device.socket).contains("mqtt_await_store") && world.is_closed(device.socket));
    assert!(world.logged("no server offers a store") > 0);
}

#[test]
fn a_server_that_finds_only_servers_without_streams_acknowledges_nothing() {
    for (_, mut world) in Site::worlds(&[Site::Cluster], 1, |_| ()) {
        let world = &mut world;
        let seeds: [&[Host]; 2] = [&[], &[3]];
        let start_all = |world: &mut World| {
            (0..3).for_each(|host| world.start(host, &member(host, "c", &[0, 1, 2, 3])));
            world.run(20 * SECOND);
        };
        session(world, 0, "offline", "t").leave(world);
        (0..3).for_each(|host| world.kill(host));
        [3, 4].into_iter().zip(seeds).for_each(|(host, seeds)| world.start(host, &member(host, "c", seeds)));
        world.start(LEAF, &leaf(hub(LEAF), 4));
        world.run(10 * SECOND);
        [3, 4, LEAF].into_iter().for_each(|host| expect_no_store(world, host));
        let mut device = Device::connect_to(world, 3, v5(""));
        device.publish(Message::new("t", "refused", 0).retained());
        assert_eq!(device.ending(world), Some(0x9a));
        let device = Device::connect_to(world, 3, v5("").with_will(Message::new("t", "will", 1)));
        world.close(device.socket);
        start_all(world);
        [3, 4, LEAF].into_iter().for_each(|host| send(world, host, Message::new("t", "kept", 1)));
        resume(world, 0, "offline").expect(world, "will kept kept kept");
    }
}

#[test]
fn a_region_without_streams_waits_for_the_regions_that_dial_it() {
    for (_, mut world) in Site::worlds(&[Site::Bare], 1, |_| ()) {
        let world = &mut world;
        world.start(1, &with_gateways(hub(1), (1, "west"), &[]));
        world.run(10 * SECOND);
        expect_no_store(world, 1);
        world.disks.entry(EAST).or_default();
        world.start(EAST, &with_gateways(member(EAST, "east", &[EAST]), (EAST, "east"), &[("west", 1)]));
        world.run(10 * SECOND);
        send(world, 1, Message::new("t", "kept", 1).retained());
        expect_retained(world, EAST, "t", "kept");
    }
}

#[test]
fn a_cluster_of_leaf_nodes_without_streams_needs_only_the_store_of_its_hub() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| ()) {
        let world = &mut world;
        session(world, 0, "offline", "t").leave(world);
        (1..3).for_each(|host| world.start(host, &leaf(member(host, "edge", &[1]), 0)));
        (1..3).for_each(|host| send(world, host, Message::new("t", &host.to_string(), 1)));
        resume(world, 0, "offline").expect(world, "1 2");
    }
}

#[test]
fn servers_that_await_no_store_acknowledge_while_their_routes_and_hubs_are_down() {
    for (_, mut world) in Site::worlds(&[Site::Bare], 1, |world| world.mqtt.awaits_store = Some(false)) {
        let world = &mut world;
        world.start(1, &leaf(member(1, "c", &[2]), 3));
        let start = world.now;
        send(world, 1, Message::new("t", "live", 1));
        assert!(world.now.since(start) < SECOND);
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
