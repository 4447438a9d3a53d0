//! What the shards say of connections: each is asked a few at a time, so that none is held up for long.

use super::super::ask::{ask, silent};
use super::super::state::{AdminState, Answer};
use super::time;
use crate::io::shard_loop::Inquiry;
use ringbolt_shard::monitoring::connections::{ConnectionReport, PatternReport};
use ringbolt_shard::{ConnectionId, PublisherId, ShardId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Connections that a shard reports in one turn, and places among its subscriptions that it looks at.
const REPORTS_AT_ONCE: usize = 256;
const PLACES_AT_ONCE: usize = 2048;
/// Subscriptions that a page shows, and letters of their subjects: it is made in memory.
pub(super) const PATTERNS_MAX: usize = 1 << 16;
const LETTERS_MAX: usize = 16 << 20;

pub(super) type Patterns = BTreeMap<PublisherId, Vec<PatternReport>>;

/// All clients there are.
pub async fn open(state: &AdminState) -> Result<Vec<ConnectionReport>, Answer> {
    let mut reports = Vec::new();
    for shard in state.shards() {
        let mut from = Some(0);
        while let Some(from_slot) = from {
            let inquiry = |answer| Inquiry::Connections { from_slot, most: REPORTS_AT_ONCE, answer };
            let (more, next) = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
            reports.extend(more);
            from = next;
        }
    }
    Ok(reports)
}

/// Those that were closed last, up to now: more may close than there is time to ask for.
pub(super) async fn closed(state: &AdminState) -> Result<Vec<ConnectionReport>, Answer> {
    let (mut reports, now) = (Vec::new(), time::now());
    for shard in state.shards() {
        let mut from = Some(0);
        while let Some(number) = from {
            let inquiry = |answer| Inquiry::Closed { from: number, most: REPORTS_AT_ONCE, answer };
            let (more, next) = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
            let is_past = |report: &ConnectionReport| {
                report.ended.as_ref().is_some_and(|ended| ended.unix_nanos <= now)
            };
            from = next.filter(|_| more.last().is_some_and(is_past));
            reports.extend(more);
        }
    }
    Ok(reports)
}

/// What these are subscribed to.
pub(super) async fn patterns_of(state: &AdminState, listed: &[ConnectionReport]) -> Result<Patterns, Answer> {
    let (mut patterns, mut room, mut letters) = (Patterns::new(), PATTERNS_MAX, LETTERS_MAX);
    for shard in state.shards() {
        let own = listed.iter().filter(|report| report.ended.is_none() && report.at.shard == shard);
        let mut own: Vec<ConnectionId> = own.map(|report| report.at.connection).collect();
        own.sort_unstable();
        if !own.is_empty() && room > 0 && letters > 0 {
            each_pattern(state, shard, Some(own.into()), |pattern| {
                let at = PublisherId { shard, connection: pattern.connection };
                (room, letters) = (room - 1, letters.saturating_sub(pattern.pattern.len()));
                patterns.entry(at).or_default().push(pattern);
                room > 0 && letters > 0
            })
            .await?;
        }
    }
    Ok(patterns)
}

/// Subscriptions of a shard, or of connections of it that stand in order, one by one, as long as `take` says
/// that it wants more.
pub(super) async fn each_pattern(
    state: &AdminState,
    shard: ShardId,
    of: Option<Arc<[ConnectionId]>>,
    mut take: impl FnMut(PatternReport) -> bool,
) -> Result<(), Answer> {
    let mut next = Some(0);
    while let Some(from) = next {
        let of = of.clone();
        let inquiry = |answer| Inquiry::Patterns { of, from, most: PLACES_AT_ONCE, answer };
        let (more, place) = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
        if !more.into_iter().all(&mut take) {
            break;
        }
        next = place;
    }
    Ok(())
}
