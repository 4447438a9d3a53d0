//! Scans for a run: consecutive publishes to one subject.
//!
//! The bytes after `PUB subject ` are the size, the payload and two line ends. They equal the bytes after the
//! subscription id in the delivery, so a run is scanned once and then copied straight from the input.

use super::parse::ParseLimits;
use crate::swar::same;

/// The offsets of one message of a run in the input, for either dialect.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Span {
    /// The offset of the first digit of the size or, in a native frame, of the timestamp.
    pub start: u32,
    /// The offset of the payload.
    pub payload: u32,
    /// The offset just past the payload.
    pub end: u32,
}

impl Span {
    #[inline]
    pub fn payload(self, input: &[u8]) -> &[u8] {
        &input[self.payload as usize..self.end as usize]
    }
}

const END: &[u8; 2] = b"\r\n";
/// The number of bytes after a span's payload that belong to its NATS message: the CRLF.
pub const SPAN_END_BYTES: usize = END.len();
/// Maximum number of digits in the size of a message in a run.
const DIGITS_MAX: usize = 5;

/// Fills `spans` with the messages at the start of `input` that begin with `head`, which is `PUB subject `
/// including the final space. Returns their total length.
///
/// The scan stops at a message that is incomplete, exceeds `payload_bytes_max`, has a reply subject, is
/// formatted differently, or ends past `input_bytes_max`.
pub fn scan_run(
    input: &[u8],
    head: &[u8],
    limits: &ParseLimits,
    payload_bytes_max: usize,
    input_bytes_max: usize,
    spans: &mut Vec<Span>,
) -> usize {
    spans.clear();
    let input = &input[..input.len().min(input_bytes_max).min(u32::MAX as usize)];
    if head.len() + DIGITS_MAX + END.len() > limits.line_bytes_max {
        return 0;
    }
    let payload_bytes_max = payload_bytes_max.min(limits.payload_bytes_max);
    let Some(first) = next(input, 0, head, payload_bytes_max) else { return 0 };
    spans.push(first);
    let mut at = scan_alike(input, first, spans);
    while let Some(span) = next(input, at, head, payload_bytes_max) {
        at = span.end as usize + END.len();
        spans.push(span);
    }
    at
}

/// Collects the messages that follow `first` and have an identical control line. Returns the offset of their
/// end. Their offsets are known in advance, so the CPU can load several from memory at once.
#[inline(never)]
fn scan_alike(input: &[u8], first: Span, spans: &mut Vec<Span>) -> usize {
    let (line, bytes) = (&input[..first.payload as usize], first.end as usize + END.len());
    let mut at = bytes;
    while let Some(message) = input.get(at..at + bytes)
        && same(&message[..line.len()], line)
        && message.ends_with(END)
    {
        let by = at as u32;
        spans.push(Span { start: first.start + by, payload: first.payload + by, end: first.end + by });
        at += bytes;
    }
    at
}

#[inline(always)]
fn next(input: &[u8], at: usize, head: &[u8], payload_bytes_max: usize) -> Option<Span> {
    let start = at + head.len();
    if !same(input.get(at..start)?, head) {
        return None;
    }
    let mut place = start;
    let mut size = 0;
    loop {
        let digit = input.get(place)?.wrapping_sub(b'0');
        if digit > 9 {
            break;
        }
        size = size * 10 + usize::from(digit);
        place += 1;
        if place - start > DIGITS_MAX {
            return None;
        }
    }
    let payload = place + END.len();
    let end = payload + size;
    // The size is copied into deliveries, so it must have no leading zeros.
    let well_formed = place > start
        && (place == start + 1 || input[start] != b'0')
        && size <= payload_bytes_max
        && input.get(place..payload)? == END
        && input.get(end..end + END.len())? == END;
    well_formed.then_some(Span { start: start as u32, payload: payload as u32, end: end as u32 })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ParseLimits = ParseLimits { line_bytes_max: 100, payload_bytes_max: 100, headers: false };

    fn assert_as_one_by_one(input: &[u8], head: &[u8]) -> usize {
        let behind = |span: &Span| span.end as usize + END.len();
        let first = next(input, 0, head, 100);
        let each: Vec<Span> =
            std::iter::successors(first, |span| next(input, behind(span), head, 100)).collect();
        let mut spans = Vec::new();
        let bytes = scan_run(input, head, &LIMITS, 100, usize::MAX, &mut spans);
        assert_eq!((bytes, &spans), (each.last().map_or(0, behind), &each), "{}", input.escape_ascii());
        spans.len()
    }

    #[test]
    fn messages_of_one_size_end_a_run_where_others_would_at_every_cut_and_every_wrong_byte() {
        for subject_bytes in 1..32 {
            let head = format!("PUB {} ", "s".repeat(subject_bytes));
            let message = |size| format!("{head}{size}\r\n{}\r\n", "x".repeat(size));
            let input = [12, 12, 12, 13, 12, 0].map(message).concat().into_bytes();
            assert_eq!(assert_as_one_by_one(&input, head.as_bytes()), 6);
            for place in 0..input.len() {
                assert_as_one_by_one(&input[..place], head.as_bytes());
                let mut wrong = input.clone();
                wrong[place] ^= 1;
                assert_as_one_by_one(&wrong, head.as_bytes());
            }
        }
    }
}
