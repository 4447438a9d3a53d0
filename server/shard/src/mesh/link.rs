//! The sending ends of links to other shards: queues of batches, bounded in bytes.

use super::interest::Interest;
use super::publisher_quota::PublisherQuota;
use super::stream_windows::StreamWindows;
use crate::base::ids::{ConnectionId, Nanos, PublisherId, ShardId, ShardSet};
use crate::base::lanes::{LANES, Lane, Scheduler};
use crate::budget::memory_accounting::OWN_BYTES_MIN;
use crate::budget::step_check;
use crate::budget::steps::{SMALL_REQUEST_BYTES, TurnLength};
use crate::event::turn::Turn;
use crate::limits::{Limits, Shares};
use crate::message::Message;
use crate::message::mesh_batch::{Forward, HEAD_BYTES, MeshBatch, Record};
use crate::message::mesh_run::RunFormat;
use crate::metrics::Counter;
use crate::monitoring::latency::ShortTime;
use ringbolt_protocol::nats::Span;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

/// Up to this multiple of the limit, a link accepts one small message from each unpaused publisher.
const FIRST_OF_EACH_TIMES: usize = 4;

/// How long a remote throttle request lasts. The other shard renews it as needed.
const THROTTLE_NANOS: u64 = 20_000_000;

/// The control backlog of a link at which subscribing clients are paused.
const CONTROL_BYTES_MAX: usize = 32 << 10;

/// A link keeps one buffer up to this size. Beside a larger batch, its allocation costs little.
const SPARE_BYTES_MAX: usize = 2 << 10;

/// The sending ends of a shard's links.
#[derive(Debug)]
pub struct Mesh {
    own: ShardId,
    limits: Rc<Limits>,
    links: Vec<Link>,
    turns: TurnLength,
    /// A bit for each shard that has an interactive client. All are set until the I/O layer says otherwise.
    interactive_shards: u128,
    pub interest: Interest,
    pub windows: StreamWindows,
}

/// The result of forwarding a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Forwarded {
    Taken,
    /// Queued. Pause the publisher until the link has space.
    QueuedAndPause(ConnectionId),
    /// Queued. Throttle the publisher for a remote subscriber.
    QueuedAndThrottle,
    Dropped,
    /// Dropped. Pause the publisher until the link has space.
    DroppedAndPause(ConnectionId),
}

impl Mesh {
    pub fn new(own: ShardId, limits: Rc<Limits>) -> Mesh {
        let batch_bytes = limits.mesh_batch_bytes;
        let slow_path_from = slow_path_from(batch_bytes, &limits);
        // The link to the shard itself feeds its streams and is never announced to the I/O layer.
        let links = (0..limits.shards)
            .map(|shard| Link {
                batch_bytes,
                slow_path_from,
                announced: shard == usize::from(own),
                ..Link::default()
            })
            .collect();
        Mesh {
            own,
            interest: Interest::new(limits.shards, own),
            windows: StreamWindows::new(&limits),
            links,
            turns: TurnLength::Long,
            interactive_shards: u128::MAX,
            limits,
        }
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        debug_assert_eq!(limits.shards, self.links.len(), "the shard count is fixed");
        self.limits = limits;
    }

    pub fn change_turns(&mut self, length: TurnLength) {
        self.turns = length;
        self.size_batches();
    }

    pub fn set_interactive_shards(&mut self, shards: u128) {
        self.interactive_shards = shards;
        self.size_batches();
    }

    /// Shortens the batches only where an interactive client's messages can wait behind them: to and from its
    /// shard, and on the way to the streams.
    fn size_batches(&mut self) {
        let is_interactive = |shard: ShardId| self.interactive_shards >> shard & 1 == 1;
        for (shard, link) in (0..).zip(&mut self.links) {
            let is_shared = shard == self.own || is_interactive(self.own) || is_interactive(shard);
            let turns = if is_shared { self.turns } else { TurnLength::Long };
            link.batch_bytes = turns.of_batch(self.limits.mesh_batch_bytes);
            // The next message recomputes the threshold.
            link.slow_path_from = 0;
        }
    }

