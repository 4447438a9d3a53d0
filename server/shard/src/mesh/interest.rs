//! The interest barrier: a reply that confirms subscriptions waits until they hold on all shards.
//!
//! A shard reads its mailboxes before any input, so an announcement holds there as soon as it is posted, even
//! if that shard sleeps. Only a shard that must act on an announcement is woken, and only its confirmation is
//! awaited. The others confirm when they next run, which frees ended entries and bounds the backlog.

use crate::base::ids::{ConnectionId, ShardId, ShardSet};
use std::collections::{BTreeSet, VecDeque};

/// How far another shard is with this one's announcements, as sequence numbers.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    /// The last one in its mailbox.
    posted: u64,
    /// The last one that it must act on.
    awaited: u64,
    confirmed: u64,
}

impl Progress {
    fn in_force(self) -> u64 {
        if self.confirmed >= self.awaited { self.confirmed.max(self.posted) } else { self.confirmed }
    }
}

/// The sequence numbers of announced and confirmed interest.
#[derive(Debug)]
pub struct Interest {
    announced: u64,
    /// By shard. This shard's entry is always current.
    progress: Vec<Progress>,
    /// The shards whose push consumers may wait for a subscriber.
    pub consumer_shards: ShardSet,
    /// The order of pending replies, which their receivers store. Closed connections are skipped.
    waiting: VecDeque<(u64, ConnectionId)>,
    /// Clients that are paused until more interest is confirmed.
    paused: BTreeSet<ConnectionId>,
}

/// Unconfirmed announcements at which a subscribing client is paused, and at which it resumes.
const UNCONFIRMED_MAX: u64 = 256;
const UNCONFIRMED_AGAIN: u64 = UNCONFIRMED_MAX / 2;

impl Interest {
    pub fn new(shards: usize, own: ShardId) -> Interest {
        let mut progress = vec![Progress::default(); shards];
        progress[usize::from(own)].confirmed = u64::MAX;
        Interest {
            announced: 0,
            progress,
            consumer_shards: ShardSet::default(),
            waiting: VecDeque::new(),
            paused: BTreeSet::new(),
        }
    }

    /// The sequence number of the next announcement.
    pub fn announce(&mut self) -> u64 {
        self.announced += 1;
        self.announced
    }

    /// Makes replies wait until `shard` has confirmed the last announcement.
    pub fn await_confirmation(&mut self, shard: ShardId) {
        self.progress[usize::from(shard)].awaited = self.announced;
    }

    /// Records that all announcements so far have reached the mailbox of `shard`.
    pub fn mark_posted(&mut self, shard: ShardId) {
        self.progress[usize::from(shard)].posted = self.announced;
    }

    /// Whether `shard` must be woken, because a paused client would wait for its confirmation.
    pub fn lags(&self, shard: ShardId) -> bool {
        self.announced - self.progress[usize::from(shard)].confirmed > UNCONFIRMED_AGAIN
    }

    pub fn confirm(&mut self, shard: ShardId, sequence: u64) {
        assert!(sequence <= self.announced, "confirmed interest was not announced");
        let known = &mut self.progress[usize::from(shard)].confirmed;
        debug_assert!(sequence >= *known, "a link is first in, first out");
        *known = sequence;
    }

    /// Whether all announced interest is confirmed.
    pub fn is_confirmed(&self) -> bool {
        self.settled() >= self.announced
    }

    /// Whether all announced interest holds on all shards.
    pub fn is_in_force(&self) -> bool {
        self.holds(self.announced)
    }

    fn holds(&self, sequence: u64) -> bool {
        self.progress.iter().all(|progress| progress.in_force() >= sequence)
    }

    /// Whether too many announcements are unconfirmed.
    pub fn is_far_behind(&self) -> bool {
        self.unconfirmed() >= UNCONFIRMED_MAX
    }

    /// Registers a paused client. Returns whether it is new.
    pub fn pause(&mut self, connection: ConnectionId) -> bool {
        self.paused.insert(connection)
    }

