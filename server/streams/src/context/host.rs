//! All that streams can ask of the shard they live on.

use super::content::Content;
use crate::base::disk::Operation;
use crate::base::node::{Lane, NodeId};
use crate::base::settings::AccountLimits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A stream for as long as it lives. It stays in its volume, and so with that volume's shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct StreamId {
    pub volume: u16,
    pub number: u64,
}

impl StreamId {
    pub fn shard(self, shards: u16) -> u16 {
        self.volume % shards
    }
}

/// Who asked for something. Streams only give it back with the answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Requester {
    pub shard: u16,
    pub slot: u32,
    pub generation: u32,
    pub flags: u8,
    pub correlation_id: u64,
}

impl Requester {
    /// Stands for no client: the output is to be published on that shard.
    pub fn relay(shard: u16) -> Requester {
        Requester { shard, slot: u32::MAX, generation: u32::MAX, ..Requester::default() }
    }
}

/// A message for a stream, or a request.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Incoming<'a> {
    pub account: &'a str,
    pub asker: Requester,
    pub subject: &'a str,
    /// Empty: no answer is wanted.
    pub reply: &'a str,
    #[serde(with = "serde_bytes")]
    pub headers: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub payload: &'a [u8],
}

impl Incoming<'_> {
    /// Precedes a subject that the stream has stored before, and so must not transform again. No client can
    /// publish to such a subject.
    pub const REPLAYED: char = ' ';
}

/// As the group of an address: other streams count as interest too.
pub const ADVISED: &str = " ";

/// What a message is routed by.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Address<'a> {
    pub account: &'a str,
    pub subject: &'a str,
    /// If not empty, only members of this queue group count as interest.
    pub group: &'a str,
    /// Who named the subject, and whose rights count for it.
    pub asker: Option<Requester>,
}

impl<'a> Address<'a> {
    pub fn new(account: &'a str, subject: &'a str) -> Address<'a> {
        Address { account, subject, group: "", asker: None }
    }
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Outgoing<'a> {
    /// If not empty, receivers see this subject in the place of the one it is routed by.
    pub shown: &'a str,
    #[serde(with = "serde_bytes")]
    pub reply: &'a [u8],
    pub header_bytes: usize,
    /// Headers and payload.
    #[serde(with = "serde_bytes")]
    pub whole: &'a [u8],
}

/// Who listens at an address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reach {
    Nobody,
    /// Only some who have much to read yet.
    Full,
    Ready,
}

/// What the operator is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incident {
    /// A message or request met a limit of the server or of its account.
    Refused,
    /// The disk is full, has failed, or gave back something else than it was given.
    Disk,
    /// The wall clock went back by more than a minute.
    Clock,
}

pub trait Host {
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>);

    /// Sends a message together with its meaning. Streams send everything through this method; a host that
    /// only needs the bytes can keep the default.
    fn send_typed(&mut self, to: Address<'_>, message: Outgoing<'_>, _content: Content<'_>) {
        self.send(to, message);
    }

    /// Whether the host calls [`crate::Streams::confirm_dead_letter`]. Otherwise it must route the publish
    /// acknowledgement of a dead letter to that letter's reply subject, like any other message.
    fn confirms_dead_letters(&self) -> bool {
        false
    }

    /// Asks for a stream that stores the account's dead letters with at least so many replicas.
    fn prepare_dead_letters(&mut self, _account: &str, _replicas: u8) {}

    /// The minimum share of each priority in a durable group, in thousandths, highest priority first.
    fn lane_shares(&self) -> [u16; 5] {
        [0; 5]
    }

    /// The largest payload that clients may publish.
    fn payload_bytes_max(&self) -> usize {
        1 << 20
    }

    /// The account that receives the advisories about servers.
    fn system_account(&self) -> Option<String> {
        None
    }

    fn reach(&mut self, to: Address<'_>) -> Reach;

    /// Whether a subscription that does not start with a wildcard matches the subject.
    fn has_named_receiver(&mut self, _account: &str, _subject: &str) -> bool {
        true
    }

    /// Steps that the host has taken since it was last asked.
    fn steps(&mut self) -> usize;

    /// What is published to a pattern on this shard is for that stream from now on, or no longer.
    fn listen(&mut self, account: &str, pattern: &str, stream: StreamId, listens: bool);

    /// What is published or delivered to a subject on this shard goes to [`crate::Streams::deliver`] from now
    /// on, or no longer. Only external mirrors and sources, and source consumers, need it.
    fn listen_inbox(&mut self, _account: &str, _subject: &str, _stream: StreamId, _listens: bool) {}

    /// Publishes for a mirror or source. Unlike other output, the message may reach the JetStream API.
    fn request(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        self.send(to, message);
    }

    /// A stream was created or deleted, on any shard.
    fn listed(&mut self, _account: &str, _stream: &str, _exists: bool) {}

    /// Notes to a shard, which may be this one, arrive in order.
    fn tell(&mut self, shard: u16, note: &[u8]);

    fn disk(&mut self, operation: Operation);

    /// Whether the host stops reading from the publishers of a stream while
    /// [`crate::Streams::is_backlogged`]. Otherwise they are reported to [`Host::slow_down`].
    fn pauses_publishers(&self) -> bool {
        false
    }

    /// Until the call with `None`, the messages sent are republished by this stream, with this hop count.
    /// See [`crate::Streams::set_blocked`].
    fn set_republisher(&mut self, _republisher: Option<(StreamId, u8)>) {}

    /// Somebody sends faster than it is dealt with.
    fn slow_down(&mut self, asker: Requester, bytes: usize);

    /// `None`: the account may have no streams.
    fn allowance(&mut self, account: &str) -> Option<AccountLimits>;

    /// An account's limits by number of replicas. If it has any, they replace those of [`Host::allowance`].
    fn tiers(&self, _account: &str) -> Option<&BTreeMap<u8, AccountLimits>> {
        None
    }

    /// Whether a server itself asks. Such requests are not counted, and may delete orphaned streams.
    fn is_internal(&self, _asker: Requester) -> bool {
        false
    }

    /// Another node has sent a request of this account, which a resolver may still have to load here.
    fn load_account(&mut self, _account: &str) {}

    fn report(&mut self, incident: Incident, words: std::fmt::Arguments<'_>);

    /// Sends a frame to [`crate::Streams::receive`] on another node. It may be lost, but never duplicated.
    fn send_to_node(&mut self, _node: NodeId, _lane: Lane, _frame: Vec<u8>) {}

    /// Whether this shard has several megabytes of frames queued for a node. Senders poll it.
    fn is_congested(&mut self, _node: NodeId) -> bool {
        false
    }

    /// Logs an event of the cluster.
    fn log(&mut self, _is_warning: bool, _words: std::fmt::Arguments<'_>) {}
}

/// Of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    pub streams: u64,
    pub consumers: u64,
    pub messages: u64,
    /// Of memory streams, and of file streams.
    pub stored_bytes: [u64; 2],
    /// Messages that are reported as lost.
    pub lost: u64,

    pub flushes: u64,
    pub flush_nanos: u64,
    pub checkpoints: u64,
    pub checkpointing: u64,
    pub cold_reads: u64,
    pub volumes_full: u64,
    pub volumes_failed: u64,
}
