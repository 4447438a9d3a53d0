//! The sending ends of links to other shards: queues of batches, bounded in bytes.

use super::interest::Interest;
use super::publisher_quota::PublisherQuota;
use crate::base::ids::{ConnectionId, Nanos, PublisherId, ShardId, ShardSet};
use crate::base::lanes::{LANES, Lane, Scheduler};
use crate::budget::memory_accounting::OWN_BYTES_MIN;
use crate::budget::step_check;
use crate::budget::steps::{LITTLE_BYTES, TurnLength};
use crate::event::turn::Turn;
use crate::limits::{Limits, Shares};
use crate::message::Message;
use crate::message::mesh_batch::{Forward, HEAD_BYTES, MeshBatch, Record};
use crate::metrics::Counter;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// A link takes a small message of each publisher that it does not yet hold back, up to so many limits.
const FIRST_OF_EACH_TIMES: usize = 4;

/// For so long a publisher is believed to outrun a receiver of another shard; it is told so anew meanwhile.
const SLOWED_NANOS: u64 = 20_000_000;

/// What leaves before all else may be so much on each link before who makes it waits.
const CONTROL_BYTES_MAX: usize = 32 << 10;

/// The sending ends of a shard's links.
#[derive(Debug)]
pub struct Mesh {
    own: ShardId,
    limits: Rc<Limits>,
    links: Vec<Link>,
    /// Smaller in short turns: a request waits behind several.
    batch_bytes: usize,
    pub interest: Interest,
}

/// What became of a message for another shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Forwarded {
    Taken,
    /// It was taken, and its publisher is to be held back until the link has room.
    TakenHoldingBack(ConnectionId),
    /// It was taken, and its publisher outruns a receiver there.
    TakenOutrunning,
    Dropped,
    /// Likewise, and its publisher is to be held back.
    DroppedHoldingBack(ConnectionId),
}

impl Mesh {
    pub fn new(own: ShardId, limits: Rc<Limits>) -> Mesh {
        let careful_from = careful_from(limits.mesh_batch_bytes, &limits);
        // Its link to itself leads to its streams, and is not the edge's to be told of.
        let links = (0..limits.shards)
            .map(|shard| Link { careful_from, announced: shard == usize::from(own), ..Link::default() })
            .collect();
        Mesh {
            own,
            interest: Interest::new(limits.shards, own),
            links,
            batch_bytes: limits.mesh_batch_bytes,
            limits,
        }
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        debug_assert_eq!(limits.shards, self.links.len(), "shards are as many as at the start");
        self.limits = limits;
    }

    pub fn change_turns(&mut self, length: TurnLength) {
        self.batch_bytes = length.of_batch(self.limits.mesh_batch_bytes);
        // The next message has it worked out.
        self.links.iter_mut().for_each(|link| link.careful_from = 0);
    }

    /// Hands one message to a link.
    #[inline]
    pub fn forward(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        debug_assert_ne!(shard, self.own, "what is here is delivered here");
        let link = &self.links[usize::from(shard)];
        if link.pending_bytes() >= link.careful_from {
            return self.forward_with_care(shard, forward, turn);
        }
        self.push_message(shard, forward, turn);
        Forwarded::Taken
    }

    /// Queues a message for the next turn of this shard's streams, with the backpressure of any other link.
    pub fn forward_to_streams(&mut self, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        self.forward_with_care(self.own, forward, turn)
    }

