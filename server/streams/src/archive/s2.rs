//! The frames of an S2 stream. The library's reader blocks for input, which a shard cannot do.

use super::input::{Input, Parsed, Stop, require};

pub const MAGIC: &[u8] = b"\xff\x06\0\0S2sTwO";
const COMPRESSED: u8 = 0;
const STORED: u8 = 1;
/// Frames from this type on hold no data.
const SKIPPABLE: u8 = 0x80;
const BLOCK_BYTES_MAX: usize = 4 << 20;

/// The masked CRC-32C of the format. The library's own does not use the CPU's instruction.
fn checksum(block: &[u8]) -> u32 {
    crc32c::crc32c(block).rotate_right(15).wrapping_add(0xa282_ead8)
}

pub fn write_frame(block: &[u8], out: &mut Vec<u8>) {
    let packed = minlz::encode(block);
    let (kind, content) =
        if packed.len() < block.len() { (COMPRESSED, &packed[..]) } else { (STORED, block) };
    let head = [(4 + content.len() as u32) << 8 | u32::from(kind), checksum(block)];
    out.extend_from_slice(head.map(u32::to_le_bytes).as_flattened());
    out.extend_from_slice(content);
}

pub(super) fn read_frame(input: &mut Input<'_>, out: &mut Vec<u8>) -> Parsed<()> {
    let (kind, length) = (input.fixed(1)? as u8, input.fixed(3)?);
    let (frame, corrupt) = (input.bytes(length)?, "s2: corrupt input");
    let (sum, block) = match (kind, frame.split_first_chunk()) {
        (SKIPPABLE.., _) => return Ok(()),
        (STORED, Some(parts)) => parts,
        (COMPRESSED, Some((sum, packed))) => {
            require(minlz::decode_len(packed).is_ok_and(|(length, _)| length <= BLOCK_BYTES_MAX), corrupt)?;
            (sum, &minlz::decode(packed).map_err(|_| Stop::Invalid(corrupt.to_owned()))?[..])
        }
        _ => return require(false, corrupt),
    };
    require(u32::from_le_bytes(*sum) == checksum(block), "s2: corrupt input, checksum mismatch")?;
    out.extend_from_slice(block);
    Ok(())
}
