//! What a connection had goes in pieces, and harms nobody meanwhile.

use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::{RefusalCode, SlowConsumer};
use ringbolt_server::sim::{Received, World, small_limits};
use ringbolt_shard::TICK_NANOS;
use ringbolt_shard::limits::{Limits, SlowConsumerPolicy};
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

const SUBSCRIPTIONS: u64 = 200;
/// What a turn with these limits may take of a connection that leaves.
const PIECE: u64 = 12;

/// Two shards, on the first of which one with many subscriptions is gone, and another one that asks.
fn world() -> (World, usize, usize) {
    let limits = Limits { turn_steps: 400, client_steps: 80, subscriptions_max: 1000, ..small_limits(2) };
    let mut world = World::new(limits, 1);
    let (many, neighbour) = (world.connect(0), world.connect(0));
    for client in [many, neighbour] {
        world.clients[client].hello();
    }
    for id in 1..=SUBSCRIPTIONS as u32 {
        world.clients[many].subscribe(id, &format!("a.{id}"), None, SlowConsumer::Default);
    }
    world.clients[neighbour].subscribe(1, "own", None, SlowConsumer::Default);
    [many, neighbour].into_iter().for_each(|client| world.write(client));
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::Subscriptions), SUBSCRIPTIONS + 1);
    world.crash(many);
    (world, many, neighbour)
}

fn ask(world: &mut World, client: usize, subject: &str) {
    world.clients[client].publish_as(SubjectRef::Literal(subject.as_bytes()), Some("own"), 1, b"");
    world.write(client);
    world.receive(client, usize::MAX);
}

#[test]
fn a_connection_that_had_much_goes_in_pieces_and_others_are_heard_between() {
    let (mut world, many, neighbour) = world();
    let mut left = world.count(Counter::Subscriptions);
    assert!(left > SUBSCRIPTIONS - PIECE && !world.is_forgotten(many), "{left}");
    let mut turns = 0;
    while world.go_on(0) {
        let now = world.count(Counter::Subscriptions);
        assert!(now <= left && left - now <= PIECE, "{left}, then {now}");
        (left, turns) = (now, turns + 1);
        let before = world.count(Counter::MessagesOut);
        ask(&mut world, neighbour, "own");
        assert_eq!(world.count(Counter::MessagesOut), before + 1, "in turn {turns}");
        world.begin_send(neighbour);
        world.end_send(neighbour);
    }
    assert!(turns > SUBSCRIPTIONS / PIECE);
    assert!(world.is_forgotten(many));
    assert_eq!((left, world.count(Counter::Connections)), (1, 1));
    world.settle(&BTreeSet::new());
    let before = world.count(Counter::MeshMessagesOut);
    let other = world.connect(1);
    world.clients[other].hello();
    world.clients[other].publish("a.1", b"");
    world.write(other);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::MeshMessagesOut), before, "the other shard knows, too");
}

#[test]
fn nothing_is_delivered_to_who_leaves_and_who_asks_it_is_told_that_nobody_is_there() {
    let (mut world, many, neighbour) = world();
    let delivered = world.count(Counter::MessagesOut);
    ask(&mut world, neighbour, &format!("a.{SUBSCRIPTIONS}"));
    assert!(!world.is_forgotten(many));
    assert_eq!((world.count(Counter::MessagesOut), world.count(Counter::NoResponders)), (delivered, 1));
    world.settle(&BTreeSet::new());
    assert!(world.is_forgotten(many));
}

#[test]
fn a_drain_waits_for_those_who_leave() {
    let (mut world, many, _) = world();
    world.drain();
    world.settle(&BTreeSet::new());
    assert!(world.is_forgotten(many) && world.is_drained());
}

#[test]
fn many_who_leave_at_once_go_one_after_the_other_and_others_are_heard_between() {
    const MANY: usize = 40;
    let mut world = World::new(Limits { turn_steps: 400, client_steps: 80, ..small_limits(2) }, 1);
    let neighbour = world.connect(0);
    let many: Vec<usize> = (0..MANY).map(|_| world.connect(0)).collect();
    for &client in many.iter().chain([&neighbour]) {
        world.clients[client].hello();
        let subject = if client == neighbour { "own" } else { "other" };
        (1..=16).for_each(|id| world.clients[client].subscribe(id, subject, None, SlowConsumer::DropNewest));
        world.write(client);
    }
    world.settle(&BTreeSet::new());
    many.iter().for_each(|&client| world.crash(client));
    let mut left = world.count(Counter::Subscriptions);
    assert!(left > 16 * MANY as u64 - 2 * PIECE, "{left}");
    while world.go_on(0) {
        let now = world.count(Counter::Subscriptions);
        assert!(now <= left && left - now <= PIECE, "{left}, then {now}");
        left = now;
        let before = world.count(Counter::MessagesOut);
        ask(&mut world, neighbour, "own");
        assert_eq!(world.count(Counter::MessagesOut), before + 16, "{left} are left");
        world.begin_send(neighbour);
        world.end_send(neighbour);
    }
    assert!(left == 16 && many.iter().all(|&client| world.is_forgotten(client)));
}

