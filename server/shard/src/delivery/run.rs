//! Encodes runs: consecutive messages with the same recipients.
//!
//! The line or frame header is built once per subscriber, and subscribers that need the same bytes share one
//! encoding.

use super::buffer_pool::BufferPool;
use super::mqtt_output::MqttOutput;
use super::outbox::Outbox;
use super::receiver::Receiver;
use super::segment::Segment;
use super::shared_frames::{Overcount, SharedFrames};
use super::subscription::Subscription;
use crate::message::mesh_run::{MeshRun, RunFormat};
use crate::message::{Message, Payload, Publication};
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::limits::{HEADER_BYTES, VARINT_BYTES_MAX};
use ringbolt_protocol::mqtt::encode::PublishHead;
use ringbolt_protocol::mqtt::topic::{has_topic, topic_of};
use ringbolt_protocol::mqtt::{Qos, Version, sparkplug};
use ringbolt_protocol::native::batch::{DeliverBatch, Messages, deliver_batch};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::{FrameType, Header};
use ringbolt_protocol::nats::{Span, encode};
use ringbolt_protocol::{decimal, headers, varint};

/// The format of a run in the publisher's input.
#[derive(Clone, Copy, Debug)]
pub enum Form<'a> {
    /// `PUB` operations. The bytes after the subject are the same as in `MSG`.
    Nats,
    /// PUBLISH frames. Each span starts with the timestamp and correlation id.
    Native,
    /// One PUBLISH_BATCH, with a shared header.
    Batch(Messages<'a>),
    /// Whole PUBLISH_BATCH frames, which differ only in their timestamps and messages.
    Batches,
    /// Packets of which only the payloads matter, such as those of MQTT.
    Payloads,
    /// A single message whose payload is the whole input.
    Alone,
    /// `PUB` and `HPUB` operations with any subjects, replies and opaque headers. A span starts at its verb.
    MixedNats,
    /// The same in PUBLISH frames, which share their lane and compression. A span starts at its header.
    MixedNative,
}

impl Form<'_> {
    #[inline]
    pub fn is_mixed(self) -> bool {
        matches!(self, Form::MixedNats | Form::MixedNative)
    }

    /// The bytes of a message that follow its span.
    #[inline]
    pub fn end_bytes(self) -> usize {
        self.format().end_bytes()
    }

    #[inline]
    pub(super) fn format(self) -> RunFormat {
        match self {
            Form::Nats => RunFormat::Nats,
            Form::Native => RunFormat::Native,
            Form::Batch(_) => RunFormat::Batch,
            Form::Batches => RunFormat::Batches,
            Form::Payloads | Form::Alone => RunFormat::Payloads,
            Form::MixedNats => RunFormat::MixedNats,
            Form::MixedNative => RunFormat::MixedNative,
        }
    }
}

/// Messages in place in the publisher's input. Unless the form is mixed, they have one subject and no replies
/// or headers.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    form: Form<'a>,
    pub(super) input: &'a [u8],
    spans: &'a [Span],
    pub payload_bytes: usize,
    /// What precedes the payloads of a mixed run.
    text_bytes: usize,
}

impl<'a> Run<'a> {
    pub fn new(form: Form<'a>, input: &'a [u8], spans: &'a [Span]) -> Run<'a> {
        let is_within = |span: &Span| {
            span.start <= span.payload && span.payload <= span.end && span.end as usize <= input.len()
        };
        debug_assert!(spans.iter().all(is_within), "span out of range");
        debug_assert!(spans.windows(2).all(|pair| pair[0].end <= pair[1].start), "spans overlap");
        let payload_bytes = spans.iter().map(|span| (span.end - span.payload) as usize).sum();
        let heads = if form.is_mixed() { spans } else { &[] };
        let text_bytes = heads.iter().map(|span| (span.payload - span.start) as usize).sum();
        Run { form, input, spans, payload_bytes, text_bytes }
    }

    /// Some of the messages, as a run of their own.
    pub fn share(&self, spans: &'a [Span]) -> Run<'a> {
        debug_assert!(!matches!(self.form, Form::Batches), "joined batches stay whole");
        Run::new(if let Form::Batch(_) = self.form { Form::Payloads } else { self.form }, self.input, spans)
    }

    #[inline]
    pub fn form(&self) -> Form<'a> {
        self.form
    }

    #[inline]
    pub fn spans(&self) -> &'a [Span] {
        self.spans
    }

