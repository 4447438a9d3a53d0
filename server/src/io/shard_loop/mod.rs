//! One shard's thread: completions and mesh batches in, effects out, one submission a turn.
//!
//! A turn handles everything that is there, gathers what it produced in outboxes and links, then sends
//! once a connection and once a link. The loop waits on its own ring only: whatever must wake it
//! arrives there, other threads through the doorbell.

mod arrivals;
mod awaited;
mod client_log;
mod completions;
mod effects;
mod endings;
mod layered;
mod layers;
mod obey;
mod orders;
mod proofs;
mod rations;
mod receiving;
mod recorded;
mod sends;
mod stalls;
mod strangers;
mod tempo;
mod window;

pub use orders::{Changed, Inquiry, Orders};

use super::post::PostEnd;
use awaited::Awaited;
use layers::Layers;
use orders::Obeyed;
use proofs::Proofs;
use rations::Rations;
use sends::Sends;
use strangers::Strangers;
use tempo::Tempo;

use super::connection::{Connections, Entrance};
use super::gate::Gate;
use super::handshakes::Handshakes;
use super::log::Seldom;
use super::metrics::SharedCounters;
use super::platform::{Mesh, Offload, Platform, Ring, WorkKind};
use super::tls::Protections;
use super::trace::Traces;
use super::wait::Waiter;
use crate::capture::Recorder;
use crate::config::WaitMode;
use ringbolt_ring::{Chunk, Slot, Wait, collect_free_pages};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    CloseReason, ConnectionId, Effects, Event, Nanos, Shard, ShardId, StreamsEvent, TICK_NANOS, TurnLength,
};
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Counters are copied out this often while there is work, and before every sleep.
const PUBLISH_NANOS: u64 = 10_000_000;
/// By so much the wall clock may differ from what a shard knows of it.
const CLOCK_NANOS_MAX: u64 = 10_000_000;
const FAILURES_REPORTED_EVERY: Duration = Duration::from_secs(10);
const FAULTS_REPORTED_EVERY: Duration = Duration::from_secs(1);
/// Batches taken from one other shard a turn, so that none starves the sockets.
const BATCHES_A_TURN: usize = 64;
/// What a short turn has for batches when its steps are spent.
const BATCHES_NANOS: u64 = 100_000;
/// Time for a reply to come from a client nearby: on a fast machine, and on a slow or busy one.
const REST_NANOS_MIN: u64 = 250_000;
const REST_NANOS_MAX: u64 = 1_000_000;

/// Less than this is not worth the time it takes to give it back.
const GIVEN_BACK_BYTES_MIN: usize = 4 << 20;

/// Everything a shard's loop is made of.
pub struct ShardLoop<P: Platform> {
    platform: P,
    shard: Shard,
    ring: P::Ring,
    connections: Connections,
    layers: Layers,
    mesh: P::Mesh,
    offload: P::Offload,
    post: PostEnd,
    /// Emptied when draining.
    listeners: Vec<Accepting>,
    accept_failures: Seldom,
    layer_faults: Seldom,
    refusals: Seldom,
    entrances: Vec<Entrance>,
    strangers: Strangers,
    /// Of this shard, as far as its ring has slots for them.
    connections_max: usize,
    orders: Arc<Orders>,
    /// By kind.
    proofs: [Proofs; WorkKind::ALL.len()],
    proofs_waiting_max: usize,
    /// Connections whose proof found no room among those that wait to be checked.
    unproven: Vec<ConnectionId>,
    nats_connections_max: usize,
    /// From accept until the shard admits a connection.
    hello_timeout_nanos: u64,
    shared: Arc<SharedCounters>,
    waiter: Waiter,
    awaited: Awaited,
    effects: Effects,
    /// Records what the shard is told and answers, if that is wanted.
    capture: Option<Box<Recorder>>,
    /// Connections to send to, links to take from, receives to arm again: at the end of the turn.
    sends: Sends,
    links: Vec<ShardId>,
    rations: Rations,
    receive_buffer_bytes: usize,
    /// How far the kernel fills one, while whole ones have no room.
    short_fill_bytes: Option<usize>,
    turns: u64,
    tempo: Tempo,
    /// The last turn began with what had been put off.
    went_on: bool,
    /// None does before then.
    rests_until: Nanos,
    /// Whose batches came first in the last turn.
    heard_first: ShardId,
    /// Connections whose peers are or were looked up, in the order they were accepted, looked at every tick.
    opening: VecDeque<ConnectionId>,
    /// Connections that the kernel holds nothing of any more, which the shard is yet to be told.
    quiet: Vec<ConnectionId>,
    /// Those that it has forgotten or never knew, whose sockets are yet to be closed.
    forgotten: VecDeque<Slot>,
    /// Connections that are flushing or lingering, looked at every tick.
    ending: Vec<ConnectionId>,
    idle_chunks: Vec<Vec<Chunk>>,
    segments: Vec<ringbolt_shard::Segment>,
    traces: Traces,
    /// The most memory that was kept for clients, since some was given back.
    kept_most: usize,
    /// In the future while a tick is postponed after a stall.
    ticked_at: Nanos,
    may_postpone_tick: bool,
    published_at: Nanos,
    obeyed: Obeyed,
    drained: bool,
    asleep: bool,
}

