//! Queries the shards for their groups, one page at a time, and paces the surveys.

use super::leaders::{figures, led_elsewhere};
use super::survey::{Census, Survey};
use crate::io::admin::shard_queries::query_shard;
use crate::io::admin::state::{AdminState, Response, TEXT};
use crate::io::channels::commands::ShardQuery;
use ringbolt_streams::task_protocol::STREAM;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The pause between surveys that no request waits for.
const INTERVAL: Duration = Duration::from_secs(1);
/// A pause also lasts this many times as long as the survey before it, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(50);

/// Runs as long as the admin thread. Queries would pile up for a shard that is not responsive.
pub async fn keep_surveying(state: &AdminState, is_responsive: impl Fn() -> bool) {
    let monitor = &state.queues;
    loop {
        if !state.ready.load(Ordering::Relaxed) || !is_responsive() {
            monitor.forget();
            sleep(POLL).await;
            continue;
        }
        monitor.is_wanted.store(false, Ordering::Relaxed);
        let started = Instant::now();
        match take_census(state).await {
            Some(census) => monitor.record(census, started),
            None => monitor.forget(),
        }
        let ended = Instant::now();
        sleep((PAUSE_FACTOR * (ended - started)).min(PAUSE_MAX)).await;
        while ended.elapsed() < INTERVAL && !monitor.is_wanted.load(Ordering::Relaxed) {
            sleep(POLL).await;
        }
    }
}

/// Asks for the figures of each account's tasks, until the server drains.
pub async fn keep_watching_tasks(state: &AdminState, is_responsive: impl Fn() -> bool) {
    while state.info.streams.is_some() && !state.draining.load(Ordering::Relaxed) {
        if !state.ready.load(Ordering::Relaxed) || !is_responsive() || state.metadata_problem().is_some() {
            sleep(POLL).await;
            continue;
        }
        let started = Instant::now();
        let accounts = state.settings().account_names();
        let streams = Vec::from_iter(accounts.iter().map(|account| (account.as_str(), STREAM)));
        let round = figures(state, &streams).await;
        state.queues.watch().record(accounts.into_iter().zip(round), Instant::now());
        sleep((PAUSE_FACTOR * started.elapsed()).clamp(INTERVAL, PAUSE_MAX)).await;
    }
}

/// Surveys what other nodes lead, but only while somebody asks for hints.
pub async fn keep_surveying_others(state: &AdminState, is_responsive: impl Fn() -> bool) {
    let monitor = &state.queues;
    while state.is_clustered() && !state.draining.load(Ordering::Relaxed) {
        if !monitor.are_others_wanted.swap(false, Ordering::Relaxed) {
            sleep(POLL).await;
            continue;
        }
        let started = Instant::now();
        let own = monitor.latest().filter(|_| is_responsive());
        if let Some(own) = own {
            let _absent_from_hints = led_elsewhere(state, &own).await;
        }
        monitor.rounds_of_others.fetch_add(1, Ordering::Relaxed);
        sleep((PAUSE_FACTOR * started.elapsed()).clamp(INTERVAL, PAUSE_MAX)).await;
    }
}

/// Call this before showing hints. A view that keeps asking gets the previous survey at once, and only its
/// first request waits for one.
pub async fn ask_about_others(state: &AdminState) {
    let (monitor, asked) = (&state.queues, Instant::now());
    if !state.is_clustered() || state.metadata_problem().is_some() {
        return;
    }
    let before = monitor.hints_asked_at.lock().unwrap_or_else(PoisonError::into_inner).replace(asked);
    let rounds = monitor.rounds_of_others.load(Ordering::Relaxed);
    monitor.are_others_wanted.store(true, Ordering::Relaxed);
    while before.is_none_or(|before| asked - before > 2 * INTERVAL)
        && asked.elapsed() < INTERVAL
        && monitor.rounds_of_others.load(Ordering::Relaxed) == rounds
    {
        sleep(POLL / 5).await;
    }
}

/// Returns `None` if a shard does not reply.
async fn take_census(state: &AdminState) -> Option<Census> {
    let mut census = Census::default();
    for shard in state.shards() {
        let mut next = Some(Default::default());
        while let Some(from) = next {
            let reports;
            (reports, next) = query_shard(state, shard, |answer| ShardQuery::Queues { from, answer }).await?;
            let settings = state.settings();
            for report in reports {
                census.add(report, |number| settings.account(number).unwrap_or_default().to_owned());
            }
        }
        let mut next = Some(Default::default());
        while let Some(from) = next {
            let reports;
            (reports, next) = query_shard(state, shard, |answer| ShardQuery::Led { from, answer }).await?;
            census.tasks.extend(reports.tasks);
            census.mqtt_queues.extend(reports.mqtt_queues);
            census.streams.extend(reports.streams);
            census.consumers.extend(reports.consumers);
        }
    }
    census.stored_bytes_max = state.info.streams.as_ref().map_or([None; 2], |own| own.rules.stored_bytes_max);
    Some(census)
}

/// A survey that began after this call or, if that takes too long, the latest one.
pub async fn fresh_survey(state: &AdminState) -> Result<Arc<Survey>, Response> {
    let (monitor, asked) = (&state.queues, Instant::now());
    monitor.is_wanted.store(true, Ordering::Relaxed);
    while asked.elapsed() < INTERVAL && monitor.latest().is_none_or(|survey| survey.started < asked) {
        sleep(POLL / 5).await;
    }
    let problem = "queues cannot be listed until all shards have reported them: try again\n";
    monitor.latest().ok_or_else(|| (503, TEXT, problem.to_owned()))
}