/// It comes back all the time. Messages with a key have one home, and what is returned is much.
#[test]
fn who_takes_all_it_gets_and_leaves_keeps_no_other_key_waiting() {
    const GROUP: &str = "g;ack;key=K;inflight=1000;max=1000;poison=255;breaker=off";
    let limits = Limits { turn_steps: 400, client_steps: 80, outbox_bytes_max: 1 << 20, ..small_limits(1) };
    let mut world = World::new(limits, 1);
    let join = |world: &mut World, group: Option<&str>| {
        let client = world.connect(0);
        world.clients[client].hello();
        if group.is_some() {
            world.clients[client].subscribe(1, "job", group, SlowConsumer::Default);
        }
        world.write(client);
        while world.receive(client, usize::MAX) {}
        client
    };
    let [producer, steady, mut restless] =
        [None, Some(GROUP), Some(GROUP)].map(|group| join(&mut world, group));
    let mut done = BTreeSet::new();
    for round in 0..10 {
        let new = 100 * round..100 * round + 100;
        for number in new.clone() {
            let block = format!("NATS/1.0\r\nK: {}\r\n\r\n", number % 100);
            let subject = SubjectRef::Literal(b"job");
            world.clients[producer].publish_block(subject, None, number, (&block, b""));
        }
        world.write(producer);
        let turns = (1..40).find(|_| {
            world.receive(producer, usize::MAX);
            world.go_on(0);
            done.extend(work_off(&mut world, steady));
            done.range(new.clone()).next().is_some()
        });
        assert!(turns.is_some(), "round {round}");
        world.settle(&BTreeSet::new());
        world.crash(restless);
        restless = join(&mut world, Some(GROUP));
    }
    while done.len() < 1000 {
        let before = done.len();
        for member in [steady, restless] {
            world.settle(&BTreeSet::new());
            done.extend(work_off(&mut world, member));
        }
        assert!(done.len() > before, "{before} of 1000 were worked off");
    }
}

/// Acknowledges what a member was given, and returns the numbers.
fn work_off(world: &mut World, member: usize) -> Vec<u64> {
    world.begin_send(member);
    world.end_send(member);
    let mut done = Vec::new();
    for received in std::mem::take(&mut world.clients[member].received) {
        if let Received::Delivery { correlation_id, reply: Some(reply), .. } = received {
            world.clients[member].publish(&reply, b"+ACK");
            done.push(correlation_id);
        }
    }
    world.write(member);
    world.receive(member, usize::MAX);
    done
}

#[test]
fn what_a_member_held_comes_back_in_pieces_each_message_once() {
    let limits = Limits { turn_steps: 400, client_steps: 80, ..small_limits(1) };
    let mut world = World::new(limits, 1);
    let connect = |world: &mut World, group: Option<&str>| {
        let client = world.connect(0);
        world.clients[client].hello();
        if group.is_some() {
            world.clients[client].subscribe(1, "job", group, SlowConsumer::Default);
        }
        world.write(client);
        world.settle(&BTreeSet::new());
        client
    };
    let producer = connect(&mut world, None);
    let group = Some("g;ack;inflight=100");
    let first = connect(&mut world, group);
    for number in 1..=40 {
        world.clients[producer].publish_as(SubjectRef::Literal(b"job"), None, number, b"do");
    }
    world.write(producer);
    world.settle(&BTreeSet::new());
    assert_eq!(world.clients[first].payloads(1).len(), 40);
    let second = connect(&mut world, group);
    world.crash(first);
    let given = world.count(Counter::Redeliveries);
    assert!(given < PIECE && !world.is_forgotten(first), "in pieces: {given}");
    world.settle(&BTreeSet::new());
    let mut got: Vec<u64> = world.clients[second].received.iter().filter_map(number).collect();
    got.sort_unstable();
    assert!(got.iter().copied().eq(1..=40), "{got:?}");
    assert!(world.is_forgotten(first));
}

