//! Which accounts have an MQTT store.
//!
//! The answers depend on the accounts, the links and the limits, which a reload or a peer can change at any
//! time. [`MqttStores`] therefore borrows them for each question and keeps no copy. It changes nothing.

use super::state::Mqtt;
use crate::accounts::Accounts;
use crate::base::ids::AccountId;
use crate::base::random::stable_hash;
use crate::bus::sinks::Sinks;
use crate::bus::{Bus, ServerIdentity};
use crate::cluster::link::{Link, Place};
use crate::event::turn::Turn;
use std::rc::Rc;

/// Why a server without streams does not acknowledge a message, for its log and its client.
pub const NO_STORE: &str = "no server offers a store. Start one with streams and an MQTT listener, or set \
                            mqtt_await_store to no if there is none";

/// `place` names a cluster, a single server or a domain.
pub(super) fn store_id(place: &str, account: &str) -> u64 {
    stable_hash(stable_hash(0, place.as_bytes()), account.as_bytes())
}

/// Where the MQTT stores are, as this server sees them.
#[derive(Clone, Copy)]
pub struct MqttStores<'b> {
    pub(super) mqtt: &'b Mqtt,
    pub(super) sinks: &'b Sinks,
    pub(super) identity: &'b ServerIdentity,
    accounts: &'b Accounts,
    pub(super) has_streams: bool,
}

impl<'b> MqttStores<'b> {
    /// Whether a hub keeps this server's sessions.
    #[inline]
    pub fn is_remote(&self) -> bool {
        !self.sinks.limits.mqtt.domain.is_empty()
    }

    pub fn remote_accounts(&self) -> Vec<AccountId> {
        let hubs = self.mqtt.peers.hubs();
        let accounts =
            hubs.filter_map(|link| if let Place::Leaf(account) = link.place { Some(account) } else { None });
        accounts.filter(|&account| self.hub(account).is_some()).collect()
    }

    /// Whether the account may have sessions, here or on a hub. The first write creates the store.
    pub fn may_store(&self, account: AccountId) -> bool {
        self.is_local(account) || self.is_remote() && self.sinks.links.has_hub(account)
    }

    /// Whether any store may take the account's retained messages.
    pub fn may_retain(&self, account: AccountId) -> bool {
        self.may_store(account) || self.peers(account).next().is_some()
    }

    /// Whether clients may send retained messages. A link that has stayed silent may never lead to a store.
    pub fn accepts_retained(&self, account: AccountId) -> bool {
        self.may_store(account) || !self.finds_none(account)
    }

    /// Whether any store may have sessions or retained messages of the account.
    pub fn takes_messages(&self, account: AccountId) -> bool {
        self.may_exist(account) || self.peers(account).next().is_some()
    }

    /// Whether acknowledgements depend on the stores of other servers, which may be presumed ones.
    pub fn awaits_peer(&self, account: AccountId) -> bool {
        !self.may_store(account)
            && self.sinks.limits.mqtt.awaits_store.unwrap_or_else(|| self.peers(account).next().is_some())
    }

    /// The link on which a server without a store sends messages to one.
    pub fn link(&self, account: AccountId) -> Option<&'b Rc<Link>> {
        if self.is_local(account) {
            return None;
        }
        self.hub(account).or_else(|| Some(self.nearest_peer(account)?.1))
    }

    /// Whether this server's own streams hold the account's store.
    pub fn is_local(&self, account: AccountId) -> bool {
        self.has_streams
            && !self.is_remote()
            && self.accounts.access().account(account.0).is_some_and(|own| own.streams.is_some())
    }

    /// Whether the account may have sessions or retained messages. In a cluster, another node may just have
    /// created the store.
    pub fn may_exist(&self, account: AccountId) -> bool {
        (self.sinks.links.channels.node.is_some() || self.is_remote() || self.mqtt.stores.contains(&account))
            && self.may_store(account)
    }

    /// A number that is equal on all servers that share the account's store.
    pub fn id(&self, account: AccountId) -> u64 {
        let links = &self.sinks.links;
        let place =
            if links.channels.node.is_some() { &links.view.name.text } else { &self.identity.server_id };
        let name = self.accounts.access().account(account.0).map_or("", |own| &own.name);
        if self.is_remote() { !store_id(&self.sinks.limits.mqtt.domain, name) } else { store_id(place, name) }
    }
}

impl Bus {
    #[inline]
    pub fn mqtt_stores(&self) -> MqttStores<'_> {
        let Bus { mqtt, sinks, identity, accounts, .. } = self;
        MqttStores { mqtt, sinks, identity, accounts, has_streams: self.stream_hooks.is_some() }
    }

    /// Notes whether the account has a store. Its clients are notified of a deletion.
    pub fn set_mqtt_store(&mut self, account: AccountId, exists: bool, turn: &mut Turn<'_>) {
        if self.mqtt_stores().is_remote() {
            return;
        }
        if exists {
            self.mqtt.stores.insert(account);
        } else {
            self.mqtt.remove_store(account, turn);
        }
        self.announce_mqtt_store(account, turn);
    }
}