    #[inline]
    fn push_message(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::MeshMessagesOut, 1);
        if self.links[usize::from(shard)].push_message(forward, self.batch_bytes) {
            turn.effects.mesh.push(shard);
        }
    }

    /// Likewise, over a link that has more than it should, or publishers to be slowed down.
    #[cold]
    #[inline(never)]
    fn forward_with_care(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        let forwarded = self.look_at_link(shard, forward, turn);
        if !matches!(forwarded, Forwarded::Dropped | Forwarded::DroppedHoldingBack(_)) {
            self.push_message(shard, forward, turn);
        }
        forwarded
    }

    /// Whether a message for such a link is taken, and what that means for its publisher.
    fn look_at_link(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        let link = &mut self.links[usize::from(shard)];
        let publisher = forward.message.publication.publisher;
        let PublisherId { shard: from, connection } = publisher;
        let is_full = link.pending_bytes() > self.limits.mesh_pending_bytes_max;
        // What it has said beyond this message waits with it. Publishers of others are not this shard's to
        // hold back.
        let may_wait = from == self.own && !publisher.is_server();
        let is_long = link.message_bytes() >= careful_from(self.batch_bytes, &self.limits);
        let sizes = (self.batch_bytes, LITTLE_BYTES.min(self.limits.mesh_batch_bytes / 16));
        let is_new = may_wait
            && (is_full || is_long && link.has_added_enough(forward, sizes, turn.now))
            && link.paused.insert(connection);
        // The server cannot be held back: what it says has no part of what is left for those who are.
        if is_full && publisher.is_server() {
            turn.counters.add(Counter::DropsMeshFull, 1);
            return Forwarded::Dropped;
        }
        let size = forward.message.publication.size(forward.message.subject);
        // A crowd, with one message each, can take all the room for small ones.
        let most = if is_new && size.sent_bytes() <= OWN_BYTES_MIN.min(self.limits.mesh_part_bytes()) {
            FIRST_OF_EACH_TIMES * self.limits.mesh_pending_bytes_max
        } else {
            self.limits.link_bytes_max(size.bytes)
        };
        while link.pending_bytes() > most {
            let shed = link.shed_below(forward.message.publication.lane());
            turn.counters.add(Counter::DropsMeshFull, shed.max(1));
            if shed == 0 && is_new {
                return Forwarded::DroppedHoldingBack(connection);
            } else if shed == 0 {
                return Forwarded::Dropped;
            }
        }
        if is_new {
            debug_assert!(link.announced, "the edge was told of what waits");
            return Forwarded::TakenHoldingBack(connection);
        }
        if is_full || !may_wait {
            return Forwarded::Taken;
        }
        link.forget_slowed(turn.now);
        if link.slowed.is_empty() {
            link.careful_from = careful_from(self.batch_bytes, &self.limits);
        }
        if link.is_slowed(connection, turn.now) { Forwarded::TakenOutrunning } else { Forwarded::Taken }
    }

    /// A publisher of this shard outruns a receiver of that one: for a while it is slowed down here, which
    /// what it has sent need not come to before.
    pub fn slow_down(&mut self, shard: ShardId, publisher: ConnectionId, now: Nanos) {
        let link = &mut self.links[usize::from(shard)];
        let until = Nanos(now.0 + SLOWED_NANOS);
        link.slowed.insert(publisher, until);
        link.slowed_until.push_back((until, publisher));
        link.careful_from = 0;
    }

    /// Whether it is.
    pub fn is_slowed(&self, shard: ShardId, publisher: PublisherId, now: Nanos) -> bool {
        publisher.shard == self.own && self.links[usize::from(shard)].is_slowed(publisher.connection, now)
    }

    /// Offers a message that is kept here. Returns whether the link has room for it.
    pub fn offer(
        &mut self,
        shard: ShardId,
        head: &Record<'_>,
        offer: &Forward<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        debug_assert_ne!(shard, self.own, "what is kept here is not offered here");
        let link = &mut self.links[usize::from(shard)];
        let room = link.pending_bytes() <= self.limits.mesh_pending_bytes_max;
        if room {
            turn.counters.add(Counter::MeshMessagesOut, 1);
            if link.push_offer(head, offer, self.batch_bytes) {
                turn.effects.mesh.push(shard);
            }
        }
        room
    }

    /// Whether a link has so much that what can be done without is not sent.
    pub fn is_overfull(&self, shard: ShardId) -> bool {
        self.links[usize::from(shard)].pending_bytes() > 2 * self.limits.mesh_pending_bytes_max
    }

    pub fn is_half_full(&self, shard: ShardId) -> bool {
        self.links[usize::from(shard)].pending_bytes() > self.limits.mesh_pending_bytes_max / 2
    }

    #[inline(never)]
    pub fn is_any_half_full(&self, shards: ShardSet) -> bool {
        shards.iter().any(|shard| self.is_half_full(shard))
    }

    /// Whether a client's message of so many bytes is taken.
    pub fn has_room_for(&self, shard: ShardId, bytes: usize) -> bool {
        self.links[usize::from(shard)].pending_bytes() <= self.limits.link_bytes_max(bytes)
    }

    /// Whether a client is to be held back from now on, until the link has room.
    pub fn holds_back(&mut self, shard: ShardId, client: ConnectionId) -> bool {
        self.is_half_full(shard) && self.links[usize::from(shard)].paused.insert(client)
    }

    /// Whether something waits for the streams of this shard.
    pub fn has_own(&self) -> bool {
        self.links[usize::from(self.own)].pending_bytes() > 0
    }

    /// Appends a record to a link whatever its length: control records are few and small.
    #[inline]
    pub fn push(&mut self, shard: ShardId, record: &Record<'_>, turn: &mut Turn<'_>) {
        debug_assert!(
            shard != self.own || matches!(record, Record::Streams { .. }),
            "only streams are there"
        );
        if self.links[usize::from(shard)].push(record, self.batch_bytes) {
            turn.effects.mesh.push(shard);
        }
    }

    pub fn broadcast(&mut self, record: &Record<'_>, turn: &mut Turn<'_>) {
        for shard in 0..self.links.len() as ShardId {
            if shard != self.own {
                self.push(shard, record, turn);
            }
        }
    }

    /// The next batch for another shard.
    pub fn take(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = self.links[usize::from(shard)].take(self.limits.lane_shares)?;
        debug_assert!(!batch.is_empty(), "a batch begins with a record");
        Some(batch)
    }

    /// There is room on a link again. Returns the publishers that need not be held back for it any longer.
    pub fn room(&mut self, shard: ShardId, turn: &mut Turn<'_>) -> BTreeSet<ConnectionId> {
        let link = &mut self.links[usize::from(shard)];
        if shard != self.own && link.room() {
            turn.effects.mesh.push(shard);
        }
        let is_over = link.added.as_ref().is_none_or(|added| added.is_over(turn.now));
        let has_room = is_over && link.pending_bytes() <= self.limits.mesh_pending_bytes_max / 2;
        if !has_room && link.message_bytes() >= careful_from(self.batch_bytes, &self.limits) {
            return BTreeSet::new();
        }
        link.added = None;
        std::mem::take(&mut link.paused)
    }

    /// Bytes and batches that wait for all shards.
    pub fn pending(&self) -> (usize, usize) {
        let bytes = self.links.iter().map(Link::pending_bytes).sum();
        (bytes, self.links.iter().map(Link::pending_batches).sum())
    }

    /// Whether so much interest is on its way that who changes more of it is to wait. It is confirmed then,
    /// whereupon they go on.
    pub fn is_flooded_with_interest(&self) -> bool {
        let is_long = |link: &Link| link.control_bytes() > CONTROL_BYTES_MAX;
        self.interest.is_far_behind() || !self.interest.is_in_force() && self.links.iter().any(is_long)
    }

    /// Recounts what waits.
    pub fn check(&self) {
        assert!(self.links[usize::from(self.own)].announced, "the edge is never told of its link to itself");
        self.links.iter().for_each(Link::check);
    }
}

