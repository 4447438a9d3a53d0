//! Messages to very many receivers are delivered in pieces, a few thousand a turn: nobody waits for all of
//! them but their publisher, which says no more until then, so that what it says stays in order.
//!
//! What another shard's publisher says is kept behind such a message of its, in order, and its own shard is
//! told to hold it back. Few are begun at a time: each has a list of its receivers. When too much waits that
//! is not begun, the publisher of whom most waits loses its last message.

use crate::base::ids::{AccountId, ConnectionId, Nanos, PublisherId};
use crate::budget::memory_accounting::{MemoryAccounting, MemoryKind};
use crate::collections::segmented_map::shrink_queue;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::router::{MatchSet, Target};
use bytes::Bytes;
use ringbolt_protocol::command::Flags;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Add, Sub};
use std::rc::Rc;

/// Messages that are begun at a time.
const BEGUN_MAX: usize = 8;

/// A list of so many receivers is kept for the next message, and for so long.
const SPARE_TARGETS_MIN: usize = 1 << 13;
const SPARE_NANOS: u64 = 1_000_000_000;

/// Places of a new list that are written to in a piece: a page that the kernel gives takes up to 10 µs.
const TOUCHED_AT_ONCE: usize = 1 << 13;

/// Receivers that are copied in a piece. A longer list is taken from its route, which is found anew for the
/// next message: that is mostly a copy too, and no piece makes two.
const COPIED_MAX: usize = 4 * TOUCHED_AT_ONCE;

/// What a message takes here beside its texts and payload.
const PART_BYTES: usize = size_of::<FanOutJob>() + 64;

/// See the module.
#[derive(Debug, Default)]
pub struct FanOutQueue {
    /// What each publisher has said, in order; of those that are begun, the first. Boxed, as the room
    /// that a queue has to spare is not counted.
    of: BTreeMap<PublisherId, VecDeque<Box<FanOutJob>>>,
    unbegun: Unstarted,
    /// Publishers whose first message is begun, in turn, and behind them those that wait for that.
    begun: VecDeque<PublisherId>,
    line: VecDeque<PublisherId>,
    /// Pieces delivered so far: they come from either in turn.
    pieces: u64,
    pub spare: SpareList,
}

/// Memory of the messages that may yet be dropped: of each publisher that has some, and of all.
#[derive(Debug, Default, PartialEq, Eq)]
struct Unstarted {
    of: BTreeMap<PublisherId, usize>,
    by_bytes: BTreeSet<(usize, PublisherId)>,
    bytes: usize,
}

impl Unstarted {
    /// A message comes or goes, by whether `sum` adds or subtracts.
    fn count(&mut self, part: &FanOutJob, sum: fn(usize, usize) -> usize) {
        if !part.may_be_dropped() {
            return;
        }
        let before = self.of.remove(&part.publisher).unwrap_or(0);
        self.by_bytes.remove(&(before, part.publisher));
        let after = sum(before, part.bytes());
        if after > 0 {
            self.of.insert(part.publisher, after);
            self.by_bytes.insert((after, part.publisher));
        }
        self.bytes = sum(self.bytes, part.bytes());
    }
}

/// The memory of a long list of receivers that is done with. To copy the next one there takes a fraction of
/// what it takes to memory that the kernel has yet to give. It counts itself in the ledger.
#[derive(Debug, Default)]
pub struct SpareList {
    list: Vec<Target>,
    since: Nanos,
}

impl SpareList {
    /// Room for so many, and for how many of them the kernel has yet to give memory, if those are very many.
    fn room_for(&mut self, count: usize, ledger: &mut MemoryAccounting) -> (Vec<Target>, usize) {
        if count < SPARE_TARGETS_MIN {
            return (Vec::with_capacity(count), 0);
        }
        if count <= self.list.capacity() {
            return (self.take(ledger), 0);
        }
        // Some more may have come by the next message.
        (Vec::with_capacity(count * 9 / 8), if count > COPIED_MAX { count } else { 0 })
    }

    /// Of a message that is delivered.
    pub fn keep(
        &mut self,
        Progress { mut targets, .. }: Progress,
        now: Nanos,
        ledger: &mut MemoryAccounting,
    ) {
        if targets.len() >= SPARE_TARGETS_MIN && targets.capacity() > self.list.capacity() {
            self.take(ledger);
            targets.clear();
            *self = SpareList { list: targets, since: now };
            ledger.add(MemoryKind::Wide, self.bytes());
        }
    }

