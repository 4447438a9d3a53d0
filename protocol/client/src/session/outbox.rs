//! The send buffer: encodes, numbers and batches publishes, and keeps unsent ones across reconnects.

use super::ties::Ties;
use crate::error::{Error, Result};
use crate::message::{Ack, IN_MEMORY_ACKS, MessageRef, Publish, nak_payload, term_payload};
use crate::options::ConnectOptions;
use ringbolt_protocol::ack::ANSWERED;
use ringbolt_protocol::command::{self, Flags, SubjectRef};
use ringbolt_protocol::headers;
use ringbolt_protocol::limits::{BATCH_MESSAGES_MAX, HEADER_BYTES, PAYLOAD_BYTES_MAX_DEFAULT};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_protocol::native::control::{Control, encode_control};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::{encode, peek_frame};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::varint;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

const ANSWERED_MAX: usize = 4096;
/// The server routes a batch as a whole if it fits one of its buffers and has no large payload.
const BATCH_BYTES_MAX: usize = 16 << 10;
const BATCHED_PAYLOAD_BYTES_MAX: usize = 4 << 10;

/// Queues messages without waiting. A message handler gets one, so that it can publish while it borrows.
#[derive(Default)]
pub struct Outbox {
    /// Whole frames, of which the transport has taken the first `sent` bytes.
    frames: Vec<u8>,
    sent: usize,
    /// Control frames that go out at offset `barrier` of `frames`, which waits there while `is_held`.
    urgent: Vec<u8>,
    barrier: usize,
    is_held: bool,
    /// The last subject, which is known to be valid.
    subject: String,
    /// The flags of the last frame, if it is unsent and more messages like it may be batched.
    run: Option<Flags>,
    /// The last frame, if it is an unfinished batch.
    batch: Option<OpenBatch>,
    /// The publishes of each unsettled batch, because a refusal covers the rest of its frame.
    batches: VecDeque<Range<u64>>,
    batching: bool,
    bytes_max: usize,
    pub(super) payload_bytes_max: usize,
    /// The ack subjects of the latest results for in-memory groups.
    answered: VecDeque<String>,
    /// The number of the next publish.
    pub(super) next: u64,
    /// One more than the number of the last publish that was neither a request nor best effort.
    pub(super) plain_end: u64,
    pub(super) closed: Option<Error>,
    pub(super) ties: Ties,
}

struct OpenBatch {
    writer: BatchWriter,
    first: u64,
    /// The length that `frames` may reach.
    end: usize,
}

impl Outbox {
    pub(super) fn new(options: &ConnectOptions) -> Outbox {
        Outbox {
            is_held: true,
            batching: options.batching,
            bytes_max: options.send_buffer_bytes,
            payload_bytes_max: PAYLOAD_BYTES_MAX_DEFAULT,
            ..Outbox::default()
        }
    }

    /// Queues a message and returns its number, or fails with [`Error::BufferFull`].
    #[inline]
    pub fn send(&mut self, publish: Publish<'_>) -> Result<u64> {
        self.check_room()?;
        let payload = publish.payload;
        let flags = Flags::new(publish.priority, publish.compression);
        let is_small = payload.len() <= BATCHED_PAYLOAD_BYTES_MAX.min(self.payload_bytes_max);
        if publish.may_batch && is_small && self.run == Some(flags) && publish.subject == self.subject {
            let fits = |batch: &OpenBatch| {
                self.frames.len() + payload.len() < batch.end
                    && self.next - batch.first < u64::from(BATCH_MESSAGES_MAX)
            };
            if !self.batch.as_ref().is_some_and(fits) {
                self.begin_batch(flags);
            }
            varint::encode(payload.len() as u32, &mut self.frames);
            self.next += 1;
        } else {
            self.head(&publish)?;
            // The server accepts acknowledgements, API requests and some replies only as single frames.
            if publish.may_batch && self.batching && !publish.subject.starts_with(['$', '_']) {
                self.run = Some(flags);
            }
        }
        self.frames.extend_from_slice(payload);
        if !publish.is_best_effort {
            self.plain_end = self.next;
        }
        let number = self.next - 1;
        self.acknowledge_job(&publish);
        Ok(number)
    }

    /// Queues the reply to a request.
    #[inline]
    pub fn respond(&mut self, request: &MessageRef<'_>, payload: &[u8]) -> Result<u64> {
        self.send(request.response(payload)?)
    }

    /// Queues the acknowledgement of a message from an ack group or a consumer.
    pub fn ack(&mut self, message: &MessageRef<'_>, ack: Ack) -> Result<u64> {
        self.send(Publish::new(message.ack_subject()?, ack.payload().as_bytes()))
    }

    /// Queues [`Ack::Nak`] with a reason.
    pub fn nak(&mut self, message: &MessageRef<'_>, delay: Option<Duration>, reason: &str) -> Result<u64> {
        self.send(Publish::new(message.ack_subject()?, nak_payload(delay, reason).as_bytes()))
    }