/// A listener of this shard.
struct Accepting {
    /// The ring accepts from it now.
    accepting: bool,
}

/// What a loop is started with. The ring knows the listeners by their places in `entrances`.
pub struct Parts<P: Platform> {
    pub platform: P,
    pub shard: Shard,
    pub ring: P::Ring,
    pub mesh: P::Mesh,
    pub offload: P::Offload,
    pub post: PostEnd,
    pub entrances: Vec<Entrance>,
    pub gate: Arc<Gate>,
    pub protections: Protections,
    /// Without them heavy steps are the shard's own.
    pub handshakes: Option<Handshakes>,
    pub connections_max: usize,
    pub orders: Arc<Orders>,
    pub shared: Arc<SharedCounters>,
    pub wait: WaitMode,
    /// None: as clients need them.
    pub turns: Option<TurnLength>,
    pub nats_connections_max: usize,
    pub hello_timeout_nanos: u64,
    /// Proofs of identity of one kind that may wait.
    pub proofs_waiting_max: usize,
    pub send_steps: usize,
    pub receive_buffer_bytes: usize,
    pub capture: Option<Box<Recorder>>,
    /// Of a payload in the log.
    pub traced_payload_bytes_max: usize,
}

/// What a loop did last.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// It looks again at once.
    Awake,
    /// It waited on its ring.
    Slept,
    /// It is over; so many connections were still open.
    Over(usize),
}

impl<P: Platform> ShardLoop<P> {
    pub fn new(parts: Parts<P>) -> io::Result<ShardLoop<P>> {
        let Parts { platform, shard, mut ring, mesh, offload, entrances, .. } = parts;
        for listener in 0..entrances.len() as u32 {
            ring.accept(listener)?;
        }
        // All of them, as no window is fitted yet.
        let burst_bytes = usize::from(ring.buffers_total()) * parts.receive_buffer_bytes;
        let layers = Layers::new(shard.layers_bytes_max(), burst_bytes, parts.protections, parts.handshakes);
        let mut shard_loop = ShardLoop {
            platform,
            shard,
            ring,
            connections: Connections::default(),
            layers,
            mesh,
            offload,
            post: parts.post,
            listeners: entrances.iter().map(|_| Accepting { accepting: true }).collect(),
            entrances,
            strangers: Strangers { gate: parts.gate, ..Strangers::default() },
            connections_max: parts.connections_max,
            refusals: Seldom::new(FAULTS_REPORTED_EVERY),
            accept_failures: Seldom::new(FAILURES_REPORTED_EVERY),
            layer_faults: Seldom::new(FAULTS_REPORTED_EVERY),
            orders: parts.orders,
            proofs: Default::default(),
            proofs_waiting_max: parts.proofs_waiting_max,
            unproven: Vec::new(),
            nats_connections_max: parts.nats_connections_max,
            hello_timeout_nanos: parts.hello_timeout_nanos,
            shared: parts.shared,
            waiter: Waiter::new(parts.wait),
            awaited: Awaited::default(),
            effects: Effects::default(),
            capture: parts.capture,
            sends: Sends::new(parts.send_steps),
            links: Vec::new(),
            rations: Rations::default(),
            receive_buffer_bytes: parts.receive_buffer_bytes,
            short_fill_bytes: None,
            turns: 0,
            tempo: Tempo::new(parts.turns),
            rests_until: Nanos(0),
            went_on: false,
            heard_first: 0,
            opening: VecDeque::new(),
            quiet: Vec::new(),
            forgotten: VecDeque::new(),
            ending: Vec::new(),
            idle_chunks: Vec::new(),
            segments: Vec::new(),
            traces: Traces::new(parts.traced_payload_bytes_max),
            kept_most: 0,
            ticked_at: Nanos(0),
            may_postpone_tick: false,
            published_at: Nanos(0),
            obeyed: Obeyed::default(),
            drained: false,
            asleep: false,
        };
        shard_loop.fit_window();
        shard_loop.set_portions();
        Ok(shard_loop)
    }

