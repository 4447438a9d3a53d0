//! Encodes `MSG` or `HMSG` for a NATS client.

use super::buffer_pool::{BufferPool, is_loose};
use super::receiver::Receiver;
use super::run::COMMON_BYTES_MIN;
use super::subscription::Subscription;
use crate::message::{Message, Payload};
use bytes::Bytes;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::encode;

/// The maximum line overhead: verb, spaces, two numbers and CRLF.
const LINE_BYTES_MAX: usize = 5 + 4 + 2 * 10 + 2;

struct Destination<'p> {
    receiver: &'p mut Receiver,
    subscription: &'p Subscription,
    segment_bytes: usize,
    pool: &'p mut BufferPool,
}

/// Appends a delivery to an outbox. Returns its length.
#[inline]
pub fn write_line(
    receiver: &mut Receiver,
    subscription: &Subscription,
    message: &Message<'_>,
    segment_bytes: usize,
    pool: &mut BufferPool,
) -> usize {
    let publication = message.publication;
    let header_bytes = publication.header_bytes as usize;
    let (headers, payload) = (receiver.headers, publication.payload);
    let needed = headers && headers::needed(publication.flags, publication.correlation_id);
    let place = Destination { receiver, subscription, segment_bytes, pool };
    if needed {
        let said = (publication.header_options.flags, publication.header_options.correlation_id);
        if said != (publication.flags.without_layout_bits(), publication.correlation_id) {
            return write_with_headers(place, message);
        }
    }
    if headers || header_bytes == 0 {
        return write_as(place, message, header_bytes, payload);
    }
    match payload {
        Payload::Copied(payload) => write_as(place, message, 0, Payload::Copied(&payload[header_bytes..])),
        Payload::Shared(payload) if payload.len() - header_bytes < COMMON_BYTES_MIN => {
            write_as(place, message, 0, Payload::Copied(&payload[header_bytes..]))
        }
        Payload::Shared(payload) => {
            let part = without_headers(payload, header_bytes, place.pool);
            write_as(place, message, 0, Payload::Shared(&part))
        }
    }
}

/// The body. It is copied if a slice would keep a much larger buffer alive.
#[cold]
fn without_headers(payload: &Bytes, header_bytes: usize, pool: &mut BufferPool) -> Bytes {
    let part = payload.slice(header_bytes..);
    if !is_loose(part.len(), payload.len()) {
        return part;
    }
    pool.without_headers.of(payload, header_bytes, || part.to_vec())
}

/// Adds headers for the flags and correlation id, which a NATS client cannot see otherwise.
#[cold]
fn write_with_headers(place: Destination<'_>, message: &Message<'_>) -> usize {
    let publication = message.publication;
    let (block, payload) = publication.parts();
    let with_block = || {
        let mut whole = Vec::new();
        headers::write(publication.flags, publication.correlation_id, block, &mut whole);
        whole.reserve_exact(payload.len());
        whole.extend_from_slice(payload);
        whole
    };
    let Payload::Shared(shared) = publication.payload else {
        let whole = with_block();
        return write_as(place, message, whole.len() - payload.len(), Payload::Copied(&whole));
    };
    let form = (publication.header_bytes, publication.flags, publication.correlation_id);
    let whole = place.pool.with_headers.of(shared, form, with_block);
    write_as(place, message, whole.len() - payload.len(), Payload::Shared(&whole))
}

#[inline]
fn write_as(
    place: Destination<'_>,
    message: &Message<'_>,
    header_bytes: usize,
    payload: Payload<'_>,
) -> usize {
    let Destination { receiver, subscription, segment_bytes, pool } = place;
    debug_assert!(!subscription.is_native(), "expected a NATS subscription");
    debug_assert!(header_bytes <= payload.bytes().len(), "headers exceed the payload");
    let reply = message.publication.reply;
    let texts = subscription.line.len() + message.subject.len() + reply.map_or(0, <[u8]>::len);
    let line_bytes_max = LINE_BYTES_MAX + texts;
    let copied = match payload {
        Payload::Copied(payload) => payload.len() + encode::CRLF.len(),
        Payload::Shared(_) => 0,
    };
    let lane = message.publication.lane();
    let tail = receiver.outbox.tail_in(lane, line_bytes_max + copied, segment_bytes, pool);
    let before = tail.len();
    tail.reserve(line_bytes_max + copied);
    if subscription.exact {
        let verb_start = if header_bytes > 0 { 0 } else { b"HMSG ".len() - b"MSG ".len() };
        tail.extend_from_slice(&subscription.line[verb_start..]);
    } else {
        // Separate arms compile to stores. A variable-length copy would be a call.
        match header_bytes {
            0 => tail.extend_from_slice(b"MSG "),
            _ => tail.extend_from_slice(b"HMSG "),
        }
        tail.extend_from_slice(message.subject.as_bytes());
        subscription.put_sid(tail);
    }
    encode::message_line_end(tail, reply, header_bytes, payload.bytes().len());
    debug_assert!(tail.len() - before <= line_bytes_max, "the size estimate was too low");
    if let Payload::Copied(payload) = payload {
        tail.extend_from_slice(payload);
        tail.extend_from_slice(encode::CRLF);
    }
    let written = tail.len() - before;
    debug_assert!(written <= line_bytes_max + copied, "the size estimate was too low");
    if let Payload::Shared(payload) = payload {
        receiver.outbox.share(lane, payload.clone(), pool);
        receiver.outbox.share(lane, Bytes::from_static(encode::CRLF), pool);
        return written + payload.len() + encode::CRLF.len();
    }
    written
}
