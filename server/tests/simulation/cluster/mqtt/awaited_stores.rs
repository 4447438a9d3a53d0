//! With `mqtt_await_store`, a server without streams acknowledges only what a store has.

use super::device::{Device, Site, v5};
use super::regions::{expect_retained, isolate, resume, session};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;

const LEAF: Host = 5;

/// The hub has the session `offline`.
fn cut_off_leaves() -> impl Iterator<Item = World> {
    Site::worlds(&[Site::Single], 2, |_| ()).map(|(_, mut world)| {
        world.mqtt.awaits_store = true;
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
    }
}

#[test]
fn a_message_that_is_too_large_for_the_hub_is_not_acknowledged() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.payload_bytes_max = 8 << 10) {
        let world = &mut world;
        world.mqtt.awaits_store = true;
        world.payload_bytes_max = 32 << 10;
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        let mut device = Device::connect_to(world, LEAF, v5(""));
        device.send(world, Message::new("t", &"x".repeat(8000), 1));
        publish_unacknowledged(world, &mut device, &"x".repeat(9000));
    }
}
