//! What streams hold and store: on this shard exactly, on the others as they last said.

use crate::base::error::{ACCOUNT_FULL, Result, SERVER_FULL};
use crate::base::members::METADATA;
use crate::context::tiers::{StoredByTier, TIERS, Tier};
use crate::shard_message::{AccountUsage, Footprint};
use crate::stream::state::Stream;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

/// The first two are by the kind of storage, and so are the next two.
#[derive(Clone, Copy)]
pub enum Amount {
    Memory,
    File,
    MemoryOrdered,
    FileOrdered,
    Messages,
    Consumers,
    Lost,
    Held,
    Unwritten,
    Cached,
    Busy,
}

const STORED: [(Amount, Amount); 2] =
    [(Amount::Memory, Amount::MemoryOrdered), (Amount::File, Amount::FileOrdered)];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Weight([u64; Amount::Busy as usize + 1], Tier);

impl Index<Amount> for Weight {
    type Output = u64;

    fn index(&self, amount: Amount) -> &u64 {
        &self.0[amount as usize]
    }
}

impl Weight {
    pub fn of(stream: &Stream) -> Weight {
        let (machine, mut weight) = (&stream.machine, Weight::default());
        weight.1 = Tier::of(machine.config.num_replicas);
        let mut set = |amount: Amount, value: u64| weight.0[amount as usize] = value;
        let ([_, unwritten, cached], (stored, ordered)) =
            (machine.messages.chunks.weight, STORED[machine.config.storage as usize]);
        set(Amount::Held, (2 * size_of::<Stream>() + machine.held_bytes() + stream.backlog_bytes()) as u64);
        set(Amount::Cached, cached as u64);
        set(Amount::Busy, u64::from(stream.is_busy()));
        if !machine.is_deleted && stream.key.number != METADATA {
            set(stored, machine.messages.bytes);
            set(ordered, stream.log.bytes as u64);
            set(Amount::Messages, machine.messages.count);
            set(Amount::Consumers, if stream.is_serving() { machine.consumers.all.len() as u64 } else { 0 });
            set(Amount::Lost, machine.lost());
            set(Amount::Unwritten, if stream.is_on_disk() { unwritten as u64 } else { 0 });
        }
        weight
    }

    fn replace(&mut self, before: Weight, after: Weight) {
        self.0 = std::array::from_fn(|place| self.0[place] + after.0[place] - before.0[place]);
    }

    /// Memory that the next flushes and checkpoint free.
    pub fn pending(&self) -> usize {
        (self[Amount::Unwritten] + self[Amount::FileOrdered]) as usize
    }

    pub fn retained(&self) -> usize {
        (self[Amount::Held] as usize).saturating_sub(self.pending())
    }

    /// What other shards learn about an account: its stored bytes and, roughly, its retained memory.
    fn summary(&self) -> [u64; 3] {
        let [memory, file] = self.stored();
        [memory, file, self.retained() as u64 & !0xffff]
    }

    /// With what is ordered: that will not be refused any more.
    fn stored(&self) -> [u64; 2] {
        STORED.map(|(stored, ordered)| self[stored] + self[ordered])
    }
}

#[derive(Debug, Default)]
pub struct Share {
    pub here: Weight,
    /// The parts of `here` by tier. The first stays empty, so that unreplicated streams cost nothing more.
    replicated: [Weight; TIERS],
    /// The summaries of the other shards, and their sum.
    by_shard: BTreeMap<u16, AccountUsage>,
    elsewhere: [u64; 3],
}

impl Share {
    pub fn here_by_tier(&self) -> [Weight; TIERS] {
        let mut tiers = self.replicated;
        tiers[0] = self.here;
        self.replicated.iter().for_each(|&part| tiers[0].replace(part, Weight::default()));
        tiers
    }

    /// On all shards of this node.
    pub fn stored_by_tier(&self) -> StoredByTier {
        let mut sums = self.here_by_tier().map(|tier| tier.stored());
        self.by_shard
            .values()
            .for_each(|other| add_to(sums.as_flattened_mut(), other.by_tier.as_flattened()));
        sums
    }