    /// Runs until drained or told to stop. Returns the connections that were still open then.
    pub fn run(mut self) -> io::Result<usize> {
        loop {
            if let Step::Over(left_open) = self.step()? {
                return Ok(left_open);
            }
        }
    }

    /// One turn, and the wait after it if there was nothing to do.
    pub fn step(&mut self) -> io::Result<Step> {
        if std::mem::take(&mut self.asleep) {
            self.mesh.get_up();
        }
        let started = self.platform.now();
        let worked = self.turn(started)?;
        // A connection that was accepted while its peer is looked up is yet to be told that it came too late.
        let over = self.drained && self.connections.is_empty() && self.links.is_empty();
        if over || self.orders.stop.load(Ordering::Relaxed) {
            self.publish_counters();
            return Ok(Step::Over(self.connections.len()));
        }
        if worked {
            let ended = self.platform.now();
            self.waiter.worked();
            let counters = self.shard.counters_mut();
            counters.observe_turn(ended.since(started));
            counters.add(Counter::Turns, 1);
            if ended.since(self.published_at) >= PUBLISH_NANOS {
                self.published_at = ended;
                self.publish_counters();
            }
            self.ring.turn(Wait::Poll)?;
            if self.tempo.is_short() {
                self.tempo.took(started, self.platform.now());
                let is_shortest = self.tempo.length == TurnLength::Shortest;
                self.shard.counters_mut().add(Counter::ShortestTurns, is_shortest.into());
            }
        } else if self.awaited.disk > 0 || self.waiter.should_sleep(started) {
            // The kernel's worker for the disk needs this core, and would wait milliseconds behind a spin.
            // A turn without work takes no time, unless it had the tick.
            return self.sleep(if self.ticked_at == started { self.platform.now() } else { started });
        } else {
            self.shard.counters_mut().add(Counter::Spins, 1);
            std::hint::spin_loop();
            self.ring.turn(Wait::Poll)?;
        }
        Ok(Step::Awake)
    }

    /// Deadlines are told by the wall clock, which may be set while the server runs.
    fn read_wall_clock(&mut self, now: Nanos) -> io::Result<()> {
        let epoch = self.platform.unix_epoch_nanos();
        if epoch.abs_diff(self.shard.unix_epoch_nanos()) > CLOCK_NANOS_MAX {
            self.handle(now, Event::ClockSet(epoch))?;
        }
        Ok(())
    }

    /// One turn over everything that is there. Returns whether there was anything.
    fn turn(&mut self, now: Nanos) -> io::Result<bool> {
        self.turns += 1;
        if now.since(self.ticked_at) >= stalls::STALL_NANOS {
            self.recover_from_stall(now)?;
        }
        if self.tempo.changes(now, &self.orders.conversations) {
            self.change_turns(now)?;
        }
        self.layers.begin_turn();
        // Orders come before batches: another shard may have taken settings that a batch of its presumes, and
        // they were published before it sent that.
        self.obey(now)?;
        let has_mail = self.post.has_mail();
        if has_mail {
            self.obey_decrees(now)?;
        }
        let mut worked = self.shard.is_behind() || self.shard.due().is_some_and(|due| due <= now);
        // What was put off has every other turn: what arrived during one is answered before the next. Behind
        // sends that wait it would not be, and each of them would carry less.
        self.went_on = worked && (!self.went_on || self.sends.are_behind());
        worked |= has_mail;
        if self.went_on && now >= self.rests_until {
            self.catch_up(now)?;
        }
        // Most turns have none of what follows to do, and after a sleep no cache has the code that does it.
        if self.layers.due().is_some_and(|due| due <= now) {
            self.overdue_layers(now)?;
        }
        worked |= self.layers.are_behind() && self.layers_go_on(now)?;
        worked |= self.completions(now)?;
        if self.strangers.have_arrived() {
            self.take_arrivals(now)?;
            worked = true;
        }
        worked |= self.inbound(now)?;
        if !self.unproven.is_empty() || self.offload.is_ready() || self.has_proofs() {
            self.verified(now)?;
        }
        if now.since(self.ticked_at) >= TICK_NANOS {
            self.tick(now)?;
        }
        if self.layers.heavy() > 0 {
            worked |= self.heavy_step(now, !worked)?;
        }
        if !self.quiet.is_empty() || !self.forgotten.is_empty() {
            self.tell_of_quiet(now)?;
            self.close_forgotten()?;
            worked = true;
        }
        if self.shard.streams_due().is_some_and(|due| due <= now) {
            self.handle(now, Event::Streams(StreamsEvent::Turn))?;
            worked = true;
        }
        if !self.links.is_empty() {
            self.send_links(now)?;
        }
        self.send_outboxes(now)?;
        if worked {
            self.fit_window();
        }
        // The kernel copies in the order it is asked: what leaves is still cached, and does not wait.
        if self.rations_are_due() {
            self.hand_out()?;
        }
        Ok(worked || !self.sends.is_empty())
    }

