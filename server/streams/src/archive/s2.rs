//! Reads and writes the frames of S2 compression. The `minlz` library's own reader blocks for input, which a
//! shard cannot do.

use super::input::{Input, Parsed, Stop, require};

pub const MAGIC: &[u8] = b"\xff\x06\0\0S2sTwO";
const COMPRESSED: u8 = 0;
const STORED: u8 = 1;
/// Frames from this type on hold no data.
const SKIPPABLE: u8 = 0x80;
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// The masked CRC-32C of the format. The library's implementation does not use the CPU's instruction.
fn checksum(block: &[u8]) -> u32 {
    crc32c::crc32c(block).rotate_right(15).wrapping_add(0xa282_ead8)
}

/// Appends a block as one frame, compressed if that makes it smaller.
pub fn write_frame(block: &[u8], out: &mut Vec<u8>) {
    let compressed = minlz::encode(block);
    let (kind, content) =
        if compressed.len() < block.len() { (COMPRESSED, &compressed[..]) } else { (STORED, block) };
    let head = [(4 + content.len() as u32) << 8 | u32::from(kind), checksum(block)];
    out.extend_from_slice(head.map(u32::to_le_bytes).as_flattened());
    out.extend_from_slice(content);
}

/// Reads one frame, and appends its decompressed data to `out`.
pub(super) fn read_frame(input: &mut Input<'_>, out: &mut Vec<u8>) -> Parsed<()> {
    const CORRUPT: &str = "s2: corrupt input";
    let kind = input.fixed(1)? as u8;
    let length = input.fixed(3)?;
    let frame = input.bytes(length)?;
    let (sum, block) = match (kind, frame.split_first_chunk()) {
        (SKIPPABLE.., _) => return Ok(()),
        (STORED, Some(parts)) => parts,
        (COMPRESSED, Some((sum, compressed))) => {
            let fits = minlz::decode_len(compressed).is_ok_and(|(length, _)| length <= BLOCK_BYTES_MAX);
            require(fits, CORRUPT)?;
            (sum, &minlz::decode(compressed).map_err(|_| Stop::invalid(CORRUPT))?[..])
        }
        _ => return Err(Stop::invalid(CORRUPT)),
    };
    require(u32::from_le_bytes(*sum) == checksum(block), "s2: corrupt input, checksum mismatch")?;
    out.extend_from_slice(block);
    Ok(())
}
