//! The queue of large fan-outs, which reach a few thousand subscribers per turn. Only the publisher waits: it
//! is paused, which preserves its message order.
//!
//! Later messages of a remote publisher queue behind its large one, and its shard is asked to pause it. Few
//! fan-outs are active at once, because each holds a subscriber list. When the queue is full, the publisher
//! with the largest backlog loses its newest message.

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

/// Limit on active fan-outs.
const ACTIVE_MAX: usize = 8;

/// A subscriber list of at least this length is kept for reuse, for this long.
const SPARE_TARGETS_MIN: usize = 1 << 13;
const SPARE_NANOS: u64 = 1_000_000_000;

/// List entries prefaulted per increment. A page fault takes up to 10 µs.
const PREFAULTED_AT_ONCE: usize = 1 << 13;

/// Subscribers copied per increment. A longer list is moved out of its match set instead. Recomputing that
/// for the next message is mostly a copy too, but no increment makes two copies.
const COPIED_MAX: usize = 4 * PREFAULTED_AT_ONCE;

/// Memory per job, excluding subjects and payload.
const JOB_BYTES: usize = size_of::<FanOutJob>() + 64;

#[derive(Debug, Default)]
pub struct FanOutQueue {
    /// Each publisher's messages in order; only the first can be active. Boxed, because spare queue capacity
    /// is not accounted for.
    of: BTreeMap<PublisherId, VecDeque<Box<FanOutJob>>>,
    unstarted: Unstarted,
    /// Publishers with an active fan-out, in rotation, and publishers that wait to start one.
    active: VecDeque<PublisherId>,
    waiting: VecDeque<PublisherId>,
    /// Increments so far. They alternate between the two queues.
    pieces: u64,
    pub spare: SpareList,
}

/// Memory of the messages that can still be dropped, per publisher and in total.
#[derive(Debug, Default, PartialEq, Eq)]
struct Unstarted {
    of: BTreeMap<PublisherId, usize>,
    by_bytes: BTreeSet<(usize, PublisherId)>,
    bytes: usize,
}

impl Unstarted {
    /// Adds or subtracts a message, depending on `sum`.
    fn count(&mut self, job: &FanOutJob, sum: fn(usize, usize) -> usize) {
        if !job.may_be_dropped() {
            return;
        }
        let before = self.of.remove(&job.publisher).unwrap_or(0);
        self.by_bytes.remove(&(before, job.publisher));
        let after = sum(before, job.bytes());
        if after > 0 {
            self.of.insert(job.publisher, after);
            self.by_bytes.insert((after, job.publisher));
        }
        self.bytes = sum(self.bytes, job.bytes());
    }
}

/// The allocation of a finished subscriber list. Reusing it avoids page faults, which cost more than the
/// copy. It does its own memory accounting.
#[derive(Debug, Default)]
pub struct SpareList {
    list: Vec<Target>,
    since: Nanos,
}

impl SpareList {
    /// Returns a list with this capacity and, if it is very long, the number of entries to prefault.
    fn room_for(&mut self, count: usize, memory: &mut MemoryAccounting) -> (Vec<Target>, usize) {
        if count < SPARE_TARGETS_MIN {
            return (Vec::with_capacity(count), 0);
        }
        if count <= self.list.capacity() {
            return (self.take(memory), 0);
        }
        // Leave headroom for subscribers that join before the next message.
        (Vec::with_capacity(count * 9 / 8), if count > COPIED_MAX { count } else { 0 })
    }

    /// Keeps the list of a finished fan-out.
    pub fn keep(
        &mut self,
        Progress { mut targets, .. }: Progress,
        now: Nanos,
        memory: &mut MemoryAccounting,
    ) {
        if targets.len() >= SPARE_TARGETS_MIN && targets.capacity() > self.list.capacity() {
            self.take(memory);
            targets.clear();
            *self = SpareList { list: targets, since: now };
            memory.add(MemoryKind::FanOuts, self.bytes());
        }
    }

