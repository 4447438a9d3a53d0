//! A shard's event loop: completions and mesh batches in, effects out, one submission per turn.
//!
//! A turn runs each source of work in `sources.rs`, collects output in outboxes and mesh links, and then
//! sends once per connection and link. The loop sleeps only on its own ring; other threads wake it with the
//! doorbell.
//!
//! The parts in `state/` own the data. The other files hold the steps that involve several parts.

mod accept;
mod backpressure;
mod batches;
mod close;
mod commands;
mod completions;
mod effects;
mod layered;
mod links;
mod placement;
mod send;
mod shm;
mod sources;
mod state;
#[cfg(test)]
mod tests;
mod tick;
mod verify;

use super::channels::commands::{CommandReceiver, Commands};
use super::channels::control::ControlEndpoint;
use super::channels::hand_overs::HandOverEndpoint;
use super::platform::{Platform, Ring, Socket};
use super::telemetry::metrics::SharedCounters;
use super::transport::connection::{Connections, ListenerSpec};
use super::transport::connection_limiter::ConnectionLimiter;
use super::transport::tls::TlsAcceptors;
use super::workers::handshake_pool::HandshakePool;
use crate::capture::Recorder;
use crate::config::WaitMode;
use ringbolt_ring::Wait;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Effects, Event, Nanos, Shard, TurnLength};
use state::admission::Admission;
use state::client_log::ClientLog;
use state::close_queue::CloseQueue;
use state::hand_overs::HandOvers;
use state::idle_strategy::Waiter;
use state::layers::Layers;
use state::link_io::LinkIo;
use state::listeners::Listeners;
use state::mesh_links::MeshLinks;
use state::receive_quotas::ReceiveQuotas;
use state::send_queues::SendQueues;
use state::stopwatch::{Activity, Stopwatch};
use state::stream_io::StreamIo;
use state::timers::Timers;
use state::turn_mode::TurnMode;
use state::usage::Usage;
use state::verifications::Verifications;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The event loop of one shard.
pub struct ShardLoop<P: Platform> {
    platform: P,
    ring: P::Ring,

    // The core.
    shard: Shard,
    effects: Effects,
    capture: Option<Box<Recorder>>,
    /// The core has finished draining.
    drained: bool,

    // Connections, from accept to close.
    connections: Connections,
    listeners: Listeners,
    /// `None` if each shard keeps what it accepts.
    hand_overs: Option<HandOvers<Socket<P>>>,
    admission: Admission,
    layers: Layers,
    quotas: ReceiveQuotas,
    sends: SendQueues,
    closing: CloseQueue,
    links: LinkIo,

    // Other threads and the disk.
    mesh: MeshLinks<P::Mesh>,
    verifications: Verifications<P::Offload>,
    control: ControlEndpoint,
    commands: CommandReceiver,
    stream_io: StreamIo,

    // Scheduling and reporting.
    turn_mode: TurnMode,
    timers: Timers,
    waiter: Waiter,
    log: ClientLog,
    usage: Usage,
    stopwatch: Stopwatch,
}

/// The inputs of [`ShardLoop::new`]. The ring identifies each listener by its index in `listeners`.
pub struct LoopSetup<P: Platform> {
    pub platform: P,
    pub shard: Shard,
    pub ring: P::Ring,
    pub mesh: P::Mesh,
    pub offload: P::Offload,
    pub control: ControlEndpoint,
    pub listeners: Vec<ListenerSpec>,
    /// All shards have one, or each keeps the connections that it accepts.
    pub hand_overs: Option<HandOverEndpoint<Socket<P>>>,
    pub limiter: Arc<ConnectionLimiter>,
    pub acceptors: TlsAcceptors,
    /// Without a pool, the shard does its own handshakes.
    pub handshakes: Option<HandshakePool>,
    pub connections_max: usize,
    pub commands: Arc<Commands>,
    pub shared: Arc<SharedCounters>,
    pub wait: WaitMode,
    /// A fixed turn length, or `None` to adapt to the clients.
    pub turns: Option<TurnLength>,
    pub limits: Limits,
    /// The queue limit for each kind of verification.
    pub verifications_waiting_max: usize,
    pub capture: Option<Box<Recorder>>,
    /// How much of a payload a protocol trace shows.
    pub traced_payload_bytes_max: usize,
}

/// The outcome of [`ShardLoop::step`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The loop did not sleep.
    Awake,
    /// The loop waited on its ring.
    Slept,
    /// The loop has stopped, with this many connections still open.
    Over(usize),
}

impl<P: Platform> ShardLoop<P> {
    pub fn new(setup: LoopSetup<P>) -> io::Result<ShardLoop<P>> {
        let turn_mode = TurnMode::new(setup.shard.id(), setup.turns);
        let LoopSetup { platform, shard, ring, limits, .. } = setup;
        let buffer_bytes = limits.receive_buffer_bytes as usize;
        // This counts all buffers, because no receive window is set yet.
        let burst_bytes = usize::from(ring.buffers_total()) * buffer_bytes;
        let layers = Layers::new(shard.layers_bytes_max(), burst_bytes, setup.acceptors, setup.handshakes);
        let mut shard_loop = ShardLoop {
            platform,
            ring,
            shard,
            effects: Effects::default(),
            capture: setup.capture,
            drained: false,
            connections: Connections::default(),
            listeners: Listeners::new(setup.listeners, setup.hand_overs.is_some()),
            hand_overs: setup.hand_overs.map(HandOvers::new),
            admission: Admission::new(setup.limiter, setup.connections_max, &limits),
            layers,
            quotas: ReceiveQuotas::new(buffer_bytes),
            sends: SendQueues::new(limits.turn_steps as usize),
            closing: CloseQueue::new(setup.connections_max),
            links: LinkIo::default(),
            mesh: MeshLinks::new(setup.mesh),
            verifications: Verifications::new(setup.offload, setup.verifications_waiting_max),
            control: setup.control,
            commands: CommandReceiver::new(setup.commands),
            stream_io: StreamIo::default(),
            turn_mode,
            timers: Timers::default(),
            waiter: Waiter::new(setup.wait),
            log: ClientLog::new(setup.traced_payload_bytes_max),
            usage: Usage::new(setup.shared),
            stopwatch: Stopwatch::default(),
        };
        shard_loop.listeners.accepts_only_routes = shard_loop.shard.is_starting();
        shard_loop.listeners.arm(&mut shard_loop.ring)?;
        shard_loop.fit_window();
        shard_loop.set_transfer_sizes();
        Ok(shard_loop)
    }

