//! Throttles publishers that are faster than a subscriber, so that a reading subscriber loses nothing. A
//! publisher may send a little every few milliseconds, so subscribers can never stop it entirely.

use crate::base::ids::{Nanos, PublisherId};
use std::collections::{BTreeMap, VecDeque};

/// The length of one pause.
const HOLD_NANOS: u64 = 5_000_000;
/// The allowance between two pauses: a fraction of an outbox, up to this size.
const GRACE_BYTES_MAX: usize = 64 << 10;
const GRACE_OF_OUTBOX: usize = 64;
/// Overhead charged per message.
const MESSAGE_BYTES: usize = 64;
/// How long an allowance is kept after a pause.
const REMEMBERED_NANOS: u64 = 1_000_000_000;

fn grace_bytes(outbox_bytes_max: usize) -> usize {
    (outbox_bytes_max / GRACE_OF_OUTBOX).min(GRACE_BYTES_MAX)
}

/// How long a throttled publisher takes to send this much.
pub fn throttled_nanos(bytes: usize, outbox_bytes_max: usize) -> u64 {
    (bytes as u64).saturating_mul(HOLD_NANOS) / grace_bytes(outbox_bytes_max).max(1) as u64
}

/// Identifies a message by time and step count, so that its fan-out is counted once.
pub type MessageStamp = (Nanos, i64);

#[derive(Debug)]
struct Throttle {
    is_held: bool,
    grace_bytes: usize,
    /// The last message counted.
    counted: Option<MessageStamp>,
    /// The end of the current or last pause.
    until: Nanos,
}

#[derive(Debug, Default)]
pub struct Throttles {
    of: BTreeMap<PublisherId, Throttle>,
    held: VecDeque<(Nanos, PublisherId)>,
    resume: VecDeque<(Nanos, PublisherId)>,
}

impl Throttles {
    /// Counts bytes sent to a lagging subscriber. Returns whether to pause the publisher.
    pub fn count(&mut self, publisher: PublisherId, at: MessageStamp, bytes: usize) -> bool {
        let new = Throttle { is_held: false, grace_bytes: 0, counted: None, until: at.0 };
        let throttle = self.of.entry(publisher).or_insert(new);
        if throttle.is_held || throttle.counted == Some(at) && throttle.grace_bytes > 0 {
            return false;
        }
        throttle.counted = Some(at);
        throttle.grace_bytes = throttle.grace_bytes.saturating_sub(bytes + MESSAGE_BYTES);
        throttle.is_held = throttle.grace_bytes == 0;
        if throttle.is_held {
            throttle.until = Nanos(at.0.0 + HOLD_NANOS);
            self.held.push_back((throttle.until, publisher));
        }
        throttle.is_held
    }

    /// When the next throttled publisher resumes.
    pub fn due(&self) -> Option<Nanos> {
        self.held.front().map(|&(until, _)| until)
    }

    /// Resumes the next publisher whose pause has ended, with a new allowance.
    pub fn resume(&mut self, now: Nanos, outbox_bytes_max: usize) -> Option<PublisherId> {
        self.forget_old(now);
        let &(_, publisher) = self.held.front().filter(|(until, _)| *until <= now)?;
        self.held.pop_front();
        let throttle = self.of.get_mut(&publisher)?;
        let grace_bytes = grace_bytes(outbox_bytes_max);
        (throttle.is_held, throttle.grace_bytes, throttle.until) = (false, grace_bytes, now);
        self.resume.push_back((now, publisher));
        Some(publisher)
    }

    fn forget_old(&mut self, now: Nanos) {
        while let Some(&(since, publisher)) = self.resume.front()
            && now.since(since) >= REMEMBERED_NANOS
        {
            self.resume.pop_front();
            if self.of.get(&publisher).is_some_and(|throttle| !throttle.is_held && throttle.until == since) {
                self.of.remove(&publisher);
            }
        }
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let held: Vec<PublisherId> = self.held.iter().map(|&(_, publisher)| publisher).collect();
        let known = self.of.iter().filter(|(_, throttle)| throttle.is_held).count();
        assert_eq!(held.len(), known, "each paused publisher is queued once");
        assert!(self.held.iter().is_sorted_by_key(|&(until, _)| until), "pauses are sorted");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::ConnectionId;

    const OUTBOX: usize = 64 << 20;

    fn publisher(slot: u32) -> PublisherId {
        PublisherId { shard: 0, connection: ConnectionId { slot, generation: 1 } }
    }

    #[test]
    fn a_throttled_publisher_may_send_a_little_between_pauses() {
        let (mut throttles, one) = (Throttles::default(), publisher(1));
        assert!(throttles.count(one, (Nanos(0), 9), 100), "no initial allowance");
        assert!(!throttles.count(one, (Nanos(0), 8), 100), "already paused");
        assert_eq!(
            (throttles.due(), throttles.resume(Nanos(HOLD_NANOS - 1), OUTBOX)),
            (Some(Nanos(HOLD_NANOS)), None)
        );
        assert_eq!(throttles.resume(Nanos(HOLD_NANOS), OUTBOX), Some(one));
        throttles.check();
        let messages = GRACE_BYTES_MAX / (1000 + MESSAGE_BYTES);
        let later = Nanos(HOLD_NANOS + 1);
        for number in 0..messages as i64 {
            assert!(!throttles.count(one, (later, number), 1000), "message {number}");
            assert!(!throttles.count(one, (later, number), 1000), "a fan-out counts once");
        }
        assert!(throttles.count(one, (later, -1), 1000));
        assert_eq!(throttles.resume(Nanos(2 * HOLD_NANOS), OUTBOX), None);
    }

    #[test]
    fn a_message_larger_than_the_grace_is_sent_and_the_next_one_waits() {
        let (mut throttles, one) = (Throttles::default(), publisher(1));
        assert!(
            throttles.count(one, (Nanos(0), 1), 1) && throttles.resume(Nanos(HOLD_NANOS), OUTBOX).is_some()
        );
        assert!(throttles.count(one, (Nanos(HOLD_NANOS), 1), 1 << 20));
    }

    #[test]
    fn idle_throttles_expire() {
        let mut throttles = Throttles::default();
        (0..3).for_each(|slot| assert!(throttles.count(publisher(slot), (Nanos(0), slot.into()), 1)));
        while throttles.resume(Nanos(HOLD_NANOS), OUTBOX).is_some() {}
        assert!(throttles.count(publisher(1), (Nanos(HOLD_NANOS), 1), 1 << 20));
        assert_eq!(throttles.resume(Nanos(HOLD_NANOS + REMEMBERED_NANOS), OUTBOX), Some(publisher(1)));
        assert!(throttles.of.keys().eq(&[publisher(1)]), "{:?}", throttles.of);
        assert_eq!(throttles.resume(Nanos(3 * REMEMBERED_NANOS), OUTBOX), None);
        assert!(throttles.of.is_empty() && throttles.resume.is_empty() && throttles.held.is_empty());
    }
}