    pub fn tick(&mut self, now: Nanos, memory: &mut MemoryAccounting) {
        if now.since(self.since) >= SPARE_NANOS {
            self.take(memory);
        }
    }

    fn bytes(&self) -> usize {
        self.list.capacity() * size_of::<Target>()
    }

    fn take(&mut self, memory: &mut MemoryAccounting) -> Vec<Target> {
        memory.subtract(MemoryKind::FanOuts, self.bytes());
        std::mem::take(&mut self.list)
    }
}

/// The recipients of a queued message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Audience {
    /// Local plain subscriptions except those of one connection, and one member of each group on any shard.
    Everyone(Option<ConnectionId>),
    /// The recipients that another shard selected.
    FromShard { plain: bool, group: Option<Box<str>>, hops: u8 },
    /// The message was dropped. The job remains to hold its publisher's position.
    Nobody,
}

/// A message that is not fully delivered.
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
    /// The reply subject is not valid for native clients.
    pub foreign: bool,
    pub header_bytes: u32,
    pub deliveries: u16,
    pub payload: Bytes,
    pub to: Audience,
    /// The queue groups are already served.
    pub skips_groups: bool,
    /// The subscription count at publish time. Later subscriptions do not receive the message.
    pub made: u64,
    pub rest: Option<Progress>,
}

/// The remaining recipients of an active fan-out.
#[derive(Debug, Default)]
pub struct Progress {
    /// Entries of `targets` still to prefault, so that the copy takes no page faults.
    to_prefault: usize,
    pub is_listed: bool,
    pub targets: Vec<Target>,
    pub next_target: usize,
    pub groups: Box<[Rc<str>]>,
    pub next_group: usize,
    /// The subject is not valid for native clients.
    pub foreign: bool,
}