fn number(received: &Received) -> Option<u64> {
    match received {
        Received::Delivery { correlation_id, .. } => Some(*correlation_id),
        _ => None,
    }
}

#[test]
fn what_was_queued_for_who_is_cut_is_given_back_in_pieces() {
    queued_is_given_back_in_pieces("");
}

#[test]
fn messages_with_deadlines_that_were_queued_for_who_is_cut_are_given_back_in_pieces() {
    queued_is_given_back_in_pieces("Ringbolt-Deadline: 2500-01-01T00:00:00Z\r\n");
}

fn queued_is_given_back_in_pieces(lines: &str) {
    const MESSAGES: u64 = 1500;
    let limits = Limits { turn_steps: 10_000, client_steps: 4096, ..small_limits(1) };
    let limits = Limits { payload_bytes_max: 4096, outbox_bytes_max: 16 << 20, ..limits };
    let block = format!("NATS/1.0\r\n{lines}\r\n");
    let mut world = World::new(limits, 1);
    let (deaf, publisher) = (world.connect(0), world.connect(0));
    for client in [deaf, publisher] {
        world.clients[client].hello();
    }
    world.clients[deaf].subscribe(1, "a", None, SlowConsumer::Default);
    [deaf, publisher].into_iter().for_each(|client| world.write(client));
    world.settle(&BTreeSet::new());
    for number in 0..MESSAGES {
        let (subject, payload) = (SubjectRef::Literal(b"a"), [b'x'; 1000]);
        world.clients[publisher].publish_block(subject, None, number, (&block, &payload));
    }
    world.write(publisher);
    world.settle(&BTreeSet::from([deaf]));
    world.crash(deaf);
    world.go_on(0);
    let first = world.count(Counter::DropsConnectionEnded);
    assert!(0 < first && first < MESSAGES, "{first}");
    while world.go_on(0) {}
    assert_eq!(world.count(Counter::DropsConnectionEnded), MESSAGES, "each is counted");
}

#[test]
fn who_waits_for_a_connection_that_ends_goes_on_at_once() {
    let limits = Limits { turn_steps: 400, client_steps: 80, subscriptions_max: 1000, ..small_limits(1) };
    let mut world = World::new(limits, 1);
    let (many, publisher) = (world.connect(0), world.connect(0));
    for client in [many, publisher] {
        world.clients[client].hello();
    }
    for id in 1..=SUBSCRIPTIONS as u32 {
        world.clients[many].subscribe(id, &format!("a.{id}"), None, SlowConsumer::PausePublisher);
    }
    [many, publisher].into_iter().for_each(|client| world.write(client));
    world.settle(&BTreeSet::new());
    (0..30).for_each(|_| world.clients[publisher].publish("a.1", &[b'x'; 1000]));
    world.write(publisher);
    world.receive(publisher, usize::MAX);
    while !world.is_paused(publisher) && world.go_on(0) {}
    assert!(world.is_paused(publisher), "it waits for who takes nothing");
    world.crash(many);
    assert!(!world.is_forgotten(many), "what it had takes some turns");
    assert_eq!(world.count(Counter::PublishersPaused), 0, "but nobody waits for it");
    world.settle(&BTreeSet::new());
    assert!(world.is_forgotten(many));
}

/// A reader under a policy that holds, and a publisher that is held back with more than its outbox takes.
fn outrun(slow_consumer: SlowConsumerPolicy) -> (World, usize, usize) {
    outrun_with(Limits { slow_consumer, ..small_limits(1) })
}

fn outrun_with(limits: Limits) -> (World, usize, usize) {
    let mut world = World::new(limits, 1);
    let [reader, publisher] = [(); 2].map(|()| world.connect(0));
    [reader, publisher].into_iter().for_each(|client| world.clients[client].hello());
    world.clients[reader].subscribe(1, "a", None, SlowConsumer::Default);
    [reader, publisher].into_iter().for_each(|client| world.write(client));
    world.settle(&BTreeSet::new());
    (0..40).for_each(|_| world.clients[publisher].publish("a", &[0; 1000]));
    world.write(publisher);
    assert!(world.receive(publisher, usize::MAX) && world.is_paused(publisher));
    (world, reader, publisher)
}

