//! Finds the payloads and secrets in the native dialect, in either direction.

use super::payloads::is_understood;
use super::span::{Body, Span, empty, push};
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::error::DecodeError;
use ringbolt_protocol::limits::{
    CONTROL_BODY_BYTES_MAX, FRAME_BODY_BYTES_CEILING, HEADER_BYTES, PROOF_BODY_BYTES_MAX, VARINT_BYTES_MAX,
};
use ringbolt_protocol::native::control::Control;
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::{FrameType, Header};
use ringbolt_protocol::varint;

const LIMITS: DecodeLimits = DecodeLimits { body_bytes_max: FRAME_BODY_BYTES_CEILING };

/// Splits a stream of native frames into spans.
#[derive(Debug, Default)]
pub struct NativeFilter {
    /// The buffered start of the current frame up to its payload, or of the length of a batch message. For a
    /// PROOF, it holds the whole frame.
    head: Vec<u8>,
    state: State,
}

#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Head,
    Body(Body),
    /// Between the messages of a batch, with the number of bytes left in the batch.
    Batch(usize),
    /// In a message of a batch, with the number of batch bytes after that message.
    Message(Body, usize),
    /// In a PROOF, with the number of bytes left.
    Proof(usize),
    /// The input is invalid. The receiver never reads the rest.
    Broken,
}

/// The result of parsing the start of a frame.
enum Head {
    /// This many more bytes are needed.
    Needs(usize),
    Body(Body),
    Batch(usize),
    Proof(usize),
    Broken,
}

impl NativeFilter {
    pub fn cut(&mut self, mut chunk: &[u8], spans: &mut Vec<Span>) {
        while !chunk.is_empty() {
            let taken = match &mut self.state {
                State::Head => self.head(chunk, spans),
                State::Batch(_) => self.length(chunk, spans),
                State::Body(body) => {
                    let taken = body.pass(chunk, spans);
                    if body.is_over() {
                        self.state = State::Head;
                    }
                    taken
                }
                State::Message(body, left) => {
                    let taken = body.pass(chunk, spans);
                    if body.is_over() {
                        self.state = between(*left);
                    }
                    taken
                }
                State::Proof(left) => {
                    let taken = chunk.len().min(*left);
                    *left -= taken;
                    self.head.extend_from_slice(&chunk[..taken]);
                    push(spans, Span::Held(taken));
                    if *left == 0 {
                        spans.push(Span::Options(without_secrets(&self.head)));
                        (self.head, self.state) = (Vec::new(), State::Head);
                    }
                    taken
                }
                State::Broken => {
                    push(spans, Span::Omitted(chunk.len()));
                    return;
                }
            };
            chunk = &chunk[taken..];
        }
    }

    /// Consumes the available part of the start of a frame. Returns the number of bytes consumed.
    fn head(&mut self, chunk: &[u8], spans: &mut Vec<Span>) -> usize {
        if self.head.is_empty()
            && let Ok(Decoded::Frame { frame, consumed }) = decode_frame(chunk, &LIMITS)
            && !matches!(frame, Frame::Control(Control::Proof(_) | Control::Stream(_)))
        {
            whole(&frame, consumed, spans);
            return consumed;
        }
        let before = self.head.len();
        loop {
            let taken = self.head.len() - before;
            let (next, kept) = match head_of(&self.head) {
                Ok(Head::Needs(bytes)) if taken < chunk.len() => {
                    let more = bytes.min(chunk.len() - taken);
                    self.head.extend_from_slice(&chunk[taken..taken + more]);
                    continue;
                }
                Ok(Head::Needs(_)) => {
                    push(spans, Span::Kept(taken));
                    return taken;
                }
                Ok(Head::Body(body)) if body.is_over() => (State::Head, taken),
                Ok(Head::Body(body)) => (State::Body(body), taken),
                Ok(Head::Batch(left)) => (between(left), taken),
                Ok(Head::Proof(bytes)) => {
                    push(spans, Span::Kept(taken));
                    self.state = State::Proof(bytes);
                    return taken;
                }
                Ok(Head::Broken) => (State::Broken, taken),
                Err(_) => (State::Broken, wrong_start(&self.head).saturating_sub(before)),
            };
            push(spans, Span::Kept(kept));
            empty(&mut self.head);
            self.state = next;
            return kept;
        }
    }

    /// Consumes one byte of the length before a batch message.
    fn length(&mut self, chunk: &[u8], spans: &mut Vec<Span>) -> usize {
        let State::Batch(left) = &mut self.state else { return 0 };
        push(spans, Span::Kept(1));
        self.head.push(chunk[0]);
        *left -= 1;
        let left = *left;
        let next = match varint::decode(&self.head) {
            Ok(None) if left > 0 && self.head.len() < VARINT_BYTES_MAX => return 1,
            Ok(Some((0, _))) => between(left),
            Ok(Some((bytes, _))) if bytes as usize <= left => {
                let omitted = bytes as usize;
                State::Message(Body { kept: 0, omitted }, left - omitted)
            }
            // The length is invalid. The kept bytes make the receiver reject the frame once it is complete.
            _ if left == 0 => State::Head,
            _ => State::Body(Body { kept: 0, omitted: left }),
        };
        empty(&mut self.head);
        self.state = next;
        1
    }
}

/// The body of a PROOF with its secrets overwritten. The shard checks only whether they are present.
fn without_secrets(frame: &[u8]) -> Vec<u8> {
    let Ok(Decoded::Frame { frame: Frame::Control(Control::Proof(proof)), .. }) =
        decode_frame(frame, &LIMITS)
    else {
        return vec![0xff; frame.len() - HEADER_BYTES];
    };
    let mut hidden = frame.to_vec();
    for secret in
        [proof.password, proof.token, proof.jwt, proof.signature].into_iter().filter(|text| !text.is_empty())
    {
        hidden[secret.as_ptr().addr() - frame.as_ptr().addr()..][..secret.len()].fill(b'x');
    }
    hidden.split_off(HEADER_BYTES)
}

