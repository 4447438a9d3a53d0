//! One connection of a driver: its bytes on the way out, its unfinished bytes on the way in.

use super::roles::Role;
use crate::transport::Wire;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Connecting,
    /// Greeted and subscribed; the answer to the barrier is awaited.
    Preparing,
    Ready,
    Gone,
}

#[derive(Debug)]
pub struct Connection {
    pub role: Role,
    /// The place of its server among the run's addresses.
    pub node: usize,
    /// From the connect until the server has admitted it: how often the driver has checked the nodes.
    pub handshake_checks: Option<u32>,
    /// The server has sent something on this socket.
    pub has_answer: bool,
    /// The outage from which it has yet to recover.
    pub outage: Option<usize>,
    /// Of a sender in a closed loop: its deliveries at the last check of the nodes.
    pub delivered_at_check: u64,
    pub stage: Stage,
    pub outbound: Vec<u8>,
    /// Its single messages so far, wrapping.
    pub published: u32,
    pub wire: Option<Box<Wire>>,
    pub sending: bool,
    /// A receive is in flight, or the connect before it.
    pub receiving: bool,
    /// Listed for the flush at the end of the turn.
    pub dirty: bool,
    /// The beginning of something whose end has not arrived.
    pub partial: Vec<u8>,
}

impl Connection {
    /// `node`: an index into the workload's other nodes, or `None` for the first server.
    pub fn new(role: Role, node: Option<usize>) -> Connection {
        Connection {
            role,
            node: node.map_or(0, |other| other + 1),
            handshake_checks: None,
            has_answer: false,
            outage: None,
            delivered_at_check: 0,
            stage: Stage::Connecting,
            outbound: Vec::new(),
            published: 0,
            wire: None,
            sending: false,
            receiving: false,
            dirty: false,
            partial: Vec::new(),
        }
    }

    /// Forgets what belonged to its last socket.
    pub fn reset(&mut self) {
        (self.stage, self.wire) = (Stage::Connecting, None);
        self.outbound.clear();
        self.partial.clear();
        if let Role::Publisher(publisher) = &mut self.role {
            publisher.barriers.clear();
        }
    }
}