    pub fn pass_time(&mut self, now: Nanos, ledger: &mut MemoryAccounting) {
        if now.since(self.since) >= SPARE_NANOS {
            self.take(ledger);
        }
    }

    fn bytes(&self) -> usize {
        self.list.capacity() * size_of::<Target>()
    }

    fn take(&mut self, ledger: &mut MemoryAccounting) -> Vec<Target> {
        ledger.subtract(MemoryKind::Wide, self.bytes());
        std::mem::take(&mut self.list)
    }
}

/// Whom a message is for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Audience {
    /// All plain subscriptions here but those of one connection, and one member of every group, wherever.
    Everyone(Option<ConnectionId>),
    /// What another shard says of it.
    OfShard { plain: bool, group: Option<Box<str>>, hops: u8 },
    /// It was dropped, and keeps the place of its publisher.
    Nobody,
}

/// A message that is not delivered whole.
#[derive(Debug)]
pub struct FanOutJob {
    pub publisher: PublisherId,
    pub account: AccountId,
    pub flags: Flags,
    pub timestamp_nanos: u64,
    pub correlation_id: u64,
    pub subject: Box<str>,
    pub subject_hash: u64,
    pub reply: Option<Box<[u8]>>,
    /// The reply subject is beyond what native clients are promised.
    pub foreign: bool,
    pub header_bytes: u32,
    pub deliveries: u16,
    pub payload: Bytes,
    pub to: Audience,
    /// Subscriptions made here before it was published: later ones do not get it.
    pub made: u64,
    pub rest: Option<Progress>,
}

/// Who is yet to get a message that is begun.
#[derive(Debug, Default)]
pub struct Progress {
    /// Places of `targets` that are written to before it is listed, so that the copy waits for no page.
    untouched: usize,
    pub is_listed: bool,
    pub targets: Vec<Target>,
    pub next_target: usize,
    pub groups: Box<[Rc<str>]>,
    pub next_group: usize,
    /// Of the route.
    pub foreign: bool,
}

impl FanOutQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
    }

    /// Whether what that publisher says waits for what it said.
    #[cold]
    #[inline(never)]
    pub fn concerns(&self, publisher: PublisherId) -> bool {
        self.of.contains_key(&publisher)
    }

    /// Who is next; it has no place until a piece of what it said is delivered.
    pub fn next(&mut self) -> Option<PublisherId> {
        self.pieces += 1;
        let may_begin =
            self.begun.len() < BEGUN_MAX && (self.pieces.is_multiple_of(2) || self.begun.is_empty());
        let fresh = if may_begin { self.line.pop_front() } else { None };
        fresh.or_else(|| self.begun.pop_front())
    }

    /// A message waits. Returns whether it is the only one of its publisher.
    pub fn push(&mut self, part: FanOutJob) -> bool {
        let publisher = part.publisher;
        self.unbegun.count(&part, usize::add);
        let parts = self.of.entry(publisher).or_default();
        parts.push_back(Box::new(part));
        let is_only = parts.len() == 1;
        if is_only {
            self.line.push_back(publisher);
        }
        is_only
    }

    /// The first message of a publisher that has no place, to go on with.
    pub fn take(&mut self, publisher: PublisherId) -> Option<Box<FanOutJob>> {
        let parts = self.of.get_mut(&publisher)?;
        let part = parts.pop_front()?;
        shrink_queue(parts);
        self.unbegun.count(&part, usize::sub);
        Some(part)
    }

    /// If more than so many bytes are not begun, drops the last message of the publisher that has most.
    /// Returns the memory that this frees.
    pub fn drop_beyond(&mut self, bytes_max: usize) -> Option<usize> {
        let &(_, publisher) = self.unbegun.by_bytes.last().filter(|_| self.unbegun.bytes > bytes_max)?;
        let parts = self.of.get_mut(&publisher).expect("who has bytes waits");
        let mut part = parts.pop_back().expect("who has bytes has a message");
        debug_assert!(part.may_be_dropped(), "only the first is begun or dropped");
        self.unbegun.count(&part, usize::sub);
        let bytes = part.bytes();
        if !parts.is_empty() {
            shrink_queue(parts);
            return Some(bytes);
        }
        part.to = Audience::Nobody;
        (part.subject, part.reply, part.header_bytes, part.payload) = Default::default();
        parts.push_back(part);
        Some(bytes - PART_BYTES)
    }

    /// Whether there is another message of a publisher that has no place.
    pub fn has_more_of(&self, publisher: PublisherId) -> bool {
        self.of.get(&publisher).is_some_and(|parts| !parts.is_empty())
    }

    /// It is begun, and goes on later.
    pub fn give_back(&mut self, part: Box<FanOutJob>) {
        debug_assert!(part.rest.is_some(), "it is begun");
        self.begun.push_back(part.publisher);
        self.of.entry(part.publisher).or_default().push_front(part);
    }

    /// It was delivered. Returns whether its publisher has said no more.
    pub fn finish(&mut self, publisher: PublisherId) -> bool {
        let over = self.of.get(&publisher).is_none_or(VecDeque::is_empty);
        if over {
            self.of.remove(&publisher);
        } else {
            self.line.push_back(publisher);
        }
        over
    }

    /// Memory of lists of receivers, which are few.
    pub fn lists_bytes(&self) -> usize {
        let begun = self.begun.iter().filter_map(|publisher| self.of.get(publisher)?.front()?.rest.as_ref());
        begun.map(Progress::bytes).sum::<usize>() + self.spare.bytes()
    }

    /// Memory that all of it takes.
    fn bytes(&self) -> usize {
        self.of.values().flatten().map(|part| part.bytes()).sum::<usize>() + self.spare.bytes()
    }

    /// Recounts who waits. Returns the memory that it takes.
    pub fn check(&self) -> usize {
        let mut waiting: Vec<PublisherId> = self.begun.iter().chain(&self.line).copied().collect();
        waiting.sort_unstable();
        assert!(waiting.iter().eq(self.of.keys()), "every publisher that waits has one place");
        assert!(self.of.values().all(|parts| !parts.is_empty()), "who has said all is forgotten");
        let begun =
            |publisher| self.of[publisher].iter().map(|part| usize::from(part.rest.is_some())).sum::<usize>();
        assert!(self.begun.iter().all(|publisher| begun(publisher) == 1), "one at a time is begun");
        assert!(self.line.iter().all(|publisher| begun(publisher) == 0), "and of the others none");
        let mut unbegun = Unstarted::default();
        self.of.values().flatten().for_each(|part| unbegun.count(part, usize::add));
        assert_eq!(unbegun, self.unbegun, "what may be dropped");
        self.bytes()
    }
}