    /// A run from another shard, with its decoded spans.
    pub fn from_mesh(MeshRun { format, input, .. }: MeshRun<'a>, spans: &'a [Span]) -> Run<'a> {
        let form = match format {
            RunFormat::Nats => Form::Nats,
            RunFormat::Native => Form::Native,
            RunFormat::Batches => Form::Batches,
            RunFormat::Payloads => Form::Payloads,
            RunFormat::MixedNats => Form::MixedNats,
            RunFormat::MixedNative => Form::MixedNative,
            RunFormat::Batch => {
                Form::Batch(Messages::new(input).expect("the sender has validated the batch"))
            }
        };
        Run::new(form, input, spans)
    }

    /// The parts that another shard needs, or `None` if the run is a single message.
    pub fn for_mesh(&self) -> Option<(RunFormat, &'a [u8], &'a [Span])> {
        if self.spans.len() == 1
            && matches!(self.form, Form::Nats | Form::Native | Form::Payloads | Form::Alone)
        {
            return None;
        }
        Some((self.form.format(), &self.input[..self.end()? + self.form.end_bytes()], self.spans))
    }

    pub fn messages(&self) -> u64 {
        self.spans.len() as u64
    }

    /// Whether this is a single message that `common` fully describes.
    pub fn is_alone(&self) -> bool {
        matches!(self.form, Form::Alone)
    }

    /// The approximate encoded size.
    pub fn bytes(&self) -> usize {
        self.payload_bytes + self.text_bytes + HEAD_BYTES_MAX * self.spans.len()
    }

    /// The approximate encoded size, allowing for a long subject.
    pub fn bytes_to(&self, subject: &str) -> usize {
        self.bytes() + subject.len().saturating_sub(HEAD_BYTES_MAX / 2) * self.spans.len()
    }

    /// Truncates the run. A batch is kept whole or not at all.
    #[cold]
    pub fn at_most(self, messages: usize) -> Run<'a> {
        match self.form {
            _ if self.spans.len() <= messages => self,
            Form::Batch(_) => self.first(0),
            Form::Batches => {
                let ends = self.batches().scan(0, |end, (_, batch)| {
                    *end += batch.spans.len();
                    Some(*end)
                });
                self.first(ends.take_while(|&end| end <= messages).last().unwrap_or(0))
            }
            _ => self.first(messages),
        }
    }

    #[cold]
    pub fn first(self, messages: usize) -> Run<'a> {
        Run::new(self.form, self.input, &self.spans[..messages])
    }

    /// The messages after the first so many, for [`Run::each`].
    pub fn after(self, messages: usize) -> Run<'a> {
        Run::new(self.form, self.input, &self.spans[messages..])
    }

    /// The input offset at which the last message ends.
    pub fn end(&self) -> Option<usize> {
        self.spans.last().map(|span| span.end as usize)
    }

    /// The batches that have messages in a run of [`Form::Batches`], with their timestamps.
    fn batches(&self) -> impl Iterator<Item = (u64, Run<'a>)> + use<'a> {
        let (input, mut spans, mut end) = (self.input, self.spans, 0);
        std::iter::from_fn(move || {
            loop {
                let first = spans.first()?;
                let decoded = decode_frame(&input[end..], &DecodeLimits { body_bytes_max: u32::MAX });
                let Ok(Decoded::Frame { frame: Frame::PublishBatch(batch), consumed }) = decoded else {
                    unreachable!("the publisher's shard has validated the batches");
                };
                end += consumed;
                if first.end as usize <= end {
                    let own = spans.split_off(..spans.partition_point(|span| span.end as usize <= end))?;
                    return Some((batch.timestamp_nanos, Run::new(Form::Batch(batch.messages), input, own)));
                }
            }
        })
    }

    /// Calls `act` for each message, with the shared fields from `common`.
    #[inline]
    pub fn each(&self, common: &Message<'_>, mut act: impl FnMut(&Message<'_>)) {
        if self.is_alone() {
            return act(common);
        }
        let mut subject = common.subject;
        let mut one = *common.publication;
        let mut batches = matches!(self.form, Form::Batches).then(|| self.batches());
        let mut batch_end = 0;
        for span in self.spans {
            one.payload = Payload::Copied(span.payload(self.input));
            if let Some(batches) = batches.as_mut().filter(|_| span.end as usize > batch_end)
                && let Some((timestamp_nanos, batch)) = batches.next()
            {
                (one.timestamp_nanos, batch_end) = (timestamp_nanos, batch.end().unwrap_or(0));
            }
            if let Form::Native = self.form {
                (one.timestamp_nanos, one.correlation_id) = stamps(self.input, *span);
            } else if self.form.is_mixed() {
                let publish = self.publish_at(*span);
                if let SubjectRef::Literal(text) = publish.subject {
                    subject = str::from_utf8(text).expect("the subject was validated");
                }
                one.reply = publish.reply;
                one.header_bytes = publish.header_bytes;
                one.timestamp_nanos = publish.timestamp_nanos;
                one.correlation_id = publish.correlation_id;
            }
            act(&Message { subject, publication: &one });
        }
    }

    /// Appends each message as `start`, its size, and its payload on a line of its own.
    #[inline(always)]
    pub fn write_lines(&self, start: &[u8], out: &mut Vec<u8>) {
        let padded = Padded::new(start);
        if let Form::Nats = self.form {
            for span in self.spans {
                padded.put(start, out);
                put(self.input, span.start as usize..span.end as usize + encode::CRLF.len(), out);
            }
            return;
        }
        for span in self.spans {
            padded.put(start, out);
            decimal::put(out, u64::from(span.end - span.payload));
            out.extend_from_slice(encode::CRLF);
            put(self.input, span.payload as usize..span.end as usize, out);
            out.extend_from_slice(encode::CRLF);
        }
    }

    /// Whether a NATS subscriber needs headers for the flags or correlation id.
    pub fn needs_headers(&self, common: &Publication<'_>) -> bool {
        match self.form {
            Form::Nats | Form::MixedNats => false,
            Form::MixedNative => self
                .spans
                .iter()
                .any(|&span| headers::needed(common.flags, self.publish_at(span).correlation_id)),
            Form::Native => {
                self.spans.iter().any(|span| headers::needed(common.flags, stamps(self.input, *span).1))
            }
            Form::Batch(_) | Form::Batches | Form::Payloads | Form::Alone => {
                headers::needed(common.flags, common.correlation_id)
            }
        }
    }
}

