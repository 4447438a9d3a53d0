//! Writes and parses decimal numbers for text protocols, without the cost of `std::fmt`.

/// The number of digits in `u64::MAX`.
const DIGITS_MAX: usize = 20;

/// Appends the decimal digits of a number.
#[inline]
pub fn put(out: &mut Vec<u8>, number: u64) {
    // A copy of fixed length compiles to plain stores, while one of variable length calls `memcpy`.
    let digit = |number: u64| b'0' + (number % 10) as u8;
    match number {
        0..10 => return out.push(digit(number)),
        10..100 => return out.extend_from_slice(&[digit(number / 10), digit(number)]),
        100..1000 => {
            return out.extend_from_slice(&[digit(number / 100), digit(number / 10), digit(number)]);
        }
        1000..10_000 => return out.extend_from_slice(&[1000, 100, 10, 1].map(|unit| digit(number / unit))),
        _ => {}
    }
    put_long(out, number);
}

fn put_long(out: &mut Vec<u8>, number: u64) {
    const EIGHT_DIGITS: u64 = 100_000_000;
    const ZEROS: u64 = u64::from_le_bytes([b'0'; 8]);
    if number >= EIGHT_DIGITS {
        put(out, number / EIGHT_DIGITS);
        return out.extend_from_slice(&(digits_of(number % EIGHT_DIGITS) | ZEROS).to_le_bytes());
    }
    let digits = digits_of(number);
    let leading_zeros = digits.trailing_zeros() as usize / 8;
    let (text, length) = (((digits | ZEROS) >> (8 * leading_zeros)).to_le_bytes(), 8 - leading_zeros);
    // A copy of fixed length is one store, but it must not make the buffer grow.
    if out.capacity() - out.len() < text.len() {
        return out.extend_from_slice(&text[..length]);
    }
    let end = out.len() + length;
    out.extend_from_slice(&text);
    out.truncate(end);
}

/// The eight digits of a number, one per byte, with the first in the lowest byte. Each step divides all
/// lanes of the word at once: by 10 000, by 100 and by 10.
#[inline]
fn digits_of(number: u64) -> u64 {
    let fours = (number / 10_000) | ((number % 10_000) << 32);
    let hundreds = ((fours * 10_486) >> 20) & 0x7f_0000_007f;
    let twos = hundreds | ((fours - 100 * hundreds) << 16);
    let tens = ((twos * 103) >> 10) & 0x000f_000f_000f_000f;
    tens | ((twos - 10 * tens) << 8)
}

/// Parses text that consists of 1 to `digits_max` digits. `digits_max` must not exceed 19.
#[inline]
pub fn parse(text: &[u8], digits_max: usize) -> Option<u64> {
    debug_assert!(digits_max < DIGITS_MAX, "more could overflow");
    if text.is_empty() || text.len() > digits_max {
        return None;
    }
    let digit = |byte: u8| Some(byte.wrapping_sub(b'0')).filter(|&digit| digit < 10);
    text.iter().try_fold(0, |sum, &byte| Some(sum * 10 + u64::from(digit(byte)?)))
}

/// Parses the 1 to `digits_max` digits at the start of `text`. Returns the number and its length.
#[doc(hidden)]
#[inline]
pub fn parse_leading(text: &[u8], digits_max: usize) -> Option<(u64, usize)> {
    debug_assert!(digits_max < DIGITS_MAX, "more could overflow");
    let (mut number, mut digits) = (0, 0);
    for &byte in text.iter().take(digits_max) {
        let digit = byte.wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        number = number * 10 + u64::from(digit);
        digits += 1;
    }
    (digits > 0).then_some((number, digits))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_come_back_and_other_text_does_not() {
        for number in
            [0, 9, 10, 99, 100, 999, 1000, 4096, 9999, 10_000, 12_345, 999_999_999, u64::from(u32::MAX)]
        {
            let mut text = Vec::new();
            put(&mut text, number);
            assert_eq!(text, number.to_string().as_bytes());
            assert_eq!(parse(&text, 10), Some(number));
        }
        let around_powers = (0..20).flat_map(|power| [10u64.pow(power) - 1, 10u64.pow(power)]);
        for number in (0..10_000).map(|part| part * 10_001).chain(around_powers).chain([u64::MAX]) {
            for mut text in [Vec::new(), Vec::with_capacity(32)] {
                put(&mut text, number);
                assert_eq!(text, number.to_string().as_bytes());
            }
        }
        assert_eq!(parse(b"007", 9), Some(7), "leading zeros are digits");
        for wrong in ["", "-1", "+1", "1 ", "1a", "\u{661}", "1234567890"] {
            assert_eq!(parse(wrong.as_bytes(), 9), None, "{wrong}");
        }
    }
}
