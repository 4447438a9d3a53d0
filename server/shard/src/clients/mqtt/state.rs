//! The parts of a client's state that wait for the store.

use super::record::{Record, ReplayRange};
use crate::base::ids::Nanos;
use crate::bus::mqtt::store_requests::{StoreKey, StoredDelivery};
use ringbolt_protocol::mqtt::decode::RetainHandling;
use ringbolt_protocol::mqtt::topic::Filter;
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, SubscriptionOptions};
use std::collections::{BTreeSet, VecDeque};

/// The client's packets that wait for a write, or behind one that does. They take effect in order.
#[derive(Debug, Default)]
pub struct Pipeline {
    pub steps: VecDeque<Step>,
    /// The first so many steps need no further write.
    pub done: usize,
    /// The write that is under way. A client has at most one.
    pub writing: Option<Writing>,
    pub refusal: Option<Box<Refusal>>,
    /// The memory of all steps, including refused ones.
    pub bytes: usize,
}

/// Lasts from a refused write until the store takes the client's messages again.
#[derive(Debug)]
pub struct Refusal {
    /// The refused messages, and the steps that must follow them. Empty while they are offered again.
    pub steps: Vec<Step>,
    pub retry_at: Nanos,
    /// The time of the first refusal, or of the client's last acknowledgement of a queued message.
    pub active_at: Nanos,
    /// Messages were given up for lack of memory, so this connection may store no later ones.
    pub has_gap: bool,
}

impl Refusal {
    pub fn is_holding(&self) -> bool {
        self.has_gap || !self.steps.is_empty()
    }
}