/// Bytes that wait for a link from which on it is counted who adds how much.
fn careful_from(batch_bytes: usize, limits: &Limits) -> usize {
    batch_bytes.min(limits.mesh_pending_bytes_max)
}

/// What is pending for one other shard.
#[derive(Debug, Default)]
pub struct Link {
    /// What messages rely on, and what publishers wait for: it leaves before all else.
    control: VecDeque<MeshBatch>,
    /// Full batches, and behind them the one being filled.
    pending: VecDeque<MeshBatch>,
    /// Batches of the other lanes, while there are some.
    beside: Option<Box<PriorityQueues>>,
    pending_bytes: usize,
    /// What the batch last taken had: the next will need as much.
    last_bytes: usize,
    /// The edge was told to take a batch and has not come yet.
    announced: bool,
    /// Made with the first message that is added to much.
    added: Option<Box<PublisherQuota>>,
    /// Publishers of this shard held back until less waits.
    paused: BTreeSet<ConnectionId>,
    /// Publishers of this shard that outrun a receiver of the other, and until when that is believed.
    slowed: BTreeMap<ConnectionId, Nanos>,
    /// Likewise, by when that ends; one that was told so anew is there more than once.
    slowed_until: VecDeque<(Nanos, ConnectionId)>,
    /// Bytes from which on a message is looked at twice: none, while publishers are slowed down.
    careful_from: usize,
}

