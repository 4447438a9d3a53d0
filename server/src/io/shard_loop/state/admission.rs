//! The state of connections between accept and admission, and the limits on them.

use crate::io::transport::connection::{AdmissionState, Connection, Connections};
use crate::io::transport::connection_limiter::{Activity, ConnectionLimiter, Permit};
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{ConnectionId, Nanos, Shard, TurnLength};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

/// Plain and layered connections started per turn, so that a fleet connecting at once does not delay other
/// clients.
const OPENS_PER_TURN: [usize; 2] = [32, 2];

#[derive(Default, Debug)]
pub struct Admission {
    limiter: Arc<ConnectionLimiter>,
    /// Accepted connections that are not started yet: plain, and layered.
    backlog: [VecDeque<ConnectionId>; 2],
    /// For connections whose addresses are limited.
    permits: BTreeMap<ConnectionId, Permit>,
    /// Connections with a permit that are not admitted yet, in accept order.
    unadmitted: BTreeSet<(Nanos, ConnectionId)>,
    /// The proxy's address and the part of its PROXY header received so far.
    headers: BTreeMap<ConnectionId, (SocketAddr, Vec<u8>)>,
    /// Connections that needed a peer lookup, in accept order. Each tick checks them for timeouts.
    opening: VecDeque<ConnectionId>,
    /// The limit of this shard, capped by the slots of its ring.
    connections_max: usize,
    /// The limit of the whole server.
    nats_connections_max: usize,
    /// The time allowed from accept to admission.
    hello_timeout_nanos: u64,
}

impl Admission {
    pub fn new(limiter: Arc<ConnectionLimiter>, connections_max: usize, limits: &Limits) -> Admission {
        let mut admission = Admission { limiter, connections_max, ..Admission::default() };
        admission.set_limits(limits);
        admission
    }

    pub fn set_limits(&mut self, limits: &Limits) {
        self.nats_connections_max = limits.nats_connections_max;
        self.hello_timeout_nanos = limits.hello_timeout_nanos;
    }

    pub fn limiter(&self) -> &Arc<ConnectionLimiter> {
        &self.limiter
    }

    pub fn nats_connections_max(&self) -> usize {
        self.nats_connections_max
    }

    /// The shard's own limit or its share of the server's, whichever is lower.
    pub fn connections_limit(&self, shards: usize) -> usize {
        self.connections_max.min(self.nats_connections_max.div_ceil(shards))
    }

    pub fn unadmitted(&self) -> usize {
        self.unadmitted.len()
    }

    /// Queues an accepted connection for its peer lookup.
    pub fn push(&mut self, id: ConnectionId, is_layered: bool) {
        self.opening.push_back(id);
        self.backlog[usize::from(is_layered)].push_back(id);
    }

    /// How many connections to start in this turn. It grows with the backlog, or a flood would fill all
    /// slots.
    pub fn budget(&self, is_layered: bool, length: TurnLength) -> usize {
        let base = OPENS_PER_TURN[usize::from(is_layered)];
        length.of(base) + self.backlog[usize::from(is_layered)].len() * 32 * base / self.connections_max
    }

    pub fn pop(&mut self, is_layered: bool) -> Option<ConnectionId> {
        self.backlog[usize::from(is_layered)].pop_front()
    }

    /// The next connection whose login timeout passed before its address was known.
    pub fn pop_timed_out(&mut self, now: Nanos, connections: &mut Connections) -> Option<Connection> {
        let waits = |connection: &Connection| {
            connection.looking_up || connection.admission == AdmissionState::ProxyHeader
        };
        loop {
            let waiting = connections.get(*self.opening.front()?).copied().filter(waits);
            if waiting.is_some_and(|connection| now.since(connection.accepted) <= self.hello_timeout_nanos) {
                return None;
            }
            self.opening.pop_front();
            if waiting.is_some() {
                return waiting;
            }
        }
    }

    pub fn await_header(&mut self, id: ConnectionId, proxy: SocketAddr, received: Vec<u8>) {
        self.headers.insert(id, (proxy, received));
    }

    pub fn take_header(&mut self, id: ConnectionId) -> Option<(SocketAddr, Vec<u8>)> {
        self.headers.remove(&id)
    }

    /// Counts a connection against its address, as unadmitted.
    pub fn track(&mut self, connection: &mut Connection, permit: Permit) {
        connection.admission = AdmissionState::Unadmitted;
        self.unadmitted.insert((connection.accepted, connection.id));
        self.permits.insert(connection.id, permit);
    }

    pub fn admit(&mut self, connection: &mut Connection) {
        connection.admission = AdmissionState::Done;
        self.unadmitted.remove(&(connection.accepted, connection.id));
        self.permits.get_mut(&connection.id).expect("a tracked connection has a permit").admit();
    }

    /// Removes the oldest unadmitted connection if there are more of them than free slots.
    pub fn pop_excess(&mut self, connections: usize) -> Option<(ConnectionId, IpAddr)> {
        if self.unadmitted.len() <= self.connections_max.saturating_sub(connections) {
            return None;
        }
        self.unadmitted.pop_first().map(|(_, id)| (id, self.permits[&id].address))
    }

    pub fn count_failed_login(&self, now: Nanos, id: ConnectionId) {
        if let Some(permit) = self.permits.get(&id) {
            permit.limiter.count(permit.address, Activity::Failure, now);
        }
    }

    #[inline]
    pub fn has_accepted(&self) -> bool {
        self.backlog.iter().any(|queue| !queue.is_empty())
    }

    /// The address of an unauthenticated connection, if it has too many failed logins.
    pub fn blocked_address(&self, now: Nanos, id: ConnectionId, shard: &Shard) -> Option<IpAddr> {
        let &Permit { address, ref limiter, .. } = self.permits.get(&id)?;
        let is_unauthenticated = !shard.is_admitted(id) || shard.is_authenticating(id);
        (is_unauthenticated && !limiter.allows(address, Activity::Failure, now)).then_some(address)
    }

    pub fn forget(&mut self, id: ConnectionId, accepted: Nanos) {
        self.permits.remove(&id);
        self.unadmitted.remove(&(accepted, id));
        self.headers.remove(&id);
    }
}
