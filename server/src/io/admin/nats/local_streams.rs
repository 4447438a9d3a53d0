//! Collects this server's own streams, replicas and JetStream accounts from its shards. No other node takes
//! part, so this also works without a majority.

use crate::io::admin::shard_queries::{query_shard, unresponsive};
use crate::io::admin::state::{AdminState, Response, TEXT};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::internal::StreamAccountReport;
use ringbolt_streams::{ReplicaCursor, ReplicaQuery, ReplicaReport};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A shard looks up this many accounts in one turn.
const ACCOUNTS_AT_ONCE: usize = 1024;

/// Sums over the streams and replicas on this server.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    /// The bytes in memory streams and in file streams.
    pub stored: [u64; 2],
    /// The `max_bytes` of memory streams and of file streams.
    pub reserved: [u64; 2],
    pub messages: u64,
    pub streams: u64,
    pub consumers: u64,
    pub streams_led: u64,
    pub consumers_led: u64,
    pub replicated_streams: u64,
    /// All API calls, and the failed ones.
    pub api_calls: [u64; 2],
}

impl Totals {
    fn add_replica(&mut self, replica: &ReplicaReport) {
        let kind = usize::from(!replica.is_in_memory);
        self.stored[kind] += replica.bytes;
        self.reserved[kind] = self.reserved[kind].saturating_add(replica.reserved_bytes);
        self.messages += replica.messages;
        self.streams += 1;
        self.consumers += replica.consumer_count;
        self.replicated_streams += u64::from(replica.is_replicated);
        if replica.is_leader {
            self.streams_led += 1;
            self.consumers_led += replica.consumer_count;
        }
    }

    fn add_api_calls(&mut self, [calls, errors]: [u64; 2]) {
        self.api_calls[0] += calls;
        self.api_calls[1] += errors;
    }
}

#[derive(Default)]
pub(super) struct Account {
    /// See [`StreamAccountReport::bytes_max`].
    pub bytes_max: [i64; 2],
    pub totals: Totals,
    /// The streams that the query describes.
    pub described: Vec<ReplicaReport>,
}

#[derive(Default)]
pub(super) struct LocalStreams {
    /// The accounts that have JetStream, by id.
    pub accounts: BTreeMap<String, Account>,
    pub totals: Totals,
}

impl LocalStreams {
    /// The accounts with their API calls, and no streams yet.
    pub(super) async fn of_accounts(state: &AdminState) -> Result<LocalStreams, Response> {
        let mut local = LocalStreams::default();
        let names = state.settings().account_names();
        for shard in state.shards() {
            for report in accounts_of(state, shard, &names).await? {
                let account = local.accounts.entry(report.name).or_default();
                account.bytes_max = report.bytes_max;
                account.totals.add_api_calls(report.api_calls);
                local.totals.add_api_calls(report.api_calls);
            }
        }
        Ok(local)
    }

    /// Adds the streams of the accounts.
    pub(super) async fn add_streams(
        &mut self,
        state: &AdminState,
        query: ReplicaQuery,
    ) -> Result<(), Response> {
        if self.accounts.is_empty() {
            return Ok(());
        }
        let query = Arc::new(query);
        for shard in state.shards() {
            for replica in replicas_of(state, shard, &query).await? {
                let Some(account) = self.accounts.get_mut(&replica.account) else { continue };
                account.totals.add_replica(&replica);
                self.totals.add_replica(&replica);
                if replica.detail.is_some() {
                    account.described.push(replica);
                }
            }
        }
        Ok(())
    }
}

pub(super) async fn has_jetstream(state: &AdminState, account: &str) -> Result<bool, Response> {
    Ok(!accounts_of(state, 0, &[account.to_owned()]).await?.is_empty())
}

pub(super) fn system_account(state: &AdminState) -> Option<String> {
    let system = state.system_account()?;
    state.settings().account(system.0).map(str::to_owned)
}

async fn accounts_of(
    state: &AdminState,
    shard: u16,
    names: &[String],
) -> Result<Vec<StreamAccountReport>, Response> {
    let mut reports = Vec::new();
    if state.info.streams.is_none() {
        return Ok(reports);
    }
    if !state.ready.load(Ordering::Relaxed) {
        return Err((503, TEXT, "streams are being recovered\n".to_owned()));
    }
    for names in names.chunks(ACCOUNTS_AT_ONCE) {
        let query = |answer| ShardQuery::StreamAccounts { names: names.to_vec(), answer };
        reports.extend(query_shard(state, shard, query).await.ok_or_else(|| unresponsive(shard))?);
    }
    let system = system_account(state);
    reports.retain(|report| Some(&report.name) != system.as_ref());
    Ok(reports)
}

async fn replicas_of(
    state: &AdminState,
    shard: u16,
    query: &Arc<ReplicaQuery>,
) -> Result<Vec<ReplicaReport>, Response> {
    let mut replicas: Vec<ReplicaReport> = Vec::new();
    let mut next = Some(ReplicaCursor::default());
    while let Some(from) = next {
        let request = |answer| ShardQuery::Replicas { query: Arc::clone(query), from, answer };
        let page = query_shard(state, shard, request).await.ok_or_else(|| unresponsive(shard))?;
        if let Some(last) = replicas.last_mut() {
            last.consumers.extend(page.continued);
        }
        replicas.extend(page.replicas);
        next = page.next;
    }
    Ok(replicas)
}
