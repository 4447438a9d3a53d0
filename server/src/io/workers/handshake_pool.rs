//! Runs expensive TLS handshake steps on CPUs without a shard. The whole layer moves to a worker and returns
//! with its output. Meanwhile the shard queues the peer's input.

use super::sizes;
use crate::config::{Config, allowed_cores};
use crate::io::channels::mesh::ShardWakers;
use crate::io::channels::wakeup::Ready;
use crate::io::transport::layer::{Layer, Next, Unpacked};
use crate::io::transport::tls::TlsAcceptors;
use ringbolt_ring::Doorbell;
use ringbolt_shard::{CloseReason, ConnectionId, Nanos};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

/// Kept small, because a shard cannot reorder steps once it has submitted them.
const IN_FLIGHT_PER_THREAD: usize = 4;

/// A layer and, after the step, its output.
#[derive(Debug)]
pub struct Step {
    pub id: ConnectionId,
    pub layer: Box<dyn Layer>,
    pub unpacked: Unpacked,
    pub next: Next,
    shard: usize,
    now: Nanos,
}

/// One shard's handle to the pool.
#[derive(Debug)]
pub struct HandshakePool {
    shard: usize,
    steps: Sender<Step>,
    done: Receiver<Step>,
    ready: Arc<Ready>,
    /// How many more steps may be submitted.
    capacity: usize,
}

/// Starts the threads and returns one handle per shard, or none if there are no threads. The threads exit
/// when all handles are dropped.
pub fn start(
    config: &Config,
    wakers: &ShardWakers<Doorbell>,
    acceptors: &TlsAcceptors,
) -> io::Result<Vec<HandshakePool>> {
    let threads = sizes::handshake_threads(config);
    if threads == 0 {
        return Ok(Vec::new());
    }
    let mut free = CpuSet::new();
    let is_free = |core: &usize| *core < CpuSet::MAX_CPU && !config.cores.contains(core);
    allowed_cores().into_iter().filter(is_free).for_each(|core| free.set(core));
    let (steps, waiting) = mpsc::channel::<Step>();
    let (waiting, mut results, mut ends) = (Arc::new(Mutex::new(waiting)), Vec::new(), Vec::new());
    for shard in 0..wakers.len() {
        let ((result, done), ready) = (mpsc::channel(), Arc::new(Ready::new()));
        results.push((result, Arc::clone(&ready)));
        ends.push(HandshakePool {
            shard,
            steps: steps.clone(),
            done,
            ready,
            capacity: threads * IN_FLIGHT_PER_THREAD,
        });
    }
    for _ in 0..threads {
        let (waiting, results) = (Arc::clone(&waiting), results.clone());
        let (wakers, acceptors) = (Arc::clone(wakers), acceptors.clone());
        thread::Builder::new().name("handshakes".to_owned()).spawn(move || {
            // This fails if threads were configured although no CPU is free.
            let _ = sched_setaffinity(None, &free);
            acceptors.warm_up();
            let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).recv();
            while let Ok(mut step) = next() {
                let take = AssertUnwindSafe(|| step.layer.unpack(step.now, &mut [], &mut step.unpacked));
                // A panic caused by one client must not end a shared thread.
                step.next = catch_unwind(take).unwrap_or(Next::Failure(CloseReason::Tls));
                let (shard, (result, ready)) = (step.shard, &results[step.shard]);
                // The shard may have stopped.
                let _ = result.send(step);
                ready.set();
                wakers[shard].wake();
            }
        })?;
    }
    Ok(ends)
}

impl HandshakePool {
    pub fn has_capacity(&self) -> bool {
        self.capacity > 0
    }

    pub fn submit(&mut self, now: Nanos, id: ConnectionId, layer: Box<dyn Layer>) {
        self.capacity -= 1;
        let step =
            Step { id, layer, unpacked: Unpacked::default(), next: Next::HeavyTurn, shard: self.shard, now };
        self.steps.send(step).expect("the threads end after the shards");
    }

    /// Whether results may be available.
    pub fn is_ready(&self) -> bool {
        self.ready.is_set()
    }

    pub fn take_back(&mut self) -> Vec<Step> {
        let steps: Vec<Step> = if self.ready.take() { self.done.try_iter().collect() } else { Vec::new() };
        self.capacity += steps.len();
        steps
    }
}