/// Time and correlation id of a PUBLISH frame.
pub(super) fn stamps(input: &[u8], span: Span) -> (u64, u64) {
    let word = |at: usize| {
        let bytes = input.get(at..).and_then(|rest| rest.first_chunk::<8>());
        bytes.map_or(0, |bytes| u64::from_le_bytes(*bytes))
    };
    (word(span.start as usize), word(span.start as usize + 8))
}

/// From this size, deliveries become a shared segment instead of being copied. Smaller ones would use up a
/// send's few segments.
pub const COMMON_BYTES_MIN: usize = 1 << 10;
/// The maximum overhead of a delivery, excluding subjects and payload.
pub const HEAD_BYTES_MAX: usize = 48;
const _: () = assert!(HEAD_BYTES_MAX >= HEADER_BYTES + 4 * VARINT_BYTES_MAX);

/// How the messages of a run are written for one receiver. Receivers with the same shape get the same bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// A `MSG` line per message.
    Lines,
    /// A DELIVER frame per message, with this subscription id and an implied subject.
    Frames(u32),
    /// The same with the subject written out.
    NamedFrames(u32),
    /// A DELIVER_BATCH frame per batch.
    Batch(u32),
    /// An MQTT PUBLISH with QoS 0 and without properties per message.
    Packets(Version),
}

impl Shape {
    /// The shape for a receiver, or `None` if messages must be delivered individually.
    pub fn of(
        receiver: &Receiver,
        subscription: &Subscription,
        run: &Run<'_>,
        common: &Publication<'_>,
    ) -> Option<Shape> {
        if !subscription.is_native() {
            let rewrites_headers =
                if receiver.headers { run.needs_headers(common) } else { run.has_headers() };
            return (!rewrites_headers).then_some(Shape::Lines);
        }
        let id = subscription.client_id();
        match run.form {
            // For a wildcard, the subject's encoding depends on the connection's interned subjects.
            _ if !subscription.exact => {
                receiver.number(common.subject).is_none().then_some(Shape::NamedFrames(id))
            }
            Form::Batch(_) | Form::Batches if receiver.batches => Some(Shape::Batch(id)),
            _ => Some(Shape::Frames(id)),
        }
    }
}

impl Shape {
    /// The shape for an MQTT client, or `None` if messages must be delivered individually.
    #[inline(never)]
    pub fn of_mqtt(
        output: &MqttOutput,
        subscription: &Subscription,
        run: &Run<'_>,
        common: &Message<'_>,
    ) -> Option<Shape> {
        let options = subscription.details.mqtt?.options;
        let is_plain = output.takes_at_once(Qos::AtMostOnce)
            && !options.no_local
            && options.identifier == 0
            && run.bytes_to(common.subject) + HEAD_BYTES_MAX <= output.packet_bytes_max
            && (output.version != Version::V5 || !run.needs_headers(common.publication))
            && !sparkplug::is_death(common.subject)
            && has_topic(common.subject.as_bytes());
        is_plain.then_some(Shape::Packets(output.version))
    }
}

