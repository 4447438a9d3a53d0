//! Sessions that share a store: abandoned queues that may drop, a full store, and many logins at once.

use super::device::{Device, Site, VERSIONS, v5};
use crate::simulation::cluster::streams::leader_of;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use ringbolt_server::sim::cluster::DiskFault;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::{AccountLimits, Sizes};
use serde_json::Value;

/// The store has space for about a hundred messages.
const STORE_BYTES: u64 = 215_000;

fn small_store(world: &mut World) {
    world.stored_bytes_max = Some(STORE_BYTES);
    world.mqtt.drops_queued = true;
}

fn message(topic: &str, number: usize) -> Message {
    Message::new(topic, &format!("{number:2000}"), 1)
}

fn offline(world: &mut World, login: Login, filter: &str) -> Device {
    let mut device = Device::connect(world, login.persistent(3600));
    device.listen(world, filter, 2);
    device.leave(world);
    device
}

fn numbers(device: &mut Device, world: &mut World, count: usize) -> Vec<usize> {
    device.exactly(world, count).iter().map(|message| message.payload.trim().parse().unwrap()).collect()
}

#[track_caller]
fn assert_receives(device: &mut Device, world: &mut World, count: usize) {
    assert_eq!(numbers(device, world, count), (0..count).collect::<Vec<_>>());
}

fn drops(site: Site, world: &mut World) -> usize {
    site.hosts().iter().map(|&host| world.count(host, Counter::DropsMqttQueue) as usize).sum()
}

fn configure(world: &mut World, key: &str, value: Value) {
    let mut config = world.info((0, ""), "$MQTT")["config"].take();
    config[key] = value;
    world.call((0, ""), "$JS.API.STREAM.UPDATE.$MQTT", &config.to_string());
}

/// Publishes until the store refuses. Returns the number of acknowledged messages.
fn fill(world: &mut World, message: impl Fn(usize) -> Message) -> usize {
    let mut publisher = Device::connect(world, v5(""));
    let is_refused = |&number: &usize| {
        publisher.publish(message(number));
        publisher.until(world, "answer", |device, _| device.in_flight() == 0 || !device.answers.is_empty());
        publisher.in_flight() > 0
    };
    (0..1000).find(is_refused).expect("the limit applies")
}

