//! What a group remembers between the reviews that `sharing` schedules.

use crate::base::ids::{Nanos, TICK_NANOS};

/// Members that acknowledge within this time are fast.
pub const FAST_NANOS: u64 = 2_000_000;
/// A group that acknowledges this many messages per tick is fast, whatever its latency.
const BUSY_ACKS: u32 = 500;
/// A review with more work than this many members is followed by a pause of [`PAUSE_NANOS`] per member.
pub const PROMPT_MEMBERS_MAX: usize = 256;
const PAUSE_NANOS: u64 = 2000;

/// The announced state that lets a fast group skip its reviews.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Announced {
    /// Some pattern is slow, or the patterns differ.
    #[default]
    Detailed,
    Free,
    Saturated,
}

/// The state of one group.
#[derive(Debug, Default)]
pub struct Reviews {
    pub announced: Announced,
    pub reviewed_at: Nanos,
    /// No review is worth its cost before this time.
    paused_until: Nanos,
    pub is_due: bool,
    pub is_watched: bool,
    pub has_free_elsewhere: bool,
    /// An offer was declined for lack of a slot, and its sender waits for an announcement.
    pub has_declined: bool,
    /// An offer was declined for lack of memory, which other groups may free at any time.
    pub was_full: bool,
    /// A message has arrived. Its sender takes an announcement as a sign of life.
    pub has_arrivals: bool,
    /// The next review must announce, even without a change.
    pub must_announce: bool,
    pub epoch: u32,
    /// All acks, and all rejections and reports of progress. Both counts wrap around.
    acks: u32,
    other_progress: u32,
    /// The number of a tick, `acks` at its start, and the acks within the tick before.
    tick: (u64, u32, u32),
}

impl Reviews {
    #[inline]
    pub fn count_ack(&mut self) {
        self.acks = self.acks.wrapping_add(1);
    }

    /// Records that a member may now take a message that it could not take before. Nothing else may repeat a
    /// declined offer, or two shards that decline each other's messages would never stop.
    #[inline]
    pub fn slot_opened(&mut self) {
        self.must_announce |= std::mem::take(&mut self.has_declined);
    }

    pub fn count_other_progress(&mut self) {
        self.other_progress = self.other_progress.wrapping_add(1);
    }

    /// Changes whenever a member finishes a message or reports that it is still working on one.
    pub fn progress(&self) -> u32 {
        self.acks.wrapping_add(self.other_progress)
    }

    /// Starts a review of `size` members and sites. Returns whether the group is busy.
    pub fn begin(&mut self, size: usize, now: Nanos) -> bool {
        let pause = if size > PROMPT_MEMBERS_MAX { size as u64 * PAUSE_NANOS } else { 0 };
        (self.reviewed_at, self.paused_until) = (now, Nanos(now.0 + pause));
        let (tick, (last, start, _)) = (now.0 / TICK_NANOS, self.tick);
        if tick != last {
            self.tick = (tick, self.acks, if tick == last + 1 { self.acks.wrapping_sub(start) } else { 0 });
        }
        self.acks.wrapping_sub(self.tick.1).max(self.tick.2) >= BUSY_ACKS
    }

    pub fn is_paused(&self, now: Nanos) -> bool {
        now < self.paused_until
    }
}
