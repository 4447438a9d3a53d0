//! The input of the relay (`clients::mqtt::relay`), which uses stores for other servers and other dialects.

use super::store_requests::StoreRequest;
use crate::base::ids::{AccountId, ConnectionId};
use crate::cluster::link::LinkId;
use crate::cluster::notes::MqttFrame;
use std::collections::VecDeque;

/// These slots stand for the relay in its requests, and the generation tells the requests apart. The first is
/// for routes and gateways, whose peers send each store its copy themselves.
pub const PEER_SLOT: u32 = u32::MAX - 8;
pub const LEAF_SLOT: u32 = u32::MAX - 9;
pub const COMMAND_SLOT: u32 = u32::MAX - 10;
pub const OUTBOX_SLOT: u32 = u32::MAX - 11;
/// Stands for the relay among the clients that are ready or have a timer.
pub const RELAY: ConnectionId = ConnectionId { slot: PEER_SLOT, generation: 0 };

/// The sequence that the relay gets for the first attempt of a write whose id the store knows.
pub const DUPLICATE: u64 = u64::MAX;

pub fn is_relay(client: ConnectionId) -> bool {
    (OUTBOX_SLOT..=PEER_SLOT).contains(&client.slot)
}

/// A message that a NATS or native client has asked to store.
#[derive(Debug)]
pub struct Command {
    pub client: ConnectionId,
    pub account: AccountId,
    /// The reply subject and the correlation id of the confirmation.
    pub reply: Option<(String, u64)>,
    pub subject: String,
    pub header_bytes: usize,
    pub whole: Vec<u8>,
    /// Set for a retained message: its encoded author, which may be empty.
    pub author: Option<Box<[u8]>>,
    pub id: Option<String>,
}

#[derive(Debug)]
pub enum RelayEvent {
    /// A request that this server cannot carry out itself.
    Request(ConnectionId, AccountId, StoreRequest),
    Frame(MqttFrame),
    LinkDown(LinkId),
    Command(Command),
}

#[derive(Debug, Default)]
pub struct RelayInput {
    pub(super) events: VecDeque<RelayEvent>,
    pub(super) frame_bytes: usize,
    /// The commands that are not confirmed yet.
    pub command_bytes: usize,
    pub is_used: bool,
}

impl RelayInput {
    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    pub fn pop(&mut self) -> Option<RelayEvent> {
        let event = self.events.pop_front()?;
        if let RelayEvent::Frame(frame) = &event {
            self.frame_bytes -= size_of::<RelayEvent>() + frame.bytes.len();
        }
        Some(event)
    }
}
