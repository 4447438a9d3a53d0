//! From accept until admission: where a connection comes from, whether the gate lets it pass, its layer, and
//! when the shard hears of it.

use super::super::connection::{Arrival, Connection, Ending, Listening};
use super::ShardLoop;
use super::client_log::{log_opened, log_seldom};
use crate::audit;
use crate::io::gate::Limit;
use crate::io::platform::{Platform, Ring};
use ringbolt_protocol::proxy;
use ringbolt_ring::{AcceptOutcome, Slot};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{
    Capacity, CloseReason, ConnectionId, Departure, Dialect, Event, Nanos, Opening, Transport,
};
use serde_json::json;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

/// Who is refused learns so only after this time, so that a client in a loop is slow. So many may wait.
const REFUSAL_NANOS: u64 = 100_000_000;
const REFUSALS_WAITING_MAX: usize = 32;
/// Connections without layers, and with, that are begun in a turn: a fleet comes at once, and others would
/// wait for all.
const ARRIVALS_A_TURN: [usize; 2] = [32, 2];
/// What connections count as whose peers the kernel cannot tell any more, as after a reset.
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

impl<P: Platform> ShardLoop<P> {
    #[cold]
    pub(super) fn accepted(&mut self, now: Nanos, listener: u32, outcome: AcceptOutcome) -> io::Result<()> {
        match outcome {
            AcceptOutcome::Connection(slot) => {
                // The kernel may give a slot out again before it reports that the close is done.
                self.closed(slot);
                let listening = self.entrances[listener as usize].listening;
                let connection = self.connections.open(slot, listener as u8, listening, now);
                match listening.transport {
                    Transport::Tcp | Transport::WebSocket => {
                        connection.looking_up = true;
                        self.opening.push_back(connection.id);
                        let is_layered = self.entrances[listener as usize].wrap.is_some();
                        self.strangers.arrived[usize::from(is_layered)].push_back(connection.id);
                        Ok(())
                    }
                    // It has no address.
                    Transport::Unix => self.introduce(now, slot, None),
                }
            }
            AcceptOutcome::Ended(error) => {
                if !self.listeners.is_empty() {
                    // Out of descriptors or slots: the next tick tries again.
                    self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                    if let Some(times) = self.accept_failures.happened(Duration::from_nanos(now.0)) {
                        tracing::warn!(%error, times, "accepting paused until the next tick");
                    }
                }
                Ok(())
            }
        }
    }

    /// Begins with the next of those who have arrived: with more, the more wait, lest a flood fill all
    /// places.
    #[cold]
    pub(super) fn take_arrivals(&mut self, now: Nanos) -> io::Result<()> {
        for (line, most) in ARRIVALS_A_TURN.into_iter().enumerate() {
            let more = self.strangers.arrived[line].len() * 32 * most / self.connections_max;
            for _ in 0..self.tempo.length.of(most) + more {
                let Some(id) = self.strangers.arrived[line].pop_front() else { break };
                match self.connections.get(id).is_some_and(|connection| connection.is_open()) {
                    true => self.ring.look_up_peer(Slot(id.slot))?,
                    false => self.looked_up(now, Slot(id.slot), None)?,
                }
            }
        }
        Ok(())
    }

    #[cold]
    pub(super) fn looked_up(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.looking_up = false;
        if !connection.is_open() {
            return self.advance_ending(now, slot);
        }
        let proxied = self.entrances[usize::from(connection.entrance)].proxied;
        let Some(proxy) = peer.filter(|peer| proxied && self.strangers.gate.is_proxy(peer.ip())) else {
            return self.introduce(now, slot, peer);
        };
        connection.arrival = Arrival::Header;
        self.strangers.headers.insert(connection.id, (proxy, Vec::new()));
        if self.obeyed.draining { self.shut_down(now, slot) } else { self.arm(slot) }
    }

    /// Looks at bytes of a connection that is not admitted. Returns where those begin that are to be heard.
    #[cold]
    pub(super) fn screen(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        buffer: &<P::Ring as Ring>::Buffer,
    ) -> io::Result<Option<usize>> {
        let Some((proxy, mut header)) = self.strangers.headers.remove(&id) else {
            return Ok((!self.close_if_barred(now, id)?).then_some(0));
        };
        let (bytes, before) = (self.ring.bytes(buffer), header.len());
        let length = bytes.len();
        header.extend_from_slice(&bytes[..length.min(proxy::HEADER_BYTES_MAX - before)]);
        match proxy::parse(&header) {
            Ok(Some(header)) => {
                self.introduce(now, Slot(id.slot), header.client.or(Some(proxy)))?;
                let is_open = self.connections.get(id).is_some_and(|connection| connection.is_open());
                return Ok(Some(header.bytes - before).filter(|&from| is_open && from < length));
            }
            Ok(None) => drop(self.strangers.headers.insert(id, (proxy, header))),
            Err(proxy::NoHeader) => self.refuse(now, id, proxy.ip(), Limit::ProxyHeader)?,
        }
        Ok(None)
    }

    /// Closes a stranger whose address has guessed too often, also one that came before: it gets no guess.
    pub(super) fn close_if_barred(&mut self, now: Nanos, id: ConnectionId) -> io::Result<bool> {
        let Some(address) = self.strangers.barred(now, id, &self.shard) else { return Ok(false) };
        self.refuse(now, id, address, Limit::AddressFailures).map(|()| true)
    }

