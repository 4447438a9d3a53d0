//! Picks a few hundred messages per second for measurement. Any other message costs one subtraction.

use crate::base::ids::HashSeed;
use crate::base::random::Random;
use crate::metrics::subject_counts::{SubjectCounts, SubjectKey};
use std::hash::BuildHasher;

const SAMPLES_PER_TICK: u64 = 32;
/// Beyond this multiple of the expected messages, gaps grow geometrically, which bounds the work per tick.
const BURST_FACTOR: u64 = 4;

/// Each sample has a weight: the number of messages since the previous one.
#[derive(Debug)]
pub struct Sampler {
    /// The messages to skip, and how many of them remain.
    gap: i64,
    left: i64,
    /// Messages in this tick up to the last sample, and a decaying maximum of earlier ticks.
    seen: u64,
    expected: u64,
    /// Varies the gaps, so that they do not follow a pattern in the traffic.
    random: Random,
}

impl Sampler {
    pub fn new(seed: HashSeed) -> Sampler {
        let random = Random::new(seed.digest().hash_one("sampling"));
        Sampler { gap: 0, left: 0, seen: 0, expected: 0, random }
    }

    /// Counts messages. If this returns true, the caller must take a sample.
    #[inline(always)]
    pub fn is_due(&mut self, messages: u64) -> bool {
        self.left -= messages as i64;
        self.left < 0
    }

    /// Returns the sample's weight and starts the next gap.
    pub fn take(&mut self) -> u64 {
        let weight = (self.gap - self.left) as u64;
        self.seen += weight;
        let burst = self.seen.saturating_sub(BURST_FACTOR * self.expected);
        let gap_max = 2 * self.expected / SAMPLES_PER_TICK + burst;
        self.gap = (self.random.number() % gap_max.max(1)) as i64;
        self.left = self.gap;
        weight
    }

    /// Ends the gap, so that rare messages are sampled. Returns the messages since the last sample.
    pub fn tick(&mut self) -> u64 {
        let rest = (self.gap - self.left) as u64;
        self.expected = (self.seen + rest).max(self.expected * 7 / 8);
        (self.gap, self.left, self.seen) = (0, 0, 0);
        rest
    }
}

/// Estimates the published messages and bytes by subject.
#[derive(Debug)]
pub struct SubjectTraffic {
    pub sampler: Sampler,
    pub counts: SubjectCounts,
    /// The last sample and its message size.
    last: Option<(SubjectKey, u64)>,
}

impl SubjectTraffic {
    pub fn new(seed: HashSeed) -> SubjectTraffic {
        SubjectTraffic { sampler: Sampler::new(seed), counts: SubjectCounts::allocated(), last: None }
    }

    pub fn sample(&mut self, key: &SubjectKey, message_bytes: u64) {
        let weight = self.sampler.take();
        self.counts.add(key, None, weight, weight * message_bytes);
        self.last = Some((*key, message_bytes));
    }

    /// Credits the remaining messages to the last sample, so that the total is exact.
    pub fn tick(&mut self) {
        if let (rest @ 1.., Some((key, message_bytes))) = (self.sampler.tick(), &self.last) {
            self.counts.add(key, None, rest, rest * message_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_estimate_the_shares_of_periodic_traffic() {
        let mut traffic = SubjectTraffic::new(HashSeed::new(1));
        for _ in 0..100 {
            let mut samples = 0;
            for number in 0..10_000 {
                if traffic.sampler.is_due(1) {
                    traffic.sample(&SubjectKey::new(u16::from(number % 4 == 0), "a"), 1);
                    samples += 1;
                }
            }
            assert!(samples <= 2 * SAMPLES_PER_TICK, "{samples}");
            traffic.tick();
        }
        let mut by_account = [0, 0];
        traffic.counts.drain().for_each(|row| by_account[usize::from(row.key.account)] = row.messages);
        assert_eq!(by_account[0] + by_account[1], 1_000_000);
        assert!((220_000..280_000).contains(&by_account[1]), "{by_account:?}");
        assert!(traffic.sampler.is_due(1), "a single message after a flood is sampled");
    }
}
