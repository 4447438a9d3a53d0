//! Messages to very many: nobody else waits for all of their deliveries, and each receiver has its order.

use super::turns::Lone;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{Received, World, small_limits};
use ringbolt_shard::Event;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

const PIECE: u32 = 20;
const RECEIVERS: usize = 10;
const EACH: u32 = 12;

fn limits(shards: usize) -> Limits {
    Limits { piece_steps: PIECE, turn_steps: 4 * PIECE, client_steps: PIECE, ..small_limits(shards) }
}

/// One shard whose outboxes take all there is.
fn roomy() -> Limits {
    Limits { outbox_bytes_max: 4 << 20, ..limits(1) }
}

pub fn client(world: &mut World, shard: u16) -> usize {
    let client = world.connect(shard);
    world.clients[client].hello();
    world.write(client);
    client
}

/// Clients of shard 0 with twelve subscriptions to `wide` each.
fn receivers(world: &mut World) -> Vec<usize> {
    let all: Vec<usize> = (0..RECEIVERS).map(|_| client(world, 0)).collect();
    for &one in &all {
        (1..=EACH).for_each(|id| world.clients[one].subscribe(id, "wide", None, SlowConsumer::Default));
        world.write(one);
    }
    world.settle(&BTreeSet::new());
    // The first message to a subject pays for its route.
    let publisher = client(world, 0);
    publish(world, publisher, "wide", 0..1);
    world.settle(&BTreeSet::new());
    all.iter().for_each(|&one| world.clients[one].received.clear());
    all
}

pub fn publish(world: &mut World, client: usize, subject: &str, numbers: std::ops::Range<u64>) {
    for number in numbers {
        world.clients[client].publish_as(SubjectRef::Literal(subject.as_bytes()), None, number, b"");
    }
    world.write(client);
}

/// What each subscription of a client got.
fn got(world: &mut World, client: usize) -> Vec<(u32, u64)> {
    world.begin_send(client);
    world.end_send(client);
    let delivery = |received: &Received| match received {
        Received::Delivery { subscription, correlation_id, .. } => Some((*subscription, *correlation_id)),
        _ => None,
    };
    world.clients[client].received.iter().filter_map(delivery).collect()
}

fn all_got(world: &mut World, of: &[usize]) -> usize {
    of.iter().map(|&one| got(world, one).len()).sum()
}

fn each_has(world: &mut World, one: usize, numbers: &[u64]) {
    let got = got(world, one);
    for id in 1..=EACH {
        let of: Vec<u64> = got.iter().filter(|(to, _)| *to == id).map(|&(_, number)| number).collect();
        assert_eq!(of, numbers, "subscription {id} of {one}");
    }
}

#[test]
fn others_are_heard_between_the_pieces_and_the_publisher_after_the_last() {
    let mut world = World::new(limits(1), 1);
    let all = receivers(&mut world);
    let [publisher, other, listener] = [(); 3].map(|()| client(&mut world, 0));
    world.clients[listener].subscribe(1, "narrow", None, SlowConsumer::Default);
    world.write(listener);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..4);
    publish(&mut world, publisher, "narrow", 10..11);
    world.clients[publisher].ping(9);
    world.write(publisher);
    assert!(world.receive(publisher, usize::MAX));
    let mut before = all_got(&mut world, &all);
    assert!(before <= PIECE as usize, "{before} at once");
    publish(&mut world, other, "narrow", 100..101);
    assert!(world.receive(other, usize::MAX));
    assert_eq!(got(&mut world, listener), [(1, 100)], "it is heard at once");
    let mut turns = 0;
    while world.go_on(0) {
        let now = all_got(&mut world, &all);
        assert!(now - before <= 5 * PIECE as usize, "{} in a turn", now - before);
        before = now;
        turns += 1;
    }
    world.settle(&BTreeSet::new());
    assert!(turns > 3, "{turns}");
    all.iter().for_each(|&one| each_has(&mut world, one, &[1, 2, 3]));
    assert_eq!(got(&mut world, listener), [(1, 100), (1, 10)]);
    assert!(world.clients[publisher].received.contains(&Received::Pong(9)));
    assert_eq!(world.count(Counter::MessagesInPieces), 4);
}

