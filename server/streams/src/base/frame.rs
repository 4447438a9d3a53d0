//! Checksummed frames, and postcard encoding. A frame is a head with a length and a checksum, followed by the
//! content.

use serde::Serialize;
use twox_hash::XxHash3_64;

pub const HEAD_BYTES: usize = 16;

/// Returns the checksum seed for a position, so that a frame is invalid in another store, in another file or
/// at another offset.
pub fn seed(salt: u64, file: u64, offset: u64) -> u64 {
    XxHash3_64::oneshot([salt, file, offset].map(u64::to_le_bytes).as_flattened())
}

/// Returns the head for this content. The length is masked with the seed, so data written without knowing the
/// seed cannot even make a reader compute a checksum.
pub fn head(seed: u64, content: &[u8]) -> [u8; HEAD_BYTES] {
    let sum = XxHash3_64::oneshot_with_seed(seed, content);
    (u128::from(sum) << 64 | u128::from(content.len() as u64 ^ seed)).to_le_bytes()
}

/// Writes the head into the first [`HEAD_BYTES`] of `frame`, which are reserved for it.
pub fn seal(frame: &mut [u8], seed: u64) {
    let (reserved, content) = frame.split_at_mut(HEAD_BYTES);
    reserved.copy_from_slice(&head(seed, content));
}

/// Returns the length, including the head, that the frame at the start of `bytes` claims to have. The
/// checksum is not verified.
pub fn length(seed: u64, bytes: &[u8]) -> Option<usize> {
    ((u64::from_le_bytes(*bytes.first_chunk()?) ^ seed) as usize).checked_add(HEAD_BYTES)
}

/// Returns the content of the frame at the start of `bytes`, or `None` if the frame is truncated or corrupt.
pub fn read(seed: u64, bytes: &[u8]) -> Option<&[u8]> {
    let (stored_head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let content = rest.get(..(u64::from_le_bytes(*stored_head.first_chunk()?) ^ seed) as usize)?;
    (*stored_head == head(seed, content)).then_some(content)
}

/// Appends the value's postcard encoding.
pub fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(value, out).expect("a vector takes everything");
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    append(value, &mut out);
    out
}
