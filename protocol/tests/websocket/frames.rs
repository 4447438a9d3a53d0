//! Frames that are cut anywhere say the same, and what is written can be read.

use super::websocket_frames::{Heard, check, hear, hear_slowly};
use super::{MASK, frame};
use proptest::collection::vec;
use proptest::prelude::*;
use ringbolt_protocol::websocket::encode::{self, Frame};
use ringbolt_protocol::websocket::{Fault, Mask, Masking, Opcode, close};

/// Every kind of frame, of every form of length, with controls inside a message.
fn stream() -> Vec<u8> {
    [
        frame(Opcode::Binary, true, b"PING\r\n"),
        frame(Opcode::Text, false, "gr\u{fc}n".as_bytes()),
        frame(Opcode::Ping, true, b"are you there"),
        frame(Opcode::Continuation, false, b""),
        frame(Opcode::Pong, true, b""),
        frame(Opcode::Continuation, true, &[b'x'; 126]),
        frame(Opcode::Binary, true, b""),
        frame(Opcode::Close, true, b"\x03\xe8bye"),
        frame(Opcode::Binary, true, b"never heard"),
    ]
    .concat()
}

#[test]
fn a_stream_cut_in_two_at_every_byte_says_the_same() {
    let stream = stream();
    let whole = hear([&stream[..]], Masking::Required);
    assert_eq!(whole.len(), 6, "{whole:?}");
    assert_eq!(whole, hear_slowly(&stream, Masking::Required));
    for cut in 0..=stream.len() {
        let (first, second) = stream.split_at(cut);
        assert_eq!(hear([first, second], Masking::Required), whole, "cut at {cut}");
    }
}

#[test]
fn a_stream_byte_by_byte_says_the_same() {
    let stream = stream();
    let whole = hear([&stream[..]], Masking::Required);
    assert_eq!(hear(stream.chunks(1), Masking::Required), whole);
}

/// Long payloads meet the mask at every place of a word.
#[test]
fn a_long_frame_cut_in_three_is_unmasked_to_its_end() {
    let payload: Vec<u8> = (0..70_000u32).map(|number| number as u8).collect();
    let stream = frame(Opcode::Binary, true, &payload);
    let whole = vec![Heard::Message { text: false, payload }];
    for first in 0..40 {
        for second in 0..10 {
            let (one, rest) = stream.split_at(first);
            let (two, three) = rest.split_at(second);
            assert_eq!(hear([one, two, three], Masking::Required), whole, "{first} {second}");
        }
    }
}

#[test]
fn heads_have_the_length_of_their_form() {
    for (payload_bytes, head) in [
        (0, &[0x82, 0][..]),
        (125, &[0x82, 125]),
        (126, &[0x82, 126, 0, 126]),
        (0xffff, &[0x82, 126, 0xff, 0xff]),
        (0x1_0000, &[0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]),
    ] {
        assert_eq!(&*Frame::message(payload_bytes).head(), head);
    }
}

#[test]
fn a_close_is_cut_to_what_a_frame_holds_and_stays_text() {
    for length in 0..200 {
        let reason = "\u{e9}".repeat(length);
        let mut out = Vec::new();
        encode::close(&mut out, close::POLICY, &reason);
        assert_eq!(usize::from(out[1]), out.len() - 2);
        let (code, read) = close::read(&out[2..]).unwrap().unwrap();
        assert_eq!(code, close::POLICY);
        let kept = read.strip_suffix("...").unwrap_or(read);
        assert!(reason.starts_with(kept) && (read == reason || kept.len() >= 118), "{read}");
    }
}

#[test]
fn each_wrong_frame_is_named() {
    let mut long_ping = frame(Opcode::Ping, true, &[0; 125]);
    long_ping[1] = 0x80 | 126;
    for (bytes, fault) in [
        (vec![0x82, 0x00], Fault::Masking),
        (vec![0xc2, 0x80], Fault::ReservedBits),
        (vec![0xa2, 0x80], Fault::ReservedBits),
        (vec![0x92, 0x80], Fault::ReservedBits),
        (vec![0x83, 0x80], Fault::Opcode(3)),
        (vec![0x8b, 0x80], Fault::Opcode(11)),
        (vec![0x09, 0x80], Fault::ControlFragment),
        (vec![0x80, 0x80], Fault::NoMessage),
        (long_ping, Fault::ControlLength),
        ([frame(Opcode::Text, false, b"a"), frame(Opcode::Text, true, b"b")].concat(), Fault::MessageInside),
        (super::claim(1 << 63), Fault::Length),
        (frame(Opcode::Close, true, b"\x03"), Fault::CloseLength),
        (frame(Opcode::Close, true, b"\x03\xed"), Fault::CloseCode(1005)),
        (frame(Opcode::Close, true, b"\x03\xe8\xff"), Fault::CloseReason),
    ] {
        assert_eq!(fault_of(&bytes), Some(fault));
        assert!(!fault.to_string().is_empty());
    }
}

pub fn fault_of(bytes: &[u8]) -> Option<Fault> {
    let mut decoder = ringbolt_protocol::websocket::Decoder::new(Masking::Required);
    let mut bytes = bytes.to_vec();
    let mut rest = &mut bytes[..];
    loop {
        match decoder.next(&mut rest) {
            Ok(Some(_)) => {}
            Ok(None) => return None,
            Err(fault) => return Some(fault),
        }
    }
}

fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    let opcode = prop::sample::select(vec![
        Opcode::Continuation,
        Opcode::Continuation,
        Opcode::Text,
        Opcode::Binary,
        Opcode::Ping,
        Opcode::Pong,
        Opcode::Close,
    ]);
    let payload = vec(any::<u8>(), 0..300);
    (opcode, any::<bool>(), any::<bool>(), payload, any::<[u8; 4]>()).prop_map(
        |(opcode, last, masked, mut payload, key)| {
            payload.truncate(if opcode.is_control() { 125 } else { 300 });
            let (mut mask, last) = (Mask(key), last || opcode.is_control());
            let mask_said = masked.then_some(mask);
            let head = Frame { opcode, last, mask: mask_said, payload_bytes: payload.len() };
            if masked {
                mask.apply(&mut payload);
            }
            [&*head.head(), &payload].concat()
        },
    )
}

proptest! {
    #[test]
    fn any_frames_in_any_pieces_are_heard_as_by_a_slow_decoder(
        piece_bytes in any::<u8>(),
        refused in 0..2u8,
        frames in vec(any_frame(), 0..12),
        damage in prop::option::of((any::<prop::sample::Index>(), any::<u8>())),
    ) {
        let mut input = vec![piece_bytes, refused];
        for frame in frames {
            // Most frames must be right, or nothing is heard but the first.
            if (frame[1] & 0x80 == 0) == (refused == 0) {
                continue;
            }
            input.extend(frame);
        }
        if let Some((place, byte)) = damage && input.len() > 2 {
            let place = place.index(input.len() - 2) + 2;
            input[place] = byte;
        }
        check(&input);
    }

    #[test]
    fn any_bytes_are_heard_as_by_a_slow_decoder(input in vec(any::<u8>(), 0..400)) {
        check(&input);
    }

    #[test]
    fn a_mask_applied_twice_is_none(mut bytes in vec(any::<u8>(), 0..100), cut in 0..100usize) {
        let before = bytes.clone();
        MASK.clone().apply(&mut bytes);
        let (first, second) = bytes.split_at_mut(cut.min(before.len()));
        let mut mask = MASK;
        mask.apply(first);
        mask.apply(second);
        prop_assert_eq!(bytes, before);
    }
}