/// Messages of other lanes than the normal one; a batch is of one lane.
#[derive(Debug, Default)]
struct PriorityQueues {
    queues: [VecDeque<MeshBatch>; LANES],
    scheduler: Scheduler,
}

/// Where a record waits.
#[derive(Clone, Copy)]
enum Queue {
    Control,
    Lane(Lane),
}

impl Link {
    /// Counts what a message adds while much waits. Returns whether its publisher has added enough, which is
    /// a part of a batch and no less than what is little.
    fn has_added_enough(
        &mut self,
        forward: &Forward<'_>,
        (batch, little): (usize, usize),
        now: Nanos,
    ) -> bool {
        let Message { subject, publication } = forward.message;
        let bytes = HEAD_BYTES + subject.len() + publication.payload.bytes().len();
        let added = self.added.get_or_insert_with(|| Box::new(PublisherQuota::since(now)));
        let slot = publication.publisher.connection.slot;
        // Others may have used its count up.
        added.is_used_up(slot, bytes, (batch / 4).max(little))
            && (bytes > little || !added.is_its_only(slot, self.pending_bytes + bytes))
    }

    fn is_slowed(&self, publisher: ConnectionId, now: Nanos) -> bool {
        self.slowed.get(&publisher).is_some_and(|until| *until > now)
    }

    fn forget_slowed(&mut self, now: Nanos) {
        while let Some(&(until, publisher)) = self.slowed_until.front()
            && until <= now
        {
            self.slowed_until.pop_front();
            if self.slowed.get(&publisher) == Some(&until) {
                self.slowed.remove(&publisher);
            }
        }
    }

    /// Appends a record. Returns whether the edge must be told.
    #[must_use = "the edge takes only what it is told of"]
    pub fn push(&mut self, record: &Record<'_>, batch_bytes: usize) -> bool {
        if matches!(record, Record::Fence) {
            self.merge();
        }
        if record.leaves_first() {
            return self.append(Queue::Control, batch_bytes, |batch| batch.push(record));
        }
        self.append(Queue::Lane(Lane::Normal), batch_bytes, |batch| batch.push(record))
    }

    /// Likewise, a message to its lane.
    #[inline]
    #[must_use = "the edge takes only what it is told of"]
    pub fn push_message(&mut self, forward: &Forward<'_>, batch_bytes: usize) -> bool {
        let lane = forward.message.publication.lane();
        self.append(Queue::Lane(lane), batch_bytes, |batch| batch.push_message(forward))
    }

    /// Likewise, a message that is kept here: it is not shed on its way, whatever its lane is.
    #[cold]
    #[inline(never)]
    #[must_use = "the edge takes only what it is told of"]
    pub fn push_offer(&mut self, head: &Record<'_>, offer: &Forward<'_>, batch_bytes: usize) -> bool {
        self.append(Queue::Lane(Lane::Normal), batch_bytes, |batch| {
            batch.push(head);
            batch.push_message(offer);
        })
    }

    #[inline(always)]
    fn append(&mut self, queue: Queue, batch_bytes: usize, write: impl FnOnce(&mut MeshBatch)) -> bool {
        step_check::did(1);
        let queue = match queue {
            Queue::Lane(Lane::Normal) => &mut self.pending,
            Queue::Lane(lane) => &mut self.beside.get_or_insert_default().queues[lane as usize],
            Queue::Control => &mut self.control,
        };
        let batch = match queue.back_mut() {
            Some(last) if last.size_bytes() < batch_bytes => last,
            _ => {
                queue.push_back(MeshBatch::with_capacity(self.last_bytes.min(batch_bytes)));
                queue.back_mut().expect("pushed above")
            }
        };
        let before = batch.size_bytes();
        write(batch);
        debug_assert!(batch.size_bytes() > before, "a record has a length");
        self.pending_bytes += batch.size_bytes() - before;
        !std::mem::replace(&mut self.announced, true)
    }

