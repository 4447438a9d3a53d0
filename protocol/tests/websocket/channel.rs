//! A server's end: what a client hears of it.

use super::frame;
use super::websocket_frames::{Heard, hear};
use ringbolt_protocol::websocket::upgrade::{Request, Rules, Upgrade};
use ringbolt_protocol::websocket::{Channel, Deflate, End, Fault, Masking, Opcode, close};

pub fn upgrade(lines: &str) -> Upgrade {
    let head = format!(
        "GET / HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{lines}\r\n"
    );
    Request::parse(head.as_bytes()).unwrap().judge(&Rules { native: true, ..Rules::default() }).unwrap()
}

fn payloads(bytes: &[u8]) -> Vec<Vec<u8>> {
    let payload = |heard| match heard {
        Heard::Message { payload, .. } => payload,
        other => panic!("{other:?}"),
    };
    hear([bytes], Masking::Refused).into_iter().map(payload).collect()
}

/// Feeds frames of a client; returns the bytes of its messages, and how it ended.
fn feed(channel: &mut Channel, mut bytes: Vec<u8>) -> (Vec<u8>, Option<End>) {
    let (mut rest, mut heard) = (&mut bytes[..], Vec::new());
    loop {
        match channel.next(&mut rest, &mut Deflate::default()) {
            Ok(Some(data)) => heard.extend_from_slice(data.bytes),
            Ok(None) => return (heard, None),
            Err(end) => return (heard, Some(end)),
        }
    }
}

/// The NATS client for Python reads a line a message until it has its first PONG.
#[test]
fn info_and_the_first_pong_are_messages_of_their_own() {
    let mut channel = Channel::new(&upgrade(""));
    let mut out = Vec::new();
    channel.pack(&[b"INFO {}\r\n"], &mut Deflate::default(), &mut out);
    channel.pack(
        &[b"+OK\r\nPO", b"NG\r\nMSG a 1 1\r\nx\r\n", b"PONG\r\nPONG\r\n"],
        &mut Deflate::default(),
        &mut out,
    );
    let messages = payloads(&out);
    let expected: [&[u8]; 4] =
        [b"INFO {}\r\n", b"+OK\r\n", b"PONG\r\n", b"MSG a 1 1\r\nx\r\nPONG\r\nPONG\r\n"];
    assert_eq!(messages, expected);
    out.clear();
    channel.pack(&[b"PONG\r\n", b"PONG\r\n"], &mut Deflate::default(), &mut out);
    assert_eq!(payloads(&out).len(), 1);
}

#[test]
fn messages_are_short_for_browsers_and_bounded_for_all() {
    let bytes: Vec<u8> = (0..600_000u32).map(|number| number as u8).collect();
    let segments: Vec<&[u8]> = bytes.chunks(65_536).collect();
    for (lines, most) in [("User-Agent: Mozilla/5.0\r\n", 4096), ("User-Agent: nats.go\r\n", 256 << 10)] {
        let native = format!("{lines}Sec-WebSocket-Protocol: ringbolt\r\n");
        for lines in [lines, &native] {
            let mut out = Vec::new();
            Channel::new(&upgrade(lines)).pack(&segments, &mut Deflate::default(), &mut out);
            let messages = payloads(&out);
            assert!(messages.iter().all(|message| message.len() <= most), "{lines}");
            assert!(messages.concat() == bytes, "{lines}");
        }
    }
}

/// tungstenite #393: on a connection with nothing else to say a pong was never sent.
#[test]
fn pings_are_answered_and_of_very_many_the_last() {
    let mut channel = Channel::new(&upgrade(""));
    assert!(!channel.has_answers());
    let pings: Vec<u8> =
        (0..1000).flat_map(|number| frame(Opcode::Ping, true, format!("{number}").as_bytes())).collect();
    assert_eq!(feed(&mut channel, pings), (Vec::new(), None));
    assert!(channel.has_answers());
    let mut out = Vec::new();
    channel.answer(&mut out);
    assert!(out.len() < 3000, "a flood is not answered with a flood");
    let last = hear([&out[..]], Masking::Refused).pop();
    assert_eq!(last, Some(Heard::Pong(b"999".to_vec())));
    assert!(!channel.has_answers());
    let few = [frame(Opcode::Ping, true, b"one"), frame(Opcode::Ping, true, b"two")];
    feed(&mut channel, few.concat());
    out.clear();
    channel.answer(&mut out);
    let pongs = [Heard::Pong(b"one".to_vec()), Heard::Pong(b"two".to_vec())];
    assert_eq!(hear([&out[..]], Masking::Refused), pongs);
}

