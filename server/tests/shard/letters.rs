//! Dead letters go as fast as those who read them can be told; whatever makes messages die waits for that.

use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{Received, World, small_limits};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

const MESSAGES: usize = 200;
const SECOND: u64 = 1_000_000_000;

/// A client of the first shard, and one of the second that reads all dead letters.
fn world() -> (World, usize, usize) {
    world_of(Limits { outbox_bytes_max: 1 << 20, ..small_limits(2) })
}

fn world_of(limits: Limits) -> (World, usize, usize) {
    let mut world = World::new(limits, 1);
    let [client, reader] = [0, 1].map(|shard| {
        let client = world.connect(shard);
        world.clients[client].hello();
        client
    });
    subscribe(&mut world, reader, "$DLQ.>", None);
    (world, client, reader)
}

fn subscribe(world: &mut World, client: usize, pattern: &str, group: Option<&str>) {
    world.clients[client].subscribe(1, pattern, group, SlowConsumer::Default);
    world.write(client);
    world.settle(&BTreeSet::new());
}

/// Publishes so much that links cannot hold all of it, each message with that header.
fn publish(world: &mut World, client: usize, line: &str) {
    let block = format!("NATS/1.0\r\n{line}\r\n\r\n");
    for number in 0..MESSAGES {
        let mut payload = [b'x'; 1000];
        payload[..4].copy_from_slice(&(number as u32).to_le_bytes());
        world.clients[client].publish_with_headers("job", None, &block, &payload);
    }
    world.write(client);
}

/// The numbers of the letters that a reader has got.
fn letters(world: &World, reader: usize) -> Vec<usize> {
    let number = |payload: &[u8]| {
        let start = payload.len() - 1000;
        u32::from_le_bytes(payload[start..start + 4].try_into().expect("four bytes")) as usize
    };
    world.clients[reader].payloads(1).into_iter().map(number).collect()
}

/// Nothing but letters waits for a link, and not much of it.
fn assert_little_waits(world: &mut World) {
    let most = small_limits(2).mesh_pending_bytes_max;
    let pending = world.count(Counter::MeshPendingBytes) as usize;
    assert!(pending <= most / 2, "{pending} bytes wait for the link, before whatever others say");
    assert_eq!(world.count(Counter::DropsMeshFull), 0);
}

#[test]
fn who_publishes_what_nobody_takes_waits_until_its_letters_have_gone() {
    let (mut world, publisher, reader) = world();
    publish(&mut world, publisher, "Ringbolt-Unroutable: dead-letter");
    while world.receive(publisher, 4096) {}
    assert!(world.is_paused(publisher));
    assert_little_waits(&mut world);
    world.settle(&BTreeSet::new());
    assert!(!world.is_paused(publisher));
    assert!(letters(&world, reader).into_iter().eq(0..MESSAGES), "every letter comes, in order");
}

#[test]
fn who_rejects_jobs_waits_until_their_letters_have_gone() {
    let (mut world, publisher, reader) = world();
    let member = world.connect(0);
    world.clients[member].hello();
    subscribe(&mut world, member, "job", Some("g;ack;inflight=1000"));
    publish(&mut world, publisher, "Trace: 1");
    world.settle(&BTreeSet::new());
    for reply in replies(&mut world, member) {
        world.clients[member].publish(&reply, b"+TERM");
    }
    world.write(member);
    while world.receive(member, 512) {}
    assert!(world.is_paused(member) && !world.is_paused(publisher));
    assert_little_waits(&mut world);
    world.settle(&BTreeSet::new());
    assert!(letters(&world, reader).into_iter().eq(0..MESSAGES));
}

/// A member that takes one job at a time, and has the first of many; the others expire.
fn expired() -> (World, [usize; 3], String) {
    let (mut world, publisher, reader) = world();
    let member = world.connect(0);
    world.clients[member].hello();
    subscribe(&mut world, member, "job", Some("g;ack;inflight=1"));
    publish(&mut world, publisher, "Ringbolt-Deadline: 1970-01-01T00:00:05Z");
    world.settle(&BTreeSet::new());
    let first = replies(&mut world, member).pop().expect("it is given the first");
    world.tick(10 * SECOND);
    while world.go_on(0) {}
    (world, [publisher, member, reader], first)
}

/// Where to acknowledge what a client was given.
fn replies(world: &mut World, client: usize) -> Vec<String> {
    let given = std::mem::take(&mut world.clients[client].received);
    let reply = |received| match received {
        Received::Delivery { reply, .. } => reply,
        _ => None,
    };
    given.into_iter().filter_map(reply).collect()
}

/// The shard hears a client, whose deliveries arrive.
fn hear(world: &mut World, client: usize) {
    world.write(client);
    while world.receive(client, 4096) {}
    while world.begin_send(client) && world.end_send(client) {}
}

#[test]
fn letters_of_jobs_that_expire_at_once_go_as_the_link_takes_them_and_live_jobs_wait_for_none() {
    let (mut world, [publisher, member, reader], first) = expired();
    assert_little_waits(&mut world);
    world.clients[publisher].publish("job", b"live");
    hear(&mut world, publisher);
    world.clients[member].publish(&first, b"+ACK");
    hear(&mut world, member);
    assert_eq!(world.clients[member].payloads(1), [b"live"]);
    world.settle(&BTreeSet::new());
    assert!(letters(&world, reader).into_iter().eq(1..MESSAGES), "all but the one that was done");
}

