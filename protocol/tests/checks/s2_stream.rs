//! Properties of the S2 stream of a compressed link that hold for any input.

use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_protocol::nats::link::s2::{DecodeError, Decoder, Encoder, STREAM_START};

/// Small enough for short inputs to reach.
pub const BLOCK_BYTES_MAX: usize = 4 << 10;

pub const LEVELS: [CompressionLevel; 4] = [
    CompressionLevel::Uncompressed,
    CompressionLevel::Fast,
    CompressionLevel::Better,
    CompressionLevel::Best,
];

/// Decodes the pieces in turn. No call may yield or hold more than its limit and one block.
pub fn decode<'a>(
    pieces: impl IntoIterator<Item = &'a [u8]>,
    block_bytes_max: usize,
) -> (Vec<u8>, Option<DecodeError>) {
    let (mut decoder, mut out, mut longest) = (Decoder::new(block_bytes_max), Vec::new(), 0);
    for piece in pieces {
        let mut input = piece;
        longest = longest.max(piece.len());
        loop {
            let before = out.len();
            let result = decoder.decode(std::mem::take(&mut input), 100, &mut out);
            assert!(out.len() - before <= 100 + block_bytes_max);
            assert!(decoder.held_bytes() <= 2 * (block_bytes_max + 64 + longest));
            match result {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return (out, Some(error)),
            }
        }
    }
    (out, None)
}

pub fn encode(level: CompressionLevel, plain: &[u8]) -> Vec<u8> {
    let mut stream = STREAM_START.to_vec();
    Encoder::default().encode(level, plain, &mut stream);
    stream
}

/// Reads `input` as a stream in pieces of several sizes, and also compresses it and reads that back.
pub fn check(input: &[u8]) {
    for stream in [input, &[STREAM_START, input].concat()] {
        let whole = decode([stream], BLOCK_BYTES_MAX);
        for size in [1, 7] {
            assert_eq!(decode(stream.chunks(size), BLOCK_BYTES_MAX), whole, "pieces of {size}");
        }
    }
    let level = LEVELS[input.len() % LEVELS.len()];
    assert_eq!(decode([&encode(level, input)[..]], 64 << 10), (input.to_vec(), None), "{level:?}");
}