    #[cold]
    #[inline(never)]
    fn tick(&mut self, now: Nanos) -> io::Result<()> {
        self.ticked_at = now;
        self.ring.tick();
        self.may_postpone_tick = true;
        self.read_wall_clock(now)?;
        self.handle(now, Event::Tick)?;
        self.overdue_openings(now)?;
        self.close_excess(now)?;
        self.overdue_endings(now)?;
        self.accept_again()?;
        self.fit_window();
        self.publish_counters();
        self.give_memory_back();
        self.close_revoked(now)?;
        if !client_log::is_traced() {
            self.traces.forget_all();
        }
        Ok(())
    }

    #[cold]
    fn change_turns(&mut self, now: Nanos) -> io::Result<()> {
        self.set_portions();
        self.layers.turns = self.tempo.length;
        self.shard.counters_mut().set(Counter::ShortTurns, self.tempo.is_short().into());
        self.handle(now, Event::Turns(self.tempo.length))
    }

    /// Goes on with what was put off. If that took long, as one operation may, the requests that waited for
    /// it get time for their replies to pass before the next.
    fn catch_up(&mut self, now: Nanos) -> io::Result<()> {
        self.handle(now, Event::Continue)?;
        let ended = self.platform.now();
        let rest = ended.since(now) / 2;
        if self.tempo.is_short() && rest > REST_NANOS_MIN {
            self.rests_until = Nanos(ended.0 + rest.min(REST_NANOS_MAX));
        }
        Ok(())
    }

    /// Whether a turn takes a further batch. A short one has time of its own for them, from the first time
    /// that this is asked: what was accepted comes before what is new, so that links stay short.
    fn has_time_for_batch(&mut self, now: Nanos, since: &mut Option<Nanos>) -> bool {
        !self.shard.is_spent(now)
            || self.tempo.is_short() && {
                let now = self.platform.now();
                now.since(*since.get_or_insert(now)) < BATCHES_NANOS
            }
    }

    fn inbound(&mut self, now: Nanos) -> io::Result<bool> {
        let (mut worked, mut since, shards) = (false, None, self.mesh.shards());
        self.heard_first = (self.heard_first + 1) % shards;
        for from in (self.heard_first..shards).chain(0..self.heard_first) {
            let (mut taken, mut had_messages) = (0, false);
            // What a turn has no time for waits in the links, and one of each shard is taken in any case. Of
            // the first, one with messages: interest leaves before them, and there may be more each turn.
            while taken < BATCHES_A_TURN
                && (taken == 0 || !worked && !had_messages || self.has_time_for_batch(now, &mut since))
                && let Some(batch) = self.mesh.receive(from)
            {
                self.handle(now, Event::Mesh(from, &batch))?;
                taken += 1;
                had_messages |= batch.messages() > 0;
            }
            if taken > 0 {
                self.mesh.tell_of_room(from);
                worked = true;
            }
        }
        Ok(worked)
    }

    #[inline]
    fn has_proofs(&self) -> bool {
        self.proofs.iter().any(|proofs| !proofs.is_empty())
    }

