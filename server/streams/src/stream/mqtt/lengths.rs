//! Decides which queues are full, from their lengths at the last survey.
//!
//! A queue is full when it is longer than four times the space that is left below a line, which lies a little
//! above the allowance. So one abandoned session stops at the allowance, each further one gets most of what
//! the others have left, and a short queue is the last to refuse anything. The rule needs no ranking of the
//! queues, and a publish pays for it only while they are nearly full.

use crate::base::budget::Budget;
use crate::base::time::SECOND;
use crate::consumer::state::Consumer;
use crate::machine::state::Machine;

/// A client that has acknowledged a message within this time is reading its queue.
const READING_NANOS: u64 = 5 * SECOND;

#[derive(Clone, Copy, Debug, Default)]
pub struct Length {
    pub bytes: u64,
    pub messages: u64,
}

impl Length {
    /// The bytes that remain after the consumer's progress since the survey.
    fn remaining(self, consumer: &Consumer) -> u64 {
        self.bytes / self.messages.max(1) * self.messages.min(waiting(consumer))
    }
}

pub fn waiting(consumer: &Consumer) -> u64 {
    consumer.backlog.count() + consumer.progress.pending.len() as u64
}

#[derive(Debug)]
pub struct Lengths {
    /// By consumer key.
    all: Vec<Length>,
    longest: usize,
    /// A longer queue is full.
    bytes_max: u64,
    /// A queue that is being read may always reach this length, because its messages are only passing.
    passing_bytes: u64,
}

impl Lengths {
    pub fn new(all: Vec<Length>) -> Lengths {
        let longest = (0..all.len()).max_by_key(|&key| all[key].bytes).unwrap_or(0);
        Lengths { all, longest, bytes_max: u64::MAX, passing_bytes: 0 }
    }

    /// `free_bytes` is the space below the line.
    pub fn set_space(&mut self, free_bytes: u64, passing_bytes: u64) {
        self.bytes_max = free_bytes.saturating_mul(4);
        self.passing_bytes = passing_bytes;
    }

    /// The key of the longest queue's consumer.
    pub fn longest(&self) -> usize {
        self.longest
    }

    /// Whether a full queue needs a message of this subject.
    pub fn refuses(&self, subject: &str, machine: &Machine, unix: u64, budget: &mut Budget) -> bool {
        let consumers = &machine.consumers;
        self.all.get(self.longest).is_some_and(|longest| longest.bytes > self.bytes_max)
            && consumers.filters.any(subject, budget, |key| {
                let consumer = &consumers.all[key];
                let bytes = self.all.get(key).map_or(0, |length| length.remaining(consumer));
                let acknowledged = consumer.times.acknowledged;
                let is_read = acknowledged > 0 && unix.abs_diff(acknowledged) < READING_NANOS;
                bytes > self.bytes_max && (bytes > self.passing_bytes || !is_read)
            })
    }
}
