//! Packs consecutive output of one stream or consumer for another shard, so that it shares one envelope.

use crate::base::ids::ShardId;
use ringbolt_protocol::swar;
use ringbolt_streams::{Address, Asker, Content, DeliveryInfo, Outgoing, Response};
use serde::{Deserialize, Serialize};

/// Larger messages gain too little to be worth a further copy.
const MESSAGE_BYTES_MAX: usize = 8 << 10;

/// Each message has a row of this many lengths and other small numbers, and one of this many large numbers.
const SMALL_NUMBERS: usize = 9;
const LARGE_NUMBERS: usize = 6;

/// The kinds of [`Content`] that can be packed.
const DELIVERY: u32 = 0;
const STORED: u32 = 1;
const RESPONSE: u32 = 2;

/// A message that the streams engine sends.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'a"))]
pub struct Output<'a> {
    pub to: Address<'a>,
    pub message: Outgoing<'a>,
    pub content: Content<'a>,
}

/// Messages for one shard.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Outputs<'a> {
    pub shard: ShardId,
    /// Either all messages answer requesters on that shard, or none has a requester.
    has_askers: bool,
    /// The account, the stream and the consumer.
    #[serde(borrow)]
    names: [&'a str; 3],
    /// The subjects, which decoding validates at once.
    texts: &'a str,
    /// For each message: its two rows, its reply subject, and its headers and payload.
    #[serde(with = "serde_bytes")]
    bodies: &'a [u8],
}

impl<'a> Outputs<'a> {
    pub fn bytes(&self) -> usize {
        self.texts.len() + self.bodies.len()
    }

    pub fn is_empty(&self) -> bool {
        self.bodies.is_empty()
    }

    /// Unpacks the first message.
    #[inline(always)]
    pub fn pop(&mut self) -> Output<'a> {
        let small: [u32; SMALL_NUMBERS] = self.take_row().map(u32::from_le_bytes);
        let large: [u64; LARGE_NUMBERS] = self.take_row().map(u64::from_le_bytes);
        let [kind, slot, generation, flags, lengths @ ..] = small;
        let [address_bytes, subject_bytes, reply_bytes, header_bytes, whole_bytes] = lengths;
        let [correlation_id, sequence, unix_nanos, pending, consumer_sequence, count] = large;
        let [account, stream, consumer] = self.names;
        let asker = Asker { shard: self.shard, slot, generation, flags: flags as u8, correlation_id };
        let address = Address::new(account, self.take_text(address_bytes));
        let subject = self.take_text(subject_bytes);
        let content = match kind {
            DELIVERY => Content::Delivery(DeliveryInfo {
                stream,
                consumer,
                deliveries: count,
                sequence,
                consumer_sequence,
                unix_nanos,
                pending,
            }),
            STORED => {
                Content::Stored { stream, subject, sequence, unix_nanos, own_header_bytes: count as usize }
            }
            _ => Content::Response(Response { stream, consumer, sequence, pending, ..Response::default() }),
        };
        let message = Outgoing {
            shown: if kind == STORED { "" } else { subject },
            reply: self.take_bytes(reply_bytes as usize),
            header_bytes: header_bytes as usize,
            whole: self.take_bytes(whole_bytes as usize),
        };
        Output { to: Address { asker: self.has_askers.then_some(asker), ..address }, message, content }
    }

    #[inline(always)]
    fn take_row<const COUNT: usize, const WIDTH: usize>(&mut self) -> &'a [[u8; WIDTH]; COUNT] {
        self.take_bytes(COUNT * WIDTH).as_chunks().0.first_chunk().expect("the row is whole")
    }

    #[inline(always)]
    fn take_bytes(&mut self, count: usize) -> &'a [u8] {
        let (bytes, rest) = self.bodies.split_at(count);
        self.bodies = rest;
        bytes
    }

    #[inline(always)]
    fn take_text(&mut self, bytes: u32) -> &'a str {
        let (text, rest) = self.texts.split_at(bytes as usize);
        self.texts = rest;
        text
    }
}

/// A message that can be packed.
pub struct Packable<'a> {
    output: &'a Output<'a>,
    kind: u32,
    names: [&'a str; 3],
    /// The subject under which the message is stored.
    subject: &'a str,
    numbers: [u64; LARGE_NUMBERS],
}

