//! The latency histogram includes each queue that a message waits in.

use ringbolt_protocol::native::control::SlowConsumer;
use ringbolt_server::sim::{World, small_limits};
use ringbolt_shard::internal::lanes::Lane;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use std::collections::BTreeSet;

/// About a millisecond, and a multiple of the resolution of times in mesh batches.
const WAIT_NANOS: u64 = 1 << 20;
const SUBSCRIBER: usize = 0;
const PUBLISHER: usize = 1;

/// The subscriber is on the first shard and the publisher on the last.
fn start(limits: Limits) -> World {
    let mut world = World::new(limits, 1);
    for shard in [0, world.shards() as u16 - 1] {
        let client = world.connect(shard);
        world.clients[client].hello();
        world.write(client);
    }
    world.clients[SUBSCRIBER].subscribe(1, ">", None, SlowConsumer::DropOldest);
    world.write(SUBSCRIBER);
    world.settle(&BTreeSet::new());
    world.tick(WAIT_NANOS);
    world
}

fn publish(world: &mut World, subjects: &[&str], bytes: usize) {
    subjects.iter().for_each(|subject| world.clients[PUBLISHER].publish(subject, &vec![0; bytes]));
    world.write(PUBLISHER);
    assert!(world.receive(PUBLISHER, usize::MAX));
}

/// Delivers everything. Returns the messages in the histogram and the sum of their waits.
fn finish(mut world: World) -> (u64, u64) {
    world.settle(&BTreeSet::new());
    let histogram = world.shard(0).latency()[Lane::Normal as usize];
    (histogram.counts.iter().sum(), histogram.sum_nanos as u64 / WAIT_NANOS)
}

#[test]
fn latency_spans_the_mesh_the_outbox_and_the_send() {
    let mut world = start(small_limits(2));
    publish(&mut world, &["a"], 1);
    world.tick(WAIT_NANOS);
    assert!(world.send_batch(1, 0));
    world.tick(2 * WAIT_NANOS);
    assert!(world.receive_batch(1, 0));
    world.tick(4 * WAIT_NANOS);
    assert!(world.begin_send(SUBSCRIBER));
    world.tick(8 * WAIT_NANOS);
    assert_eq!(finish(world), (1, 15));
}

#[test]
fn latency_includes_deferred_input() {
    let mut world = start(Limits { client_steps: 1, ..small_limits(1) });
    publish(&mut world, &["a", "b"], 1);
    assert_eq!(world.count(Counter::MessagesIn), 1);
    assert!(world.begin_send(SUBSCRIBER) && world.end_send(SUBSCRIBER));
    world.tick(3 * WAIT_NANOS);
    assert_eq!(finish(world), (2, 3));
}

#[test]
fn evicted_messages_have_no_latency() {
    let mut world = start(small_limits(1));
    for _ in 0..20 {
        publish(&mut world, &["a"], 3000);
        world.tick(WAIT_NANOS);
    }
    assert_eq!(world.count(Counter::DropsSlowConsumerOldest), 15);
    assert_eq!(finish(world), (5, 1 + 2 + 3 + 4 + 5));
}
