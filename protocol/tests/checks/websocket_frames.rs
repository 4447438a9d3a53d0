//! What holds for the decoder of WebSocket frames whatever bytes it gets, in whatever pieces: it hears what a
//! second decoder hears that is slow and has all of them at once. The fuzz target and the tests share it.

use ringbolt_protocol::websocket::text::Utf8;
use ringbolt_protocol::websocket::{Decoder, Masking, Opcode, Step};

/// Something that a peer said.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Heard {
    Message {
        text: bool,
        payload: Vec<u8>,
    },
    Ping(Vec<u8>),
    Pong(Vec<u8>),
    Close(Vec<u8>),
    /// It made an error, and is closed with this code.
    Fault(u16),
    /// What has come of a message that did not end.
    Unfinished(Vec<u8>),
}

/// The first byte says how long the pieces are, the second who masks.
pub fn check(input: &[u8]) -> usize {
    let [piece_bytes, masked, stream @ ..] = input else { return 0 };
    let masking = if masked & 1 == 0 { Masking::Required } else { Masking::Refused };
    let expected = hear_slowly(stream, masking);
    let pieces = stream.chunks(usize::from(*piece_bytes).max(1));
    assert_eq!(hear(pieces, masking), expected);
    assert_eq!(hear([stream], masking), expected);
    check_text(stream, usize::from(*piece_bytes).max(1));
    expected.len()
}

/// What the decoder hears of a stream in pieces.
pub fn hear<'p>(pieces: impl IntoIterator<Item = &'p [u8]>, masking: Masking) -> Vec<Heard> {
    let mut decoder = Decoder::new(masking);
    let (mut heard, mut open) = (Vec::new(), Vec::new());
    for piece in pieces {
        let mut piece = piece.to_vec();
        let mut rest = &mut piece[..];
        loop {
            let before = rest.len();
            match decoder.next(&mut rest) {
                Ok(Some(Step::Data(data))) => {
                    assert!(before > rest.len() || data.last, "a step without a reason");
                    open.extend_from_slice(data.bytes);
                    if data.last {
                        let text = data.opcode == Opcode::Text;
                        heard.push(Heard::Message { text, payload: std::mem::take(&mut open) });
                    }
                }
                Ok(Some(Step::Ping(payload))) => heard.push(Heard::Ping(payload.to_vec())),
                Ok(Some(Step::Pong(payload))) => heard.push(Heard::Pong(payload.to_vec())),
                Ok(Some(Step::Close(payload))) => heard.push(Heard::Close(payload.to_vec())),
                Ok(None) => {
                    assert!(rest.is_empty(), "input is left");
                    break;
                }
                Err(fault) => {
                    heard.push(Heard::Fault(fault.code()));
                    return heard;
                }
            }
        }
    }
    if !open.is_empty() {
        heard.push(Heard::Unfinished(open));
    }
    heard
}

/// The rules of RFC 6455 as they stand there, over the whole stream.
pub fn hear_slowly(stream: &[u8], masking: Masking) -> Vec<Heard> {
    let mut heard = Vec::new();
    let mut open: Option<(bool, Vec<u8>)> = None;
    let mut at = 0;
    while let Some(start) = stream.get(at..at + 2) {
        let bit = |byte: usize, number: u8| start[byte] >> number & 1 == 1;
        let opcode = start[0] & 15;
        let is_control = opcode >= 8;
        let is_masked = masking == Masking::Required;
        if bit(1, 7) != is_masked || starts_wrong(start, open.is_some()) {
            heard.push(Heard::Fault(1002));
            return heard;
        }
        at += 2;
        let length_bytes = [2, 8].get(usize::from(start[1] & 127).wrapping_sub(126)).copied().unwrap_or(0);
        let mask_bytes = if bit(1, 7) { 4 } else { 0 };
        if stream.len() < at + length_bytes + mask_bytes {
            break;
        }
        let mut length = u64::from(start[1] & 127);
        if length_bytes > 0 {
            length = stream[at..at + length_bytes].iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte));
        }
        if length >= 1 << 63 {
            heard.push(Heard::Fault(1002));
            return heard;
        }
        at += length_bytes;
        let mask = &stream[at..at + mask_bytes];
        at += mask_bytes;
        let there = (stream.len() - at).min(usize::try_from(length).unwrap_or(usize::MAX));
        let mut payload = stream[at..at + there].to_vec();
        for (place, byte) in payload.iter_mut().enumerate() {
            *byte ^= mask.get(place % 4).copied().unwrap_or(0);
        }
        at += there;
        let whole = there as u64 == length;
        if is_control {
            if !whole {
                break;
            }
            match opcode {
                9 => heard.push(Heard::Ping(payload)),
                10 => heard.push(Heard::Pong(payload)),
                _ => {
                    heard.push(closed(payload));
                    break;
                }
            }
            continue;
        }
        let message = open.get_or_insert_with(|| (opcode == 1, Vec::new()));
        message.1.extend(payload);
        if whole && bit(0, 7) {
            let (text, payload) = open.take().expect("it is open");
            heard.push(Heard::Message { text, payload });
        }
    }
    if let Some((.., payload)) = open
        && !payload.is_empty()
        && !matches!(heard.last(), Some(Heard::Fault(_)))
    {
        heard.push(Heard::Unfinished(payload));
    }
    heard
}

/// By its first two bytes, whoever masks.
fn starts_wrong(start: &[u8], is_open: bool) -> bool {
    let (flags, opcode) = (start[0] >> 4, start[0] & 15);
    match opcode {
        _ if flags & 7 != 0 => true,
        0 => !is_open,
        1 | 2 => is_open,
        8..=10 => flags & 8 == 0 || start[1] & 127 > 125,
        _ => true,
    }
}

fn closed(payload: Vec<u8>) -> Heard {
    if payload.is_empty() {
        return Heard::Close(payload);
    }
    if payload.len() == 1 {
        return Heard::Fault(1002);
    }
    let code = u16::from_be_bytes([payload[0], payload[1]]);
    let reserved = [1004, 1005, 1006, 1015].contains(&code);
    if code < 1000 || reserved || (1016..3000).contains(&code) || code >= 5000 {
        return Heard::Fault(1002);
    }
    match String::from_utf8(payload[2..].to_vec()) {
        Ok(_) => Heard::Close(payload),
        Err(_) => Heard::Fault(1007),
    }
}

/// Text is refused with the first piece that makes it wrong, and not before.
fn check_text(text: &[u8], piece_bytes: usize) {
    let mut utf8 = Utf8::default();
    let mut seen = 0;
    for piece in text.chunks(piece_bytes) {
        seen += piece.len();
        let last = seen == text.len();
        let wrong = match std::str::from_utf8(&text[..seen]) {
            Ok(_) => false,
            Err(error) => last || error.error_len().is_some(),
        };
        assert_eq!(utf8.check(piece, last).is_err(), wrong, "after {seen} of {}", text.len());
        if wrong {
            return;
        }
    }
}
