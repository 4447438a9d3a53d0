//! Collects connections and subscriptions from the shards in pages, so that no shard is blocked for long.

use super::time;
use crate::io::admin::shard_queries::{query_shard, unresponsive};
use crate::io::admin::state::{AdminState, Response};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::monitoring::connections::{ConnectionReport, PatternReport};
use ringbolt_shard::{ConnectionId, PublisherId, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The connections reported, and the subscription slots scanned, per query.
const REPORTS_AT_ONCE: usize = 256;
const SLOTS_AT_ONCE: usize = 2048;
/// Limits on the subscriptions in a response, which is built in memory.
pub(super) const PATTERNS_MAX: usize = 1 << 16;
const SUBJECT_BYTES_MAX: usize = 16 << 20;

pub(super) type Patterns = BTreeMap<PublisherId, Vec<PatternReport>>;

/// All open connections.
pub async fn open(state: &AdminState) -> Result<Vec<ConnectionReport>, Response> {
    let mut reports = Vec::new();
    for shard in state.shards() {
        let mut from = Some(0);
        while let Some(from_slot) = from {
            let shard_query = |answer| ShardQuery::Connections { from_slot, max: REPORTS_AT_ONCE, answer };
            let (more, next) =
                query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
            reports.extend(more);
            from = next;
        }
    }
    Ok(reports)
}

/// Recently closed connections. It stops at the current time, because they may close faster than they are
/// fetched.
pub async fn closed(state: &AdminState) -> Result<Vec<ConnectionReport>, Response> {
    let (mut reports, now) = (Vec::new(), time::now());
    for shard in state.shards() {
        let mut from = Some(0);
        while let Some(number) = from {
            let shard_query = |answer| ShardQuery::Closed { from: number, max: REPORTS_AT_ONCE, answer };
            let (more, next) =
                query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
            let is_past = |report: &ConnectionReport| {
                report.ended.as_ref().is_some_and(|ended| ended.unix_nanos <= now)
            };
            from = next.filter(|_| more.last().is_some_and(is_past));
            reports.extend(more);
        }
    }
    Ok(reports)
}

/// The subscriptions of the listed connections.
pub async fn patterns_of(state: &AdminState, listed: &[ConnectionReport]) -> Result<Patterns, Response> {
    let (mut patterns, mut capacity, mut subject_bytes) = (Patterns::new(), PATTERNS_MAX, SUBJECT_BYTES_MAX);
    for shard in state.shards() {
        let own = listed.iter().filter(|report| report.ended.is_none() && report.at.shard == shard);
        let mut own: Vec<ConnectionId> = own.map(|report| report.at.connection).collect();
        own.sort_unstable();
        if !own.is_empty() && capacity > 0 && subject_bytes > 0 {
            each_pattern(state, shard, Some(own.into()), |pattern| {
                let at = PublisherId { shard, connection: pattern.connection };
                (capacity, subject_bytes) =
                    (capacity - 1, subject_bytes.saturating_sub(pattern.pattern.len()));
                patterns.entry(at).or_default().push(pattern);
                capacity > 0 && subject_bytes > 0
            })
            .await?;
        }
    }
    Ok(patterns)
}

/// Passes a shard's subscriptions to `take` until it returns false. `of` filters by connection and must be
/// sorted.
pub(super) async fn each_pattern(
    state: &AdminState,
    shard: ShardId,
    of: Option<Arc<[ConnectionId]>>,
    mut take: impl FnMut(PatternReport) -> bool,
) -> Result<(), Response> {
    let mut next = Some(0);
    while let Some(from) = next {
        let of = of.clone();
        let shard_query = |answer| ShardQuery::Patterns { of, from, max: SLOTS_AT_ONCE, answer };
        let (more, index) =
            query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
        if !more.into_iter().all(&mut take) {
            break;
        }
        next = index;
    }
    Ok(())
}