#[test]
fn letters_of_expired_jobs_are_published_before_the_end() {
    let (mut world, [.., reader], _) = expired();
    world.drain();
    world.tick(20 * SECOND);
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
    let got = letters(&world, reader).len() as u64;
    assert_eq!(got + world.count(Counter::DropsMeshFull), world.count(Counter::DeadLettersExpired));
}

#[test]
fn who_makes_nothing_die_waits_for_no_letters() {
    let (mut world, publisher, _) = world();
    let member = world.connect(0);
    world.clients[member].hello();
    subscribe(&mut world, member, "job", Some("g;ack"));
    world.clients[publisher].publish("job", b"");
    world.write(publisher);
    world.settle(&BTreeSet::new());
    let job = replies(&mut world, member).pop().expect("it is given the job");
    world.clients[member].unsubscribe(1, 0);
    world.write(member);
    world.settle(&BTreeSet::new());
    publish(&mut world, publisher, "Ringbolt-Unroutable: dead-letter");
    while world.receive(publisher, 4096) {}
    assert!(world.is_paused(publisher));
    world.clients[member].publish(&job, b"+ACK");
    world.clients[member].publish("$KV.bucket.key", b"1");
    hear(&mut world, member);
    assert!(!world.is_paused(member));
}

/// Very many jobs of the first shard die, and the second hears nothing of it.
fn let_jobs_die(world: &mut World, publisher: usize) {
    let member = world.connect(0);
    world.clients[member].hello();
    subscribe(world, member, "job", Some("g;ack;max=1;wait=1s;inflight=10000;breaker=off"));
    for _ in 0..20 {
        publish(world, publisher, "Trace: 1");
        while world.receive(publisher, 4096) {
            while world.begin_send(member) && world.end_send(member) {}
        }
        world.tick(2 * SECOND);
        while world.go_on(0) {}
    }
}

#[test]
fn what_is_offered_to_a_shard_that_has_too_many_letters_stays_where_it_is() {
    let (mut world, publisher, _) = world();
    let (former, next) = (world.connect(1), world.connect(0));
    [former, next].into_iter().for_each(|client| world.clients[client].hello());
    subscribe(&mut world, former, "kept", Some("k;ack;wait=1h"));
    world.clients[former].publish("kept", b"do");
    world.write(former);
    world.settle(&BTreeSet::new());
    subscribe(&mut world, next, "kept", Some("k;ack;wait=1h"));
    let_jobs_die(&mut world, publisher);
    world.crash(former);
    while world.finish_ending(former) || world.go_on(1) || world.send_batch(1, 0) {}
    while world.receive_batch(1, 0) {}
    assert_eq!(world.count(Counter::WorkInFlight), 0, "it is declined");
    for _ in 0..3 {
        world.settle(&BTreeSet::new());
        world.tick(SECOND);
    }
    assert!(matches!(world.clients[next].payloads(1)[..], [payload] if payload.ends_with(b"do")));
}

/// Nobody can be held back for jobs that members are silent about: groups take no more instead.
#[test]
fn letters_of_what_nobody_acknowledges_are_bounded() {
    let (mut world, publisher, _) = world();
    let_jobs_die(&mut world, publisher);
    let limits = small_limits(2);
    let most = limits.work_bytes_max / 2 + limits.mesh_pending_bytes_max;
    let takes = world.count(Counter::WorkBytes) as usize;
    assert!((most..most + MESSAGES * 2000).contains(&takes), "{takes} bytes, of {most}");
    assert!(world.count(Counter::DropsWorkFull) > 0);
}

/// What a member has said by then, heard in later turns, is heard before other shards hear no more.
#[test]
fn letters_of_jobs_that_are_rejected_at_the_end_are_read() {
    for count in 4..40 {
        let small = Limits { turn_steps: 240, client_steps: 60, mesh_batch_bytes: 2048, ..small_limits(2) };
        let limits = Limits { mesh_pending_bytes_max: 1 << 20, outbox_bytes_max: 1 << 20, ..small };
        let (mut world, publisher, reader) = world_of(limits);
        let member = world.connect(0);
        world.clients[member].hello();
        subscribe(&mut world, member, "job", Some("g;ack;inflight=1000"));
        (0..count).for_each(|_| world.clients[publisher].publish("job", &[0; 1000]));
        world.write(publisher);
        world.settle(&BTreeSet::new());
        for reply in replies(&mut world, member) {
            world.clients[member].publish(&reply, b"+TERM");
        }
        world.write(member);
        while world.receive(member, usize::MAX) {}
        world.drain();
        world.settle(&BTreeSet::new());
        world.tick(SECOND);
        world.settle(&BTreeSet::new());
        assert!(world.is_drained());
        let died = world.count(Counter::DeadLettersRejected);
        assert_eq!(world.clients[reader].payloads(1).len() as u64, died, "of {count} jobs");
    }
}

#[test]
fn letters_that_wait_are_published_before_the_end() {
    let (mut world, publisher, reader) = world();
    publish(&mut world, publisher, "Ringbolt-Unroutable: dead-letter");
    while world.receive(publisher, 4096) {}
    world.drain();
    // The link takes nothing for longer than the end waits.
    world.tick(20 * SECOND);
    world.settle(&BTreeSet::new());
    assert!(world.is_drained());
    let got = letters(&world, reader).len() as u64;
    assert_eq!(got + world.count(Counter::DropsMeshFull), world.count(Counter::DeadLettersUnroutable));
}
