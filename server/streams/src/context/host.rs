//! The [`Host`] trait, through which streams use their shard, and the types that pass through it.

use super::content::Content;
use super::subject_list::ReplyList;
use crate::base::disk::Operation;
use crate::base::mqtt_protocol::QueueLimits;
use crate::base::node::{Lane, NodeId};
use crate::base::settings::AccountLimits;
use crate::base::task_protocol::Author;
use ringbolt_protocol::decimal;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Identifies a stream for its lifetime. A stream stays in its volume, and therefore on that volume's shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct StreamId {
    pub volume: u16,
    pub number: u64,
}

impl StreamId {
    /// Returns the shard that owns the stream on a server with `shards` shards.
    pub fn shard(self, shards: u16) -> u16 {
        self.volume % shards
    }
}

/// Identifies the sender of a message or request. The host chooses the values, and streams return them
/// unchanged with the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Asker {
    pub shard: u16,
    pub slot: u32,
    pub generation: u32,
    pub flags: u8,
    pub correlation_id: u64,
}

impl Asker {
    /// Returns a requester that stands for no client: output addressed to it is published on `shard`.
    pub fn relay(shard: u16) -> Asker {
        Asker { shard, slot: u32::MAX, generation: u32::MAX, ..Asker::default() }
    }
}

/// A message published to a stream, or an API request.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Incoming<'a> {
    pub account: &'a str,
    pub asker: Asker,
    pub subject: &'a str,
    /// The reply subject. Empty if the sender wants no reply.
    pub reply: &'a str,
    /// The header block, or empty.
    #[serde(with = "serde_bytes")]
    pub headers: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub payload: &'a [u8],
}

impl Incoming<'_> {
    /// The prefix of a subject under which the stream has stored the message before, and which it therefore
    /// must not transform again. No client can publish to such a subject.
    pub const REPLAYED: char = ' ';
}

/// The value of [`Address::group`] for advisories. With it, streams count as interest too.
pub const ADVISED: &str = " ";

/// The destination of an outgoing message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Address<'a> {
    pub account: &'a str,
    pub subject: &'a str,
    /// If not empty, only members of this queue group count as interest.
    pub group: &'a str,
    /// The client that named the subject, if any. Its permissions apply.
    pub asker: Option<Asker>,
}

impl<'a> Address<'a> {
    pub fn new(account: &'a str, subject: &'a str) -> Address<'a> {
        Address { account, subject, group: "", asker: None }
    }
}

/// A message that streams send to an [`Address`].
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Outgoing<'a> {
    /// If not empty, receivers see this subject instead of [`Address::subject`].
    pub shown: &'a str,
    /// The reply subject, or empty.
    #[serde(with = "serde_bytes")]
    pub reply: &'a [u8],
    /// The length of the header block at the start of `whole`.
    pub header_bytes: usize,
    /// The header block followed by the payload.
    #[serde(with = "serde_bytes")]
    pub whole: &'a [u8],
}

/// The acknowledgements of one client's publishes, which a stream has stored with consecutive sequences.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct PubAcks<'a> {
    pub account: &'a str,
    pub asker: Asker,
    pub stream: &'a str,
    /// The JSON text of each acknowledgement, up to the sequence.
    pub(crate) head: &'a str,
    /// The sequence of the first message.
    pub(crate) first: u64,
    #[serde(borrow)]
    pub(crate) replies: ReplyList<'a>,
}

impl<'a> PubAcks<'a> {
    /// Passes each acknowledgement to `send`. `buffer` is overwritten.
    #[inline]
    pub fn for_each(
        self,
        buffer: &mut Vec<u8>,
        mut send: impl FnMut(Address<'a>, Outgoing<'_>, Content<'a>),
    ) {
        let PubAcks { account, asker, stream, head, first, replies } = self;
        buffer.clear();
        buffer.extend_from_slice(head.as_bytes());
        for (sequence, subject) in
            (first..).zip(replies.subjects.iter()).filter(|(_, reply)| !reply.is_empty())
        {
            buffer.truncate(head.len());
            decimal::put(buffer, sequence);
            buffer.push(b'}');
            let correlation_id = replies.id_step.after(asker.correlation_id, (sequence - first) as usize);
            let asker = Asker { correlation_id, ..asker };
            send(
                Address { asker: Some(asker), ..Address::new(account, subject) },
                Outgoing { whole: buffer, ..Outgoing::default() },
                Content::PubAck { stream, sequence, duplicate: false },
            );
        }
    }
}

/// Whether an address has subscribers that can take more messages.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reach {
    /// There is no subscriber.
    Nobody,
    /// There are subscribers, but all of them have a large backlog.
    Full,
    /// At least one subscriber can take more messages.
    Ready,
}