impl FanOutJob {
    pub fn of(message: &Message<'_>, subject_hash: u64, to: Audience, made: u64) -> FanOutJob {
        let publication = message.publication;
        let payload = match publication.payload {
            Payload::Copied(bytes) => Bytes::copy_from_slice(bytes),
            Payload::Shared(bytes) => bytes.clone(),
        };
        FanOutJob {
            publisher: publication.publisher,
            account: publication.account,
            flags: publication.flags,
            timestamp_nanos: publication.timestamp_nanos,
            correlation_id: publication.correlation_id,
            subject: message.subject.into(),
            subject_hash,
            reply: publication.reply.map(Into::into),
            foreign: publication.foreign,
            header_bytes: publication.header_bytes,
            deliveries: publication.deliveries,
            payload,
            to,
            made,
            rest: None,
        }
    }

    /// What the server says here has a bound of its own, and may be a letter that is kept no longer.
    fn may_be_dropped(&self) -> bool {
        match self.to {
            Audience::Everyone(_) => self.rest.is_none() && !self.publisher.is_server(),
            Audience::OfShard { .. } => self.rest.is_none(),
            Audience::Nobody => false,
        }
    }

    pub fn marks(&self, unix_epoch_nanos: u64) -> HeaderOptions<'_> {
        let block = &self.payload[..self.header_bytes as usize];
        if block.is_empty() { HeaderOptions::PLAIN } else { HeaderOptions::read(block, unix_epoch_nanos) }
    }

    pub fn publication<'p>(
        &'p self,
        marks: &'p HeaderOptions<'p>,
        shared_bytes_min: usize,
    ) -> Publication<'p> {
        let payload = if self.payload.len() >= shared_bytes_min {
            Payload::Shared(&self.payload)
        } else {
            Payload::Copied(&self.payload)
        };
        Publication {
            publisher: self.publisher,
            account: self.account,
            flags: self.flags,
            timestamp_nanos: self.timestamp_nanos,
            correlation_id: self.correlation_id,
            reply: self.reply.as_deref(),
            foreign: self.foreign,
            marks,
            header_bytes: self.header_bytes,
            deliveries: self.deliveries,
            payload,
            ..Publication::EMPTY
        }
    }

    pub fn hops(&self) -> u8 {
        match self.to {
            Audience::Everyone(_) | Audience::Nobody => 0,
            Audience::OfShard { hops, .. } => hops,
        }
    }

    fn plain_of<'r>(&self, route: &'r MatchSet) -> &'r [Target] {
        if matches!(self.to, Audience::OfShard { plain: false, .. }) { &[] } else { &route.plain }
    }

    /// Makes room for the list of who gets it.
    pub fn begin(&self, route: &MatchSet, spare: &mut SpareList, ledger: &mut MemoryAccounting) -> Progress {
        let (targets, untouched) = spare.room_for(self.plain_of(route).len(), ledger);
        Progress { targets, untouched, ..Progress::default() }
    }

    /// Lists who gets it. Returns whether the plain subscriptions are too many to copy, and yet to be taken.
    pub fn list(&self, route: &MatchSet, rest: &mut Progress) -> bool {
        rest.groups = match &self.to {
            Audience::Everyone(_) => route.groups.iter().map(|group| Rc::clone(&group.name)).collect(),
            Audience::OfShard { group, .. } => group.iter().map(|name| Rc::from(&**name)).collect(),
            Audience::Nobody => Box::default(),
        };
        rest.targets.clear();
        (rest.is_listed, rest.foreign) = (true, route.foreign);
        let plain = self.plain_of(route);
        let are_too_many = plain.len() > COPIED_MAX;
        if !are_too_many {
            rest.targets.extend_from_slice(plain);
        }
        are_too_many
    }

    pub fn bytes(&self) -> usize {
        let reply = self.reply.as_ref().map_or(0, |reply| reply.len());
        PART_BYTES
            + self.subject.len()
            + reply
            + self.payload.len()
            + self.rest.as_ref().map_or(0, Progress::bytes)
    }
}

