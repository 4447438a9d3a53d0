//! With default settings, a full queue refuses the messages that it needs, and loses none.

use super::device::{Device, Site, v5};
use super::regions::{EAST, WEST, isolate, regions, resume, send, session};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_server::sim::mqtt_client::Message;
use ringbolt_streams::AccountLimits;

/// The store has space for about two hundred messages, and the queues for half as many.
const STORE_BYTES: u64 = 430_000;

fn small_store(world: &mut World) {
    world.stored_bytes_max = Some(STORE_BYTES);
}

fn message(topic: &str, number: usize) -> Message {
    Message::new(topic, &format!("{number:2000}"), 1)
}

fn is_acknowledged(world: &mut World, host: Host, message: Message) -> bool {
    let mut publisher = Device::connect_to(world, host, v5(""));
    publisher.publish(message);
    publisher.until(world, "answer", |device, _| device.in_flight() == 0 || !device.answers.is_empty());
    world.close(publisher.socket);
    publisher.in_flight() == 0
}

/// Publishes until the first refusal. Returns the number of acknowledged messages.
fn fill(world: &mut World, host: Host, topic: &str) -> usize {
    (0..500).find(|&number| !is_acknowledged(world, host, message(topic, number))).expect("a refusal")
}

#[track_caller]
fn assert_receives(device: &mut Device, world: &mut World, count: usize) {
    let messages = device.exactly(world, count);
    assert!(messages.iter().map(|message| message.payload.trim().parse::<usize>().unwrap()).eq(0..count));
}

#[test]
fn only_the_messages_that_the_longest_queue_needs_are_refused_and_it_loses_none() {
    for (site, mut world) in Site::worlds(&Site::STORING, 1, small_store) {
        let world = &mut world;
        session(world, 0, "away", "t").leave(world);
        session(world, 0, "sleeper", "commands").leave(world);
        let mut reader = session(world, 0, "reader", "live");
        let count = fill(world, 0, "t");
        assert!((90..115).contains(&count), "{count}");
        if site == Site::Cluster {
            let leader = leader_of(&world.info((0, ""), "$MQTT"));
            world.kill(leader);
            site.start(leader, world);
            world.run(5 * SECOND);
            reader.resume(world);
        }
        for number in 0..10 {
            assert!(is_acknowledged(world, 0, message("commands", number)));
            assert!(is_acknowledged(world, 0, message("live", number)));
            assert!(!is_acknowledged(world, 0, message("t", count)));
        }
        world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["$other"]}"#);
        world.call((0, ""), "$other", &"x".repeat(4000));
        assert_receives(&mut reader, world, 10);
        assert_receives(&mut resume(world, 0, "sleeper"), world, 10);
        assert_receives(&mut resume(world, 0, "away"), world, count);
        assert!(is_acknowledged(world, 0, message("t", 0)));
    }
}

#[test]
fn many_abandoned_sessions_leave_space_for_other_streams_and_for_a_client_that_keeps_up() {
    for (_, mut world) in Site::worlds(&[Site::Single], 2, small_store) {
        let world = &mut world;
        let mut reader = session(world, 0, "reader", "live");
        let counts = Vec::from_iter((0..8).map(|number| {
            session(world, 0, &number.to_string(), &format!("t/{number}")).leave(world);
            fill(world, 0, &format!("t/{number}"))
        }));
        assert!(counts.iter().sum::<usize>() < 160, "{counts:?}");
        let mut publisher = Device::connect(world, v5(""));
        for number in 0..100 {
            publisher.send(world, message("live", number));
            reader.exchange(world);
        }
        assert_receives(&mut reader, world, 100);
        for (number, count) in counts.into_iter().enumerate() {
            assert_receives(&mut resume(world, 0, &number.to_string()), world, count);
        }
    }
}

#[test]
fn copies_wait_for_a_region_that_is_unreachable_and_then_for_one_whose_queue_is_full() {
    let prepare = |world: &mut World| {
        let limits = AccountLimits { max_storage: STORE_BYTES as i64, ..AccountLimits::NONE };
        world.access.allow_streams(0, Some(limits));
        world.mqtt.replicas = 1;
    };
    for mut world in regions(1, prepare) {
        let world = &mut world;
        session(world, WEST, "away", "t").leave(world);
        send(world, EAST, Message::new("other", "", 1));
        isolate(world, EAST);
        let (local, remote) = (fill(world, WEST, "t"), fill(world, EAST, "t"));
        world.heal();
        for _ in 0..3 {
            world.run(10 * SECOND);
            world.suspend(600 * SECOND);
        }
        resume(world, WEST, "away").exactly(world, local + remote);
    }
}

#[test]
fn the_longest_queue_is_named_before_anything_is_refused_and_its_removal_ends_the_refusals() {
    for (site, mut world) in Site::worlds(&Site::STORING, 1, small_store) {
        let world = &mut world;
        let mut away = session(world, 0, "away", "t");
        away.leave(world);
        session(world, 0, "short", "u").leave(world);
        let longest =
            |world: &World| site.hosts().iter().find_map(|&host| world.long_mqtt_queues(host).pop());
        send(world, 0, message("u", 0));
        assert_eq!(longest(world), None);
        (0..70).for_each(|number| assert!(is_acknowledged(world, 0, message("t", number))));
        let (owner, _) = longest(world).expect("a report");
        assert_eq!(owner.client.as_deref(), Some("away"));
        assert_eq!(world.logged(&format!("consumer rm --force '$MQTT' {}", owner.queue)), 1);
        fill(world, 0, "t");
        world.call((0, ""), &format!("$JS.API.CONSUMER.DELETE.$MQTT.{}", owner.queue), "");
        assert!(is_acknowledged(world, 0, message("t", 0)));
        world.run(2 * SECOND);
        assert_eq!(longest(world), None);
        assert!(!away.resume(world));
    }
}
