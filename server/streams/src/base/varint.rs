//! postcard's integers and byte strings, for the commands that are written and read without serde.

/// The length of the largest number.
pub const BYTES_MAX: usize = 10;

/// Current Unix times in nanoseconds have this range, and nine bytes.
const NINE_BYTES: std::ops::Range<u64> = 1 << 56..1 << 63;
/// The bit of each byte that announces a further byte.
const CONTINUES: u64 = u64::from_ne_bytes([0x80; 8]);

#[inline(always)]
pub fn put(mut number: u64, out: &mut Vec<u8>) {
    if NINE_BYTES.contains(&number) {
        let low = (0..8).fold(CONTINUES, |word, place| word | (number >> (7 * place) & 0x7f) << (8 * place));
        out.extend_from_slice(&low.to_le_bytes());
        number >>= 56;
    }
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

/// The number of bytes that [`put`] appends.
pub fn length(number: u64) -> usize {
    number.max(1).ilog2() as usize / 7 + 1
}

/// Replaces the length of the empty byte string that ends `out`.
pub fn replace_zero(length: u64, out: &mut Vec<u8>) {
    assert_eq!(out.pop(), Some(0), "the byte string is empty");
    put(length, out);
}

/// Removes a number from the front of `bytes`. Returns `None` if it is incomplete or too large.
#[inline(always)]
pub fn take(bytes: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for place in 0..BYTES_MAX {
        let byte = *bytes.get(place)?;
        number |= u64::from(byte & 0x7f) << (7 * place);
        if byte < 0x80 {
            *bytes = &bytes[place + 1..];
            return (place < BYTES_MAX - 1 || byte <= 1).then_some(number);
        }
    }
    None
}

/// Removes a length and that many bytes from the front of `bytes`.
#[inline(always)]
pub fn take_bytes<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take(bytes)?.try_into().ok()?;
    let (taken, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some(taken)
}
