//! Keeps message ages correct when the wall clock steps back, and when it is corrected.
//!
//! A message ages from its timestamp, with two exceptions. After a step back, a message whose timestamp is in
//! the future ages from the step. Messages that were stored while the clock was in *doubt* (possibly behind)
//! are shifted to the corrected time, as if no time had passed between the last of them and the correction.
//! The [jumps](crate::base::jumps) of the clock are added to both.
//!
//! All times are Unix times in nanoseconds.

use super::bookmarks::{DOUBT, Doubt, SHIFTED, SHIFTED_AT, Shift};
use super::state::Machine;
use crate::base::jumps::Jumps;
use crate::base::time::SECOND;
use crate::index::page::Entry;

/// Timestamps keep increasing if the clock steps back by less than this. After a larger step, they follow the
/// clock.
pub const CLOCK_STEP_MAX: u64 = 60 * SECOND;

/// The exceptions to ageing by timestamps.
#[derive(Clone, Copy, Debug)]
pub struct Ages {
    /// The messages up to this sequence age from `stepped_at` at the latest.
    stepped_sequence: u64,
    stepped_at: u64,
    shift: Shift,
    /// The time of the latest shift, which no shifted timestamp exceeds.
    shifted_at: u64,
    jumps: Jumps,
}

impl Ages {
    fn is_shifted(&self, sequence: u64) -> bool {
        (self.shift.first..=self.shift.last).contains(&sequence)
    }

    pub fn without_jumps(self) -> Ages {
        Ages { jumps: Jumps::default(), ..self }
    }

    /// The timestamp that the corrected clock would have given a message. Never less than `time`.
    pub fn shifted(&self, sequence: u64, time: u64) -> u64 {
        let time = time.saturating_add(self.jumps.since(sequence));
        if !self.is_shifted(sequence) {
            return time;
        }
        time.saturating_add(self.shift.nanos).min(self.shifted_at).max(time)
    }

    /// The time from which a message with this timestamp ages.
    fn start(&self, sequence: u64, time: u64) -> u64 {
        if sequence <= self.stepped_sequence {
            self.shifted(sequence, time).min(self.stepped_at)
        } else {
            time
        }
    }

    /// The end of a message's TTL, and its sequence. After a step back, a TTL waits for the clock.
    pub fn deadline(&self, entry: Entry) -> Option<(u64, u64)> {
        Entry { time: self.shifted(entry.sequence, entry.time), ..entry }.deadline()
    }

    /// The time of the latest correction that has moved a message's timestamp, or 0.
    pub fn corrected_at(&self, sequence: u64) -> u64 {
        let shifted_at = if self.is_shifted(sequence) { self.shifted_at } else { 0 };
        if self.jumps.since(sequence) > 0 { shifted_at.max(self.jumps.latest()) } else { shifted_at }
    }

    /// The time of the last step or correction.
    pub fn stepped_at(&self) -> u64 {
        self.stepped_at
    }
}

impl Machine {
    pub fn ages(&self) -> Ages {
        let (stepped_sequence, stepped_at) = self.counters.stepped;
        let shift = SHIFTED.get(&self.counters.positions).unwrap_or_default();
        let shifted_at = SHIFTED_AT.get(&self.counters.positions).unwrap_or(0);
        let jumps = self.jumps.as_deref().map(Jumps::applied).unwrap_or_default();
        Ages { stepped_sequence, stepped_at, shift, shifted_at, jumps }
    }

    /// The time at which the message with this sequence and timestamp is `age` nanoseconds old.
    pub fn time_at_age(&self, sequence: u64, time: u64, age: i64) -> u64 {
        let (stepped_sequence, _) = self.counters.stepped;
        let start = if sequence > stepped_sequence { time } else { self.ages().start(sequence, time) };
        start.saturating_add(age as u64)
    }

    /// Like [`Machine::time_at_age`], for a decision of the leader, who may have proposed a jump.
    pub fn leaders_time_at_age(&self, entry: Entry, age: u64) -> u64 {
        let time = self.time_at_age(entry.sequence, entry.time, age as i64);
        time.saturating_add(self.jumps.as_ref().map_or(0, |jumps| jumps.proposed_since(entry.sequence)))
    }

    /// Whether `time` is more than [`CLOCK_STEP_MAX`] before the last message, and that step is not recorded
    /// yet.
    pub fn has_stepped_back(&self, time: u64) -> bool {
        self.counters.last_time > time + CLOCK_STEP_MAX
            && self.time_at_age(self.counters.last, self.counters.last_time, 0) > time + CLOCK_STEP_MAX
    }

    /// The current period of doubt, if there is one.
    pub fn doubt(&self) -> Option<Doubt> {
        DOUBT.get(&self.counters.positions).filter(|doubt| doubt.first_sequence > 0)
    }

    /// Whether a message may age from a step back instead of from its timestamp.
    pub fn has_stepped_messages(&self) -> bool {
        let (stepped_sequence, _) = self.counters.stepped;
        stepped_sequence >= self.first()
    }

    /// Whether the stream has ever applied a `Command::Clock`.
    pub fn has_logged_clock(&self) -> bool {
        DOUBT.get(&self.counters.positions).is_some()
    }

    /// Applies `Command::Clock`.
    pub(super) fn apply_clock(&mut self, time: u64, reached: Option<u64>) {
        let last = self.counters.last;
        let doubt = self.doubt();
        if let Some(first) = doubt.map(|doubt| doubt.first_sequence).filter(|&first| first <= last) {
            let nanos = time.saturating_sub(self.time_at_age(last, self.counters.last_time, 0));
            self.shift(Shift { first, last, nanos }, time);
        }
        self.counters.stepped = (last, time);
        let doubt = match (reached, doubt) {
            (None, _) => Doubt::default(),
            (Some(reached), None) => Doubt { since: time, first_sequence: last + 1, reached },
            (Some(reached), Some(doubt)) => Doubt { since: doubt.since.min(time), reached, ..doubt },
        };
        DOUBT.set(&mut self.counters.positions, doubt);
    }

    /// Records a shift. One range covers all shifted messages; merging ranges can only delay their expiry.
    fn shift(&mut self, mut new: Shift, time: u64) {
        let Ages { shift: old, shifted_at, .. } = self.ages();
        SHIFTED_AT.set(&mut self.counters.positions, shifted_at.max(time));
        if old.last >= new.first {
            new.nanos = new.nanos.saturating_add(old.nanos);
            new.first = new.first.min(old.first);
        } else if old.last >= self.first() {
            new.nanos = new.nanos.max(old.nanos);
            new.first = old.first;
        }
        SHIFTED.set(&mut self.counters.positions, new);
    }
}
