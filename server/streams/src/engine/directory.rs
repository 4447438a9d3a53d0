//! Each shard's list of all streams, by account and name.
//!
//! The list is not stored. It is rebuilt from the volumes or from the cluster's metadata.

use crate::api::subjects::{RequestKind, Target};
use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::task_protocol::{OUTPUT_STREAM, SCHEDULE_STREAM, STREAM};
use crate::base::time::SECOND;
use crate::config::stream::StreamConfig;
use crate::context::turn::Turn;
use crate::shard_message::Listing;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

/// A restore's claim on a name ends after this long, because its command may have been killed.
pub(super) const CLAIM_NANOS: u64 = 60 * SECOND;

#[derive(Debug, Default)]
pub struct Directory {
    accounts: BTreeMap<String, BTreeMap<String, Listing>>,
    /// The account, origin and name of each mirror that answers direct gets for its origin.
    direct_mirrors: BTreeSet<[String; 3]>,
    /// The account, origin and name of every mirror.
    mirrors: BTreeSet<[String; 3]>,
    /// The account and name of each stream of tasks that a restore has deleted and not yet created again,
    /// with the monotonic time until which it is expected back.
    vacated: BTreeMap<[String; 2], u64>,
    /// The streams on each volume, and how many of them hold task records.
    stream_counts: BTreeMap<u16, [u64; 2]>,
    /// The sum of `max_bytes`, in memory and in files.
    reserved: [u128; 2],
    /// The estimated memory of all listings.
    pub bytes: usize,
}

impl Directory {
    pub fn get(&self, account: &str, name: &str) -> Option<&Listing> {
        self.accounts.get(account)?.get(name)
    }

    /// The stream that serves a request. A mirror serves direct gets if its origin is absent or does not
    /// allow them.
    pub fn serving(&self, account: &str, target: Target<'_>) -> Option<&Listing> {
        let named = self.get(account, target.stream);
        if named.is_none() && target.is_task_viewer() {
            return self.get(account, STREAM);
        }
        if !matches!(target.kind, RequestKind::Direct) || named.is_some_and(|listing| listing.allows_direct) {
            return named;
        }
        let next = self.direct_mirrors.range([account, target.stream, ""].map(str::to_owned)..).next();
        next.filter(|key| key[..2] == [account, target.stream])
            .map_or(named, |key| self.get(account, &key[2]))
    }

    /// The other streams of the account that mirror a stream of this name.
    pub fn mirrors_of(&self, account: &str, name: &str) -> Vec<String> {
        let following = self.mirrors.range([account, name, ""].map(str::to_owned)..);
        let mirrors = following.take_while(|key| key[..2] == [account, name]).map(|key| &key[2]);
        mirrors.filter(|&mirror| mirror != name).cloned().collect()
    }

    /// Refuses a source that itself copies all messages of an earlier source, as nats-server does.
    pub fn check_origins(&self, account: &str, config: &StreamConfig, turn: &mut Turn<'_>) -> Result<()> {
        let known = self.get(account, &config.name);
        let mut copied = BTreeSet::new();
        // A stream that has such sources already must remain open to updates.
        let is_old =
            |name| known.is_some_and(|listing| listing.origins.iter().any(|(origin, _)| origin == name));
        for source in config.local_origins() {
            for (further, taken) in
                self.get(account, &source.name).into_iter().flat_map(|listing| &listing.origins)
            {
                turn.budget.charge(1);
                let repeats = taken == ">" && copied.contains(further) && !config.is_restoring();
                let is_new = || !is_old(&**further) || !is_old(&source.name);
                refuse! { repeats && is_new() => codes::STREAM_INVALID, "detected cycle"; }
            }
            copied.insert(&source.name);
        }
        Ok(())
    }