    /// Queues [`Ack::Term`] with a reason.
    pub fn term(&mut self, message: &MessageRef<'_>, reason: &str) -> Result<u64> {
        self.send(Publish::new(message.ack_subject()?, term_payload(reason).as_bytes()))
    }

    /// The bytes that the transport has not taken.
    #[inline]
    pub fn buffered_bytes(&self) -> usize {
        self.frames.len() - self.sent + self.urgent.len()
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.buffered_bytes() >= self.bytes_max
    }

    /// Whether the next frame would be the next output.
    pub(crate) fn is_idle(&self) -> bool {
        self.frames.is_empty() && !self.has_barrier()
    }

    #[inline]
    pub(super) fn check_room(&self) -> Result<()> {
        match &self.closed {
            Some(error) => Err(error.clone()),
            None if self.is_full() => Err(Error::BufferFull),
            None => Ok(()),
        }
    }

    /// Queues a PUBLISH frame up to its payload, which `payload` must add. Returns its number.
    #[inline]
    pub(super) fn head(&mut self, publish: &Publish<'_>) -> Result<u64> {
        if publish.is_result {
            return self.result_head(publish);
        }
        self.seal();
        if publish.subject != self.subject || self.subject.is_empty() {
            check_subject(publish.subject)?;
            publish.subject.clone_into(&mut self.subject);
        }
        publish.reply.map(check_subject).transpose()?;
        let headers = publish.header_block()?;
        let (bytes, limit) = (headers.len() + publish.payload.len(), self.payload_bytes_max);
        if bytes > limit {
            let reason = format!("a message of {bytes} bytes exceeds the server's limit of {limit}");
            return Err(Error::Invalid(reason));
        }
        let answered = publish.job_ack.map(|ack| [ack, ANSWERED].concat());
        answered.as_deref().map(check_subject).transpose()?;
        let head = command::Publish {
            flags: Flags::new(publish.priority, publish.compression),
            timestamp_nanos: publish.timestamp_nanos,
            correlation_id: publish.correlation_id,
            subject: SubjectRef::Literal(publish.subject.as_bytes()),
            reply: publish.reply.or(answered.as_deref()).map(str::as_bytes),
            header_bytes: headers.len() as u32,
            payload: &[],
        };
        encode::publish_head(&mut self.frames, &head, bytes);
        self.frames.extend_from_slice(&headers);
        self.next += 1;
        Ok(self.next - 1)
    }

    /// Whether a recent result has acknowledged the job of an in-memory group that has this ack subject.
    pub(crate) fn has_answered(&self, subject: &str) -> bool {
        subject.starts_with(IN_MEMORY_ACKS) && self.answered.iter().rev().any(|own| own == subject)
    }

    /// Completes a direct reply to a job's publisher. Where the reply could not carry the job's ack subject,
    /// an acknowledgement follows it, even in a full buffer.
    #[inline]
    pub(crate) fn acknowledge_job(&mut self, reply: &Publish<'_>) {
        let Some(subject) = reply.job_ack else { return };
        self.record_answer(subject);
        let ack = Ack::Ack.payload();
        // Only a subject that no server has sent can be invalid.
        if reply.reply.is_some() && self.head(&Publish::new(subject, ack.as_bytes())).is_ok() {
            self.payload(ack.as_bytes());
            self.plain_end = self.next;
        }
    }

    fn record_answer(&mut self, subject: &str) {
        self.answered.drain(..self.answered.len().saturating_sub(ANSWERED_MAX - 1));
        self.answered.push_back(subject.to_owned());
    }

    /// Marks a result, so that the server cannot take its payload for an acknowledgement.
    #[cold]
    fn result_head(&mut self, result: &Publish<'_>) -> Result<u64> {
        let mut block = Vec::new();
        headers::with(result.headers, &[(headers::ACK, headers::ACK_RESULT)], &mut block);
        let number = self.head(&Publish { headers: &block, is_result: false, ..*result })?;
        if result.subject.starts_with(IN_MEMORY_ACKS) {
            self.record_answer(result.subject);
        }
        Ok(number)
    }

    /// Like `send` without the payload. The caller adds it with `payload`, or else writes all output and
    /// the payload to the transport before it calls `advance`.
    pub(crate) fn send_head(&mut self, publish: &Publish<'_>) -> Result<u64> {
        self.check_room()?;
        self.head(publish).inspect(|number| self.plain_end = number + 1)
    }

    #[inline]
    pub(crate) fn payload(&mut self, payload: &[u8]) {
        self.frames.extend_from_slice(payload);
    }

    fn begin_batch(&mut self, flags: Flags) {
        self.seal();
        let end = self.frames.len() + BATCH_BYTES_MAX.min(self.payload_bytes_max + HEADER_BYTES);
        let subject = SubjectRef::Literal(self.subject.as_bytes());
        let writer = BatchWriter::publish(&mut self.frames, flags, 0, 0, subject);
        (self.batch, self.run) = (Some(OpenBatch { writer, first: self.next, end }), Some(flags));
    }

