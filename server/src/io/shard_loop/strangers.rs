//! What a shard keeps of its connections for the gate.

use crate::io::gate::{Gate, Pass};
use ringbolt_shard::{ConnectionId, Nanos};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

#[derive(Default, Debug)]
pub(super) struct Strangers {
    pub gate: Arc<Gate>,
    /// Accepted, and to have a layer; their peers are yet to be looked up.
    pub arrived: VecDeque<ConnectionId>,
    /// Of those whose addresses are limited.
    pub passes: BTreeMap<ConnectionId, Pass>,
    /// Those of them that are not admitted, by when they were accepted.
    pub unadmitted: BTreeSet<(Nanos, ConnectionId)>,
    /// Proxies, and what has come of their headers.
    pub headers: BTreeMap<ConnectionId, (SocketAddr, Vec<u8>)>,
}

impl Strangers {
    pub fn forget(&mut self, id: ConnectionId, accepted: Nanos) {
        self.passes.remove(&id);
        self.unadmitted.remove(&(accepted, id));
        self.headers.remove(&id);
    }
}