fn between(left: usize) -> State {
    if left == 0 { State::Head } else { State::Batch(left) }
}

/// Appends the spans of a complete frame.
fn whole(frame: &Frame<'_>, consumed: usize, spans: &mut Vec<Span>) {
    let (subject, header_bytes, payload) = match frame {
        Frame::Publish(publish) => (publish.subject, publish.header_bytes, publish.payload),
        Frame::Deliver(deliver) => (deliver.subject, deliver.header_bytes, deliver.payload),
        Frame::PublishBatch(batch) => return messages(consumed, &batch.messages, spans),
        Frame::DeliverBatch(batch) => return messages(consumed, &batch.messages, spans),
        Frame::Control(_) => return push(spans, Span::Kept(consumed)),
    };
    let omitted = match subject {
        SubjectRef::Literal(text) if is_understood(text) => 0,
        _ => payload.len() - header_bytes as usize,
    };
    push(spans, Span::Kept(consumed - omitted));
    push(spans, Span::Omitted(omitted));
}

fn messages(
    consumed: usize,
    messages: &ringbolt_protocol::native::batch::Messages<'_>,
    spans: &mut Vec<Span>,
) {
    push(spans, Span::Kept(consumed - messages.bytes().len()));
    for payload in messages.payloads() {
        push(spans, Span::Kept(varint::length(payload.len() as u32)));
        push(spans, Span::Omitted(payload.len()));
    }
}

/// The length of the shortest prefix that shows the frame to be invalid.
fn wrong_start(head: &[u8]) -> usize {
    (1..head.len()).find(|&bytes| Header::decode(&head[..bytes]).is_err()).unwrap_or(head.len())
}

/// Parses the start of a frame. `head` never has more bytes than [`Head::Needs`] requested.
fn head_of(head: &[u8]) -> Result<Head, DecodeError> {
    let Some(header) = Header::decode(head)? else { return Ok(Head::Needs(HEADER_BYTES - head.len())) };
    let body_bytes = header.body_bytes as usize;
    if header.frame_type == FrameType::Proof && (1..=PROOF_BODY_BYTES_MAX).contains(&header.body_bytes) {
        return Ok(Head::Proof(body_bytes));
    }
    // A server that captures has no streams, so it never reads this body.
    if header.frame_type == FrameType::Stream && header.body_bytes <= FRAME_BODY_BYTES_CEILING {
        return Ok(Head::Body(Body { kept: 0, omitted: body_bytes }));
    }
    if !header.frame_type.is_message() {
        let longest = CONTROL_BODY_BYTES_MAX as usize;
        let body = Body { kept: body_bytes, omitted: 0 };
        return Ok(if body_bytes > longest { Head::Broken } else { Head::Body(body) });
    }
    if header.body_bytes > FRAME_BODY_BYTES_CEILING {
        return Ok(Head::Broken);
    }
    let body = &head[HEADER_BYTES..];
    // For a malformed body, the bytes kept so far cause the same error once the frame is complete.
    let rest = Head::Body(Body { kept: 0, omitted: body_bytes - body.len() });
    match message_head(&header, body) {
        Ok(Found::Needs(_)) if body.len() == body_bytes => Ok(rest),
        Ok(Found::Needs(bytes)) => Ok(Head::Needs(bytes.min(body_bytes - body.len()))),
        Ok(Found::Payload { at, .. }) if at > body_bytes => Ok(rest),
        Ok(Found::Payload { .. }) if header.frame_type.is_batch() => Ok(Head::Batch(body_bytes - body.len())),
        Ok(Found::Payload { at, understood }) => {
            let kept = if understood { body_bytes } else { at };
            Ok(Head::Body(Body { kept: kept - body.len(), omitted: body_bytes - kept }))
        }
        Err(_) => Ok(rest),
    }
}

enum Found {
    Needs(usize),
    /// The payload starts at offset `at`. `understood` is true if the server reads it.
    Payload {
        at: usize,
        understood: bool,
    },
}

/// Parses a message's body up to its payload.
fn message_head(header: &Header, body: &[u8]) -> Result<Found, DecodeError> {
    let mut at = 0;
    let mut understood = false;
    let is_delivery = matches!(header.frame_type, FrameType::Deliver | FrameType::DeliverBatch);
    let texts = usize::from(!header.flags.interned());
    let numbers = usize::from(is_delivery) + usize::from(header.flags.interned());
    // The fields in order: subscription id, subject number or text, reply subject, header length.
    let fields = std::iter::repeat_n(Field::Number, numbers)
        .chain(std::iter::repeat_n(Field::Subject, texts))
        .chain(header.flags.reply().then_some(Field::Reply))
        .chain(header.flags.headers().then_some(Field::Headers));
    for field in fields {
        let Some((value, bytes)) = varint::decode(body.get(at..).unwrap_or_default())? else {
            return Ok(Found::Needs(1));
        };
        at += bytes;
        let value = value as usize;
        match field {
            Field::Number => {}
            Field::Subject | Field::Reply => {
                let Some(text) = body.get(at..at + value) else {
                    return Ok(Found::Needs(at + value - body.len()));
                };
                understood |= field == Field::Subject && is_understood(text);
                at += value;
            }
            Field::Headers => at += value,
        }
    }
    Ok(Found::Payload { at, understood })
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Field {
    Number,
    Subject,
    Reply,
    Headers,
}
