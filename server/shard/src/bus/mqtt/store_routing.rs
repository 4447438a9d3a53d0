//! Passes requests to this server's store or to the relay, and tells the relay of writes and links.

use super::state::Mqtt;
use super::store_access::MqttStores;
use super::store_peers::outbox_key;
use super::store_relay::{OUTBOX_SLOT, PEER_SLOT, RELAY, RelayEvent, is_relay};
use super::store_requests::{StoreAnswer, StoreRequest};
use crate::base::ids::{AccountId, ConnectionId};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::cluster::Role;
use crate::cluster::link::{Link, LinkId};
use crate::cluster::notes::MqttFrame;
use crate::event::turn::Turn;
use crate::limits::Limits;
use std::rc::Rc;

impl MqttStores<'_> {
    /// The outboxes that need a copy of a client's messages. Each region withdraws retained messages by
    /// itself.
    pub fn outboxes(&self, client: ConnectionId, account: AccountId) -> Vec<String> {
        if client.slot == PEER_SLOT || client == ConnectionId::NOBODY {
            return Vec::new();
        }
        self.peers(account).map(|(name, _)| outbox_key(name)).collect()
    }

    /// The number of times that a write holds each message: for this store, and for each other region.
    pub fn regions(&self, account: AccountId) -> usize {
        let peers = &self.mqtt.peers;
        let has_copies = !peers.is_empty() && self.is_local(account);
        1 + if has_copies { self.peers(account).count() } else { 0 }
    }
}

impl Mqtt {
    pub fn answer_client(&mut self, client: ConnectionId, account: AccountId, answer: StoreAnswer) {
        self.ready.push_back((client, Some((account, answer))));
    }

    /// Call this when a settlement leaves its queue. The relay limits those of a peer that wait.
    pub fn on_settlement(&mut self, client: ConnectionId, account: AccountId) {
        if is_relay(client) && client.slot != OUTBOX_SLOT {
            self.answer_client(client, account, StoreAnswer::Defined);
        }
    }

    pub fn tell_relay(&mut self, event: RelayEvent) {
        if self.relay.is_empty() {
            self.ready.push_back((RELAY, None));
        }
        self.relay.is_used = true;
        self.relay.events.push_back(event);
    }

    /// A frame is dropped while too many wait. Its request is then repeated.
    pub fn take_frame(&mut self, frame: MqttFrame, limits: &Limits, turn: &mut Turn<'_>) {
        turn.charge(steps_of(frame.bytes.len()));
        if self.relay.frame_bytes < limits.memory_bytes_max / 16 {
            self.relay.frame_bytes += size_of::<RelayEvent>() + frame.bytes.len();
            self.tell_relay(RelayEvent::Frame(frame));
        }
    }

    pub fn on_link_up(&mut self, link: Rc<Link>) {
        if link.role == Role::Spoke {
            self.peers.spokes.push(link);
        }
    }

    pub fn on_link_down(&mut self, link: LinkId) {
        self.peers.spokes.retain(|hub| hub.id != link);
        if self.relay.is_used {
            self.tell_relay(RelayEvent::LinkDown(link));
        }
    }
}

impl Bus {
    /// Passes a request to the account's store, wherever that is.
    #[inline]
    pub fn ask_mqtt_store(&mut self, client: ConnectionId, account: AccountId, request: StoreRequest) {
        if self.mqtt_stores().is_local(account) {
            self.mqtt.requests.push_back((client, account, request));
        } else {
            self.mqtt.tell_relay(RelayEvent::Request(client, account, request));
        }
    }
}
