//! Publishes that only one connection may carry, and the gaps that they leave in the numbering if it ends.

use std::collections::VecDeque;
use std::ops::Range;

/// Both lists hold ascending publish numbers.
#[derive(Default)]
pub struct Ties {
    /// The unsettled publishes that are tied to the current connection.
    tied: VecDeque<u64>,
    /// The numbers since this connection's first publish whose frames have left the send buffer unsent.
    withdrawn: Vec<u64>,
}

impl Ties {
    pub fn add(&mut self, number: u64) {
        self.tied.push_back(number);
    }

    pub fn forget_before(&mut self, number: u64) {
        self.tied.drain(..self.tied.partition_point(|&own| own < number));
    }

    pub fn is_tied(&self, number: u64) -> bool {
        self.tied.binary_search(&number).is_ok()
    }

    /// Withdraws the tied publishes and returns their count. The next connection starts at `first`.
    pub fn withdraw(&mut self, first: u64) -> u64 {
        let count = self.tied.len() as u64;
        self.withdrawn.retain(|&number| number >= first);
        self.withdrawn.extend(self.tied.drain(..));
        count
    }

    /// The first number from this one on that is not withdrawn.
    pub fn skip_withdrawn(&self, mut number: u64) -> u64 {
        while self.withdrawn.binary_search(&number).is_ok() {
            number += 1;
        }
        number
    }

    /// How many of these numbers are not withdrawn.
    pub fn count(&self, numbers: Range<u64>) -> u64 {
        let rank = |number| number - self.withdrawn.partition_point(|&own| own < number) as u64;
        rank(numbers.end).saturating_sub(rank(numbers.start))
    }

    /// The number that is `count` publishes before the next one, without counting withdrawn ones.
    pub fn count_back(&self, next: u64, count: u64) -> u64 {
        self.withdrawn.iter().rfold(next - count, |number, &gap| number - u64::from(gap >= number))
    }
}
