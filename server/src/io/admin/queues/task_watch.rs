//! Follows whether the cluster has tasks, and how many have failed lately. The summary shows both, and cannot
//! ask for them, because it must answer while a shard is stuck.

use super::leaders::figures;
use crate::io::admin::state::AdminState;
use ringbolt_streams::StreamFigures;
use ringbolt_streams::task_protocol::STREAM;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);
/// Each account costs a request, so a pause lasts this many times as long as the round before it.
const PAUSE_FACTOR: u32 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(15);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

#[derive(Debug, Default)]
pub struct TaskWatch {
    /// The last figures of each account.
    accounts: BTreeMap<String, StreamFigures>,
    /// The failures of the last hour, oldest first.
    failures: VecDeque<(Instant, u64)>,
}

impl TaskWatch {
    /// An account without figures keeps its last ones.
    fn record(&mut self, round: impl Iterator<Item = (String, Option<StreamFigures>)>, now: Instant) {
        let mut earlier = std::mem::take(&mut self.accounts);
        let mut count = 0;
        for (account, figures) in round {
            let before = earlier.remove(&account);
            // The failures in an account's first figures may be of any age.
            if let (Some(before), Some(figures)) = (&before, &figures) {
                count += new_failures(before, figures);
            }
            self.accounts.extend(figures.or(before).map(|figures| (account, figures)));
        }
        self.failures.retain(|(time, _)| now - *time < HOUR);
        self.failures.extend((count > 0).then_some((now, count)));
    }

    pub fn has_tasks(&self) -> bool {
        self.accounts.values().any(|figures| figures.messages > 0)
    }

    pub fn failed_in_minute(&self, now: Instant) -> u64 {
        self.failed_within(MINUTE, now)
    }

    pub fn failed_in_hour(&self, now: Instant) -> u64 {
        self.failed_within(HOUR, now)
    }

    fn failed_within(&self, span: Duration, now: Instant) -> u64 {
        self.failures.iter().filter(|(time, _)| now - *time < span).map(|(_, count)| count).sum()
    }
}

/// A count that has fallen is that of a new leader, which has started from 0.
fn new_failures(before: &StreamFigures, now: &StreamFigures) -> u64 {
    let increase = |(capability, &count): (&String, &u64)| {
        count.checked_sub(*before.failed_tasks.get(capability).unwrap_or(&0)).unwrap_or(count)
    };
    now.failed_tasks.iter().map(increase).sum()
}

/// Runs as long as the admin thread.
pub async fn keep_watching_tasks(state: &AdminState, is_responsive: impl Fn() -> bool) {
    const START_POLL: Duration = Duration::from_millis(50);
    while state.info.streams.is_some() && !state.draining.load(Ordering::Relaxed) {
        if !state.ready.load(Ordering::Relaxed) || !is_responsive() || state.metadata_problem().is_some() {
            sleep(START_POLL).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_counted_once_across_gaps_and_leaders_and_are_forgotten_after_an_hour() {
        let (mut watch, start) = (TaskWatch::default(), Instant::now());
        for (count, expected) in [(Some(900), 0), (Some(903), 3), (None, 3), (Some(904), 4), (Some(2), 6)] {
            let figures = count.map(|count| StreamFigures {
                failed_tasks: [("ocr".to_owned(), count)].into(),
                ..StreamFigures::default()
            });
            watch.record([("A".to_owned(), figures)].into_iter(), start);
            assert_eq!(watch.failed_in_minute(start), expected);
        }
        assert_eq!((watch.failed_in_minute(start + MINUTE), watch.failed_in_hour(start + MINUTE)), (0, 6));
        assert_eq!(watch.failed_in_hour(start + HOUR), 0);
    }
}