#[test]
fn who_takes_what_it_is_sent_gets_all_that_was_said_before_the_end() {
    let (mut world, reader, publisher) = outrun(SlowConsumerPolicy::Hold);
    world.drain();
    assert!(!world.is_gone(reader) && !world.is_drained());
    // What is said from now on is too late.
    world.clients[publisher].publish("a", b"late");
    world.write(publisher);
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
    assert_eq!(world.clients[reader].payloads(1), vec![&[0; 1000][..]; 40]);
    assert_eq!(world.count(Counter::ConnectionsClosedSlowConsumer), 0);
}

#[test]
fn what_is_published_at_the_end_is_refused() {
    let (mut world, reader, _) = outrun(SlowConsumerPolicy::Hold);
    let late = world.connect(0);
    world.clients[late].hello();
    world.write(late);
    world.receive(late, usize::MAX);
    world.drain();
    world.clients[late].publish("a", b"late");
    world.write(late);
    assert!(world.receive(late, usize::MAX));
    world.settle(&BTreeSet::new());
    let refused = Received::Refused { code: RefusalCode::ShuttingDown, correlation_id: 0 };
    assert!(world.clients[late].received.contains(&refused), "{:?}", world.clients[late].received);
    assert_eq!(world.clients[reader].payloads(1).len(), 40);
}

#[test]
fn the_end_waits_three_eighths_of_its_time_for_who_takes_nothing() {
    let (mut world, _, publisher) = outrun(SlowConsumerPolicy::PausePublisher);
    world.drain();
    let whole = small_limits(1).drain_nanos_max / TICK_NANOS;
    let ticks = (1..whole).find(|_| {
        world.tick(TICK_NANOS);
        while world.go_on(0) {}
        world.is_gone(publisher)
    });
    assert!(
        ticks.is_some_and(|ticks| ticks.abs_diff(whole * 3 / 8) <= 1),
        "after {ticks:?} of {whole} ticks"
    );
}

#[test]
fn what_is_heard_at_the_end_is_heard_in_turns_and_what_is_not_in_half_the_time_is_not() {
    let steps = Limits { turn_steps: 10, client_steps: 10, ..small_limits(1) };
    let limits = Limits { slow_consumer: SlowConsumerPolicy::PausePublisher, ..steps };
    let half = limits.drain_nanos_max / 2;
    for is_heard in [true, false] {
        let (mut world, _, publisher) = outrun_with(limits.clone());
        world.drain();
        world.tick(half / 4 * 3);
        let mut heard = world.count(Counter::MessagesIn);
        let mut turns = 0;
        while is_heard && world.go_on(0) {
            let more = world.count(Counter::MessagesIn) - heard;
            assert!(more < 20, "{more} in a turn");
            heard += more;
            turns += 1;
        }
        if is_heard {
            assert!(turns > 1 && heard == 40 && world.is_gone(publisher), "{heard} in {turns} turns");
        } else {
            assert!(!world.is_gone(publisher));
            world.tick(half);
            assert!(world.is_gone(publisher) && world.count(Counter::MessagesIn) < 40);
        }
    }
}

#[test]
fn the_end_waits_until_other_shards_have_forgotten_who_left() {
    let mut world = World::new(Limits { subscriptions_max: 3000, ..small_limits(2) }, 1);
    let many = world.connect(0);
    world.clients[many].hello();
    for id in 1..=3000 {
        world.clients[many].subscribe(id, &format!("a.{id}"), None, SlowConsumer::Default);
    }
    world.write(many);
    world.settle(&BTreeSet::new());
    // The other shard takes none of it back for now.
    world.crash(many);
    assert!(world.count(Counter::Subscriptions) > 0);
    world.drain();
    world.tick(10 * TICK_NANOS);
    assert!(!world.is_drained());
    world.settle(&BTreeSet::new());
    world.tick(TICK_NANOS);
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
}

#[test]
fn who_leaves_with_very_many_subscriptions_has_few_of_them_listed_at_a_time() {
    const MANY: u32 = 12_000;
    let limits = Limits { subscriptions_max: MANY as usize, outbox_bytes_max: 4 << 20, ..small_limits(1) };
    let mut world = World::new(Limits { turn_steps: 400, client_steps: 80, ..limits }, 1);
    let many = world.connect(0);
    world.clients[many].hello();
    (1..=MANY).for_each(|id| world.clients[many].subscribe(id, "a", None, SlowConsumer::Default));
    world.write(many);
    world.settle(&BTreeSet::new());
    assert_eq!(world.count(Counter::Subscriptions), u64::from(MANY));
    // Each event is held against what was charged for it.
    world.crash(many);
    world.settle(&BTreeSet::new());
    assert!(world.is_forgotten(many));
}
