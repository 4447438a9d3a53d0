//! One driver: a pinned thread that spins on its own ring, sends what is due and checks what comes.

mod failover;
mod queue;
mod sockets;

use super::connection::Stage;
use super::drain::{Drain, Waiting};
use super::hang_up::hang_up;
use super::pacer::Pacer;
use super::roles::Role;
use super::shared::Shared;
use super::shm::ShmConnections;
use super::state::State;
use crate::workload::{Kind, Pacing};
use queue::Queue;
use ringbolt_ring::{
    Address, BufferRingConfig, Chunk, Completion, ReceiveOutcome, Ring, RingConfig, Slot, Wait,
};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Bytes gathered for a connection before a closed loop sends them off.
const GATHER_BYTES: usize = 128 << 10;
/// Bytes an open loop may hold back when the server takes none.
const BACKLOG_BYTES_MAX: usize = 512 << 20;
/// What a run fails with beyond that.
pub const TOO_SLOW: &str = "the server reads too slowly";
/// Barriers that share a window, so that a publisher need not stop for one.
const SINK_BARRIERS: u64 = 8;
/// Messages generated before time is read again.
const MESSAGES_A_LOOK: u32 = 32;
/// After the end, how long an open loop goes on sending what was due before it.
const OVERTIME_NANOS_MAX: u64 = 1_000_000_000;
const PROGRESS_NANOS: u64 = 500_000;
/// Longest sleep of a driver that waits for the last deliveries.
const DRAIN_SLEEP_MAX: Duration = Duration::from_millis(1);
/// The longest wait for one more connection before the run.
const PREPARE_NANOS_MAX: u64 = 60_000_000_000;
const IDLE_BUFFERS_MAX: usize = 256;

/// When a node has last sent anything to this driver, and how often it has been checked since.
#[derive(Clone, Copy, Default)]
struct Silence {
    since: u64,
    checks: u32,
}

pub struct Driver {
    number: usize,
    /// Of the server.
    address: Address,
    ring: Ring,
    /// With `--shm`, these replace the sockets, and the ring only serves to sleep.
    shm: Option<ShmConnections>,
    state: State,
    shared: Arc<Shared>,
    senders: Vec<u32>,
    turn: usize,
    pacer: Option<Pacer>,
    window: u64,
    /// Messages this driver may still send.
    budget: u64,
    epoch: Instant,
    idle_buffers: Vec<Vec<u8>>,
    idle_chunks: Vec<Vec<Chunk>>,
    starved: Vec<u32>,
    queue: Queue,
    /// By node.
    silences: Vec<Silence>,
    checked_at: u64,
    measuring: bool,
    looked_at: u64,
    told_at: u64,
}

impl Driver {
    /// Made on the driver's own thread: its ring stays there.
    pub fn new(
        number: usize,
        address: Address,
        state: State,
        pacer: Option<Pacer>,
        budget: u64,
    ) -> io::Result<Driver> {
        let slots = state.connections.len() as u32 + 16;
        let buffers =
            BufferRingConfig { buffer_bytes: 64 << 10, buffers: 64, favoured: None, huge_pages: true };
        let ring = Ring::new(RingConfig { entries: 1024, completion_entries: 16_384, slots, buffers })?;
        let senders = (0..state.connections.len() as u32)
            .filter(|&index| state.connections[index as usize].role.sends())
            .collect();
        let window = match state.workload.pacing {
            Pacing::Closed { window } => u64::from(window),
            Pacing::Open { .. } => 0,
        };
        // Churners connect when their message is due.
        let lasting = if state.workload.kind == Kind::Churn { 0 } else { state.connections.len() };
        Ok(Driver {
            queue: Queue::new(lasting, state.workload.driver_cores.len()),
            silences: vec![Silence::default(); 1 + state.workload.other_nodes.len()],
            number,
            address,
            ring,
            shm: state.workload.transport.shm.then(ShmConnections::new),
            shared: Arc::clone(&state.shared),
            state,
            senders,
            turn: 0,
            pacer,
            window,
            budget,
            epoch: Instant::now(),
            idle_buffers: Vec::new(),
            idle_chunks: Vec::new(),
            starved: Vec::new(),
            checked_at: 0,
            measuring: false,
            looked_at: 0,
            told_at: 0,
        })
    }

    /// Connects everything and runs the workload; returns what was measured.
    pub fn run(mut self) -> Result<State, String> {
        let ended = self.connect_and_measure();
        self.progress().finish(&self.state.recorder, self.looked_at);
        if self.shm.is_none() {
            // The results stand even if this fails, and dropping the ring then closes the sockets.
            let _ = hang_up(&mut self.ring, &self.state.connections);
        }
        ended.map(|()| self.state)
    }

