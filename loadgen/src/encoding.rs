//! Histograms as text: HdrHistogram's V2 encoding, deflated, in base64.

use crate::histogram::new_histogram;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::ZlibDecoder;
use hdrhistogram::Histogram;
use hdrhistogram::serialization::{Deserializer, Serializer, V2DeflateSerializer};
use std::io::{self, Read};

const COOKIE: [u8; 4] = [0x1c, 0x84, 0x93, 0x13];
const COMPRESSED_COOKIE: [u8; 4] = [0x1c, 0x84, 0x93, 0x14];
/// The cookie, the length of the counts, the index offset, the precision, the range and a ratio.
const HEADER_BYTES: usize = 40;
/// A histogram of the load generator inflates to 250 KiB at most.
const INFLATED_BYTES_MAX: u64 = 16 << 20;
/// The hdrhistogram crate's arithmetic overflows near the top of `u64`.
const NUMBER_MAX: u64 = 1 << 62;
const DAMAGED: &str = "the histogram is truncated or damaged";

pub fn encode(histogram: &Histogram<u64>) -> String {
    let mut bytes = Vec::new();
    V2DeflateSerializer::new()
        .serialize(histogram, &mut bytes)
        .expect("writing to memory does not fail, and counts fit their type");
    STANDARD.encode(bytes)
}

/// Decodes text from any source, with bounded memory.
pub fn decode(text: &str) -> io::Result<Histogram<u64>> {
    checked(text).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// All samples of several encoded histograms. Percentiles are never averaged.
pub(crate) fn sum<'t>(texts: impl IntoIterator<Item = &'t String>) -> io::Result<Histogram<u64>> {
    let mut sum = new_histogram();
    texts.into_iter().try_for_each(|text| sum.add(decode(text)?).map_err(io::Error::other))?;
    Ok(sum)
}

/// The crate's deserializer allocates whatever length the header claims, and skips the checksum. It
/// therefore gets only bytes that are already inflated and checked.
fn checked(text: &str) -> Result<Histogram<u64>, String> {
    let mut bytes = inflated(STANDARD.decode(text).map_err(|_| format!("{DAMAGED}: invalid base64"))?)?;
    let (header, counts) = bytes.split_at_mut_checked(HEADER_BYTES).ok_or(DAMAGED)?;
    // Nine such bytes encode i64::MIN, which the deserializer would negate.
    let overflows = memchr::memmem::find(counts, &[0xff; 9]).is_some();
    if header[..4] != COOKIE || header[4..8] != (counts.len() as u32).to_be_bytes() || overflows {
        return Err(DAMAGED.to_owned());
    }
    // The crate rejects an index offset, but the counts are encoded in their logical order whatever it is.
    header[8..12].fill(0);
    // hdr-histogram-js writes its ratio of 1 as an integer, which the crate rejects.
    if header[32..] == 1_u64.to_be_bytes() {
        header[32..].copy_from_slice(&1_f64.to_be_bytes());
    }
    let histogram: Histogram<u64> = Deserializer::new()
        .deserialize(&mut bytes.as_slice())
        .map_err(|error| format!("the histogram cannot be read: {error}"))?;
    if histogram.len() > NUMBER_MAX || histogram.max() > NUMBER_MAX {
        return Err("the histogram has a value or a count above 2^62".to_owned());
    }
    Ok(histogram)
}

fn inflated(bytes: Vec<u8>) -> Result<Vec<u8>, String> {
    let (cookie, rest) = bytes.split_first_chunk::<4>().ok_or(DAMAGED)?;
    if *cookie == COOKIE {
        return Ok(bytes);
    }
    if *cookie != COMPRESSED_COOKIE {
        return Err("the histogram is not an integer histogram in HdrHistogram's V2 encoding".to_owned());
    }
    let (length, deflated) = rest.split_first_chunk::<4>().ok_or(DAMAGED)?;
    if u32::from_be_bytes(*length) as usize != deflated.len() {
        return Err(DAMAGED.to_owned());
    }
    let mut plain = Vec::new();
    let read = ZlibDecoder::new(deflated).take(INFLATED_BYTES_MAX).read_to_end(&mut plain);
    if read.map_err(|error| format!("{DAMAGED}: {error}"))? as u64 == INFLATED_BYTES_MAX {
        return Err("the histogram inflates beyond the limit of 16 MiB".to_owned());
    }
    Ok(plain)
}
