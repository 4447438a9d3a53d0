//! Heavy steps of layers on cores that no shard has. A layer goes to a thread as a whole, and comes back
//! with what it made; what its peer sends meanwhile waits in the shard.

use super::layer::{Layer, Next, Unpacked};
use super::mesh::Beds;
use super::sleeper::Ready;
use super::tls::Protections;
use crate::config::{Config, Listener, allowed_cores};
use ringbolt_ring::Doorbell;
use ringbolt_shard::{CloseReason, ConnectionId, Nanos};
use rustix::thread::{CpuSet, sched_setaffinity};
use std::num::NonZero;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::{io, thread};

const THREADS_AUTO_MAX: usize = 4;
/// Steps that a shard hands over for each thread: it cannot choose among them any more.
const AWAY_A_THREAD: usize = 4;

/// A layer, and what it made of its step once that is done.
#[derive(Debug)]
pub struct Step {
    pub id: ConnectionId,
    pub layer: Box<dyn Layer>,
    pub unpacked: Unpacked,
    pub next: Next,
    shard: usize,
    now: Nanos,
}

/// One shard's end.
#[derive(Debug)]
pub struct Handshakes {
    shard: usize,
    steps: Sender<Step>,
    done: Receiver<Step>,
    ready: Arc<Ready>,
    /// Steps that may still be handed over.
    room: usize,
}

/// Starts the threads, and returns the end of each shard; none, if there are no threads. They end with the
/// last.
pub fn start(
    config: &Config,
    beds: &Beds<Doorbell>,
    protections: &Protections,
) -> io::Result<Vec<Handshakes>> {
    let threads = thread_count(config);
    if threads == 0 {
        return Ok(Vec::new());
    }
    let mut free = CpuSet::new();
    let is_free = |core: &usize| *core < CpuSet::MAX_CPU && !config.cores.contains(core);
    allowed_cores().into_iter().filter(is_free).for_each(|core| free.set(core));
    let (steps, waiting) = mpsc::channel::<Step>();
    let (waiting, mut answers, mut ends) = (Arc::new(Mutex::new(waiting)), Vec::new(), Vec::new());
    for shard in 0..beds.len() {
        let ((answer, done), ready) = (mpsc::channel(), Arc::new(Ready::new()));
        answers.push((answer, Arc::clone(&ready)));
        ends.push(Handshakes { shard, steps: steps.clone(), done, ready, room: threads * AWAY_A_THREAD });
    }
    for _ in 0..threads {
        let (waiting, answers) = (Arc::clone(&waiting), answers.clone());
        let (beds, protections) = (Arc::clone(beds), protections.clone());
        thread::Builder::new().name("handshakes".to_owned()).spawn(move || {
            // Refused where no core is free: they were asked for all the same.
            let _ = sched_setaffinity(None, &free);
            protections.warm_up();
            let next = || waiting.lock().unwrap_or_else(PoisonError::into_inner).recv();
            while let Ok(mut step) = next() {
                let take = AssertUnwindSafe(|| step.layer.unpack(step.now, &mut [], &mut step.unpacked));
                // What a client makes it panic with ends no thread that others need.
                step.next = catch_unwind(take).unwrap_or(Next::Failure(CloseReason::Tls));
                let (shard, (answer, ready)) = (step.shard, &answers[step.shard]);
                // A shard that has stopped wants no answer.
                let _ = answer.send(step);
                ready.set();
                beds[shard].wake();
            }
        })?;
    }
    Ok(ends)
}

impl Handshakes {
    pub fn has_room(&self) -> bool {
        self.room > 0
    }

    pub fn hand_over(&mut self, now: Nanos, id: ConnectionId, layer: Box<dyn Layer>) {
        self.room -= 1;
        let step =
            Step { id, layer, unpacked: Unpacked::default(), next: Next::HeavyTurn, shard: self.shard, now };
        self.steps.send(step).expect("the threads end after the shards");
    }

    /// Whether steps may have come back.
    pub fn is_ready(&self) -> bool {
        self.ready.is_set()
    }

    pub fn take_back(&mut self) -> Vec<Step> {
        let steps: Vec<Step> = if self.ready.take() { self.done.try_iter().collect() } else { Vec::new() };
        self.room += steps.len();
        steps
    }
}

/// The number of handshake threads that [`start`] creates.
pub(super) fn thread_count(config: &Config) -> usize {
    if !Listener::OF_CLIENTS.iter().any(|listener| config.tls.contains_key(listener)) {
        return 0;
    }
    // `available_parallelism` honours the cgroup's quota.
    let spare = thread::available_parallelism().map_or(1, NonZero::get).saturating_sub(config.cores.len());
    config.security.handshake_threads.unwrap_or(spare.min(THREADS_AUTO_MAX))
}