    /// Hands one message to a link.
    #[inline]
    pub fn forward(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        debug_assert_ne!(shard, self.own, "expected another shard");
        let link = &self.links[usize::from(shard)];
        if link.pending_bytes() >= link.slow_path_from {
            return self.forward_slow_path(shard, forward, turn);
        }
        self.push_message(shard, forward, turn);
        Forwarded::Taken
    }

    /// Queues a message for the next turn of this shard's streams. A client's message is never dropped.
    pub fn forward_to_streams(&mut self, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        let publisher = forward.message.publication.publisher;
        let can_pause = self.can_pause(publisher);
        if !can_pause && !self.has_room_for_server(self.own) {
            turn.count_drops(Counter::DropsMeshFull, 1, forward.message);
            return Forwarded::Dropped;
        }
        let pauses =
            can_pause && self.pauses(self.own, publisher.connection, record_bytes(forward), turn.now);
        self.push_message(self.own, forward, turn);
        if pauses { Forwarded::QueuedAndPause(publisher.connection) } else { Forwarded::Taken }
    }

    /// Queues a client's block of so many messages and bytes for the next turn of this shard's streams.
    /// Returns whether to pause the client until the link has space.
    pub fn forward_block(
        &mut self,
        block: &Record<'_>,
        client: ConnectionId,
        (messages, bytes): (usize, usize),
        turn: &mut Turn<'_>,
    ) -> bool {
        let pauses = self.pauses(self.own, client, bytes, turn.now);
        turn.counters.add(Counter::MeshMessagesOut, messages as u64);
        self.push(self.own, block, turn);
        pauses
    }

    /// Hands a run to a link that is at most half full. `common` holds the fields that its messages share.
    pub fn forward_run(
        &mut self,
        shard: ShardId,
        common: &Forward<'_>,
        (format, input, spans): (RunFormat, &[u8], &[Span]),
        turn: &mut Turn<'_>,
    ) -> Forwarded {
        let (publisher, lane) = (common.message.publication.publisher, common.message.publication.lane());
        let bytes = if common.way.plain { input.len() } else { format.packed_bytes(spans) };
        let pauses = self.can_pause(publisher) && self.pauses(shard, publisher.connection, bytes, turn.now);
        turn.counters.add(Counter::MeshMessagesOut, spans.len() as u64);
        let write = |batch: &mut MeshBatch| batch.push_run(common, format, input, spans);
        let link = &mut self.links[usize::from(shard)];
        if link.append(Queue::Lane(lane), link.batch_bytes, turn.received, write) {
            turn.effects.mesh.push(shard);
        }
        if pauses { Forwarded::QueuedAndPause(publisher.connection) } else { Forwarded::Taken }
    }

    /// Counts a local publisher's bytes against its quota, if the link has a backlog. Returns whether the
    /// publisher has to be paused now.
    fn pauses(&mut self, shard: ShardId, publisher: ConnectionId, bytes: usize, now: Nanos) -> bool {
        let link = &mut self.links[usize::from(shard)];
        let sizes = (link.batch_bytes, SMALL_REQUEST_BYTES.min(self.limits.mesh_batch_bytes / 16));
        link.message_bytes() >= slow_path_from(link.batch_bytes, &self.limits)
            && link.exceeds_quota(publisher.slot, bytes, sizes, now)
            && link.paused.insert(publisher)
    }

    pub fn can_pause(&self, publisher: PublisherId) -> bool {
        publisher.shard == self.own && !publisher.is_server()
    }

    #[inline]
    fn push_message(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) {
        turn.counters.add(Counter::MeshMessagesOut, 1);
        let link = &mut self.links[usize::from(shard)];
        if link.push_message(forward, link.batch_bytes, turn.received) {
            turn.effects.mesh.push(shard);
        }
    }

    /// The slow path, for a link with a backlog or throttled publishers.
    #[cold]
    #[inline(never)]
    fn forward_slow_path(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        let forwarded = self.check_backlog(shard, forward, turn);
        if !matches!(forwarded, Forwarded::Dropped | Forwarded::DroppedAndPause(_)) {
            self.push_message(shard, forward, turn);
        }
        forwarded
    }

