//! The output state of an MQTT client: its unacknowledged deliveries, and the live messages behind them.

use super::mqtt_resends::Resends;
use crate::base::ids::Nanos;
use crate::base::random::stable_hash;
use bytes::Bytes;
use ringbolt_protocol::mqtt::{Qos, SubscriptionOptions, Version};
use ringbolt_protocol::{decimal, headers};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The packet ids up to this one derive from sequences, so that a resumed session sends the same ones. The
/// higher ones are counted.
const DERIVED_IDS: u16 = 0xc000;
const _: () = assert!(crate::limits::mqtt::IN_FLIGHT_MAX < u16::MAX - DERIVED_IDS);

const FLIGHT_BYTES: usize = 48;

/// The options of an MQTT client's subscription.
#[derive(Clone, Copy, Debug)]
pub struct MqttSubscription {
    pub options: SubscriptionOptions,
    /// The client gets stored messages from the store, so it skips their live copies.
    pub is_stored: bool,
}

/// Where a delivery comes from. Stored sessions contain this type, so the variants keep their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Origin {
    Live,
    /// A session's queue, with the sequence in the store.
    Queued(u64),
    /// The replay of retained messages with this number.
    Retained(u32, u64),
    /// The client's membership with this number in a shared subscription.
    Shared(u32, u64),
}

impl Origin {
    fn derived_id(self) -> Option<u16> {
        let number = match self {
            Origin::Queued(sequence) => sequence,
            // Overlapping filters replay the same sequences.
            Origin::Retained(replay, sequence) => sequence + 7919 * (u64::from(replay) + 1),
            Origin::Live | Origin::Shared(..) => return None,
        };
        Some(1 + (number % u64::from(DERIVED_IDS)) as u16)
    }
}

/// What a packet id waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Awaits {
    PubAck,
    PubRec,
    /// The write that must precede the PUBREL.
    SavedRelease,
    PubComp,
    /// The write after which no resumed session repeats the PUBREL.
    SavedCompletion,
}

#[derive(Clone, Copy, Debug)]
pub struct Flight {
    pub origin: Origin,
    pub awaits: Awaits,
}

/// The buffers in which a packet's topic and properties are built.
#[derive(Debug, Default)]
pub(super) struct MqttScratch {
    pub topic: Vec<u8>,
    pub properties: Vec<u8>,
}

/// A live message that cannot be sent yet.
#[derive(Debug)]
pub(super) struct Waiting {
    pub subject: Box<str>,
    pub reply: Option<Box<[u8]>>,
    pub whole: Bytes,
    pub header_bytes: usize,
    pub qos: Qos,
    pub retain: bool,
    pub identifier: u32,
    pub deadline: Option<Nanos>,
}

impl Waiting {
    fn bytes(&self) -> usize {
        2 * size_of::<Waiting>()
            + self.subject.len()
            + self.reply.as_deref().map_or(0, <[u8]>::len)
            + self.whole.len()
    }
}

#[derive(Debug)]
pub struct MqttOutput {
    pub version: Version,
    pub packet_bytes_max: usize,
    /// The limit on `in_flight`.
    pub window: usize,
    /// Identifies the account's store: see [`stored_mark`].
    pub store_id: u64,
    /// Live messages wait, because an acknowledgement or retained messages must come first.
    pub is_holding: bool,
    /// The session outlasts the connection.
    pub is_persistent: bool,
    pub in_flight: BTreeMap<u16, Flight>,
    /// When the client last acknowledged a delivery, or had none to acknowledge.
    pub acked_at: Nanos,
    pub resends: Option<Box<Resends>>,
    last_id: u16,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
}

impl MqttOutput {
    pub fn new(version: Version, packet_bytes_max: usize, window: usize, store_id: u64) -> MqttOutput {
        MqttOutput {
            version,
            packet_bytes_max,
            window,
            store_id,
            is_holding: true,
            is_persistent: false,
            in_flight: BTreeMap::new(),
            acked_at: Nanos(0),
            resends: None,
            last_id: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        }
    }

    /// Memory that counts as that of the outbox.
    pub fn bytes(&self) -> usize {
        let copies = self.resends.as_deref().map_or(0, Resends::bytes);
        self.waiting_bytes + self.in_flight.len() * FLIGHT_BYTES + copies
    }

    /// Whether a live message may go straight to the outbox.
    #[inline]
    pub(super) fn takes_at_once(&self, qos: Qos) -> bool {
        self.waiting.is_empty() && !self.is_holding && self.has_window_for(qos)
    }

    fn has_window_for(&self, qos: Qos) -> bool {
        qos == Qos::AtMostOnce
            || self.in_flight.len() < self.window && !self.resends.as_deref().is_some_and(Resends::is_full)
    }

    /// The packet id for a delivery, or `None` if it must wait for an acknowledgement.
    pub(super) fn next_id(&mut self, qos: Qos, origin: Origin) -> Option<u16> {
        if qos == Qos::AtMostOnce || !self.has_window_for(qos) {
            return (qos == Qos::AtMostOnce).then_some(0);
        }
        if let Some(id) = origin.derived_id().filter(|_| self.is_persistent) {
            return (!self.in_flight.contains_key(&id)).then_some(id);
        }
        let first = if self.is_persistent { DERIVED_IDS + 1 } else { 1 };
        loop {
            self.last_id = self.last_id.wrapping_add(1).max(first);
            if !self.in_flight.contains_key(&self.last_id) {
                return Some(self.last_id);
            }
        }
    }

    pub(super) fn push(&mut self, waiting: Waiting) {
        self.waiting_bytes += waiting.bytes();
        self.waiting.push_back(waiting);
    }

    pub fn has_sendable(&self) -> bool {
        !self.is_holding && self.waiting.front().is_some_and(|first| self.has_window_for(first.qos))
    }

    pub(super) fn pop_sendable(&mut self) -> Option<Waiting> {
        let waiting = self.has_sendable().then(|| self.waiting.pop_front())??;
        self.waiting_bytes -= waiting.bytes();
        if self.waiting.is_empty() {
            self.waiting = VecDeque::new();
        }
        Some(waiting)
    }
}

/// The value that marks the live copy of a stored message. A copy that reaches another account, store or
/// subject no longer matches, and is delivered live.
pub fn stored_mark(store_id: u64, subject: &str) -> u64 {
    stable_hash(store_id, subject.as_bytes()) >> 16
}

/// The mark for a store that gets a copy from elsewhere. Its shared subscriptions take no such copies.
pub fn copied_mark(store_id: u64, subject: &str) -> u64 {
    stored_mark(store_id, subject) ^ 1
}

pub fn marks_in(block: &[u8]) -> impl Iterator<Item = u64> {
    headers::lines(block).filter_map(|line| {
        let value = line.strip_prefix(headers::MQTT_STORED.as_bytes())?.strip_prefix(b":")?;
        decimal::parse(value.trim_ascii(), 19)
    })
}