    /// On all shards of this node.
    pub fn stored(&self) -> [u64; 2] {
        [0, 1].map(|kind| self.here.stored()[kind] + self.elsewhere[kind])
    }

    pub fn retained(&self) -> usize {
        self.here.retained() + self.elsewhere[2] as usize
    }
}

pub fn add_to(sums: &mut [u64], more: &[u64]) {
    sums.iter_mut().zip(more).for_each(|(sum, more)| *sum = sum.saturating_add(*more));
}

#[derive(Debug, Default)]
pub struct Usage {
    pub all: Share,
    pub accounts: BTreeMap<String, Share>,
    /// The stored bytes of accounts with limits on the other nodes of the cluster.
    pub on_other_nodes: BTreeMap<String, StoredByTier>,
    /// Accounts of which the other shards have old news.
    pub unsent: BTreeSet<String>,
    /// The memory that this shard last reported, the reports of the others, and their sum.
    pub reported: Footprint,
    footprints: BTreeMap<u16, Footprint>,
    pub others: Footprint,
}

impl Usage {
    pub fn replace(&mut self, account: &str, before: Weight, after: Weight) {
        self.all.here.replace(before, after);
        let share = match self.accounts.get_mut(account) {
            Some(share) => share,
            None => self.accounts.entry(account.to_owned()).or_default(),
        };
        share.here.replace(before, after);
        if before.1.replicas() > 1 {
            share.replicated[before.1.index()].replace(before, Weight::default());
        }
        if after.1.replicas() > 1 {
            share.replicated[after.1.index()].replace(Weight::default(), after);
        }
        if (before.summary() != after.summary() || before.1 != after.1) && !self.unsent.contains(account) {
            self.unsent.insert(account.to_owned());
        }
    }

    pub fn news(&mut self) -> Vec<(String, AccountUsage)> {
        std::mem::take(&mut self.unsent)
            .into_iter()
            .map(|account| {
                let share = &self.accounts[&account];
                let by_tier = share.here_by_tier().map(|tier| tier.stored());
                (account, AccountUsage { totals: share.here.summary(), by_tier })
            })
            .collect()
    }

    pub fn on_footprint(&mut self, shard: u16, now: Footprint) {
        let (before, sum) = (self.footprints.insert(shard, now).unwrap_or_default(), self.others);
        self.others = Footprint {
            retained: sum.retained + now.retained - before.retained,
            pending: sum.pending + now.pending - before.pending,
            cached: sum.cached + now.cached - before.cached,
        };
    }

    pub fn on_account_usage(&mut self, shard: u16, account: String, now: AccountUsage) {
        let share = self.accounts.entry(account).or_default();
        let before = share.by_shard.insert(shard, now).unwrap_or_default();
        for sums in [&mut share.elsewhere, &mut self.all.elsewhere] {
            *sums = [0, 1, 2].map(|kind| sums[kind] + now.totals[kind] - before.totals[kind]);
        }
    }

    /// Whether so many bytes more may be stored, under the limits of the server and of the account.
    pub fn admit(
        &self,
        (account, tier): (&str, Option<Tier>),
        (kind, bytes): (usize, u64),
        [server, own]: [Option<u64>; 2],
    ) -> Result<()> {
        SERVER_FULL.when(server.is_some_and(|most| self.all.stored()[kind] + bytes > most))?;
        let Some((most, share)) = own.and_then(|most| Some((most, self.accounts.get(account)?))) else {
            return Ok(());
        };
        let others = self.on_other_nodes.get(account).copied().unwrap_or_default().map(|tier| tier[kind]);
        let needed = match tier {
            Some(tier) => {
                let here = share.stored_by_tier()[tier.index()][kind] + bytes * u64::from(tier.replicas());
                here.saturating_add(others[tier.index()])
            }
            None => others.into_iter().fold(share.stored()[kind] + bytes, u64::saturating_add),
        };
        ACCOUNT_FULL.when(needed > most)
    }
}
