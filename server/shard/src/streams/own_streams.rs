//! Fits the streams that the server creates into the limits of their account.

use super::host::ShardHost;
use crate::base::ids::AccountId;
use ringbolt_streams::{AccountLimits, Host, Streams};

/// The size of a stream that must have one, in an account with unlimited storage.
const REQUIRED_BYTES_MAX: i64 = 1 << 30;

impl ShardHost<'_, '_> {
    /// The replicas that a stream has, or else the default for its account.
    pub fn replicas_for(&self, account: AccountId, stream: &str, streams: &Streams) -> u8 {
        let own = self.bus.accounts.access().account(account.0);
        own.map_or(1, |own| streams.replicas_for(&own.name, stream, self))
    }

    /// The limits that apply to a stream with so many replicas.
    pub fn stream_limits(&self, account: AccountId, replicas: u8) -> Option<AccountLimits> {
        let own = self.bus.accounts.access().account(account.0)?;
        self.tiers(&own.name).and_then(|all| all.get(&replicas).copied()).or(own.streams)
    }

    /// A stream's `max_bytes`: a fraction of the account's storage if it requires a value, and otherwise -1.
    pub fn required_bytes(&self, account: AccountId, replicas: u8, divisor: i64) -> i64 {
        let is_required =
            self.stream_limits(account, replicas).is_some_and(|limits| limits.max_bytes_required);
        if is_required { self.share_of_storage(account, replicas, divisor) } else { -1 }
    }

    /// A fraction of the account's storage or of the server's, whichever is less.
    pub fn share_of_store(&self, account: AccountId, replicas: u8, divisor: i64, streams: &Streams) -> i64 {
        let of_server = streams.file_bytes_max().unwrap_or(u64::MAX).div_ceil(divisor as u64);
        self.share_of_storage(account, replicas, divisor).min(of_server as i64)
    }

    /// A fraction of the account's storage, within the limits for one stream.
    fn share_of_storage(&self, account: AccountId, replicas: u8, divisor: i64) -> i64 {
        let limits = self.stream_limits(account, replicas).unwrap_or(AccountLimits::NONE);
        let share = limits.max_storage / divisor / i64::from(replicas);
        let bounds = [limits.storage_max_stream_bytes, share];
        bounds.into_iter().filter(|&bytes| bytes > 0).fold(REQUIRED_BYTES_MAX, i64::min)
    }
}
