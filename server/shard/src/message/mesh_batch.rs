//! Records of the mesh, written once by the sender and read in place by the receiver.
//!
//! Both ends are the same process of the same build: the layout is private, carries no version, and
//! a record that does not parse is a bug.

use super::mesh_run::{MeshRun, RunFormat, SPAN_BYTES, write_spans};
use super::{HeaderOptions, Message, Payload, Publication};
use crate::base::ids::{AccountId, ConnectionId, PublisherId, StreamTarget};
use crate::cluster::notes::OfferAnswer;
use crate::monitoring::latency::ShortTime;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::nats::Span;
use ringbolt_streams::StreamId;

/// Records for another shard. The struct is one cache line, so a hop moves only that and the ring's index.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct MeshBatch {
    bytes: Vec<u8>,
    /// Large payloads, in the order of their records.
    shared: Vec<Bytes>,
    messages: u32,
    /// When the server read the first message.
    pub received: ShortTime,
    payload_bytes: u32,
    /// Somebody waits for these control records, so they wake a sleeping receiver. The flag changes nothing
    /// else, and a capture omits it.
    #[doc(hidden)]
    pub is_urgent: bool,
}

/// A message on its way to another shard.
#[derive(Clone, Copy, Debug)]
pub struct Forward<'a> {
    pub message: &'a Message<'a>,
    pub way: Routing<'a>,
}

/// A forwarded message's recipients and hop count.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Routing<'a> {
    pub subject_hash: u64,
    /// Deliver to the plain subscriptions.
    pub plain: bool,
    pub recipient: Option<Recipient<'a>>,
    /// The number of shards that had no member left for the queue group.
    pub hops: u8,
}

/// A destination other than plain subscriptions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recipient<'a> {
    /// One member of this queue group.
    Group(&'a str),
    /// Only on a shard's link to itself.
    Streams(StreamTarget),
}

impl<'a> Routing<'a> {
    #[inline]
    pub fn group(&self) -> Option<&'a str> {
        if let Some(Recipient::Group(name)) = self.recipient { Some(name) } else { None }
    }
}

/// A message for the subscriptions of this shard, from another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MeshPublish<'a> {
    /// Already validated by the sending shard.
    pub subject: &'a [u8],
    /// The subject id is unset, and the headers are not parsed yet.
    pub publication: Publication<'a>,
    pub way: Routing<'a>,
}

/// A control record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// The sender now has `count` subscriptions of this pattern and group.
    Interest {
        sequence: u64,
        account: AccountId,
        count: u32,
        pattern: &'a str,
        group: Option<&'a str>,
    },
    /// The sender has applied interest up to `sequence`.
    InterestInForce {
        sequence: u64,
    },
    Pause {
        publisher: ConnectionId,
    },
    Resume {
        publisher: ConnectionId,
    },
    /// The publisher is too fast for a subscriber on the sending shard.
    Outruns {
        publisher: ConnectionId,
    },
    /// A server reply for a client of the receiving shard.
    Answer {
        client: ConnectionId,
        account: AccountId,
        reply: &'a [u8],
        words: &'a [u8],
    },
    /// Offers the ack group message in the next record. The receiver always answers.
    Offer {
        number: u64,
    },
    /// The answer to an offer of the receiver.
    OfferAnswered {
        number: u64,
        answer: OfferAnswer,
    },
    /// An encoded request of `bus::ack_relocation`. An offer is followed by its message.
    Relocation {
        bytes: &'a [u8],
    },
    /// The sender's members of a queue group changed which messages they accept.
    MembersChanged {
        account: AccountId,
        group: &'a str,
    },
    /// Opaque data for the receiver's streams.
    Streams {
        bytes: Payload<'a>,
    },
    /// An encoded block of a client's messages for the receiver's streams.
    Block {
        bytes: Payload<'a>,
    },
    /// A message for one of the receiver's streams: its encoded address, and its headers and payload.
    StreamMessage {
        head: &'a [u8],
        whole: &'a Bytes,
    },
    /// An encoded note about links. Unless `sequence` is 0, it is confirmed like interest.
    Link {
        sequence: u64,
        bytes: &'a [u8],
    },
    /// An encoded note of the agent registry.
    Registry {
        bytes: &'a [u8],
    },
    /// Encoded instructions for the message in the next record, which is for or from another server.
    Relay {
        bytes: &'a [u8],
    },
    /// The sender accepts no more client messages. Hand-overs and server messages may follow.
    Fence,
}