/// A frame takes as much time as a hundred bytes, and others wait meanwhile.
#[test]
fn very_many_frames_that_say_nothing_end_the_connection() {
    for (first, next, last) in [
        (frame(Opcode::Ping, true, b""), frame(Opcode::Pong, true, b""), frame(Opcode::Ping, true, b"")),
        (
            frame(Opcode::Binary, false, b""),
            frame(Opcode::Continuation, false, b""),
            frame(Opcode::Continuation, false, b"few"),
        ),
    ] {
        let mut channel = Channel::new(&upgrade(""));
        let most = [first, next.repeat(1023)].concat();
        assert_eq!(feed(&mut channel, most), (Vec::new(), None));
        channel.answer(&mut Vec::new());
        assert_eq!(feed(&mut channel, next.repeat(1024)), (Vec::new(), None), "each read for itself");
        assert_eq!(feed(&mut channel, last), (Vec::new(), Some(End::Fault(Fault::Chatter))));
    }
    let mut channel = Channel::new(&upgrade(""));
    let (heard, end) = feed(&mut channel, frame(Opcode::Binary, true, b"PING\r\n").repeat(5000));
    assert_eq!((heard.len(), end), (5000 * 6, None), "short messages are none of these");
}

#[test]
fn a_close_is_answered_with_its_code_and_ends_all() {
    for (payload, code, answer) in [
        (&b"\x03\xe9going"[..], Some(1001), Heard::Close(b"\x03\xe9".to_vec())),
        (b"", None, Heard::Close(Vec::new())),
        (b"\x0f\xa0", Some(4000), Heard::Close(b"\x0f\xa0".to_vec())),
    ] {
        let mut channel = Channel::new(&upgrade(""));
        let bytes = [frame(Opcode::Binary, true, b"last words"), frame(Opcode::Close, true, payload)];
        let (heard, end) = feed(&mut channel, bytes.concat());
        assert_eq!((&heard[..], end), (&b"last words"[..], Some(End::Closed(code))));
        let mut out = Vec::new();
        channel.end(end.unwrap(), &mut out);
        channel.pack(&[b"nothing more"], &mut Deflate::default(), &mut out);
        channel.close(close::NORMAL, "", &mut out);
        assert_eq!(hear([&out[..]], Masking::Refused), [answer]);
    }
}

#[test]
fn who_makes_an_error_is_told_which() {
    let text = "\u{20ac}".as_bytes();
    for (bytes, fault) in [
        (vec![0x82, 0x00], Fault::Masking),
        (
            [frame(Opcode::Text, false, &text[..2]), frame(Opcode::Continuation, true, b"x")].concat(),
            Fault::Text,
        ),
        (frame(Opcode::Text, true, &text[..2]), Fault::Text),
    ] {
        let mut channel = Channel::new(&upgrade(""));
        let (_, end) = feed(&mut channel, bytes);
        assert_eq!(end, Some(End::Fault(fault)));
        let mut out = Vec::new();
        channel.end(End::Fault(fault), &mut out);
        let expected = [&fault.code().to_be_bytes()[..], fault.to_string().as_bytes()].concat();
        assert_eq!(hear([&out[..]], Masking::Refused), [Heard::Close(expected)]);
    }
    let mut channel = Channel::new(&upgrade(""));
    let whole = [frame(Opcode::Text, false, &text[..2]), frame(Opcode::Continuation, true, &text[2..])];
    assert_eq!(feed(&mut channel, whole.concat()), (text.to_vec(), None));
}
