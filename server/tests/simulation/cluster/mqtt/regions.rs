//! Queued and retained messages reach the stores of all regions, also from servers without streams.

use super::device::{Device, Site, v5};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, hub, leaf, member, with_gateways};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;

/// West has three nodes with streams and one server without. East is one server with streams.
pub const WEST: Host = 0;
pub const ROUTED: Host = 3;
pub const EAST: Host = 4;
const LEAF: Host = 5;

pub fn west(host: Host) -> LinkSettings {
    with_gateways(member(host, "west", &[0, 1, 2]), (host, "west"), &[("east", EAST)])
}

pub fn start_east(world: &mut World) {
    world.disks.entry(EAST).or_default();
    let entry = world.pick(&[1, ROUTED]);
    world.start(EAST, &with_gateways(member(EAST, "east", &[EAST]), (EAST, "east"), &[("west", entry)]));
}

pub fn regions(seeds: u64, prepare: impl Fn(&mut World)) -> impl Iterator<Item = World> {
    World::each(seeds).map(move |mut world| {
        world.mqtt.is_enabled = true;
        world.events_per_check = 256;
        world.access.allow_streams(0, Some(AccountLimits::NONE));
        prepare(&mut world);
        for host in 0..3 {
            world.disks.entry(host).or_default();
            world.start(host, &west(host));
        }
        world.await_nodes();
        world.start(ROUTED, &west(ROUTED));
        start_east(&mut world);
        let hub_of_leaf = world.pick(&[WEST, ROUTED, EAST]);
        world.start(LEAF, &leaf(hub(LEAF), hub_of_leaf));
        world.run(5 * SECOND);
        world
    })
}

/// Creates or resumes a persistent session.
pub fn resume(world: &mut World, host: Host, id: &str) -> Device {
    Device::connect_to(world, host, v5(id).persistent(36_000))
}

pub fn session(world: &mut World, host: Host, id: &str, filter: &str) -> Device {
    let mut device = resume(world, host, id);
    device.listen(world, filter, 2);
    device
}

pub fn send(world: &mut World, host: Host, message: Message) {
    let mut publisher = Device::connect_to(world, host, v5(""));
    publisher.send(world, message);
    publisher.leave(world);
    world.run(300 * MILLISECOND);
}

pub fn expect_retained(world: &mut World, host: Host, filter: &str, payloads: &str) {
    let mut reader = Device::connect_to(world, host, v5(""));
    reader.listen(world, filter, 1);
    reader.expect(world, payloads);
    reader.leave(world);
}

pub fn isolate(world: &mut World, host: Host) {
    for other in (0..8).filter(|&other| other != host) {
        world.cut(host, other);
        world.cut(other, host);
    }
    world.reset_links(host);
}

#[test]
fn each_session_of_each_region_gets_a_message_once_from_any_server() {
    for mut world in regions(4, |_| ()) {
        let world = &mut world;
        let mut online = [WEST, EAST].map(|host| session(world, host, "online", "t/#"));
        for host in [WEST, EAST] {
            session(world, host, "offline", "t/#").leave(world);
        }
        for host in [WEST, ROUTED, EAST, LEAF] {
            send(world, host, Message::new(&format!("t/{host}"), &host.to_string(), 1 + host % 2).retained());
        }
        for device in &mut online {
            device.expect(world, "0 3 4 5");
            resume(world, device.host, "offline").expect(world, "0 3 4 5");
        }
        send(world, LEAF, Message::new("t/4", "", 0).retained());
        for host in [WEST, ROUTED, EAST, LEAF] {
            expect_retained(world, host, "t/+", "0 3 5");
        }
    }
}

#[test]
fn a_shared_subscription_with_members_in_two_regions_gets_a_message_once() {
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        let mut members = [WEST, EAST].map(|host| session(world, host, "member", "$share/g/t"));
        for host in [WEST, ROUTED, EAST] {
            send(world, host, Message::new("t", &host.to_string(), 1));
        }
        members[0].expect(world, "0 3");
        members[1].expect(world, "4");
    }
}

#[test]
fn messages_arrive_once_and_in_order_through_broken_links_and_a_restart_of_the_other_region() {
    for mut world in regions(3, |_| ()) {
        let world = &mut world;
        session(world, EAST, "offline", "t").leave(world);
        let mut publisher = Device::connect_to(world, WEST, v5(""));
        let payloads: Vec<String> = (0..40).map(|number| number.to_string()).collect();
        for (number, payload) in payloads.iter().enumerate() {
            publisher.send(world, Message::new("t", payload, 1).retained());
            match number {
                5 | 15 => world.reset_links(EAST),
                25 => world.kill(EAST),
                35 => start_east(world),
                _ => world.run(400 * MILLISECOND),
            }
        }
        world.run(10 * SECOND);
        resume(world, EAST, "offline").expect(world, &payloads.join(" "));
        expect_retained(world, EAST, "t", "39");
        assert_eq!(world.count(WEST, Counter::DropsMqttCopies), 0);
    }
}

#[test]
fn a_leaf_node_that_awaits_no_store_goes_on_and_counts_the_messages_that_it_cannot_hold() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |world| world.payload_bytes_max = 64 << 10) {
        let world = &mut world;
        world.memory_bytes_max = 16 << 20;
        world.mqtt.awaits_store = Some(false);
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        session(world, 0, "offline", "t/+").leave(world);
        isolate(world, LEAF);
        let mut publisher = Device::connect_to(world, LEAF, v5(""));
        for number in 0..30 {
            publisher.send(world, Message::new(&format!("t/{number}"), &"x".repeat(60_000), 1));
        }
        let lost = world.count(LEAF, Counter::DropsMqttCopies) as usize;
        assert!((1..20).contains(&lost) && world.logged("are lost to another store") > 0, "{lost}");
        world.heal();
        let messages = resume(world, 0, "offline").exactly(world, 30 - lost);
        assert_eq!(messages[29 - lost].topic, "t/29");
    }
}

