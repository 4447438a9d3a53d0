//! Interest on nodes with many shards, most of which sleep through its changes.

use super::world::{MILLISECOND, SECOND, World, accounts, leaf, member, publish, with_gateways};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::AccountLimits;

const SHARDS: usize = 16;

fn with_shards(mut world: World, shards: usize) -> World {
    (world.shards_min, world.shards_max, world.events_per_check) = (shards, shards, 256);
    world
}

fn without_leaves(host: Host) -> LinkSettings {
    LinkSettings { leaf_listener: None, ..member(host, "c", &[0]) }
}

fn inboxes(numbers: std::ops::Range<usize>) -> String {
    numbers.map(|number| format!("SUB _INBOX.h2Kq7vXw9RtB4mZc{number:06}.* {number}\r\n")).collect()
}

/// Waits without [`World::settle`], so that the other shards have had no time to spare.
fn confirm(world: &mut World, client: Socket, text: &str) {
    world.write(client, format!("{text}PING\r\n").as_bytes());
    world.run_until(SECOND, |network| network.has_input(client));
    assert_eq!(world.text(client), "PONG\r\n");
}

/// Another node has the interest once it has a message that was published after the confirmation, unless its
/// own mesh is stalled.
#[test]
fn a_confirmed_subscription_gets_every_later_publish_from_any_shard_or_node() {
    const FORMS: [&str; 5] = ["to.N.x", "to.N.*", "to.N.>", "*.N.x", "to.N.x workers"];
    for world in World::each(3) {
        let mut world = with_shards(world, SHARDS);
        world.cluster(3);
        let publishers: Vec<(Host, Socket)> = (0..12).map(|n| (n % 3, world.client(n % 3, "", ""))).collect();
        let witnesses = [0, 1, 2].map(|host| world.client(host, "", &format!("SUB seen.{host} 1\r\n")));
        for number in 0..30 {
            let host = world.below(3) as Host;
            let subscriber = world.client(host, "", "");
            world.read(subscriber);
            witnesses.iter().for_each(|&witness| _ = world.read(witness));
            if world.below(4) == 0 {
                let (reloaded, access) = (world.below(3) as Host, world.access.clone());
                world.reload(reloaded, &access, &member(reloaded, "c", &[0]));
            }
            let stalls = number % 2 == 1;
            for _ in (0..8).filter(|_| stalls) {
                let (slow, way) = (world.below(3) as Host, [(); 2].map(|()| world.below(SHARDS) as u16));
                let nanos = world.below(20) as u64 * MILLISECOND;
                world.delay_mesh(slow, way.into(), nanos);
            }
            let form = world.pick(&FORMS).replace('N', &number.to_string());
            confirm(&mut world, subscriber, &format!("SUB {form} 1\r\n"));
            for node in [host, (host + 1) % 3, (host + 2) % 3] {
                if node != host {
                    let witness = witnesses[usize::from(node)];
                    world.write(subscriber, publish(&format!("seen.{node}"), "", "").as_bytes());
                    world.run_until(SECOND, |network| network.has_input(witness));
                    world.run(if stalls { 25 * MILLISECOND } else { 0 });
                }
                for &(_, publisher) in publishers.iter().filter(|&&(own, _)| own == node) {
                    world.write(publisher, publish(&format!("to.{number}.x"), "", "m").as_bytes());
                }
            }
            world.run(50 * MILLISECOND);
            assert_eq!(world.bodies(subscriber).len(), publishers.len(), "{form} on node {host}");
            world.close(subscriber);
        }
    }
}

#[test]
fn a_subscription_wakes_only_the_shards_that_announce_it() {
    let mut world = with_shards(World::new(1), SHARDS);
    world.cluster(3);
    let client = world.client(0, "", "");
    let before = world.mail_wake_ups();
    for number in 0..100 {
        world.say(client, &inboxes(number..number + 1));
        world.run(2 * MILLISECOND);
    }
    // Two routes carry the account, and their shards confirm. The simulator's small mailboxes also fill up
    // now and then. Waking all shards of the three nodes would take 45 and their confirmations.
    assert!(world.mail_wake_ups() - before <= 6 * 100, "{}", world.mail_wake_ups() - before);
    assert!([1, 2].into_iter().all(|host| world.count(host, Counter::LinkInterest) >= 100));
}

#[test]
fn the_inboxes_of_another_node_are_counted_once_on_any_number_of_shards() {
    let [(one, _), (many, left)] = [1, SHARDS].map(|shards| {
        let mut world = with_shards(World::new(1), shards);
        [0, 1].into_iter().for_each(|host| world.start(host, &without_leaves(host)));
        world.run(2 * SECOND);
        let empty = world.count(1, Counter::MemoryInterest);
        let client = world.client(0, "", &inboxes(0..1000));
        world.run(SECOND);
        let each = (world.count(1, Counter::MemoryInterest) - empty) / 1000;
        world.close(client);
        world.run(SECOND);
        (each, world.count(1, Counter::MemoryInterest) - empty)
    });
    assert!((200..=one).contains(&many), "{many} bytes on {SHARDS} shards, and {one} on one");
    assert_eq!(left, 0);
}

