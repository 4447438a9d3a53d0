//! The output side of connections: subscriptions, outboxes, backpressure and slow consumers.

mod backpressure;
pub(crate) mod buffer_pool;
pub(crate) mod clock;
mod deadline_queue;
mod deliver;
mod deliver_run;
mod discarded;
mod expired;
mod frame_scan;
mod latency;
mod long_ids;
mod memory_pressure;
mod mixed_run;
pub(crate) mod mqtt_output;
pub(crate) mod mqtt_resends;
pub(crate) mod outbox;
mod payload_cache;
mod priority_queues;
pub(crate) mod receiver;
mod refused_answers;
pub(crate) mod response_permissions;
pub(crate) mod run;
mod segment;
mod shared_frames;
mod shares;
pub(crate) mod slow_consumer;
pub(crate) mod subscription;
pub mod throttle;
mod withdrawn_rights;
pub(crate) mod write_link;
pub(crate) mod write_mqtt;
mod write_native;
mod write_nats;

pub(crate) use buffer_pool::BufferPool;
pub use segment::Segment;

use crate::base::ids::{ConnectionId, HashSeed, Nanos, PublisherId, ShardId};
use crate::base::lanes::Lane;
use crate::budget::steps::TurnLength;
use crate::collections::slot_map::Key;
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::limits::{Limits, Shares, SlowConsumerPolicy};
use crate::message::Message;
use crate::metrics::Counter;
use crate::monitoring::incidents::SlowConsumerCause;
use crate::router::Target;
use discarded::Discarded;
use expired::drop_expired;
use latency::Latency;
use memory_pressure::MemoryPressure;
use mqtt_output::MqttScratch;
use receiver::{Receiver, Receivers};
use ringbolt_protocol::native::control::{Control, encode_control};
use ringbolt_protocol::nats::Span;
use ringbolt_protocol::subject::Subject;
use run::Encoded;
use shared_frames::Overcount;
use slow_consumer::Admission;
use std::collections::{BTreeSet, VecDeque};
use std::rc::Rc;
use subscription::SubscriptionTable;
use throttle::Throttles;

/// Limit on the passes that drop expired messages to fit a new one.
const EXPIRED_FOR_ROOM_MAX: usize = 64;

/// Space reserved for a reply of unknown size.
const ANSWER_BYTES_TYPICAL: usize = 256;
/// Memory that every connection may hold, even when the shard has none left.
const FAIR_BYTES_MIN: usize = 2 << 10;
/// The budget for making space for one message: enough to drop 1 MiB of the smallest messages.
const ROOM_STEPS_MAX: usize = 42_000;
/// The part of that budget that a short turn may spend skipping replies, which frees nothing.
const PASSING_STEPS_MAX: usize = 1024;
/// Bytes by which replies may exceed the outbox limit.
const ANSWERS_SLACK_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Delivery {
    pub turns: TurnLength,
    own: ShardId,
    seed: HashSeed,
    limits: Rc<Limits>,
    pub receivers: Receivers,
    pub subscriptions: SubscriptionTable,
    /// The number of subscriptions ever created.
    pub subscriptions_made: u64,
    /// A subscription with a long id has existed.
    pub has_long_ids: bool,
    /// The current event arrived after the turn's budget was spent.
    pub is_late: bool,
    /// The input that had arrived by this time is read, except on the connections that are behind.
    pub polled_at: Nanos,
    /// Set while input continues an operation: its connection, and the time after which it has begun.
    pub begun: Option<(ConnectionId, Nanos)>,
    pub pool: BufferPool,
    /// The sum over all outboxes, and the part of it that is counted repeatedly.
    outbox_bytes: usize,
    overcount: Overcount,
    /// The outbox size at which the slow path starts: half of the limit, or 0 under memory pressure.
    outbox_room: usize,
    throttles: Throttles,
    /// The links of all shards. Each carries many publishers, so one slow subscriber must not hold it up.
    pub link_publishers: BTreeSet<PublisherId>,
    pub pressure: MemoryPressure,
    /// Unsent output of closed connections.
    pub discarded: Discarded,
    /// Connections whose next send waits until their expired messages are dropped.
    pub expiring: VecDeque<ConnectionId>,
    /// Local publishers that are currently paused.
    paused_publishers: u64,
    /// The number of reasons for which dead-letter publishing is paused.
    dead_letter_pauses: u32,
    /// Subscriptions that had their last delivery, to be removed before their client's next operation.
    expired: Vec<Key>,
    /// Scratch space for one run: message positions and encoded deliveries.
    pub spans: Vec<Span>,
    pub shares: shares::RunShares,
    encoded: Encoded,
    mqtt_scratch: MqttScratch,
    /// The Unix time at which the shards' clock started.
    pub unix_epoch_nanos: u64,
    pub(crate) clock: clock::ClockStatus,
    pub latency: Latency,
}

