//! Response permissions: a client may publish to the reply subjects of requests that it received.

use crate::auth::Responses;
use crate::base::ids::{HashSeed, Nanos};
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::hash::BuildHasher;

/// Limit on reply subjects per client. The oldest are evicted first.
const REPLIES_MAX: usize = 4096;

/// Reply subjects can be kilobytes long, so they are stored as hashes with a secret seed.
#[derive(Debug)]
pub struct ResponsePermissions {
    rule: Responses,
    open: HashMap<u64, Reply, FixedState>,
    /// Numbers and hashes by age, which is also expiry order. Used entries remain until they are swept.
    queue: VecDeque<(u64, u64)>,
    number: u64,
    seed: HashSeed,
}

#[derive(Clone, Copy, Debug)]
struct Reply {
    number: u64,
    /// Remaining responses, if limited.
    left: Option<u32>,
    until: Nanos,
}

impl ResponsePermissions {
    pub fn new(rule: Responses, seed: HashSeed) -> ResponsePermissions {
        let open = HashMap::with_hasher(seed.table());
        ResponsePermissions { rule, open, queue: VecDeque::new(), number: 0, seed }
    }

    /// Keeps the outstanding permissions under a changed rule.
    pub fn ruled_by(self, rule: Responses) -> ResponsePermissions {
        ResponsePermissions { rule, ..self }
    }

    /// Records the reply subject of a delivered request.
    #[cold]
    pub fn expect(&mut self, now: Nanos, subject: &[u8]) {
        self.make_room(now);
        let nanos_max = self.rule.nanos_max;
        let until = Nanos(nanos_max.map_or(u64::MAX, |nanos| now.0.saturating_add(nanos)));
        self.number += 1;
        let subject = self.seed.digest().hash_one(subject);
        self.queue.push_back((self.number, subject));
        self.open.insert(subject, Reply { number: self.number, left: self.rule.messages_max, until });
        debug_assert!(self.open.len() <= REPLIES_MAX, "too many reply subjects");
    }

    /// Evicts expired entries, and the oldest ones at the limit.
    fn make_room(&mut self, now: Nanos) {
        while let Some((number, subject)) = self.queue.front() {
            let reply = self.open.get(subject).filter(|reply| reply.number == *number);
            let keeps = reply.is_some_and(|reply| reply.until > now);
            if keeps && self.open.len() < REPLIES_MAX {
                break;
            }
            if reply.is_some() {
                self.open.remove(subject);
            }
            self.queue.pop_front();
        }
        if self.queue.len() > 2 * REPLIES_MAX {
            let open = &self.open;
            let is_open =
                |number: u64, subject: &u64| open.get(subject).is_some_and(|reply| reply.number == number);
            self.queue.retain(|(number, subject)| is_open(*number, subject));
        }
    }

    pub fn allows(&self, now: Nanos, subject: &[u8]) -> bool {
        self.open.get(&self.seed.digest().hash_one(subject)).is_some_and(|reply| reply.until > now)
    }

    /// Uses up one response. Returns whether it is allowed.
    pub fn take(&mut self, now: Nanos, subject: &[u8]) -> bool {
        let subject = &self.seed.digest().hash_one(subject);
        let Some(reply) = self.open.get_mut(subject) else { return false };
        if reply.until <= now {
            self.open.remove(subject);
            return false;
        }
        match &mut reply.left {
            None => {}
            Some(left) if *left > 1 => *left -= 1,
            Some(_) => drop(self.open.remove(subject)),
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replies(messages_max: Option<u32>, nanos_max: Option<u64>) -> ResponsePermissions {
        ResponsePermissions::new(Responses { messages_max, nanos_max }, HashSeed::new(1))
    }

    fn subject(number: usize) -> Vec<u8> {
        format!("inbox.{number}").into_bytes()
    }

    #[test]
    fn the_oldest_is_given_up_when_there_are_too_many() {
        let mut replies = replies(None, None);
        for number in 0..3 * REPLIES_MAX {
            replies.expect(Nanos(number as u64), &subject(number));
        }
        let may = |replies: &mut ResponsePermissions, number| replies.take(Nanos(9), &subject(number));
        assert!(!may(&mut replies, 2 * REPLIES_MAX - 1) && may(&mut replies, 2 * REPLIES_MAX));
        assert_eq!((replies.open.len(), replies.queue.len()), (REPLIES_MAX, REPLIES_MAX));
    }

    #[test]
    fn used_entries_are_swept_behind_an_unused_one() {
        let mut replies = replies(Some(1), None);
        replies.expect(Nanos(0), b"never");
        for number in 0..10 * REPLIES_MAX {
            replies.expect(Nanos(1), &subject(number % 3));
            assert!(replies.take(Nanos(1), &subject(number % 3)));
            assert!(!replies.take(Nanos(1), &subject(number % 3)), "once");
        }
        assert!(replies.queue.len() <= 2 * REPLIES_MAX + 1);
        assert!(replies.take(Nanos(1), b"never"));
    }

    #[test]
    fn a_repeated_request_extends_the_expiry() {
        let mut replies = replies(Some(2), Some(10));
        replies.expect(Nanos(0), b"a");
        replies.expect(Nanos(5), b"a");
        replies.expect(Nanos(12), b"b");
        assert!(replies.take(Nanos(14), b"a"), "the first has expired, the second has not");
        assert!(!replies.take(Nanos(15), b"a"));
        assert!(replies.take(Nanos(15), b"b"));
        replies.expect(Nanos(40), b"c");
        assert_eq!(replies.open.len(), 1, "expired entries are removed");
    }
}
