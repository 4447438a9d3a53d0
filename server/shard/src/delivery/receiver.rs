//! The output state of a connection: outbox, subscriptions and delivery options.

use super::mqtt_output::MqttOutput;
use super::outbox::Outbox;
use super::response_permissions::ResponsePermissions;
use super::subscription::Subscription;
use super::withdrawn_rights::WithdrawnRights;
use crate::auth::{Permissions, Protocol};
use crate::base::ids::{ConnectionId, HashSeed, Nanos, PublisherId, ShardId};
use crate::budget::step_check;
use crate::collections::segmented_map::SpillMap;
use crate::collections::slot_map::Key;
use crate::router::subjects::SubjectId;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use std::borrow::Cow;
use std::collections::VecDeque;
use std::rc::Rc;

#[derive(Debug)]
pub struct Receiver {
    pub id: ConnectionId,
    /// False once the connection is closing. Output is then no longer queued, and input is ignored.
    pub open: bool,
    /// Messages may carry headers.
    pub headers: bool,
    /// The client accepts DELIVER_BATCH.
    pub batches: bool,
    /// The client receives FLOW frames.
    pub flow: bool,
    /// Set if each delivery needs checking.
    pub checks: Option<Box<DeliveryChecks>>,
    /// Set for an MQTT client that has logged in.
    pub mqtt: Option<Box<MqttOutput>>,
    pub messages_out: u64,
    pub bytes_out: u64,
    /// The number of reasons for which reading is paused, such as full outboxes and mesh links.
    pub pauses: u32,
    /// Reading is also stopped while the client has deferred input.
    pub deferred: bool,
    /// When reading last resumed.
    pub received_since: Nanos,
    /// When its socket was last seen empty before reading was stopped.
    pub behind_since: Nanos,
    /// Replies that wait for other shards. Later replies queue behind them.
    pub answers: PendingReplies,
    pub outbox: Outbox,
    pub subscriptions: Subscriptions,
    /// Memory of the subscriptions.
    pub interest_bytes: usize,
    /// A native client's numbers for its interned subjects.
    pub names: Option<Box<HashMap<SubjectId, u32, FixedState>>>,
}

/// Encoded replies, each with the interest sequence that it waits for. Allocated on first use.
#[derive(Debug, Default)]
#[allow(clippy::box_collection, reason = "keeps the many connections without pending replies small")]
pub struct PendingReplies(Option<Box<VecDeque<(u64, Reply)>>>);

type Reply = Cow<'static, [u8]>;

impl PendingReplies {
    pub fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub fn push(&mut self, sequence: u64, answer: Reply) {
        let queue = self.0.get_or_insert_default();
        debug_assert!(queue.back().is_none_or(|&(last, _)| last <= sequence), "replies stay in order");
        queue.push_back((sequence, answer));
    }

    /// Takes the next reply if it waited for `sequence`.
    pub fn pop_of(&mut self, sequence: u64) -> Option<Reply> {
        let queue = self.0.as_mut()?;
        if queue.front().is_none_or(|&(own, _)| own != sequence) {
            return None;
        }
        let (_, answer) = queue.pop_front()?;
        if queue.is_empty() {
            self.0 = None;
        }
        Some(answer)
    }

    pub fn take(&mut self) -> impl Iterator<Item = Reply> + use<> {
        self.0.take().into_iter().flat_map(|queue| *queue).map(|(_, answer)| answer)
    }

    pub fn sequences(&self) -> impl Iterator<Item = u64> {
        self.0.iter().flat_map(|queue| queue.iter()).map(|&(sequence, _)| sequence)
    }
}

/// Per-delivery checks of a connection.
#[derive(Debug, Default)]
pub struct DeliveryChecks {
    /// The client does not receive its own messages.
    pub no_echo: bool,
    /// Reply subjects that the client may publish to.
    pub replies: Option<ResponsePermissions>,
    /// New permissions, enforced per delivery until all subscriptions have been rechecked.
    pub rights: Option<Rc<Permissions>>,
    pub withdrawn: Option<Box<WithdrawnRights>>,
}

/// Subscription keys by the client's id. Allocated on first use.
#[derive(Debug)]
pub enum Subscriptions {
    Native(Option<Box<Keys<u32>>>),
    Nats(Option<Box<Keys<Box<[u8]>>>>),
}

type Keys<N> = SpillMap<N, Key>;