    fn connect_and_measure(&mut self) -> Result<(), String> {
        let prepared = self.prepare();
        if let Err(error) = &prepared {
            self.state.fail(error.clone());
            self.shared.stop.store(true, Ordering::Relaxed);
        }
        // Every thread passes both barriers even if one failed: none may wait for ever.
        self.shared.prepared.wait();
        self.shared.prepared.wait();
        prepared?;
        let &(epoch, unix_nanos) = self.shared.epoch.get().ok_or("the run was aborted")?;
        self.epoch = epoch;
        self.state.set_epoch(unix_nanos);
        self.measuring = true;
        self.generate_and_check()?;
        self.state.failure.take().map_or(Ok(()), Err)
    }

    fn now(&self) -> u64 {
        self.epoch.elapsed().as_nanos() as u64
    }

    fn prepare(&mut self) -> Result<(), String> {
        let churn = self.state.workload.kind == Kind::Churn;
        let wanted = if churn { 0 } else { self.state.connections.len() };
        while self.state.ready < wanted {
            let before = self.state.ready;
            self.open_waiting(self.now());
            let wait = Wait::Block(Some(Duration::from_millis(10)));
            self.ring.turn(wait).map_err(|error| format!("I/O error: {error}"))?;
            self.collect(0)?;
            self.flush()?;
            if self.state.ready > before {
                self.queue.admitted_at = self.now();
            }
            if let Some(failure) = self.state.failure.take() {
                return Err(failure);
            }
            crate::interrupts::check()?;
            if self.shared.stop.load(Ordering::Relaxed) {
                return Err("another driver failed".to_owned());
            }
            if self.now() > self.queue.admitted_at + PREPARE_NANOS_MAX {
                let ready = self.state.ready;
                return Err(format!(
                    "only {ready} of {wanted} connections are ready, and no more for a minute"
                ));
            }
        }
        Ok(())
    }

    fn generate_and_check(&mut self) -> Result<(), String> {
        let mut stop = self.state.recorder.window().stop;
        let (mut drain, mut wait) = (Drain::default(), Wait::Poll);
        loop {
            // The ring has no sockets to poll with shared memory.
            if self.shm.is_none() || !matches!(wait, Wait::Poll) {
                self.ring.turn(wait).map_err(|error| format!("I/O error: {error}"))?;
            }
            let mut now = self.now();
            let ends_at = self.shared.ends_at.load(Ordering::Relaxed);
            if ends_at < stop {
                stop = ends_at;
                self.state.recorder.end_at(stop);
            }
            let mut worked = self.collect(now)?;
            now = self.shm.as_ref().map_or(now, |shm| shm.received_at.max(now));
            let sending =
                self.is_due_before(stop, now) && self.budget > 0 && !self.shared.stop.load(Ordering::Relaxed);
            if sending {
                worked |= self.generate(now, stop);
            }
            worked |= self.state.finish_work(now);
            self.flush()?;
            // A sleep of its own choice is no gap.
            let watched = if matches!(wait, Wait::Poll) { now - self.looked_at } else { 0 };
            self.state.recorder.turn(now, watched, worked);
            if !worked {
                std::hint::spin_loop();
            }
            self.looked_at = now;
            if let Some(failure) = self.state.failure.take() {
                self.shared.stop.store(true, Ordering::Relaxed);
                return Err(failure);
            }
            if now - self.told_at > PROGRESS_NANOS {
                self.told_at = now;
                self.progress().tell(&self.state.recorder);
                self.check_nodes(now).map_err(|error| format!("I/O error: {error}"))?;
                self.open_waiting(now);
                if !sending {
                    wait = match self.waiting(now, &mut drain) {
                        Waiting::Spinning => Wait::Poll,
                        Waiting::Sleeping => Wait::Block(Some(DRAIN_SLEEP_MAX)),
                        Waiting::Over => return Ok(()),
                    };
                }
            }
        }
    }

    /// Whether anything is to be sent yet. What was due in time is sent even if it is late, or a stall at
    /// the end would hide itself.
    fn is_due_before(&self, stop: u64, now: u64) -> bool {
        match &self.pacer {
            // A driver that got its core only after the end of a short run still has one turn.
            _ if self.looked_at == 0 => true,
            Some(pacer) if !self.senders.is_empty() => pacer.next() < stop && now < stop + OVERTIME_NANOS_MAX,
            _ => now < stop,
        }
    }

