//! The receiving half of a shard: who is connected, what waits for each, and what happens when that is too
//! much.

mod backpressure;
pub(crate) mod buffer_pool;
mod deadline_queue;
mod deliver;
mod deliver_run;
mod discarded;
mod expired;
mod frame_scan;
mod long_ids;
mod memory_pressure;
pub(crate) mod outbox;
mod payload_cache;
mod priority_queues;
pub(crate) mod receiver;
pub(crate) mod response_permissions;
pub(crate) mod run;
mod segment;
mod shared_frames;
pub(crate) mod slow_consumer;
pub(crate) mod subscription;
mod throttle;
mod write_native;
mod write_nats;

pub(crate) use buffer_pool::BufferPool;
pub use segment::Segment;

use crate::base::ids::{ConnectionId, HashSeed, Nanos, PublisherId, ShardId};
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
use memory_pressure::MemoryPressure;
use receiver::{Receiver, Receivers};
use ringbolt_protocol::native::control::{Control, encode_control};
use ringbolt_protocol::nats::Span;
use ringbolt_protocol::subject::Subject;
use run::Encoded;
use shared_frames::Overcount;
use slow_consumer::Admission;
use std::collections::VecDeque;
use std::rc::Rc;
use subscription::SubscriptionTable;
use throttle::Throttles;

/// Times that some expired messages are dropped for one that comes.
const EXPIRED_FOR_ROOM_MAX: usize = 64;

/// Room for an answer whose size is not known before it is written.
const ANSWER_BYTES_TYPICAL: usize = 256;
/// What each connection may hold though memory has run out, however many there are.
const FAIR_BYTES_MIN: usize = 2 << 10;
/// Steps that it may take to make room for one message: enough to drop a MiB of the smallest.
const ROOM_STEPS_MAX: usize = 42_000;
/// Of these, in a short turn, for passing answers, which make no room.
const PASSING_STEPS_MAX: usize = 1024;
/// What answers may add to a full outbox.
const ANSWERS_SLACK_BYTES: usize = 1 << 20;

