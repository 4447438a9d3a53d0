//! From accept to admission: peer lookup, PROXY header, per-address limits, layers, and announcing the
//! connection to the core.

use super::ShardLoop;
use super::state::client_log::log_opened;
use crate::audit;
use crate::io::platform::{Buffer, Platform, Ring, Transport as _};
use crate::io::transport::connection::{AdmissionState, CloseState, ConnectionKind};
use crate::io::transport::connection_limiter::{ConnectionLimiter, Limit};
use crate::io::transport::layer::Layer;
use ringbolt_protocol::proxy;
use ringbolt_ring::{AcceptOutcome, Slot};
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Capacity, CloseReason, ConnectionId, Departure, Event, Nanos, Opening, Transport};
use serde_json::json;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

/// A refused connection is closed after this delay, which slows a reconnect loop. Only a limited number wait.
const REFUSAL_NANOS: u64 = 100_000_000;
const REFUSALS_WAITING_MAX: usize = 32;
/// The address charged when the kernel no longer knows the peer, for example after a reset.
const UNKNOWN: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

impl<P: Platform> ShardLoop<P> {
    #[cold]
    pub(super) fn accepted(&mut self, now: Nanos, listener: u32, outcome: AcceptOutcome) -> io::Result<()> {
        match outcome {
            AcceptOutcome::Connection(slot) => {
                // The kernel may reuse a slot before it reports the close.
                self.closed(slot);
                let kind = self.listeners.spec(listener).kind;
                let connection = self.connections.open(slot, Some(listener as u8), kind, now);
                match kind.transport {
                    Transport::Tcp | Transport::WebSocket => {
                        connection.looking_up = true;
                        self.admission.push(connection.id, self.listeners.spec(listener).wrap.is_some());
                        Ok(())
                    }
                    Transport::Unix => {
                        self.ring.allow_shm(slot);
                        // A Unix socket has no peer address.
                        self.check_and_start(now, slot, None)
                    }
                }
            }
            AcceptOutcome::Ended(error) => {
                if self.listeners.is_open(listener) {
                    // Out of descriptors or slots: the next tick tries again.
                    self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                    self.log.accept_failed(now, &error);
                }
                Ok(())
            }
        }
    }

