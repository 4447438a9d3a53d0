//! Chooses a compression method, and decompresses into a buffer of fixed size.

use crate::error::{Error, invalid};
use std::borrow::Cow;

const COMPRESSED_BYTES_MIN: usize = 512;
const ZSTD_BYTES_MIN: usize = 64 << 10;
const ZSTD_LEVEL: i32 = 1;
/// Above this many bits per byte, data is taken to be compressed or encrypted already.
const ENTROPY_MAX: f64 = 7.2;
/// LZ4 has no entropy coder, so it gains nothing on data such as base64.
const LZ4_ENTROPY_MAX: f64 = 5.5;
const SAMPLES: usize = 64;
const SAMPLE_BYTES: usize = 32;

/// A compression method, with its number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Compression {
    None = 0,
    Lz4 = 1,
    Zstd = 2,
}

impl Compression {
    /// The method that suits the size of `data` and the entropy of a sample of at most 2 KiB. The first
    /// matching row applies:
    ///
    /// | data | method |
    /// |---|---|
    /// | under 512 bytes, or over 7.2 bits of entropy per byte | none |
    /// | from 64 KiB, or over 5.5 bits per byte (such as base64) | Zstd, level 1 |
    /// | anything else | LZ4 |
    pub fn choose(data: &[u8]) -> Self {
        if data.len() < COMPRESSED_BYTES_MIN {
            return Self::None;
        }
        match entropy(data) {
            bits if bits > ENTROPY_MAX => Self::None,
            bits if bits > LZ4_ENTROPY_MAX || data.len() >= ZSTD_BYTES_MIN => Self::Zstd,
            _ => Self::Lz4,
        }
    }

    pub(crate) fn from_number(number: u8) -> Result<Self, Error> {
        let known = [Self::None, Self::Lz4, Self::Zstd].into_iter().find(|method| *method as u8 == number);
        known.ok_or_else(|| invalid(format!("unknown compression method {number}")))
    }

    /// Falls back to no compression unless the result is smaller.
    pub(crate) fn compress(self, data: &[u8]) -> (Self, Cow<'_, [u8]>) {
        let packed = match self {
            Self::None => None,
            Self::Lz4 => Some(lz4_flex::block::compress(data)),
            Self::Zstd => zstd::bulk::compress(data, ZSTD_LEVEL).ok(),
        };
        match packed {
            Some(packed) if packed.len() < data.len() => (self, packed.into()),
            _ => (Self::None, data.into()),
        }
    }

    /// Writes at most `size` bytes, whatever `body` asks for.
    pub(crate) fn decompress(self, body: &[u8], size: usize) -> Result<Cow<'_, [u8]>, Error> {
        let data: Cow<'_, [u8]> = match self {
            Self::None => body.into(),
            Self::Lz4 => {
                let mut data = vec![0; size];
                let written = lz4_flex::block::decompress_into(body, &mut data).map_err(invalid)?;
                data.truncate(written);
                data.into()
            }
            Self::Zstd => zstd::bulk::decompress(body, size).map_err(invalid)?.into(),
        };
        if data.len() != size {
            return Err(invalid(format!("the body has {} bytes, but declares {size}", data.len())));
        }
        Ok(data)
    }
}

/// Shannon entropy in bits per byte, of samples spread evenly over `data`.
fn entropy(data: &[u8]) -> f64 {
    let mut counts = [0_u32; 256];
    for section in data.chunks(data.len().div_ceil(SAMPLES)) {
        section.iter().take(SAMPLE_BYTES).for_each(|&byte| counts[usize::from(byte)] += 1);
    }
    let total = f64::from(counts.iter().sum::<u32>());
    let shares = counts.iter().filter(|&&count| count > 0).map(|&count| f64::from(count) / total);
    shares.map(|share| -share * share.log2()).sum()
}
