//! What streams hold and store: on this shard exactly, on the others as they last said.

use crate::cluster::members::METADATA;
use crate::error::{ACCOUNT_FULL, Result, SERVER_FULL};
use crate::peer_message::Footprint;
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
pub struct Weight([u64; Amount::Busy as usize + 1]);

impl Index<Amount> for Weight {
    type Output = u64;

    fn index(&self, amount: Amount) -> &u64 {
        &self.0[amount as usize]
    }
}

impl Weight {
    pub fn of(stream: &Stream) -> Weight {
        let (machine, mut weight) = (&stream.machine, Weight::default());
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
    /// The summaries of the other shards, and their sum.
    by_shard: BTreeMap<u16, [u64; 3]>,
    elsewhere: [u64; 3],
}

impl Share {
    /// On all shards of this node.
    pub fn stored(&self) -> [u64; 2] {
        [0, 1].map(|kind| self.here.stored()[kind] + self.elsewhere[kind])
    }

    pub fn retained(&self) -> usize {
        self.here.retained() + self.elsewhere[2] as usize
    }
}

#[derive(Debug, Default)]
pub struct Usage {
    pub all: Share,
    pub accounts: BTreeMap<String, Share>,
    /// The stored bytes of accounts with limits on the other nodes of the cluster.
    pub on_other_nodes: BTreeMap<String, [u64; 2]>,
    /// Accounts of which the other shards have old news.
    pub untold: BTreeSet<String>,
    /// The memory that this shard last reported, the reports of the others, and their sum.
    pub reported: Footprint,
    footprints: BTreeMap<u16, Footprint>,
    pub others: Footprint,
}

impl Usage {
    pub fn replace(&mut self, account: &str, before: Weight, after: Weight) {
        self.all.here.replace(before, after);
        match self.accounts.get_mut(account) {
            Some(share) => share.here.replace(before, after),
            None => drop(self.accounts.insert(account.to_owned(), Share { here: after, ..Share::default() })),
        }
        if before.summary() != after.summary() && !self.untold.contains(account) {
            self.untold.insert(account.to_owned());
        }
    }

    pub fn news(&mut self) -> Vec<(String, [u64; 3])> {
        std::mem::take(&mut self.untold)
            .into_iter()
            .map(|account| (account.clone(), self.accounts[&account].here.summary()))
            .collect()
    }

    pub fn hear_footprint(&mut self, shard: u16, now: Footprint) {
        let (before, sum) = (self.footprints.insert(shard, now).unwrap_or_default(), self.others);
        self.others = Footprint {
            retained: sum.retained + now.retained - before.retained,
            pending: sum.pending + now.pending - before.pending,
            cached: sum.cached + now.cached - before.cached,
        };
    }

    pub fn hear(&mut self, shard: u16, account: String, stored: [u64; 3]) {
        let share = self.accounts.entry(account).or_default();
        let before = share.by_shard.insert(shard, stored).unwrap_or_default();
        for sums in [&mut share.elsewhere, &mut self.all.elsewhere] {
            *sums = [0, 1, 2].map(|kind| sums[kind] + stored[kind] - before[kind]);
        }
    }

    /// Whether so many bytes more may be stored, under the limits of the server and of the account.
    pub fn admit(
        &self,
        account: &str,
        (kind, bytes): (usize, u64),
        [server, own]: [Option<u64>; 2],
    ) -> Result<()> {
        let exceeds = |share: &Share, most: u64| share.stored()[kind] + bytes > most;
        SERVER_FULL.when(server.is_some_and(|most| exceeds(&self.all, most)))?;
        let own = own.map(|most| {
            most.saturating_sub(self.on_other_nodes.get(account).map_or(0, |stored| stored[kind]))
        });
        ACCOUNT_FULL.when(
            own.is_some_and(|most| self.accounts.get(account).is_some_and(|share| exceeds(share, most))),
        )
    }
}