impl Subscriptions {
    pub fn count(&self) -> usize {
        match self {
            Subscriptions::Native(map) => map.as_ref().map_or(0, |map| map.count()),
            Subscriptions::Nats(map) => map.as_ref().map_or(0, |map| map.count()),
        }
    }

    pub fn by_number(&self, number: u32) -> Option<Key> {
        let Subscriptions::Native(map) = self else { return None };
        map.as_ref()?.get(&number).copied()
    }

    pub fn by_sid(&self, sid: &[u8]) -> Option<Key> {
        let Subscriptions::Nats(map) = self else { return None };
        map.as_ref()?.get(sid).copied()
    }

    /// Native clients use `number`, and NATS clients use `sid`.
    pub fn insert(&mut self, (number, sid): (u32, &[u8]), key: Key, seed: HashSeed) {
        match self {
            Subscriptions::Native(map) => {
                map.get_or_insert_with(|| Box::new(Keys::new(seed.table()))).add(number, key);
            }
            Subscriptions::Nats(map) => {
                map.get_or_insert_with(|| Box::new(Keys::new(seed.table()))).add(sid.into(), key);
            }
        }
    }

    /// Removes the id only if it still refers to `key`.
    pub fn remove(&mut self, (number, sid): (u32, &[u8]), key: Key) {
        match self {
            Subscriptions::Native(Some(map)) if map.get(&number) == Some(&key) => drop(map.remove(&number)),
            Subscriptions::Nats(Some(map)) if map.get(sid) == Some(&key) => drop(map.remove(sid)),
            Subscriptions::Native(_) | Subscriptions::Nats(_) => {}
        }
    }

    /// All keys, sorted, which approximates creation order.
    pub fn keys(&self) -> Vec<Key> {
        let mut keys = self.some_keys(usize::MAX);
        keys.sort_unstable();
        keys
    }

    /// Up to `most` keys in arbitrary order, at one step each.
    pub fn some_keys(&self, most: usize) -> Vec<Key> {
        let mut keys = Vec::with_capacity(self.count().min(most));
        step_check::record(keys.capacity());
        match self {
            Subscriptions::Native(Some(map)) => keys.extend(map.values().take(most)),
            Subscriptions::Nats(Some(map)) => keys.extend(map.values().take(most)),
            Subscriptions::Native(None) | Subscriptions::Nats(None) => {}
        }
        keys
    }
}

impl Receiver {
    pub fn new(id: ConnectionId, protocol: Protocol) -> Receiver {
        let native = protocol == Protocol::Native;
        Receiver {
            id,
            open: true,
            headers: native,
            batches: false,
            flow: false,
            checks: None,
            mqtt: None,
            messages_out: 0,
            bytes_out: 0,
            pauses: 0,
            deferred: false,
            received_since: Nanos(0),
            behind_since: Nanos(0),
            answers: PendingReplies::default(),
            outbox: Outbox::new(protocol),
            interest_bytes: 0,
            subscriptions: if native { Subscriptions::Native(None) } else { Subscriptions::Nats(None) },
            names: None,
        }
    }

    /// Whether the socket may hold input that has arrived before the shard's `polled_at`.
    pub fn is_behind(&self, polled_at: Nanos) -> bool {
        self.pauses > 0 || self.deferred || self.received_since >= polled_at
    }

    /// Call this before reading is stopped. A connection that is stopped often may never be read for as long
    /// as `polled_at` lags, so each time of reading counts as catching up.
    pub fn fall_behind(&mut self, polled_at: Nanos, now: Nanos) {
        /// A backlog is read at least so many times faster than it has built up, or reading is stopped again.
        const CATCH_UP_FACTOR: u64 = 16;
        if !self.is_behind(polled_at) {
            self.behind_since = polled_at;
        } else if self.pauses == 0 && !self.deferred {
            let caught_up = now.since(self.received_since).saturating_mul(CATCH_UP_FACTOR);
            self.behind_since = polled_at.min(Nanos(self.behind_since.0.saturating_add(caught_up)));
        }
    }

    /// The memory of the output that the connection has yet to send or to have acknowledged.
    pub fn output_bytes(&self) -> usize {
        self.outbox.held_bytes() + self.mqtt.as_ref().map_or(0, |output| output.bytes())
    }

    /// The client's number for an interned subject. Usable only if the delivery cannot overtake its
    /// definition.
    #[inline]
    pub fn number(&self, subject: SubjectId) -> Option<u32> {
        self.names.as_ref()?.get(&subject).copied()
    }

