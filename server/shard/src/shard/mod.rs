//! The shard: its public interface and event dispatch.

mod client_status;
mod client_sweep;
mod control_commands;
mod drain;
mod follow_ups;
mod housekeeping;
mod load_shedding;
mod reload;
mod report;
mod scheduler;
mod shutdown;
mod teardown;
mod turn_budget;

use crate::ack_groups::dead_letters::DeadLetterReport;
use crate::auth::Access;
use crate::auth::tls::TlsInfo;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, HashSeed, Nanos, ShardId};
use crate::base::random::Random;
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::step_check;
use crate::bus::stream_hooks::StreamHooks;
use crate::bus::{Bus, ServerIdentity};
use crate::clients::native::NativeClient;
use crate::clients::nats::NatsClient;
use crate::clients::sender::{Sender, Stage};
use crate::clients::{Client, Clients};
use crate::delivery::Segment;
use crate::delivery::receiver::Receiver;
use crate::event::follow_up::{FollowUp, FollowUps};
use crate::event::turn::Turn;
use crate::event::{Capacity, Departure, Dialect, Effects, Event, Opening, StreamsEvent};
use crate::limits::Limits;
use crate::message::mesh_batch::MeshBatch;
use crate::metrics::{Counter, Counters};
use crate::monitoring::closed_connections::ClosedConnections;
use crate::streams::bridge::Bridge;
use client_sweep::ClientSweep;
use core::net::SocketAddr;
use drain::Drain;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use teardown::Teardown;
use turn_budget::TurnBudget;

/// The state machine of one shard.
#[derive(Debug)]
pub struct Shard {
    members: ShardState,
    counters: Counters,
    random: Random,
    outcomes: FollowUps,
}