    /// Takes the clients that may resume.
    pub fn resume(&mut self) -> BTreeSet<ConnectionId> {
        if self.unconfirmed() > UNCONFIRMED_AGAIN {
            BTreeSet::new()
        } else {
            std::mem::take(&mut self.paused)
        }
    }

    fn unconfirmed(&self) -> u64 {
        self.announced.saturating_sub(self.settled())
    }

    /// Queues a reply behind all interest announced so far, and returns that sequence.
    pub fn hold(&mut self, connection: ConnectionId) -> u64 {
        let last = self.waiting.back().map_or(0, |&(sequence, _)| sequence);
        debug_assert!(last <= self.announced, "sequences increase");
        self.waiting.push_back((self.announced, connection));
        self.announced
    }

    /// The sequence and connection of the next reply that may be sent.
    pub fn release(&mut self) -> Option<(u64, ConnectionId)> {
        if self.can_release() { self.waiting.pop_front() } else { None }
    }

    #[inline]
    pub fn can_release(&self) -> bool {
        self.waiting.front().is_some_and(|&(sequence, _)| self.holds(sequence))
    }

    /// The number of pending replies.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The sequence and connection of each pending reply.
    pub fn held(&self) -> impl Iterator<Item = (u64, ConnectionId)> {
        self.waiting.iter().copied()
    }

    /// The sequence that [`Interest::announce`] will return next.
    #[inline]
    pub fn next_sequence(&self) -> u64 {
        self.announced + 1
    }

    /// The sequence up to which all shards have confirmed the announcements.
    pub fn settled(&self) -> u64 {
        self.progress.iter().map(|progress| progress.confirmed).min().unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT: ConnectionId = ConnectionId { slot: 1, generation: 1 };

    #[test]
    fn a_paused_subscriber_resumes_when_half_is_confirmed() {
        let mut interest = Interest::new(2, 0);
        assert!((0..UNCONFIRMED_MAX).all(|_| !interest.is_far_behind() && interest.announce() > 0));
        assert!(interest.is_far_behind());
        assert!(interest.pause(CLIENT) && !interest.pause(CLIENT), "paused only once");
        interest.confirm(1, UNCONFIRMED_MAX - UNCONFIRMED_AGAIN - 1);
        assert!(interest.resume().is_empty());
        interest.confirm(1, UNCONFIRMED_MAX - UNCONFIRMED_AGAIN);
        assert!(interest.resume().into_iter().eq([CLIENT]) && !interest.is_far_behind());
        assert!(interest.resume().is_empty());
    }

    #[test]
    fn a_posted_announcement_holds_unless_its_confirmation_is_awaited() {
        let mut interest = Interest::new(3, 0);
        interest.announce();
        interest.await_confirmation(2);
        interest.announce();
        interest.hold(CLIENT);
        interest.mark_posted(2);
        interest.confirm(2, 1);
        assert_eq!(interest.release(), None, "shard 1 has nothing yet");
        interest.mark_posted(1);
        assert_eq!(interest.release(), Some((2, CLIENT)));
        assert!(interest.is_in_force() && !interest.is_confirmed());

        interest.announce();
        interest.await_confirmation(2);
        [1, 2].into_iter().for_each(|shard| interest.mark_posted(shard));
        assert!(!interest.is_in_force());
        interest.confirm(2, 3);
        assert!(interest.is_in_force());
    }

    #[test]
    fn answers_wait_for_every_shard_and_keep_their_order() {
        let mut interest = Interest::new(3, 1);
        assert!(interest.is_confirmed(), "nothing announced, nothing to wait for");
        assert_eq!(interest.announce(), 1);
        assert!(!interest.is_confirmed());
        assert_eq!(interest.hold(CLIENT), 1);
        assert_eq!(interest.announce(), 2);
        assert_eq!(interest.hold(CLIENT), 2);
        interest.confirm(0, 2);
        assert_eq!(interest.release(), None);
        interest.confirm(2, 1);
        assert_eq!(interest.release(), Some((1, CLIENT)));
        assert_eq!(interest.release(), None);
        interest.confirm(2, 2);
        assert_eq!(interest.release(), Some((2, CLIENT)));
        assert_eq!(interest.waiting(), 0);
    }
}
