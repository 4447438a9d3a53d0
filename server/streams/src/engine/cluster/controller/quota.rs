//! Checks on the metadata leader that an account can store a stream with another number of replicas.

use super::state::{Controller, ExpectedUsage};
use crate::base::error::{Error, Result};
use crate::base::time::SECOND;
use crate::base::{codes, json};
use crate::config::stream::{Storage, StreamConfig};
use crate::context::tiers::{Tier, TierLimits};
use crate::context::turn::Turn;
use serde::Deserialize;

/// New replicas are assumed to appear in the nodes' usage after this delay plus a copy at the rate below.
const REPORT_NANOS: u64 = 5 * SECOND;
const COPIED_BYTES_PER_SECOND: u64 = 10 << 20;

/// The field that a stream's leader adds to the configuration when it has checked an update.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Size {
    stored_bytes: u64,
}

impl Controller<'_> {
    /// The account's stored bytes on all nodes, in one tier or in all. `kind` is the storage kind as an
    /// index.
    fn reported_bytes(&self, account: &str, tier: Option<Tier>, kind: usize) -> u64 {
        let here = self.usage.accounts.get(account).map(|usage| usage.stored_by_tier());
        let nodes = here.iter().chain(self.usage.on_other_nodes.get(account));
        let all = nodes.flat_map(|tiers| tiers.iter().enumerate());
        let counted = all.filter(|(index, _)| tier.is_none_or(|tier| tier.index() == *index));
        counted.map(|(_, stored)| stored[kind]).fold(0, u64::saturating_add)
    }

    /// Refuses an update whose replicas exceed the account's limit, and otherwise counts them in advance.
    /// `checked` is the text that the stream's leader has sent.
    pub(super) fn reserve_replicas(
        &mut self,
        account: &str,
        old: &StreamConfig,
        new: &StreamConfig,
        checked: &str,
        turn: &mut Turn<'_>,
    ) -> Result<()> {
        let before = Tier::of(old.num_replicas);
        let after = Tier::of(new.num_replicas);
        if before == after {
            return Ok(());
        }
        let Size { stored_bytes } = json::parse(checked.as_bytes(), false)?;
        let applicable = TierLimits::of(account, after, turn)?;
        let tier = applicable.tier;
        let kind = new.storage as usize;
        let now = turn.clock.now;
        // If the limits are per tier, all replicas of the stream are new to the tier that it moves to.
        let counted_replicas = if tier.is_some() { 0 } else { before.replicas() };
        let added = stored_bytes.saturating_mul(after.replicas().saturating_sub(counted_replicas).into());
        let Some(limit) = applicable.bytes_max(kind).filter(|_| added > 0) else { return Ok(()) };

        let counted_bytes = stored_bytes.saturating_mul(counted_replicas.into());
        let reported = self.reported_bytes(account, tier, kind).max(counted_bytes);
        let key = (account.to_owned(), tier.map(Tier::index), kind);
        let expected = &mut self.state.expected_usage;
        turn.budget.charge(expected.len());
        expected.retain(|_, usage| usage.until > now);
        let earlier = expected.get(&key).copied().unwrap_or_default();
        let bytes = reported.max(earlier.bytes).saturating_add(added);
        if bytes > limit {
            return Err(turn.report_refusal(account, &new.name, over_limit(new, bytes, limit)));
        }
        let copying = (added / COPIED_BYTES_PER_SECOND).saturating_mul(SECOND);
        let until = earlier.until.max(now + REPORT_NANOS).saturating_add(copying);
        expected.insert(key, ExpectedUsage { bytes, until });
        Ok(())
    }
}

fn over_limit(config: &StreamConfig, bytes: u64, limit: u64) -> Error {
    let (code, resource) = if config.storage == Storage::Memory {
        (codes::MEMORY_LIMIT, "memory")
    } else {
        (codes::STORAGE_LIMIT, "storage")
    };
    let description = format!(
        "insufficient {resource} resources available: with num_replicas {} the account would use {bytes} \
         of {limit} bytes on all replicas: remove messages or raise its limit",
        config.num_replicas
    );
    Error::new(code, description)
}