impl FanOutQueue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
    }

    /// Whether new messages of this publisher must queue behind earlier ones.
    #[cold]
    #[inline(never)]
    pub fn has_queued(&self, publisher: PublisherId) -> bool {
        self.of.contains_key(&publisher)
    }

    /// Dequeues the next publisher. It is queued again after its increment.
    pub fn next(&mut self) -> Option<PublisherId> {
        self.pieces += 1;
        let may_begin =
            self.active.len() < ACTIVE_MAX && (self.pieces.is_multiple_of(2) || self.active.is_empty());
        let fresh = if may_begin { self.waiting.pop_front() } else { None };
        fresh.or_else(|| self.active.pop_front())
    }

    /// Queues a message. Returns whether it is the publisher's only one.
    pub fn push(&mut self, job: FanOutJob) -> bool {
        let publisher = job.publisher;
        self.unstarted.count(&job, usize::add);
        let jobs = self.of.entry(publisher).or_default();
        jobs.push_back(Box::new(job));
        let is_only = jobs.len() == 1;
        if is_only {
            self.waiting.push_back(publisher);
        }
        is_only
    }

    /// Takes the first message of a dequeued publisher.
    pub fn take(&mut self, publisher: PublisherId) -> Option<Box<FanOutJob>> {
        let jobs = self.of.get_mut(&publisher)?;
        let job = jobs.pop_front()?;
        shrink_queue(jobs);
        self.unstarted.count(&job, usize::sub);
        Some(job)
    }

    /// If unstarted messages exceed `bytes_max`, drops the newest of the largest backlog. Returns the bytes
    /// freed.
    pub fn drop_beyond(&mut self, bytes_max: usize) -> Option<usize> {
        let &(_, publisher) = self.unstarted.by_bytes.last().filter(|_| self.unstarted.bytes > bytes_max)?;
        let jobs = self.of.get_mut(&publisher).expect("the publisher has a queued message");
        let mut job = jobs.pop_back().expect("the publisher has a queued message");
        debug_assert!(job.may_be_dropped(), "only the first job can be active or dropped");
        self.unstarted.count(&job, usize::sub);
        let bytes = job.bytes();
        if !jobs.is_empty() {
            shrink_queue(jobs);
            return Some(bytes);
        }
        job.to = Audience::Nobody;
        (job.subject, job.reply, job.header_bytes, job.payload) = Default::default();
        jobs.push_back(job);
        Some(bytes - JOB_BYTES)
    }

    /// Whether a dequeued publisher has another message.
    pub fn has_more_of(&self, publisher: PublisherId) -> bool {
        self.of.get(&publisher).is_some_and(|jobs| !jobs.is_empty())
    }

    /// Requeues an active fan-out.
    pub fn give_back(&mut self, job: Box<FanOutJob>) {
        debug_assert!(job.rest.is_some(), "the job is active");
        self.active.push_back(job.publisher);
        self.of.entry(job.publisher).or_default().push_front(job);
    }

    /// Completes a message. Returns whether it was the publisher's last.
    pub fn finish(&mut self, publisher: PublisherId) -> bool {
        let over = self.of.get(&publisher).is_none_or(VecDeque::is_empty);
        if over {
            self.of.remove(&publisher);
        } else {
            self.waiting.push_back(publisher);
        }
        over
    }

    /// Memory of the few subscriber lists.
    pub fn lists_bytes(&self) -> usize {
        let active =
            self.active.iter().filter_map(|publisher| self.of.get(publisher)?.front()?.rest.as_ref());
        active.map(Progress::bytes).sum::<usize>() + self.spare.bytes()
    }

    /// Approximate memory use.
    fn bytes(&self) -> usize {
        self.of.values().flatten().map(|job| job.bytes()).sum::<usize>() + self.spare.bytes()
    }

    /// Verifies the queues and returns their memory use.
    pub fn check(&self) -> usize {
        let mut waiting: Vec<PublisherId> = self.active.iter().chain(&self.waiting).copied().collect();
        waiting.sort_unstable();
        assert!(waiting.iter().eq(self.of.keys()), "each publisher is queued once");
        assert!(self.of.values().all(|jobs| !jobs.is_empty()), "empty queues are removed");
        let active =
            |publisher| self.of[publisher].iter().map(|job| usize::from(job.rest.is_some())).sum::<usize>();
        assert!(self.active.iter().all(|publisher| active(publisher) == 1), "one active job per publisher");
        assert!(self.waiting.iter().all(|publisher| active(publisher) == 0), "waiting jobs are not active");
        let mut unstarted = Unstarted::default();
        self.of.values().flatten().for_each(|job| unstarted.count(job, usize::add));
        assert_eq!(unstarted, self.unstarted, "droppable bytes");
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
            skips_groups: false,
            made,
            rest: None,
        }
    }

    /// Local server messages have their own limit, and one may be the only copy of a dead letter.
    fn may_be_dropped(&self) -> bool {
        match self.to {
            Audience::Everyone(_) => self.rest.is_none() && !self.publisher.is_server(),
            Audience::FromShard { .. } => self.rest.is_none(),
            Audience::Nobody => false,
        }
    }

    pub fn header_options(&self, unix_epoch_nanos: u64) -> HeaderOptions<'_> {
        let block = &self.payload[..self.header_bytes as usize];
        if block.is_empty() { HeaderOptions::PLAIN } else { HeaderOptions::read(block, unix_epoch_nanos) }
    }

    pub fn publication<'p>(
        &'p self,
        header_options: &'p HeaderOptions<'p>,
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
            header_options,
            header_bytes: self.header_bytes,
            deliveries: self.deliveries,
            payload,
            ..Publication::EMPTY
        }
    }

    pub fn hops(&self) -> u8 {
        match self.to {
            Audience::Everyone(_) | Audience::Nobody => 0,
            Audience::FromShard { hops, .. } => hops,
        }
    }

    fn plain_of<'r>(&self, match_set: &'r MatchSet) -> &'r [Target] {
        if matches!(self.to, Audience::FromShard { plain: false, .. }) { &[] } else { &match_set.plain }
    }

    /// Allocates the subscriber list.
    pub fn begin(
        &self,
        match_set: &MatchSet,
        spare: &mut SpareList,
        memory: &mut MemoryAccounting,
    ) -> Progress {
        let (targets, to_prefault) = spare.room_for(self.plain_of(match_set).len(), memory);
        Progress { targets, to_prefault, ..Progress::default() }
    }

    /// Lists the recipients. Returns true if the plain subscriptions are too many to copy and must be moved.
    pub fn list(&self, match_set: &MatchSet, rest: &mut Progress) -> bool {
        rest.groups = match &self.to {
            _ if self.skips_groups => Box::default(),
            Audience::Everyone(_) => match_set.groups.iter().map(|group| Rc::clone(&group.name)).collect(),
            Audience::FromShard { group, .. } => group.iter().map(|name| Rc::from(&**name)).collect(),
            Audience::Nobody => Box::default(),
        };
        rest.targets.clear();
        (rest.is_listed, rest.foreign) = (true, match_set.foreign);
        let plain = self.plain_of(match_set);
        let are_too_many = plain.len() > COPIED_MAX;
        if !are_too_many {
            rest.targets.extend_from_slice(plain);
        }
        are_too_many
    }

    pub fn bytes(&self) -> usize {
        let reply = self.reply.as_ref().map_or(0, |reply| reply.len());
        JOB_BYTES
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

    /// Prefaults one increment of a new list. Returns whether any was left.
    pub fn prefault(&mut self) -> bool {
        let some = self.to_prefault.min(PREFAULTED_AT_ONCE);
        self.to_prefault -= some;
        self.targets.resize(self.targets.len() + some, Target { subscription: u32::MAX, slot: u32::MAX });
        some > 0
    }

    /// Whether the next increment builds the list or may reach the groups, whose members must be current.
    pub fn needs_match_set(&self, targets: usize) -> bool {
        if !self.is_listed {
            return self.to_prefault == 0;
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

    fn job(slot: u32, number: u64, bytes: usize) -> FanOutJob {
        let publisher = PublisherId { shard: 0, connection: ConnectionId { slot, generation: 1 } };
        let payload = vec![0; bytes];
        let (payload, correlation_id) = (Payload::Copied(&payload), number);
        let publication = Publication { publisher, payload, correlation_id, ..Publication::EMPTY };
        FanOutJob::of(&Message { subject: "a", publication: &publication }, 0, Audience::Everyone(None), 0)
    }

    #[test]
    fn the_largest_backlog_loses_its_newest_messages_and_keeps_its_position() {
        let mut fan_outs = FanOutQueue::default();
        let said = [(1, 1000), (2, 10), (1, 1000), (3, 9000), (1, 1000), (2, 10)];
        (0..).zip(said).for_each(|(number, (slot, bytes))| _ = fan_outs.push(job(slot, number, bytes)));
        let before = fan_outs.check();
        let freed: Vec<usize> = std::iter::from_fn(|| fan_outs.drop_beyond(2500 + 4 * JOB_BYTES)).collect();
        assert_eq!(freed, [9001, 1001 + JOB_BYTES]);
        assert_eq!(fan_outs.check(), before - freed.iter().sum::<usize>());
        let mut left = Vec::new();
        while let Some(publisher) = fan_outs.next() {
            let job = fan_outs.take(publisher).expect("the job is queued");
            left.push((job.to != Audience::Nobody).then_some(job.correlation_id));
            fan_outs.finish(publisher);
        }
        assert_eq!(left, [Some(0), Some(1), None, Some(2), Some(5)]);
        assert_eq!(fan_outs.check(), 0);
        let publisher = PublisherId { shard: 0, connection: ConnectionId::NOBODY };
        fan_outs.push(FanOutJob { publisher, ..job(0, 6, 9000) });
        assert_eq!(fan_outs.drop_beyond(0), None, "accepted server messages are not dropped");
    }
}