    /// Starts the peer lookups of this turn's share of accepted connections.
    #[cold]
    pub(super) fn start_accepted(&mut self, now: Nanos) -> io::Result<()> {
        for is_layered in [false, true] {
            for _ in 0..self.admission.budget(is_layered, self.turn_mode.length()) {
                let Some(id) = self.admission.pop(is_layered) else { break };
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
            return self.advance_close(now, slot);
        }
        let proxied = self.listeners.of(connection).proxied;
        let Some(proxy) = peer.filter(|peer| proxied && self.admission.limiter().is_proxy(peer.ip())) else {
            return self.check_and_start(now, slot, peer);
        };
        connection.admission = AdmissionState::ProxyHeader;
        self.admission.await_header(connection.id, proxy, Vec::new());
        if self.commands.is_draining() { self.shut_down(now, slot) } else { self.arm(slot) }
    }

    /// Handles the PROXY header and the address block of an unadmitted connection. Returns the offset of the
    /// bytes that are left to process, if any.
    #[cold]
    pub(super) fn screen_input(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        buffer: &Buffer<P>,
    ) -> io::Result<Option<usize>> {
        let Some((proxy, mut header)) = self.admission.take_header(id) else {
            return Ok((!self.close_if_blocked(now, id)?).then_some(0));
        };
        let (bytes, before) = (self.ring.bytes(buffer), header.len());
        let length = bytes.len();
        header.extend_from_slice(&bytes[..length.min(proxy::HEADER_BYTES_MAX - before)]);
        match proxy::parse(&header) {
            Ok(Some(header)) => {
                self.check_and_start(now, Slot(id.slot), header.client.or(Some(proxy)))?;
                let is_open = self.connections.get(id).is_some_and(|connection| connection.is_open());
                return Ok(Some(header.bytes - before).filter(|&from| is_open && from < length));
            }
            Ok(None) => self.admission.await_header(id, proxy, header),
            Err(proxy::NoHeader) => self.refuse(now, id, proxy.ip(), Limit::ProxyHeader)?,
        }
        Ok(None)
    }

    /// Closes an unauthenticated connection whose address has too many failed logins. This includes
    /// connections opened before the block, which would otherwise get one guess each.
    pub(super) fn close_if_blocked(&mut self, now: Nanos, id: ConnectionId) -> io::Result<bool> {
        let Some(address) = self.admission.blocked_address(now, id, &self.shard) else { return Ok(false) };
        self.refuse(now, id, address, Limit::AddressFailures).map(|()| true)
    }

    /// Applies the audit and per-address limits, and starts the connection if they allow it.
    fn check_and_start(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        // A dual-stack listener reports IPv4 peers as mapped IPv6 addresses.
        let peer = peer.map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.admission = AdmissionState::Done;
        let (id, accepted) = (connection.id, *connection);
        if self.control.shared().refuses_connections() {
            return self.refuse(now, id, peer.map_or(UNKNOWN, |peer| peer.ip()), Limit::Audit);
        }
        let limiter = self.listeners.link_of(&accepted).map(|link| Arc::clone(&link.limiter));
        let unknown = (!self.listeners.of(&accepted).is_local).then_some(UNKNOWN);
        if let Some(address) = peer.map(|peer| peer.ip()).or(unknown)
            && !self.acquire_permit(now, id, address, limiter.as_ref())?
        {
            return Ok(());
        }
        // The core takes a connection without an address for one of a Unix socket.
        let peer = peer.or((accepted.kind.transport != Transport::Unix).then_some((UNKNOWN, 0).into()));
        self.start(now, slot, self.listeners.of(&accepted).wrap.as_ref().map(|wrap| wrap(now)), peer)
    }

    /// Serves an established connection that no listener accepted, such as a dialled socket or a pipe.
    ///
    /// The transport must know it by `slot`. It skips the listeners' checks (PROXY header, per-address
    /// limits, audit backlog), and then logs in like any other connection.
    pub fn attach(
        &mut self,
        slot: Slot,
        kind: ConnectionKind,
        layer: Option<Box<dyn Layer>>,
        peer: Option<SocketAddr>,
    ) -> io::Result<()> {
        self.attach_at(self.platform.now(), slot, kind, layer, peer).map(drop)
    }

    pub(super) fn attach_at(
        &mut self,
        now: Nanos,
        slot: Slot,
        kind: ConnectionKind,
        layer: Option<Box<dyn Layer>>,
        peer: Option<SocketAddr>,
    ) -> io::Result<ConnectionId> {
        self.closed(slot);
        let id = self.connections.open(slot, None, kind, now).id;
        self.count_attached(now);
        self.start(now, slot, layer, peer).map(|()| id)
    }

    /// Starts receiving. The core learns of the connection now, or once its layer is open.
    fn start(
        &mut self,
        now: Nanos,
        slot: Slot,
        layer: Option<Box<dyn Layer>>,
        peer: Option<SocketAddr>,
    ) -> io::Result<()> {
        if let Some((layer, connection)) = layer.zip(self.connections.at(slot)) {
            connection.layered = true;
            let is_open = layer.is_open();
            self.layers.insert(connection.id, layer, peer.filter(|_| !is_open));
            if !is_open {
                return if self.commands.is_draining() { self.shut_down(now, slot) } else { self.arm(slot) };
            }
        }
        self.announce(now, slot, peer)
    }

    /// Counts a connection against `address`, or refuses it. Returns whether it stays open.
    pub(super) fn acquire_permit(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        address: IpAddr,
        link_limiter: Option<&Arc<ConnectionLimiter>>,
    ) -> io::Result<bool> {
        let permit = match link_limiter.unwrap_or(self.admission.limiter()).acquire(address, now) {
            Ok(Some(permit)) => permit,
            Ok(None) => return Ok(true),
            Err(limit) => return self.refuse(now, id, address, limit).map(|()| false),
        };
        self.evict_unadmitted(now)?;
        let Some(connection) = self.connections.get(id) else { return Ok(false) };
        self.admission.track(connection, permit);
        Ok(true)
    }

    /// Unadmitted connections may take half of the slots that admitted ones leave. Beyond that, the oldest is
    /// closed.
    fn evict_unadmitted(&mut self, now: Nanos) -> io::Result<()> {
        while let Some((oldest, address)) = self.admission.pop_excess(self.connections.len()) {
            if !self.note_admission(oldest) {
                return self.refuse(now, oldest, address, Limit::Unadmitted);
            }
        }
        Ok(())
    }

    /// Updates the limiter and the layer if the core has admitted the connection. Returns false while the
    /// limiter counts it as unadmitted.
    #[cold]
    pub(super) fn note_admission(&mut self, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id) else { return true };
        let is_admitted = self.shard.is_admitted(id);
        if is_admitted && self.layers.get(id).is_some_and(|layered| !layered.admitted) {
            self.layers.admit(id);
        }
        if is_admitted && connection.admission == AdmissionState::Unadmitted {
            self.admission.admit(connection);
        }
        connection.admission == AdmissionState::Done
    }

