//! Keeps message ages correct when the wall clock steps back, and when it is corrected.
//!
//! A message ages from its timestamp, with two exceptions. After a step back, a message whose timestamp is in
//! the future ages from the step. Messages that were stored while the clock was in *doubt* (possibly behind)
//! are shifted to the corrected time, as if no time had passed between the last of them and the correction.
//! The [jumps](crate::base::jumps) of the clock are added to both.
//!
//! All times are Unix times in nanoseconds.

use super::command::Position;
use super::state::Machine;
use crate::base::jumps::Jumps;
use crate::base::time::SECOND;
use crate::index::page::Entry;

/// Timestamps keep increasing if the clock steps back by less than this. After a larger step, they follow the
/// clock.
pub const CLOCK_STEP_MAX: u64 = 60 * SECOND;
/// The bookmark of a [`Doubt`]. Its sequence is 0 once the doubt has ended.
const DOUBT: &str = " clock";
/// The bookmark of the shifted messages. `created` is their first sequence, `sequence` their last, and `time`
/// the shift in nanoseconds.
const SHIFT: &str = " clock shift";
/// The bookmark whose time is that of the latest shift.
const SHIFTED_AT: &str = " clock shifted at";

/// A period in which the clock may be behind.
#[derive(Clone, Copy, Debug)]
pub struct Doubt {
    /// The time at which the period began.
    pub since: u64,
    /// The stream's next sequence at that time.
    pub first_sequence: u64,
    /// The time that the clock had reached before it stepped back, or 0 if that is unknown.
    pub reached: u64,
}

/// The exceptions to ageing by timestamps.
#[derive(Clone, Copy, Debug)]
pub struct Ages {
    /// The messages up to this sequence age from `stepped_at` at the latest.
    stepped_sequence: u64,
    stepped_at: u64,
    /// See [`SHIFT`].
    shift: Position,
    /// The time of the latest shift, which no shifted timestamp exceeds.
    shifted_at: u64,
    jumps: Jumps,
}

impl Ages {
    fn is_shifted(&self, sequence: u64) -> bool {
        (self.shift.created..=self.shift.sequence).contains(&sequence)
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
        time.saturating_add(self.shift.time).min(self.shifted_at).max(time)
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
        let bookmark = |name| self.counters.positions.get(name).copied().unwrap_or_default();
        let (stepped_sequence, stepped_at) = self.counters.stepped;
        let (shift, shifted_at) = (bookmark(SHIFT), bookmark(SHIFTED_AT).time);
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
        let &Position { created, sequence, time } = self.counters.positions.get(DOUBT)?;
        (sequence > 0).then_some(Doubt { since: created, first_sequence: sequence, reached: time })
    }

    /// Whether a message may age from a step back instead of from its timestamp.
    pub fn has_stepped_messages(&self) -> bool {
        let (stepped_sequence, _) = self.counters.stepped;
        stepped_sequence >= self.first()
    }

    /// Whether the stream has ever applied a `Command::Clock`.
    pub fn has_logged_clock(&self) -> bool {
        self.counters.positions.contains_key(DOUBT)
    }

    /// Applies `Command::Clock`.
    pub(super) fn apply_clock(&mut self, time: u64, reached: Option<u64>) {
        let last = self.counters.last;
        let doubt = self.doubt();
        if let Some(first) = doubt.map(|doubt| doubt.first_sequence).filter(|&first| first <= last) {
            let nanos = time.saturating_sub(self.time_at_age(last, self.counters.last_time, 0));
            self.shift(Position { created: first, sequence: last, time: nanos }, time);
        }
        self.counters.stepped = (last, time);
        let bookmark = match (reached, doubt) {
            (None, _) => Position::default(),
            (Some(reached), None) => Position { created: time, sequence: last + 1, time: reached },
            (Some(reached), Some(doubt)) => {
                Position { created: doubt.since.min(time), sequence: doubt.first_sequence, time: reached }
            }
        };
        self.counters.positions.insert(DOUBT.to_owned(), bookmark);
    }

    /// Records a shift. One range covers all shifted messages; merging ranges can only delay their expiry.
    fn shift(&mut self, mut new: Position, time: u64) {
        let Ages { shift: old, shifted_at, .. } = self.ages();
        let latest = Position { time: shifted_at.max(time), ..Position::default() };
        self.counters.positions.insert(SHIFTED_AT.to_owned(), latest);
        if old.sequence >= new.created {
            new.time = new.time.saturating_add(old.time);
            new.created = new.created.min(old.created);
        } else if old.sequence >= self.first() {
            new.time = new.time.max(old.time);
            new.created = old.created;
        }
        self.counters.positions.insert(SHIFT.to_owned(), new);
    }
}
