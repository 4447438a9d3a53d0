//! Compresses and encrypts the bodies of a chunk block by block, so that a read decodes only what it needs.

use super::background_io::Appender;
use super::root::Root;
use crate::base::budget::Budget;
use crate::base::disk::FileKind;
use crate::base::frame;
use crate::index::block_bytes::BlockBytes;
use crate::index::chunk::{BodiesPlace, BodiesSpan, Chunk, Encoding};

pub type Blocks = Vec<BlockBytes>;

fn blocks(chunk: &Chunk) -> impl Iterator<Item = &BlockBytes> {
    chunk.loaded().blocks.iter().flatten().map(|block| &block.bytes)
}

fn seed(root: &Root, segment: u64, offset: u64) -> u64 {
    frame::seed(root.salt(FileKind::Segment), segment, offset)
}

/// Compresses each block of a chunk. A block that does not shrink is stored unchanged, which [`decode`]
/// detects from its length.
pub fn compress(chunk: &Chunk, budget: &mut Budget) -> Blocks {
    budget.charge_bytes(8 * chunk.summary.bytes as usize);
    let mut encoder = minlz::Encoder::new();
    let compress = |plain: &BlockBytes| match encoder.encode(&plain.joined()) {
        // The copy drops the spare capacity.
        packed if packed.len() < plain.length() => packed.as_slice().to_vec().into(),
        _ => plain.clone(),
    };
    blocks(chunk).map(compress).collect()
}

/// Appends the bodies to a segment, and records in the chunk's page where its blocks end.
pub fn write(root: &Root, chunk: &mut Chunk, compressed: Option<Blocks>, file: &mut Appender) -> BodiesPlace {
    debug_assert!(chunk.has_all_bodies(), "unwritten bodies were evicted");
    let segment = file.file.number;
    let offset = file.length;
    // For each block: where it ends before and after encoding, relative to the chunk's first block.
    let mut ends = Vec::new();
    let mut plain_end = 0;
    let encryptor = root.file_encryptor(segment);
    let is_encoded = compressed.is_some() || encryptor.is_some();
    for (number, plain) in blocks(chunk).enumerate() {
        let stored = compressed.as_ref().map_or(plain, |blocks| &blocks[number]);
        match encryptor {
            Some(encryptor) => file.push_encrypted(stored, encryptor, seed(root, segment, file.length)),
            None => file.push(stored),
        }
        plain_end += plain.length() as u32;
        if is_encoded {
            ends.push([plain_end, (file.length - offset) as u32]);
        }
    }
    let encoding = ends.last().map_or(Encoding::Plain, |&[_, bytes]| Encoding::Blocks { bytes });
    chunk.resident.as_mut().expect("the page is in memory").page.block_ends = ends.into();
    BodiesPlace { segment, offset, encoding }
}

/// Decrypts and decompresses the bytes that were read for a span of bodies. A damaged block becomes zeros,
/// which fail the checksums of its messages.
pub fn decode(root: &Root, BodiesSpan { place, page, span }: BodiesSpan<'_>, read: Vec<u8>) -> Vec<u8> {
    if place.encoding == Encoding::Plain {
        return read;
    }
    let mut bodies = Vec::with_capacity(span.len());
    let mut rest = &read[..];
    for [plain, stored] in page.blocks_of(span.clone()) {
        let Some(bytes) = rest.split_off(..stored.len()) else { break };
        let wanted = span.start.saturating_sub(plain.start)..span.end.min(plain.end) - plain.start;
        let seed = seed(root, place.segment, place.offset + stored.start as u64);
        let block = root.decrypt(place.segment, seed, bytes).and_then(|block| {
            if block.len() == plain.len() {
                return Some(block);
            }
            minlz::decode_len(&block).ok().filter(|&(length, _)| length == plain.len())?;
            minlz::decode(&block).ok().map(Into::into)
        });
        match block {
            Some(block) => bodies.extend_from_slice(&block[wanted]),
            None => bodies.resize(bodies.len() + wanted.len(), 0),
        }
    }
    bodies
}
