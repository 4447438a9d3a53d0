//! A server with streams stores the copies for other regions, so they outlast crashes and outages.

use super::commands::command;
use super::device::{Device, v5};
use super::regions::{
    EAST, WEST, expect_retained, isolate, regions, resume, send, session, start_east, west,
};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, hub, leaf, member, with_gateways};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::{AccountLimits, Sizes};
use std::iter::repeat;

const NORTH: Host = 6;
const HOUR: u64 = 3600 * SECOND;

/// North has East in its settings, and East only discovers North.
fn start_north(world: &mut World) {
    let settings = with_gateways(member(NORTH, "north", &[NORTH]), (NORTH, "north"), &[("east", EAST)]);
    world.disks.entry(NORTH).or_default();
    world.start(NORTH, &settings);
    world.run(5 * SECOND);
}

/// Two regions of one server each, which accept messages of 8 MiB. East also holds copies for West.
fn east_and_north() -> impl Iterator<Item = World> {
    World::each(1).map(|mut world| {
        world.mqtt.is_enabled = true;
        world.events_per_check = 256;
        world.payload_bytes_max = 8 << 20;
        world.outbox_bytes_max = 64 << 20;
        world.memory_bytes_max = 4 << 30;
        world.store_sizes = Sizes::for_disk(4 << 30, 1);
        world.access.allow_streams(0, Some(AccountLimits::NONE));
        start_east(&mut world);
        start_north(&mut world);
        world
    })
}

fn waiting_copies(world: &mut World, host: Host) -> u64 {
    let info = world.call((host, ""), "$JS.API.STREAM.INFO.$MQTT", r#"{"subjects_filter":"o.>"}"#);
    let counts = info["state"]["subjects"].as_object().into_iter().flatten();
    counts.map(|(_, count)| count.as_u64().expect("a number")).sum()
}

fn limit_messages(world: &mut World, host: Host, is_full: bool) {
    let mut info = world.info((host, ""), "$MQTT");
    info["config"]["max_msgs"] = if is_full { info["state"]["messages"].clone() } else { (-1).into() };
    world.call((host, ""), "$JS.API.STREAM.UPDATE.$MQTT", &info["config"].to_string());
}

#[test]
fn copies_outlast_a_crash_of_all_servers_during_an_outage() {
    for mut world in regions(3, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "from/4").leave(world);
        session(world, EAST, "offline", "from/0").leave(world);
        send(world, WEST, Message::new("from/gone", "old", 1).retained());
        isolate(world, EAST);
        for (host, payload) in [(WEST, "a"), (WEST, "b"), (EAST, "c"), (EAST, "d")] {
            send(world, host, Message::new(&format!("from/{host}"), payload, 1).retained());
        }
        send(world, WEST, Message::new("from/gone", "", 1).retained());
        [0, 1, 2, EAST].into_iter().for_each(|host| world.kill(host));
        (0..3).for_each(|host| world.start(host, &west(host)));
        start_east(world);
        world.run(10 * SECOND);
        world.heal();
        world.run(20 * SECOND);
        resume(world, EAST, "offline").expect(world, "a b");
        resume(world, WEST, "offline").expect(world, "c d");
        expect_retained(world, EAST, "from/+", "d b");
        assert_eq!([WEST, EAST].map(|host| waiting_copies(world, host)), [0, 0]);
    }
}

#[test]
fn copies_arrive_once_and_in_order_through_changes_of_either_leader() {
    for mut world in regions(4, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "to/west").leave(world);
        session(world, EAST, "offline", "to/east").leave(world);
        world.delays.insert(EAST, 40 * MILLISECOND);
        let payloads: Vec<String> = (0..24).map(|number| number.to_string()).collect();
        for round in payloads.chunks(4) {
            let leader = leader_of(&world.info((WEST, ""), "$MQTT"));
            let follower = (leader + 1) % 3;
            let mut publishers = [follower, EAST].map(|host| Device::connect_to(world, host, v5("")));
            for payload in round {
                publishers[1].send(world, Message::new("to/west", payload, 1));
                publishers[0].send(world, Message::new("to/east", payload, 1));
            }
            let pause = world.below(100) as u64 * MILLISECOND;
            world.run(pause);
            match world.below(4) {
                0 => {
                    world.kill(leader);
                    world.start(leader, &west(leader));
                }
                1 => {
                    world.kill(EAST);
                    start_east(world);
                }
                // The former leader's write stays in its link while the next leader goes on.
                2 => {
                    world.cut(leader, EAST);
                    world.call((follower, ""), "$JS.API.STREAM.LEADER.STEPDOWN.$MQTT", "");
                }
                _ => world.reset_links(leader),
            }
            world.run(5 * SECOND);
        }
        world.heal();
        world.delays.clear();
        world.run(30 * SECOND);
        for host in [WEST, EAST] {
            resume(world, host, "offline").expect(world, &payloads.join(" "));
        }
    }
}