#[test]
fn a_leaf_node_keeps_the_topics_that_it_may_not_export() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| ()) {
        let world = &mut world;
        world.mqtt.awaits_store = Some(false);
        let mut settings = leaf(hub(LEAF), 0);
        settings.leaf_remotes[0].deny_exports.push("t.local".to_owned());
        world.start(LEAF, &settings);
        world.run(2 * SECOND);
        session(world, 0, "offline", "t/+").leave(world);
        send(world, LEAF, Message::new("t/local", "connected", 1));
        isolate(world, LEAF);
        send(world, LEAF, Message::new("t/local", "apart", 1));
        send(world, LEAF, Message::new("t/open", "open", 1));
        world.heal();
        resume(world, 0, "offline").expect(world, "open");
    }
}

#[test]
fn copies_that_still_wait_arrive_after_their_server_has_stopped() {
    for mut world in regions(3, |_| ()) {
        let world = &mut world;
        session(world, EAST, "offline", "t").leave(world);
        let host = world.pick(&[WEST, ROUTED]);
        let mut publisher = Device::connect_to(world, host, v5(""));
        world.delays.insert(EAST, 100 * MILLISECOND);
        for payload in ["1", "2", "3"] {
            publisher.send(world, Message::new("t", payload, 1));
        }
        world.drain(host);
        world.run(SECOND);
        resume(world, EAST, "offline").expect(world, "1 2 3");
    }
}

#[test]
fn copies_wait_for_a_full_store_while_their_publishers_go_on() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, |_| ()) {
        let world = &mut world;
        world.mqtt.awaits_store = Some(false);
        world.start(LEAF, &leaf(hub(LEAF), 0));
        world.run(2 * SECOND);
        session(world, 0, "offline", "t").leave(world);
        let limit = |world: &mut World, messages: i64| {
            let mut config = world.info((0, ""), "$MQTT")["config"].take();
            config["max_msgs"] = messages.into();
            world.call((0, ""), "$JS.API.STREAM.UPDATE.$MQTT", &config.to_string());
        };
        let held = world.info((0, ""), "$MQTT")["state"]["messages"].as_i64().expect("a number");
        limit(world, held);
        send(world, LEAF, Message::new("t", "1", 1).retained());
        send(world, LEAF, Message::new("t", "2", 1).retained());
        assert!(world.count(LEAF, Counter::MqttStoreFailures) > 0);
        limit(world, -1);
        resume(world, 0, "offline").expect(world, "1 2");
    }
}

#[test]
fn a_will_spares_the_state_of_a_device_that_has_moved_to_another_region() {
    let state = |payload| Message::new("state", payload, 1).retained();
    let announce = |world: &mut World, host| {
        let mut device = Device::connect_to(world, host, v5("d").with_will(state("offline")));
        device.send(world, state("online"));
        world.run(SECOND);
        device
    };
    for mut world in regions(2, |world| world.mqtt.awaits_store = Some(false)) {
        let world = &mut world;
        for (from, to, is_cut_off) in [(EAST, WEST, false), (EAST, WEST, true), (LEAF, EAST, true)] {
            if is_cut_off {
                isolate(world, from);
            }
            let earlier = announce(world, from);
            let later = announce(world, to);
            for (device, expected) in [(earlier, "online"), (later, "offline")] {
                world.close(device.socket);
                world.run(3 * SECOND);
                world.heal();
                world.run(20 * SECOND);
                for host in [WEST, EAST] {
                    expect_retained(world, host, "state", expected);
                }
            }
        }
    }
}

#[test]
fn a_will_that_races_a_login_in_another_region_spares_its_state() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        for number in 0..24 {
            let id = &format!("d{number}");
            let state = |payload| Message::new(id, payload, 1).retained();
            let hosts = world.pick(&[[EAST, WEST], [WEST, EAST]]);
            let [earlier, mut later] = hosts.map(|host| {
                world.run(300 * MILLISECOND);
                Device::connect_to(world, host, v5(id).with_will(state("offline")))
            });
            later.publish(state("online"));
            later.transfer(world);
            world.run(number * number * MILLISECOND / 64);
            world.close(earlier.socket);
            world.run(SECOND);
            hosts.into_iter().for_each(|host| expect_retained(world, host, id, "online"));
        }
    }
}

#[test]
fn a_server_that_starts_while_another_region_is_down_holds_its_copies() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "t").leave(world);
        world.kill(EAST);
        start_east(world);
        isolate(world, EAST);
        world.run(10 * SECOND);
        send(world, EAST, Message::new("t", "held", 1));
        world.heal();
        resume(world, WEST, "offline").expect(world, "held");
    }
}

#[test]
fn a_connected_session_gets_messages_once_and_in_order_over_a_slow_gateway() {
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        let mut device = session(world, EAST, "online", "t");
        let mut publisher = Device::connect_to(world, WEST, v5(""));
        world.delays.insert(EAST, 1500 * MILLISECOND);
        for number in 0..8 {
            publisher.send(world, Message::new("t", &number.to_string(), 1));
            world.run(500 * MILLISECOND);
        }
        world.delays.clear();
        device.expect(world, "0 1 2 3 4 5 6 7");
    }
}