    fn waiting(&self, now: u64, drain: &mut Drain) -> Waiting {
        let sum =
            |field: fn(&super::shared::Progress) -> u64| self.shared.drivers.iter().map(field).sum::<u64>();
        let delivered = sum(|driver| driver.delivered.load(Ordering::Relaxed));
        let expected = sum(|driver| driver.expected.load(Ordering::Relaxed));
        // A churner that is still connecting has yet to send its message.
        drain.look(delivered, expected + self.state.handshakes as u64, now)
    }

    fn collect(&mut self, now: u64) -> Result<bool, String> {
        if let Some(shm) = &mut self.shm {
            let clock = || if self.measuring { self.epoch.elapsed().as_nanos() as u64 } else { 0 };
            return Ok(shm.receive(&mut self.state, clock));
        }
        let mut worked = false;
        while let Some(completion) = self.ring.next() {
            worked = true;
            self.complete(completion, now).map_err(|error| format!("I/O error: {error}"))?;
        }
        while let Some(index) = self.starved.pop() {
            self.ring.receive(Slot(index)).map_err(|error| format!("I/O error: {error}"))?;
        }
        while let Some(index) = self.state.stalling.pop() {
            self.ring.cancel_receive(Slot(index)).map_err(|error| format!("I/O error: {error}"))?;
        }
        while let Some(index) = self.state.finished.pop() {
            let connection = &mut self.state.connections[index as usize];
            if connection.stage == Stage::Preparing {
                connection.stage = Stage::Gone;
                self.ring.shut_down(Slot(index)).map_err(|error| format!("I/O error: {error}"))?;
            }
        }
        Ok(worked)
    }

    fn complete(&mut self, completion: Completion, now: u64) -> io::Result<()> {
        match completion {
            Completion::Received { slot, outcome: ReceiveOutcome::Data { mut buffer, armed } } => {
                let connection = &mut self.state.connections[slot.0 as usize];
                connection.has_answer = true;
                if connection.stage != Stage::Gone {
                    self.silences[connection.node] = Silence { since: now, checks: 0 };
                }
                self.state.receive(slot.0, self.ring.bytes_mut(&mut buffer), now);
                self.ring.recycle(buffer);
                if !armed && !self.has_stalled(slot) {
                    self.ring.receive(slot)?;
                }
            }
            Completion::Received { slot, outcome: ReceiveOutcome::BuffersExhausted } => {
                if !self.has_stalled(slot) {
                    self.starved.push(slot.0);
                }
            }
            Completion::Received { slot, outcome } => {
                self.state.connections[slot.0 as usize].receiving = false;
                if self.has_stalled(slot) {
                    return Ok(());
                }
                let error = match outcome {
                    ReceiveOutcome::Failed(error) => Some(error),
                    _ => None,
                };
                self.ended(slot, error, now)?;
            }
            Completion::Sent { slot, error, chunks, .. } => self.sent(slot, error, chunks, now)?,
            Completion::Connected { slot, error } => self.connected(slot, error, now)?,
            Completion::Closed { slot } => self.closed(slot),
            Completion::SentPart { .. }
            | Completion::Accepted { .. }
            | Completion::ShutDown { .. }
            | Completion::Peer { .. }
            | Completion::File { .. }
            | Completion::Doorbell => {}
        }
        Ok(())
    }

    /// Whether a connection has stopped reading, as it was asked to.
    fn has_stalled(&self, slot: Slot) -> bool {
        let connection = &self.state.connections[slot.0 as usize];
        connection.role.is_stalled() && connection.stage == Stage::Ready
    }

    fn sent(
        &mut self,
        slot: Slot,
        error: Option<io::Error>,
        mut chunks: Vec<Chunk>,
        now: u64,
    ) -> io::Result<()> {
        for chunk in chunks.drain(..) {
            if let (Chunk::Owned(buffer), true) = (chunk, self.idle_buffers.len() < IDLE_BUFFERS_MAX) {
                self.idle_buffers.push(buffer);
            }
        }
        self.idle_chunks.push(chunks);
        let connection = &mut self.state.connections[slot.0 as usize];
        connection.sending = false;
        // Before the run, the receive that follows may still bring the server's reason.
        if (error.is_some() && self.measuring) || connection.stage == Stage::Gone {
            self.ended(slot, error, now)?;
        } else if error.is_none() && (!connection.outbound.is_empty() || connection.wire.is_some()) {
            self.state.mark(slot.0);
        }
        Ok(())
    }