#[test]
fn who_comes_between_two_pieces_gets_nothing_and_who_leaves_nothing_more() {
    // A turn serves about half of them.
    const MANY: u32 = 9000;
    let limits = Limits { turn_steps: 4000, client_steps: 4000, subscriptions_max: MANY as usize, ..roomy() };
    let mut world = World::new(limits, 1);
    let [many, last, publisher, late] = [(); 4].map(|()| client(&mut world, 0));
    (1..=MANY).for_each(|id| world.clients[many].subscribe(id, "wide", None, SlowConsumer::Default));
    world.write(many);
    world.settle(&BTreeSet::new());
    (1..=EACH).for_each(|id| world.clients[last].subscribe(id, "wide", None, SlowConsumer::Default));
    world.write(last);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..2);
    assert!(world.receive(publisher, usize::MAX) && world.go_on(0));
    let served = got(&mut world, many).len() as u32;
    assert!((1000..8000).contains(&served), "{served}");
    // The last one ends its subscriptions, whose places the next one takes. Another turn begins.
    world.tick(1);
    (1..=EACH).for_each(|id| world.clients[last].unsubscribe(id, 0));
    world.clients[last].ping(1);
    world.write(last);
    while world.receive(last, usize::MAX) {}
    (1..=EACH).for_each(|id| world.clients[late].subscribe(id, "wide", None, SlowConsumer::Default));
    world.write(late);
    while world.receive(late, usize::MAX) {}
    world.begin_send(late);
    world.end_send(late);
    assert!(world.clients[late].received.contains(&Received::Subscribed(EACH)), "it is heard at once");
    world.settle(&BTreeSet::new());
    assert_eq!(got(&mut world, many).len() as u32, MANY);
    let heard = &world.clients[last].received;
    let pong = heard.iter().position(|received| *received == Received::Pong(1)).expect("a PONG");
    let later = heard[pong..].iter().filter(|received| matches!(received, Received::Delivery { .. }));
    assert_eq!(later.count(), 0, "nothing comes after the PONG");
    each_has(&mut world, late, &[]);
    assert!(!world.is_paused(publisher));
}

#[test]
fn a_publisher_of_another_shard_keeps_its_order_and_delays_no_other() {
    let mut world = World::new(limits(2), 1);
    let all = receivers(&mut world);
    let [publisher, other] = [(); 2].map(|()| client(&mut world, 1));
    let listener = client(&mut world, 0);
    world.clients[listener].subscribe(1, "narrow", None, SlowConsumer::Default);
    world.write(listener);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..3);
    publish(&mut world, publisher, "narrow", 10..11);
    publish(&mut world, other, "narrow", 100..101);
    assert!(world.receive(publisher, usize::MAX));
    // It has spent its share.
    while world.go_on(1) {}
    assert!(world.receive(other, usize::MAX));
    while world.send_batch(1, 0) {}
    while world.receive_batch(1, 0) {}
    assert_eq!(got(&mut world, listener), [(1, 100)], "another's message does not wait");
    assert!(all_got(&mut world, &all) <= 4 * PIECE as usize);
    while world.send_batch(0, 1) {}
    while world.receive_batch(0, 1) {}
    assert!(world.is_paused(publisher) && !world.is_paused(other));
    world.settle(&BTreeSet::new());
    all.iter().for_each(|&one| each_has(&mut world, one, &[1, 2]));
    assert_eq!(got(&mut world, listener), [(1, 100), (1, 10)]);
    assert!(!world.is_paused(publisher));
}

#[test]
fn one_of_each_of_very_many_groups_gets_it() {
    let mut world = World::new(limits(2), 1);
    let members: Vec<usize> = (0..RECEIVERS).map(|number| client(&mut world, (number % 2) as u16)).collect();
    for (number, &member) in members.iter().enumerate() {
        for id in 1..=EACH {
            // Each group has members of two clients, on two shards.
            let group = format!("g{}", (number / 2) as u32 * EACH + id);
            world.clients[member].subscribe(id, "wide", Some(&group), SlowConsumer::Default);
        }
        world.write(member);
    }
    world.settle(&BTreeSet::new());
    let publisher = client(&mut world, 0);
    publish(&mut world, publisher, "wide", 1..4);
    world.settle(&BTreeSet::new());
    let mut taken = std::collections::BTreeMap::new();
    for (number, &member) in members.iter().enumerate() {
        for (id, message) in got(&mut world, member) {
            *taken.entry(((number / 2) as u32 * EACH + id, message)).or_insert(0) += 1;
        }
    }
    assert_eq!(taken.len(), 3 * EACH as usize * RECEIVERS / 2);
    assert!(taken.values().all(|&times| times == 1), "{taken:?}");
    assert!(world.count(Counter::MessagesInPieces) >= 3);
}