/// The part of a shard that a [`Turn`] does not borrow.
#[derive(Debug)]
pub(crate) struct ShardState {
    pub clients: Clients,
    pub bus: Bus,
    streams: Option<Box<Bridge>>,
    /// Connections opened so far.
    opened: u64,
    pub drain: Drain,
    pace: TurnBudget,
    teardowns: BTreeMap<ConnectionId, Teardown>,
    news: Option<ClientSweep>,
    /// Clients whose subscriptions must be rechecked after a permission change.
    unjudged: VecDeque<ConnectionId>,
    closed: ClosedConnections,
    /// Most handshakes have equal results, which their connections share.
    last_secured: Rc<TlsInfo>,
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
            members: ShardState {
                clients: Clients::default(),
                bus: Bus::new(id, Rc::new(limits.clone()), access, identity, seed),
                opened: 0,
                streams: None,
                drain: Drain::new(limits.shards, id),
                pace: TurnBudget::new(limits),
                teardowns: BTreeMap::new(),
                news: None,
                unjudged: VecDeque::new(),
                closed: ClosedConnections::default(),
                last_secured: Rc::default(),
                scanned_at: Nanos(0),
                scanned: 0,
            },
            counters: Counters::default(),
            random: Random::new(random_seed),
            outcomes: FollowUps::default(),
        }
    }

    /// Enables streams. Must be called before any event.
    pub fn start_streams(&mut self, streams: ringbolt_streams::Streams) {
        let Shard { members, counters, random, outcomes } = self;
        assert!(
            members.streams.is_none() && members.opened == 0,
            "streams start once, before the first connection"
        );
        members.bus.for_streams =
            Some(StreamHooks { domain: streams.domain().to_owned(), ..StreamHooks::default() });
        members.streams = Some(Box::new(Bridge::new(streams)));
        members.meet_accounts(&mut Turn::new(Nanos(0), &mut Effects::default(), counters, random, outcomes));
    }

    /// When the next [`StreamsEvent::Turn`] is due.
    #[inline]
    pub fn streams_due(&self) -> Option<Nanos> {
        self.members.streams.as_ref()?.due(&self.members.bus)
    }

    /// Handles one event. `effects` must be empty, and must be applied in full before the next call.
    pub fn handle(&mut self, now: Nanos, event: Event<'_>, effects: &mut Effects) {
        debug_assert!(effects.is_empty(), "the previous event's effects were not applied");
        debug_assert!(self.outcomes.is_empty(), "follow-ups remain");
        step_check::begin();
        let Shard { members, counters, random, outcomes } = self;
        let turn = &mut Turn::new(now, effects, counters, random, outcomes);
        match event {
            Event::Bytes(id, bytes) => {
                members.hear(id, bytes, turn);
                members.look_at_memory(turn);
            }
            Event::Continue => {
                members.go_on(turn);
                members.finish_further(turn);
                members.look_at_memory(turn);
            }
            Event::Verified(id, verdict) => members.carry_on(turn, |clients, bus, turn| {
                control_commands::verified(id, verdict, clients, bus, turn)
            }),
            Event::Decree(decree) => {
                members
                    .carry_on(turn, |clients, bus, turn| control_commands::obey(decree, clients, bus, turn));
            }
            Event::Sent(id) => members.bus.outlets.sent(id, turn),
            Event::SentPart(id) => members.bus.outlets.delivery.sent_part(id, now),
            Event::Mesh(from, batch) => members.hear_shard(from, batch, turn),
            Event::MeshRoom(shard) => members.bus.mesh_room(shard, turn),
            Event::Opened(id, opening) => members.open(id, &opening, turn),
            Event::Secured(id, secured) => members.secured(id, secured, turn),
            Event::Left(id, reason) => {
                members.close_client(id, reason, turn);
                members.pace.spend_at(now, turn.taken());
            }
            Event::Closed(id, departure) => {
                members.closed(id, departure, turn);
                members.look_at_memory(turn);
                members.pace.spend_at(now, turn.taken());
            }
            Event::Tick => {
                members.tick(turn);
                members.finish_further(turn);
                members.look_at_memory(turn);
            }
            Event::Excess(id) => {
                members.close_client(id, CloseReason::ConnectionsMax, turn);
                members.pace.spend_at(now, turn.taken());
            }
            Event::Settings(access, limits) => members.change_settings(access, limits, turn),
            Event::ReplayLetters(numbers) => members.bus.each_letter(numbers, Bus::replay_letter, turn),
            Event::PurgeLetters(numbers) => members.bus.each_letter(numbers, Bus::purge_letter, turn),
            Event::ClockSet(unix_epoch_nanos) => members.bus.identity.unix_epoch_nanos = unix_epoch_nanos,
            Event::Turns(length) => members.change_turns(length),
            Event::Brief(id) => members.pace.expect_brief(now, id),
            Event::Streams(event) => members.serve_streams(event, turn),
            Event::LameDuck => members.begin_leaving(turn),
            Event::Drain => {
                members.bus.outlets.work.hears = false;
                members.finish(turn);
            }
        }
        members.settle(turn);
        step_check::end();
    }

    /// The next send of a connection, as segments appended to `into`. Returns its bytes; zero if
    /// there is nothing to send or a send is in flight.
    pub fn take_segments(&mut self, now: Nanos, id: ConnectionId, into: &mut Vec<Segment>) -> usize {
        self.members.bus.outlets.delivery.take_segments(now, id, into)
    }

    /// The next batch for another shard.
    pub fn take_batch(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = self.members.bus.outlets.mesh.take(shard)?;
        self.counters.add(Counter::MeshBatchesOut, 1);
        Some(batch)
    }

    /// Returns a sent segment's buffer to the pool.
    pub fn recycle(&mut self, segment: Segment) {
        self.members.bus.outlets.delivery.pool.give_segment(segment);
    }

    /// Whether all of a connection's output was sent.
    pub fn is_flushed(&self, id: ConnectionId) -> bool {
        self.receiver(id).is_none_or(|receiver| receiver.outbox.is_empty())
    }

    /// Whether deferred work needs an [`Event::Continue`].
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.members.is_behind() || !self.members.bus.outlets.delivery.remains.is_empty()
    }

    /// When the next timer needs an [`Event::Continue`].
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        let bus = &self.members.bus;
        let dues = [bus.outlets.delivery.holds_due(), bus.buckets.due(), bus.next_expiry().map(|(at, _)| at)];
        dues.into_iter().flatten().min()
    }

    /// Whether the turn at `now` has started and spent its budget.
    pub fn is_spent(&self, now: Nanos) -> bool {
        self.members.pace.is_spent_at(now)
    }

    /// Whether a connection has unprocessed input, which must be handled before its close.
    pub fn has_more_of(&self, id: ConnectionId) -> bool {
        let sender = self.members.clients.get(id).map(Client::sender);
        sender.is_some_and(|sender| {
            sender.waits() || sender.stage == Stage::Verifying && !sender.partial().is_empty()
        })
    }

    /// How long a send may stall before its connection is closed.
    pub fn send_stall_nanos_max(&self) -> u64 {
        self.members.bus.limits().send_stall_nanos_max
    }

    /// The limit on deferred input of all connections.
    pub fn deferred_bytes_max(&self) -> usize {
        self.members.bus.limits().deferred_bytes_max
    }

    /// The deferred input of all connections.
    #[inline]
    pub fn all_deferred_bytes(&self) -> usize {
        self.members.bus.outlets.ledger.of(MemoryKind::Deferred)
    }

    /// Additional memory for TLS and WebSocket layers, used only if there are such connections.
    pub fn layers_bytes_max(&self) -> usize {
        self.members.bus.limits().layers_bytes_max()
    }

    /// The peer address, if known.
    pub fn peer(&self, id: ConnectionId) -> Option<SocketAddr> {
        self.members.clients.get(id)?.sender().peer
    }

    pub fn id(&self) -> ShardId {
        self.members.bus.outlets.own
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
        self.members.bus.refresh_gauges(&mut self.counters);
        if let Some(bridge) = &self.members.streams {
            bridge.refresh_gauges(&mut self.counters);
        }
    }

    /// Bytes queued in a connection's outbox.
    pub fn queued_bytes(&self, id: ConnectionId) -> usize {
        self.receiver(id).map_or(0, |receiver| receiver.outbox.queued_bytes())
    }

    /// Memory held on behalf of clients.
    pub fn memory_bytes(&self) -> usize {
        self.members.bus.memory_bytes()
    }

    /// The memory of one outbox, for the simulator's checks.
    pub fn held_bytes(&self, id: ConnectionId) -> usize {
        self.receiver(id).map_or(0, |receiver| receiver.outbox.held_bytes() + receiver.outbox.lent_bytes())
    }

    /// The unfreed output of closed connections, for the simulator's checks.
    pub fn remaining_bytes(&self) -> usize {
        self.members.bus.outlets.delivery.remains.bytes()
    }

    /// The Unix time at which the shards' clock started.
    pub fn unix_epoch_nanos(&self) -> u64 {
        self.members.bus.identity.unix_epoch_nanos
    }

    /// The deferred input of one connection, for the simulator's checks.
    pub fn deferred_bytes(&self, id: ConnectionId) -> usize {
        self.members.clients.get(id).map_or(0, |client| client.sender().deferred_bytes())
    }

    /// Lists up to `most` dead letters starting at number `from`, optionally with their contents.
    pub fn letters(&self, from: u64, most: usize, contents: bool) -> Vec<DeadLetterReport> {
        self.members.bus.letters(from, most, contents)
    }

    /// Recounts all running totals and panics on a mismatch.
    pub fn check(&self) {
        self.members.check();
    }

    fn receiver(&self, id: ConnectionId) -> Option<&Receiver> {
        self.members.bus.outlets.delivery.receivers.get(id)
    }
}