/// See the module.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub turns: TurnLength,
    own: ShardId,
    seed: HashSeed,
    limits: Rc<Limits>,
    pub receivers: Receivers,
    pub subscriptions: SubscriptionTable,
    /// How many were made so far.
    pub subscriptions_made: u64,
    /// One of them has had a long id.
    pub has_long_ids: bool,
    /// The event that is handled came when the steps of its turn were spent.
    pub is_late: bool,
    pub pool: BufferPool,
    /// What all outboxes hold together, and what of that is held by several.
    outbox_bytes: usize,
    doubled: Overcount,
    /// What an outbox may hold before it is asked twice: half of what it may at all, where memory is tight
    /// nothing.
    outbox_room: usize,
    holds: Throttles,
    pub emergency: MemoryPressure,
    /// What was queued for connections that ended.
    pub remains: Discarded,
    /// Connections whose next send waits until what nobody wants any more is dropped.
    pub expiring: VecDeque<ConnectionId>,
    /// Publishers of this shard held back at this moment.
    paused_publishers: u64,
    /// Reasons for which no dead letters are published at this moment.
    letters_pauses: u32,
    /// Subscriptions that had their last delivery, to be removed before their client is heard again.
    expired: Vec<Key>,
    /// Room for one run: where its messages stand, and their deliveries.
    pub spans: Vec<Span>,
    encoded: Encoded,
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
            pool,
            outbox_bytes: 0,
            doubled: Overcount::default(),
            outbox_room: slow_consumer::hold_from_bytes(&limits),
            holds: Throttles::default(),
            emergency: MemoryPressure::new(limits.memory_bytes_max),
            remains: Discarded::default(),
            expiring: VecDeque::new(),
            paused_publishers: 0,
            letters_pauses: 0,
            expired: Vec::new(),
            spans: Vec::new(),
            encoded: Encoded::default(),
            limits,
        }
    }

    pub fn lane_shares(&self) -> Shares {
        self.limits.lane_shares
    }

    /// Takes over limits that changed.
    pub fn change_limits(&mut self, limits: Rc<Limits>) {
        self.pool.limit(limits.memory_bytes_max);
        self.limits = limits;
        self.heed_emergency();
    }

    /// To be called when the emergency's level changed.
    pub fn heed_emergency(&mut self) {
        self.emergency.limit(self.limits.memory_bytes_max);
        let half = slow_consumer::hold_from_bytes(&self.limits);
        self.outbox_room = if self.emergency.is_tight() { 0 } else { half };
    }

    /// Whether more of what a connection sends is wanted.
    #[inline]
    pub fn is_open(&self, id: ConnectionId) -> bool {
        self.receivers.get(id).is_some_and(|receiver| receiver.open)
    }

    /// What each connection may hold though memory has run short: together a tenth of it.
    fn fair_bytes(&self) -> usize {
        (self.emergency.bytes_max() / (10 * self.receivers.len().max(1))).max(FAIR_BYTES_MIN)
    }

    pub fn outbox_bytes(&self) -> usize {
        self.outbox_bytes
    }

    /// Memory that is taken by what is queued, also for connections that have ended.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let held = self.outbox_bytes + self.remains.bytes();
        debug_assert!(self.doubled.bytes() <= held, "what is doubled is held");
        held.saturating_sub(self.doubled.bytes()) + self.pool.lent_bytes()
    }

    /// To be called after outboxes may have grown or shrunk.
    #[inline]
    pub fn look_at_outboxes(&mut self) {
        self.pool.heed(self.outbox_bytes);
    }

    pub fn paused_publishers(&self) -> u64 {
        self.paused_publishers
    }

    /// Whether a reply subject is beyond what native clients are promised, if there are some here.
    #[inline]
    pub fn is_foreign(&self, reply: Option<&[u8]>) -> bool {
        reply.is_some_and(|reply| self.receivers.has_natives() && Subject::new(reply).is_err())
    }

    /// Whether a native client gets the deliveries of a subscription.
    pub fn is_native(&self, target: Target) -> bool {
        self.subscriptions.at(target.subscription).is_native()
    }

    /// Whether a target's client may have a message and did not decline it.
    pub fn target_may_have(&mut self, target: Target, message: &Message<'_>) -> bool {
        let subscription = self.subscriptions.key_at(target.subscription);
        let Some(client) = self.receivers.at(target.slot).map(|receiver| receiver.id) else { return false };
        self.may_have(subscription, client, message.subject, message.publication.publisher)
    }

    /// Whether a subscription's client may have a message and did not decline it.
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

    /// Whether there may be a message for a subscription that its client may not have, or declines.
    pub fn is_choosy(&self, subscription: Key, client: ConnectionId) -> bool {
        self.receivers.get(client).is_some_and(|receiver| receiver.watch.is_some())
            || self.subscriptions.get(subscription).is_some_and(|own| own.is_filtered())
    }

    /// A subscription that had its last delivery and is still there.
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
        self.send_answer(id, |out| encode_control(frame, out), turn);
    }

    /// Puts an answer into an outbox.
    pub fn send_words(&mut self, id: ConnectionId, words: &[u8], turn: &mut Turn<'_>) {
        self.send_answer_of(id, words.len(), |out| out.extend_from_slice(words), turn);
    }

    /// Likewise, as it is written there.
    pub fn send_answer(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>), turn: &mut Turn<'_>) {
        self.send_answer_of(id, ANSWER_BYTES_TYPICAL, write, turn);
    }

    /// Likewise; it has about so many bytes.
    fn send_answer_of(
        &mut self,
        id: ConnectionId,
        bytes: usize,
        write: impl FnOnce(&mut Vec<u8>),
        turn: &mut Turn<'_>,
    ) {
        // Only where memory has run out.
        let fair_bytes = if self.emergency.is_full() { self.fair_bytes() } else { usize::MAX };
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if !receiver.open {
            return;
        }
        // Answers nobody reads are bounded like deliveries nobody reads.
        let is_full = receiver.outbox.queued_bytes() > self.limits.outbox_bytes_max + ANSWERS_SLACK_BYTES;
        if is_full {
            return self.cut(
                id,
                SlowConsumerCause::Pending { bytes_max: self.limits.outbox_bytes_max },
                turn,
            );
        }
        if receiver.outbox.held_bytes() > fair_bytes {
            return self.cut(id, SlowConsumerCause::Memory, turn);
        }
        let segment_bytes = self.limits.outbox_segment_bytes;
        let held = receiver.outbox.held_bytes();
        let tail = receiver.outbox.answer_tail(bytes, segment_bytes, &mut self.pool);
        let before = tail.len();
        write(tail);
        let written = tail.len() - before;
        debug_assert!(written > 0, "an answer says something");
        if receiver.outbox.answered(written) {
            turn.effects.send.push(id);
        }
        self.outbox_bytes += receiver.outbox.held_bytes() - held;
    }

    /// The next send of a connection, as segments appended to `into`. Returns its bytes; zero if
    /// there is nothing to send or a send is in flight.
    pub fn take_segments(&mut self, now: Nanos, id: ConnectionId, into: &mut Vec<Segment>) -> usize {
        let Some(receiver) = self.receivers.get_mut(id) else { return 0 };
        // What is taken is held until it has left: less is held only of what waited beside.
        let held = if receiver.outbox.has_lanes() { receiver.outbox.held_bytes() } else { 0 };
        let bytes = receiver.outbox.take(now, &self.limits.lane_shares, into);
        if held > 0 {
            self.outbox_bytes -= held - receiver.outbox.held_bytes();
        }
        bytes
    }

    /// The segments last taken have left.
    #[inline(always)]
    pub fn sent(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        if receiver.outbox.has_lanes() {
            let (freed, more) = drop_expired(receiver, &mut self.pool, turn);
            self.outbox_bytes -= freed;
            if more {
                // Until all of it is dropped, the last send is not over.
                return self.expiring.push_back(id);
            }
        }
        let (bytes, tell) = receiver.outbox.sent(turn.now, &mut self.pool);
        debug_assert!(bytes <= self.outbox_bytes, "what has left was counted");
        self.outbox_bytes -= bytes;
        if tell {
            turn.effects.send.push(id);
        }
        let half = self.limits.outbox_bytes_max / 2;
        if !receiver.outbox.paused.is_empty() && receiver.outbox.queued_bytes() <= half {
            let publishers = std::mem::take(&mut receiver.outbox.paused);
            self.resume_publishers(publishers, turn);
        }
    }

    /// What so much of what outboxes hold takes, in the mean: others may hold it too.
    pub fn own_part(&self, bytes: usize) -> usize {
        let held = (self.outbox_bytes + self.remains.bytes()).max(1) as u128;
        (bytes as u128 * held.saturating_sub(self.doubled.bytes() as u128) / held) as usize
    }

    /// Some of them have: their receiver is not deaf.
    pub fn sent_part(&mut self, id: ConnectionId, now: Nanos) {
        if let Some(receiver) = self.receivers.get_mut(id) {
            receiver.outbox.sent_part(now);
        }
    }

    /// The connection is gone; its subscriptions went before.
    pub fn closed(&mut self, id: ConnectionId) {
        let Some(mut receiver) = self.receivers.remove(id) else { return };
        assert_eq!(receiver.subscriptions.count(), 0, "they end with what the client had");
        assert!(receiver.outbox.held_bytes() <= self.outbox_bytes, "what is held was counted");
        self.outbox_bytes -= receiver.outbox.held_bytes();
        self.remains.add(&mut receiver.outbox, &mut self.pool);
        assert!(receiver.pauses == 0 || self.paused_publishers > 0, "it was counted when it was held back");
        self.paused_publishers -= u64::from(receiver.pauses > 0);
        debug_assert!(receiver.outbox.paused.is_empty(), "they were let go when it began to leave");
    }

    /// A connection takes no more: whoever waits for it goes on.
    pub fn let_publishers_go_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id) else { return };
        debug_assert!(!receiver.open, "nobody comes to wait for it any more");
        let publishers = std::mem::take(&mut receiver.outbox.paused);
        self.resume_publishers(publishers, turn);
    }

    /// Takes a connection out at once; what it had is forgotten after the event.
    pub fn cut(&mut self, id: ConnectionId, why: SlowConsumerCause, turn: &mut Turn<'_>) {
        if self.take_out(id) {
            turn.outcomes.push(FollowUp::Cut(id, why));
        }
    }

    /// Drops what is queued for a connection, and queues no more. Returns whether it was open.
    pub fn take_out(&mut self, id: ConnectionId) -> bool {
        let Some(receiver) = self.receivers.get_mut(id).filter(|receiver| receiver.open) else {
            return false;
        };
        receiver.open = false;
        let held = receiver.outbox.held_bytes();
        assert!(held <= self.outbox_bytes, "what is held was counted");
        self.remains.add(&mut receiver.outbox, &mut self.pool);
        self.outbox_bytes -= held - receiver.outbox.held_bytes();
        debug_assert_eq!(receiver.outbox.queued_bytes(), 0, "all of it was dropped");
        true
    }

    /// Counts and gives back what was queued for connections that ended, as far as so many steps go.
    pub fn give_remains_back(&mut self, steps_max: usize, turn: &mut Turn<'_>) {
        let (dropped, steps) = self.remains.give_back(steps_max, &mut self.pool);
        turn.charge(steps);
        turn.counters.add(Counter::DropsConnectionEnded, dropped);
    }

    /// The outbox of `slot` is full. Returns whether the message goes in all the same.
    #[cold]
    fn admit_over_limit(
        &mut self,
        slot: u32,
        policy: Option<SlowConsumerPolicy>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        // Beside the step of any receiver.
        turn.charge(1);
        let fair_bytes = self.fair_bytes();
        let Some(receiver) = self.receivers.at(slot) else { return false };
        // Who takes what it is sent has little, and goes on, however many there are who do not: these leave
        // room for it. Where there is none at all, nobody is sent much: very many may have nothing yet.
        let bytes = message.publication.payload.bytes().len();
        let more = if self.emergency.is_over() { bytes } else { 0 };
        let is_greedy = receiver.outbox.held_bytes() + more > fair_bytes;
        let (lane, keeps_up) = (message.publication.lane(), receiver.outbox.keeps_up(turn.now));
        if is_greedy && self.emergency.sheds_of(lane, keeps_up) {
            turn.counters.add(Counter::DropsEmergency, 1);
            return false;
        }
        let id = receiver.id;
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
        // A publisher may have been promised more before the limits were lowered.
        if receiver.outbox.is_empty() && !self.emergency.is_tight() {
            return true;
        }
        let queued = receiver.outbox.queued_bytes() + bytes;
        if queued <= most {
            self.heed_half_full((slot, queued), policy, message, bytes, turn);
            return true;
        }
        if receiver.outbox.is_empty() {
            return true;
        }
        let policy = policy.unwrap_or_else(|| self.limits.slow_consumer_for(message.subject));
        match slow_consumer::decide(policy, queued, &self.limits) {
            Admission::Cut => {
                self.cut(id, SlowConsumerCause::Pending { bytes_max: most }, turn);
                false
            }
            Admission::DropNewest => self.make_room(slot, false, message, turn),
            Admission::DropOldest => self.make_room(slot, true, message, turn),
            Admission::DropHardLimit => {
                turn.counters.add(Counter::DropsOutboxHardLimit, 1);
                false
            }
            Admission::PausePublisher => {
                self.pause_for(slot, message.publication, turn);
                // Telling a publisher that is held back may have been too much: it may be the receiver.
                self.receivers.at(slot).is_some_and(|receiver| receiver.open)
            }
        }
    }

    /// Drops what waits in less important lanes than the message's, and the oldest of its own lane if `own`,
    /// unless that takes too long. Returns whether the message fits then.
    fn make_room(&mut self, slot: u32, own: bool, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let Some(receiver) = self.receivers.at(slot) else { return false };
        let payload_bytes = message.publication.payload.bytes().len();
        let (held, mut taken, mut in_vain) = (receiver.outbox.held_bytes(), 0, 0);
        let in_vain_max = if self.turns.is_short() { PASSING_STEPS_MAX } else { ROOM_STEPS_MAX };
        let fits = loop {
            if receiver.outbox.queued_bytes() + payload_bytes <= self.limits.outbox_bytes_max {
                break true;
            }
            let (dropped, steps) =
                receiver.outbox.drop_oldest(message.publication.lane(), own, &mut self.pool);
            turn.counters.add(Counter::DropsSlowConsumerOldest, dropped);
            taken += steps;
            in_vain += if dropped == 0 { steps } else { 0 };
            if steps == 0 || taken > ROOM_STEPS_MAX || in_vain > in_vain_max {
                break false;
            }
        };
        turn.charge(taken);
        turn.counters.add(Counter::DropsSlowConsumerNewest, u64::from(!fits));
        self.outbox_bytes -= held - receiver.outbox.held_bytes();
        fits
    }

    /// Whether a message of so many bytes would fit an outbox now; an empty one takes any message.
    pub fn has_room(&mut self, target: Target, bytes: usize) -> bool {
        let most = self.limits.outbox_bytes_max;
        let receiver: Option<&mut Receiver> = self.receivers.at(target.slot);
        receiver.is_some_and(|receiver| {
            receiver.outbox.queued_bytes() + bytes <= most || receiver.outbox.is_empty()
        })
    }

    /// Recounts every running sum.
    pub fn check(&self) {
        self.receivers.check();
        self.holds.check();
        let receivers = || self.receivers.iter();
        receivers().for_each(|receiver| receiver.outbox.check());
        let held: usize = receivers().map(|receiver| receiver.outbox.held_bytes()).sum();
        assert_eq!(self.outbox_bytes, held, "bytes of all outboxes");
        let lent: usize = receivers().map(|receiver| receiver.outbox.lent_bytes()).sum();
        assert_eq!(self.pool.lent_bytes(), lent, "queues that are lent");
        let paused = receivers().filter(|receiver| receiver.pauses > 0).count();
        assert_eq!(self.paused_publishers, paused as u64, "publishers that are held back");
        let subscriptions: usize = receivers().map(|receiver| receiver.subscriptions.count()).sum();
        assert_eq!(self.subscriptions.len(), subscriptions, "subscriptions of all connections");
        self.subscriptions.check();
        let interest: usize = receivers().map(|receiver| receiver.interest_bytes).sum();
        let of_each =
            self.subscriptions.iter().map(|(_, subscription)| subscription.details.bytes).sum::<usize>();
        assert_eq!(interest, of_each, "memory of each connection's subscriptions");
        for (_, subscription) in self.subscriptions.iter() {
            assert!(
                self.receivers.has(subscription.details.slot),
                "a subscription ends before its connection"
            );
            let most = subscription.deliveries_max().unwrap_or(u64::MAX);
            assert!(subscription.left <= most, "the last delivery ends it");
        }
    }
}