#[test]
fn what_was_accepted_is_delivered_before_the_end() {
    let mut world = World::new(limits(2), 1);
    let all = receivers(&mut world);
    let publishers = [client(&mut world, 0), client(&mut world, 1)];
    world.settle(&BTreeSet::new());
    for publisher in publishers {
        publish(&mut world, publisher, "wide", 1..5);
        assert!(world.receive(publisher, usize::MAX));
    }
    // What the other shard sends comes when this one takes no more of its own clients, with word that it was
    // the last.
    world.drain();
    while world.go_on(0) {}
    while world.go_on(1) {}
    while world.send_batch(1, 0) && world.receive_batch(1, 0) {}
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
    for &one in &all {
        let got = got(&mut world, one);
        for id in 1..=EACH {
            let numbers = got.iter().filter(|(to, _)| *to == id).map(|&(_, number)| number);
            let mut numbers: Vec<u64> = numbers.collect();
            numbers.sort_unstable();
            assert_eq!(numbers, [1, 1, 2, 2, 3, 3, 4, 4], "subscription {id} of {one}");
        }
    }
}

/// A publisher that has said four messages, every other of which goes in pieces, and who gets them.
fn large_and_small() -> (World, usize, Vec<usize>) {
    // What is copied for each counts: a message may be in pieces, and the next one on its subject not.
    let piece_steps = RECEIVERS as u32 * EACH;
    let limits = Limits { piece_steps, shared_payload_bytes_min: 1 << 20, ..roomy() };
    let mut world = World::new(limits, 1);
    let publisher = client(&mut world, 0);
    let all = receivers(&mut world);
    for (number, bytes) in [(1, 4000), (2, 0), (3, 4000), (4, 0)] {
        let payload = vec![0; bytes];
        world.clients[publisher].publish_as(SubjectRef::Literal(b"wide"), None, number, &payload);
    }
    world.write(publisher);
    assert!(world.receive(publisher, usize::MAX));
    (world, publisher, all)
}

#[test]
fn a_publisher_that_is_closed_by_a_server_that_leaves_has_said_all_in_order() {
    let (mut world, publisher, all) = large_and_small();
    world.lame_duck();
    // Nobody is closed while more of what it said waits.
    while world.go_on(0) {}
    world.tick(2_000_000_000);
    assert!(world.is_gone(publisher) && !world.is_gone(all[1]));
    world.settle(&BTreeSet::new());
    all.iter().for_each(|&one| each_has(&mut world, one, &[1, 2, 3, 4]));
    assert_eq!(world.count(Counter::MessagesInPieces), 2);
}

#[test]
fn a_publisher_that_is_no_longer_held_back_at_the_end_has_said_all_in_order() {
    let mut world = World::new(roomy(), 1);
    let all = receivers(&mut world);
    let last = *all.last().expect("there are some");
    world.clients[last].subscribe(EACH + 1, "narrow", None, SlowConsumer::Default);
    world.write(last);
    let publisher = client(&mut world, 0);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..40);
    publish(&mut world, publisher, "narrow", 40..41);
    assert!(world.receive(publisher, usize::MAX));
    world.drain();
    // From now on nobody is held back for a receiver.
    world.tick(roomy().drain_nanos_max / 8 * 3);
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
    let got = got(&mut world, last);
    assert_eq!(got.last(), Some(&(EACH + 1, 40)), "it comes after what was said before");
    assert_eq!(got.len(), 39 * EACH as usize + 1);
}

#[test]
fn a_subscription_is_in_force_everywhere_while_a_message_to_very_many_goes_on() {
    let mut world = World::new(limits(2), 1);
    let all = receivers(&mut world);
    let [publisher, neighbour] = [(); 2].map(|()| client(&mut world, 1));
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..40);
    assert!(world.receive(publisher, usize::MAX));
    world.clients[neighbour].subscribe(1, "narrow", None, SlowConsumer::Default);
    world.clients[neighbour].ping(9);
    world.write(neighbour);
    assert!(world.receive(neighbour, usize::MAX));
    let rounds = (1..10).find(|_| {
        world.go_on(1);
        for (from, to) in [(1, 0), (0, 1)] {
            while world.send_batch(from, to) && world.receive_batch(from, to) {}
            world.go_on(0);
        }
        world.begin_send(neighbour);
        world.end_send(neighbour);
        world.clients[neighbour].received.contains(&Received::Pong(9))
    });
    assert!(rounds.is_some_and(|rounds| rounds <= 4), "in round {rounds:?}");
    assert!(all_got(&mut world, &all) < RECEIVERS * EACH as usize * 39 / 2, "the others are still served");
    world.settle(&BTreeSet::new());
    all.iter().for_each(|&one| each_has(&mut world, one, &(1..40).collect::<Vec<_>>()));
}