impl Record<'_> {
    /// Whether the record overtakes queued messages, because they depend on it or a publisher or retained
    /// message waits for it. Replies stay in order with messages.
    pub fn overtakes_messages(&self) -> bool {
        match self {
            Record::Interest { .. }
            | Record::InterestInForce { .. }
            | Record::Link { .. }
            | Record::Pause { .. }
            | Record::Resume { .. }
            | Record::Outruns { .. }
            | Record::OfferAnswered { .. }
            | Record::MembersChanged { .. } => true,
            Record::Answer { .. }
            | Record::Offer { .. }
            | Record::Relay { .. }
            | Record::Registry { .. }
            | Record::Relocation { .. }
            | Record::Streams { .. }
            | Record::Block { .. }
            | Record::StreamMessage { .. }
            | Record::Fence => false,
        }
    }
}

/// A decoded record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Read<'a> {
    Publish(MeshPublish<'a>),
    /// The fields that the messages of a run share, and the messages.
    Run(MeshPublish<'a>, MeshRun<'a>),
    Control(Record<'a>),
}

const PUBLISH: u8 = 1;
const INTEREST: u8 = 2;
const IN_FORCE: u8 = 3;
const PAUSE: u8 = 4;
const RESUME: u8 = 5;
const OUTRUNS: u8 = 11;
const FENCE: u8 = 6;
const ANSWER: u8 = 7;
const OFFER: u8 = 8;
const OFFER_ANSWERED: u8 = 9;
const MEMBERS_CHANGED: u8 = 10;
const STREAMS: u8 = 12;
const RELOCATION: u8 = 13;
const BLOCK: u8 = 14;
const RUN: u8 = 15;
const STREAM_MESSAGE: u8 = 19;
const LINK: u8 = 20;
const RELAY: u8 = 21;
const REGISTRY: u8 = 30;

const PLAIN: u8 = 1;
const REPLY: u8 = 2;
const GROUP: u8 = 4;
const SHARED: u8 = 8;
const API: u8 = 16;
const STREAM: u8 = 32;
const INBOX: u8 = API | STREAM;
const RECIPIENT: u8 = GROUP | API | STREAM;

/// The maximum length of a subject or name in a record.
pub const TEXT_BYTES_MAX: usize = u16::MAX as usize;

/// The size of a string's length prefix.
const TEXT_LENGTH_BYTES: usize = 2;

/// The fixed-length part of a message record.
pub const HEAD_BYTES: usize = 46;
const _: () = assert!(HEAD_BYTES == 4 + 2 + 2 + 4 + 4 + 8 + 8 + 8 + 4 + 2);
const _: () = assert!(PLAIN ^ REPLY ^ RECIPIENT ^ SHARED == 63, "flags overlap");
const _: () = assert!(size_of::<MeshBatch>() == 64, "a hop moves one cache line");

impl MeshBatch {
    pub fn with_capacity(bytes: usize) -> MeshBatch {
        MeshBatch { bytes: Vec::with_capacity(bytes), ..MeshBatch::default() }
    }

    /// An empty batch in a buffer that [`MeshBatch::into_buffer`] has returned.
    pub(crate) fn in_buffer(bytes: Vec<u8>) -> MeshBatch {
        debug_assert!(bytes.is_empty(), "the buffer holds old records");
        MeshBatch { bytes, ..MeshBatch::default() }
    }

    pub(crate) fn into_buffer(mut self) -> Vec<u8> {
        self.bytes.clear();
        self.bytes
    }

    pub fn push(&mut self, record: &Record<'_>) {
        match *record {
            Record::Interest { sequence, account, count, pattern, group } => {
                self.bytes.push(INTEREST);
                debug_assert!(group != Some(""), "a queue group has a name");
                self.bytes.extend_from_slice(&sequence.to_le_bytes());
                self.bytes.extend_from_slice(&account.0.to_le_bytes());
                self.bytes.extend_from_slice(&count.to_le_bytes());
                self.put(pattern.as_bytes());
                // Group names are never empty, so empty means no group.
                self.put(group.unwrap_or("").as_bytes());
            }
            Record::InterestInForce { sequence } => self.push_number(IN_FORCE, sequence),
            Record::Pause { publisher } => self.push_connection(PAUSE, publisher),
            Record::Resume { publisher } => self.push_connection(RESUME, publisher),
            Record::Outruns { publisher } => self.push_connection(OUTRUNS, publisher),
            Record::Answer { client, account, reply, words } => {
                self.push_connection(ANSWER, client);
                self.bytes.extend_from_slice(&account.0.to_le_bytes());
                self.put(reply);
                self.put(words);
            }
            Record::Offer { number } => self.push_number(OFFER, number),
            Record::OfferAnswered { number, answer } => {
                self.push_number(OFFER_ANSWERED, number);
                self.bytes.push(answer as u8);
            }
            Record::MembersChanged { account, group } => {
                self.bytes.push(MEMBERS_CHANGED);
                self.bytes.extend_from_slice(&account.0.to_le_bytes());
                self.put(group.as_bytes());
            }
            Record::Streams { bytes } => self.push_data(STREAMS, bytes),
            Record::Block { bytes } => self.push_data(BLOCK, bytes),
            Record::StreamMessage { head, whole } => {
                self.push_number(STREAM_MESSAGE, head.len() as u64);
                self.bytes.extend_from_slice(head);
                self.put_payload(Payload::Shared(whole));
            }
            Record::Relocation { bytes } => {
                self.bytes.push(RELOCATION);
                self.put(bytes);
            }
            Record::Link { sequence, bytes } => {
                self.push_number(LINK, bytes.len() as u64);
                self.bytes.extend_from_slice(bytes);
                self.bytes.extend_from_slice(&sequence.to_le_bytes());
            }
            Record::Registry { bytes } => {
                self.push_number(REGISTRY, bytes.len() as u64);
                self.bytes.extend_from_slice(bytes);
            }
            Record::Relay { bytes } => {
                self.push_number(RELAY, bytes.len() as u64);
                self.bytes.extend_from_slice(bytes);
            }
            Record::Fence => self.bytes.push(FENCE),
        }
    }

    /// Appends the records of a batch of control records.
    #[doc(hidden)]
    pub fn append_control(&mut self, more: &MeshBatch) {
        debug_assert!(more.messages == 0 && more.shared.is_empty(), "expected only control records");
        self.bytes.extend_from_slice(&more.bytes);
        self.is_urgent |= more.is_urgent;
    }

    /// Reads records in place.
    #[inline]
    pub fn reader(&self) -> Reader<'_> {
        Reader { rest: &self.bytes, shared: self.shared.iter() }
    }

    /// Rewinds to the message that `reader` read last, found by its subject pointer so that the hot path
    /// saves no position.
    #[cold]
    #[inline(never)]
    pub fn again(&self, reader: &Reader<'_>, subject: *const u8) -> Reader<'_> {
        let from = subject.addr() - self.bytes.as_ptr().addr() - HEAD_BYTES - TEXT_LENGTH_BYTES;
        let rest = &self.bytes[from..];
        debug_assert_eq!(rest[0], PUBLISH, "expected a message record");
        let shared = reader.shared.len() + usize::from(rest[1] & SHARED != 0);
        Reader { rest, shared: self.shared[self.shared.len() - shared..].iter() }
    }

    pub fn records(&self) -> impl Iterator<Item = Read<'_>> {
        let mut reader = self.reader();
        std::iter::from_fn(move || reader.record())
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Bytes this batch holds on to.
    pub fn size_bytes(&self) -> usize {
        self.bytes.len() + self.payload_bytes as usize
    }

    /// Bytes of the records, without the payloads that are shared.
    pub fn bytes_written(&self) -> usize {
        self.bytes.len()
    }

    pub fn messages(&self) -> u32 {
        self.messages
    }

    #[inline(always)]
    pub fn push_message(&mut self, forward: &Forward<'_>) {
        let Forward { message, way } = forward;
        let publication = message.publication;
        debug_assert!(way.plain || way.recipient.is_some(), "the message has no recipient");
        let mut parts = if way.plain { PLAIN } else { 0 };
        parts |= if publication.reply.is_some() { REPLY } else { 0 };
        parts |= match way.recipient {
            None => 0,
            Some(Recipient::Group(_)) => GROUP,
            Some(Recipient::Streams(StreamTarget::Api)) => API,
            Some(Recipient::Streams(StreamTarget::Stream(_))) => STREAM,
            Some(Recipient::Streams(StreamTarget::Inbox(_))) => INBOX,
        };
        parts |= if matches!(publication.payload, Payload::Shared(_)) { SHARED } else { 0 };
        let mut head = [0u8; HEAD_BYTES];
        head[..4].copy_from_slice(&[PUBLISH, parts, publication.flags.0, way.hops]);
        head[4..6].copy_from_slice(&publication.publisher.shard.to_le_bytes());
        head[6..8].copy_from_slice(&publication.account.0.to_le_bytes());
        head[8..12].copy_from_slice(&publication.publisher.connection.slot.to_le_bytes());
        head[12..16].copy_from_slice(&publication.publisher.connection.generation.to_le_bytes());
        head[16..24].copy_from_slice(&publication.timestamp_nanos.to_le_bytes());
        head[24..32].copy_from_slice(&publication.correlation_id.to_le_bytes());
        head[32..40].copy_from_slice(&way.subject_hash.to_le_bytes());
        head[40..44].copy_from_slice(&publication.header_bytes.to_le_bytes());
        head[44..46].copy_from_slice(&publication.deliveries.to_le_bytes());
        self.bytes.extend_from_slice(&head);
        self.put(message.subject.as_bytes());
        if let Some(reply) = publication.reply {
            self.put(reply);
        }
        match way.recipient {
            None | Some(Recipient::Streams(StreamTarget::Api)) => {}
            Some(Recipient::Group(name)) => self.put(name.as_bytes()),
            Some(Recipient::Streams(StreamTarget::Stream(id) | StreamTarget::Inbox(id))) => {
                self.bytes.extend_from_slice(&id.volume.to_le_bytes());
                self.bytes.extend_from_slice(&id.number.to_le_bytes());
            }
        }
        self.put_payload(publication.payload);
        self.messages += 1;
    }

    /// Appends a run. `common` holds the fields that its messages share.
    pub fn push_run(&mut self, common: &Forward<'_>, format: RunFormat, input: &[u8], spans: &[Span]) {
        let Message { subject, publication } = *common.message;
        // A queue group's share has gaps, which are left out.
        let is_packed = !common.way.plain;
        let bytes = if is_packed { format.packed_bytes(spans) } else { input.len() };
        let names = subject.len() + common.way.group().map_or(0, str::len);
        self.reserve(2 * HEAD_BYTES + names + bytes + spans.len() * SPAN_BYTES);
        self.bytes.extend_from_slice(&[RUN, format as u8]);
        let publication = &Publication { payload: Payload::Copied(b""), ..*publication };
        self.push_message(&Forward { message: &Message { subject, publication }, ..*common });
        self.bytes.extend_from_slice([bytes as u32, spans.len() as u32].map(u32::to_le_bytes).as_flattened());
        if is_packed {
            format.pack(input, spans, &mut self.bytes);
        } else {
            self.bytes.extend_from_slice(input);
            write_spans(spans.iter().copied(), &mut self.bytes);
        }
        self.messages += spans.len() as u32 - 1;
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let published = self.records().map(|record| match record {
            Read::Publish(_) => 1,
            Read::Run(_, run) => run.spans().len(),
            Read::Control(_) => 0,
        });
        assert_eq!(self.messages as usize, published.sum::<usize>(), "messages of a batch");
        let shared = self.shared.iter().map(Bytes::len).sum::<usize>();
        assert_eq!(self.payload_bytes as usize, shared, "bytes that a batch shares");
    }

    /// Unlike a reallocation, this copies only the part of the buffer that is in use.
    fn reserve(&mut self, more: usize) {
        let used = self.bytes.len();
        if self.bytes.capacity() - used < more {
            let mut larger = Vec::with_capacity(used + more.max(used));
            larger.extend_from_slice(&self.bytes);
            self.bytes = larger;
        }
    }

    fn push_data(&mut self, kind: u8, data: Payload<'_>) {
        self.bytes.extend_from_slice(&[kind, u8::from(matches!(data, Payload::Shared(_)))]);
        self.put_payload(data);
    }

    #[inline(always)]
    fn put_payload(&mut self, payload: Payload<'_>) {
        match payload {
            Payload::Copied(payload) => {
                self.bytes.extend_from_slice(&(payload.len() as u32).to_le_bytes());
                self.bytes.extend_from_slice(payload);
            }
            Payload::Shared(payload) => {
                self.payload_bytes += payload.len() as u32;
                self.shared.push(payload.clone());
            }
        }
    }

    fn push_number(&mut self, kind: u8, number: u64) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&number.to_le_bytes());
    }

    fn push_connection(&mut self, kind: u8, connection: ConnectionId) {
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&connection.slot.to_le_bytes());
        self.bytes.extend_from_slice(&connection.generation.to_le_bytes());
    }

    /// Appends a length-prefixed string.
    #[inline]
    fn put(&mut self, text: &[u8]) {
        self.bytes.extend_from_slice(&(text.len() as u16).to_le_bytes());
        self.bytes.extend_from_slice(text);
    }
}

