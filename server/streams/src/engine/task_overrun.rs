//! How far accepted tasks may exceed a storage limit, which is their *overrun*.
//!
//! Tasks must be able to end in a full store, because that frees their inputs. The overrun has a bound, and
//! the server's limit does not count that of an account, or other accounts would be refused for it.

use super::state::Engine;
use super::usage::NodeUsage;
use crate::base::task_protocol::STREAM;
use crate::base::time::MILLISECOND;
use crate::context::host::StreamId;
use crate::context::tiers::{TIERS, Tier, TierLimits};
use crate::context::turn::Turn;

/// The overrun is this fraction of the limit, or one message if that is more.
const OVERRUN_DIVISOR: u64 = 4;
/// A full server adds up the overruns of all accounts at this interval, and not for each refused message.
const RECOUNT_NANOS: u64 = 100 * MILLISECOND;

impl Engine {
    /// The size that a stream of task records may reach. Only the account's limit counts if it is the lower
    /// one, so that its tasks do not fail because another account has filled the server.
    #[inline(never)]
    pub(super) fn task_bytes_max(&self, id: StreamId, turn: &mut Turn<'_>) -> Option<u64> {
        let (stream, amounts) = &self.streams[&id];
        let kind = stream.machine.config.storage as usize;
        let tier = Tier::of(stream.machine.config.num_replicas);
        let applicable = TierLimits::of(stream.account(), tier, turn).ok();
        let server_max = self.storage_limit(kind, 0, turn);
        let of_account = applicable.and_then(|own| Some((own.bytes_max(kind)?, own.tier)));
        let replicas = u64::from(tier.replicas());
        let is_within_server =
            |&(limit, _): &(u64, _)| server_max.is_none_or(|most| limit / replicas <= most);
        let (limit, used, replicas) = match of_account.filter(is_within_server) {
            Some((limit, scope)) => (limit, self.usage_of(stream.account(), scope, kind), replicas),
            None => (server_max?, self.usage.all.stored()[kind], 1),
        };
        let overrun = (limit / OVERRUN_DIVISOR).max(replicas * turn.host.payload_bytes_max() as u64);
        let others = used.saturating_sub(replicas * amounts.stored()[kind]);
        Some(limit.saturating_add(overrun).saturating_sub(others) / replicas)
    }

    /// The bytes of an account on all nodes. The reports of other nodes lag, but what this node holds is
    /// about to be on each replica.
    fn usage_of(&self, account: &str, scope: Option<Tier>, kind: usize) -> u64 {
        let here = self.usage.accounts.get(account).map(NodeUsage::stored_by_tier).unwrap_or_default();
        let tiers = all_tiers().filter(|&tier| scope.is_none_or(|own| own == tier));
        let expected = tiers.map(|tier| here[tier.index()][kind] * u64::from(tier.replicas())).sum();
        self.usage.stored_by(account, scope, kind).unwrap_or(0).max(expected)
    }

    /// This node's limit for a kind of storage. It includes the overruns of accounts if `more_bytes` would
    /// not fit without them.
    #[inline]
    pub(super) fn storage_limit(&self, kind: usize, more_bytes: u64, turn: &mut Turn<'_>) -> Option<u64> {
        let limit = turn.common.settings.stored_bytes_max[kind]?;
        let fits = self.usage.all.stored()[kind] + more_bytes <= limit;
        Some(if fits { limit } else { limit + self.overruns(kind, turn) })
    }

    #[cold]
    fn overruns(&self, kind: usize, turn: &mut Turn<'_>) -> u64 {
        let (bytes, valid_until) = self.usage.overruns[kind].get();
        if turn.clock.now < valid_until {
            return bytes;
        }
        turn.budget.charge(4 * self.usage.accounts.len());
        let with_tasks = self.usage.accounts.keys().filter(|name| self.directory.get(name, STREAM).is_some());
        let bytes = with_tasks.map(|account| self.overrun_of(account, kind, turn)).sum();
        self.usage.overruns[kind].set((bytes, turn.clock.now + RECOUNT_NANOS));
        bytes
    }

    /// This node's part of what an account has above its limits. An account whose limit was lowered may have
    /// far more than tasks explain, so at most the limit itself is excused.
    fn overrun_of(&self, account: &str, kind: usize, turn: &mut Turn<'_>) -> u64 {
        let here = self.usage.accounts[account].stored_by_tier();
        let part_in = |tier: Tier| {
            let applicable = TierLimits::of(account, tier, turn).ok()?;
            let limit = applicable.bytes_max(kind)?;
            let used = self.usage_of(account, applicable.tier, kind);
            let excess = u128::from(used.saturating_sub(limit).min(limit));
            Some((excess * u128::from(here[tier.index()][kind])).checked_div(used.into())? as u64)
        };
        all_tiers().filter(|tier| here[tier.index()][kind] > 0).filter_map(part_in).sum()
    }
}

fn all_tiers() -> impl Iterator<Item = Tier> {
    (1..=TIERS as i64).map(Tier::of)
}
