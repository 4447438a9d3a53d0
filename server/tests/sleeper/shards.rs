//! Two shards that use the real mesh as their loops do. Loom reports a lost wake-up as a deadlock.

mod atomic;
#[path = "../../src/io/channels/mailbox.rs"]
mod mailbox;
#[path = "../../src/io/channels/mesh.rs"]
mod mesh;
#[allow(clippy::duplicate_mod, dead_code, reason = "this copy uses other atomics")]
#[path = "../../src/io/channels/wakeup.rs"]
mod wakeup;

use crate::io::platform::Mesh;
use loom::sync::{Condvar, Mutex};
use loom::thread;
use mesh::{Bell, MeshEndpoint, connect};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{MeshBatch, ShardId};

const SENDER: ShardId = 0;
const RECEIVER: ShardId = 1;

/// Like an eventfd, it stays rung until its owner has woken up.
#[derive(Default)]
struct Doorbell {
    is_rung: Mutex<bool>,
    changed: Condvar,
}

impl Bell for Doorbell {
    fn ring(&self) {
        *self.is_rung.lock().expect("no panic") = true;
        self.changed.notify_one();
    }
}

type Endpoint = MeshEndpoint<Doorbell>;

fn sleep_unless(mesh: &Endpoint, own: ShardId, has_work: impl Fn() -> bool) {
    mesh.prepare_to_sleep();
    if !has_work() {
        let doorbell = &mesh.wakers[usize::from(own)].doorbell;
        let mut is_rung = doorbell.is_rung.lock().expect("no panic");
        while !std::mem::take(&mut *is_rung) {
            is_rung = doorbell.changed.wait(is_rung).expect("no panic");
        }
    }
    mesh.finish_sleep();
}

/// Sends two batches through a queue that holds one. The endpoints outlive the threads unless `receive` drops
/// its own, because dropping one wakes every shard.
fn send_two_batches(receive: fn(Endpoint) -> Option<Endpoint>) {
    let limits = Limits { mesh_ring_batches: 1, ..small_limits(2) };
    let mut model = loom::model::Builder::new();
    model.preemption_bound.get_or_insert(3);
    model.check(move || {
        let mut ends = connect(&limits, || Ok(Doorbell::default())).expect("a mesh");
        let receiver = ends.remove(RECEIVER.into());
        let receiver = thread::spawn(move || receive(receiver));
        let mesh = &mut ends[usize::from(SENDER)];
        for _ in 0..2 {
            mesh.send(RECEIVER, MeshBatch::default());
            while !mesh.has_capacity(RECEIVER) {
                mesh.request_capacity(RECEIVER);
                sleep_unless(mesh, SENDER, || mesh.can_push(RECEIVER));
                mesh.retry_overflow(RECEIVER);
            }
            mesh.wake(RECEIVER);
        }
        receiver.join().expect("the receiver ends");
    });
}

#[test]
fn batches_pass_a_full_queue_between_shards_that_sleep() {
    send_two_batches(|mut mesh| {
        for _ in 0..2 {
            while mesh.receive(SENDER).is_none() {
                sleep_unless(&mesh, RECEIVER, || mesh.has_inbound());
            }
            mesh.notify_capacity(SENDER);
        }
        assert!(!mesh.has_inbound(), "a batch arrived twice");
        Some(mesh)
    });
}

#[test]
fn a_shard_that_stops_wakes_a_sender_with_a_full_queue() {
    send_two_batches(|_| None);
}
