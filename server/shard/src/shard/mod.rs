//! The shard: its public interface and event dispatch.

mod channels;
mod client_status;
mod client_sweep;
mod clock;
mod control_commands;
mod departed;
mod drain;
mod follow_ups;
mod housekeeping;
mod links;
mod load_shedding;
mod mqtt;
mod reload;
pub(crate) mod report;
mod scheduler;
mod shutdown;
pub(crate) mod stream_report;
mod teardown;
mod traces;
mod turn_budget;

use crate::ack_groups::dead_letters::DeadLetterReport;
use crate::auth::tls::TlsInfo;
use crate::auth::{Access, Protocol};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, HashSeed, Nanos, ShardId};
use crate::base::random::Random;
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::step_check;
use crate::bus::stream_hooks::StreamHooks;
use crate::bus::{Bus, ServerIdentity};
use crate::clients::mqtt::{Leases, MqttClient, Orphans, Relay, Withdrawals};
use crate::clients::native::NativeClient;
use crate::clients::nats::NatsClient;
use crate::clients::sender::{Sender, Stage};
use crate::clients::{Client, Clients};
use crate::cluster::coordinator::Coordinator;
use crate::delivery::Segment;
use crate::delivery::receiver::Receiver;
use crate::event::follow_up::{FollowUp, FollowUps};
use crate::event::turn::Turn;
use crate::event::{Capacity, Departure, Effects, Event, Opening, StreamsEvent};
use crate::limits::Limits;
use crate::message::mesh_batch::MeshBatch;
use crate::metrics::{Counter, Counters};
use crate::monitoring::closed_connections::ClosedConnections;
use crate::router::IndexView;
use crate::router::shared_index::SharedIndex;
use crate::streams::bridge::Bridge;
use client_sweep::ClientSweep;
use core::net::SocketAddr;
use departed::Departed;
use drain::Drain;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use teardown::Teardown;
use turn_budget::TurnBudget;

/// The state machine of one shard.
#[derive(Debug)]
pub struct Shard {
    state: ShardState,
    counters: Counters,
    random: Random,
    follow_ups: FollowUps,
}

/// The part of a shard that a [`Turn`] does not borrow.
#[derive(Debug)]
pub(crate) struct ShardState {
    pub clients: Clients,
    pub bus: Bus,
    streams: Option<Box<Bridge>>,
    coordinator: Option<Box<Coordinator>>,
    have_all_routes_answered: bool,
    /// Connections opened so far.
    opened: u64,
    pub drain: Drain,
    budget: TurnBudget,
    teardowns: BTreeMap<ConnectionId, Teardown>,
    sweep: Option<ClientSweep>,
    /// Clients whose subscriptions must be rechecked after a permission change.
    pending_rechecks: VecDeque<ConnectionId>,
    closed: ClosedConnections,
    departed: Departed,
    withdrawals: Withdrawals,
    mqtt_relay: Box<Relay>,
    leases: Leases,
    orphans: Orphans,
    /// The next connection that opens speaks MQTT.
    expects_mqtt: bool,
    /// Most handshakes have equal results, which their connections share.
    last_tls: Rc<TlsInfo>,
    /// The time of the last liveness scan, and the next slot to scan.
    pub scanned_at: Nanos,
    scanned: usize,
}

impl Shard {
    /// `hash_seed` is the same for all shards of a process, `random_seed` differs.
    pub fn new(
        id: ShardId,
        limits: &Limits,
        access: &Access,
        identity: ServerIdentity,
        hash_seed: u64,
        random_seed: u64,
    ) -> Shard {
        assert!(usize::from(id) < limits.shards, "shard {id} of {}", limits.shards);
        limits.check();
        let seed = HashSeed::new(hash_seed);
        Shard {
            state: ShardState {
                clients: Clients::default(),
                bus: Bus::new(id, Rc::new(limits.clone()), access, identity, seed),
                opened: 0,
                streams: None,
                coordinator: None,
                have_all_routes_answered: false,
                drain: Drain::new(limits.shards, id),
                budget: TurnBudget::new(limits),
                teardowns: BTreeMap::new(),
                sweep: None,
                pending_rechecks: VecDeque::new(),
                closed: ClosedConnections::default(),
                departed: Departed::default(),
                withdrawals: Withdrawals::default(),
                mqtt_relay: Box::default(),
                leases: Leases::default(),
                orphans: Orphans::default(),
                expects_mqtt: false,
                last_tls: Rc::default(),
                scanned_at: Nanos(0),
                scanned: 0,
            },
            counters: Counters::default(),
            random: Random::new(random_seed),
            follow_ups: FollowUps::default(),
        }
    }

