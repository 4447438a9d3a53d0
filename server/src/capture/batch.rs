//! The encoding of mesh batches in a capture, which is independent of their layout in memory.

use super::payloads::{LEFT_OUT_BYTES_MAX, Payloads, is_understood};
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::nats::Span;
use ringbolt_shard::MeshBatch;
use ringbolt_shard::internal::mesh::{
    Forward, MeshPublish, MeshRun, OfferAnswer, Read, Recipient, Record, Routing, RunFormat,
};
use ringbolt_shard::internal::message::{self, Message, Publication};
use ringbolt_shard::{AccountId, ConnectionId, PublisherId};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

#[derive(Serialize, Deserialize)]
enum Item<'a> {
    Publish(
        Head,
        &'a str,
        #[serde(borrow)] Option<&'a Bytes>,
        #[serde(borrow)] Option<&'a str>,
        #[serde(borrow)] Payload<'a>,
    ),
    Interest(u64, AccountId, u32, &'a str, #[serde(borrow)] Option<&'a str>),
    InterestInForce(u64),
    Pause(ConnectionId),
    Resume(ConnectionId),
    Outruns(ConnectionId),
    Answer(ConnectionId, AccountId, #[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    Fence,
    /// The next item is the message.
    Offer(u64),
    OfferAnswered(u64, OfferAnswer),
    MembersChanged(AccountId, &'a str),
    Relocation(#[serde(borrow)] &'a Bytes),
    Registry(#[serde(borrow)] &'a Bytes),
    Link(u64, #[serde(borrow)] &'a Bytes),
    /// The next item is the message.
    Relay(#[serde(borrow)] &'a Bytes),
    /// The spans are those of the whole input, from which the payloads may be cut out.
    Run(Head, &'a str, RunFormat, Vec<[u32; 3]>, #[serde(borrow)] Payload<'a>),
    /// A run with its queue group, if any. A span's third offset is the end of the headers, which are kept.
    AnyRun(
        Head,
        &'a str,
        #[serde(borrow)] Option<&'a str>,
        RunFormat,
        Vec<[u32; 4]>,
        #[serde(borrow)] Payload<'a>,
    ),
}

/// The fixed-size fields of a message.
#[derive(Serialize, Deserialize)]
struct Head {
    account: AccountId,
    flags: u8,
    plain: bool,
    hops: u8,
    publisher_shard: u16,
    publisher: ConnectionId,
    timestamp_nanos: u64,
    correlation_id: u64,
    subject_hash: u64,
    header_bytes: u32,
    deliveries: u16,
}

#[derive(Serialize, Deserialize)]
struct Payload<'a> {
    /// The headers, and the payload if the capture keeps it.
    #[serde(borrow)]
    kept: &'a Bytes,
    omitted: u32,
    shared: bool,
}

/// Appends a batch.
pub fn write(batch: &MeshBatch, payloads: Payloads, into: &mut Vec<u8>) {
    for record in batch.records() {
        let record = match record {
            Read::Publish(publish) => {
                write_publish(&publish, payloads, into);
                continue;
            }
            Read::Run(common, run) => {
                write_run(&common, run, payloads, into);
                continue;
            }
            Read::Control(record) => record,
        };
        let item = match record {
            Record::Interest { sequence, account, count, pattern, group } => {
                Item::Interest(sequence, account, count, pattern, group)
            }
            Record::InterestInForce { sequence } => Item::InterestInForce(sequence),
            Record::Pause { publisher } => Item::Pause(publisher),
            Record::Resume { publisher } => Item::Resume(publisher),
            Record::Outruns { publisher } => Item::Outruns(publisher),
            Record::Answer { client, account, reply, words } => {
                Item::Answer(client, account, Bytes::new(reply), Bytes::new(words))
            }
            Record::Streams { .. } | Record::Block { .. } | Record::StreamMessage { .. } => {
                unreachable!("a server with streams is not captured")
            }
            Record::Link { sequence, bytes } => Item::Link(sequence, Bytes::new(bytes)),
            Record::Relay { bytes } => Item::Relay(Bytes::new(bytes)),
            Record::Fence => Item::Fence,
            Record::Registry { bytes } => Item::Registry(Bytes::new(bytes)),
            Record::Relocation { bytes } => Item::Relocation(Bytes::new(bytes)),
            Record::Offer { number } => Item::Offer(number),
            Record::OfferAnswered { number, answer } => Item::OfferAnswered(number, answer),
            Record::MembersChanged { account, group } => Item::MembersChanged(account, group),
        };
        write_item(&item, into);
    }
}

impl Head {
    fn of(MeshPublish { publication, way, .. }: &MeshPublish<'_>) -> Head {
        Head {
            account: publication.account,
            flags: publication.flags.0,
            plain: way.plain,
            hops: way.hops,
            publisher_shard: publication.publisher.shard,
            publisher: publication.publisher.connection,
            timestamp_nanos: publication.timestamp_nanos,
            correlation_id: publication.correlation_id,
            subject_hash: way.subject_hash,
            header_bytes: publication.header_bytes,
            deliveries: publication.deliveries,
        }
    }

    fn publication(&self) -> Publication<'static> {
        Publication {
            publisher: PublisherId { shard: self.publisher_shard, connection: self.publisher },
            account: self.account,
            flags: Flags(self.flags),
            timestamp_nanos: self.timestamp_nanos,
            correlation_id: self.correlation_id,
            header_bytes: self.header_bytes,
            deliveries: self.deliveries,
            ..Publication::EMPTY
        }
    }
}

fn write_run(common: &MeshPublish<'_>, run: MeshRun<'_>, payloads: Payloads, into: &mut Vec<u8>) {
    let subject = std::str::from_utf8(common.subject).expect("a shard sends what it has as text");
    let keeps = payloads == Payloads::Kept || is_understood(common.subject);
    let (mut kept, mut copied) = (Vec::new(), 0);
    let offsets = |span: Span| {
        let header_bytes = run.format.publish(run.input, span).map_or(0, |publish| publish.header_bytes);
        [span.start, span.payload, span.payload + header_bytes, span.end]
    };
    let spans: Vec<[u32; 4]> = run.spans().map(offsets).collect();
    for &[_, _, body, end] in spans.iter().filter(|_| !keeps) {
        kept.extend_from_slice(&run.input[copied..body as usize]);
        copied = end as usize;
    }
    kept.extend_from_slice(&run.input[copied..]);
    let payload =
        Payload { kept: Bytes::new(&kept), omitted: (run.input.len() - kept.len()) as u32, shared: false };
    write_item(
        &Item::AnyRun(Head::of(common), subject, common.way.group(), run.format, spans, payload),
        into,
    );
}

fn push_run(
    (head, subject, group): (&Head, &str, Option<&str>),
    (format, offsets): (RunFormat, &[[u32; 4]]),
    payload: &Payload<'_>,
    batch: &mut MeshBatch,
) -> Option<()> {
    let input = run_input(offsets, format.end_bytes() as u32, payload)?;
    let spans: Vec<Span> =
        offsets.iter().map(|&[start, payload, _, end]| Span { start, payload, end }).collect();
    let message = &Message { subject, publication: &head.publication() };
    let recipient = group.map(Recipient::Group);
    let way = Routing { subject_hash: head.subject_hash, plain: group.is_none(), recipient, hops: head.hops };
    batch.push_run(&Forward { message, way }, format, &input, &spans);
    Some(())
}

/// Restores the input of a run, with zeros for omitted payloads. Returns `None` if the spans do not fit it.
fn run_input(spans: &[[u32; 4]], end_bytes: u32, payload: &Payload<'_>) -> Option<Vec<u8>> {
    let length = payload.kept.len() + payload.omitted as usize;
    let offsets =
        spans.iter().flat_map(|span| span.iter().copied().chain([span[3].saturating_add(end_bytes)]));
    if spans.is_empty() || !offsets.map(|at| at as usize).chain([length]).is_sorted() {
        return None;
    }
    let (mut input, mut kept) = (Vec::with_capacity(length), &**payload.kept);
    for &[_, _, body, end] in spans.iter().filter(|_| payload.omitted > 0) {
        input.extend_from_slice(kept.split_off(..body as usize - input.len())?);
        input.resize(end as usize, 0);
    }
    input.extend_from_slice(kept);
    (input.len() == length).then_some(input)
}

fn write_publish(publish: &MeshPublish<'_>, payloads: Payloads, into: &mut Vec<u8>) {
    let MeshPublish { subject, publication, way } = publish;
    let subject = std::str::from_utf8(subject).expect("a shard sends what it has as text");
    let head = Head::of(publish);
    let shared = matches!(publication.payload, message::Payload::Shared(_));
    let whole = publication.payload.bytes();
    let keeps = payloads == Payloads::Kept || is_understood(subject.as_bytes());
    let kept = if keeps { whole } else { &whole[..publication.header_bytes as usize] };
    let omitted = (whole.len() - kept.len()) as u32;
    let payload = Payload { kept: Bytes::new(kept), omitted, shared };
    let reply = publication.reply.map(Bytes::new);
    write_item(&Item::Publish(head, subject, reply, way.group(), payload), into);
}

fn write_item(item: &Item<'_>, into: &mut Vec<u8>) {
    *into = postcard::to_extend(item, std::mem::take(into)).expect("a vector takes everything");
}

/// Decodes a batch. Returns `None` if the bytes are invalid.
pub fn read(mut bytes: &[u8]) -> Option<MeshBatch> {
    let mut batch = MeshBatch::default();
    let (mut left_out, mut offered) = (0, false);
    while !bytes.is_empty() {
        let (item, rest) = postcard::take_from_bytes::<Item<'_>>(bytes).ok()?;
        if let Item::Publish(.., payload) | Item::Run(.., payload) = &item {
            left_out += payload.omitted as usize;
        }
        if left_out > LEFT_OUT_BYTES_MAX || offered && !matches!(item, Item::Publish(..)) {
            return None;
        }
        offered = matches!(item, Item::Offer(_) | Item::Relay(_));
        push(&item, &mut batch)?;
        bytes = rest;
    }
    (!offered).then_some(batch)
}

fn push(item: &Item<'_>, batch: &mut MeshBatch) -> Option<()> {
    let record = match *item {
        Item::Publish(ref head, subject, reply, group, ref payload) => {
            let mut whole = payload.kept.to_vec();
            whole.resize(whole.len() + payload.omitted as usize, 0);
            let whole = bytes::Bytes::from(whole);
            let publication = Publication {
                reply: reply.map(|reply| &**reply),
                payload: if payload.shared {
                    message::Payload::Shared(&whole)
                } else {
                    message::Payload::Copied(&whole)
                },
                ..head.publication()
            };
            let message = Message { subject, publication: &publication };
            let &Head { subject_hash, plain, hops, .. } = head;
            let way = Routing { subject_hash, plain, recipient: group.map(Recipient::Group), hops };
            batch.push_message(&Forward { message: &message, way });
            return Some(());
        }
        Item::Run(ref head, subject, format, ref spans, ref payload) => {
            let spans: Vec<_> = spans.iter().map(|&[start, body, end]| [start, body, body, end]).collect();
            return push_run((head, subject, None), (format, &spans), payload, batch);
        }
        Item::AnyRun(ref head, subject, group, format, ref spans, ref payload) => {
            return push_run((head, subject, group), (format, spans), payload, batch);
        }
        Item::Interest(sequence, account, count, pattern, group) => {
            Record::Interest { sequence, account, count, pattern, group }
        }
        Item::InterestInForce(sequence) => Record::InterestInForce { sequence },
        Item::Pause(publisher) => Record::Pause { publisher },
        Item::Resume(publisher) => Record::Resume { publisher },
        Item::Outruns(publisher) => Record::Outruns { publisher },
        Item::Answer(client, account, reply, words) => Record::Answer { client, account, reply, words },
        Item::Link(sequence, bytes) => Record::Link { sequence, bytes },
        Item::Relay(bytes) => Record::Relay { bytes },
        Item::Fence => Record::Fence,
        Item::Registry(bytes) => Record::Registry { bytes },
        Item::Relocation(bytes) => Record::Relocation { bytes },
        Item::Offer(number) => Record::Offer { number },
        Item::OfferAnswered(number, answer) => Record::OfferAnswered { number, answer },
        Item::MembersChanged(account, group) => Record::MembersChanged { account, group },
    };
    batch.push(&record);
    Some(())
}
