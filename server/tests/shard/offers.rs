//! Messages on their way from one shard that keeps them to another: whatever happens meanwhile, one has each.

use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{Received, World, small_limits};
use ringbolt_shard::TICK_NANOS;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

const GROUP: &str = "g;ack;inflight=9;backoff=1ms..1ms;breaker=off";

/// A message that its former member gave back, who then unsubscribed. It is offered to the other shard, which
/// has not heard of that.
struct Scene {
    world: World,
    former: usize,
    next: usize,
    /// Where the former member would acknowledge it.
    reply: String,
}

impl Scene {
    fn new(lines: &str) -> Scene {
        let mut world = World::new(small_limits(2), 1);
        let producer = member(&mut world, 0, None);
        let former = member(&mut world, 0, Some(GROUP));
        let block = format!("NATS/1.0\r\n{lines}\r\n");
        world.clients[producer].publish_block(SubjectRef::Literal(b"job"), None, 7, (&block, b"do"));
        world.write(producer);
        world.settle(&BTreeSet::new());
        let reply = given(&mut world, former).pop().expect("it is given the message");
        let next = member(&mut world, 1, Some(GROUP));
        world.clients[former].publish(&reply, b"-NAK {\"delay\":1}");
        world.clients[former].unsubscribe(1, 0);
        world.write(former);
        assert!(world.receive(former, usize::MAX));
        world.tick(2 * TICK_NANOS);
        while world.send_batch(0, 1) {}
        assert_eq!(world.count(Counter::WorkInFlight), 0, "nobody has it");
        Scene { world, former, next, reply }
    }

    /// Everything arrives. Returns how often the next member was given the message, which it acknowledges.
    fn settle(&mut self) -> usize {
        self.world.settle(&BTreeSet::new());
        let replies = given(&mut self.world, self.next);
        replies.iter().for_each(|reply| self.world.clients[self.next].publish(reply, b"+ACK"));
        self.world.write(self.next);
        self.world.settle(&BTreeSet::new());
        replies.len()
    }
}

fn member(world: &mut World, shard: u16, group: Option<&str>) -> usize {
    let client = world.connect(shard);
    world.clients[client].hello();
    if group.is_some() {
        world.clients[client].subscribe(1, "job", group, SlowConsumer::Default);
    }
    world.write(client);
    world.settle(&BTreeSet::new());
    client
}

/// Where to acknowledge what a client was given since it was asked last.
pub fn given(world: &mut World, client: usize) -> Vec<String> {
    let received = std::mem::take(&mut world.clients[client].received);
    let reply = |received| match received {
        Received::Delivery { reply, .. } => reply,
        _ => None,
    };
    received.into_iter().filter_map(reply).collect()
}

#[test]
fn what_is_offered_is_given_once_by_who_takes_it_over() {
    let mut scene = Scene::new("");
    assert_eq!(scene.settle(), 1);
    assert_eq!(scene.world.count(Counter::WorkMessages), 0);
}

/// Its shard answers the offer when the member is as free as it was before.
#[test]
fn who_acknowledges_in_the_turn_of_the_offer_is_given_the_rest() {
    const ONE_AT_A_TIME: Option<&str> = Some("g;ack;inflight=1;backoff=1ms..1ms;breaker=off");
    const JOBS: usize = 8;
    let world = &mut World::new(small_limits(2), 1);
    let former = member(world, 0, ONE_AT_A_TIME);
    (0..JOBS).for_each(|_| world.clients[former].publish("job", b"do"));
    world.write(former);
    world.settle(&BTreeSet::new());
    world.crash(former);
    world.tick(2 * TICK_NANOS);
    let next = member(world, 1, None);
    world.clients[next].subscribe(1, "job", ONE_AT_A_TIME, SlowConsumer::Default);
    world.write(next);
    assert!(world.receive(next, usize::MAX));
    let mut done = 0;
    for _ in 0..2 * JOBS {
        while world.send_batch(1, 0) || world.receive_batch(1, 0) || world.go_on(0) {}
        while world.send_batch(0, 1) || world.receive_batch(0, 1) {}
        while world.begin_send(next) && world.end_send(next) {
            for reply in given(world, next) {
                world.clients[next].publish(&reply, b"+ACK");
                world.write(next);
                assert!(world.receive(next, usize::MAX));
                done += 1;
            }
        }
        world.go_on(1);
    }
    assert_eq!((done, world.count(Counter::WorkMessages)), (JOBS, 0), "each once, and without a tick");
}

#[test]
fn who_acknowledges_late_what_is_offered_by_now_is_heard() {
    let mut scene = Scene::new("");
    scene.world.clients[scene.former].publish(&scene.reply, b"+ACK");
    scene.world.write(scene.former);
    assert!(scene.world.receive(scene.former, usize::MAX));
    assert_eq!(scene.world.count(Counter::WorkMessages), 0, "it is done");
    assert!(scene.settle() <= 1, "it was under way");
    assert_eq!(scene.world.count(Counter::WorkMessages), 0);
    assert_eq!(scene.world.count(Counter::AcknowledgementsStray), 0);
}

#[test]
fn what_expires_while_it_is_offered_is_one_dead_letter() {
    let mut scene = Scene::new("Ringbolt-Deadline: 1970-01-01T00:00:05Z\r\n");
    scene.world.tick(10_000_000_000);
    assert_eq!(scene.settle(), 0);
    scene.world.tick(TICK_NANOS);
    assert_eq!(scene.settle(), 0);
    assert_eq!(scene.world.count(Counter::DeadLettersExpired), 1);
    assert_eq!(scene.world.count(Counter::WorkMessages), 0);
}

#[test]
fn an_offer_that_nobody_has_answered_does_not_keep_the_server_from_its_end() {
    let mut scene = Scene::new("");
    scene.world.drain();
    assert!(scene.settle() <= 1);
    assert!(scene.world.is_drained());
}

/// Whoever takes it over has no member any more when it comes, and offers it back.
#[test]
fn what_finds_no_member_where_it_was_offered_waits_for_the_next() {
    let mut scene = Scene::new("");
    scene.world.crash(scene.next);
    assert_eq!(scene.settle(), 0);
    assert_eq!(scene.world.count(Counter::WorkMessages), 1, "one shard has it");
    scene.next = member(&mut scene.world, 1, Some(GROUP));
    assert_eq!(scene.settle(), 1);
    assert_eq!(scene.world.count(Counter::WorkMessages), 0);
}

#[test]
fn members_that_change_all_the_time_elsewhere_cost_one_search_a_turn() {
    // Without the key, the message would move to the announced slot, which needs no search.
    const GROUP: &str = "g;ack;key=K";
    let world = &mut World::new(small_limits(2), 1);
    let former = member(world, 0, Some(GROUP));
    world.clients[former].publish("job", b"do");
    world.write(former);
    world.settle(&BTreeSet::new());
    world.crash(former);
    let next = member(world, 1, None);
    let offers = world.count(Counter::MeshMessagesOut);
    for (id, pattern) in [(1, "other"), (2, "job")] {
        world.clients[next].subscribe(id, pattern, Some(GROUP), SlowConsumer::Default);
        world.write(next);
        assert!(world.receive(next, usize::MAX) && world.send_batch(1, 0) && world.receive_batch(1, 0));
    }
    assert_eq!(world.count(Counter::MeshMessagesOut), offers, "it was looked at for the first only");
    assert!(world.go_on(0));
    assert_eq!(world.count(Counter::MeshMessagesOut), offers + 1, "and then without a tick");
    world.settle(&BTreeSet::new());
    assert_eq!(given(world, next).len(), 1);
}