/// Patterns part and join again where theirs do, and their places are taken by others.
#[test]
fn whoever_comes_and_goes_while_it_is_delivered_changes_nothing_for_who_stays() {
    let mut world = World::new(roomy(), 1);
    let patterns = ["wide.a.b", "wide.a.*", "wide.*.b", "wide.>", "*.a.b", ">"];
    let all: Vec<usize> = (0..RECEIVERS).map(|_| client(&mut world, 0)).collect();
    for &one in &all {
        for id in 1..=EACH {
            let pattern = patterns[id as usize % patterns.len()];
            world.clients[one].subscribe(id, pattern, None, SlowConsumer::Default);
        }
        world.write(one);
    }
    let [publisher, restless] = [(); 2].map(|()| client(&mut world, 0));
    world.settle(&BTreeSet::new());
    let mut changes = 0;
    for number in 1..36 {
        publish(&mut world, publisher, "wide.a.b", number..number + 1);
        world.receive(publisher, usize::MAX);
        loop {
            for pattern in ["wide.a.bc", "wide.ab", "wide.a.*.c", "wi", "wide.a.b"] {
                world.clients[restless].subscribe(1, pattern, None, SlowConsumer::Default);
                world.clients[restless].unsubscribe(1, 0);
                changes += 1;
            }
            world.write(restless);
            while world.receive(restless, usize::MAX) {}
            if !world.go_on(0) {
                break;
            }
        }
    }
    world.settle(&BTreeSet::new());
    assert!(changes > 2000, "{changes} changes");
    all.iter().for_each(|&one| each_has(&mut world, one, &(1..36).collect::<Vec<_>>()));
    assert_eq!(got(&mut world, restless), []);
    assert!(world.count(Counter::MessagesInPieces) > 30);
}

#[test]
fn small_messages_behind_others_do_not_wait_for_a_piece_of_everyone_elses_each() {
    let steps = Limits { piece_steps: 100, client_steps: 100, turn_steps: 400, ..small_limits(2) };
    let limits = Limits { outbox_bytes_max: 4 << 20, ..steps };
    let mut world = World::new(limits, 1);
    let _all = receivers(&mut world);
    let listener = client(&mut world, 0);
    world.clients[listener].subscribe(1, "narrow", None, SlowConsumer::Default);
    world.write(listener);
    world.settle(&BTreeSet::new());
    let publisher = client(&mut world, 1);
    let floods = [(); 8].map(|()| client(&mut world, 0));
    world.settle(&BTreeSet::new());
    for flood in floods {
        publish(&mut world, flood, "wide", 1..50);
        while world.receive(flood, usize::MAX) {}
    }
    publish(&mut world, publisher, "wide", 1..2);
    publish(&mut world, publisher, "narrow", 1..41);
    while world.receive(publisher, usize::MAX) {}
    while world.go_on(1) {}
    while world.send_batch(1, 0) && world.receive_batch(1, 0) {}
    let mut turns = 0;
    let mut heard = 0;
    while heard < 40 && world.go_on(0) {
        for (from, to) in [(0, 1), (1, 0)] {
            while world.send_batch(from, to) && world.receive_batch(from, to) {}
            world.go_on(1);
        }
        heard += got(&mut world, listener).len();
        world.clients[listener].received.clear();
        turns += 1;
    }
    assert!(heard == 40 && turns < 20, "{heard} in {turns} turns");
}

#[test]
fn the_route_is_not_found_anew_for_each_piece_while_subscriptions_end() {
    let mut world = World::new(limits(1), 1);
    let all = receivers(&mut world);
    let publisher = client(&mut world, 0);
    publish(&mut world, publisher, "wide", 1..2);
    assert!(world.receive(publisher, usize::MAX) && world.go_on(0));
    let (found, got_first) = (world.count(Counter::RouteCacheMisses), all_got(&mut world, &all));
    for id in 1..=EACH {
        world.clients[all[0]].unsubscribe(id, 0);
        world.write(all[0]);
        world.receive(all[0], usize::MAX);
        world.go_on(0);
    }
    assert!(got_first > 0 && all_got(&mut world, &all) > got_first, "it was under way");
    assert_eq!(world.count(Counter::RouteCacheMisses), found);
}

