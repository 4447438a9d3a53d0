//! What went wrong in other implementations of WebSocket, a test each. Where it was reported is named.

use super::frames::fault_of;
use super::websocket_frames::{Heard, hear};
use super::{MASK, claim, frame};
use ringbolt_protocol::websocket::encode::{self, Frame};
use ringbolt_protocol::websocket::upgrade::{HeadEnd, REQUEST_BYTES_MAX, Refusal, Request};
use ringbolt_protocol::websocket::{Decoder, Fault, Masking, Opcode, Step};

fn message(payload: &[u8]) -> Heard {
    Heard::Message { text: false, payload: payload.to_vec() }
}

/// Mosquitto #3721.
#[test]
fn a_head_in_two_reads_is_not_taken_for_payload() {
    let long = [b'a'; 300];
    let bytes = frame(Opcode::Binary, true, &long);
    for cut in 1..8 {
        let heard = hear([&bytes[..cut], &bytes[cut..]], Masking::Required);
        assert_eq!(heard, [message(&long)], "cut at {cut}");
    }
}

/// uWebSockets #1406, #1407.
#[test]
fn every_segment_of_a_frame_is_unmasked() {
    let payload = [b'u'; 5000];
    let bytes = frame(Opcode::Binary, true, &payload);
    assert_eq!(hear(bytes.chunks(1460), Masking::Required), [message(&payload)]);
}

/// Boost.Beast #1061.
#[test]
fn the_mask_turns_the_right_way_after_291_bytes() {
    let payload: Vec<u8> = (0..600u32).map(|number| (number * 7) as u8).collect();
    let bytes = frame(Opcode::Binary, true, &payload);
    let head_bytes = bytes.len() - payload.len();
    let (first, second) = bytes.split_at(head_bytes + 291);
    assert_eq!(hear([first, second], Masking::Required), [message(&payload)]);
}

/// embedded-websocket #31.
#[test]
fn a_ping_between_fragments_is_no_part_of_their_message() {
    let bytes = [
        frame(Opcode::Binary, false, b"one "),
        frame(Opcode::Ping, true, b"ping"),
        frame(Opcode::Continuation, true, b"two"),
    ]
    .concat();
    let heard = hear([&bytes[..]], Masking::Required);
    assert_eq!(heard, [Heard::Ping(b"ping".to_vec()), message(b"one two")]);
}

/// ws CVE-2026-48779, #2332; websocket RUSTSEC-2022-0035.
#[test]
fn a_million_fragments_of_one_byte_leave_nothing_behind() {
    let mut decoder = Decoder::new(Masking::Required);
    let first = frame(Opcode::Binary, false, b"a");
    let next = frame(Opcode::Continuation, false, b"a");
    let mut heard = 0;
    for number in 0..1_000_000 {
        let mut bytes = [0; 7];
        bytes.copy_from_slice(if number == 0 { &first } else { &next });
        let mut rest = &mut bytes[..];
        while let Some(Step::Data(data)) = decoder.next(&mut rest).unwrap() {
            heard += data.bytes.len();
        }
    }
    assert_eq!(heard, 1_000_000);
}

/// nats-server CVE-2026-27889: a length that is negative where it is signed.
#[test]
fn wild_lengths_neither_overflow_nor_allocate() {
    for length in [1 << 63, u64::MAX] {
        assert_eq!(fault_of(&claim(length)), Some(Fault::Length), "{length}");
    }
    for length in [(1 << 63) - 1, (1 << 32) + 1, 1 << 32, (1 << 32) - 1, 1 << 31] {
        let mut bytes = [claim(length), b"payload".to_vec()].concat();
        let start = bytes.len() - 7;
        MASK.clone().apply(&mut bytes[start..]);
        let heard = hear([&bytes[..]], Masking::Required);
        assert_eq!(heard, [Heard::Unfinished(b"payload".to_vec())], "{length}");
    }
}

/// nats-server CVE-2026-33219: a frame was kept until it was whole.
#[test]
fn a_frame_of_a_gigabyte_is_handed_on_as_it_trickles_in() {
    let mut decoder = Decoder::new(Masking::Required);
    let mut head = claim(1 << 30);
    assert!(decoder.next(&mut &mut head[..]).unwrap().is_none());
    for _ in 0..1000 {
        let mut bytes = [0; 10];
        let step = decoder.next(&mut &mut bytes[..]).unwrap();
        assert!(matches!(step, Some(Step::Data(data)) if data.bytes.len() == 10 && !data.last));
    }
}

/// nats-server, March 2026: the length of closes, and empty frames.
#[test]
fn closes_of_one_byte_are_refused_and_empty_frames_are_not() {
    assert_eq!(fault_of(&frame(Opcode::Close, true, b"x")), Some(Fault::CloseLength));
    assert_eq!(fault_of(&frame(Opcode::Close, true, b"")), None);
    let empty = [frame(Opcode::Binary, false, b""), frame(Opcode::Continuation, true, b"")].concat();
    assert_eq!(hear([&empty[..]], Masking::Required), [message(b"")]);
}

/// NetCoreServer #213.
#[test]
fn a_server_masks_nothing() {
    let mut bytes = Frame::message(3).head().to_vec();
    bytes.extend(b"one");
    encode::control(&mut bytes, Opcode::Pong, b"pong");
    encode::close(&mut bytes, 1000, "bye");
    let closed = Heard::Close(b"\x03\xe8bye".to_vec());
    let heard = hear([&bytes[..]], Masking::Refused);
    assert_eq!(heard, [message(b"one"), Heard::Pong(b"pong".to_vec()), closed]);
    assert_eq!(hear([&bytes[..]], Masking::Required), [Heard::Fault(1002)]);
}

/// tungstenite CVE-2023-43669: a growing head was read anew from its start each time.
#[test]
fn a_head_that_comes_byte_by_byte_is_searched_once() {
    let head = [b"GET / HTTP/1.1\r\n".to_vec(), b"a: b\r\n".repeat(1300)].concat();
    // Ten thousand of them take seconds if each byte is looked at again for every other.
    for _ in 0..100 {
        let mut end = HeadEnd::default();
        for length in 0..=head.len() {
            assert_eq!(end.find(&head[..length]), Ok(None));
        }
    }
    let long = vec![b'a'; REQUEST_BYTES_MAX + 1];
    assert_eq!(HeadEnd::default().find(&long), Err(Refusal::HeadTooLong));
}

/// Mosquitto CVE-2021-41039: time grew with the number of headers.
#[test]
fn a_head_has_few_headers() {
    let head = |count| [b"GET / HTTP/1.1\r\n".to_vec(), b"a:b\r\n".repeat(count), b"\r\n".to_vec()].concat();
    assert!(Request::parse(&head(64)).is_ok());
    assert!(matches!(Request::parse(&head(65)), Err(Refusal::Malformed)));
}
