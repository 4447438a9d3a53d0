//! The state that the bus keeps for MQTT clients, and the way between them and their stores.

use super::certificates::Certificates;
use super::store_peers::PeerStores;
use super::store_relay::RelayInput;
use super::store_requests::{StoreAnswer, StoreRequest};
use crate::base::ids::{AccountId, ConnectionId, Nanos, ShardId};
use crate::event::turn::Turn;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

#[derive(Debug, Default)]
pub struct Mqtt {
    /// The connection that has each client id. A closed one keeps it until its will is published.
    owners: BTreeMap<(AccountId, Rc<str>), ConnectionId>,
    last_token: u64,
    /// The accounts whose store exists.
    pub stores: BTreeSet<AccountId>,
    leases: BTreeMap<AccountId, LeaseHistory>,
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

    /// A token above those of all claims that this shard has seen. Its low bits tell simultaneous ones apart.
    pub fn next_claim_token(&mut self, unix_epoch_nanos: u64, own: ShardId, turn: &mut Turn<'_>) -> u64 {
        let tick = (unix_epoch_nanos + turn.now.0).max(self.last_token) >> 16;
        self.last_token = (tick + 1) << 16 | u64::from(turn.random.below(1 << 9)) << 7 | u64::from(own);
        self.last_token
    }

    pub fn note_claim_token(&mut self, token: u64) {
        self.last_token = self.last_token.max(token.min(u64::MAX / 2));
    }

    /// Makes a connection the owner of its client id on this shard.
    pub fn own_client_id(&mut self, id: ConnectionId, account: AccountId, client_id: &Rc<str>) {
        self.owners.insert((account, Rc::clone(client_id)), id);
    }

    /// The same, unless the id has an owner.
    pub fn own_free_client_id(&mut self, id: ConnectionId, account: AccountId, client_id: &Rc<str>) {
        self.owners.entry((account, Rc::clone(client_id))).or_insert(id);
    }

    pub(super) fn owner(&self, account: AccountId, client_id: &str) -> Option<ConnectionId> {
        self.owners.get(&(account, client_id.into())).copied()
    }

    pub fn release_client_id(&mut self, id: ConnectionId, account: AccountId, client_id: &Rc<str>) {
        let key = (account, Rc::clone(client_id));
        if self.owners.get(&key) == Some(&id) {
            self.owners.remove(&key);
        }
    }

    pub fn lease_history(&self, account: AccountId) -> LeaseHistory {
        self.leases.get(&account).copied().unwrap_or_default()
    }

    /// Has the account's clients check that their wills are still stored.
    pub fn on_lease_lapse(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        self.leases.entry(account).or_default().lapses += 1;
        self.wake_account(account, || None, turn);
    }

    /// Notifies the account's clients, if it had a store.
    pub(super) fn remove_store(&mut self, account: AccountId, turn: &mut Turn<'_>) {
        if self.stores.remove(&account) {
            self.leases.entry(account).or_default().deletions += 1;
            self.wake_account(account, || Some(StoreAnswer::Deleted), turn);
        }
    }

    fn wake_account(&mut self, account: AccountId, answer: fn() -> Option<StoreAnswer>, turn: &mut Turn<'_>) {
        let owners = self.owners.range((account, Rc::default())..);
        for (_, &id) in owners.take_while(|((own, _), _)| *own == account) {
            turn.charge(1);
            self.ready.push_back((id, answer().map(|answer| (account, answer))));
        }
    }
}