impl Delivery {
    pub fn new(own: ShardId, limits: Rc<Limits>, seed: HashSeed) -> Delivery {
        let mut pool = BufferPool::new(limits.buffer_pool_max, limits.outbox_segment_bytes);
        pool.limit(limits.memory_bytes_max);
        Delivery {
            turns: TurnLength::Long,
            own,
            seed,
            receivers: Receivers::default(),
            subscriptions: SubscriptionTable::default(),
            subscriptions_made: 0,
            has_long_ids: false,
            is_late: false,
            polled_at: Nanos(0),
            begun: None,
            pool,
            outbox_bytes: 0,
            overcount: Overcount::default(),
            outbox_room: slow_consumer::throttle_from_bytes(&limits),
            throttles: Throttles::default(),
            link_publishers: BTreeSet::new(),
            pressure: MemoryPressure::new(limits.memory_bytes_max),
            discarded: Discarded::default(),
            expiring: VecDeque::new(),
            paused_publishers: 0,
            dead_letter_pauses: 0,
            expired: Vec::new(),
            spans: Vec::new(),
            shares: shares::RunShares::default(),
            encoded: Encoded::default(),
            mqtt_scratch: MqttScratch::default(),
            unix_epoch_nanos: 0,
            clock: clock::ClockStatus::default(),
            latency: Latency::new(seed),
            limits,
        }
    }

    /// The Unix time at which the shards' clock started, by the uncorrected system clock.
    pub fn system_epoch_nanos(&self) -> u64 {
        self.unix_epoch_nanos.wrapping_sub(self.clock.correction as u64)
    }

