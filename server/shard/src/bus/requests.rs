//! Tracks requests that have a deadline or gather several replies, and holds the registry's calls.
//!
//! The requester's shard keeps them by reply subject and correlation id until they are answered. Only the
//! requester misses a late reply or receives the reply count: its headers must not affect other subscribers.

use super::registry::calls::{Calls, Followed};
use crate::base::ids::{AccountId, ConnectionId, HashSeed, Nanos};
use crate::budget::memory_accounting::may_have;
use crate::budget::step_check;
use crate::budget::steps::TRACK_STEPS;
use crate::collections::segmented_map::SegmentedMap;
use crate::event::follow_up::{FollowUp, Gathered};
use crate::event::turn::Turn;
use crate::message::Publication;
use crate::metrics::Counter;
use crate::registry::notes::Outcome;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use ringbolt_protocol::subject::Subject;
use std::collections::btree_map::{BTreeMap, Entry};
use std::collections::{BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::rc::Rc;

/// Limit on tracked requests per shard. Replies to further requests are always delivered.
const REQUESTS_MAX: usize = 65_536;
/// How long a request is tracked after its deadline. Even later replies are delivered.
const LATE_NANOS_MAX: u64 = 60_000_000_000;
/// Later deadlines are capped to this.
const DEADLINE_NANOS_MAX: u64 = 24 * 3600 * 1_000_000_000;
/// The default deadline of a gather request.
const GATHER_NANOS_MAX: u64 = 60_000_000_000;
/// Replies one request may gather.
pub const GATHER_MAX: u32 = 1_000_000;

/// Account, reply subject and correlation id.
type Key = (AccountId, Rc<str>, u64);

#[derive(Clone, Copy, Debug)]
struct Request {
    requester: ConnectionId,
    deadline: Nanos,
    /// The number of replies to gather, or 0.
    wanted: u32,
    got: u32,
    /// The request is complete or past its deadline.
    over: bool,
}

#[derive(Debug)]
pub struct Requests {
    open: SegmentedMap<Key, Request>,
    /// Calls are added and ended only through this type, which counts their reply subjects.
    pub calls: Calls,
    /// Calls whose end the registry has yet to handle.
    pub ended_calls: VecDeque<(Followed, Outcome)>,
    /// Counts of requests and calls by hash of account and reply subject. While any exist, every message is
    /// looked up here.
    subjects: HashMap<u64, u32, FixedState>,
    /// Ordered by the time at which a request ends or is removed.
    due: BTreeSet<(Nanos, Key)>,
    /// Used to remove requests when their client disconnects.
    by_requester: BTreeMap<ConnectionId, ClientRequests>,
    /// Approximate memory use.
    bytes: usize,
    /// More requests were due than one pass handles, or calls need work.
    is_behind: bool,
    state: FixedState,
}

/// The requests of one client, and the memory they take.
#[derive(Debug, Default)]
struct ClientRequests {
    keys: BTreeSet<Key>,
    bytes: usize,
}

/// Requests that are ended or removed per pass.
const DUE_AT_ONCE: usize = 128;

/// Memory per request, excluding its subject.
const REQUEST_BYTES: usize =
    (2 * size_of::<(Key, Request)>() + size_of::<(Nanos, Key)>() + size_of::<Key>()) * 3 / 2;

fn bytes_of(key: &Key) -> usize {
    REQUEST_BYTES + key.1.len()
}

impl Requests {
    /// Clients choose the keys, so the seed must be secret.
    pub fn new(hash_seed: HashSeed) -> Requests {
        let state = hash_seed.table();
        Requests {
            open: SegmentedMap::new(state.clone()),
            subjects: HashMap::with_hasher(state.clone()),
            state,
            calls: Calls::default(),
            ended_calls: VecDeque::new(),
            due: BTreeSet::new(),
            by_requester: BTreeMap::new(),
            bytes: 0,
            is_behind: false,
        }
    }

    #[inline]
    pub fn is_idle(&self) -> bool {
        self.subjects.is_empty()
    }

    /// Whether a tracked request or a call has this reply subject.
    #[inline]
    pub fn tracks(&self, account: AccountId, subject: &str) -> bool {
        !self.is_idle() && self.tracks_subject(account, subject)
    }

    #[cold]
    fn tracks_subject(&self, account: AccountId, subject: &str) -> bool {
        self.subjects.contains_key(&self.hash(account, subject))
    }

    pub fn count(&self) -> usize {
        self.open.len() + self.calls.count()
    }

    pub fn bytes(&self) -> usize {
        self.bytes + self.calls.bytes()
    }

    /// Whether the client may add a tracked request of this size.
    fn has_room_for(&self, requester: ConnectionId, bytes: usize, bytes_max: usize) -> bool {
        let own = self.by_requester.get(&requester).map_or((0, 0), |own| (own.keys.len(), own.bytes));
        may_have(own.0, 1, self.open.len(), REQUESTS_MAX) && may_have(own.1, bytes, self.bytes, bytes_max)
    }

    /// Starts tracking a request. Returns false at a limit or for a duplicate.
    fn track(
        &mut self,
        key: Key,
        requester: ConnectionId,
        deadline: Nanos,
        wanted: u32,
        bytes_max: usize,
    ) -> bool {
        let bytes = bytes_of(&key);
        if !self.has_room_for(requester, bytes, bytes_max) || self.open.contains_key(&key) {
            return false;
        }
        let subject = self.hash(key.0, &key.1);
        *self.subjects.entry(subject).or_default() += 1;
        self.due.insert((deadline, key.clone()));
        let own = self.by_requester.entry(requester).or_default();
        own.keys.insert(key.clone());
        own.bytes += bytes;
        self.bytes += bytes;
        self.open.insert(key, Request { requester, deadline, wanted, got: 0, over: false });
        debug_assert!(self.open.len() <= REQUESTS_MAX, "too many tracked requests");
        debug_assert_eq!(self.open.len(), self.due.len(), "every request has a timer");
        true
    }

    fn forget(&mut self, key: &Key) {
        step_check::record(4);
        let Some(request) = self.open.remove(key) else { return };
        let was_due = self.due.remove(&(due_at(&request), key.clone()));
        debug_assert!(was_due, "every request has a timer");
        let bytes = bytes_of(key);
        let Entry::Occupied(mut own) = self.by_requester.entry(request.requester) else {
            unreachable!("every request has an owner");
        };
        let was_asked = own.get_mut().keys.remove(key);
        debug_assert!(was_asked, "every request has an owner");
        own.get_mut().bytes -= bytes;
        if own.get().keys.is_empty() {
            own.remove();
        }
        self.bytes -= bytes;
        self.release_subject(key.0, &key.1);
    }

    fn release_subject(&mut self, account: AccountId, subject: &str) {
        let subject = self.hash(account, subject);
        debug_assert!(self.subjects.contains_key(&subject), "count underflow");
        if let Some(count) = self.subjects.get_mut(&subject) {
            *count -= 1;
            if *count == 0 {
                self.subjects.remove(&subject);
            }
        }
    }

    /// Returns the call's number, or `None` at a limit.
    pub fn add_call(&mut self, call: Followed, bytes_max: usize) -> Option<u64> {
        let subject = self.hash(call.asker.account, &call.reply);
        let number = self.calls.insert(call, bytes_max)?;
        *self.subjects.entry(subject).or_default() += 1;
        Some(number)
    }

    pub fn end_call(&mut self, number: u64, outcome: Outcome) {
        let Some(call) = self.calls.remove(number) else { return };
        self.release_subject(call.asker.account, &call.reply);
        self.ended_calls.push_back((call, outcome));
        self.ask_for_turn();
    }

    pub fn ask_for_turn(&mut self) {
        self.is_behind = true;
    }

    /// Ends the calls that a message answers. [`Requests::late`] includes this.
    #[cold]
    pub fn answer_calls(
        &mut self,
        account: AccountId,
        subject: &str,
        reply: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.tracks(account, subject) {
            let numbers = self.calls.answered_by(account, subject, reply.correlation_id);
            // A reply that fits calls to several agents does not say which of them has sent it.
            let outcome =
                if numbers.len() == 1 { Outcome::of_reply(reply.parts().0) } else { Outcome::Unknown };
            turn.counters.add(Counter::RegistryErrors, u64::from(outcome.is_error()));
            for number in numbers {
                turn.charge(TRACK_STEPS);
                self.end_call(number, outcome);
            }
        }
    }

    /// Tracks a request if its headers set a deadline or a gather count.
    #[cold]
    pub fn track_if_requested(
        &mut self,
        publication: &Publication<'_>,
        bytes_max: usize,
        turn: &mut Turn<'_>,
    ) {
        let header_options = publication.header_options;
        let reply = publication.reply.and_then(|reply| Subject::relaxed(reply).ok());
        let (Some(reply), true) = (reply, header_options.deadline.is_some() || header_options.gather > 0)
        else {
            return;
        };
        debug_assert!(publication.header_bytes > 0, "request options need headers");
        turn.charge(TRACK_STEPS);
        let within = |nanos: u64| Nanos(turn.now.0.saturating_add(nanos));
        let deadline =
            header_options.deadline.unwrap_or(within(GATHER_NANOS_MAX)).min(within(DEADLINE_NANOS_MAX));
        let key = (publication.account, Rc::from(reply.as_str()), publication.correlation_id);
        let (requester, wanted) = (publication.publisher.connection, header_options.gather.min(GATHER_MAX));
        if !self.track(key, requester, deadline, wanted, bytes_max) {
            turn.counters.add(Counter::RequestsUnwatched, 1);
        }
    }

    /// Counts a reply on a tracked subject. Returns the requester if the reply is late or surplus.
    #[cold]
    pub fn late(
        &mut self,
        account: AccountId,
        subject: &str,
        reply: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<ConnectionId> {
        self.answer_calls(account, subject, reply, turn);
        let late = self.take_reply(&(account, Rc::from(subject), reply.correlation_id), turn);
        turn.counters.add(Counter::RepliesLate, u64::from(late.is_some()));
        late
    }

    fn take_reply(&mut self, key: &Key, turn: &mut Turn<'_>) -> Option<ConnectionId> {
        let request = self.open.get_mut(key)?;
        if request.over || turn.now >= request.deadline {
            return Some(request.requester);
        }
        request.got += 1;
        debug_assert!(request.wanted == 0 || request.got <= request.wanted, "too many replies gathered");
        match (request.wanted, request.got) {
            (0, _) => self.forget(key),
            (wanted, got) if got == wanted => self.end(key, turn),
            _ => {}
        }
        None
    }

    /// Ends a request, but keeps it so that late replies are recognised.
    fn end(&mut self, key: &Key, turn: &mut Turn<'_>) {
        let Some(request) = self.open.get_mut(key) else { return };
        debug_assert!(!request.over, "the request already ended");
        debug_assert!(request.got <= request.wanted, "too many replies gathered");
        let was_due = self.due.remove(&(due_at(request), key.clone()));
        debug_assert!(was_due, "every request has a timer");
        request.over = true;
        if request.wanted > 0 {
            turn.follow_ups.push(FollowUp::Gathered(Gathered {
                requester: request.requester,
                account: key.0,
                reply: Rc::clone(&key.1),
                correlation_id: key.2,
                replies: request.got,
            }));
        }
        self.due.insert((due_at(request), key.clone()));
        debug_assert_eq!(self.open.len(), self.due.len(), "every request has a timer");
    }

    /// Removes up to `most` requests of a closed connection and returns their number.
    pub fn remove_requests_of(&mut self, requester: ConnectionId, most: usize, turn: &mut Turn<'_>) -> usize {
        let mut forgotten = 0;
        while forgotten < most
            && let Some(own) = self.by_requester.get(&requester)
            && let Some(key) = own.keys.first().cloned()
        {
            turn.charge(TRACK_STEPS);
            self.forget(&key);
            forgotten += 1;
        }
        forgotten
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        assert_eq!(self.due.len(), self.open.len(), "every request has a timer");
        let is_due = |(key, request): (&Key, &Request)| self.due.contains(&(due_at(request), key.clone()));
        assert!(self.open.iter().all(is_due), "every request has a timer");
        let owns = || self.by_requester.values();
        let owned = owns().map(|own| own.keys.len()).sum::<usize>();
        assert_eq!(owned, self.open.len(), "every request has an owner");
        let bytes = |own: &ClientRequests| own.keys.iter().map(bytes_of).sum::<usize>();
        assert!(owns().all(|own| own.bytes == bytes(own) && own.bytes > 0), "memory by requester");
        assert_eq!(self.bytes, owns().map(|own| own.bytes).sum::<usize>(), "memory of all requests");
        let by_subject: u32 = self.subjects.values().sum();
        assert_eq!(by_subject as usize, self.count(), "requests by reply subject");
        assert!(self.is_behind || self.ended_calls.is_empty(), "ended calls are scheduled");
        self.calls.check();
    }

    fn hash(&self, account: AccountId, subject: &str) -> u64 {
        self.state.hash_one((account, subject))
    }

    /// Ends or removes a bounded number of due requests, since many may be due together.
    pub fn tick(&mut self, turn: &mut Turn<'_>) {
        let done = (0..DUE_AT_ONCE).take_while(|_| self.do_next(turn)).count();
        self.is_behind = done == DUE_AT_ONCE;
        turn.charge(done * TRACK_STEPS);
    }

    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Ends or removes one due request. Returns false if none is due.
    fn do_next(&mut self, turn: &mut Turn<'_>) -> bool {
        let Some((at, key)) = self.due.first().filter(|(at, _)| *at <= turn.now).cloned() else {
            return false;
        };
        match self.open.get(&key) {
            Some(request) if !request.over => self.end(&key, turn),
            Some(_) => self.forget(&key),
            None => {
                self.due.remove(&(at, key));
            }
        }
        true
    }
}

/// The time at which a request ends or, once ended, is removed.
fn due_at(request: &Request) -> Nanos {
    let late = if request.over { LATE_NANOS_MAX } else { 0 };
    Nanos(request.deadline.0.saturating_add(late))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;
    use crate::event::Effects;
    use crate::event::follow_up::FollowUps;
    use crate::metrics::Counters;

    const REQUESTER: ConnectionId = ConnectionId { slot: 7, generation: 1 };
    const OTHER: ConnectionId = ConnectionId { slot: 8, generation: 1 };

    /// A memory limit that is never reached.
    fn track(requests: &mut Requests, key: Key, from: ConnectionId, deadline: Nanos, wanted: u32) -> bool {
        requests.track(key, from, deadline, wanted, usize::MAX)
    }

    fn key(correlation_id: u64) -> Key {
        (AccountId::GLOBAL, "inbox.1".into(), correlation_id)
    }

    /// Acts on the requests at one point in time. Returns the finished gathers.
    fn at<R>(now: u64, act: impl FnOnce(&mut Turn<'_>) -> R) -> (R, Vec<Gathered>) {
        let (mut effects, mut counters) = (Effects::default(), Counters::default());
        let (mut random, mut follow_ups) = (Random::new(1), FollowUps::default());
        let turn = &mut Turn::new(Nanos(now), &mut effects, &mut counters, &mut random, &mut follow_ups);
        let result = act(turn);
        let gathered = std::iter::from_fn(|| follow_ups.pop()).filter_map(|follow_up| match follow_up {
            FollowUp::Gathered(gathered) => Some(gathered),
            _ => None,
        });
        (result, gathered.collect())
    }

    fn gathered(correlation_id: u64, replies: u32) -> Gathered {
        let (account, reply, correlation_id) = key(correlation_id);
        Gathered { requester: REQUESTER, account, reply, correlation_id, replies }
    }

    #[test]
    fn a_reply_is_wanted_until_the_deadline_and_forgotten_a_while_after() {
        let mut requests = Requests::new(HashSeed::new(1));
        assert!(
            track(&mut requests, key(1), REQUESTER, Nanos(100), 0)
                && track(&mut requests, key(2), REQUESTER, Nanos(100), 0)
        );
        assert!(!track(&mut requests, key(2), REQUESTER, Nanos(100), 0), "already tracked");
        assert_eq!(at(99, |turn| requests.take_reply(&key(1), turn)).0, None, "in time");
        assert_eq!(at(100, |turn| requests.tick(turn)).1, [], "nothing was gathered");
        requests.check();
        assert_eq!(at(101, |turn| requests.take_reply(&key(2), turn)).0, Some(REQUESTER), "late");
        assert!(requests.tracks(AccountId::GLOBAL, "inbox.1"));
        at(100 + LATE_NANOS_MAX, |turn| requests.tick(turn));
        let late = at(200 + LATE_NANOS_MAX, |turn| requests.take_reply(&key(2), turn)).0;
        assert_eq!(late, None, "forgotten");
        assert_eq!((requests.count(), requests.subjects.len(), requests.due.len()), (0, 0, 0));
    }

    #[test]
    fn a_request_gathers_so_many_replies_or_until_its_deadline() {
        let mut requests = Requests::new(HashSeed::new(1));
        track(&mut requests, key(1), REQUESTER, Nanos(100), 2);
        track(&mut requests, key(2), REQUESTER, Nanos(100), 2);
        let came = [1, 2, 3].map(|now| at(now, |turn| requests.take_reply(&key(1), turn)));
        assert_eq!(came.each_ref().map(|(late, _)| *late), [None, None, Some(REQUESTER)], "the limit is two");
        assert_eq!(came.map(|(_, gathered)| gathered), [vec![], vec![gathered(1, 2)], vec![]]);
        assert_eq!(at(4, |turn| requests.take_reply(&key(2), turn)).0, None);
        assert_eq!(at(100, |turn| requests.tick(turn)).1, [gathered(2, 1)]);
        requests.check();
        at(u64::MAX, |turn| requests.tick(turn));
        assert_eq!((requests.count(), requests.due.len()), (0, 0));
    }

    #[test]
    fn one_client_gets_at_most_half_of_the_tracked_requests() {
        let mut requests = Requests::new(HashSeed::new(1));
        let half = REQUESTS_MAX as u64 / 2;
        (0..half).for_each(|number| assert!(track(&mut requests, key(number), REQUESTER, Nanos(1), 0)));
        assert!(!track(&mut requests, key(half), REQUESTER, Nanos(1), 0));
        assert!(track(&mut requests, key(half), OTHER, Nanos(1), 0), "other clients have capacity");
    }

    #[test]
    fn tracked_requests_are_limited_by_memory() {
        let mut requests = Requests::new(HashSeed::new(1));
        let most = 100 * bytes_of(&key(1));
        let watched = |requests: &mut Requests, from, requester| {
            (from..).take_while(|&number| requests.track(key(number), requester, Nanos(1), 0, most)).count()
        };
        assert_eq!(watched(&mut requests, 0, REQUESTER), 50);
        assert_eq!(watched(&mut requests, 1000, OTHER), 25);
        assert_eq!(at(1, |turn| requests.remove_requests_of(REQUESTER, 10, turn)).0, 10);
        at(1, |turn| requests.remove_requests_of(REQUESTER, usize::MAX, turn));
        requests.check();
        assert_eq!(requests.bytes(), 25 * bytes_of(&key(1)));
    }

    #[test]
    fn a_request_ends_with_its_client_and_leaves_room_for_others() {
        let mut requests = Requests::new(HashSeed::new(1));
        for number in 0..1000 {
            assert!(track(&mut requests, key(number), REQUESTER, Nanos(number), 0));
        }
        assert!(track(&mut requests, key(u64::MAX), OTHER, Nanos(1), 0));
        assert_eq!(at(1, |turn| requests.remove_requests_of(REQUESTER, 10, turn)).0, 10);
        at(1, |turn| requests.remove_requests_of(REQUESTER, usize::MAX, turn));
        requests.check();
        assert_eq!((requests.count(), requests.due.len(), requests.subjects.len()), (1, 1, 1));
        assert_eq!(at(2, |turn| requests.take_reply(&key(u64::MAX), turn)).0, Some(OTHER));
    }
}