/// The kind of the next record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Message,
    Run,
    Control,
}

/// A cursor over the records of a batch.
#[derive(Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
    shared: std::slice::Iter<'a, Bytes>,
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn kind(&self) -> Option<Kind> {
        debug_assert!(!self.rest.is_empty() || self.shared.len() == 0, "each shared payload has its record");
        let &kind = self.rest.first()?;
        Some(match kind {
            PUBLISH => Kind::Message,
            RUN => Kind::Run,
            _ => Kind::Control,
        })
    }

    fn record(&mut self) -> Option<Read<'a>> {
        Some(match self.kind()? {
            Kind::Message => Read::Publish(self.message()),
            Kind::Run => {
                let (common, run) = self.run();
                Read::Run(common, run)
            }
            Kind::Control => Read::Control(self.control()),
        })
    }

    /// Reads a run, and the fields that its messages share.
    #[inline(never)]
    pub fn run(&mut self) -> (MeshPublish<'a>, MeshRun<'a>) {
        let format = RunFormat::ALL[usize::from(self.take(2)[1])];
        let common = self.message();
        let bytes = self.u32() as usize;
        let count = self.u32() as usize;
        let input = self.take(bytes);
        (common, MeshRun { format, input, spans: self.take(count * SPAN_BYTES).as_chunks().0 })
    }

    /// Reads a control record, off the hot path.
    #[cold]
    #[inline(never)]
    pub fn control(&mut self) -> Record<'a> {
        let kind = self.rest[0];
        match kind {
            INTEREST => {
                self.take(1);
                let sequence = self.u64();
                let account = AccountId(self.u16());
                let count = self.u32();
                let pattern = self.text();
                let group = Some(self.text()).filter(|name| !name.is_empty());
                Record::Interest { sequence, account, count, pattern, group }
            }
            IN_FORCE => {
                self.take(1);
                Record::InterestInForce { sequence: self.u64() }
            }
            PAUSE | RESUME | OUTRUNS => {
                self.take(1);
                let publisher = ConnectionId { slot: self.u32(), generation: self.u32() };
                match kind {
                    PAUSE => Record::Pause { publisher },
                    RESUME => Record::Resume { publisher },
                    _ => Record::Outruns { publisher },
                }
            }
            ANSWER => {
                self.take(1);
                let client = ConnectionId { slot: self.u32(), generation: self.u32() };
                let account = AccountId(self.u16());
                Record::Answer { client, account, reply: self.short(), words: self.short() }
            }
            OFFER => {
                self.take(1);
                Record::Offer { number: self.u64() }
            }
            OFFER_ANSWERED => {
                self.take(1);
                let number = self.u64();
                let answers =
                    [OfferAnswer::Taken, OfferAnswer::Unwanted, OfferAnswer::Full, OfferAnswer::Busy];
                Record::OfferAnswered { number, answer: answers[usize::from(self.take(1)[0])] }
            }
            MEMBERS_CHANGED => {
                self.take(1);
                let account = AccountId(self.u16());
                Record::MembersChanged { account, group: self.text() }
            }
            STREAMS | BLOCK => {
                let is_shared = self.take(2)[1] != 0;
                let bytes = self.payload(is_shared);
                if kind == BLOCK { Record::Block { bytes } } else { Record::Streams { bytes } }
            }
            STREAM_MESSAGE => {
                let whole = self.shared.next().expect("a shared payload for its record");
                Record::StreamMessage { head: self.long_record(), whole }
            }
            RELOCATION => {
                self.take(1);
                Record::Relocation { bytes: self.short() }
            }
            LINK => Record::Link { bytes: self.long_record(), sequence: self.u64() },
            REGISTRY => Record::Registry { bytes: self.long_record() },
            RELAY => Record::Relay { bytes: self.long_record() },
            FENCE => {
                self.take(1);
                Record::Fence
            }
            other => unreachable!("a mesh record of kind {other} was never written"),
        }
    }

    #[inline(always)]
    pub fn message(&mut self) -> MeshPublish<'a> {
        let head = self.take(HEAD_BYTES);
        let (parts, flags, hops) = (head[1], head[2], head[3]);
        debug_assert_eq!(parts & !(PLAIN | REPLY | RECIPIENT | SHARED), 0, "unknown flags");
        let u16_at = |at: usize| u16::from_le_bytes([head[at], head[at + 1]]);
        let u32_at = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        let u64_at = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
        let subject = self.short();
        let reply = (parts & REPLY != 0).then(|| self.short());
        let recipient = (parts & RECIPIENT != 0).then(|| match parts & RECIPIENT {
            GROUP => Recipient::Group(self.text()),
            INBOX => {
                Recipient::Streams(StreamTarget::Inbox(StreamId { volume: self.u16(), number: self.u64() }))
            }
            API => Recipient::Streams(StreamTarget::Api),
            _ => {
                Recipient::Streams(StreamTarget::Stream(StreamId { volume: self.u16(), number: self.u64() }))
            }
        });
        let payload = self.payload(parts & SHARED != 0);
        let connection = ConnectionId { slot: u32_at(8), generation: u32_at(12) };
        let publication = Publication {
            publisher: PublisherId { shard: u16_at(4), connection },
            account: AccountId(u16_at(6)),
            flags: Flags(flags),
            timestamp_nanos: u64_at(16),
            correlation_id: u64_at(24),
            subject: SubjectId::NONE,
            reply,
            foreign: false,
            header_options: &HeaderOptions::PLAIN,
            header_bytes: u32_at(40),
            deliveries: u16_at(44),
            payload,
            backing: None,
        };
        let way = Routing { subject_hash: u64_at(32), plain: parts & PLAIN != 0, recipient, hops };
        MeshPublish { subject, publication, way }
    }

    #[inline(always)]
    fn payload(&mut self, is_shared: bool) -> Payload<'a> {
        if is_shared {
            return Payload::Shared(self.shared.next().expect("a shared payload for its record"));
        }
        let bytes = self.u32() as usize;
        Payload::Copied(self.take(bytes))
    }

    #[inline]
    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(bytes);
        self.rest = rest;
        taken
    }

    /// Skips the kind, and reads bytes with a 64-bit length.
    fn long_record(&mut self) -> &'a [u8] {
        self.take(1);
        let length = self.u64() as usize;
        self.take(length)
    }

    fn u16(&mut self) -> u16 {
        u16::from_le_bytes(self.take(2).try_into().expect("two bytes"))
    }

    fn u32(&mut self) -> u32 {
        u32::from_le_bytes(self.take(4).try_into().expect("four bytes"))
    }

    fn u64(&mut self) -> u64 {
        u64::from_le_bytes(self.take(8).try_into().expect("eight bytes"))
    }

    #[inline]
    fn short(&mut self) -> &'a [u8] {
        let bytes = usize::from(self.u16());
        self.take(bytes)
    }

    #[inline]
    fn text(&mut self) -> &'a str {
        std::str::from_utf8(self.short()).expect("the sender wrote validated text")
    }
}

#[cfg(test)]
mod tests;