impl Pipeline {
    /// Keeps the waiting messages from replacing those that a later connection has retained.
    pub fn forgo_retention(&mut self) {
        let refused = self.refusal.iter_mut().flat_map(|refusal| &mut refusal.steps);
        for step in self.steps.range_mut(self.done..).chain(refused) {
            if let Step::Publish(message) = step {
                message.is_retained &= message.is_will;
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Writing {
    /// The steps that it covers, which follow those that are done.
    pub steps: usize,
    pub has_record: bool,
}

#[derive(Debug)]
pub enum Step {
    Publish(Accepted),
    Release(u16),
    Ack(AckKind, u16, Reason),
    Ping,
    /// A packet that is neither carried out nor answered, because its connection has ended.
    Cancelled,
}

/// A permitted message.
#[derive(Debug)]
pub struct Accepted {
    /// The subject, the header block and the payload.
    pub bytes: Vec<u8>,
    pub subject_bytes: usize,
    pub header_bytes: usize,
    pub reply: Option<Box<str>>,
    pub qos: Qos,
    /// 0 if the message needs no acknowledgement.
    pub id: u16,
    pub is_queued: bool,
    pub is_retained: bool,
    /// The encoded [`Author`](super::record::Author) of a retained message, if it has one.
    pub author: Box<[u8]>,
    pub is_will: bool,
    /// 0 if the message does not expire.
    pub expiry_seconds: u32,
}

impl Accepted {
    pub fn subject(&self) -> &str {
        str::from_utf8(&self.bytes[..self.subject_bytes]).expect("a subject is text")
    }

    pub fn whole(&self) -> &[u8] {
        &self.bytes[self.subject_bytes..]
    }
}

impl Step {
    pub fn bytes(&self) -> usize {
        let Step::Publish(message) = self else { return 2 * size_of::<Step>() };
        let reply_bytes = message.reply.as_deref().map_or(0, str::len);
        // A write holds a copy.
        2 * (size_of::<Step>() + message.bytes.len() + message.author.len() + reply_bytes)
    }
}

/// A SUBSCRIBE or UNSUBSCRIBE packet in progress. The client's input is paused meanwhile.
#[derive(Debug)]
pub struct Change {
    pub id: u16,
    pub is_subscribe: bool,
    pub stage: ChangeStage,
    pub entries: Vec<(String, SubscriptionOptions, RetainHandling)>,
    pub reasons: Vec<Reason>,
    /// The granted subscriptions, and whether each gets the retained messages.
    pub granted: Vec<(Filter, SubscriptionOptions, bool)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChangeStage {
    /// Earlier packets have yet to take effect.
    Waiting,
    /// Other shards have yet to confirm the new subscriptions.
    Confirming,
    Storing,
}

/// A session that outlasts its connection, or an earlier one that is being deleted.
#[derive(Debug)]
pub struct Session {
    pub key: StoreKey,
    pub record: Record,
    /// The sequence of the stored record, on which the next write depends.
    pub sequence: u64,
    pub is_dirty: bool,
    /// The record has subscriptions that the stored one lacks.
    pub has_grown: bool,
    /// Another connection has the session, or the store has failed. Nothing more is written.
    pub is_lost: bool,
    /// The next write deletes the record.
    pub is_ending: bool,
    /// The next write renews the memberships in shared subscriptions, and ends those in `left_groups`.
    pub has_new_lifetime: bool,
    pub left_groups: Vec<StoreKey>,
    /// When the record's lifetime was renewed, and when it must be again.
    pub refreshed_at: Nanos,
    pub refresh_at: Nanos,
    /// The patterns that the consumer should have, and those that it has, if they are known.
    pub wanted: Vec<String>,
    pub defined: Option<Vec<String>>,
    /// The consumer has messages that no new one would have.
    pub has_queued: bool,
    /// The packet ids that wait for the next write, and for the one under way.
    pub unsaved: Vec<u16>,
    pub saving: Vec<u16>,
    pub queue: Queue,
    /// The approximate memory of the subscriptions.
    pub bytes: usize,
}

/// Deliveries that have arrived from the store and are not sent yet.
#[derive(Debug, Default)]
pub struct Inbox {
    deliveries: VecDeque<(StoredDelivery, bool)>,
    pub bytes: usize,
}

impl Inbox {
    pub fn push(&mut self, delivery: StoredDelivery, is_duplicate: bool) {
        self.bytes += delivery.own_bytes();
        self.deliveries.push_back((delivery, is_duplicate));
    }

    /// The first delivery, and whether the client may have seen it.
    pub fn first(&self) -> Option<&(StoredDelivery, bool)> {
        self.deliveries.front()
    }

    pub fn pop(&mut self) {
        self.bytes -= self.deliveries.pop_front().map_or(0, |(delivery, _)| delivery.own_bytes());
        if self.deliveries.is_empty() {
            self.deliveries = VecDeque::new();
        }
    }

    pub fn check(&self) {
        let bytes: usize = self.deliveries.iter().map(|(delivery, _)| delivery.own_bytes()).sum();
        assert_eq!(self.bytes, bytes, "bytes of an MQTT inbox");
    }

    pub fn sequences(&self) -> impl ExactSizeIterator<Item = u64> {
        self.deliveries.iter().map(|(delivery, _)| delivery.sequence)
    }
}

/// A session's position in its consumer.
#[derive(Debug, Default)]
pub struct Queue {
    /// The serial of the pull under way.
    pub pull: Option<u32>,
    pub retry_at: Option<Nanos>,
    /// The number of the consumer's last delivery. `None` until a rewind has been confirmed.
    pub delivery_number: Option<u64>,
    pub inbox: Inbox,
    /// The sequences above the floor that have left the inbox, and whether each is finished.
    pub open: VecDeque<(u64, bool)>,
    pub last_seen: u64,
    /// The consumer is to be told that all messages up to this sequence are finished.
    pub unsettled: Option<u64>,
    /// The highest sequence that an earlier connection may have sent, and that any may have.
    pub duplicates_through: Option<u64>,
    pub sent_through: u64,
    /// The highest sequence that the consumer had delivered at the last rewind.
    pub rewound_through: u64,
    /// The consumer had no further message when last heard of.
    pub is_caught_up: bool,
}

/// The replays of retained messages, in the order of their subscriptions.
#[derive(Debug, Default)]
pub struct Replays {
    pub all: VecDeque<Replay>,
    /// Messages for the first replay that is not sent.
    pub page: Inbox,
    /// The number of the replay whose page is being read.
    pub reading: Option<u32>,
    pub next_number: u32,
}

#[derive(Debug)]
pub struct Replay {
    /// Its `from` is the next sequence to read.
    pub range: ReplayRange,
    pub is_read: bool,
    pub is_sent: bool,
    /// The client has got a message of it.
    pub has_sent: bool,
    /// It continues the replay of an earlier connection.
    pub is_resumed: bool,
    pub open: BTreeSet<u64>,
}

/// A client's part in a shared subscription that has a consumer.
#[derive(Debug)]
pub struct Member {
    pub number: u32,
    pub key: StoreKey,
    pub filter: Filter,
    pub options: SubscriptionOptions,
    pub is_defined: bool,
    pub pull: Option<u32>,
    pub retry_at: Option<Nanos>,
    pub inbox: Inbox,
    pub open: BTreeSet<u64>,
    /// When the consumer is next told that the member still has its messages.
    pub report_at: Nanos,
}

/// The consumer that is being defined.
#[derive(Debug)]
pub enum Defining {
    Session(Vec<String>),
    Member(u32),
}
