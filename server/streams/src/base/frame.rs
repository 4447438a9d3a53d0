//! Bytes behind their length and checksum.

use serde::Serialize;
use twox_hash::XxHash3_64;

pub const HEAD_BYTES: usize = 16;

/// What a checksum begins with, so that nothing is valid in another store or at another place.
pub fn seed(salt: u64, file: u64, offset: u64) -> u64 {
    XxHash3_64::oneshot([salt, file, offset].map(u64::to_le_bytes).as_flattened())
}

/// The length is hidden by the seed: who does not know that cannot even have a checksum computed.
pub fn head(seed: u64, content: &[u8]) -> [u8; HEAD_BYTES] {
    let sum = XxHash3_64::oneshot_with_seed(seed, content);
    (u128::from(sum) << 64 | u128::from(content.len() as u64 ^ seed)).to_le_bytes()
}

/// Fills in the head of a frame, for which the first bytes are reserved.
pub fn seal(frame: &mut [u8], seed: u64) {
    let (own, content) = frame.split_at_mut(HEAD_BYTES);
    own.copy_from_slice(&head(seed, content));
}

/// The length that the frame at the start of `bytes` claims to have, with its head.
pub fn length(seed: u64, bytes: &[u8]) -> Option<usize> {
    ((u64::from_le_bytes(*bytes.first_chunk()?) ^ seed) as usize).checked_add(HEAD_BYTES)
}

/// The content of the frame that the bytes begin with, if that is whole.
pub fn read(seed: u64, bytes: &[u8]) -> Option<&[u8]> {
    let (own, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
    let content = rest.get(..(u64::from_le_bytes(*own.first_chunk()?) ^ seed) as usize)?;
    (*own == head(seed, content)).then_some(content)
}

/// In the wire format of postcard.
pub fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(value, out).expect("a vector takes everything");
}

pub fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    append(value, &mut out);
    out
}
