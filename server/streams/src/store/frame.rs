//! Bytes behind their length and checksum, and where they are.

use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

pub const HEAD_BYTES: usize = 16;

/// Where a chunk is. Its index is a frame in the index file, and again behind its bodies in the segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Place {
    pub segment: u64,
    pub offset: u64,
    pub bytes: usize,
    pub index_offset: u64,
    pub index_bytes: usize,
}

/// What a checksum begins with, so that nothing is valid in another store or at another place.
pub fn seed(salt: u64, file: u64, offset: u64) -> u64 {
    XxHash3_64::oneshot([salt, file, offset].map(u64::to_le_bytes).as_flattened())
}

/// The length is hidden by the seed: who does not know that cannot even have a checksum computed.
pub fn head(seed: u64, content: &[u8]) -> [u8; HEAD_BYTES] {
    let sum = XxHash3_64::oneshot_with_seed(seed, content);
    (u128::from(sum) << 64 | u128::from(content.len() as u64 ^ seed)).to_le_bytes()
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
