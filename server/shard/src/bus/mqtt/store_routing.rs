//! Passes requests to this server's store or to the relay, and tells the relay of writes and links.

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
use std::rc::Rc;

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
        if is_relay(client) && client.slot != OUTBOX_SLOT {
            self.answer_mqtt_client(client, account, StoreAnswer::Defined);
        }
    }

    /// The outboxes that need a copy of a client's messages. Each region withdraws retained messages by
    /// itself.
    pub fn mqtt_outboxes(&self, client: ConnectionId, account: AccountId) -> Vec<String> {
        if client.slot == PEER_SLOT || client == ConnectionId::NOBODY {
            return Vec::new();
        }
        self.peer_stores(account).map(|(name, _)| outbox_key(name)).collect()
    }

    /// The number of times that a write holds each message: for this store, and for each other region.
    pub fn mqtt_regions(&self, account: AccountId) -> usize {
        let peers = &self.mqtt.peers;
        let has_copies =
            !peers.is_empty() && peers.has_outboxes != Some(false) && self.keeps_mqtt_store(account);
        1 + if has_copies { self.peer_stores(account).count() } else { 0 }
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
