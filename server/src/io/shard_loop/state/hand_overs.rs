//! A shard's part in placing connections: listeners with a backlog, and sockets on their way into a slot.

use crate::io::channels::hand_overs::{HandOverEndpoint, Origin};
use ringbolt_shard::Nanos;
use std::collections::{BTreeMap, VecDeque};

/// An accepted socket enters the ring under a number above those of listeners and dialled sockets.
pub const FIRST_HAND_OVER: u32 = 1 << 31;

pub struct HandOvers<S> {
    pub endpoint: HandOverEndpoint<S>,
    /// Listeners that have a connection waiting.
    pub backlogs: VecDeque<u32>,
    /// Those listeners wait until then, because a shard was congested.
    pub accepts_from: Nanos,
    /// Connections of clients that arrived while this shard served only routes.
    pub held: Vec<(S, Origin)>,
    /// Sockets that wait for a slot, by their number.
    adoptions: BTreeMap<u32, Origin>,
    last_number: u32,
    /// Open connections that are off and on the CPU of their packets.
    pub by_packet_cpu: [u64; 2],
}

impl<S> HandOvers<S> {
    pub fn new(endpoint: HandOverEndpoint<S>) -> HandOvers<S> {
        HandOvers {
            endpoint,
            backlogs: VecDeque::new(),
            accepts_from: Nanos(0),
            held: Vec::new(),
            adoptions: BTreeMap::new(),
            last_number: 0,
            by_packet_cpu: [0; 2],
        }
    }

    /// Returns the number under which the ring adopts the socket.
    pub fn begin_adoption(&mut self, origin: Origin) -> u32 {
        self.last_number = self.last_number.wrapping_add(1) | FIRST_HAND_OVER;
        self.adoptions.insert(self.last_number, origin);
        self.last_number
    }

    pub fn end_adoption(&mut self, number: u32) -> Origin {
        self.adoptions.remove(&number).expect("an adoption completes once")
    }

    /// Whether a socket is about to get a slot.
    pub fn has_arriving(&self) -> bool {
        !self.adoptions.is_empty() || self.endpoint.has_inbound()
    }
}