    /// Stores the plain interest of all shards once, in `index`. Either all shards of a server call this with
    /// the same index, before any event, or none does.
    #[doc(hidden)]
    pub fn share_interest(&mut self, index: &SharedIndex) {
        let bus = &mut self.state.bus;
        assert_eq!(self.state.opened, 0, "interest is shared before the first connection");
        if bus.limits().shards > 1 {
            bus.accounts.share_interest(IndexView::new(index.clone(), bus.sinks.own, bus.limits().shards));
        }
    }

    /// Declares that the next [`Event::Opened`], which must name the NATS dialect, is that of an MQTT
    /// client.
    #[doc(hidden)]
    pub fn expect_mqtt(&mut self) {
        self.state.expects_mqtt = true;
    }

    /// Enables streams. Must be called before any event.
    pub fn start_streams(&mut self, streams: ringbolt_streams::Streams) {
        let Shard { state, counters, random, follow_ups } = self;
        assert!(
            state.streams.is_none() && state.opened == 0,
            "streams start once, before the first connection"
        );
        state.bus.stream_hooks =
            Some(StreamHooks { domain: streams.domain().to_owned(), ..StreamHooks::default() });
        state.bus.sinks.links.channels.node = streams.node_id();
        state.streams = Some(Box::new(Bridge::new(streams)));
        state.register_accounts(&mut Turn::new(
            Nanos(0),
            &mut Effects::default(),
            counters,
            random,
            follow_ups,
        ));
    }

    /// Declares that the sockets which are being read were empty at this time.
    #[doc(hidden)]
    #[inline]
    pub fn on_empty_sockets(&mut self, at: Nanos) {
        self.state.bus.sinks.delivery.polled_at = at;
    }

    /// When the next [`StreamsEvent::Turn`] is due.
    #[inline]
    pub fn streams_due(&self) -> Option<Nanos> {
        self.state.streams.as_ref()?.due(&self.state.bus)
    }