/// Sends ten times the store's size.
fn assert_only_the_abandoned_session_loses(site: Site, world: &mut World, mut abandoned: Device) {
    let mut sleeper = offline(world, v5("sleeper"), "commands");
    let mut reader = Device::connect(world, v5("reader").persistent(3600));
    reader.listen(world, "t", 1);
    let mut publisher = Device::connect(world, v5(""));
    publisher.send(world, message("state", 0).retained());
    world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["$other"]}"#);
    for number in 0..1000 {
        publisher.publish(message("t", number));
        if number % 5 == 4 {
            publisher.finish(world);
            reader.until(world, "messages", |device, _| device.messages.len() > number);
        }
        if number % 200 == 199 {
            publisher.send(world, message("commands", number / 200));
            world.call((0, ""), "$other", &"x".repeat(4000));
        }
    }
    assert_receives(&mut reader, world, 1000);
    world.run(11 * SECOND);
    let lost = drops(site, world);
    let lines = world.log.iter().filter_map(|line| line.split_once(r#"of client "abandoned""#));
    let counts = lines.filter_map(|(_, rest)| rest.split_once("has lost ")?.1.split(' ').next());
    assert_eq!(counts.map(|count| count.parse::<usize>().unwrap()).sum::<usize>(), lost);
    // Another replica has the same messages.
    if site == Site::Cluster {
        let leader = leader_of(&world.info((0, ""), "$MQTT"));
        world.kill(leader);
    }
    assert!(sleeper.resume(world));
    assert_receives(&mut sleeper, world, 5);
    sleeper.listen(world, "state", 1);
    assert_receives(&mut sleeper, world, 1);
    assert!(abandoned.resume(world));
    let kept = numbers(&mut abandoned, world, 1006 - lost);
    assert!(kept.starts_with(&[0, 0, 1]) && kept.ends_with(&[998, 999, 4]), "{kept:?}");
}

#[test]
fn an_abandoned_session_cannot_fill_the_store_and_its_losses_are_counted_and_logged() {
    for (site, mut world) in Site::worlds(&Site::STORING, 1, small_store) {
        let abandoned = offline(&mut world, v5("abandoned"), "#");
        assert_only_the_abandoned_session_loses(site, &mut world, abandoned);
    }
}

#[test]
fn an_abandoned_session_cannot_use_up_the_quota_of_its_account() {
    for site in Site::STORING {
        let max_storage = STORE_BYTES as i64 * site.hosts().len() as i64;
        let limits = AccountLimits { max_storage, ..AccountLimits::NONE };
        let prepare = |world: &mut World| {
            world.access.allow_streams(0, Some(limits));
            world.mqtt.drops_queued = true;
        };
        for (_, mut world) in Site::worlds(&[site], 1, prepare) {
            let abandoned = offline(&mut world, v5("abandoned"), "#");
            assert_only_the_abandoned_session_loses(site, &mut world, abandoned);
        }
    }
}

#[test]
fn an_abandoned_session_cannot_reach_the_size_limit_of_the_stream() {
    for (site, mut world) in Site::worlds(&[Site::Single], 1, |world| world.mqtt.drops_queued = true) {
        let abandoned = offline(&mut world, v5("abandoned"), "#");
        configure(&mut world, "max_bytes", STORE_BYTES.into());
        assert_only_the_abandoned_session_loses(site, &mut world, abandoned);
    }
}

#[test]
fn an_abandoned_session_cannot_fill_a_disk_that_is_smaller_than_the_limits() {
    const DISK_BYTES: usize = 8 << 20;
    let small_disk = |world: &mut World| {
        world.store_sizes = Sizes::for_disk(DISK_BYTES as u64, 1);
        world.disks.entry(0).or_default().capacity = Some(DISK_BYTES);
        world.mqtt.drops_queued = true;
        world.payload_bytes_max = 64 << 10;
    };
    for (site, mut world) in Site::worlds(&[Site::Single], 1, small_disk) {
        let world = &mut world;
        offline(world, v5("abandoned"), "#");
        let mut publisher = Device::connect(world, v5(""));
        for _ in 0..500 {
            publisher.send(world, Message::new("t", &"x".repeat(DISK_BYTES / 200), 1));
            world.run(20 * MILLISECOND);
        }
        assert!((400..470).contains(&drops(site, world)));
    }
}

#[test]
fn many_abandoned_queues_and_a_stalled_client_leave_a_queue_of_more_but_smaller_messages_whole() {
    for (_, mut world) in Site::worlds(&Site::STORING, 1, small_store) {
        let world = &mut world;
        for number in 0..6 {
            offline(world, v5(&format!("one-{number}")), &format!("t/{number}"));
            offline(world, v5(&format!("all-{number}")), "#");
        }
        offline(world, v5("member"), "$share/g/t/#");
        let mut stalled = Device::connect(world, v5("stalled").persistent(3600));
        stalled.listen(world, "t/+", 1);
        let mut sleeper = offline(world, v5("sleeper"), "commands");
        let mut publisher = Device::connect(world, v5(""));
        for number in 0..600 {
            publisher.send(world, message(&format!("t/{}", number / 100), number));
            stalled.transfer(world);
            if number % 30 == 0 {
                publisher.send(world, Message::new("commands", &(number / 30).to_string(), 1));
            }
        }
        assert!(sleeper.resume(world));
        assert_receives(&mut sleeper, world, 20);
    }
}

#[test]
fn retained_messages_that_fill_the_store_do_not_displace_a_short_queue() {
    for (_, mut world) in Site::worlds(&[Site::Single], 1, small_store) {
        let world = &mut world;
        let mut sleeper = offline(world, v5("sleeper"), "t");
        let mut publisher = Device::connect(world, v5(""));
        (0..10).for_each(|number| publisher.send(world, message("t", number)));
        assert!(fill(world, |number| message(&format!("r/{number}"), 0).retained()) > 80);
        assert!(sleeper.resume(world));
        assert_receives(&mut sleeper, world, 10);
    }
}

#[test]
fn a_full_store_opens_whole() {
    let unlimited = |world: &mut World| {
        small_store(world);
        world.mqtt.queued_percent = Some(100);
    };
    for (site, mut world) in Site::worlds(&[Site::Single], 2, unlimited) {
        let world = &mut world;
        let mut device = offline(world, v5("d"), "#");
        let count = fill(world, |number| message("t", number));
        world.mqtt.queued_percent = None;
        site.restart(world);
        world.run(70 * SECOND);
        assert!(device.resume(world));
        assert_receives(&mut device, world, count);
    }
}

/// Runs `test` with a client that has just resumed a session, whose queue of so many messages fills the
/// store.
fn with_full_queue(sites: &[Site], filter: &str, qos: u8, test: impl Fn(&mut World, Device, usize)) {
    let unlimited = |world: &mut World| {
        world.mqtt.queued_percent = Some(100);
        world.mqtt.in_flight_max = 4;
        world.payload_bytes_max = 64 << 10;
    };
    for version in VERSIONS {
        for (_, mut world) in Site::worlds(sites, 1, unlimited) {
            let world = &mut world;
            let mut device = offline(world, Login::new(version, "d"), filter);
            configure(world, "max_bytes", 100_000.into());
            let count = fill(world, |number| Message { qos, ..message("t", number) });
            // An acknowledgement would make room.
            device.reopen(world);
            world.until("a delivery", |world| {
                device.transfer(world);
                device.heard.len() > 1
            });
            assert!(matches!(device.handle_next(), Some(Heard::ConnAck { has_session: true, .. })));
            test(world, device, count);
        }
    }
}

#[test]
fn a_client_that_publishes_to_a_full_store_drains_its_queue_and_then_has_its_messages_stored_once() {
    for (filter, qos) in [("t", 1), ("t", 2), ("$share/g/t", 1)] {
        with_full_queue(&Site::STORING, filter, qos, |world, mut device, count| {
            let mut observer = Device::connect(world, v5(""));
            observer.listen(world, "up", 2);
            let failures = world.count(device.host, Counter::MqttStoreFailures);
            (0..10).for_each(|number| device.publish(Message { qos, ..message("up", number) }));
            device.subscribe(filter, 2, &[]);
            device.ping();
            world.until("a PINGRESP", |world| {
                device.transfer(world);
                device.heard.contains(&Heard::Pong)
            });
            world.run(2 * SECOND);
            assert!(world.count(device.host, Counter::MqttStoreFailures) > failures);
            device.publish(Message { qos, ..message("up", 10) });
            let mut received = numbers(&mut device, world, count);
            // A shared subscription gets back the messages of a closed connection in any order.
            if filter.starts_with("$share") {
                received.sort_unstable();
            }
            assert_eq!(received, Vec::from_iter(0..count));
            device.finish(world);
            assert_receives(&mut observer, world, 11);
            world.run(10 * SECOND);
            assert!(!world.is_closed(device.socket));
        });
    }
}

#[test]
fn a_client_whose_messages_never_fit_is_disconnected_only_after_it_has_drained_its_queue() {
    // The second count exceeds the memory of a pipeline.
    for publishes in [1, 50] {
        with_full_queue(&[Site::Single], "t", 1, |world, mut device, count| {
            configure(world, "max_msg_size", 10_000.into());
            (0..publishes).for_each(|_| device.publish(Message::new("up", &"x".repeat(60_000), 1)));
            assert_receives(&mut device, world, count);
            device.ending(world);
            assert_eq!(device.in_flight(), publishes);
        });
    }
}

/// Returns the number of granted subscriptions.
fn subscribe_at_once(world: &mut World, count: usize) -> usize {
    let mut devices = Vec::new();
    for number in 0..count {
        let mut device = Device::connect_to(world, 0, v5(&number.to_string()).persistent(3600));
        device.subscribe(&format!("devices/{number}/#"), 1, &[]);
        devices.push(device);
    }
    world.run(2 * SECOND);
    let flushes = world.count(0, Counter::StreamFlushes);
    // The simulated disk is about as fast as the requests arrive, so few would meet a running sync.
    world.break_disk(0, DiskFault::Stalled);
    for _ in 0..5 {
        devices.iter_mut().for_each(|device| device.exchange(world));
        world.run(10 * MILLISECOND);
    }
    world.mend_disk(0);
    world.until("all answers", |world| {
        devices.iter_mut().for_each(|device| device.exchange(world));
        world.run(10 * MILLISECOND);
        devices.iter().all(|device| !device.answers.is_empty())
    });
    world.run(2 * SECOND);
    let flushes = world.count(0, Counter::StreamFlushes) - flushes;
    assert!((1..count as u64).contains(&flushes), "{flushes} flushes");
    devices.iter().filter(|device| device.answers == [Heard::SubAck(vec![1])]).count()
}

#[test]
fn new_subscriptions_share_syncs_and_obey_the_limit_on_consumers() {
    let limits = AccountLimits { max_consumers: 91, ..AccountLimits::NONE };
    let limited = |world: &mut World| world.access.allow_streams(0, Some(limits));
    for (_, mut world) in Site::worlds(&Site::STORING, 1, limited) {
        assert_eq!(subscribe_at_once(&mut world, 100), 90);
    }
}
