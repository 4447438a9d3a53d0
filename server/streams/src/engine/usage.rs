//! Counts the memory and storage that streams use: exactly for this shard, and as last reported for the
//! others.

use crate::base::error::{ACCOUNT_FULL, Result, SERVER_FULL};
use crate::base::members::METADATA;
use crate::base::task_protocol::QUEUES;
use crate::context::tiers::{StoredByTier, TIERS, Tier};
use crate::shard_message::{AccountUsage, Footprint};
use crate::stream::state::Stream;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

/// A quantity that is counted for each stream.
#[derive(Clone, Copy)]
pub enum Amount {
    /// The bytes of messages in memory streams.
    Memory,
    /// The bytes of messages in file streams.
    File,
    /// The bytes in the logs of memory streams that are not yet applied.
    MemoryProposed,
    /// The bytes in the logs of file streams that are not yet applied.
    FileProposed,
    Messages,
    /// The consumers of the streams that this node serves.
    Consumers,
    /// The messages lost to damage.
    Lost,
    /// The bytes of memory in use, without the cache.
    Held,
    /// The bytes of memory that the next checkpoint writes to disk.
    Unwritten,
    /// The bytes in the read cache.
    Cached,
    /// The file streams that hold the records, jobs, output or schedules of tasks.
    TaskStreams,
    /// The jobs in those streams.
    TaskJobs,
    /// The unfinished tasks whose records this node serves. Their jobs may be on other nodes.
    OpenTasks,
    /// The streams that hold the queues of MQTT sessions.
    SessionStreams,
    /// The streams of dead letters that this node leads, and that will soon refuse failed jobs.
    FullLetterStreams,
    /// The streams that have unanswered writes or requests.
    Busy,
}

/// By kind of storage: the amounts for applied and for proposed bytes.
const STORED: [(Amount, Amount); 2] =
    [(Amount::Memory, Amount::MemoryProposed), (Amount::File, Amount::FileProposed)];

/// The amounts of one stream, or their sums over several streams.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amounts {
    /// Indexed by [`Amount`].
    values: [u64; Amount::Busy as usize + 1],
    /// The stream's replication tier. It has no meaning in a sum.
    tier: Tier,
}

impl Index<Amount> for Amounts {
    type Output = u64;

    fn index(&self, amount: Amount) -> &u64 {
        &self.values[amount as usize]
    }
}

impl Amounts {
    pub fn of(stream: &Stream) -> Amounts {
        let machine = &stream.machine;
        let mut amounts = Amounts { tier: Tier::of(machine.config.num_replicas), ..Amounts::default() };
        let mut set = |amount: Amount, value: u64| amounts.values[amount as usize] = value;
        let [_, unwritten, cached] = machine.messages.chunks.weight;
        let (stored, proposed) = STORED[machine.config.storage as usize];
        let spare = stream.log.spare_bytes;
        let held = 2 * size_of::<Stream>() + machine.held_bytes() + stream.backlog_bytes() + spare;
        set(Amount::Held, held as u64);
        set(Amount::Cached, cached as u64);
        set(Amount::Busy, u64::from(stream.is_busy()));
        if !machine.is_deleted && stream.key.number != METADATA {
            set(stored, machine.messages.bytes);
            set(proposed, stream.log.bytes as u64);
            set(Amount::Messages, machine.messages.count);
            set(Amount::Consumers, if stream.is_serving() { machine.consumers.all.len() as u64 } else { 0 });
            set(Amount::SessionStreams, machine.traits.has_sessions.into());
            let is_full = stream.holds_dead_letters && stream.is_nearly_full_of_dead_letters();
            set(Amount::FullLetterStreams, is_full.into());
            set(Amount::Lost, machine.lost());
            set(Amount::Unwritten, if stream.is_on_disk() { (unwritten + spare) as u64 } else { 0 });
            if stream.is_for_tasks && stream.is_on_disk() {
                set(Amount::TaskStreams, 1);
                set(Amount::OpenTasks, stream.open_tasks() as u64);
                set(
                    Amount::TaskJobs,
                    if machine.config.name.starts_with(QUEUES) { machine.messages.count } else { 0 },
                );
            }
        }
        amounts
    }

    fn replace(&mut self, before: Amounts, after: Amounts) {
        self.values =
            std::array::from_fn(|index| self.values[index] + after.values[index] - before.values[index]);
    }

    /// Memory that the next flushes and checkpoint free.
    pub fn pending(&self) -> usize {
        (self[Amount::Unwritten] + self[Amount::FileProposed]) as usize
    }

    /// Memory that stays in use until clients remove data.
    pub fn retained(&self) -> usize {
        (self[Amount::Held] as usize).saturating_sub(self.pending())
    }

    /// The totals that other shards receive: the stored bytes in memory and in files, and the retained memory
    /// rounded down to 64 KiB.
    fn summary(&self) -> [u64; 3] {
        let [memory, file] = self.stored();
        [memory, file, self.retained() as u64 & !0xffff]
    }

    /// The stored bytes in memory and in files. They include proposed bytes, which can no longer be refused.
    pub fn stored(&self) -> [u64; 2] {
        STORED.map(|(stored, proposed)| self[stored] + self[proposed])
    }
}

/// The usage of one account, or of all accounts, on this node.
#[derive(Debug, Default)]
pub struct NodeUsage {
    /// The sums for this shard.
    pub here: Amounts,
    /// The parts of `here` by tier. The first stays empty, so that unreplicated streams cost nothing more.
    replicated: [Amounts; TIERS],
    /// The last report of each other shard.
    by_shard: BTreeMap<u16, AccountUsage>,
    /// The sum of the other shards' [`Amounts::summary`].
    elsewhere: [u64; 3],
}