#[test]
fn a_node_refuses_shared_interest_beyond_its_memory() {
    let mut world = with_shards(World::new(1), SHARDS);
    world.start(0, &without_leaves(0));
    world.memory_bytes_max = 256 << 10;
    world.start(1, &without_leaves(1));
    world.run(2 * SECOND);
    for _ in 0..5 {
        let first = world.count(0, Counter::Subscriptions) as usize;
        world.client(0, "", &inboxes(first..first + 1000));
    }
    world.run(SECOND);
    let (count, bytes) = (world.count(1, Counter::LinkInterest), world.count(1, Counter::MemoryInterest));
    assert!((1000..5000).contains(&count), "{count} patterns");
    assert!(bytes <= (SHARDS * world.memory_bytes_max / 4) as u64, "{bytes} bytes");
}

#[test]
fn late_leaf_nodes_take_no_memory_that_was_not_counted_for_the_inboxes() {
    let mut world = with_shards(World::new(1), SHARDS);
    world.cluster(2);
    world.client(0, "", &inboxes(0..500));
    world.run(SECOND);
    let before = world.count(1, Counter::MemoryInterest);
    let mut world = with_shards(world, 1);
    (2..6).for_each(|host| world.start(host, &leaf(LinkSettings::default(), 1)));
    world.run(3 * SECOND);
    assert!(world.count(2, Counter::LinkInterest) >= 500);
    let after = world.count(1, Counter::MemoryInterest);
    assert!(after < before + before / 10, "{after} bytes, and {before} without leaf nodes");
}

#[test]
fn a_late_leaf_node_and_gateway_learn_the_interest_of_the_other_nodes() {
    for world in World::each(3) {
        let mut world = with_shards(world, SHARDS);
        for host in [0, 1] {
            world.start(host, &with_gateways(member(host, "east", &[0]), (host, "east"), &[]));
        }
        world.run(2 * SECOND);
        let subscriber = world.client(0, "", &inboxes(0..600));
        world.start(2, &leaf(LinkSettings::default(), 1));
        world.start(3, &with_gateways(LinkSettings::default(), (3, "west"), &[("east", 1)]));
        // These end while node 1 lists them.
        for number in 0..300 {
            world.write(subscriber, format!("UNSUB {number}\r\n").as_bytes());
            world.run(50_000);
        }
        world.run(3 * SECOND);
        for host in [2, 3] {
            let subjects = (0..600).map(|number| format!("_INBOX.h2Kq7vXw9RtB4mZc{number:06}.1"));
            world.client(host, "", &subjects.map(|subject| publish(&subject, "", "m")).collect::<String>());
            assert_eq!(world.bodies(subscriber).len(), 300, "from host {host}");
        }
        let before = [2, 3].map(|host| world.count(host, Counter::LinkInterest));
        world.close(subscriber);
        world.run(SECOND);
        for (host, before) in [2, 3].into_iter().zip(before) {
            let left = world.count(host, Counter::LinkInterest);
            assert!(left < 100 && before - left >= 300, "host {host}: {left} of {before} are left");
        }
    }
}

#[test]
fn shared_interest_follows_an_account_that_is_removed_and_added_again() {
    for world in World::each(3) {
        let mut world = with_shards(world, SHARDS);
        world.access = accounts(&["A"]);
        world.cluster(2);
        let empty = world.count(1, Counter::MemoryInterest);
        let subscriber = world.client(0, "A", &inboxes(0..50));
        let mut before = world.access.clone();
        for mut access in [accounts(&[]), accounts(&["A"])] {
            access.succeed(&before).expect("free numbers");
            world.reload(1, &access, &member(1, "c", &[0]));
            before = access;
        }
        world.run(SECOND);
        world.client(1, "A", &publish("_INBOX.h2Kq7vXw9RtB4mZc000007.1", "", "m"));
        assert_eq!(world.bodies(subscriber), ["m"]);
        world.close(subscriber);
        world.run(SECOND);
        assert_eq!(world.count(1, Counter::MemoryInterest), empty);
    }
}

#[test]
fn a_push_consumer_on_a_sleeping_shard_delivers_as_soon_as_it_has_a_subscriber() {
    for world in World::each(4) {
        let mut world = with_shards(world, SHARDS);
        world.access.allow_streams(0, Some(AccountLimits::NONE));
        world.disks.entry(0).or_default();
        world.start(0, &LinkSettings::default());
        world.run(SECOND);
        world.call((0, ""), "$JS.API.STREAM.CREATE.S", r#"{"name":"S","subjects":["in"]}"#);
        world.call((0, ""), "in", "m");
        for name in ["a", "b", "c", "d"] {
            let config =
                format!(r#"{{"durable_name":"{name}","deliver_subject":"out.{name}","ack_policy":"none"}}"#);
            let request = format!(r#"{{"stream_name":"S","config":{config}}}"#);
            world.call((0, ""), &format!("$JS.API.CONSUMER.CREATE.S.{name}"), &request);
            let subscriber = world.client(0, "", "");
            world.write(subscriber, format!("SUB out.{name} 1\r\n").as_bytes());
            world.run(10 * MILLISECOND);
            assert_eq!(world.arrived(subscriber).len(), 1, "consumer {name}");
        }
    }
}
