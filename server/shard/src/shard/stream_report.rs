//! Reports the streams that this shard stores, and the accounts that may have streams, for monitoring.

use super::Shard;
use crate::auth::Delegation;
use crate::base::ids::Nanos;
use ringbolt_streams::{ReplicaCursor, ReplicaPage, ReplicaQuery};

/// An account that has JetStream.
#[derive(Clone, Debug)]
pub struct StreamAccountReport {
    pub name: String,
    /// The limits for memory and for storage: -1 for no limit, and 0 if each tier has its own.
    pub bytes_max: [i64; 2],
    /// The API calls that this shard has answered, and those of them that have failed.
    pub api_calls: [u64; 2],
}

impl Shard {
    /// A page of the streams and replicas that this shard stores.
    #[doc(hidden)]
    pub fn report_replicas(&self, query: &ReplicaQuery, from: &ReplicaCursor, now: Nanos) -> ReplicaPage {
        let Some(bridge) = &self.state.streams else { return ReplicaPage::default() };
        bridge.streams.replica_reports(query, from, self.stream_clock(now))
    }

    /// Those of the named accounts that have JetStream. The caller bounds the number of names.
    #[doc(hidden)]
    pub fn report_stream_accounts(&self, names: Vec<String>) -> Vec<StreamAccountReport> {
        names.into_iter().filter_map(|name| self.report_stream_account(name)).collect()
    }

    fn report_stream_account(&self, name: String) -> Option<StreamAccountReport> {
        let bridge = self.state.streams.as_ref()?;
        let access = self.state.bus.accounts.access();
        let account = access.account(bridge.account_id(&name)?.0)?;
        let limits = account.streams?;
        let has_tiers = access.delegation == Delegation::Operator && account.policy.stream_tiers.is_some();
        let bytes_max = if has_tiers { [0, 0] } else { [limits.max_memory, limits.max_storage] };
        Some(StreamAccountReport { bytes_max, api_calls: bridge.streams.api_calls(&name), name })
    }
}