    /// The streams of an account, in order of name.
    pub fn of(&self, account: &str) -> impl Iterator<Item = &Listing> + Clone + use<'_> {
        self.accounts.get(account).into_iter().flat_map(BTreeMap::values)
    }

    /// The streams of all accounts that follow this one, in order of account and name.
    pub fn after(&self, account: &str, name: &str) -> impl Iterator<Item = &Listing> {
        self.accounts.range::<str, _>((Included(account), Unbounded)).flat_map(
            move |(other_account, streams)| {
                let start = if other_account == account { Excluded(name) } else { Unbounded };
                streams.range::<str, _>((start, Unbounded)).map(|(_, listing)| listing)
            },
        )
    }

    pub fn account_after(&self, account: &str) -> Option<(&str, usize)> {
        let (name, streams) = self.accounts.range::<str, _>((Excluded(account), Unbounded)).next()?;
        Some((name, streams.len()))
    }

    /// The streams whose account is missing or has no JetStream.
    pub fn orphans(&self, turn: &mut Turn<'_>) -> Vec<&Listing> {
        let missing = self.accounts.iter().filter(|(account, _)| turn.host.allowance(account).is_none());
        let orphans: Vec<_> = missing.flat_map(|(_, streams)| streams.values()).collect();
        turn.budget.charge(self.accounts.len() + orphans.len());
        orphans
    }

    /// Adds the work to expect of each shard's streams to `weights`, which has a place for every shard. All
    /// tasks of an account pass through its task records, so these count as many streams as there are shards.
    pub fn add_weights(&self, weights: &mut [u64]) {
        let shards = weights.len();
        for (&volume, [streams, of_tasks]) in &self.stream_counts {
            weights[usize::from(volume) % shards] += streams + of_tasks * (shards as u64 - 1);
        }
    }

    /// The sum of all streams' `max_bytes` for one kind of storage.
    pub fn reserved_bytes(&self, kind: usize) -> u128 {
        self.reserved[kind]
    }

    /// Call this with the last listing of a deleted stream.
    pub fn on_deleted(&mut self, listing: &Listing, now: u64) {
        if listing.is_replaced && [STREAM, OUTPUT_STREAM, SCHEDULE_STREAM].contains(&&*listing.name) {
            self.vacated.retain(|_, until| now < *until);
            self.vacated.insert([listing.account.clone(), listing.name.clone()], now + CLAIM_NANOS);
        }
    }

    /// Whether a stream of tasks is missing only because a restore replaces it.
    pub fn is_vacated(&self, account: &str, name: &str, now: u64) -> bool {
        !self.vacated.is_empty()
            && self.vacated.get(&[account, name].map(str::to_owned)).is_some_and(|&until| now < until)
    }

    pub fn insert(&mut self, listing: Listing) {
        self.vacated.remove(&[listing.account.clone(), listing.name.clone()]);
        let [streams, of_tasks] = self.stream_counts.entry(listing.id.volume).or_default();
        *streams += 1;
        *of_tasks += u64::from(listing.holds_tasks);
        self.reserved[listing.storage as usize] += u128::from(listing.reserved);
        self.bytes += listing.bytes();
        if let Some(key) = mirror_key(&listing, listing.stands_in_for.as_ref()) {
            self.direct_mirrors.insert(key);
        }
        if let Some(key) = mirror_key(&listing, listing.mirror_of.as_ref()) {
            self.mirrors.insert(key);
        }
        self.accounts.entry(listing.account.clone()).or_default().insert(listing.name.clone(), listing);
    }

    pub fn remove(&mut self, account: &str, name: &str) -> Option<Listing> {
        let listing = self.accounts.get_mut(account)?.remove(name)?;
        let [streams, of_tasks] = self.stream_counts.entry(listing.id.volume).or_default();
        *streams -= 1;
        *of_tasks -= u64::from(listing.holds_tasks);
        self.reserved[listing.storage as usize] -= u128::from(listing.reserved);
        self.bytes -= listing.bytes();
        if let Some(key) = mirror_key(&listing, listing.stands_in_for.as_ref()) {
            self.direct_mirrors.remove(&key);
        }
        if let Some(key) = mirror_key(&listing, listing.mirror_of.as_ref()) {
            self.mirrors.remove(&key);
        }
        Some(listing)
    }
}

fn mirror_key(listing: &Listing, origin: Option<&String>) -> Option<[String; 3]> {
    Some([&listing.account, origin?, &listing.name].map(String::clone))
}
