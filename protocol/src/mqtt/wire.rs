//! The data types of which packets consist.

use super::{VARINT_MAX, Violation};

const NOT_UTF8: Violation = Violation::malformed("a string is not valid UTF-8");
const TRUNCATED: Violation = Violation::malformed("the packet ends within a field");

/// Reads a variable byte integer, and returns it with its length. `None` if it is incomplete.
#[inline]
pub fn varint(bytes: &[u8]) -> Result<Option<(usize, usize)>, Violation> {
    let mut value = 0;
    for (index, &byte) in bytes.iter().enumerate() {
        value |= usize::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            Violation::malformed("a number is longer than it needs to be").when(byte == 0 && index > 0)?;
            return Ok(Some((value, index + 1)));
        }
        Violation::malformed("a number has more than four bytes").when(index == 3)?;
    }
    Ok(None)
}

#[inline]
pub fn put_varint(mut value: usize, out: &mut Vec<u8>) {
    debug_assert!(value <= VARINT_MAX, "the number exceeds four bytes");
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

#[inline]
pub fn varint_bytes(value: usize) -> usize {
    1 + (value | 1).ilog2() as usize / 7
}

/// Appends a string or binary data, which must be shorter than 64 KiB.
#[inline]
pub fn put_field(bytes: &[u8], out: &mut Vec<u8>) {
    let length = u16::try_from(bytes.len()).expect("the field is shorter than 64 KiB");
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(bytes);
}

/// Checks the rules for strings (1.5.4-1, 1.5.4-2).
pub fn text(bytes: &[u8]) -> Result<&str, Violation> {
    Violation::malformed("a string contains a null character").when(bytes.contains(&0))?;
    str::from_utf8(bytes).map_err(|_| NOT_UTF8)
}

/// Checks a string that reaches other clients, which may close their connections at a control character or a
/// noncharacter (section 1.5.4).
pub(super) fn forwardable_text(bytes: &[u8]) -> Result<&str, Violation> {
    let text = str::from_utf8(bytes).map_err(|_| NOT_UTF8)?;
    let is_disallowed = |letter: char| {
        letter.is_control() || ('\u{fdd0}'..='\u{fdef}').contains(&letter) || letter as u32 & 0xfffe == 0xfffe
    };
    let is_plain = bytes.iter().all(|byte| (b' '..0x7f).contains(byte));
    Violation::malformed("a topic or a property contains a control character or a noncharacter")
        .when(!is_plain && text.contains(is_disallowed))?;
    Ok(text)
}

/// The unread part of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    #[inline]
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], Violation> {
        self.0.split_off(..count).ok_or(TRUNCATED)
    }

    pub fn byte(&mut self) -> Result<u8, Violation> {
        Ok(self.take(1)?[0])
    }

    #[inline]
    pub fn short(&mut self) -> Result<u16, Violation> {
        self.take(2).map(|bytes| u16::from_be_bytes([bytes[0], bytes[1]]))
    }

    pub fn long(&mut self) -> Result<u32, Violation> {
        Ok(u32::from(self.short()?) << 16 | u32::from(self.short()?))
    }

    #[inline]
    pub fn varint(&mut self) -> Result<usize, Violation> {
        let (value, length) = varint(self.0)?.ok_or(TRUNCATED)?;
        self.0 = &self.0[length..];
        Ok(value)
    }

    #[inline]
    pub fn binary(&mut self) -> Result<&'a [u8], Violation> {
        let length = self.short()?;
        self.take(length.into())
    }

    pub fn text(&mut self) -> Result<&'a str, Violation> {
        text(self.binary()?)
    }

    #[inline]
    pub fn packet_id(&mut self) -> Result<u16, Violation> {
        let id = self.short()?;
        Violation::protocol("a packet id is 0").when(id == 0).map(|()| id)
    }

    pub fn finish(self) -> Result<(), Violation> {
        Violation::malformed("the packet is longer than its fields").when(!self.0.is_empty())
    }
}