#[test]
fn a_region_that_has_lost_its_store_is_copied_from_the_start() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "t").leave(world);
        for payload in ["1", "2", "3"] {
            send(world, EAST, Message::new("t", payload, 1));
        }
        world.call((EAST, ""), "$JS.API.STREAM.DELETE.$MQTT", "");
        world.run(3 * SECOND);
        assert_eq!(world.call((EAST, ""), "$JS.API.STREAM.NAMES", "")["total"], 0);
        send(world, EAST, Message::new("t", "4", 1));
        resume(world, WEST, "offline").expect(world, "1 2 3 4");
    }
}

#[test]
fn a_session_in_a_full_store_gets_each_copy_once_there_is_space() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        let mut device = session(world, EAST, "online", "t");
        limit_messages(world, EAST, true);
        for payload in ["1", "2", "3"] {
            send(world, WEST, Message::new("t", payload, 1));
        }
        world.run(5 * SECOND);
        assert_eq!(waiting_copies(world, WEST), 3);
        limit_messages(world, EAST, false);
        device.expect(world, "1 2 3");
    }
}

#[test]
fn a_full_store_deletes_a_retained_message_in_all_regions() {
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        send(world, EAST, Message::new("t", "kept", 1).retained());
        expect_retained(world, WEST, "t", "kept");
        limit_messages(world, EAST, true);
        send(world, EAST, Message::new("t", "", 0).retained());
        expect_retained(world, WEST, "t", "");
    }
}

#[test]
fn copies_for_an_unreachable_region_cannot_fill_the_store_and_their_losses_are_counted() {
    const COUNT: usize = 300;
    let prepare = |world: &mut World| {
        let limits = AccountLimits { max_storage: 100_000, max_ack_pending: 8, ..AccountLimits::NONE };
        world.access.allow_streams(0, Some(limits));
        world.mqtt.replicas = 1;
        world.mqtt.drops_queued = true;
    };
    for mut world in regions(1, prepare) {
        let world = &mut world;
        let mut device = session(world, WEST, "online", "t/+");
        isolate(world, EAST);
        let mut publisher = Device::connect_to(world, EAST, v5(""));
        for number in 0..COUNT {
            publisher.send(world, Message::new(&format!("t/{number}"), &"x".repeat(500), 1));
            if number % 150 == 0 {
                publisher.send(world, Message::new("state", &number.to_string(), 0).retained());
            }
        }
        world.run(SECOND);
        let lost = world.count(EAST, Counter::DropsMqttQueue) as usize;
        assert!(lost > 0 && world.logged("for another region") > 0);
        world.heal();
        let messages = device.exactly(world, COUNT - lost);
        assert_eq!(messages[COUNT - lost - 1].topic, format!("t/{}", COUNT - 1));
        expect_retained(world, WEST, "state", "150");
    }
}

#[test]
fn an_outbox_is_created_again_even_at_the_limit_on_consumers() {
    let limits = AccountLimits { max_consumers: 1, ..AccountLimits::NONE };
    for mut world in regions(1, |world| world.access.allow_streams(0, Some(limits))) {
        let world = &mut world;
        send(world, EAST, Message::new("t/1", "1", 1).retained());
        isolate(world, EAST);
        let names = world.call((EAST, ""), "$JS.API.CONSUMER.NAMES.$MQTT", "");
        let outbox = names["consumers"][1].as_str().expect("the outbox follows the keeper");
        world.call((EAST, ""), &format!("$JS.API.CONSUMER.DELETE.$MQTT.{outbox}"), "");
        send(world, EAST, Message::new("t/2", "2", 1).retained());
        world.heal();
        world.run(20 * SECOND);
        expect_retained(world, WEST, "t/+", "1 2");
    }
}