impl<'a> Packable<'a> {
    #[inline]
    pub fn of(output: &'a Output<'a>) -> Option<Packable<'a>> {
        let Output { to, message, content } = output;
        if !to.group.is_empty() || message.whole.len() >= MESSAGE_BYTES_MAX {
            return None;
        }
        let id = to.asker.map_or(0, |asker| asker.correlation_id);
        let packable = |kind, [stream, consumer]: [&'a str; 2], subject, numbers| {
            Some(Packable { output, kind, names: [to.account, stream, consumer], subject, numbers })
        };
        match *content {
            Content::Delivery(info) => {
                let DeliveryInfo { sequence, unix_nanos, pending, consumer_sequence, deliveries, .. } = info;
                let numbers = [id, sequence, unix_nanos, pending, consumer_sequence, deliveries];
                packable(DELIVERY, [info.stream, info.consumer], message.shown, numbers)
            }
            Content::Stored { stream, subject, sequence, unix_nanos, own_header_bytes }
                if message.shown.is_empty() =>
            {
                packable(
                    STORED,
                    [stream, ""],
                    subject,
                    [id, sequence, unix_nanos, 0, 0, own_header_bytes as u64],
                )
            }
            Content::Response(response @ Response { status: 0, error: 0, description: "", .. }) => {
                let numbers = [id, response.sequence, 0, response.pending, 0, 0];
                packable(RESPONSE, [response.stream, response.consumer], message.shown, numbers)
            }
            _ => None,
        }
    }
}

/// The reused buffers in which [`Outputs`] are collected.
#[derive(Debug, Default)]
pub struct OutputsWriter {
    count: u8,
    shard: ShardId,
    has_askers: bool,
    names: [String; 3],
    texts: String,
    bodies: Vec<u8>,
}

impl OutputsWriter {
    /// Adds a message, for which [`OutputsWriter::takes`] must hold.
    #[inline]
    pub fn push(&mut self, shard: ShardId, packable: &Packable<'_>) {
        debug_assert!(self.takes(shard, packable, usize::MAX), "the message differs from the others");
        let Packable { output: Output { to, message, .. }, kind, names, subject, numbers } = packable;
        if self.count == 0 {
            self.shard = shard;
            self.has_askers = to.asker.is_some();
            self.names.iter_mut().zip(*names).for_each(|(own, name)| name.clone_into(own));
        }
        let asker = to.asker.unwrap_or_default();
        let small: [u32; SMALL_NUMBERS] = [
            *kind,
            asker.slot,
            asker.generation,
            asker.flags.into(),
            to.subject.len() as u32,
            subject.len() as u32,
            message.reply.len() as u32,
            message.header_bytes as u32,
            message.whole.len() as u32,
        ];
        self.count += 1;
        self.texts.push_str(to.subject);
        self.texts.push_str(subject);
        self.bodies.extend_from_slice(small.map(u32::to_le_bytes).as_flattened());
        self.bodies.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
        if !message.reply.is_empty() {
            self.bodies.extend_from_slice(message.reply);
        }
        self.bodies.extend_from_slice(message.whole);
    }

    pub fn clear(&mut self) {
        self.count = 0;
        self.texts.clear();
        self.bodies.clear();
    }

    /// Whether a message may join those that were collected.
    #[inline]
    pub fn takes(&self, shard: ShardId, packable: &Packable<'_>, bytes_max: usize) -> bool {
        let [account, stream, consumer] = packable.names;
        self.count == 0
            || self.count < u8::MAX
                && self.texts.len() + self.bodies.len() < bytes_max
                && self.shard == shard
                && self.has_askers == packable.output.to.asker.is_some()
                && swar::same(self.names[0].as_bytes(), account.as_bytes())
                && swar::same(self.names[1].as_bytes(), stream.as_bytes())
                && swar::same(self.names[2].as_bytes(), consumer.as_bytes())
    }

    pub fn count(&self) -> u8 {
        self.count
    }

    pub fn outputs(&self) -> Outputs<'_> {
        Outputs {
            shard: self.shard,
            has_askers: self.has_askers,
            names: self.names.each_ref().map(String::as_str),
            texts: &self.texts,
            bodies: &self.bodies,
        }
    }
}