    /// Has a connection pass the gate. Then the shard hears of it, or it is received from until its layer is
    /// open.
    fn introduce(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        // A listener of every address tells those of IPv4 as a part of IPv6.
        let peer = peer.map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.arrival = Arrival::Done;
        let (id, entrance) = (connection.id, usize::from(connection.entrance));
        if self.post.post.is_shut() {
            return self.refuse(now, id, peer.map_or(UNKNOWN, |peer| peer.ip()), Limit::Audit);
        }
        let unknown = (!self.entrances[entrance].is_local).then_some(UNKNOWN);
        if let Some(address) = peer.map(|peer| peer.ip()).or(unknown)
            && !self.pass_gate(now, id, address)?
        {
            return Ok(());
        }
        if let Some((wrap, connection)) =
            self.entrances[entrance].wrap.as_ref().zip(self.connections.at(slot))
        {
            connection.layered = true;
            let layer = wrap(now);
            let is_open = layer.is_open();
            self.layers.insert(id, layer, peer.filter(|_| !is_open));
            if !is_open {
                return if self.obeyed.draining { self.shut_down(now, slot) } else { self.arm(slot) };
            }
        }
        self.announce(now, slot, peer)
    }

    /// Counts a connection as one of that address, or closes it. Returns whether it stays.
    pub(super) fn pass_gate(&mut self, now: Nanos, id: ConnectionId, address: IpAddr) -> io::Result<bool> {
        let pass = match self.strangers.gate.enter(address, now) {
            Ok(Some(pass)) => pass,
            Ok(None) => return Ok(true),
            Err(limit) => return self.refuse(now, id, address, limit).map(|()| false),
        };
        self.make_room(now)?;
        let Some(connection) = self.connections.get(id) else { return Ok(false) };
        connection.arrival = Arrival::Unadmitted;
        self.strangers.unadmitted.insert((connection.accepted, id));
        self.strangers.passes.insert(id, pass);
        Ok(true)
    }

    /// Strangers have at most half of the places that the admitted leave: beyond that the oldest goes.
    fn make_room(&mut self, now: Nanos) -> io::Result<()> {
        let free = self.connections_max.saturating_sub(self.connections.len());
        while self.strangers.unadmitted.len() > free
            && let Some((_, oldest)) = self.strangers.unadmitted.pop_first()
        {
            if !self.note_admission(oldest) {
                return self.refuse(now, oldest, self.strangers.passes[&oldest].address, Limit::Unadmitted);
            }
        }
        Ok(())
    }

    /// Tells gate and layer if the shard has admitted a connection. Returns whether it is no stranger.
    #[cold]
    pub(super) fn note_admission(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id) else { return true };
        let is_admitted = self.shard.is_admitted(id);
        if is_admitted && self.layers.get(id).is_some_and(|layered| !layered.admitted) {
            self.layers.admit(id);
        }
        if is_admitted && connection.arrival == Arrival::Unadmitted {
            connection.arrival = Arrival::Done;
            self.strangers.unadmitted.remove(&(connection.accepted, id));
            self.strangers.passes.get_mut(&id).expect("strangers have passes").admit();
        }
        connection.arrival == Arrival::Done
    }

    /// Closes without a word: at words that they do not know, clients give up for good.
    fn refuse(&mut self, now: Nanos, id: ConnectionId, address: IpAddr, limit: Limit) -> io::Result<()> {
        let (counter, words) = limit.told();
        self.shard.counters_mut().add(counter, 1);
        if limit != Limit::Audit {
            self.post
                .post
                .audit(|| audit::Event::by(Some(address), "connection.refused", json!({ "why": words })));
        }
        log_seldom(&mut self.refusals, now, format_args!("{address} - connection refused: {words}"));
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.departure = Departure::Layer(CloseReason::Throttled);
        let is_new = connection.is_open() && !connection.announced && connection.arrival == Arrival::Done;
        if is_new && self.ending.len() < REFUSALS_WAITING_MAX {
            (connection.ending, connection.ends_at) = (Ending::Lingering, Nanos(now.0 + REFUSAL_NANOS));
            self.ending.push(id);
            return Ok(());
        }
        self.shut_down(now, Slot(id.slot))
    }

    /// Makes a connection known to the shard.
    pub(super) fn announce(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let (id, age_nanos) = (connection.id, now.since(connection.accepted));
        let Listening { dialect, transport } = connection.listening;
        let tls = self.layers.tls(id);
        let nonce = self.platform.nonce();
        // Who is refused takes nobody's place until it has read so.
        let most = self.nats_connections_max;
        let place = (dialect == Dialect::Nats).then(|| self.orders.nats_clients.enter(most)).flatten();
        let room = if dialect == Dialect::Nats && place.is_none() { Capacity::Full } else { Capacity::Free };
        if let Some(connection) = self.connections.at(slot) {
            (connection.announced, connection.place) = (true, place);
        }
        let opening = Opening { dialect, transport, peer, age_nanos, nonce, room, tls };
        self.handle(now, Event::Opened(id, opening))?;
        log_opened(&self.shard, id);
        self.note_admission(id);
        self.arm(slot)
    }

    /// Connections that have no address yet, although their time to be admitted in is over.
    pub(super) fn overdue_openings(&mut self, now: Nanos) -> io::Result<()> {
        let waits = |connection: &Connection| connection.looking_up || connection.arrival == Arrival::Header;
        while let Some(&id) = self.opening.front() {
            let waiting = self.connections.get(id).copied().filter(waits);
            if waiting.is_some_and(|connection| now.since(connection.accepted) <= self.hello_timeout_nanos) {
                return Ok(());
            }
            self.opening.pop_front();
            if let Some((proxy, _)) = self.strangers.headers.remove(&id) {
                self.refuse(now, id, proxy.ip(), Limit::ProxyHeader)?;
            } else if waiting.is_some_and(|connection| connection.looking_up) {
                let slot = Slot(id.slot);
                self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                self.ring.cancel_look_up(slot)?;
                self.shut_down(now, slot)?;
            }
        }
        Ok(())
    }
}
