//! The S2 compression of a route or a leaf link. The layer is added once the core has agreed on it.

use super::layer::{Layer, Next, Unpacked};
use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_protocol::nats::link::s2::{BLOCK_BYTES_MAX, Decoder, Encoder, STREAM_START};
use ringbolt_shard::{CloseReason, Nanos};
use std::cell::RefCell;

/// A peer that has not logged in sends only its `CONNECT`.
const UNADMITTED_BLOCK_BYTES_MAX: usize = 64 << 10;
/// The plaintext that the core gets per turn.
const TURN_BYTES: usize = 128 << 10;

thread_local! {
    /// The hash tables, and the buffer that joins parts. The links of a shard share both.
    static ENCODER: RefCell<(Encoder, Vec<u8>)> = RefCell::default();
}

#[derive(Debug)]
pub struct Compressed {
    level: CompressionLevel,
    has_started: bool,
    is_admitted: bool,
    decoder: Decoder,
    /// The decoder has stopped before the end of its input.
    has_more: bool,
    /// The part of a large block that the core has not got yet, from `offset` on.
    rest: Vec<u8>,
    offset: usize,
}

impl Compressed {
    pub fn new(level: CompressionLevel) -> Compressed {
        Compressed {
            level,
            has_started: false,
            is_admitted: false,
            decoder: Decoder::new(UNADMITTED_BLOCK_BYTES_MAX),
            has_more: false,
            rest: Vec::new(),
            offset: 0,
        }
    }

    fn take_rest(&mut self, plain: &mut Vec<u8>) {
        let end = self.rest.len().min(self.offset + TURN_BYTES);
        plain.extend_from_slice(&self.rest[self.offset..end]);
        self.offset = end;
        if end == self.rest.len() {
            (self.rest, self.offset) = (Vec::new(), 0);
        }
    }
}

impl Layer for Compressed {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        if self.rest.is_empty() {
            // The login raises the limit on the blocks after it.
            let (start, bytes_max) = (into.plain.len(), if self.is_admitted { TURN_BYTES } else { 1 });
            match self.decoder.decode(received, bytes_max, &mut into.plain) {
                Ok(has_more) => self.has_more = has_more,
                Err(error) => {
                    into.fault = Some(format!("compression: {error}"));
                    return Next::Failure(CloseReason::ProtocolError);
                }
            }
            if into.plain.len() > start + 2 * TURN_BYTES {
                self.rest = into.plain.split_off(start + TURN_BYTES);
                into.plain.shrink_to(start + 2 * TURN_BYTES);
            }
        } else {
            self.take_rest(&mut into.plain);
        }
        if self.has_more || !self.rest.is_empty() { Next::Turn } else { Next::Peer }
    }

    fn is_open(&self) -> bool {
        true
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        if !std::mem::replace(&mut self.has_started, true) {
            into.extend_from_slice(STREAM_START);
        }
        ENCODER.with_borrow_mut(|(encoder, joined)| {
            if let [only] = parts {
                return encoder.encode(self.level, only, into);
            }
            joined.clear();
            parts.iter().for_each(|part| joined.extend_from_slice(part));
            encoder.encode(self.level, joined, into);
        });
    }

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        None
    }

    fn held_bytes(&self) -> usize {
        self.decoder.held_bytes() + self.rest.capacity()
    }

    fn pack_bytes_max(&self) -> usize {
        match self.level {
            CompressionLevel::Uncompressed => usize::MAX,
            CompressionLevel::Fast => 128 << 10,
            CompressionLevel::Better => 64 << 10,
            CompressionLevel::Best => 16 << 10,
        }
    }

    fn admit(&mut self) {
        (self.is_admitted, self.decoder.block_bytes_max) = (true, BLOCK_BYTES_MAX);
    }

    fn set_compression(&mut self, level: CompressionLevel) {
        self.level = level;
    }
}
