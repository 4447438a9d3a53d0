//! Scans and compares byte strings eight bytes at a time in an ordinary register (SWAR).

pub(crate) const WORD_BYTES: usize = 8;

/// Eight bytes of text in little-endian order. The methods return a mask with the top bit of each matching
/// byte set.
#[derive(Clone, Copy)]
pub(crate) struct Word(pub(crate) u64);

impl Word {
    const ONES: u64 = u64::MAX / 0xff;
    const TOPS: u64 = Word::ONES << 7;

    /// Marks spaces, control characters, `*`, `>` and bytes that are not ASCII.
    #[inline]
    pub(crate) fn odd_places(self) -> u64 {
        let from_blank = (self.0 | Word::TOPS).wrapping_sub(Word::ONES * (0x20 + 1));
        let wildcards = self.places_of(b'*') | self.places_of(b'>');
        (self.0 | !from_blank) & Word::TOPS | self.places_of(0x7f) | wildcards
    }

    /// Marks the bytes that equal `byte`. The result is exact only if all bytes are ASCII.
    #[inline]
    pub(crate) fn places_of(self, byte: u8) -> u64 {
        let others = self.0 ^ (Word::ONES * u64::from(byte));
        !((others | Word::TOPS) - Word::ONES) & Word::TOPS
    }

    /// Marks spaces and the control characters below them. The result is exact for any bytes.
    #[inline]
    fn blank_places(self) -> u64 {
        let from_blank = (self.0 | Word::TOPS).wrapping_sub(Word::ONES * (0x20 + 1));
        !(self.0 | from_blank) & Word::TOPS
    }
}

/// The position of the first space or control character below it.
#[inline]
pub(crate) fn first_blank(text: &[u8]) -> Option<usize> {
    let (words, rest) = text.as_chunks::<WORD_BYTES>();
    for (place, word) in words.iter().enumerate() {
        let blanks = Word(u64::from_le_bytes(*word)).blank_places();
        if blanks != 0 {
            return Some(place * WORD_BYTES + blanks.trailing_zeros() as usize / 8);
        }
    }
    let place = rest.iter().position(|&byte| byte <= b' ')?;
    Some(words.len() * WORD_BYTES + place)
}

/// The positions of an ASCII byte in `text`. It calls `memchr` only if the next word has no match, because
/// one call per match is slow when matches are dense.
#[inline]
pub(crate) fn places(text: &[u8], byte: u8) -> impl Iterator<Item = usize> {
    debug_assert!(byte.is_ascii(), "others are not told apart");
    // The matches in the word at offset `first`, and the offset at which the scan continues.
    let (mut found, mut first, mut next) = (0u64, 0, 0);
    std::iter::from_fn(
        #[inline(always)]
        move || {
            if found == 0 {
                let rest = &text[next..];
                if let Some(word) = rest.first_chunk::<WORD_BYTES>().map(|word| u64::from_le_bytes(*word)) {
                    found = Word(word).places_of(byte) & !word;
                    (first, next) = (next, next + WORD_BYTES);
                }
                if found == 0 {
                    next += memchr::memchr(byte, &text[next..])? + 1;
                    return Some(next - 1);
                }
            }
            let place = first + found.trailing_zeros() as usize / 8;
            found &= found - 1;
            Some(place)
        },
    )
}

/// Whether a short text contains a byte. Longer ones are better searched with `memchr`.
#[doc(hidden)]
#[inline]
pub fn contains(text: &[u8], byte: u8) -> bool {
    let has = |word: &[u8; WORD_BYTES]| {
        let others = u64::from_le_bytes(*word) ^ (Word::ONES * u64::from(byte));
        others.wrapping_sub(Word::ONES) & !others & Word::TOPS != 0
    };
    match text.last_chunk() {
        Some(last) => has(last) || text.as_chunks().0.iter().any(has),
        None => text.contains(&byte),
    }
}

/// Whether two byte strings are equal. Most inputs are short, and for those this avoids a call to `memcmp`.
#[inline(always)]
pub fn same(left: &[u8], right: &[u8]) -> bool {
    #[inline(always)]
    fn ends<const N: usize>(text: &[u8]) -> ([u8; N], [u8; N]) {
        let first = text.first_chunk::<N>().copied().unwrap_or([0; N]);
        (first, text.last_chunk::<N>().copied().unwrap_or([0; N]))
    }
    if left.len() != right.len() {
        return false;
    }
    match left.len() {
        0..4 => left.iter().zip(right).all(|(left, right)| left == right),
        // Compare a prefix and a suffix that together cover all bytes.
        4..8 => ends::<4>(left) == ends::<4>(right),
        8..=16 => ends::<8>(left) == ends::<8>(right),
        17..=32 => ends::<16>(left) == ends::<16>(right),
        _ => left == right,
    }
}

#[cfg(test)]
mod tests {
    use super::{contains, first_blank, places, same};

    #[test]
    fn every_place_of_a_byte_is_found_and_no_other() {
        for other in [0, b'\t', 0x0b, b'a', 0x80 | b'\n', 0xff] {
            for bits in 1u32..1 << 12 {
                let expected: Vec<usize> =
                    (0..bits.ilog2() as usize).filter(|n| bits >> n & 1 == 1).collect();
                let mut text = vec![other; bits.ilog2() as usize];
                expected.iter().for_each(|&place| text[place] = b'\n');
                assert_eq!(places(&text, b'\n').collect::<Vec<_>>(), expected, "{text:?}");
                assert_eq!(contains(&text, b'\n'), !expected.is_empty(), "{text:?}");
            }
        }
    }

    #[test]
    fn texts_are_the_same_if_every_byte_is() {
        for length in 0..40 {
            let text: Vec<u8> = (0..length).collect();
            assert!(same(&text, &text.clone()));
            assert!(!same(&text, &[&text[..], b"x"].concat()));
            for place in 0..text.len() {
                let mut other = text.clone();
                other[place] ^= 1;
                assert!(!same(&text, &other), "{length} {place}");
            }
        }
    }

    #[test]
    fn the_first_blank_is_found_wherever_it_lies() {
        for before in 0..40 {
            for blank in [0, b'\t', b'\r', b'\n', 0x1f, b' '] {
                for other in [b'a', b'!', 0x7f, 0x80, 0xa0, 0xff] {
                    let mut text = vec![other; before];
                    text.push(blank);
                    text.extend([other, b' ', other]);
                    assert_eq!(first_blank(&text), Some(before), "{text:?}");
                    assert_eq!(first_blank(&text[..before]), None, "{text:?}");
                }
            }
        }
    }
}