    /// Runs until drained or stopped. Returns the number of connections still open.
    pub fn run(mut self) -> io::Result<usize> {
        loop {
            if let Step::Over(left_open) = self.step()? {
                return Ok(left_open);
            }
        }
    }

    /// Runs one turn, then waits if it found no work.
    pub fn step(&mut self) -> io::Result<Step> {
        self.mesh.finish_sleep();
        let started = self.platform.now();
        let platform = &self.platform;
        self.stopwatch.lap(started, || (platform.thread_times(), platform.unix_epoch_nanos() + started.0));
        let worked = self.turn(started)?;
        // This turn has had the completions of a poll that followed the start of the one before.
        let polled_after = std::mem::replace(&mut self.timers.turn_at, started);
        if !worked {
            self.shard.on_empty_sockets(polled_after);
        }
        // The core can be drained while a connection in peer lookup has yet to be refused.
        let over = self.drained
            && self.connections.is_empty()
            && !self.mesh.has_pending()
            && !self.hand_overs.as_ref().is_some_and(HandOvers::has_arriving);
        if over || self.commands.must_stop() {
            self.publish_counters();
            return Ok(Step::Over(self.connections.len()));
        }
        if worked {
            let ended = self.platform.now();
            self.waiter.worked(started);
            self.stopwatch.activity = Activity::Busy { submitted: ended };
            let counters = self.shard.counters_mut();
            counters.observe_turn(ended.since(started));
            counters.add(Counter::Turns, 1);
            if self.usage.take_interval(ended) {
                self.publish_counters();
            }
            self.ring.turn(Wait::Poll)?;
            if self.turn_mode.is_short() {
                let run_queue_nanos = || self.platform.thread_times().run_queue_nanos;
                self.turn_mode.record_turn(started, self.platform.now(), run_queue_nanos);
                let is_shortest = self.turn_mode.length() == TurnLength::Shortest;
                self.shard.counters_mut().add(Counter::ShortestTurns, is_shortest.into());
            }
        } else if self.should_sleep(started) {
            // The clock is read again only after a tick, since other idle turns take no time.
            return self.sleep(if self.timers.has_ticked_at(started) {
                self.platform.now()
            } else {
                started
            });
        } else {
            self.shard.counters_mut().add(Counter::Spins, 1);
            if self.waiter.awaits_peer() {
                self.platform.yield_cpu();
            }
            std::hint::spin_loop();
            self.ring.turn(Wait::Poll)?;
        }
        Ok(Step::Awake)
    }

    /// Returns whether the turn found any work.
    fn turn(&mut self, now: Nanos) -> io::Result<bool> {
        self.quotas.begin_turn();
        if let Some(nanos) = self.timers.stall_nanos(now) {
            self.recover_from_stall(now, nanos)?;
        }
        if self.turn_mode.changes(now, self.commands.interactivity()) {
            self.apply_turn_mode(now)?;
        }
        if let Some(shards) = self.turn_mode.changed_shards(now, self.commands.interactivity()) {
            self.handle(now, Event::Decree(&ControlCommand::InteractiveShards(shards)))?;
        }
        self.layers.begin_turn();
        Ok(self.run_sources(now)? || !self.sends.is_empty())
    }

    #[cold]
    fn apply_turn_mode(&mut self, now: Nanos) -> io::Result<()> {
        self.set_transfer_sizes();
        self.layers.set_turn_length(self.turn_mode.length());
        self.shard.counters_mut().set(Counter::ShortTurns, self.turn_mode.is_short().into());
        self.handle(now, Event::Turns(self.turn_mode.length()))
    }

    #[inline]
    fn should_sleep(&mut self, now: Nanos) -> bool {
        // The kernel's disk worker needs this CPU and would wait milliseconds behind a spin.
        if self.stream_io.awaits_disk() {
            self.waiter.must_sleep();
            return true;
        }
        self.waiter.should_sleep(now)
    }

    fn sleep(&mut self, now: Nanos) -> io::Result<Step> {
        self.publish_counters();
        let until = self.sleep_nanos_max(now);
        self.mesh.prepare_to_sleep();
        if self.has_work() {
            return Ok(Step::Awake);
        }
        self.shard.counters_mut().add(Counter::Waits, 1);
        self.stopwatch.activity = Activity::Sleep { from: now, timeout_nanos: until };
        self.ring.turn(Wait::Block(Some(Duration::from_nanos(until))))?;
        Ok(Step::Slept)
    }

    /// The core, for inspection by the simulator.
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// The number of connections that are not fully closed.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }
}