#[test]
fn a_small_store_gets_a_backlog_in_parts_and_a_copy_that_does_not_fit_waits() {
    for mut world in regions(1, |_| ()) {
        let world = &mut world;
        let mut device = session(world, EAST, "online", "t");
        let mut config = world.info((EAST, ""), "$MQTT")["config"].take();
        config["max_msg_size"] = 1500.into();
        world.call((EAST, ""), "$JS.API.STREAM.UPDATE.$MQTT", &config.to_string());
        isolate(world, EAST);
        for bytes in [500, 500, 500, 500, 1600, 1] {
            send(world, WEST, Message::new("t", &"x".repeat(bytes), 1));
        }
        world.heal();
        device.exactly(world, 4);
        device.leave(world);
        world.run(620 * SECOND);
        config["max_msg_size"] = (-1).into();
        world.call((EAST, ""), "$JS.API.STREAM.UPDATE.$MQTT", &config.to_string());
        resume(world, EAST, "online").exactly(world, 2);
    }
}

#[test]
fn a_session_gets_no_late_will_of_a_device_that_has_moved() {
    let state = |payload| Message::new("state", payload, 1).retained();
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        session(world, WEST, "offline", "state").leave(world);
        let mut earlier = Device::connect_to(world, EAST, v5("d").with_will(state("gone")));
        earlier.send(world, state("east"));
        world.run(SECOND);
        // The links stay open, so the outbox sends each copy as soon as it has it.
        (0..4).for_each(|host| world.cut(host, EAST));
        let mut later = Device::connect_to(world, WEST, v5("d").with_will(state("gone")));
        later.send(world, state("west"));
        world.close(earlier.socket);
        world.run(SECOND);
        world.heal();
        world.run(20 * SECOND);
        resume(world, WEST, "offline").expect(world, "east west");
    }
}

#[test]
fn a_restarted_server_holds_copies_for_a_region_that_it_had_only_discovered() {
    for mut world in regions(2, |_| ()) {
        let world = &mut world;
        start_north(world);
        session(world, NORTH, "offline", "t").leave(world);
        send(world, EAST, Message::new("t", "before", 1));
        world.kill(NORTH);
        world.kill(EAST);
        start_east(world);
        world.run(5 * SECOND);
        send(world, EAST, Message::new("t", "after", 1));
        start_north(world);
        resume(world, NORTH, "offline").expect(world, "before after");
    }
}

/// As a retained message of QoS 1, this takes 33 MB in three regions.
fn large_payload() -> String {
    "x".repeat(5_500_000)
}

#[test]
fn a_message_that_exceeds_a_write_with_its_copies_is_refused() {
    for mut world in east_and_north() {
        let world = &mut world;
        let mut device = session(world, NORTH, "online", "t");
        let mut publisher = Device::connect_to(world, EAST, v5(""));
        publisher.publish(Message::new("t", &large_payload(), 1).retained());
        publisher.until(world, "close", |own, world| world.is_closed(own.socket));
        assert_eq!(world.logged("with a copy for each region"), 1);
        let answer = command(world, EAST, ("t", "Mqtt-Retain: 1"), &large_payload());
        assert_eq!(answer["error"]["err_code"], 10054);
        send(world, EAST, Message::new("t", &large_payload(), 1));
        device.exactly(world, 1);
    }
}

#[test]
fn a_leaf_node_counts_and_passes_a_message_that_its_hub_cannot_copy() {
    const LEAF: Host = 5;
    for mut world in east_and_north() {
        let world = &mut world;
        world.mqtt.awaits_store = Some(false);
        world.start(LEAF, &leaf(hub(LEAF), EAST));
        world.run(5 * SECOND);
        send(world, LEAF, Message::new("t/1", &large_payload(), 1).retained());
        send(world, LEAF, Message::new("t/2", "small", 1).retained());
        assert!(world.logged("too large with its copies") > 0);
        world.suspend(600 * SECOND);
        world.run(20 * SECOND);
        expect_retained(world, NORTH, "t/+", "small");
        assert_eq!(world.count(LEAF, Counter::DropsMqttCopies), 2);
    }
}

fn pass_a_day(world: &mut World) {
    for _ in 0..10 {
        world.suspend(3 * HOUR);
        world.run(SECOND);
    }
}