    pub fn lane_shares(&self) -> Shares {
        self.limits.lane_shares
    }

    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        self.pool.limit(limits.memory_bytes_max);
        self.limits = limits;
        self.apply_pressure_level();
    }

    /// Must be called when the memory pressure level changes.
    pub fn apply_pressure_level(&mut self) {
        self.pressure.limit(self.limits.memory_bytes_max);
        let half = slow_consumer::throttle_from_bytes(&self.limits);
        self.outbox_room = if self.pressure.is_throttling() { 0 } else { half };
    }

    /// Whether a connection's input is still processed.
    #[inline]
    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.receivers.get(id).is_some_and(|receiver| receiver.open)
    }

    /// Each connection's allowance under memory pressure. The allowances add up to a tenth of the memory.
    fn fair_bytes(&self) -> usize {
        (self.pressure.bytes_max() / (10 * self.receivers.len().max(1))).max(FAIR_BYTES_MIN)
    }

    pub fn outbox_bytes(&self) -> usize {
        self.outbox_bytes
    }

    /// Memory of queued output, including that of closed connections.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let held = self.outbox_bytes + self.discarded.bytes();
        debug_assert!(self.overcount.bytes() <= held, "accounting underflow");
        held.saturating_sub(self.overcount.bytes()) + self.pool.lent_bytes()
    }

    /// Must be called after outboxes have changed size.
    #[inline]
    pub fn update_pool_mode(&mut self) {
        self.pool.update_mode(self.outbox_bytes);
    }

    pub fn paused_publishers(&self) -> u64 {
        self.paused_publishers
    }

    /// Whether the shard has native clients and the reply subject is not valid for them.
    #[inline]
    pub fn is_foreign(&self, reply: Option<&[u8]>) -> bool {
        reply.is_some_and(|reply| self.receivers.has_natives() && Subject::new(reply).is_err())
    }

    /// Whether the subscription belongs to a native client.
    pub fn is_native(&self, target: Target) -> bool {
        self.subscriptions.at(target.subscription).is_native()
    }

    /// Whether permissions and the echo setting allow this delivery.
    pub fn target_may_have(&mut self, target: Target, message: &Message<'_>) -> bool {
        let subscription = self.subscriptions.key_at(target.subscription);
        let Some(client) = self.receivers.at(target.slot).map(|receiver| receiver.id) else { return false };
        let own = self.subscriptions.at(target.subscription);
        self.may_have(subscription, client, message.subject, message.publication.publisher)
            && own.filter_shows_task(message)
    }

    /// Whether permissions and the echo setting allow this delivery.
    pub fn may_have(
        &self,
        subscription: Key,
        client: ConnectionId,
        subject: &str,
        from: PublisherId,
    ) -> bool {
        let Some(subscription) = self.subscriptions.get(subscription) else { return false };
        let declines = |receiver: &Receiver| receiver.declines(subscription, subject, (from, self.own));
        !self.receivers.get(client).is_some_and(declines) && subscription.may_have(subject)
    }

    /// Whether permissions or the echo setting may reject some deliveries.
    pub fn filters_deliveries(&self, subscription: Key, client: ConnectionId) -> bool {
        self.receivers.get(client).is_some_and(|receiver| receiver.checks.is_some())
            || self.subscriptions.get(subscription).is_some_and(|own| own.is_filtered())
    }

    /// The next subscription that had its last delivery and is not yet removed.
    #[inline]
    pub fn next_expired(&mut self) -> Option<Key> {
        if self.expired.is_empty() { None } else { self.find_expired() }
    }

    #[cold]
    fn find_expired(&mut self) -> Option<Key> {
        loop {
            let key = self.expired.pop()?;
            let subscription = self.subscriptions.get(key);
            if subscription.is_some_and(|had| had.left == 0) {
                return Some(key);
            }
        }
    }

    pub fn send_control(&mut self, id: ConnectionId, frame: &Control<'_>, turn: &mut Turn<'_>) {
        self.write_reply(id, |out| encode_control(frame, out), turn);
    }

    /// Queues a protocol reply.
    pub fn send_reply(&mut self, id: ConnectionId, text: &[u8], turn: &mut Turn<'_>) {
        self.write_reply_sized(id, text.len(), |out| out.extend_from_slice(text), turn);
    }

    /// Queues a protocol reply that `write` encodes in place.
    pub fn write_reply(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>), turn: &mut Turn<'_>) {
        self.write_reply_sized(id, ANSWER_BYTES_TYPICAL, write, turn);
    }

    /// Queues a protocol reply of about `bytes` bytes.
    fn write_reply_sized(
        &mut self,
        id: ConnectionId,
        bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
        turn: &mut Turn<'_>,
    ) {
        // The fair share applies only when memory is exhausted.
        let fair_bytes = if self.pressure.is_full() { self.fair_bytes() } else { usize::MAX };
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if !receiver.open {
            return;
        }
        // Unread replies are bounded like unread deliveries.
        let is_full = receiver.outbox.queued_bytes() > self.limits.outbox_bytes_max + ANSWERS_SLACK_BYTES;
        if is_full {
            return self.disconnect(
                id,
                SlowConsumerCause::Pending { bytes_max: self.limits.outbox_bytes_max },
                turn,
            );
        }
        if receiver.outbox.held_bytes() > fair_bytes {
            return self.disconnect(id, SlowConsumerCause::Memory, turn);
        }
        let segment_bytes = self.limits.outbox_segment_bytes;
        let held = receiver.outbox.held_bytes();
        let tail = receiver.outbox.reply_tail(bytes, segment_bytes, &mut self.pool);
        let before = tail.len();
        write(tail);
        let written = tail.len() - before;
        debug_assert!(written > 0, "the size must not be zero");
        if receiver.outbox.answered(written) {
            turn.effects.send.push(id);
        }
        self.outbox_bytes += receiver.outbox.held_bytes() - held;
    }

    /// The next send of a connection, as segments appended to `into`. Returns its bytes; zero if
    /// there is nothing to send or a send is in flight.
    pub fn take_segments(&mut self, now: Nanos, id: ConnectionId, into: &mut Vec<Segment>) -> usize {
        let Some(receiver) = self.receivers.get_mut(id) else { return 0 };
        if receiver.outbox.has_lanes() || receiver.outbox.has_probes {
            return self.take_segments_slow_path(now, id, into);
        }
        receiver.outbox.take(now, &self.limits.lane_shares, into)
    }

    #[cold]
    #[inline(never)]
    fn take_segments_slow_path(&mut self, now: Nanos, id: ConnectionId, into: &mut Vec<Segment>) -> usize {
        let Some(Receiver { outbox, .. }) = self.receivers.get_mut(id) else { return 0 };
        let (held, lanes) = (outbox.held_bytes(), outbox.lane_bytes());
        let bytes = outbox.take(now, &self.limits.lane_shares, into);
        // Data in flight is still held, so only the overhead of the priority queues is released.
        self.outbox_bytes -= held - outbox.held_bytes();
        if outbox.has_probes && bytes > 0 {
            self.latency.advance(id, outbox, lanes, true);
        }
        bytes
    }

    /// Completes the send in flight.
    #[inline(always)]
    pub fn sent(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if receiver.outbox.has_probes {
            self.latency.sent(id, &mut receiver.outbox, turn.now);
        }
        if receiver.outbox.has_lanes() {
            let (freed, more) = drop_expired(receiver, &mut self.pool, turn);
            self.outbox_bytes -= freed;
            if more {
                // The send completes only after all expired messages are dropped.
                return self.expiring.push_back(id);
            }
        }
        let (bytes, notify) = receiver.outbox.sent(turn.now, &mut self.pool);
        debug_assert!(bytes <= self.outbox_bytes, "accounting underflow");
        self.outbox_bytes -= bytes;
        if notify {
            turn.effects.send.push(id);
        }
        let half = self.limits.outbox_bytes_max / 2;
        if !receiver.outbox.paused.is_empty() && receiver.outbox.queued_bytes() <= half {
            let publishers = std::mem::take(&mut receiver.outbox.paused);
            self.resume_publishers(publishers, turn);
        }
    }

    /// Estimates the real memory behind `bytes` of outbox data, discounting shared frames.
    pub fn own_part(&self, bytes: usize) -> usize {
        let held = (self.outbox_bytes + self.discarded.bytes()).max(1) as u128;
        (bytes as u128 * held.saturating_sub(self.overcount.bytes() as u128) / held) as usize
    }

    /// Records progress of the send in flight.
    pub fn sent_part(&mut self, id: ConnectionId, now: Nanos) {
        if let Some(receiver) = self.receivers.get_mut(id) {
            receiver.outbox.sent_part(now);
        }
    }

    /// Removes a connection whose subscriptions are already removed.
    pub fn closed(&mut self, id: ConnectionId) {
        let Some(mut receiver) = self.receivers.remove(id) else { return };
        assert_eq!(receiver.subscriptions.count(), 0, "subscriptions are removed first");
        assert!(receiver.output_bytes() <= self.outbox_bytes, "accounting underflow");
        self.outbox_bytes -= receiver.output_bytes();
        self.latency.forget(id, &mut receiver.outbox);
        self.discarded.add(&mut receiver.outbox, &mut self.pool);
        assert!(receiver.pauses == 0 || self.paused_publishers > 0, "resume without pause");
        self.paused_publishers -= u64::from(receiver.pauses > 0);
        debug_assert!(receiver.outbox.paused.is_empty(), "publishers were resumed at the close");
    }

    /// Resumes the publishers that wait for a closing connection.
    pub fn resume_publishers_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        debug_assert!(!receiver.open, "the connection must be closed");
        let publishers = std::mem::take(&mut receiver.outbox.paused);
        self.resume_publishers(publishers, turn);
    }

    /// Disconnects a slow consumer. Teardown follows after the event.
    pub fn disconnect(&mut self, id: ConnectionId, why: SlowConsumerCause, turn: &mut Turn<'_>) {
        let farewell = self.mqtt_farewell(id, why);
        if !self.discard_output(id) {
            return;
        }
        turn.follow_ups.push(FollowUp::Disconnect(id, why));
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        for part in farewell {
            self.outbox_bytes += part.len();
            if receiver.outbox.push_farewell(part, &mut self.pool) {
                turn.effects.send.push(id);
            }
        }
    }

    /// Discards a connection's output and stops queueing more. Returns whether it was open.
    pub fn discard_output(&mut self, id: ConnectionId) -> bool {
        let Some(receiver) = self.receivers.get_mut(id).filter(|receiver| receiver.open) else {
            return false;
        };
        receiver.open = false;
        self.latency.forget(id, &mut receiver.outbox);
        let held = receiver.outbox.held_bytes();
        assert!(held <= self.outbox_bytes, "accounting underflow");
        self.discarded.add(&mut receiver.outbox, &mut self.pool);
        self.outbox_bytes -= held - receiver.outbox.held_bytes();
        debug_assert_eq!(receiver.outbox.queued_bytes(), 0, "the outbox is empty");
        true
    }

    /// Counts and frees the output of closed connections, within `steps_max`.
    pub fn free_discarded(&mut self, steps_max: usize, turn: &mut Turn<'_>) {
        let (dropped, steps) = self.discarded.give_back(steps_max, &mut self.pool);
        turn.charge(steps);
        turn.counters.add(Counter::DropsConnectionEnded, dropped);
    }

    /// Applies the slow-consumer policy to a filling outbox. Returns whether to queue the message.
    #[cold]
    fn admit_over_limit(
        &mut self,
        slot: u32,
        policy: Option<SlowConsumerPolicy>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        // In addition to the usual step per subscriber.
        turn.charge(1);
        let fair_bytes = self.fair_bytes();
        let Some(receiver) = self.receivers.at(slot) else { return false };
        // A reading subscriber holds little and is not shed, however many others lag. At the memory limit the
        // new message counts too, because very many outboxes may still be empty.
        let bytes = message.publication.payload.bytes().len();
        let more = if self.pressure.is_over() { bytes } else { 0 };
        let exceeds_share = receiver.outbox.held_bytes() + more > fair_bytes;
        let (lane, keeps_up) = (message.publication.lane(), receiver.outbox.keeps_up(turn.now));
        let id = receiver.id;
        if exceeds_share && self.pressure.sheds_of(lane, keeps_up) {
            self.shed(id, policy, message, turn);
            return false;
        }
        let most = self.limits.outbox_bytes_max;
        for _ in 0..EXPIRED_FOR_ROOM_MAX {
            if receiver.outbox.queued_bytes() + bytes <= most {
                break;
            }
            let (freed, more) = drop_expired(receiver, &mut self.pool, turn);
            self.outbox_bytes -= freed;
            if !more {
                break;
            }
        }
        // The message may exceed a limit that was lowered after its publisher connected.
        if receiver.outbox.is_empty() && !self.pressure.is_throttling() {
            return true;
        }
        let queued = receiver.outbox.queued_bytes() + bytes;
        if queued <= most {
            self.throttle_if_filling((slot, queued), policy, message, bytes, turn);
            return true;
        }
        if receiver.outbox.is_empty() {
            return true;
        }
        let policy = policy.unwrap_or_else(|| self.limits.slow_consumer_for(message.subject));
        match slow_consumer::decide(policy, queued, &self.limits) {
            Admission::Disconnect => {
                self.disconnect(id, SlowConsumerCause::Pending { bytes_max: most }, turn);
                false
            }
            Admission::DropNewest => self.make_room(slot, false, message, turn),
            Admission::DropOldest => self.make_room(slot, true, message, turn),
            Admission::DropHardLimit => {
                turn.count_drops(Counter::DropsOutboxHardLimit, 1, message);
                false
            }
            Admission::PausePublisher => {
                self.pause_for(slot, message.publication, turn);
                // The publisher may be this subscriber, and the FLOW frame may have overflowed its outbox.
                self.receivers.at(slot).is_some_and(|receiver| receiver.open)
            }
        }
    }

    /// Drops a message under memory pressure.
    fn shed(
        &mut self,
        id: ConnectionId,
        policy: Option<SlowConsumerPolicy>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        turn.count_drops(Counter::DropsEmergency, 1, message);
        // Remote publishers are not held back until memory is short. A subscriber that expects every
        // message is disconnected, as for a full outbox, so that it learns of the gap.
        let policy = || policy.unwrap_or_else(|| self.limits.slow_consumer_for(message.subject));
        if self.link_publishers.contains(&message.publication.publisher)
            && message.publication.lane() as usize <= Lane::Normal as usize
            && matches!(policy(), SlowConsumerPolicy::Hold | SlowConsumerPolicy::Disconnect)
        {
            self.disconnect(id, SlowConsumerCause::Memory, turn);
        }
    }

    /// Drops from lower lanes and, if `own`, from the message's lane, within a budget. Returns whether the
    /// message now fits.
    fn make_room(&mut self, slot: u32, own: bool, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let Some(receiver) = self.receivers.at(slot) else { return false };
        let payload_bytes = message.publication.payload.bytes().len();
        let (held, mut taken, mut wasted) = (receiver.outbox.held_bytes(), 0, 0);
        let wasted_max = if self.turns.is_short() { PASSING_STEPS_MAX } else { ROOM_STEPS_MAX };
        let lanes = receiver.outbox.lane_bytes();
        let fits = loop {
            if receiver.outbox.queued_bytes() + payload_bytes <= self.limits.outbox_bytes_max {
                break true;
            }
            let (dropped, steps) =
                receiver.outbox.drop_oldest(message.publication.lane(), own, &mut self.pool);
            turn.count_drops(Counter::DropsSlowConsumerOldest, dropped, message);
            taken += steps;
            wasted += if dropped == 0 { steps } else { 0 };
            if steps == 0 || taken > ROOM_STEPS_MAX || wasted > wasted_max {
                break false;
            }
        };
        turn.charge(taken);
        if receiver.outbox.has_probes && taken > 0 {
            self.latency.advance(receiver.id, &receiver.outbox, lanes, false);
        }
        turn.count_drops(Counter::DropsSlowConsumerNewest, u64::from(!fits), message);
        self.outbox_bytes -= held - receiver.outbox.held_bytes();
        fits
    }

    /// Whether a message fits the outbox. An empty outbox takes any message.
    pub fn has_room(&mut self, target: Target, bytes: usize) -> bool {
        let most = self.limits.outbox_bytes_max;
        let receiver: Option<&mut Receiver> = self.receivers.at(target.slot);
        receiver.is_some_and(|receiver| {
            receiver.outbox.queued_bytes() + bytes <= most || receiver.outbox.is_empty()
        })
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        self.receivers.check();
        self.throttles.check();
        let receivers = || self.receivers.iter();
        receivers().for_each(|receiver| receiver.outbox.check());
        let held: usize = receivers().map(Receiver::output_bytes).sum();
        assert_eq!(self.outbox_bytes, held, "bytes of all outboxes");
        let lent: usize = receivers().map(|receiver| receiver.outbox.lent_bytes()).sum();
        assert_eq!(self.pool.lent_bytes(), lent, "lent queues");
        let paused = receivers().filter(|receiver| receiver.pauses > 0).count();
        assert_eq!(self.paused_publishers, paused as u64, "paused publishers");
        let subscriptions: usize = receivers().map(|receiver| receiver.subscriptions.count()).sum();
        assert_eq!(self.subscriptions.len(), subscriptions, "subscriptions of all connections");
        self.subscriptions.check();
        let interest: usize = receivers().map(|receiver| receiver.interest_bytes).sum();
        let of_each =
            self.subscriptions.iter().map(|(_, subscription)| subscription.details.bytes).sum::<usize>();
        assert_eq!(interest, of_each, "memory of each connection's subscriptions");
        for (_, subscription) in self.subscriptions.iter() {
            assert!(self.receivers.has(subscription.details.slot), "a subscription outlived its connection");
            let most = subscription.deliveries_max().unwrap_or(u64::MAX);
            assert!(subscription.left <= most, "remaining deliveries exceed the limit");
        }
    }
}