#[test]
fn the_memory_of_a_long_list_of_receivers_serves_the_next_message_and_then_goes() {
    const MANY: u32 = 9000;
    let limits = Limits { turn_steps: 4000, client_steps: 4000, subscriptions_max: MANY as usize, ..roomy() };
    let mut world = World::new(limits, 1);
    let [many, publisher] = [(); 2].map(|()| client(&mut world, 0));
    (1..=MANY).for_each(|id| world.clients[many].subscribe(id, "wide", None, SlowConsumer::Default));
    world.write(many);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "wide", 1..2);
    world.settle(&BTreeSet::new());
    let kept = world.count(Counter::MemoryDeferred);
    assert!(kept >= 8 * u64::from(MANY), "{kept}");
    publish(&mut world, publisher, "wide", 2..3);
    assert!(world.receive(publisher, usize::MAX));
    while world.go_on(0) {
        assert!(world.count(Counter::MemoryDeferred) < kept * 3 / 2, "it is the same list");
    }
    world.settle(&BTreeSet::new());
    assert_eq!(got(&mut world, many).len() as u32, 2 * MANY);
    world.tick(1_000_000_000);
    assert_eq!(world.count(Counter::MemoryDeferred), 0);
}

/// The first of two clients has so many thousand subscriptions to `wide`.
fn with_thousands(thousands: usize) -> Lone {
    let steps = Limits { piece_steps: 8192, turn_steps: 8192, client_steps: 8192, ..roomy() };
    let memory = Limits { memory_bytes_max: 1 << 30, outbox_bytes_max: 16 << 20, ..steps };
    let mut lone = Lone::new(&Limits { subscriptions_max: 1 << 20, ..memory }, &Access::default());
    [0, 1].into_iter().for_each(|slot| lone.connect(slot));
    (0..thousands).for_each(|thousand| subscribe_thousand(&mut lone, "wide", thousand));
    lone
}

fn subscribe_thousand(lone: &mut Lone, pattern: &str, thousand: usize) {
    lone.say(0, &(0..1000).map(|id| format!("SUB {pattern} {thousand}-{id}\r\n")).collect::<String>());
    lone.catch_up();
}

#[test]
fn new_memory_for_a_very_long_list_is_taken_in_pieces_before_anybody_is_listed() {
    let mut lone = with_thousands(40);
    lone.say(1, "PUB wide 0\r\n\r\n");
    assert!((0..3).all(|_| lone.handle(1, Event::Continue).0 == 0));
    lone.say(1, "PUB wide 0\r\n\r\n");
    lone.connect(2);
    lone.say(2, "SUB wide late\r\n");
    lone.check();
    assert_eq!(lone.catch_up().0, 80_001, "who came meanwhile gets only the second");
}

#[test]
fn a_very_long_list_is_taken_from_its_route_and_each_message_has_all_who_are_there() {
    let mut lone = with_thousands(40);
    lone.say(1, "PUB wide 0\r\n\r\n");
    assert_eq!(lone.catch_up().0, 40_000);
    for (change, there) in [("", 40_000), ("UNSUB 7-7\r\n", 39_999), ("SUB * more\r\n", 40_000)] {
        lone.say(0, change);
        let (found, before) = (lone.count(Counter::RouteCacheMisses), lone.catch_up().0);
        lone.say(1, "PUB wide 0\r\n\r\n");
        assert_eq!(lone.handle(1, Event::Continue).0, before, "to list them is a piece");
        lone.check();
        assert_eq!(lone.catch_up().0, before + there);
        assert_eq!(lone.count(Counter::RouteCacheMisses), found + 1, "it is found once for a message");
    }
}

#[test]
fn a_long_list_of_receivers_takes_no_room_from_what_the_server_says_to_very_many() {
    let mut lone = with_thousands(120);
    (120..129).for_each(|thousand| subscribe_thousand(&mut lone, "$EVENTS.poison", thousand));
    lone.connect(2);
    lone.say(2, "SUB job g;ack;poison=1;wait=1ms 1\r\nPUB job 0\r\n\r\n");
    lone.say(1, "PUB wide 0\r\n\r\n");
    lone.handle(1, Event::Continue);
    assert!(lone.count(Counter::MemoryDeferred) > 1 << 20);
    lone.handle(1 << 28, Event::Tick);
    while lone.handle(1 << 28, Event::Continue).2 {}
    assert_eq!((lone.count(Counter::DropsEmergency), lone.count(Counter::MessagesOut)), (0, 129_001));
}