/// An encoded run, cached for the next receiver with the same shape.
#[derive(Debug, Default)]
pub struct Encoded {
    shape: Option<Shape>,
    /// The part of a `MSG` line before the size.
    line: Vec<u8>,
    bytes: Vec<u8>,
    /// Replaces `bytes` once they are shared.
    common: Option<SharedFrames>,
}

impl Encoded {
    /// Clears the cache between runs.
    pub fn forget(&mut self) {
        self.shape = None;
        self.common = None;
    }

    #[inline(always)]
    pub fn fill(&mut self, shape: Shape, subscription: &Subscription, run: &Run<'_>, common: &Message<'_>) {
        let known = self.shape == Some(shape)
            && (shape != Shape::Lines || subscription.begins(common.subject, &self.line));
        if !known {
            self.encode(shape, subscription, run, common);
        }
    }

    #[inline(never)]
    fn encode(&mut self, shape: Shape, subscription: &Subscription, run: &Run<'_>, common: &Message<'_>) {
        self.forget();
        self.shape = Some(shape);
        self.bytes.clear();
        debug_assert!(self.common.is_none(), "shared frames are immutable");
        if let (Form::Batches, Shape::Frames(_) | Shape::NamedFrames(_) | Shape::Batch(_)) = (run.form, shape)
        {
            for (timestamp_nanos, batch) in run.batches() {
                let publication = &Publication { timestamp_nanos, ..*common.publication };
                self.append(shape, subscription, &batch, &Message { publication, ..*common });
            }
        } else {
            self.append(shape, subscription, run, common);
        }
        debug_assert!(self.bytes.len() > run.payload_bytes, "every message has a header");
    }

    #[inline(always)]
    fn append(&mut self, shape: Shape, subscription: &Subscription, run: &Run<'_>, common: &Message<'_>) {
        match (shape, run.form) {
            (Shape::Lines, Form::MixedNats | Form::MixedNative) => {
                self.begin(subscription, common);
                let sid = &self.line["MSG ".len() + common.subject.len()..];
                run.write_mixed_lines(common.subject, sid, &mut self.bytes);
            }
            (Shape::NamedFrames(id), _) => run.write_each_frame((id, true), common, &mut self.bytes),
            (Shape::Frames(id), Form::MixedNats | Form::MixedNative) => {
                run.write_each_frame((id, false), common, &mut self.bytes);
            }
            (Shape::Lines, _) => {
                self.begin(subscription, common);
                run.write_lines(&self.line, &mut self.bytes);
            }
            (Shape::Batch(id), Form::Batch(messages)) => {
                let batch = DeliverBatch {
                    flags: common.publication.flags,
                    timestamp_nanos: common.publication.timestamp_nanos,
                    correlation_id: common.publication.correlation_id,
                    subscription_id: id,
                    subject: SubjectRef::Interned(0),
                    messages,
                };
                deliver_batch(&mut self.bytes, &batch);
            }
            (Shape::Frames(id) | Shape::Batch(id), _) => self.frames(id, run, common),
            (Shape::Packets(version), _) => self.packets(version, run, common),
        }
    }

    /// Encodes a run for one receiver straight into its outbox. Returns the length.
    pub fn write(
        &mut self,
        (shape, subscription): (Shape, &Subscription),
        run: &Run<'_>,
        common: &Message<'_>,
        tail: &mut Vec<u8>,
    ) -> usize {
        debug_assert!(self.shape.is_none(), "nothing is cached");
        let before = tail.len();
        std::mem::swap(&mut self.bytes, tail);
        self.append(shape, subscription, run, common);
        std::mem::swap(&mut self.bytes, tail);
        tail.len() - before
    }

    /// Appends the encoding to an outbox and returns its length.
    pub fn put(
        &mut self,
        outbox: &mut Outbox,
        last: bool,
        overcount: &Overcount,
        pool: &mut BufferPool,
    ) -> usize {
        let length = self.common.as_ref().map_or(self.bytes.len(), |common| common.bytes().len());
        debug_assert!(length > 0, "the encoding is missing");
        debug_assert!(self.bytes.is_empty() || self.common.is_none(), "the encoding is stored once");
        if length < COMMON_BYTES_MIN {
            outbox.tail(length, pool.segment_bytes, pool).extend_from_slice(&self.bytes);
        } else if last && self.common.is_none() {
            let mut frames = std::mem::replace(&mut self.bytes, pool.take_large(length));
            pool.fit(&mut frames);
            outbox.push(Segment::Copied(frames), pool);
            self.forget();
        } else {
            let bytes = &mut self.bytes;
            let common = self.common.get_or_insert_with(|| {
                // Use an exact-size copy, because it may be long-lived.
                let common = SharedFrames::new(bytes, overcount);
                bytes.clear();
                common
            });
            outbox.push(Segment::Common(common.again()), pool);
        }
        length
    }

