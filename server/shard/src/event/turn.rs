//! The context that all layers use while an event is handled.

use super::Effects;
use super::follow_up::FollowUps;
use crate::base::ids::Nanos;
use crate::base::random::Random;
use crate::budget::step_check;
use crate::message::Message;
use crate::metrics::subject_counts::SubjectKey;
use crate::metrics::{Counter, Counters};

/// An event's time, effects, follow-ups and work budget.
///
/// Each operation is charged for its bytes, which covers all work that is linear in them. Further work is
/// charged in advance or as it is counted. Password lengths cost nothing, because a capture hides them and
/// its replay must take the same turns.
#[derive(Debug)]
pub struct Turn<'a> {
    pub now: Nanos,
    /// When the server read the input that is being processed. It affects only metrics.
    pub received: Nanos,
    pub effects: &'a mut Effects,
    pub counters: &'a mut Counters,
    pub random: &'a mut Random,
    pub follow_ups: &'a mut FollowUps,
    /// Remaining steps (negative if overspent), and the total allowance.
    left: i64,
    allowed: i64,
    /// The current client stopped to wait for memory.
    lacks_memory: bool,
}

/// The allowance of an event that cannot be deferred.
pub const UNBOUNDED: i64 = i64::MAX;

impl<'a> Turn<'a> {
    pub fn new(
        now: Nanos,
        effects: &'a mut Effects,
        counters: &'a mut Counters,
        random: &'a mut Random,
        follow_ups: &'a mut FollowUps,
    ) -> Turn<'a> {
        Turn {
            now,
            received: now,
            effects,
            counters,
            random,
            follow_ups,
            left: UNBOUNDED,
            allowed: UNBOUNDED,
            lacks_memory: false,
        }
    }

    #[inline]
    pub fn charge(&mut self, steps: usize) {
        step_check::charged(steps);
        self.left -= steps as i64;
    }

    /// Counts dropped messages by reason, and under the subject of `message`.
    #[cold]
    #[inline(never)]
    pub fn count_drops(&mut self, reason: Counter, messages: u64, message: &Message<'_>) {
        if messages > 0 {
            self.counters.add(reason, messages);
            let key = SubjectKey::new(message.publication.account.0, message.subject);
            self.counters.drops.add(&key, reason.description().reason, messages, 0);
        }
    }

    /// Starts a new allowance.
    #[inline]
    pub fn allow(&mut self, steps: i64) {
        (self.left, self.allowed, self.lacks_memory) = (steps, steps, false);
    }

    /// Stops the current client until memory is available.
    pub fn stop_for_memory(&mut self) {
        self.give_back();
        self.lacks_memory = true;
    }

    /// Stops the current client for this turn.
    pub fn end(&mut self) {
        if !self.is_unbounded() {
            self.give_back();
        }
    }

    /// Returns the unused allowance.
    #[cold]
    #[inline(never)]
    fn give_back(&mut self) {
        let left = self.left.max(0);
        (self.left, self.allowed) = (self.left - left, self.allowed - left);
    }

    /// Whether the work stopped for lack of memory.
    pub fn lacks_memory(&self) -> bool {
        self.lacks_memory
    }

    /// Whether the current work cannot be deferred.
    pub fn is_unbounded(&self) -> bool {
        self.left > UNBOUNDED / 2
    }

    /// Steps used of the allowance.
    #[inline]
    pub fn taken(&self) -> i64 {
        self.allowed - self.left
    }

    /// Remaining steps, negative if overspent.
    pub fn left(&self) -> i64 {
        self.left
    }

    /// Steps used beyond the allowance.
    pub fn overspent(&self) -> i64 {
        (-self.left).max(0)
    }

    /// Whether another operation may start.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.left > 0
    }
}
