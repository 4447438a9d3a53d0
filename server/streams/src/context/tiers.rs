//! Account limits that depend on a stream's number of replicas.

use super::turn::Turn;
use crate::base::error::{Error, NOT_ENABLED, Result};
use crate::base::settings::AccountLimits;
use serde::{Deserialize, Serialize};

/// The number of tiers: one for each possible number of replicas.
pub const TIERS: usize = 5;

/// For each tier, the bytes in memory streams and in file streams.
pub type StoredByTier = [[u64; 2]; TIERS];

/// The class of streams that have the same number of replicas. Holds that number minus one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Tier(u8);

impl Tier {
    pub fn of(replicas: i64) -> Tier {
        Tier(replicas.clamp(1, TIERS as i64) as u8 - 1)
    }

    pub fn index(self) -> usize {
        self.0.into()
    }

    pub fn replicas(self) -> u8 {
        self.0 + 1
    }
}

/// The limits of an account that apply to one stream.
#[derive(Clone, Copy, Debug)]
pub struct TierLimits {
    pub limits: AccountLimits,
    /// `None` if the account has no tiers.
    pub tier: Option<Tier>,
}

impl TierLimits {
    pub fn of(account: &str, tier: Tier, turn: &mut Turn<'_>) -> Result<TierLimits> {
        let overall = turn.host.allowance(account).ok_or(NOT_ENABLED)?;
        match turn.host.tiers(account).map(|tiers| tiers.get(&tier.replicas())) {
            None => Ok(TierLimits { limits: overall, tier: None }),
            Some(Some(&limits)) => Ok(TierLimits { limits, tier: Some(tier) }),
            Some(None) => Err(Error::new(10120, "no JetStream default or applicable tiered limit present")),
        }
    }

    /// Returns the limit on the bytes of all replicas together, or `None` if there is no limit. A tier's
    /// limit is that of one replica. `kind` is 0 for memory streams and 1 for file streams.
    pub fn bytes_max(self, kind: usize) -> Option<u64> {
        let replicas = self.tier.unwrap_or_default().replicas();
        Some(self.limits.stored_bytes_max()[kind]?.saturating_mul(replicas.into()))
    }
}
