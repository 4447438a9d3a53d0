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

fn put_long(out: &mut Vec<u8>, mut number: u64) {
    const PAIRS: [[u8; 2]; 100] = {
        let (mut pairs, mut pair) = ([[0; 2]; 100], 0);
        while pair < 100 {
            pairs[pair as usize] = [b'0' + pair / 10, b'0' + pair % 10];
            pair += 1;
        }
        pairs
    };
    let (mut groups, length) = ([[[0; 2]; 2]; DIGITS_MAX / 4], number.ilog10() as usize + 1);
    for group in groups.iter_mut().rev().take(length.div_ceil(4)) {
        let low = (number % 10_000) as usize;
        (*group, number) = ([PAIRS[low / 100], PAIRS[low % 100]], number / 10_000);
    }
    out.extend_from_slice(&groups.as_flattened().as_flattened()[DIGITS_MAX - length..]);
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
        let mut text = Vec::new();
        put(&mut text, u64::MAX);
        assert_eq!(text, u64::MAX.to_string().as_bytes());
        assert_eq!(parse(b"007", 9), Some(7), "leading zeros are digits");
        for wrong in ["", "-1", "+1", "1 ", "1a", "\u{661}", "1234567890"] {
            assert_eq!(parse(wrong.as_bytes(), 9), None, "{wrong}");
        }
    }
}
