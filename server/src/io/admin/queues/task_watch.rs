//! Follows whether the cluster has tasks, and how many have failed lately. The summary shows both, and cannot
//! ask for them, because it must answer while a shard is stuck.

use ringbolt_streams::StreamFigures;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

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
    pub(super) fn record(
        &mut self,
        round: impl Iterator<Item = (String, Option<StreamFigures>)>,
        now: Instant,
    ) {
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