    /// Closes without an error message, because clients stop reconnecting after an error they do not
    /// recognise.
    fn refuse(&mut self, now: Nanos, id: ConnectionId, address: IpAddr, limit: Limit) -> io::Result<()> {
        let (counter, text) = limit.describe();
        self.shard.counters_mut().add(counter, 1);
        if limit != Limit::Audit {
            self.control
                .shared()
                .audit(|| audit::Event::by(Some(address), "connection.refused", json!({ "why": text })));
        }
        self.log.refused(now, address, text);
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.departure = Departure::Layer(CloseReason::Throttled);
        let is_new =
            connection.is_open() && !connection.announced && connection.admission == AdmissionState::Done;
        if is_new && self.closing.timed() < REFUSALS_WAITING_MAX {
            (connection.close_state, connection.close_deadline) =
                (CloseState::Lingering, Nanos(now.0 + REFUSAL_NANOS));
            self.closing.watch(id);
            return Ok(());
        }
        self.shut_down(now, Slot(id.slot))
    }

    /// Announces a connection to the core.
    pub(super) fn announce(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let (id, age_nanos) = (connection.id, now.since(connection.accepted));
        let ConnectionKind { protocol, transport } = connection.kind;
        let link = self.links.opening.take().or(self.listeners.link_of(connection).map(|link| link.opening));
        let is_counted = protocol != Protocol::Native && link.is_none();
        if protocol == Protocol::Mqtt {
            self.shard.expect_mqtt();
        }
        let tls = self.layers.tls(id);
        let nonce = self.platform.nonce();
        // A client over the limit gets no ticket, so it displaces nobody while it reads its error.
        let max = self.admission.nats_connections_max();
        let ticket = is_counted.then(|| self.commands.nats_clients().acquire(max)).flatten();
        let capacity = if is_counted && ticket.is_none() { Capacity::Full } else { Capacity::Free };
        if let Some(connection) = self.connections.at(slot) {
            (connection.announced, connection.ticket) = (true, ticket);
        }
        let dialect = protocol.dialect();
        let opening = Opening { dialect, transport, peer, age_nanos, nonce, room: capacity, tls };
        self.handle(
            now,
            link.map_or(Event::Opened(id, opening), |link| Event::LinkOpened(id, opening, link)),
        )?;
        log_opened(&self.shard, id);
        self.note_admission(id);
        self.arm(slot)
    }

    /// Closes connections whose address is still unknown at the login timeout.
    pub(super) fn expire_openings(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(connection) = self.admission.pop_timed_out(now, &mut self.connections) {
            let id = connection.id;
            if let Some((proxy, _)) = self.admission.take_header(id) {
                self.refuse(now, id, proxy.ip(), Limit::ProxyHeader)?;
            } else if connection.looking_up {
                let slot = Slot(id.slot);
                self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                self.ring.cancel_look_up(slot)?;
                self.shut_down(now, slot)?;
            }
        }
        Ok(())
    }
}
