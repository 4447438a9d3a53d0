//! The MQTT stores of other servers, which announce themselves as interest in a reserved queue group.

use crate::base::ids::{AccountId, Nanos};
use crate::cluster::link::Link;
use std::collections::BTreeMap;
use std::rc::Rc;

/// How long an unreachable store is remembered, unless it is a region's or the settings lead to it. A
/// message waits in memory for as long.
pub const OUTAGE_NANOS_MAX: u64 = 86_400 * 1_000_000_000;

/// Names a store across restarts. A hub has one name for all stores that it reaches.
pub type StoreName = u64;

/// The first letter of the key of an outbox.
pub const OUTBOX_KEY: char = 'o';

/// The key of the consumer that holds the copies for a store.
pub fn outbox_key(store: StoreName) -> String {
    format!("{OUTBOX_KEY}{store:x}")
}

pub fn store_of_outbox(key: &str) -> Option<StoreName> {
    StoreName::from_str_radix(key.strip_prefix(OUTBOX_KEY)?, 16).ok()
}

#[derive(Debug, Default)]
pub struct PeerStore {
    /// The links that announce the store, each with the store's id.
    pub(super) sources: Vec<(Rc<Link>, u64)>,
    pub(super) changed_at: Nanos,
    /// The store is late with this shard's messages, or refuses them.
    pub is_behind: bool,
    /// The store has refused the last write.
    pub is_refusing: bool,
    /// The store was presumed, but its link has announced none. Or the operator has given it up.
    pub is_absent: bool,
    pub(super) is_region: bool,
    /// The store has been unreachable for a day, or since this server's start.
    pub(super) is_overdue: bool,
}

/// A link in the settings, which may lead to a store.
#[derive(Debug)]
pub(super) enum Way {
    Region(String),
    /// The first address of a hub.
    Hub(String),
    /// The routes, or the regions that dial this one.
    Listener,
}

/// A store that has not been announced yet. Copies wait for it meanwhile.
#[derive(Debug)]
pub(super) struct PresumedStore {
    pub way: Way,
    pub linked_since: Option<Nanos>,
    /// The link has had its time to announce a store.
    pub is_silent: bool,
}

impl PresumedStore {
    pub fn new(way: Way) -> PresumedStore {
        PresumedStore { way, linked_since: None, is_silent: false }
    }
}

impl PeerStore {
    pub fn source(&self) -> Option<&(Rc<Link>, u64)> {
        self.sources.iter().find(|(link, _)| link.is_up.get())
    }

    pub fn link(&self) -> Option<&Rc<Link>> {
        self.source().map(|(link, _)| link)
    }
}

#[derive(Debug, Default)]
pub struct PeerStores {
    pub(super) all: BTreeMap<(AccountId, StoreName), PeerStore>,
    pub(super) presumed: BTreeMap<(AccountId, StoreName), PresumedStore>,
    /// The pattern that this server announces in each account.
    pub(super) announced: BTreeMap<AccountId, String>,
    /// The revision of the accounts, the name and `is_loaded`, which `announced` follows.
    pub(super) reviewed: Option<(u64, StoreName, bool)>,
    /// The streams have loaded their metadata. Until then, the store could not serve its peers.
    pub(super) is_loaded: bool,
    pub(super) expires_at: Option<Nanos>,
    /// The links on which this server is a leaf node.
    pub(super) spokes: Vec<Rc<Link>>,
    /// A route leads to a node with streams, or every configured one has answered. Until then, the silence of
    /// a peer does not show that the cluster has no store.
    pub knows_cluster: bool,
}

impl PeerStores {
    /// Has copies wait for a store that has not announced itself. Returns false if it is known already.
    pub(super) fn presume(&mut self, key: (AccountId, StoreName), now: Nanos) -> bool {
        let is_new = !self.all.contains_key(&key);
        if is_new {
            self.all.insert(key, PeerStore { changed_at: now, ..PeerStore::default() });
            self.expires_at.get_or_insert(Nanos(now.0 + OUTAGE_NANOS_MAX));
        }
        is_new
    }

    /// Notes a region for which this server's store has an outbox.
    pub fn recall(&mut self, key: (AccountId, StoreName), now: Nanos) {
        let is_new = self.presume(key, now);
        let store = self.all.get_mut(&key).expect("it is presumed");
        store.is_region = true;
        store.is_overdue |= is_new;
    }

    /// The links to the hubs that may have stores.
    pub(super) fn hubs(&self) -> impl Iterator<Item = &Rc<Link>> {
        self.spokes.iter().filter(|link| link.leads_to_mqtt_stores())
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn get(&mut self, account: AccountId, name: StoreName) -> Option<&mut PeerStore> {
        self.all.get_mut(&(account, name))
    }
}
