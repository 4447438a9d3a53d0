//! However much is due at once, it is done in pieces, and others are heard between them.

use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

const SECOND: u64 = 1_000_000_000;
const MANY: u64 = 1000;
/// No more is done at once.
const PIECE: u64 = 128;

/// A shard whose clients may keep much, one that publishes, and one that is subscribed.
fn world(pattern: &str, group: Option<&str>) -> (World, usize, usize) {
    let limits = Limits { outbox_bytes_max: 1 << 20, subjects_max: 1 << 10, ..small_limits(1) };
    let mut world = World::new(limits, 1);
    let [publisher, subscriber] = [(); 2].map(|()| {
        let client = world.connect(0);
        world.clients[client].hello();
        client
    });
    world.clients[subscriber].subscribe(1, pattern, group, SlowConsumer::Default);
    [publisher, subscriber].into_iter().for_each(|client| world.write(client));
    world.settle(&BTreeSet::new());
    (world, publisher, subscriber)
}

fn publish_with_deadline(world: &mut World, client: usize, subject: &str, reply: Option<&str>) {
    let block = "NATS/1.0\r\nRingbolt-Deadline: 1970-01-01T00:00:05Z\r\n\r\n";
    world.clients[client].publish_with_headers(subject, reply, block, b"");
}

/// Counts how much is done until nobody waits for it any more: some at once, and the rest in further turns.
fn in_pieces(world: &mut World, counter: Counter, before: u64) {
    let mut done = world.count(counter) - before;
    let mut turns = 0;
    assert!(done <= PIECE, "{done} at once");
    while world.go_on(0) {
        let now = world.count(counter) - before;
        assert!(now - done <= PIECE, "{done}, then {now}");
        (done, turns) = (now, turns + 1);
    }
    assert_eq!(done, MANY);
    assert!(turns >= MANY / PIECE, "{turns}");
}

#[test]
fn what_nobody_wants_any_more_is_dropped_in_pieces_and_never_sent() {
    let (mut world, publisher, subscriber) = world("a", None);
    let stalled = BTreeSet::from([subscriber]);
    world.clients[publisher].publish("a", b"first");
    world.write(publisher);
    world.receive(publisher, usize::MAX);
    assert!(world.begin_send(subscriber));
    (0..MANY).for_each(|_| publish_with_deadline(&mut world, publisher, "a", None));
    world.clients[publisher].publish("a", b"last");
    world.write(publisher);
    world.settle(&stalled);
    world.tick(10 * SECOND);
    world.end_send(subscriber);
    assert!(!world.begin_send(subscriber), "the next send waits until only what is wanted is left");
    in_pieces(&mut world, Counter::DropsExpired, 0);
    world.settle(&BTreeSet::new());
    assert_eq!(world.clients[subscriber].payloads(1), [b"first", &b"last"[..]]);
}

#[test]
fn who_waits_for_room_goes_on_though_all_that_took_it_expired() {
    let limits = Limits { outbox_bytes_max: 64 << 10, ..small_limits(1) };
    let mut world = World::new(limits, 1);
    let [publisher, subscriber] = [(); 2].map(|()| world.connect(0));
    [publisher, subscriber].into_iter().for_each(|client| world.clients[client].hello());
    world.clients[subscriber].subscribe(1, "a", None, SlowConsumer::PausePublisher);
    world.write(subscriber);
    world.settle(&BTreeSet::new());
    world.clients[publisher].publish("a", b"first");
    world.write(publisher);
    world.receive(publisher, usize::MAX);
    assert!(world.begin_send(subscriber));
    (0..MANY).for_each(|_| publish_with_deadline(&mut world, publisher, "a", None));
    world.write(publisher);
    world.settle(&BTreeSet::from([subscriber]));
    assert!(world.is_paused(publisher));
    world.tick(10 * SECOND);
    world.end_send(subscriber);
    while world.go_on(0) {}
    assert!(!world.is_paused(publisher), "nothing waits any more");
    assert_eq!(world.count(Counter::OutboxBytes), 0);
    world.clients[publisher].publish("a", b"last");
    world.write(publisher);
    world.settle(&BTreeSet::new());
    assert_eq!(world.clients[subscriber].payloads(1).last(), Some(&&b"last"[..]));
}