    fn generate(&mut self, mut now: u64, stop: u64) -> bool {
        if self.senders.is_empty() {
            return false;
        }
        match self.pacer.take() {
            None => self.generate_closed(now),
            Some(mut pacer) => {
                let mut looked = 0;
                let mut worked = false;
                while pacer.next() <= now.min(stop - 1) && self.budget > 0 {
                    let intended = pacer.next();
                    // A step between two messages must not use up a sender's turn.
                    if pacer.is_message() {
                        let Some(sender) = self.free_sender() else { break };
                        worked = true;
                        self.budget -= 1;
                        self.start_message(sender, intended, now);
                    }
                    pacer.advance();
                    looked += 1;
                    if looked % MESSAGES_A_LOOK == 0 {
                        now = self.now();
                    }
                    if looked >= 64 * MESSAGES_A_LOOK {
                        break;
                    }
                }
                if self.state.backlog_bytes > BACKLOG_BYTES_MAX {
                    let bound = BACKLOG_BYTES_MAX >> 20;
                    self.state.fail(format!("{TOO_SLOW}: {bound} MiB are queued"));
                }
                self.pacer = Some(pacer);
                worked
            }
        }
    }

    fn generate_closed(&mut self, now: u64) -> bool {
        let mut worked = false;
        let sink = self.state.workload.kind == Kind::Sink;
        for _ in 0..self.senders.len() {
            let Some(sender) = self.free_sender() else { return worked };
            if self.state.workload.kind == Kind::Churn {
                worked = true;
                self.start_message(sender, now, now);
                continue;
            }
            // The window is counted once a turn: what comes meanwhile opens it in the next.
            let receivers = self.state.receivers_of(sender);
            let outstanding = self.state.outstanding(sender) / receivers.max(1);
            let mut room = self.window.saturating_sub(outstanding).min(self.budget);
            if sink && room < self.window.div_ceil(SINK_BARRIERS).min(self.budget) {
                continue;
            }
            let before = room;
            while room > 0 && self.state.connections[sender as usize].outbound.len() < GATHER_BYTES {
                let count = self.state.publish_some(sender, room, now);
                self.budget -= count;
                room -= count;
                worked = true;
            }
            if sink && room < before {
                self.state.barrier(sender, before - room, now);
            }
        }
        worked
    }

    /// The sender whose turn it is; of churners the next that is not busy.
    fn free_sender(&mut self) -> Option<u32> {
        for _ in 0..self.senders.len() {
            let sender = self.senders[self.turn];
            self.turn = if self.turn + 1 == self.senders.len() { 0 } else { self.turn + 1 };
            let connection = &self.state.connections[sender as usize];
            let free = match &connection.role {
                Role::Churner(churner) => churner.intended == 0 && self.may_connect(),
                _ => connection.stage == Stage::Ready,
            };
            if free {
                return Some(sender);
            }
        }
        None
    }

    fn start_message(&mut self, sender: u32, intended: u64, now: u64) {
        if let Role::Churner(churner) = &mut self.state.connections[sender as usize].role {
            churner.intended = intended.max(1);
            self.open(sender);
        } else {
            self.state.publish(sender, intended, now);
        }
    }

    fn flush(&mut self) -> Result<(), String> {
        if let Some(shm) = &mut self.shm {
            shm.flush(&mut self.state);
            return Ok(());
        }
        for place in 0..self.state.dirty.len() {
            let index = self.state.dirty[place];
            let connection = &mut self.state.connections[index as usize];
            connection.dirty = false;
            if connection.sending || matches!(connection.stage, Stage::Connecting | Stage::Gone) {
                continue;
            }
            let (mut bytes, gathered) =
                (self.idle_buffers.pop().unwrap_or_default(), connection.outbound.len());
            bytes.clear();
            match &mut connection.wire {
                Some(wire) => wire.pack(&mut connection.outbound, &mut bytes),
                None => std::mem::swap(&mut connection.outbound, &mut bytes),
            }
            self.state.backlog_bytes -= gathered - connection.outbound.len();
            if bytes.is_empty() {
                self.idle_buffers.push(bytes);
                continue;
            }
            connection.sending = true;
            let mut chunks = self.idle_chunks.pop().unwrap_or_default();
            chunks.push(Chunk::Owned(bytes));
            self.ring.send(Slot(index), chunks).map_err(|error| format!("I/O error: {error}"))?;
        }
        self.state.dirty.clear();
        Ok(())
    }

    fn progress(&self) -> &super::shared::Progress {
        &self.shared.drivers[self.number]
    }
}