    /// Handles one event. `effects` must be empty, and must be applied in full before the next call.
    pub fn handle(&mut self, now: Nanos, event: Event<'_>, effects: &mut Effects) {
        debug_assert!(effects.is_empty(), "the previous event's effects were not applied");
        debug_assert!(self.follow_ups.is_empty(), "follow-ups remain");
        step_check::begin();
        let Shard { state, counters, random, follow_ups } = self;
        let turn = &mut Turn::new(now, effects, counters, random, follow_ups);
        match event {
            Event::Bytes(id, bytes) => {
                state.on_input(id, bytes, turn);
                state.update_memory_pressure(turn);
            }
            Event::Continue => {
                state.advance(turn);
                state.continue_shutdown(turn);
                state.update_memory_pressure(turn);
            }
            Event::Verified(id, verdict) => state.apply_and_resume(turn, |clients, bus, turn| {
                control_commands::verified(id, verdict, clients, bus, turn)
            }),
            Event::Decree(command) => {
                state.apply_to_delayed_will(command, turn);
                state.apply_and_resume(turn, |clients, bus, turn| {
                    control_commands::apply(command, clients, bus, turn)
                });
            }
            Event::Sent(id) => state.bus.sinks.sent(id, turn),
            Event::SentPart(id) => state.bus.sinks.delivery.sent_part(id, now),
            Event::Mesh(from, batch) => state.on_mesh_batch(from, batch, turn),
            Event::MeshRoom(shard) => state.bus.mesh_room(shard, turn),
            Event::Opened(id, opening) => state.open(id, &opening, turn),
            Event::Secured(id, secured) => state.secured(id, secured, turn),
            Event::Left(id, reason) => {
                state.close_client(id, reason, turn);
                state.budget.spend_at(now, turn.taken());
            }
            Event::Closed(id, departure) => {
                state.closed(id, departure, turn);
                state.update_memory_pressure(turn);
                state.budget.spend_at(now, turn.taken());
            }
            Event::Tick => {
                state.tick(turn);
                state.continue_shutdown(turn);
                state.update_memory_pressure(turn);
            }
            Event::Excess(id) => {
                state.close_client(id, CloseReason::ConnectionsMax, turn);
                state.budget.spend_at(now, turn.taken());
            }
            Event::Settings(access, limits) => state.change_settings(access, limits, turn),
            Event::ReplayLetters(numbers) => {
                state.bus.for_each_dead_letter(numbers, Bus::replay_dead_letter, turn);
            }
            Event::PurgeLetters(numbers) => {
                state.bus.for_each_dead_letter(numbers, Bus::purge_dead_letter, turn);
            }
            Event::ClockSet(epoch) => state.on_clock_set(epoch, turn),
            Event::Turns(length) => state.change_turns(length),
            Event::Brief(id) => state.budget.expect_brief(now, id),
            Event::Streams(event) => state.serve_streams(event, turn),
            Event::LinkOpened(id, opening, how) => state.open_link(id, &opening, how, turn),
            Event::Link(event) => state.on_link_event(event, turn),
            Event::LameDuck => state.begin_lame_duck(turn),
            Event::Drain => {
                state.bus.sinks.ack_groups.accepts_acks = false;
                state.hand_over_and_finish(turn);
            }
        }
        state.run_follow_ups(turn);
        step_check::end();
    }

    /// The next send of a connection, as segments appended to `into`. Returns its bytes; zero if
    /// there is nothing to send or a send is in flight.
    pub fn take_segments(&mut self, now: Nanos, id: ConnectionId, into: &mut Vec<Segment>) -> usize {
        self.state.bus.sinks.delivery.take_segments(now, id, into)
    }

    /// The next batch for another shard.
    #[inline]
    pub fn take_batch(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = self.state.bus.sinks.mesh.take(shard)?;
        self.counters.add(Counter::MeshBatchesOut, 1);
        Some(batch)
    }

    /// Whether control records wait for `shard`. [`Shard::take_batch`] would return them first.
    #[doc(hidden)]
    #[inline]
    pub fn has_control(&self, shard: ShardId) -> bool {
        self.state.bus.sinks.mesh.has_control(shard)
    }

    /// The next batch of control records. The caller guarantees that `shard` handles it before any input or
    /// batch that it receives from now on, so subscriptions are confirmed without waiting for that shard.
    #[doc(hidden)]
    pub fn take_control(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = self.state.bus.sinks.mesh.take_control(shard)?;
        self.counters.add(Counter::MeshBatchesOut, 1);
        Some(batch)
    }

    /// A number that grows with each announcement to the other shards.
    #[doc(hidden)]
    #[inline]
    pub fn announcements(&self) -> u64 {
        self.state.bus.sinks.mesh.interest.next_sequence()
    }

    /// Whether [`Shard::take_control`] has confirmed subscriptions. Their replies need
    /// an [`Event::MeshRoom`].
    #[doc(hidden)]
    #[inline]
    pub fn has_confirmations(&self) -> bool {
        self.state.bus.sinks.mesh.interest.can_release()
    }

    /// Returns true if the last batch for `shard` was taken and no publisher waits for that link. The caller
    /// then needs no [`Event::MeshRoom`], which would cost as much as a small batch.
    #[doc(hidden)]
    #[inline]
    pub fn settle_link(&mut self, shard: ShardId) -> bool {
        self.state.bus.sinks.mesh.settle(shard)
    }