    fn begin(&mut self, subscription: &Subscription, common: &Message<'_>) {
        self.line.clear();
        subscription.begin(common.subject, &mut self.line);
    }

    #[inline(never)]
    fn packets(&mut self, version: Version, run: &Run<'_>, common: &Message<'_>) {
        topic_of(common.subject.as_bytes(), &mut self.line);
        let (qos, topic) = (Qos::AtMostOnce, &self.line);
        let head =
            PublishHead { version, qos, retain: false, is_duplicate: false, id: 0, topic, properties: b"" };
        // Most messages of a run have the same length, and so the same bytes before their payload.
        let (mut before, mut length) = (Vec::new(), usize::MAX);
        let mut padded = Padded::new(b"");
        for span in run.spans {
            let payload = span.payload as usize..span.end as usize;
            if payload.len() != length {
                before.clear();
                length = payload.len();
                head.put(length, &mut before);
                padded = Padded::new(&before);
            }
            padded.put(&before, &mut self.bytes);
            put(run.input, payload, &mut self.bytes);
        }
    }

    fn frames(&mut self, id: u32, run: &Run<'_>, common: &Message<'_>) {
        // The subscription id, then subject number 0, which implies the pattern.
        let mut ids = [0; STEP_BYTES - HEADER_BYTES];
        let ids_bytes = varint::length(id) + 1;
        let mut written = Vec::with_capacity(ids.len());
        varint::encode(id, &mut written);
        debug_assert_eq!(written.len() + 1, ids_bytes, "length of the ids");
        ids[..written.len()].copy_from_slice(&written);
        let header = Header {
            frame_type: FrameType::Deliver,
            flags: Flags(common.publication.flags.0 | Flags::INTERNED),
            body_bytes: 0,
            timestamp_nanos: common.publication.timestamp_nanos,
            correlation_id: common.publication.correlation_id,
        };
        let mut head = [0; STEP_BYTES];
        head[..HEADER_BYTES].copy_from_slice(&header.encode());
        head[HEADER_BYTES..].copy_from_slice(&ids);
        let own_stamps = matches!(run.form, Form::Native);
        for span in run.spans {
            let body_bytes = ids_bytes as u32 + (span.end - span.payload);
            head[4..8].copy_from_slice(&body_bytes.to_le_bytes());
            if own_stamps {
                let start = span.start as usize;
                head[8..HEADER_BYTES].copy_from_slice(&run.input[start..start + HEADER_BYTES - 8]);
            }
            let end = self.bytes.len() + HEADER_BYTES + ids_bytes;
            self.bytes.extend_from_slice(&head);
            self.bytes.truncate(end);
            put(run.input, span.payload as usize..span.end as usize, &mut self.bytes);
        }
    }
}

/// Short copies are padded to this size. A fixed-length copy is a few stores; a variable one is a call.
const STEP_BYTES: usize = 32;
const _: () = assert!(HEADER_BYTES + VARINT_BYTES_MAX < STEP_BYTES, "the header and ids must fit");

/// A short line, padded to [`STEP_BYTES`].
pub(super) struct Padded {
    bytes: [u8; STEP_BYTES],
}

impl Padded {
    pub(super) fn new(line: &[u8]) -> Padded {
        let mut bytes = [0; STEP_BYTES];
        let short = line.len().min(STEP_BYTES);
        bytes[..short].copy_from_slice(&line[..short]);
        Padded { bytes }
    }

    #[inline]
    pub(super) fn put(&self, line: &[u8], out: &mut Vec<u8>) {
        if line.len() > STEP_BYTES {
            return out.extend_from_slice(line);
        }
        let end = out.len() + line.len();
        debug_assert_eq!(self.bytes[..line.len()], *line, "padded from another line");
        out.extend_from_slice(&self.bytes);
        out.truncate(end);
    }
}

/// Appends a part of the input.
#[inline(always)]
pub(super) fn put(input: &[u8], part: std::ops::Range<usize>, out: &mut Vec<u8>) {
    let length = part.len();
    match input[part.start..].first_chunk::<STEP_BYTES>() {
        Some(step) if length <= STEP_BYTES => {
            let end = out.len() + length;
            out.extend_from_slice(step);
            out.truncate(end);
        }
        _ => out.extend_from_slice(&input[part]),
    }
}