fn restart_east(world: &mut World) {
    world.kill(EAST);
    start_east(world);
    world.run(5 * SECOND);
}

#[test]
fn configured_and_discovered_regions_get_their_copies_after_days() {
    for mut world in east_and_north() {
        let world = &mut world;
        isolate(world, EAST);
        for day in ["1", "2", "3"] {
            pass_a_day(world);
            for host in [EAST, NORTH] {
                send(world, host, Message::new(&format!("from/{host}/{day}"), day, 1).retained());
            }
        }
        world.heal();
        world.run(60 * SECOND);
        expect_retained(world, EAST, "from/6/+", "1 2 3");
        expect_retained(world, NORTH, "from/4/+", "1 2 3");
    }
}

#[test]
fn an_empty_queue_for_a_discovered_region_outlasts_a_restart_and_idle_days() {
    for mut world in east_and_north() {
        let world = &mut world;
        send(world, EAST, Message::new("t/1", "1", 1).retained());
        world.run(5 * SECOND);
        world.kill(NORTH);
        restart_east(world);
        (0..2).for_each(|_| pass_a_day(world));
        send(world, EAST, Message::new("t/2", "2", 1).retained());
        start_north(world);
        expect_retained(world, NORTH, "t/+", "1 2");
    }
}

#[test]
fn removing_its_queue_gives_up_only_a_discovered_region_until_it_returns() {
    for (restarts, mut world) in [false, true].into_iter().flat_map(|own| repeat(own).zip(east_and_north())) {
        let world = &mut world;
        let queues = |world: &mut World| {
            let names = world.call((EAST, ""), "$JS.API.CONSUMER.NAMES.$MQTT", "");
            names["consumers"].as_array().expect("a list")[1..].to_vec()
        };
        let publish = |world: &mut World| (0..6).for_each(|_| send(world, EAST, Message::new("t", "x", 1)));
        publish(world);
        world.kill(NORTH);
        world.run(SECOND);
        if restarts {
            restart_east(world);
        } else {
            pass_a_day(world);
        }
        publish(world);
        let names = queues(world);
        assert_eq!(names.len(), 2, "for North and West");
        for name in names.iter().filter_map(|name| name.as_str()) {
            world.call((EAST, ""), &format!("$JS.API.CONSUMER.DELETE.$MQTT.{name}"), "");
        }
        publish(world);
        assert_eq!((queues(world).len(), waiting_copies(world, EAST)), (1, 6));
        start_north(world);
        send(world, EAST, Message::new("t", "back", 1).retained());
        expect_retained(world, NORTH, "t", "back");
    }
}

#[test]
fn a_server_without_streams_waits_for_a_discovered_region_after_days() {
    for mut world in east_and_north() {
        let world = &mut world;
        world.start(1, &with_gateways(hub(1), (1, "south"), &[("east", EAST)]));
        world.run(10 * SECOND);
        send(world, 1, Message::new("t/1", "1", 1).retained());
        world.kill(NORTH);
        (0..2).for_each(|_| pass_a_day(world));
        let mut device = Device::connect_to(world, 1, v5(""));
        device.publish(Message::new("t/2", "2", 1).retained());
        device.exchange(world);
        world.run(SECOND);
        start_north(world);
        device.finish(world);
        expect_retained(world, NORTH, "t/+", "1 2");
    }
}

#[test]
fn copies_arrive_once_although_a_clock_jumps() {
    for mut world in regions(2, |world| world.unix_epoch_nanos = 1_800_000_000 * SECOND) {
        let world = &mut world;
        session(world, WEST, "offline", "t").leave(world);
        for (round, days) in [400, 0, -400, 0].into_iter().enumerate() {
            send(world, EAST, Message::new("t", &format!("a{round}"), 1));
            isolate(world, EAST);
            send(world, EAST, Message::new("t", &format!("b{round}"), 1));
            world.set_clock(EAST, days * 24 * HOUR as i64);
            world.run(5 * SECOND);
            if world.seed % 2 == 0 {
                world.kill(EAST);
                start_east(world);
            }
            world.heal();
            world.run(20 * SECOND);
        }
        resume(world, WEST, "offline").expect(world, "a0 b0 a1 b1 a2 b2 a3 b3");
    }
}
