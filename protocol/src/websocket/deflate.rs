//! permessage-deflate (RFC 7692) without context takeover. Messages are compressed independently, so a thread
//! needs only one compressor, and a connection needs an inflater only while it receives a message.

use super::{Data, Fault, Opcode};
use flate2::{Compress, Compression, Decompress, FlushCompress, FlushDecompress, Status};

/// The server's response to an offer. nats.go requires both parameters.
pub const AGREED: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
/// The last bytes of every compressed message, which the sender omits (RFC 7692, 7.2.1).
const TAIL: [u8; 4] = [0, 0, 0xff, 0xff];
/// Shorter messages do not benefit from compression.
const COMPRESSED_BYTES_MIN: usize = 65;
/// Limits on the output and input of one step. Input is limited because empty blocks also take time.
const STEP_OUTPUT_BYTES: usize = 16 << 10;
const STEP_INPUT_BYTES: usize = 1 << 10;
/// The memory of an inflater's window and tables.
const INFLATER_BYTES: usize = 48 << 10;
const IDLE_INFLATERS_MAX: usize = 16;

/// Whether [`AGREED`] is a valid response to an element of `Sec-WebSocket-Extensions`. An offer that limits
/// the server's window is declined, because connections share the compressor.
pub fn is_acceptable(offer: &str) -> bool {
    let mut parts = offer.split(';').map(str::trim);
    let is_known = |parameter: &str| match parameter.split_once('=') {
        Some((name, bits)) => {
            name.trim() == "client_max_window_bits"
                && matches!(bits.trim().trim_matches('"').parse(), Ok(8u8..=15))
        }
        None => ["server_no_context_takeover", "client_no_context_takeover", "client_max_window_bits"]
            .contains(&parameter),
    };
    parts.next().is_some_and(|name| name.eq_ignore_ascii_case("permessage-deflate")) && parts.all(is_known)
}

/// The compressor, idle inflaters and output buffer that the connections of one thread share. It allocates
/// nothing until it is used.
#[derive(Default, Debug)]
pub struct Deflate {
    compressor: Option<Compress>,
    idle: Vec<Decompress>,
    output: Vec<u8>,
}

/// A received compressed message, from its first frame until its last byte has been inflated.
#[derive(Debug)]
pub(super) struct Inflation {
    inflater: Decompress,
    pub opcode: Opcode,
    /// The latest input. Its first `taken` bytes have been inflated.
    input: Vec<u8>,
    taken: usize,
    /// `input` holds the end of the message.
    is_whole: bool,
    /// Another step can make progress without more input.
    pub goes_on: bool,
}

/// The result of one step of an [`Inflation`].
pub(super) struct Inflated {
    pub input_bytes: usize,
    /// The length of the output, which [`Deflate::inflated`] returns.
    pub output_bytes: usize,
    pub last: bool,
}

impl Deflate {
    /// Compresses a message into a frame payload. Returns `None` if that would not make it shorter.
    pub fn compress(&mut self, message: &[u8]) -> Option<&[u8]> {
        if message.len() < COMPRESSED_BYTES_MIN {
            return None;
        }
        let mut compressor =
            self.compressor.take().unwrap_or_else(|| Compress::new(Compression::fast(), false));
        // Each input byte needs at most nine bits.
        let output = room(&mut self.output, message.len() + message.len() / 4);
        compressor.compress(message, output, FlushCompress::Sync).ok()?;
        // The flush is complete if output space is left. Only then is the compressor reused: zlib-rs 0.6 does
        // not reset one with pending output, and panics a few messages later.
        let written = Some(compressor.total_out() as usize).filter(|&written| written < output.len())?;
        compressor.reset();
        self.compressor = Some(compressor);
        output[..written].strip_suffix(&TAIL).filter(|payload| payload.len() < message.len())
    }

    pub(super) fn begin(&mut self, opcode: Opcode) -> Inflation {
        let inflater = self.idle.pop().unwrap_or_else(|| Decompress::new(false));
        Inflation { inflater, opcode, input: Vec::new(), taken: 0, is_whole: false, goes_on: false }
    }

    /// Returns the inflater to the pool. It is reset, so another connection cannot refer to this message's
    /// data.
    pub(super) fn end(&mut self, Inflation { mut inflater, .. }: Inflation) {
        if self.idle.len() < IDLE_INFLATERS_MAX {
            inflater.reset(false);
            self.idle.push(inflater);
        }
    }

    pub(super) fn step(&mut self, message: &mut Inflation) -> Result<Inflated, Fault> {
        debug_assert!(message.goes_on, "there is something to inflate");
        let Inflation { inflater, input, taken, .. } = message;
        let next = &input[*taken..input.len().min(*taken + STEP_INPUT_BYTES)];
        let before = (inflater.total_in(), inflater.total_out());
        let output = room(&mut self.output, STEP_OUTPUT_BYTES);
        let status = inflater.decompress(next, output, FlushDecompress::None).map_err(|_| Fault::Deflate)?;
        let input_bytes = (inflater.total_in() - before.0) as usize;
        let output_bytes = (inflater.total_out() - before.1) as usize;
        if status == Status::StreamEnd {
            // Blocks may follow a final one (RFC 7692, 7.2.3.4).
            inflater.reset(false);
        } else if input_bytes + output_bytes == 0 && !next.is_empty() {
            return Err(Fault::Deflate);
        }
        *taken += input_bytes;
        message.goes_on = *taken < input.len() || output_bytes == STEP_OUTPUT_BYTES;
        Ok(Inflated { input_bytes, output_bytes, last: message.is_whole && !message.goes_on })
    }

    /// The output of the last step.
    pub(super) fn inflated(&mut self, step: &Inflated) -> &mut [u8] {
        &mut self.output[..step.output_bytes]
    }
}

impl Inflation {
    /// Adds the next compressed bytes of the message.
    pub fn push(&mut self, data: &Data<'_>) {
        debug_assert!(!self.goes_on && !self.is_whole, "what came before was inflated");
        self.input.clear();
        self.input.reserve_exact(data.bytes.len() + TAIL.len());
        self.input.extend_from_slice(data.bytes);
        self.input.extend_from_slice(if data.last { &TAIL } else { &[] });
        (self.taken, self.is_whole, self.goes_on) = (0, data.last, true);
    }

    pub fn held_bytes(&self) -> usize {
        INFLATER_BYTES + self.input.capacity()
    }
}

fn room(buffer: &mut Vec<u8>, bytes: usize) -> &mut [u8] {
    buffer.resize(buffer.len().max(bytes), 0);
    &mut buffer[..bytes]
}