impl ShardState {
    /// Processes input within the budget, or queues it behind the client's deferred input.
    #[inline]
    fn hear(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(receiver) = self.bus.outlets.delivery.receivers.get(id) else { return };
        if !receiver.open {
            return;
        }
        let is_held_back = receiver.pauses > 0 || self.drain.finishing.is_some();
        turn.counters.add(Counter::BytesIn, input.len() as u64);
        if is_held_back {
            self.hear_held_back(id, input, turn);
        } else {
            self.take_in(id, input, turn);
        }
    }

    #[inline(always)]
    fn take_in(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let goes_on = self.pace.has_left(turn.now);
        let share = self.pace.share();
        turn.allow(share);
        let left = match client {
            Client::Native(speaker) => {
                speaker.sender.heard(turn.now);
                if speaker.sender.waits() || !goes_on {
                    return self.hear_late(id, input, turn);
                }
                speaker.receive(input, &mut self.bus, turn)
            }
            Client::Nats(speaker) => {
                speaker.sender.heard(turn.now);
                if speaker.sender.waits() || !goes_on {
                    return self.hear_late(id, input, turn);
                }
                speaker.receive(input, &mut self.bus, turn)
            }
        };
        self.pace.spend(turn.taken());
        debug_assert!(left == 0 || !turn.may_go_on(), "input remains despite budget");
        if !turn.may_go_on() {
            self.fall_behind(id, &input[input.len() - left..], turn);
        }
    }

