//! The input of the relay (`clients::mqtt::relay`), which uses stores for other servers and other dialects.

use super::store_requests::{StoreAnswer, StoreRequest};
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::link::{Link, LinkId};
use crate::cluster::notes::MqttFrame;
use crate::event::turn::Turn;
use std::collections::VecDeque;
use std::rc::Rc;

/// These slots stand for the relay in its requests, and the generation tells the requests apart. The first is
/// for routes and gateways, whose peers send each store its copy themselves.
pub const PEER_SLOT: u32 = u32::MAX - 8;
pub const LEAF_SLOT: u32 = u32::MAX - 9;
pub const COMMAND_SLOT: u32 = u32::MAX - 10;
/// Stands for the relay among the clients that are ready or have a timer.
pub const RELAY: ConnectionId = ConnectionId { slot: PEER_SLOT, generation: 0 };

/// The sequence that the relay gets for the first attempt of a write whose id the store knows.
pub const DUPLICATE: u64 = u64::MAX;

pub fn is_relay(client: ConnectionId) -> bool {
    (COMMAND_SLOT..=PEER_SLOT).contains(&client.slot)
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
    /// This server's store has taken a batch.
    Written(AccountId, Vec<u8>),
    Frame(MqttFrame),
    LinkDown(LinkId),
    Command(Command),
}

#[derive(Debug, Default)]
pub struct RelayInput {
    events: VecDeque<RelayEvent>,
    frame_bytes: usize,
    /// The commands that are not confirmed yet.
    pub command_bytes: usize,
    is_used: bool,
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

impl Bus {
    /// Passes a request to the account's store, wherever that is.
    #[inline]
    pub fn ask_mqtt_store(&mut self, client: ConnectionId, account: AccountId, request: StoreRequest) {
        if self.keeps_mqtt_store(account) {
            self.mqtt.requests.push_back((client, account, request));
        } else {
            self.tell_relay(RelayEvent::Request(client, account, request));
        }
    }

    pub fn answer_mqtt_client(&mut self, client: ConnectionId, account: AccountId, answer: StoreAnswer) {
        self.mqtt.ready.push_back((client, Some((account, answer))));
    }

    /// Call this when a settlement leaves its queue. The relay limits those of a peer that wait.
    pub fn on_mqtt_settlement(&mut self, client: ConnectionId, account: AccountId) {
        if is_relay(client) {
            self.answer_mqtt_client(client, account, StoreAnswer::Defined);
        }
    }

    /// Has the messages of a stored batch copied to the other regions. Each region withdraws retained
    /// messages by itself.
    pub fn copy_mqtt_write(&mut self, client: ConnectionId, account: AccountId, request: StoreRequest) {
        if let StoreRequest::Write { batch, .. } = request
            && client.slot != PEER_SLOT
            && client != ConnectionId::NOBODY
            && self.peer_stores(account).next().is_some()
        {
            self.tell_relay(RelayEvent::Written(account, batch));
        }
    }

    pub fn tell_relay(&mut self, event: RelayEvent) {
        if self.mqtt.relay.is_empty() {
            self.mqtt.ready.push_back((RELAY, None));
        }
        self.mqtt.relay.is_used = true;
        self.mqtt.relay.events.push_back(event);
    }

    /// A frame is dropped while too many wait. Its request is then repeated.
    pub fn take_mqtt_frame(&mut self, frame: MqttFrame, turn: &mut Turn<'_>) {
        turn.charge(steps_of(frame.bytes.len()));
        if self.mqtt.relay.frame_bytes < self.limits().memory_bytes_max / 16 {
            self.mqtt.relay.frame_bytes += size_of::<RelayEvent>() + frame.bytes.len();
            self.tell_relay(RelayEvent::Frame(frame));
        }
    }

    pub fn on_mqtt_link_up(&mut self, link: Rc<Link>) {
        if link.role == Role::Spoke && link.leads_to_mqtt_stores() {
            self.mqtt.peers.hubs.push(link);
        }
    }

    pub fn on_mqtt_link_down(&mut self, link: LinkId) {
        self.mqtt.peers.hubs.retain(|hub| hub.id != link);
        if self.mqtt.relay.is_used {
            self.tell_relay(RelayEvent::LinkDown(link));
        }
    }
}