/// The kind of a problem passed to [`Host::report`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Incident {
    /// A message or request was refused because of a limit of the server or of its account.
    Refused,
    /// The disk is full, has failed, or returned corrupt data.
    Disk,
    /// The wall clock went back by more than a minute.
    Clock,
}

/// The services that a shard provides to its streams: routing, disk I/O, account limits and logging.
pub trait Host {
    /// Routes a message to the subscribers of an address.
    fn send(&mut self, to: Address<'_>, message: Outgoing<'_>);

    /// Sends a message together with its meaning. Streams send everything through this method; a host that
    /// only needs the bytes can keep the default.
    fn send_typed(&mut self, to: Address<'_>, message: Outgoing<'_>, _content: Content<'_>) {
        self.send(to, message);
    }

    /// Sends several publish acknowledgements, with the same effect as [`Host::send_typed`] for each.
    #[doc(hidden)]
    fn send_pub_acks(&mut self, acks: PubAcks<'_>) {
        acks.for_each(&mut Vec::new(), |to, message, content| self.send_typed(to, message, content));
    }

    /// Whether the host calls [`crate::Streams::confirm_dead_letter`]. Otherwise it must route the publish
    /// acknowledgement of a dead letter to the dead letter's reply subject, like any other message.
    fn confirms_dead_letters(&self) -> bool {
        false
    }

    /// Requests a stream that stores the account's dead letters, with at least `replicas` replicas.
    fn prepare_dead_letters(&mut self, _account: &str, _replicas: u8) {}

    /// Whether the host reports the members of durable groups, and serves their inboxes and outcomes.
    /// Otherwise their jobs go to the consumer's deliver subject.
    #[doc(hidden)]
    fn reports_members(&self) -> bool {
        false
    }

    /// Whether the outcome of a job may be published on this subject.
    #[doc(hidden)]
    fn takes_outcomes(&self, _subject: &str) -> bool {
        false
    }

    /// Passes a job's outcome to the stream that stores its subject. Returns false if there is none. The
    /// host returns the stream's answer in a request to the group, with the requester's correlation id.
    #[doc(hidden)]
    fn store_outcome(&mut self, _outcome: Incoming<'_>) -> bool {
        false
    }

    /// Sends a job's outcome to the subscribers of its subject, but not to the stream that stores it.
    #[doc(hidden)]
    fn publish_outcome(&mut self, _to: Address<'_>, _outcome: Outgoing<'_>) {}

    /// Requests the queue of a capability, because tasks wait and its stream or consumer seems to be missing,
    /// or because it has lost its options. The call is repeated every few seconds while that lasts.
    #[doc(hidden)]
    fn prepare_task_queue(&mut self, _account: &str, _capability: &str) {}

    /// False only if a message on the subject is certain to reach no subscriber and, `with_streams`, no
    /// stream.
    #[doc(hidden)]
    fn may_be_received(&mut self, _account: &str, _subject: &str, _with_streams: bool) -> bool {
        true
    }

    /// False only if [`Host::may_be_received`] is false for every event of tasks.
    #[doc(hidden)]
    fn may_receive_task_events(&mut self, _account: &str) -> bool {
        true
    }

    /// What the queues of MQTT sessions may take.
    #[doc(hidden)]
    fn mqtt_queue_limits(&self) -> QueueLimits {
        QueueLimits::default()
    }

    /// Counts messages that MQTT sessions have lost from their queues.
    #[doc(hidden)]
    fn count_mqtt_drops(&mut self, _count: u64) {}

    /// Notes that `count` publishes were answered together, `nanos` after the first had reached its stream.
    #[doc(hidden)]
    fn time_publishes(&mut self, _is_replicated: bool, _nanos: u64, _count: u64) {}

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