    #[inline]
    fn seal(&mut self) {
        self.run = None;
        if let Some(batch) = self.batch.take() {
            batch.writer.finish(&mut self.frames);
            self.batches.push_back(batch.first..self.next);
        }
    }

    /// The buffer for a control frame that overtakes held publishes.
    pub(super) fn control_buffer(&mut self) -> &mut Vec<u8> {
        self.seal();
        if self.is_held { &mut self.urgent } else { &mut self.frames }
    }

    pub(super) fn control(&mut self, control: &Control<'_>) {
        encode_control(control, self.control_buffer());
    }

    /// Queues a control frame behind all publishes, including held ones.
    pub(super) fn control_in_order(&mut self, control: &Control<'_>) {
        self.seal();
        encode_control(control, &mut self.frames);
    }

    /// Holds back later publishes until `release`.
    pub(super) fn hold(&mut self) {
        self.seal();
        if !self.has_barrier() {
            self.barrier = self.frames.len();
        }
        self.is_held = true;
    }

    pub(super) fn release(&mut self) {
        self.is_held = false;
    }

    #[inline]
    pub(super) fn has_barrier(&self) -> bool {
        self.is_held || !self.urgent.is_empty()
    }

    #[inline]
    pub(super) fn output(&mut self) -> &[u8] {
        if !self.has_barrier() {
            self.seal();
            &self.frames[self.sent..]
        } else if self.sent < self.barrier {
            &self.frames[self.sent..self.barrier]
        } else {
            &self.urgent
        }
    }

    #[inline]
    pub(super) fn advance(&mut self, bytes: usize) {
        if self.has_barrier() && self.sent == self.barrier {
            self.urgent.drain(..bytes);
            return;
        }
        self.sent += bytes;
        if self.sent == self.frames.len() {
            self.frames.clear();
            (self.sent, self.barrier) = (0, 0);
        } else if self.sent >= self.frames.len() / 2 {
            self.discard_sent_frames();
        }
    }

    fn discard_sent_frames(&mut self) {
        self.seal();
        let mut end = 0;
        while let Some((_, bytes)) = peek_frame(&self.frames[end..])
            && end + bytes <= self.sent
        {
            end += bytes;
        }
        self.frames.drain(..end);
        (self.sent, self.barrier) = (self.sent - end, self.barrier.saturating_sub(end));
    }

    /// Keeps only the publishes that the lost connection cannot have carried, and returns the number of the
    /// first. That includes a partly sent frame, which a server never processes.
    pub(super) fn rewind(&mut self) -> u64 {
        self.discard_sent_frames();
        let mut unsent = 0;
        self.retain_publishes(|count, _| {
            unsent += count;
            true
        });
        self.urgent.clear();
        (self.sent, self.barrier, self.is_held) = (0, 0, true);
        self.ties.count_back(self.next, unsent)
    }

    /// Removes the tied publishes after a `rewind` to `first`, and returns their count.
    pub(super) fn withdraw_tied(&mut self, first: u64) -> u64 {
        let mut next = first;
        self.retain_publishes(|count, ties| {
            let number = ties.skip_withdrawn(next);
            next = number + count;
            !ties.is_tied(number)
        });
        self.ties.withdraw(first)
    }

    /// Removes the control frames. `keep` decides on each other frame, given its count of publishes.
    fn retain_publishes(&mut self, mut keep: impl FnMut(u64, &Ties) -> bool) {
        const LIMITS: DecodeLimits = DecodeLimits { body_bytes_max: u32::MAX };
        let (mut read, mut kept) = (0, 0);
        while let Some((_, bytes)) = peek_frame(&self.frames[read..]) {
            let count = match decode_frame(&self.frames[read..], &LIMITS) {
                Ok(Decoded::Frame { frame: Frame::Publish(_), .. }) => 1,
                Ok(Decoded::Frame { frame: Frame::PublishBatch(batch), .. }) => batch.messages.count(),
                _ => 0,
            };
            if count > 0 && keep(count.into(), &self.ties) {
                self.frames.copy_within(read..read + bytes, kept);
                kept += bytes;
            }
            read += bytes;
        }
        self.frames.truncate(kept);
    }

    /// Forgets the batches and ties that end before this publish.
    pub(super) fn forget_before(&mut self, number: u64) {
        self.batches.drain(..self.batches.partition_point(|batch| batch.end <= number));
        self.ties.forget_before(number);
    }

    /// The number after the last publish in the frame of this one, which is the first unsettled.
    pub(super) fn frame_end(&self, number: u64) -> u64 {
        self.batches.front().filter(|batch| batch.contains(&number)).map_or(number + 1, |batch| batch.end)
    }
}

#[inline]
fn check_subject(subject: &str) -> Result<()> {
    let checked = Subject::new(subject.as_bytes());
    checked.map(drop).map_err(|error| Error::Invalid(format!("invalid subject {subject:?}: {error}")))
}
