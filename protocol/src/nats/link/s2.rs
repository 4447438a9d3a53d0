//! The S2 stream format of compressed links: chunks that each hold one block and its checksum.

use super::CompressionLevel;
use std::fmt;

/// The largest block that the format allows.
pub const BLOCK_BYTES_MAX: usize = 4 << 20;

const COMPRESSED: u8 = 0x00;
const UNCOMPRESSED: u8 = 0x01;
const FIRST_SKIPPABLE: u8 = 0x80;
const IDENTIFIER: u8 = 0xff;
/// S2 also reads the streams of Snappy.
const IDENTIFIERS: [&[u8]; 2] = [b"S2sTwO", b"sNaPpY"];
const HEADER_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 4;
/// A compressed block may be this much longer than its content.
const EXPANSION_BYTES_MAX: usize = 16;
/// The blocks that the encoder writes. The receiver needs no larger buffer.
const ENCODED_BLOCK_BYTES: usize = 64 << 10;
/// Clearing the tables of a level would take longer than compressing a smaller block.
const COMPRESSED_BYTES_MIN: usize = 64;
const BEST_BYTES_MIN: usize = 8 << 10;

/// The first bytes of a stream.
pub const STREAM_START: &[u8] = b"\xff\x06\x00\x00S2sTwO";

fn checksum(block: &[u8]) -> [u8; CHECKSUM_BYTES] {
    crc32c::crc32c(block).rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

/// Writes chunks. It keeps only hash tables, so many streams can share it.
#[derive(Default)]
pub struct Encoder(minlz::Encoder);

impl Encoder {
    /// Appends the chunks that hold `plain`.
    pub fn encode(&mut self, level: CompressionLevel, plain: &[u8], out: &mut Vec<u8>) {
        for block in plain.chunks(ENCODED_BLOCK_BYTES) {
            let compressed = match level {
                _ if block.len() < COMPRESSED_BYTES_MIN => None,
                CompressionLevel::Uncompressed => None,
                CompressionLevel::Fast => Some(self.0.encode(block)),
                CompressionLevel::Best if block.len() >= BEST_BYTES_MIN => Some(self.0.encode_best(block)),
                CompressionLevel::Better | CompressionLevel::Best => Some(self.0.encode_better(block)),
            };
            let (kind, body) = match &compressed {
                Some(shorter) if shorter.len() < block.len() => (COMPRESSED, &shorter[..]),
                _ => (UNCOMPRESSED, block),
            };
            let length = (CHECKSUM_BYTES + body.len()) as u32;
            out.extend_from_slice(&(length << 8 | u32::from(kind)).to_le_bytes());
            out.extend_from_slice(&checksum(block));
            out.extend_from_slice(body);
        }
    }
}

impl fmt::Debug for Encoder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Encoder")
    }
}

/// Why a stream cannot be read any further.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// The stream does not start with an identifier.
    NotCompressed,
    BlockTooLarge,
    Corrupt,
}

impl fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            DecodeError::NotCompressed => "the input is not an S2 stream",
            DecodeError::BlockTooLarge => "an S2 block is too large",
            DecodeError::Corrupt => "an S2 block is corrupt",
        })
    }
}

impl std::error::Error for DecodeError {}

/// Reads a stream that may be split anywhere.
#[derive(Debug)]
pub struct Decoder {
    /// A larger block is refused before it is buffered or decompressed.
    pub block_bytes_max: usize,
    has_identifier: bool,
    /// Input that is not decoded yet, from `offset` on.
    pending: Vec<u8>,
    offset: usize,
}

impl Decoder {
    pub fn new(block_bytes_max: usize) -> Decoder {
        Decoder { block_bytes_max, has_identifier: false, pending: Vec::new(), offset: 0 }
    }

    /// The memory of the input that the decoder has kept.
    pub fn held_bytes(&self) -> usize {
        self.pending.capacity()
    }

    /// Appends decoded blocks to `out`, and begins no further one after `bytes_max`. Returns whether it has
    /// stopped for that reason. The caller then continues with an empty `input`.
    pub fn decode(&mut self, input: &[u8], bytes_max: usize, out: &mut Vec<u8>) -> Result<bool, DecodeError> {
        let mut pending = std::mem::take(&mut self.pending);
        if !pending.is_empty() && !input.is_empty() {
            pending.drain(..std::mem::take(&mut self.offset));
            pending.extend_from_slice(input);
        }
        let mut rest = if pending.is_empty() { input } else { &pending[self.offset..] };
        let enough = out.len().saturating_add(bytes_max.max(1));
        while out.len() < enough
            && let Some(after) = self.decode_chunk(rest, out)?
        {
            rest = after;
        }
        let has_more = out.len() >= enough && !rest.is_empty();
        (self.offset, self.pending) = match pending.len() {
            _ if rest.is_empty() => (0, Vec::new()),
            0 => (0, rest.to_vec()),
            length => (length - rest.len(), pending),
        };
        Ok(has_more)
    }

    /// Returns the input after the first chunk, or `None` if that is incomplete.
    fn decode_chunk<'i>(
        &mut self,
        input: &'i [u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<&'i [u8]>, DecodeError> {
        if !self.has_identifier && input.first().is_some_and(|&kind| kind != IDENTIFIER) {
            return Err(DecodeError::NotCompressed);
        }
        let Some((&header, rest)) = input.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let length = (u32::from_le_bytes(header) >> 8) as usize;
        if length > self.block_bytes_max + CHECKSUM_BYTES + EXPANSION_BYTES_MAX {
            return Err(DecodeError::BlockTooLarge);
        }
        let Some((body, rest)) = rest.split_at_checked(length) else { return Ok(None) };
        match header[0] {
            IDENTIFIER if IDENTIFIERS.contains(&body) => self.has_identifier = true,
            kind @ (COMPRESSED | UNCOMPRESSED) => {
                let start = out.len();
                self.decode_block(kind, body, out).inspect_err(|_| out.truncate(start))?;
            }
            FIRST_SKIPPABLE..IDENTIFIER => {}
            _ => return Err(DecodeError::Corrupt),
        }
        Ok(Some(rest))
    }

    fn decode_block(&self, kind: u8, body: &[u8], out: &mut Vec<u8>) -> Result<(), DecodeError> {
        let (expected, block) = body.split_first_chunk::<CHECKSUM_BYTES>().ok_or(DecodeError::Corrupt)?;
        let length = match kind {
            COMPRESSED => minlz::decode_len(block).or(Err(DecodeError::Corrupt))?.0,
            _ => block.len(),
        };
        if length > self.block_bytes_max {
            return Err(DecodeError::BlockTooLarge);
        }
        let start = out.len();
        if kind == COMPRESSED {
            out.resize(start + length, 0);
            minlz::decode_into(&mut out[start..], block).or(Err(DecodeError::Corrupt))?;
        } else {
            out.extend_from_slice(block);
        }
        if checksum(&out[start..]) == *expected { Ok(()) } else { Err(DecodeError::Corrupt) }
    }
}