impl NodeUsage {
    /// The sums for this shard, by tier.
    pub fn here_by_tier(&self) -> [Amounts; TIERS] {
        let mut tiers = self.replicated;
        tiers[0] = self.here;
        for &part in &self.replicated {
            tiers[0].replace(part, Amounts::default());
        }
        tiers
    }

    /// The stored bytes on all shards of this node, by tier.
    pub fn stored_by_tier(&self) -> StoredByTier {
        let mut sums = self.here_by_tier().map(|tier| tier.stored());
        for other in self.by_shard.values() {
            add_to(sums.as_flattened_mut(), other.by_tier.as_flattened());
        }
        sums
    }

    /// The stored bytes on all shards of this node, in memory and in files.
    pub fn stored(&self) -> [u64; 2] {
        [0, 1].map(|kind| self.here.stored()[kind] + self.elsewhere[kind])
    }

    pub fn retained(&self) -> usize {
        self.here.retained() + self.elsewhere[2] as usize
    }
}

pub fn add_to(sums: &mut [u64], more: &[u64]) {
    for (sum, more) in sums.iter_mut().zip(more) {
        *sum = sum.saturating_add(*more);
    }
}

#[derive(Debug, Default)]
pub struct Usage {
    /// The usage of all accounts together.
    pub all: NodeUsage,
    pub accounts: BTreeMap<String, NodeUsage>,
    /// The stored bytes of accounts with limits on the other nodes of the cluster.
    pub on_other_nodes: BTreeMap<String, StoredByTier>,
    /// The accounts whose usage has changed since the last report to the other shards.
    pub unsent: BTreeSet<String>,
    /// The memory that this shard last reported.
    pub reported: Footprint,
    /// The memory that each other shard last reported.
    footprints: BTreeMap<u16, Footprint>,
    /// The sum of `footprints`.
    pub others: Footprint,
    /// By kind of storage: the sum of the accounts' overruns, and the time until which it is used.
    pub overruns: [Cell<(u64, u64)>; 2],
}

impl Usage {
    /// Replaces the amounts of one stream in all sums.
    pub fn replace(&mut self, account: &str, before: Amounts, after: Amounts) {
        self.all.here.replace(before, after);
        let usage = match self.accounts.get_mut(account) {
            Some(usage) => usage,
            None => self.accounts.entry(account.to_owned()).or_default(),
        };
        usage.here.replace(before, after);
        if before.tier.replicas() > 1 {
            usage.replicated[before.tier.index()].replace(before, Amounts::default());
        }
        if after.tier.replicas() > 1 {
            usage.replicated[after.tier.index()].replace(Amounts::default(), after);
        }
        if (before.summary() != after.summary() || before.tier != after.tier)
            && !self.unsent.contains(account)
        {
            self.unsent.insert(account.to_owned());
        }
    }

    /// Returns the changed accounts for the next report, and marks them as sent.
    pub fn take_unsent(&mut self) -> Vec<(String, AccountUsage)> {
        std::mem::take(&mut self.unsent)
            .into_iter()
            .map(|account| {
                let usage = &self.accounts[&account];
                let by_tier = usage.here_by_tier().map(|tier| tier.stored());
                (account, AccountUsage { totals: usage.here.summary(), by_tier })
            })
            .collect()
    }

    pub fn on_footprint(&mut self, shard: u16, now: Footprint) {
        let before = self.footprints.insert(shard, now).unwrap_or_default();
        let sum = self.others;
        self.others = Footprint {
            retained: sum.retained + now.retained - before.retained,
            pending: sum.pending + now.pending - before.pending,
            cached: sum.cached + now.cached - before.cached,
            task_jobs: sum.task_jobs + now.task_jobs - before.task_jobs,
        };
    }

    pub fn on_account_usage(&mut self, shard: u16, account: String, now: AccountUsage) {
        let usage = self.accounts.entry(account).or_default();
        let before = usage.by_shard.insert(shard, now).unwrap_or_default();
        for sums in [&mut usage.elsewhere, &mut self.all.elsewhere] {
            *sums = [0, 1, 2].map(|kind| sums[kind] + now.totals[kind] - before.totals[kind]);
        }
    }

    /// Checks that `bytes` more may be stored under the limits of the server and of the account. `kind` is
    /// the storage kind as an index, and `tier` is `None` if the account's limit covers all tiers.
    pub fn admit(
        &self,
        account: &str,
        tier: Option<Tier>,
        kind: usize,
        bytes: u64,
        server_max: Option<u64>,
        account_max: Option<u64>,
    ) -> Result<()> {
        SERVER_FULL.when(server_max.is_some_and(|limit| self.all.stored()[kind] + bytes > limit))?;
        let Some(limit) = account_max else { return Ok(()) };
        let added = bytes * u64::from(tier.unwrap_or_default().replicas());
        let stored = self.stored_by(account, tier, kind);
        ACCOUNT_FULL.when(stored.is_some_and(|stored| stored.saturating_add(added) > limit))
    }

    /// The bytes of an account on all nodes, in one tier or in all. `None` if this node has not counted any.
    pub fn stored_by(&self, account: &str, tier: Option<Tier>, kind: usize) -> Option<u64> {
        let usage = self.accounts.get(account)?;
        let others = self.on_other_nodes.get(account).copied().unwrap_or_default().map(|tier| tier[kind]);
        Some(match tier {
            Some(tier) => usage.stored_by_tier()[tier.index()][kind].saturating_add(others[tier.index()]),
            None => others.into_iter().fold(usage.stored()[kind], u64::saturating_add),
        })
    }
}
