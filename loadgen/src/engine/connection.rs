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
    /// An index into the workload's other nodes, or `None` for the first server.
    pub node: Option<usize>,
    pub stage: Stage,
    pub outbound: Vec<u8>,
    /// Its single messages so far, wrapping.
    pub published: u32,
    pub wire: Option<Box<Wire>>,
    pub sending: bool,
    pub receiving: bool,
    /// Listed for the flush at the end of the turn.
    pub dirty: bool,
    /// The beginning of something whose end has not arrived.
    pub partial: Vec<u8>,
}

impl Connection {
    pub fn new(role: Role, node: Option<usize>) -> Connection {
        Connection {
            role,
            node,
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
}