impl Progress {
    fn bytes(&self) -> usize {
        self.targets.capacity() * size_of::<Target>() + self.groups.len() * size_of::<Rc<str>>()
    }

    /// Writes to some more of a new list, which is a piece. Returns whether there was any.
    pub fn touch_some(&mut self) -> bool {
        let some = self.untouched.min(TOUCHED_AT_ONCE);
        self.untouched -= some;
        self.targets.resize(self.targets.len() + some, Target { subscription: u32::MAX, slot: u32::MAX });
        some > 0
    }

    /// Whether a piece for so many subscriptions lists them, or may come to groups, whose members are those
    /// of that moment.
    pub fn needs_route(&self, targets: usize) -> bool {
        if !self.is_listed {
            return self.untouched == 0;
        }
        self.next_group < self.groups.len() && self.targets.len() - self.next_target <= targets
    }

    pub fn is_over(&self) -> bool {
        self.next_target == self.targets.len() && self.next_group == self.groups.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(slot: u32, number: u64, bytes: usize) -> FanOutJob {
        let publisher = PublisherId { shard: 0, connection: ConnectionId { slot, generation: 1 } };
        let payload = vec![0; bytes];
        let (payload, correlation_id) = (Payload::Copied(&payload), number);
        let publication = Publication { publisher, payload, correlation_id, ..Publication::EMPTY };
        FanOutJob::of(&Message { subject: "a", publication: &publication }, 0, Audience::Everyone(None), 0)
    }

    #[test]
    fn who_has_most_loses_its_last_messages_and_keeps_its_place() {
        let mut wide = FanOutQueue::default();
        let said = [(1, 1000), (2, 10), (1, 1000), (3, 9000), (1, 1000), (2, 10)];
        (0..).zip(said).for_each(|(number, (slot, bytes))| _ = wide.push(part(slot, number, bytes)));
        let before = wide.check();
        let freed: Vec<usize> = std::iter::from_fn(|| wide.drop_beyond(2500 + 4 * PART_BYTES)).collect();
        assert_eq!(freed, [9001, 1001 + PART_BYTES]);
        assert_eq!(wide.check(), before - freed.iter().sum::<usize>());
        let mut left = Vec::new();
        while let Some(publisher) = wide.next() {
            let part = wide.take(publisher).expect("it waits");
            left.push((part.to != Audience::Nobody).then_some(part.correlation_id));
            wide.finish(publisher);
        }
        assert_eq!(left, [Some(0), Some(1), None, Some(2), Some(5)]);
        assert_eq!(wide.check(), 0);
        let publisher = PublisherId { shard: 0, connection: ConnectionId::NOBODY };
        wide.push(FanOutJob { publisher, ..part(0, 6, 9000) });
        assert_eq!(wide.drop_beyond(0), None, "what the server has accepted of its own stays");
    }
}