    /// Decides whether the link accepts a message, and which backpressure applies.
    fn check_backlog(&mut self, shard: ShardId, forward: &Forward<'_>, turn: &mut Turn<'_>) -> Forwarded {
        let link = &mut self.links[usize::from(shard)];
        let publisher = forward.message.publication.publisher;
        let PublisherId { shard: from, connection } = publisher;
        let is_full = link.pending_bytes() > self.limits.mesh_pending_bytes_max;
        // Pausing defers the publisher's further input. Only local publishers can be paused here.
        let may_wait = from == self.own && !publisher.is_server();
        let is_long = link.message_bytes() >= slow_path_from(link.batch_bytes, &self.limits);
        let sizes = (link.batch_bytes, SMALL_REQUEST_BYTES.min(self.limits.mesh_batch_bytes / 16));
        let is_new = may_wait
            && (is_full
                || is_long && link.exceeds_quota(connection.slot, record_bytes(forward), sizes, turn.now))
            && link.paused.insert(connection);
        // The server cannot be paused, so it may not use the headroom meant for paused publishers.
        if is_full && publisher.is_server() {
            turn.count_drops(Counter::DropsMeshFull, 1, forward.message);
            return Forwarded::Dropped;
        }
        let size = forward.message.publication.size(forward.message.subject);
        // Many publishers with one message each can fill the headroom for small messages.
        let most = if is_new && size.sent_bytes() <= OWN_BYTES_MIN.min(self.limits.mesh_part_bytes()) {
            FIRST_OF_EACH_TIMES * self.limits.mesh_pending_bytes_max
        } else {
            self.limits.link_bytes_max(size.bytes)
        };
        while link.pending_bytes() > most {
            let shed = link.shed_below(forward.message.publication.lane());
            turn.count_drops(Counter::DropsMeshFull, shed.max(1), forward.message);
            if shed == 0 && is_new {
                return Forwarded::DroppedAndPause(connection);
            } else if shed == 0 {
                return Forwarded::Dropped;
            }
        }
        if is_new {
            debug_assert!(link.announced, "the I/O layer was not notified");
            return Forwarded::QueuedAndPause(connection);
        }
        if is_full || !may_wait {
            return Forwarded::Taken;
        }
        link.expire_throttles(turn.now);
        if link.throttled.is_empty() {
            link.slow_path_from = slow_path_from(link.batch_bytes, &self.limits);
        }
        if link.is_throttled(connection, turn.now) { Forwarded::QueuedAndThrottle } else { Forwarded::Taken }
    }

    /// Throttles a local publisher for a subscriber on `shard`. Doing it here avoids the delay of the link's
    /// backlog.
    pub fn slow_down(&mut self, shard: ShardId, publisher: ConnectionId, now: Nanos) {
        let link = &mut self.links[usize::from(shard)];
        let until = Nanos(now.0 + THROTTLE_NANOS);
        link.throttled.insert(publisher, until);
        link.throttled_until.push_back((until, publisher));
        link.slow_path_from = 0;
    }

    /// Whether a publisher is throttled for a subscriber on `shard`.
    pub fn is_throttled(&self, shard: ShardId, publisher: PublisherId, now: Nanos) -> bool {
        publisher.shard == self.own && self.links[usize::from(shard)].is_throttled(publisher.connection, now)
    }

    /// Forwards a message together with the record that says what to do with it.
    pub fn relay(
        &mut self,
        shard: ShardId,
        head: &Record<'_>,
        forward: &Forward<'_>,
        turn: &mut Turn<'_>,
    ) -> Forwarded {
        let link = &self.links[usize::from(shard)];
        let is_short = link.pending_bytes() < link.slow_path_from;
        let forwarded = if is_short { Forwarded::Taken } else { self.check_backlog(shard, forward, turn) };
        if !matches!(forwarded, Forwarded::Dropped | Forwarded::DroppedAndPause(_)) {
            turn.counters.add(Counter::MeshMessagesOut, 1);
            let lane = Queue::Lane(forward.message.publication.lane());
            let write = |batch: &mut MeshBatch| {
                batch.push(head);
                batch.push_message(forward);
            };
            let link = &mut self.links[usize::from(shard)];
            if link.append(lane, link.batch_bytes, turn.received, write) {
                turn.effects.mesh.push(shard);
            }
        }
        forwarded
    }