    #[cold]
    fn verified(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(id) = self.unproven.pop() {
            self.handle(now, Event::Left(id, CloseReason::Throttled))?;
        }
        if self.offload.is_ready() {
            while let Some((id, verdict)) = self.offload.outcome() {
                self.proofs[WorkKind::PasswordHash as usize].done(id);
                if !self.close_if_barred(now, id)? {
                    self.handle(now, Event::Verified(id, verdict))?;
                    self.note_admission(id);
                }
            }
        }
        self.hand_proofs_over(now);
        Ok(())
    }

    fn sleep(&mut self, now: Nanos) -> io::Result<Step> {
        self.publish_counters();
        let until_tick = TICK_NANOS.saturating_sub(now.since(self.ticked_at));
        let until_due = self.shard.due().map_or(until_tick, |due| due.since(now));
        let until_layer = self.layers.due().map_or(until_tick, |due| due.since(now));
        let until_streams = self.shard.streams_due().map_or(until_tick, |due| due.since(now));
        let until = until_tick.min(until_due).min(until_streams).min(until_layer).max(1);
        for &shard in &self.links {
            self.mesh.ask_for_room(shard);
        }
        self.mesh.lie_down();
        self.asleep = true;
        if self.has_work() {
            return Ok(Step::Awake);
        }
        self.shard.counters_mut().add(Counter::Waits, 1);
        self.ring.turn(Wait::Block(Some(Duration::from_nanos(until))))?;
        Ok(Step::Slept)
    }

    /// Whether there is work that no completion will tell of: a shard with work must not sleep.
    pub fn has_work(&mut self) -> bool {
        let ordered = self.orders.news_since(&self.obeyed);
        let waits = self.shard.is_behind()
            || self.mesh.has_inbound()
            || self.offload.is_ready()
            || self.post.has_mail()
            || self.layers.are_behind()
            || self.strangers.have_arrived()
            || !self.unproven.is_empty()
            || !self.quiet.is_empty()
            || !self.forgotten.is_empty()
            || !self.sends.is_empty()
            || self.rations.are_asked_for()
            || self.recalls()
            || ordered;
        waits || self.links.iter().any(|&shard| self.mesh.would_move(shard))
    }

    /// The pure half, for the simulator to look at.
    pub fn shard_mut(&mut self) -> &mut Shard {
        &mut self.shard
    }

    /// Connections that are not closed.
    pub fn connections(&self) -> usize {
        self.connections.len()
    }

    /// Once half of what was kept for clients has gone, the allocator has it back, and soon the system.
    fn give_memory_back(&mut self) {
        let kept = self.shard.memory_bytes() + self.layers.bytes();
        self.kept_most = self.kept_most.max(kept);
        // What connections had that ended is given back piece by piece, after it is counted no more.
        let has_gone = kept < self.kept_most / 2 && !self.shard.is_behind();
        if self.kept_most >= GIVEN_BACK_BYTES_MIN && has_gone {
            collect_free_pages();
            self.kept_most = kept;
        }
    }

    fn publish_counters(&mut self) {
        self.shard.refresh_gauges();
        let (free, fill_bytes) = (u64::from(self.ring.buffers_free()), self.fill_bytes());
        let counters = self.shard.counters_mut();
        counters.set(Counter::ReceiveBuffers, self.ring.buffers_total().into());
        counters.set(Counter::ReceiveBuffersFree, free);
        counters.set(Counter::ReceiveFillBytes, fill_bytes as u64);
        counters.set(Counter::TlsHandshakesWaiting, self.layers.heavy() as u64);
        counters.set(Counter::Unadmitted, self.strangers.unadmitted.len() as u64);
        counters.set(Counter::LayersBytes, self.layers.bytes() as u64);
        for kind in WorkKind::ALL {
            let waiting = self.proofs[kind as usize].len() + self.offload.waiting(kind);
            counters.set(kind.waiting(), waiting as u64);
        }
        if let Some(recorder) = &self.capture {
            counters.set(Counter::Capturing, u64::from(recorder.is_running()));
            counters.set(Counter::CaptureBytes, recorder.bytes());
        }
        self.shared.publish(counters);
    }

    fn accept_again(&mut self) -> io::Result<()> {
        for (number, listener) in self.listeners.iter_mut().enumerate() {
            if !listener.accepting {
                self.ring.accept(number as u32)?;
                listener.accepting = true;
            }
        }
        Ok(())
    }
}