    /// The next batch, in the order of its lane. The edge answers `Event::MeshRoom` once it is on its way.
    pub fn take(&mut self, shares: Shares) -> Option<MeshBatch> {
        let control = self.control.pop_front();
        let batch = match (control, &mut self.beside) {
            (Some(batch), _) => batch,
            (None, None) => self.pending.pop_front()?,
            (None, Some(beside)) => {
                let batch = beside.take(&mut self.pending, shares)?;
                if beside.queues.iter().all(VecDeque::is_empty) {
                    self.beside = None;
                }
                batch
            }
        };
        if let Some(added) = &mut self.added {
            added.left += batch.size_bytes();
        }
        debug_assert!(self.announced, "the edge takes what it was told of");
        debug_assert!(batch.size_bytes() <= self.pending_bytes, "what is taken was counted");
        self.pending_bytes -= batch.size_bytes();
        self.last_bytes = batch.bytes_written();
        debug_assert!(self.pending_bytes == 0 || self.pending_batches() > 0, "bytes wait in batches");
        Some(batch)
    }

    /// Drops the oldest batch of the least important lane below `lane`. Returns its messages; 0: none.
    pub fn shed_below(&mut self, lane: Lane) -> u64 {
        let Some(beside) = &mut self.beside else { return 0 };
        let lower = Lane::ALL.into_iter().rev().filter(|other| *other > lane && *other != Lane::Normal);
        for other in lower {
            if let Some(batch) = beside.queues[other as usize].pop_front() {
                debug_assert!(batch.messages() > 0, "beside the normal lane there are messages only");
                debug_assert!(batch.size_bytes() <= self.pending_bytes, "what is shed was counted");
                self.pending_bytes -= batch.size_bytes();
                return u64::from(batch.messages());
            }
        }
        0
    }

    /// There is room again. Returns whether more waits, and the edge must be told.
    #[must_use = "the edge takes only what it is told of"]
    pub fn room(&mut self) -> bool {
        self.announced = self.pending_bytes > 0;
        self.announced
    }

    /// Recounts what waits.
    pub fn check(&self) {
        assert_eq!(
            self.pending_bytes,
            self.queues().flatten().map(MeshBatch::size_bytes).sum::<usize>(),
            "bytes for another shard"
        );
        assert!(self.announced || self.pending_batches() == 0, "the edge was told of what waits");
        self.queues().flatten().for_each(MeshBatch::check);
        let control = self.control.iter().map(MeshBatch::messages);
        assert_eq!(control.sum::<u32>(), 0, "no message leaves before those that came before it");
    }

    fn queues(&self) -> impl Iterator<Item = &VecDeque<MeshBatch>> {
        let beside = self.beside.iter().flat_map(|beside| &beside.queues);
        beside.chain([&self.pending, &self.control])
    }

    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub fn pending_batches(&self) -> usize {
        self.queues().map(VecDeque::len).sum()
    }

    /// What waits of messages, whose publishers have no hand in the rest.
    fn message_bytes(&self) -> usize {
        self.pending_bytes - self.control_bytes()
    }

    /// Bytes that leave before all else.
    pub fn control_bytes(&self) -> usize {
        self.control.iter().map(MeshBatch::size_bytes).sum()
    }

    /// One queue again, the important first: what comes next must be last.
    fn merge(&mut self) {
        let Some(mut beside) = self.beside.take() else { return };
        debug_assert!(beside.queues[Lane::Normal as usize].is_empty(), "the normal lane waits by itself");
        beside.queues[Lane::Normal as usize] = std::mem::take(&mut self.pending);
        self.pending = beside.queues.into_iter().flatten().collect();
    }
}

impl PriorityQueues {
    fn take(&mut self, normal: &mut VecDeque<MeshBatch>, shares: Shares) -> Option<MeshBatch> {
        let lane = self.scheduler.next(&self.heads(normal))?;
        let queue = if lane == Lane::Normal { &mut *normal } else { &mut self.queues[lane as usize] };
        let batch = queue.pop_front()?;
        let waits = self.heads(normal).map(|head| head > 0);
        debug_assert!(!batch.is_empty(), "a lane without bytes is not served");
        self.scheduler.served(lane, batch.size_bytes(), waits, shares);
        Some(batch)
    }

    /// Bytes of the batch at the head of every lane.
    fn heads(&self, normal: &VecDeque<MeshBatch>) -> [usize; LANES] {
        let head = |queue: &VecDeque<MeshBatch>| queue.front().map_or(0, MeshBatch::size_bytes);
        std::array::from_fn(|lane| {
            head(if lane == Lane::Normal as usize { normal } else { &self.queues[lane] })
        })
    }
}

#[cfg(test)]
mod tests;