    #[inline]
    fn hear_shard(&mut self, from: ShardId, batch: &MeshBatch, turn: &mut Turn<'_>) {
        self.bus.outlets.delivery.is_late = self.pace.is_spent_at(turn.now);
        let fenced = self.bus.receive_batch(from, batch, turn);
        self.bus.outlets.delivery.is_late = false;
        if let Some(fenced) = fenced {
            // Finish the batch's follow-ups before the last clients are closed.
            self.settle(turn);
            self.fence(fenced, turn);
        }
        self.pace.spend_at(turn.now, turn.taken());
        self.look_at_memory(turn);
    }

    /// Applies a result from another thread, then processes the input that waited for it.
    #[cold]
    #[inline(never)]
    fn carry_on(
        &mut self,
        turn: &mut Turn<'_>,
        decided: impl FnOnce(&mut Clients, &mut Bus, &mut Turn<'_>) -> control_commands::BufferedInput,
    ) {
        let waited = decided(&mut self.clients, &mut self.bus, turn);
        self.meet_accounts(turn);
        let steps = turn.taken();
        if let Some((id, waited)) = waited {
            if !waited.is_empty() {
                self.hear_what_waited(id, &waited, turn);
            }
            self.bus.outlets.delivery.pool.give(waited);
        }
        self.pace.spend_at(turn.now, steps);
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
        self.look_at_memory(turn);
        self.finish_further(turn);
        self.check_drained(turn);
    }

    fn meet_accounts(&mut self, turn: &mut Turn<'_>) {
        if let Some(bridge) = &mut self.streams {
            bridge.register_accounts(&mut self.bus, turn);
        }
    }

    fn open(&mut self, id: ConnectionId, opening: &Opening, turn: &mut Turn<'_>) {
        let limits = Rc::clone(&self.bus.outlets.limits);
        let bus = &mut self.bus;
        let full =
            opening.room == Capacity::Full || bus.outlets.delivery.receivers.len() >= limits.connections_max;
        let receiver = Receiver::new(id, opening.dialect);
        bus.outlets.delivery.receivers.insert(receiver);
        let number = self.opened * limits.shards as u64 + u64::from(bus.outlets.own) + 1;
        self.opened += 1;
        // The login timeout runs from the accept.
        let accepted = Nanos(turn.now.0.saturating_sub(opening.age_nanos));
        turn.counters.add(Counter::ConnectionsOpened, 1);
        let mut client = match opening.dialect {
            Dialect::Native => Client::Native(Box::new(NativeClient::new(id, number, opening, accepted))),
            Dialect::Nats => {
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
        debug_assert_eq!(client.dialect(), opening.dialect, "wrong dialect");
        self.bus.outlets.ledger.add(MemoryKind::Connections, client.own_bytes());
        client.sender_mut().change_rates(&mut self.bus, turn);
        self.clients.insert(client);
    }

    /// Records a TLS handshake and restarts the login timeout.
    fn secured(&mut self, id: ConnectionId, secured: &TlsInfo, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        let before = client.own_bytes();
        let sender = client.sender_mut();
        sender.admitting_since = turn.now;
        if *self.last_secured != *secured {
            self.last_secured = Rc::new(secured.clone());
        }
        sender.secured = Some(Rc::clone(&self.last_secured));
        self.bus.outlets.ledger.add(MemoryKind::Connections, client.own_bytes());
        self.bus.outlets.ledger.subtract(MemoryKind::Connections, before);
        turn.counters.add(Counter::TlsHandshakes, 1);
        if let Client::Nats(client) = client {
            client.begin_round_trip(turn.now);
        }
    }

    fn closed(&mut self, id: ConnectionId, departure: Departure, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if let Some(receiver) = self.bus.outlets.delivery.receivers.get_mut(id)
            && std::mem::take(&mut receiver.open)
        {
            turn.outcomes.push(FollowUp::Leave(id, departure.reason()));
        }
        client.let_go(&mut self.bus);
        client.sender_mut().forget_deferred(&mut self.bus.outlets.ledger);
        turn.outcomes.push(FollowUp::Gone(id));
    }

    /// Closes a connection gracefully.
    pub(crate) fn close_client(&mut self, id: ConnectionId, reason: CloseReason, turn: &mut Turn<'_>) {
        if let Some(client) = self.clients.get_mut(id) {
            client.close(reason, &mut self.bus, turn);
        }
    }

    #[inline]
    fn look_at_memory(&mut self, turn: &mut Turn<'_>) {
        self.bus.look_at_memory(turn);
        if self.bus.outlets.ledger.is_waited_for() {
            self.call_for_messages();
        }
    }

    fn check(&self) {
        self.bus.check();
        self.closed.check();
        self.streams.iter().for_each(|bridge| bridge.streams.check());
        self.check_pace();
        self.check_teardowns();
        let natives = self.clients.iter().filter_map(|client| match client {
            Client::Native(client) => Some(client),
            Client::Nats(_) => None,
        });
        let interned: usize = natives.map(|client| client.subjects().count()).sum();
        assert_eq!(self.bus.interned_subjects, interned as u64, "interned subjects");
        let unadmitted: usize = self.clients.iter().map(|client| client.sender().unadmitted_bytes()).sum();
        assert_eq!(self.bus.unadmitted_bytes, unadmitted, "unauthenticated input");
        let senders = || self.clients.iter().map(Client::sender);
        let expiring = senders().filter(|sender| sender.principal.expires().is_some());
        assert_eq!(self.bus.expiries.len(), expiring.count(), "expiring grants");
        let is_swift = |sender: &Sender| sender.stage == Stage::Ready && sender.principal.meter.is_none();
        assert!(senders().all(|sender| sender.is_swift == is_swift(sender)), "fast path flag");
        let begun = |kind| senders().filter(move |sender| sender.kind() == kind).map(Sender::partial_bytes);
        let waits = senders().map(Sender::deferred_bytes).sum::<usize>();
        self.bus.outlets.ledger.check([
            begun(MemoryKind::Begun).sum(),
            waits,
            begun(MemoryKind::Gathered).sum(),
            self.bus.interest_bytes(),
            self.clients.iter().map(Client::own_bytes).sum(),
            self.bus.wide.check(),
            self.bus.outlets.ledger.of(MemoryKind::Others),
            self.bus.outlets.ledger.of(MemoryKind::Streams),
        ]);
        let both = self.clients.ids().filter(|id| self.bus.outlets.delivery.receivers.get(*id).is_some());
        assert_eq!(both.count(), self.bus.outlets.delivery.receivers.len(), "every client has a receiver");
    }
}
