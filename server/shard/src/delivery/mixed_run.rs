//! Reads and encodes runs whose deliveries each have their own subject, reply or headers.

use super::run::{Form, Padded, Run, put, stamps};
use crate::message::Message;
use ringbolt_protocol::command::{Deliver, Flags, Publish, SubjectRef};
use ringbolt_protocol::limits::HEADER_BYTES;
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::nats::{Span, encode};
use ringbolt_protocol::{native, varint};
use std::ops::Range;

/// Fields of a native frame header.
const TYPE_AT: usize = 2;
const FLAGS_AT: usize = 3;
const LENGTH_AT: Range<usize> = 4..8;

impl<'a> Run<'a> {
    #[inline(always)]
    pub fn publish_at(&self, span: Span) -> Publish<'a> {
        self.form().format().publish(self.input, span).expect("a mixed run has valid messages")
    }

    #[inline]
    pub fn subject_at(&self, span: Span) -> SubjectRef<'a> {
        match self.form() {
            Form::MixedNats => SubjectRef::Literal(&self.input[self.nats_head(span).1]),
            _ => self.publish_at(span).subject,
        }
    }

    #[inline]
    pub fn has_headers(&self) -> bool {
        match self.form() {
            Form::MixedNats => self.spans().iter().any(|span| self.input[span.start as usize] == b'H'),
            Form::MixedNative => self.spans().iter().any(|&span| self.publish_at(span).header_bytes > 0),
            _ => false,
        }
    }

    /// Whether an operation is an `HPUB`, and the place of its subject.
    #[inline(always)]
    fn nats_head(&self, span: Span) -> (bool, Range<usize>) {
        let has_headers = self.input[span.start as usize] == b'H';
        let start = span.start as usize + "PUB ".len() + usize::from(has_headers);
        (has_headers, start..start + first_space(&self.input[start..]))
    }

    /// Appends a `MSG` or `HMSG` per message. `sid` includes the spaces around it.
    #[inline(never)]
    pub(super) fn write_mixed_lines(&self, interned: &str, sid: &[u8], out: &mut Vec<u8>) {
        let padded = Padded::new(sid);
        if let Form::MixedNats = self.form() {
            for &span in self.spans() {
                let (has_headers, subject) = self.nats_head(span);
                let rest = subject.end + 1..span.end as usize + encode::CRLF.len();
                put_verb(has_headers, out);
                put(self.input, subject, out);
                padded.put(sid, out);
                put(self.input, rest, out);
            }
            return;
        }
        for &span in self.spans() {
            let Publish { subject, reply, header_bytes, payload, .. } = self.publish_at(span);
            put_verb(header_bytes > 0, out);
            out.extend_from_slice(if let SubjectRef::Literal(text) = subject {
                text
            } else {
                interned.as_bytes()
            });
            padded.put(sid, out);
            encode::message_line_end(out, reply, header_bytes as usize, payload.len());
            out.extend_from_slice(payload);
            out.extend_from_slice(encode::CRLF);
        }
    }

    /// Appends a DELIVER frame per message of any run. Unless it `is_named`, the subject is implied.
    #[inline(never)]
    pub(super) fn write_each_frame(
        &self,
        (subscription_id, is_named): (u32, bool),
        common: &Message<'_>,
        out: &mut Vec<u8>,
    ) {
        if let Form::MixedNative = self.form()
            && !Flags(self.input[self.spans()[0].start as usize + FLAGS_AT]).interned()
        {
            return self.copy_frames(subscription_id, is_named, out);
        }
        let mut deliver = Deliver {
            flags: common.publication.flags,
            timestamp_nanos: common.publication.timestamp_nanos,
            correlation_id: common.publication.correlation_id,
            subscription_id,
            subject: if is_named {
                SubjectRef::Literal(common.subject.as_bytes())
            } else {
                SubjectRef::Interned(0)
            },
            reply: None,
            header_bytes: 0,
            payload: b"",
        };
        for &span in self.spans() {
            deliver.payload = span.payload(self.input);
            if let Form::Native = self.form() {
                (deliver.timestamp_nanos, deliver.correlation_id) = stamps(self.input, span);
            } else if self.form().is_mixed() {
                let publish = self.publish_at(span);
                if is_named && matches!(publish.subject, SubjectRef::Literal(_)) {
                    deliver.subject = publish.subject;
                }
                deliver.reply = publish.reply;
                deliver.header_bytes = publish.header_bytes;
                deliver.timestamp_nanos = publish.timestamp_nanos;
                deliver.correlation_id = publish.correlation_id;
            }
            native::encode::deliver(out, &deliver);
        }
    }

    /// Turns PUBLISH frames with literal subjects into DELIVER frames, whose bodies end in the same bytes.
    fn copy_frames(&self, subscription_id: u32, is_named: bool, out: &mut Vec<u8>) {
        let mut ids = Vec::new();
        varint::encode(subscription_id, &mut ids);
        if !is_named {
            ids.push(0);
        }
        let padded = Padded::new(&ids);
        for span in self.spans() {
            let frame = &self.input[span.start as usize..span.end as usize];
            let (header, mut body) = frame.split_first_chunk::<HEADER_BYTES>().expect("a whole frame");
            let mut header = *header;
            if !is_named {
                let (subject_bytes, length_bytes) = varint::decode(body).ok().flatten().expect("a subject");
                body = &body[length_bytes + subject_bytes as usize..];
                header[FLAGS_AT] |= Flags::INTERNED;
            }
            header[TYPE_AT] = FrameType::Deliver as u8;
            header[LENGTH_AT].copy_from_slice(&((ids.len() + body.len()) as u32).to_le_bytes());
            out.extend_from_slice(&header);
            padded.put(&ids, out);
            out.extend_from_slice(body);
        }
    }
}

#[inline(always)]
fn put_verb(has_headers: bool, out: &mut Vec<u8>) {
    if has_headers {
        out.push(b'H');
    }
    out.extend_from_slice(b"MSG ");
}

/// Searches a word at a time.
#[inline(always)]
fn first_space(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 0xff;
    let (words, rest) = text.as_chunks::<8>();
    for (place, word) in words.iter().enumerate() {
        let others = u64::from_le_bytes(*word) ^ (ONES * u64::from(b' '));
        let spaces = others.wrapping_sub(ONES) & !others & (ONES << 7);
        if spaces != 0 {
            return 8 * place + spaces.trailing_zeros() as usize / 8;
        }
    }
    8 * words.len() + rest.iter().take_while(|&&byte| byte != b' ').count()
}
