//! The MQTT clients whose connections are gone, but who still have writes to finish or a will to publish.

use crate::base::ids::{AccountId, ConnectionId};
use crate::clients::mqtt::MqttClient;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct Departed {
    /// Each with the memory that it had when it left.
    pub clients: BTreeMap<ConnectionId, (Box<MqttClient>, usize)>,
    pub delayed: DelayedWills,
}

impl Departed {
    pub fn own_bytes(&self) -> usize {
        self.clients.values().map(|(client, _)| client.own_bytes()).sum()
    }

    pub fn check(&self) {
        let mut totals = BTreeMap::new();
        for &(account, bytes, id) in &self.delayed.wills {
            assert_eq!(self.clients[&id].1, bytes, "bytes of a delayed will");
            *totals.entry(account).or_default() += bytes;
        }
        assert_eq!(self.delayed.totals, totals, "delayed wills of each account");
        assert_eq!(self.delayed.ranking.len(), totals.len(), "accounts with delayed wills");
        assert_eq!(self.delayed.bytes, totals.values().sum::<usize>(), "bytes of delayed wills");
    }
}

/// The account, the memory and the id of a client.
type Will = (AccountId, usize, ConnectionId);

/// The memory of the clients that have left with a delayed will.
#[derive(Debug, Default)]
pub(super) struct DelayedWills {
    wills: BTreeSet<Will>,
    totals: BTreeMap<AccountId, usize>,
    /// The totals in order of size.
    ranking: BTreeSet<(usize, AccountId)>,
    bytes: usize,
}

impl DelayedWills {
    pub fn add(&mut self, will @ (account, bytes, _): Will) {
        self.wills.insert(will);
        self.change_total(account, |total| total + bytes);
    }

    pub fn remove(&mut self, will @ (account, bytes, _): Will) {
        if self.wills.remove(&will) {
            self.change_total(account, |total| total - bytes);
        }
    }

    /// Above the limit, removes the largest will of the account that holds the most. So an account within
    /// an equal share loses none, whatever the others do.
    pub fn take_excess(&mut self, bytes_max: usize) -> Option<Will> {
        let &(_, account) = self.ranking.last().filter(|_| self.bytes > bytes_max)?;
        let &will = self.wills.range(..(account, usize::MAX, ConnectionId::NOBODY)).next_back()?;
        self.remove(will);
        Some(will)
    }

    fn change_total(&mut self, account: AccountId, change: impl FnOnce(usize) -> usize) {
        let before = self.totals.remove(&account).unwrap_or(0);
        let after = change(before);
        self.bytes = self.bytes - before + after;
        self.ranking.remove(&(before, account));
        if after > 0 {
            self.totals.insert(account, after);
            self.ranking.insert((after, account));
        }
    }
}
