//! `/subsz`: subscriptions and matching statistics.

use super::connections::{PATTERNS_MAX, each_pattern};
use super::connz::{Subscription, paging};
use super::layout::render;
use super::time;
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, Response, TEXT};
use ringbolt_protocol::subject::{Pattern, Subject};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::monitoring::connections::PatternReport;
use serde::Serialize;

#[derive(Serialize)]
struct Page<'s> {
    server_id: &'s str,
    now: String,
    #[serde(flatten)]
    found: MatchStats,
    total: usize,
    offset: usize,
    limit: usize,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscriptions_list: Vec<Subscription<'s>>,
}

/// Statistics across all accounts.
#[derive(Serialize)]
pub(super) struct MatchStats {
    num_subscriptions: u64,
    num_cache: u64,
    num_inserts: u64,
    num_removes: u64,
    num_matches: u64,
    cache_hit_rate: f64,
    max_fanout: u64,
    avg_fanout: f64,
}

impl MatchStats {
    fn new(state: &AdminState) -> MatchStats {
        let sum = state.sum();
        let (hits, misses) = (sum.get(Counter::RouteCacheHits), sum.get(Counter::RouteCacheMisses));
        let (now, made) = (sum.get(Counter::Subscriptions), sum.get(Counter::SubscriptionsMade));
        let ratio = |part: u64, of: u64| if of > 0 { part as f64 / of as f64 } else { 0.0 };
        let widest = state.counters.iter().map(|own| own.load().get(Counter::RouteReceiversMax));
        MatchStats {
            num_subscriptions: now,
            num_cache: sum.get(Counter::SubjectsCached),
            num_inserts: made,
            num_removes: made.saturating_sub(now),
            num_matches: hits + misses,
            cache_hit_rate: ratio(hits, hits + misses),
            max_fanout: widest.max().unwrap_or_default(),
            avg_fanout: ratio(sum.get(Counter::RouteReceivers), misses),
        }
    }
}

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let wants_list = query.boolean("subs")?;
    let (offset, limit) = paging(query)?;
    let test = query.text("test");
    let subject = match &test {
        Some(text) => Some(Subject::new(text.as_bytes()).map_err(|_| {
            (400, TEXT, format!("invalid test subject, must be valid publish subject: {text}"))
        })?),
        None => None,
    };
    let account = query.text("acc");
    let is_wanted = |report: &PatternReport| {
        let matches = |subject: &Subject<'_>| {
            Pattern::relaxed(report.pattern.as_bytes()).is_ok_and(|pattern| pattern.matches(subject))
        };
        account.as_ref().is_none_or(|account| *account == report.account)
            && subject.as_ref().is_none_or(matches)
    };
    let (mut total, mut listed) = (0, Vec::new());
    if wants_list {
        let limit = limit.min(PATTERNS_MAX);
        for shard in state.shards() {
            each_pattern(state, shard, None, |report| {
                if is_wanted(&report) {
                    total += 1;
                    if total > offset && listed.len() < limit {
                        listed.push(report);
                    }
                }
                true
            })
            .await?;
        }
    }
    Ok(render(&Page {
        server_id: &state.info.server_id,
        now: time::rfc3339(time::now()),
        found: MatchStats::new(state),
        total,
        offset,
        limit,
        subscriptions_list: listed
            .iter()
            .map(|report| Subscription::new(report, Some(&report.account)))
            .collect(),
    }))
}