    /// Returns whether the address has subscribers, and whether they can take more messages.
    fn reach(&mut self, to: Address<'_>) -> Reach;

    /// Whether a subscription that does not start with a wildcard matches the subject.
    fn has_named_receiver(&mut self, _account: &str, _subject: &str) -> bool {
        true
    }

    /// Whether another node has announced a plain subscription that matches the subject.
    #[doc(hidden)]
    fn has_interest_on(&mut self, _node: NodeId, account: &str, subject: &str) -> bool {
        self.reach(Address::new(account, subject)) != Reach::Nobody
    }

    /// Whether another cluster has announced a subscription that matches the subject.
    #[doc(hidden)]
    fn has_interest_behind_gateway(&mut self, _account: &str, _subject: &str) -> bool {
        false
    }

    /// Returns the budget steps that the host has spent since the previous call.
    fn steps(&mut self) -> usize;

    /// Starts (`listens` is true) or stops routing the messages published to `pattern` on this shard to
    /// `stream`.
    fn listen(&mut self, account: &str, pattern: &str, stream: StreamId, listens: bool);

    /// Starts (`listens` is true) or stops passing the messages published or delivered to `subject` on this
    /// shard to [`crate::Streams::deliver`]. Only external mirrors and sources, and source consumers, need
    /// this.
    fn listen_inbox(&mut self, _account: &str, _subject: &str, _stream: StreamId, _listens: bool) {}

    /// Publishes a message for a mirror or source. Unlike other output, the message may reach the JetStream
    /// API.
    fn request(&mut self, to: Address<'_>, message: Outgoing<'_>) {
        self.send(to, message);
    }

    /// Notifies the host that a stream on any shard now exists, or no longer does.
    fn listed(&mut self, _account: &str, _stream: &str, _exists: bool) {}

    /// Sends an opaque message to [`crate::Streams::note`] on a shard, which may be this one. Messages to one
    /// shard must arrive in order.
    fn tell(&mut self, shard: u16, message: &[u8]);

    /// Starts a disk operation. The host later passes its result to [`crate::Streams::disk`].
    fn disk(&mut self, operation: Operation);

    /// Whether the host stops reading from the publishers of a stream while
    /// [`crate::Streams::is_backlogged`]. Otherwise they are reported to [`Host::slow_down`].
    fn pauses_publishers(&self) -> bool {
        false
    }

    /// Until the call with `None`, the messages sent are republished by this stream, with this hop count.
    /// See [`crate::Streams::set_blocked`].
    fn set_republisher(&mut self, _republisher: Option<(StreamId, u8)>) {}

    /// Reports a client that sends faster than its messages are processed. `bytes` is the size of its
    /// message.
    fn slow_down(&mut self, requester: Asker, bytes: usize);

    /// Returns the account's limits, or `None` if the account may not use streams.
    fn allowance(&mut self, account: &str) -> Option<AccountLimits>;

    /// Returns the account's limits by number of replicas. If it has any, they replace those of
    /// [`Host::allowance`].
    fn tiers(&self, _account: &str) -> Option<&BTreeMap<u8, AccountLimits>> {
        None
    }

    /// Whether the requester is a server rather than a client. Such requests are not counted in the API
    /// statistics, and may delete orphaned streams.
    fn is_internal(&self, _requester: Asker) -> bool {
        false
    }

    /// Why the author of a schedule in this account could not create it now.
    #[doc(hidden)]
    fn author_fault(&mut self, _account: &str, _author: &Author) -> Option<String> {
        None
    }

    /// Notifies the host that another node has sent a request for this account, which a resolver may still
    /// have to load on this node.
    fn load_account(&mut self, _account: &str) {}

    /// Whether another cluster has a stream of this name, which [`Host::request`] reaches if it is connected.
    #[doc(hidden)]
    fn has_remote_stream(&self, _account: &str, _stream: &str) -> bool {
        false
    }

    /// The other clusters in which the account can have tasks of its own, also those that are unreachable,
    /// and the connected leaf nodes in which it can.
    #[doc(hidden)]
    fn other_regions(&self, _account: &str) -> Vec<String> {
        Vec::new()
    }

    /// Reports a problem that an administrator should know about.
    fn report(&mut self, incident: Incident, text: std::fmt::Arguments<'_>);

    /// Sends a frame to [`crate::Streams::receive`] on another node. It may be lost, but never duplicated.
    fn send_to_node(&mut self, _node: NodeId, _lane: Lane, _frame: Vec<u8>) {}

    /// Whether this shard has several megabytes of frames queued for a node. Senders poll it.
    fn is_congested(&mut self, _node: NodeId) -> bool {
        false
    }

    /// Logs an event of the cluster.
    fn log(&mut self, _is_warning: bool, _text: std::fmt::Arguments<'_>) {}
}

/// The stream metrics of one shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    pub streams: u64,
    pub consumers: u64,
    pub messages: u64,
    /// The bytes stored in memory streams (index 0) and in file streams (index 1).
    pub stored_bytes: [u64; 2],
    /// Messages that are reported as lost.
    pub lost: u64,

    /// Log flushes since the server started.
    pub flushes: u64,
    /// The total duration of those flushes.
    pub flush_nanos: u64,
    /// Checkpoints since the server started.
    pub checkpoints: u64,
    /// Checkpoints in progress.
    pub checkpointing: u64,
    /// Disk reads of uncached data since the server started.
    pub cold_reads: u64,
    /// Volumes that have run out of disk space.
    pub volumes_full: u64,
    /// Volumes that are read-only after a disk failure.
    pub volumes_failed: u64,
}
