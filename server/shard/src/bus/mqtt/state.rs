//! The state that the bus keeps for MQTT clients, and the way between them and their stores.

use super::certificates::Certificates;
use super::store_peers::PeerStores;
use super::store_relay::RelayInput;
use super::store_requests::{StoreAnswer, StoreRequest};
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

#[derive(Debug, Default)]
pub struct Mqtt {
    /// The connection that has each client id. A closed one keeps it until its will is published.
    pub(super) owners: BTreeMap<(AccountId, Rc<str>), ConnectionId>,
    pub(super) last_token: u64,
    /// The accounts whose store exists.
    pub stores: BTreeSet<AccountId>,
    pub(super) leases: BTreeMap<AccountId, LeaseHistory>,
    pub certificates: Certificates,
    pub peers: PeerStores,
    pub relay: RelayInput,
    /// The requests for this server's own stores. Clients call `Bus::ask_mqtt_store`.
    pub requests: VecDeque<(ConnectionId, AccountId, StoreRequest)>,
    /// Work for clients: an answer of the store, or just a reason to continue.
    pub ready: VecDeque<(ConnectionId, Option<(AccountId, StoreAnswer)>)>,
    pub timers: BTreeSet<(Nanos, ConnectionId)>,
    /// The accepted messages of all clients that wait for the store.
    pub pending_bytes: usize,
    pub connections: u64,
    /// A buffer for the subject of a topic.
    pub subject: String,
}

/// What has happened to this server's lease in one account.
#[derive(Clone, Copy, Default, Debug)]
pub struct LeaseHistory {
    /// Each deletion of the store starts a new run, because a restore brings back wills without connections.
    pub deletions: u64,
    /// How often the stored wills may have been published or removed by others.
    pub lapses: u32,
}

impl Mqtt {
    /// Has all clients continue, and returns their number.
    pub fn wake_all(&mut self) -> usize {
        self.ready.extend(self.owners.values().map(|&id| (id, None)));
        self.owners.len()
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.timers.first().map(|&(at, _)| at)
    }
}
