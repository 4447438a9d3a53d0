//! What a shard keeps of its connections for the gate.

use crate::io::gate::{Deed, Gate, Pass};
use ringbolt_shard::{ConnectionId, Nanos, Shard};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

#[derive(Default, Debug)]
pub(super) struct Strangers {
    pub gate: Arc<Gate>,
    /// Accepted and not begun: without layers, and with.
    pub arrived: [VecDeque<ConnectionId>; 2],
    /// Of those whose addresses are limited.
    pub passes: BTreeMap<ConnectionId, Pass>,
    /// Those of them that are not admitted, by when they were accepted.
    pub unadmitted: BTreeSet<(Nanos, ConnectionId)>,
    /// Proxies, and what has come of their headers.
    pub headers: BTreeMap<ConnectionId, (SocketAddr, Vec<u8>)>,
}

impl Strangers {
    pub fn have_arrived(&self) -> bool {
        self.arrived.iter().any(|line| !line.is_empty())
    }

    /// The address of a connection that is yet to prove who it is, if that has guessed too often.
    pub fn barred(&self, now: Nanos, id: ConnectionId, shard: &Shard) -> Option<IpAddr> {
        let address = self.passes.get(&id)?.address;
        let is_unproven = !shard.is_admitted(id) || shard.is_authenticating(id);
        (is_unproven && !self.gate.allows(address, Deed::Failure, now)).then_some(address)
    }

    pub fn forget(&mut self, id: ConnectionId, accepted: Nanos) {
        self.passes.remove(&id);
        self.unadmitted.remove(&(accepted, id));
        self.headers.remove(&id);
    }
}