    /// Takes a batch that was handled, to reuse its buffer.
    #[doc(hidden)]
    #[inline]
    pub fn recycle_batch(&mut self, from: ShardId, batch: MeshBatch) {
        self.state.bus.sinks.mesh.recycle(from, batch);
    }

    /// Tells shard 0, with a bit for each, which shards should get no new streams and dial no new links. This
    /// is no event, because a server with streams or links cannot be captured.
    #[doc(hidden)]
    pub fn set_busy_shards(&mut self, shards: u128) {
        if let Some(bridge) = &mut self.state.streams {
            bridge.streams.set_busy_shards(shards);
        }
        if let Some(coordinator) = &mut self.state.coordinator {
            coordinator.busy_shards = shards;
        }
    }

    /// Returns a sent segment's buffer to the pool.
    pub fn recycle(&mut self, segment: Segment) {
        self.state.bus.sinks.delivery.pool.give_segment(segment);
    }

    /// Whether all of a connection's output was sent.
    pub fn is_flushed(&self, id: ConnectionId) -> bool {
        self.receiver(id).is_none_or(|receiver| receiver.outbox.is_empty())
    }

    /// Whether deferred work needs an [`Event::Continue`].
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.state.is_behind() || !self.state.bus.sinks.delivery.discarded.is_empty()
    }

    /// When the next timer needs an [`Event::Continue`].
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        let bus = &self.state.bus;
        let dues = [
            bus.sinks.delivery.throttles_due(),
            bus.buckets.due(),
            bus.next_expiry().map(|(at, _)| at),
            bus.sinks.links.retry_at,
            bus.mqtt.due(),
        ];
        dues.into_iter().flatten().min()
    }

    /// Whether the turn at `now` has started and spent its budget.
    pub fn is_spent(&self, now: Nanos) -> bool {
        self.state.budget.is_spent_at(now)
    }

    /// Whether a connection has unprocessed input, which must be handled before its close.
    pub fn has_more_of(&self, id: ConnectionId) -> bool {
        let sender = self.state.clients.get(id).map(Client::sender);
        sender.is_some_and(|sender| {
            sender.is_deferred() || sender.stage == Stage::Verifying && !sender.partial().is_empty()
        })
    }

    /// How long a send may stall before its connection is closed.
    pub fn send_stall_nanos_max(&self) -> u64 {
        self.state.bus.limits().send_stall_nanos_max
    }

    /// The limit on deferred input of all connections.
    pub fn deferred_bytes_max(&self) -> usize {
        self.state.bus.limits().deferred_bytes_max
    }

    /// The deferred input of all connections.
    #[inline]
    pub fn all_deferred_bytes(&self) -> usize {
        self.state.bus.sinks.memory.of(MemoryKind::Deferred)
    }

    /// Additional memory for TLS and WebSocket layers, used only if there are such connections.
    pub fn layers_bytes_max(&self) -> usize {
        self.state.bus.limits().layers_bytes_max()
    }

    /// The peer address, if known.
    pub fn peer(&self, id: ConnectionId) -> Option<SocketAddr> {
        self.state.clients.get(id)?.sender().peer
    }

    pub fn id(&self) -> ShardId {
        self.state.bus.sinks.own
    }

    /// The counters, which the I/O layer also updates and publishes.
    pub fn counters_mut(&mut self) -> &mut Counters {
        &mut self.counters
    }

    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Updates the gauges. The I/O layer calls this before it publishes the counters.
    pub fn refresh_gauges(&mut self) {
        self.state.bus.refresh_gauges(&mut self.counters);
        if let Some(bridge) = &self.state.streams {
            bridge.refresh_gauges(&mut self.counters);
        }
    }

    /// Bytes queued in a connection's outbox.
    pub fn queued_bytes(&self, id: ConnectionId) -> usize {
        self.receiver(id).map_or(0, |receiver| receiver.outbox.queued_bytes())
    }

    /// Memory held on behalf of clients.
    pub fn memory_bytes(&self) -> usize {
        self.state.bus.memory_bytes()
            + self.state.streams.as_ref().map_or(0, |bridge| bridge.streams.memory_bytes())
    }

    /// The memory of one outbox, for the simulator's checks.
    pub fn held_bytes(&self, id: ConnectionId) -> usize {
        self.receiver(id).map_or(0, |receiver| receiver.outbox.held_bytes() + receiver.outbox.lent_bytes())
    }

    /// The unfreed output of closed connections, for the simulator's checks.
    pub fn remaining_bytes(&self) -> usize {
        self.state.bus.sinks.delivery.discarded.bytes()
    }

    /// The Unix time at which the shards' clock started, by the system clock.
    pub fn unix_epoch_nanos(&self) -> u64 {
        self.state.bus.sinks.delivery.system_epoch_nanos()
    }

    /// The deferred input of one connection, for the simulator's checks.
    pub fn deferred_bytes(&self, id: ConnectionId) -> usize {
        self.state.clients.get(id).map_or(0, |client| client.sender().deferred_bytes())
    }

    /// Lists up to `most` dead letters starting at number `from`, optionally with their contents.
    pub fn letters(&self, from: u64, most: usize, contents: bool) -> Vec<DeadLetterReport> {
        self.state.bus.letters(from, most, contents)
    }

    /// Recounts all running totals and panics on a mismatch.
    pub fn check(&self) {
        self.state.check();
    }

    fn receiver(&self, id: ConnectionId) -> Option<&Receiver> {
        self.state.bus.sinks.delivery.receivers.get(id)
    }
}