    /// Offers a retained message. Returns whether the link had space.
    pub fn offer(
        &mut self,
        shard: ShardId,
        head: &Record<'_>,
        offer: &Forward<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        debug_assert_ne!(shard, self.own, "expected another shard");
        let link = &mut self.links[usize::from(shard)];
        let room = link.pending_bytes() <= self.limits.mesh_pending_bytes_max;
        if room {
            turn.counters.add(Counter::MeshMessagesOut, 1);
            if link.push_offer(head, offer, link.batch_bytes) {
                turn.effects.mesh.push(shard);
            }
        }
        room
    }

    /// Whether the backlog is so large that droppable records are dropped.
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

    /// Whether the link accepts the server's own messages to streams, beyond those that a window counts.
    pub fn has_room_for_server(&self, shard: ShardId) -> bool {
        !self.is_overfull(shard)
            || self.links[usize::from(shard)].pending_bytes()
                <= self.limits.memory_bytes_max / 4 + self.windows.unconfirmed_bytes()
    }

    /// Whether records are queued for this shard's streams.
    pub fn has_own(&self) -> bool {
        self.links[usize::from(self.own)].pending_bytes() > 0
    }

    /// Appends a record regardless of the backlog, since control records are few and small.
    #[inline]
    pub fn push(&mut self, shard: ShardId, record: &Record<'_>, turn: &mut Turn<'_>) {
        debug_assert!(
            shard != self.own
                || matches!(
                    record,
                    Record::Streams { .. } | Record::Block { .. } | Record::StreamMessage { .. }
                ),
            "the local link carries only stream records"
        );
        let link = &mut self.links[usize::from(shard)];
        if link.push(record, link.batch_bytes) {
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

    /// Sends the announcement that was numbered last to all other shards. Those in `acting` must act on it,
    /// so they are woken, and replies wait for their confirmation.
    pub fn announce(&mut self, record: &Record<'_>, acting: ShardSet, turn: &mut Turn<'_>) {
        for shard in 0..self.links.len() as ShardId {
            if shard != self.own {
                if acting.contains(shard) {
                    self.interest.await_confirmation(shard);
                }
                self.push_control(shard, record, acting.contains(shard) || self.interest.lags(shard), turn);
            }
        }
    }

    /// Like [`Mesh::push`], for a control record that may leave its receiver asleep.
    pub fn push_control(
        &mut self,
        shard: ShardId,
        record: &Record<'_>,
        is_urgent: bool,
        turn: &mut Turn<'_>,
    ) {
        let link = &mut self.links[usize::from(shard)];
        if link.push_control(record, link.batch_bytes, is_urgent) {
            turn.effects.mesh.push(shard);
        }
    }

    #[inline]
    pub fn has_control(&self, shard: ShardId) -> bool {
        !self.links[usize::from(shard)].control.is_empty()
    }

    /// Whether the control backlog for `shard` is so long that nothing more should be added.
    pub fn has_long_control(&self, shard: ShardId) -> bool {
        self.links[usize::from(shard)].control_bytes() > CONTROL_BYTES_MAX
    }

    /// The next batch of control records, which the caller posts to the mailbox of `shard` at once.
    pub fn take_control(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = if self.has_control(shard) { self.take(shard) } else { None }?;
        if !self.has_control(shard) {
            self.interest.mark_posted(shard);
        }
        Some(batch)
    }

    /// The next batch for another shard.
    #[inline]
    pub fn take(&mut self, shard: ShardId) -> Option<MeshBatch> {
        let batch = self.links[usize::from(shard)].take(self.limits.lane_shares)?;
        debug_assert!(!batch.is_empty(), "empty batch");
        Some(batch)
    }

    /// Does what [`Mesh::room`] would, if the link is empty and holds nobody back. Returns whether it did.
    #[inline]
    pub fn settle(&mut self, shard: ShardId) -> bool {
        debug_assert_ne!(shard, self.own, "expected another shard");
        let link = &mut self.links[usize::from(shard)];
        let is_idle = link.pending_bytes == 0 && link.quota.is_none() && link.paused.is_empty();
        link.announced &= !is_idle;
        is_idle
    }

    /// Keeps the buffer of a batch from `shard` for the next batch to it. That saves an allocation here, and
    /// a free into the other thread's heap.
    #[inline]
    pub fn recycle(&mut self, shard: ShardId, batch: MeshBatch) {
        let (buffer, spare) = (batch.into_buffer(), &mut self.links[usize::from(shard)].spare);
        if (spare.capacity()..=SPARE_BYTES_MAX).contains(&buffer.capacity()) {
            *spare = buffer;
        }
    }

    /// Handles free space on a link. Returns the publishers to resume.
    pub fn room(&mut self, shard: ShardId, turn: &mut Turn<'_>) -> BTreeSet<ConnectionId> {
        let link = &mut self.links[usize::from(shard)];
        if shard != self.own && link.room() {
            turn.effects.mesh.push(shard);
        }
        let is_over = link.quota.as_ref().is_none_or(|quota| quota.is_over(turn.now));
        let has_room = is_over && link.pending_bytes() <= self.limits.mesh_pending_bytes_max / 2;
        if !has_room && link.message_bytes() >= slow_path_from(link.batch_bytes, &self.limits) {
            return BTreeSet::new();
        }
        link.quota = None;
        std::mem::take(&mut link.paused)
    }

    /// The queued bytes and batches of all links.
    pub fn pending(&self) -> (usize, usize) {
        let bytes = self.links.iter().map(Link::pending_bytes).sum();
        (bytes, self.links.iter().map(Link::pending_batches).sum())
    }

    /// Whether clients that change interest must be paused. A later confirmation resumes them.
    pub fn is_flooded_with_interest(&self) -> bool {
        let is_long = |link: &Link| link.control_bytes() > CONTROL_BYTES_MAX;
        self.interest.is_far_behind() || !self.interest.is_confirmed() && self.links.iter().any(is_long)
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        assert!(self.links[usize::from(self.own)].announced, "the local link stays marked as announced");
        self.links.iter().for_each(Link::check);
        self.windows.check();
    }
}

/// The bytes that a message counts as in its publisher's quota.
fn record_bytes(forward: &Forward<'_>) -> usize {
    let Message { subject, publication } = forward.message;
    HEAD_BYTES + subject.len() + publication.payload.bytes().len()
}

/// The backlog from which publisher quotas apply.
fn slow_path_from(batch_bytes: usize, limits: &Limits) -> usize {
    batch_bytes.min(limits.mesh_pending_bytes_max)
}

/// The backlog for one shard.
#[derive(Debug, Default)]
pub struct Link {
    /// Interest and flow control records, which are sent first.
    control: VecDeque<MeshBatch>,
    /// Full batches, and behind them the one being filled.
    pending: VecDeque<MeshBatch>,
    /// Batches of the other lanes, while there are some.
    priority_queues: Option<Box<PriorityQueues>>,
    pending_bytes: usize,
    /// Smaller in short turns, because a request waits behind several batches.
    batch_bytes: usize,
    /// The size of the last batch, as a capacity hint for the next.
    last_bytes: usize,
    /// An empty buffer for the next batch.
    spare: Vec<u8>,
    /// The I/O layer was notified and has not taken the data yet.
    announced: bool,
    /// Allocated when a message is added to a backlog.
    quota: Option<Box<PublisherQuota>>,
    /// Local publishers that are paused until the backlog shrinks.
    paused: BTreeSet<ConnectionId>,
    /// Local publishers that are throttled for a remote subscriber, with their expiry.
    throttled: BTreeMap<ConnectionId, Nanos>,
    /// The same publishers in expiry order. A renewal adds a duplicate.
    throttled_until: VecDeque<(Nanos, ConnectionId)>,
    /// The backlog at which the slow path starts; 0 while publishers are throttled.
    slow_path_from: usize,
}

/// The lanes other than the normal one. Each batch belongs to one lane.
#[derive(Debug, Default)]
struct PriorityQueues {
    queues: [VecDeque<MeshBatch>; LANES],
    scheduler: Scheduler,
}

#[derive(Clone, Copy)]
enum Queue {
    Control,
    Lane(Lane),
}

impl Link {
    /// Counts a message against its publisher's quota: a quarter of a batch, but at least `little`. Returns
    /// whether to pause the publisher.
    fn exceeds_quota(
        &mut self,
        slot: u32,
        bytes: usize,
        (batch, little): (usize, usize),
        now: Nanos,
    ) -> bool {
        let quota = self.quota.get_or_insert_with(|| Box::new(PublisherQuota::since(now)));
        // Other publishers may have used up the shared counter.
        quota.is_used_up(slot, bytes, (batch / 4).max(little))
            && (bytes > little || !quota.is_only_queued(slot, self.pending_bytes + bytes))
    }

    fn is_throttled(&self, publisher: ConnectionId, now: Nanos) -> bool {
        self.throttled.get(&publisher).is_some_and(|until| *until > now)
    }

    fn expire_throttles(&mut self, now: Nanos) {
        while let Some(&(until, publisher)) = self.throttled_until.front()
            && until <= now
        {
            self.throttled_until.pop_front();
            if self.throttled.get(&publisher) == Some(&until) {
                self.throttled.remove(&publisher);
            }
        }
    }

    /// Appends a record. Returns whether to notify the I/O layer.
    #[must_use = "the edge takes only what it is told of"]
    pub fn push(&mut self, record: &Record<'_>, batch_bytes: usize) -> bool {
        if matches!(record, Record::Fence) {
            self.merge();
        }
        if record.overtakes_messages() {
            return self.push_control(record, batch_bytes, true);
        }
        self.append(Queue::Lane(Lane::Normal), batch_bytes, Nanos(0), |batch| batch.push(record))
    }

    #[must_use = "the edge takes only what it is told of"]
    fn push_control(&mut self, record: &Record<'_>, batch_bytes: usize, is_urgent: bool) -> bool {
        debug_assert!(record.overtakes_messages(), "expected a control record");
        self.append(Queue::Control, batch_bytes, Nanos(0), |batch| {
            batch.push(record);
            batch.is_urgent |= is_urgent;
        })
    }

    /// Appends a message to its lane. Returns whether to notify the I/O layer.
    #[inline]
    #[must_use = "the edge takes only what it is told of"]
    pub fn push_message(&mut self, forward: &Forward<'_>, batch_bytes: usize, received: Nanos) -> bool {
        let lane = forward.message.publication.lane();
        self.append(Queue::Lane(lane), batch_bytes, received, |batch| batch.push_message(forward))
    }

    /// Appends an offer to the normal lane, where it cannot be shed.
    #[cold]
    #[inline(never)]
    #[must_use = "the edge takes only what it is told of"]
    pub fn push_offer(&mut self, head: &Record<'_>, offer: &Forward<'_>, batch_bytes: usize) -> bool {
        self.append(Queue::Lane(Lane::Normal), batch_bytes, Nanos(0), |batch| {
            batch.push(head);
            batch.push_message(offer);
        })
    }

    #[inline(always)]
    fn append(
        &mut self,
        queue: Queue,
        batch_bytes: usize,
        received: Nanos,
        write: impl FnOnce(&mut MeshBatch),
    ) -> bool {
        step_check::record(1);
        let queue = match queue {
            Queue::Lane(Lane::Normal) => &mut self.pending,
            Queue::Lane(lane) => &mut self.priority_queues.get_or_insert_default().queues[lane as usize],
            Queue::Control => &mut self.control,
        };
        let batch = match queue.back_mut() {
            Some(last) if last.size_bytes() < batch_bytes => last,
            _ => {
                // The last record of a full batch exceeds the size, and growing would copy all the others.
                let capacity = if self.last_bytes < batch_bytes {
                    self.last_bytes + HEAD_BYTES
                } else {
                    2 * batch_bytes
                };
                let mut batch = if self.spare.capacity() > self.last_bytes {
                    MeshBatch::in_buffer(std::mem::take(&mut self.spare))
                } else {
                    MeshBatch::with_capacity(capacity)
                };
                batch.received = ShortTime::of(received);
                queue.push_back(batch);
                queue.back_mut().expect("pushed above")
            }
        };
        let before = batch.size_bytes();
        write(batch);
        debug_assert!(batch.size_bytes() > before, "the size must not be zero");
        self.pending_bytes += batch.size_bytes() - before;
        !std::mem::replace(&mut self.announced, true)
    }

    /// Takes the next batch. The I/O layer sends `Event::MeshRoom` once it has passed the batch on.
    #[inline]
    pub fn take(&mut self, shares: Shares) -> Option<MeshBatch> {
        let control = self.control.pop_front();
        let batch = match (control, &mut self.priority_queues) {
            (Some(batch), _) => batch,
            (None, None) => self.pending.pop_front()?,
            (None, Some(priority_queues)) => {
                let batch = priority_queues.take(&mut self.pending, shares)?;
                if priority_queues.queues.iter().all(VecDeque::is_empty) {
                    self.priority_queues = None;
                }
                batch
            }
        };
        if let Some(quota) = &mut self.quota {
            quota.left += batch.size_bytes();
        }
        debug_assert!(self.announced, "the I/O layer was not notified");
        debug_assert!(batch.size_bytes() <= self.pending_bytes, "accounting underflow");
        self.pending_bytes -= batch.size_bytes();
        self.last_bytes = batch.bytes_written();
        debug_assert!(self.pending_bytes == 0 || self.pending_batches() > 0, "bytes without a batch");
        Some(batch)
    }

    /// Drops the oldest batch of the lowest lane below `lane`. Returns its message count, or 0.
    pub fn shed_below(&mut self, lane: Lane) -> u64 {
        let Some(priority_queues) = &mut self.priority_queues else { return 0 };
        let lower = Lane::ALL.into_iter().rev().filter(|other| *other > lane && *other != Lane::Normal);
        for other in lower {
            if let Some(batch) = priority_queues.queues[other as usize].pop_front() {
                debug_assert!(batch.messages() > 0, "priority lanes hold only messages");
                debug_assert!(batch.size_bytes() <= self.pending_bytes, "accounting underflow");
                self.pending_bytes -= batch.size_bytes();
                return u64::from(batch.messages());
            }
        }
        0
    }

    /// Returns whether more is queued, in which case the I/O layer must be notified.
    #[must_use = "the edge takes only what it is told of"]
    pub fn room(&mut self) -> bool {
        self.announced = self.pending_bytes > 0;
        self.announced
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        assert_eq!(
            self.pending_bytes,
            self.queues().flatten().map(MeshBatch::size_bytes).sum::<usize>(),
            "bytes for another shard"
        );
        assert!(self.announced || self.pending_batches() == 0, "the I/O layer was not notified");
        self.queues().flatten().for_each(MeshBatch::check);
        let control = self.control.iter().map(MeshBatch::messages);
        assert_eq!(control.sum::<u32>(), 0, "message in the control queue");
    }

    fn queues(&self) -> impl Iterator<Item = &VecDeque<MeshBatch>> {
        let priority_queues = self.priority_queues.iter().flat_map(|priority_queues| &priority_queues.queues);
        priority_queues.chain([&self.pending, &self.control])
    }

    pub fn pending_bytes(&self) -> usize {
        self.pending_bytes
    }

    pub fn pending_batches(&self) -> usize {
        self.queues().map(VecDeque::len).sum()
    }

    /// The backlog without control records, which publishers do not cause.
    fn message_bytes(&self) -> usize {
        self.pending_bytes - self.control_bytes()
    }

    pub fn control_bytes(&self) -> usize {
        self.control.iter().map(MeshBatch::size_bytes).sum()
    }

    /// Merges the lanes in priority order, so that the next record is sent last.
    fn merge(&mut self) {
        let Some(mut priority_queues) = self.priority_queues.take() else { return };
        debug_assert!(
            priority_queues.queues[Lane::Normal as usize].is_empty(),
            "the normal lane has its own queue"
        );
        priority_queues.queues[Lane::Normal as usize] = std::mem::take(&mut self.pending);
        self.pending = priority_queues.queues.into_iter().flatten().collect();
    }
}

impl PriorityQueues {
    fn take(&mut self, normal: &mut VecDeque<MeshBatch>, shares: Shares) -> Option<MeshBatch> {
        let lane = self.scheduler.next(&self.heads(normal))?;
        let queue = if lane == Lane::Normal { &mut *normal } else { &mut self.queues[lane as usize] };
        let batch = queue.pop_front()?;
        let waits = self.heads(normal).map(|head| head > 0);
        debug_assert!(!batch.is_empty(), "empty batch");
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