    /// Whether to skip a delivery because echo is off or the permission was revoked.
    #[inline(never)]
    pub fn declines(
        &self,
        subscription: &Subscription,
        subject: &str,
        (publisher, own): (PublisherId, ShardId),
    ) -> bool {
        let Some(checks) = &self.checks else { return false };
        let may_have = |rights: &Rc<Permissions>| {
            subscription.is_allowed(rights) && subscription.reaches(subject, rights)
        };
        self.declines_echo(publisher, own) || !checks.rights.as_ref().is_none_or(may_have)
    }

    /// Whether this client is the publisher and has echo off.
    #[inline]
    pub fn declines_echo(&self, publisher: PublisherId, own: ShardId) -> bool {
        let is_itself = publisher == PublisherId { shard: own, connection: self.id };
        is_itself && self.checks.as_ref().is_some_and(|checks| checks.no_echo)
    }

    /// Sets the delivery checks, or clears them if none is active.
    pub fn set_checks(&mut self, checks: DeliveryChecks) {
        let looks = checks.no_echo
            || checks.replies.is_some()
            || checks.rights.is_some()
            || checks.withdrawn.is_some();
        self.checks = looks.then(|| Box::new(checks));
    }

    pub fn take_checks(&mut self) -> DeliveryChecks {
        self.checks.take().map(|checks| *checks).unwrap_or_default()
    }
}

/// A shard's receivers, by slot.
#[derive(Debug, Default)]
pub struct Receivers {
    slots: Vec<Option<Box<Receiver>>>,
    count: usize,
    /// The number of native connections.
    natives: usize,
}

impl Receivers {
    pub fn insert(&mut self, receiver: Receiver) {
        debug_assert!(receiver.open && receiver.outbox.is_empty(), "a new receiver is open and empty");
        let slot = receiver.id.slot as usize;
        if self.slots.len() <= slot {
            self.slots.resize_with(slot + 1, || None);
        }
        assert!(self.slots[slot].is_none(), "the slot was reused before its close was reported");
        self.natives += usize::from(receiver.outbox.protocol() == Protocol::Native);
        self.slots[slot] = Some(Box::new(receiver));
        self.count += 1;
    }

    pub fn remove(&mut self, id: ConnectionId) -> Option<Box<Receiver>> {
        let native = self.get(id)?.outbox.protocol() == Protocol::Native;
        debug_assert!(self.count > 0 && self.natives >= usize::from(native), "count underflow");
        self.natives -= usize::from(native);
        self.count -= 1;
        self.slots[id.slot as usize].take()
    }

    #[inline]
    pub fn get(&self, id: ConnectionId) -> Option<&Receiver> {
        self.slots.get(id.slot as usize)?.as_deref().filter(|receiver| receiver.id == id)
    }

    #[inline]
    pub fn get_mut(&mut self, id: ConnectionId) -> Option<&mut Receiver> {
        self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|receiver| receiver.id == id)
    }

    /// Looks up by slot. This is safe for subscriptions, which never outlive their connection.
    #[inline]
    pub fn at(&mut self, slot: u32) -> Option<&mut Receiver> {
        self.slots.get_mut(slot as usize)?.as_deref_mut()
    }

    pub fn id_at(&self, slot: u32) -> Option<ConnectionId> {
        Some(self.slots.get(slot as usize)?.as_ref()?.id)
    }

    /// Whether there is a connection in a slot.
    pub fn has(&self, slot: u32) -> bool {
        self.slots.get(slot as usize).is_some_and(Option::is_some)
    }

    /// Whether any connection speaks the native dialect.
    #[inline]
    pub fn has_natives(&self) -> bool {
        self.natives > 0
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = &Receiver> {
        self.slots.iter().flatten().map(|receiver| &**receiver)
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        assert_eq!(self.count, self.iter().count(), "connections");
        let natives = self.iter().filter(|receiver| receiver.outbox.protocol() == Protocol::Native);
        assert_eq!(self.natives, natives.count(), "native connections");
        let in_place = |(slot, receiver): (usize, &Option<Box<Receiver>>)| {
            receiver.as_ref().is_none_or(|receiver| receiver.id.slot as usize == slot)
        };
        assert!(self.slots.iter().enumerate().all(in_place), "a connection is in its slot");
    }
}