#[test]
fn what_members_do_not_acknowledge_in_time_is_given_again_in_pieces() {
    let (mut world, publisher, _) =
        world("job", Some("g;ack;inflight=1000;wait=1s;max=9;poison=9;breaker=off"));
    (0..MANY).for_each(|_| world.clients[publisher].publish("job", b""));
    world.write(publisher);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::WorkInFlight), MANY);
    world.tick(2 * SECOND);
    let mut left = world.count(Counter::WorkInFlight);
    assert!(left >= MANY - PIECE, "{left} are left");
    while world.go_on(0) {
        let now = world.count(Counter::WorkInFlight);
        assert!(left - now <= PIECE, "{left}, then {now}");
        left = now;
    }
    assert_eq!(left, 0);
}

#[test]
fn who_comes_to_very_much_that_waits_is_given_it_in_pieces() {
    let group = "g;ack;inflight=1000";
    let (mut world, publisher, _) = world("job", Some(group));
    (0..2 * MANY).for_each(|_| world.clients[publisher].publish("job", b""));
    world.write(publisher);
    world.settle(&BTreeSet::new());
    let mut given = world.count(Counter::WorkInFlight);
    assert_eq!(given, MANY, "one has all it may have");
    let other = world.connect(0);
    world.clients[other].hello();
    world.clients[other].subscribe(1, "job", Some(group), SlowConsumer::Default);
    world.write(other);
    world.receive(other, usize::MAX);
    given = world.count(Counter::WorkInFlight);
    assert!(given <= MANY + PIECE, "{given}");
    while world.go_on(0) {
        let now = world.count(Counter::WorkInFlight);
        assert!(now - given <= PIECE, "{given}, then {now}");
        given = now;
    }
    assert_eq!(given, 2 * MANY);
}

#[test]
fn requests_end_in_pieces() {
    let (mut world, publisher, _) = world("service", None);
    (0..MANY).for_each(|number| {
        publish_with_deadline(&mut world, publisher, "service", Some(&format!("inbox.{number}")));
    });
    world.write(publisher);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::RequestsWatched), MANY);
    // They end, and are forgotten a while later.
    world.tick(10 * SECOND);
    while world.go_on(0) {}
    assert_eq!(world.count(Counter::RequestsWatched), MANY);
    world.tick(100 * SECOND);
    let mut left = world.count(Counter::RequestsWatched);
    assert!(left >= MANY - PIECE, "{left} are left");
    while world.go_on(0) {
        let now = world.count(Counter::RequestsWatched);
        assert!(left - now <= PIECE, "{left}, then {now}");
        left = now;
    }
    assert_eq!(left, 0);
}

#[test]
fn subjects_that_nobody_uses_any_more_are_forgotten_in_pieces() {
    let (mut world, publisher, _) = world("s.>", None);
    let publish = |world: &mut World, subjects: u64| {
        for subject in (0..subjects).map(|number| format!("s.{number}")) {
            world.clients[publisher].publish_as(SubjectRef::Literal(subject.as_bytes()), None, 0, b"");
        }
        world.write(publisher);
        world.settle(&BTreeSet::new());
    };
    publish(&mut world, MANY);
    for _ in 0..2 {
        assert_eq!(world.count(Counter::SubjectsCached), MANY);
        publish(&mut world, 3);
        world.tick(2 * SECOND);
        let mut before = MANY;
        while world.go_on(0) {
            let now = world.count(Counter::SubjectsCached);
            assert!(before - now <= PIECE, "from {before} to {now}");
            before = now;
        }
    }
    assert_eq!(world.count(Counter::SubjectsCached), 3);
    publish(&mut world, MANY);
    assert_eq!(world.count(Counter::MessagesOut), 2 * (MANY + 3), "they are found again");
}