impl ShardState {
    /// Processes input within the budget, or queues it behind the client's deferred input.
    #[inline]
    fn on_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(receiver) = self.bus.sinks.delivery.receivers.get(id) else { return };
        if !receiver.open {
            return;
        }
        let is_paused = receiver.pauses > 0 || self.drain.finishing.is_some();
        turn.counters.add(Counter::BytesIn, input.len() as u64);
        if is_paused {
            self.on_paused_input(id, input, turn);
        } else {
            self.process_input(id, input, turn);
        }
    }

    #[inline(always)]
    fn process_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let goes_on = self.budget.has_left(turn.now);
        let share = self.budget.share();
        turn.allow(share);
        self.bus.sinks.delivery.begun = client.sender().begun();
        let left = match client {
            Client::Native(client) => {
                client.sender.record_input(turn.now);
                if client.sender.is_deferred() || !goes_on {
                    return self.on_late_input(id, input, turn);
                }
                client.receive(input, &mut self.bus, turn)
            }
            Client::Nats(client) => {
                client.sender.record_input(turn.now);
                if client.sender.is_deferred() || !goes_on {
                    return self.on_late_input(id, input, turn);
                }
                client.receive(input, &mut self.bus, turn)
            }
            Client::Mqtt(client) => {
                client.sender.record_input(turn.now);
                if client.sender.is_deferred() || !goes_on {
                    return self.on_late_input(id, input, turn);
                }
                client.receive(input, &mut self.bus, turn)
            }
            Client::Link(client) => {
                client.sender.record_input(turn.now);
                if client.frames().is_some() {
                    return self.receive_frames(id, input, turn);
                }
                if client.sender.is_deferred() || !goes_on {
                    return self.on_late_input(id, input, turn);
                }
                client.receive(input, &mut self.bus, turn)
            }
        };
        self.budget.spend(turn.taken());
        debug_assert!(left == 0 || !turn.has_budget(), "input remains despite budget");
        if !turn.has_budget() {
            self.defer_remainder(id, &input[input.len() - left..], turn);
        }
    }

    #[inline]
    fn on_mesh_batch(&mut self, from: ShardId, batch: &MeshBatch, turn: &mut Turn<'_>) {
        self.bus.sinks.delivery.is_late = self.budget.is_spent_at(turn.now);
        let fenced = self.bus.receive_batch(from, batch, turn);
        self.bus.sinks.delivery.is_late = false;
        if let Some(fenced) = fenced {
            // Finish the batch's follow-ups before the last clients are closed.
            self.run_follow_ups(turn);
            self.fence(fenced, turn);
        }
        self.budget.spend_at(turn.now, turn.taken());
        self.update_memory_pressure(turn);
    }

    /// Applies a result from another thread, then processes the input that waited for it.
    #[cold]
    #[inline(never)]
    fn apply_and_resume(
        &mut self,
        turn: &mut Turn<'_>,
        decided: impl FnOnce(&mut Clients, &mut Bus, &mut Turn<'_>) -> control_commands::BufferedInput,
    ) {
        let waited = decided(&mut self.clients, &mut self.bus, turn);
        self.register_accounts(turn);
        let steps = turn.taken();
        if let Some((id, waited)) = waited {
            if !waited.is_empty() {
                self.process_buffered_input(id, &waited, turn);
            }
            self.bus.sinks.delivery.pool.give(waited);
        }
        self.budget.spend_at(turn.now, steps);
    }

    #[cold]
    #[inline(never)]
    fn serve_streams(&mut self, event: StreamsEvent<'_>, turn: &mut Turn<'_>) {
        self.streams.as_mut().expect("streams are enabled").handle(
            event,
            &mut self.clients,
            &mut self.bus,
            turn,
        );
        self.update_time(self.bus.sinks.delivery.system_epoch_nanos(), turn);
        self.update_memory_pressure(turn);
        self.continue_shutdown(turn);
        self.check_drained(turn);
    }

    fn register_accounts(&mut self, turn: &mut Turn<'_>) {
        if let Some(bridge) = &mut self.streams {
            bridge.register_accounts(&mut self.bus, turn);
        }
    }

    /// A connection number that is unique in the server.
    fn next_number(&mut self) -> u64 {
        self.opened += 1;
        (self.opened - 1) * self.bus.limits().shards as u64 + u64::from(self.bus.sinks.own) + 1
    }

    fn open(&mut self, id: ConnectionId, opening: &Opening, turn: &mut Turn<'_>) {
        let limits = Rc::clone(&self.bus.sinks.limits);
        let (number, bus) = (self.next_number(), &mut self.bus);
        let full =
            opening.room == Capacity::Full || bus.sinks.delivery.receivers.len() >= limits.connections_max;
        let protocol =
            if std::mem::take(&mut self.expects_mqtt) { Protocol::Mqtt } else { opening.dialect.into() };
        bus.sinks.delivery.receivers.insert(Receiver::new(id, protocol));
        // The login timeout runs from the accept.
        let accepted = Nanos(turn.now.0.saturating_sub(opening.age_nanos));
        turn.counters.add(Counter::ConnectionsOpened, 1);
        let mut client = match protocol {
            Protocol::Native => Client::Native(Box::new(NativeClient::new(id, number, opening, accepted))),
            Protocol::Mqtt => {
                bus.mqtt.connections += 1;
                Client::Mqtt(Box::new(MqttClient::new(id, number, opening, accepted)))
            }
            Protocol::Nats => {
                let client = NatsClient::new(id, number, opening, bus, accepted);
                client.send_info(false, bus, turn);
                Client::Nats(Box::new(client))
            }
        };
        let refusal = match (full, bus.draining) {
            (true, _) => Some(CloseReason::ConnectionsMax),
            (false, true) => Some(CloseReason::Shutdown),
            (false, false) => None,
        };
        if let Some(reason) = refusal {
            turn.counters.add(Counter::ConnectionsRefused, 1);
            client.close(reason, bus, turn);
        }
        debug_assert_eq!(client.sender().protocol, protocol, "wrong protocol");
        self.bus.sinks.memory.add(MemoryKind::Connections, client.own_bytes());
        client.sender_mut().change_rates(&mut self.bus, turn);
        self.clients.insert(client);
    }

    /// Records a TLS handshake and restarts the login timeout.
    fn secured(&mut self, id: ConnectionId, secured: &TlsInfo, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let before = client.own_bytes();
        let sender = client.sender_mut();
        sender.admitting_since = turn.now;
        if *self.last_tls != *secured {
            self.last_tls = Rc::new(secured.clone());
        }
        sender.secured = Some(Rc::clone(&self.last_tls));
        self.bus.sinks.memory.add(MemoryKind::Connections, client.own_bytes());
        self.bus.sinks.memory.subtract(MemoryKind::Connections, before);
        turn.counters.add(Counter::TlsHandshakes, 1);
        match client {
            Client::Nats(client) => client.begin_round_trip(turn.now),
            Client::Link(client) => client.secured(&mut self.bus, turn),
            Client::Native(_) | Client::Mqtt(_) => {}
        }
    }

    fn closed(&mut self, id: ConnectionId, departure: Departure, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if let Some(receiver) = self.bus.sinks.delivery.receivers.get_mut(id)
            && std::mem::take(&mut receiver.open)
        {
            turn.follow_ups.push(FollowUp::Teardown(id, departure.reason()));
        }
        client.release_input(&mut self.bus);
        client.sender_mut().discard_deferred(&mut self.bus.sinks.memory);
        turn.follow_ups.push(FollowUp::Gone(id));
    }

    /// Closes a connection gracefully.
    pub(crate) fn close_client(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        if let Some(client) = self.clients.get_mut(id) {
            client.close(reason, &mut self.bus, turn);
        }
    }

    #[inline]
    fn update_memory_pressure(&mut self, turn: &mut Turn<'_>) {
        self.bus.update_memory_pressure(turn);
        if self.bus.sinks.memory.has_waiters() {
            self.schedule_memory_waiters();
        }
    }

    fn check(&self) {
        self.bus.check();
        self.closed.check();
        self.streams.iter().for_each(|bridge| bridge.check());
        self.check_mqtt();
        self.check_deferred();
        self.check_teardowns();
        let natives = self.clients.iter().filter_map(|client| match client {
            Client::Native(client) => Some(client),
            Client::Nats(_) | Client::Mqtt(_) | Client::Link(_) => None,
        });
        let interned: usize = natives.map(|client| client.subjects().count()).sum();
        assert_eq!(self.bus.interned_subjects, interned as u64, "interned subjects");
        let unadmitted: usize = self.clients.iter().map(|client| client.sender().unadmitted_bytes()).sum();
        assert_eq!(self.bus.unadmitted_bytes, unadmitted, "unauthenticated input");
        let senders = || self.clients.iter().map(Client::sender);
        let expiring = senders().filter(|sender| sender.principal.expires().is_some());
        assert_eq!(self.bus.expiries.len(), expiring.count(), "expiring grants");
        let is_fast_path = |sender: &Sender| sender.stage == Stage::Ready && sender.principal.meter.is_none();
        let mut clients = self.clients.iter().filter(|client| !client.is_link()).map(Client::sender);
        assert!(clients.all(|sender| sender.is_fast_path == is_fast_path(sender)), "fast path flag");
        let begun = |kind| senders().filter(move |sender| sender.kind() == kind).map(Sender::partial_bytes);
        let waits = senders().map(Sender::deferred_bytes).sum::<usize>();
        self.bus.sinks.memory.check([
            begun(MemoryKind::Partial).sum(),
            waits,
            begun(MemoryKind::Reassembly).sum(),
            self.bus.interest_bytes(),
            self.clients.iter().map(Client::own_bytes).sum::<usize>() + self.departed.own_bytes(),
            self.bus.fan_outs.check(),
            self.bus.sinks.memory.of(MemoryKind::Others),
            self.bus.sinks.memory.of(MemoryKind::Streams),
        ]);
        let both = self.clients.ids().filter(|id| self.bus.sinks.delivery.receivers.get(*id).is_some());
        assert_eq!(both.count(), self.bus.sinks.delivery.receivers.len(), "every client has a receiver");
    }
}
