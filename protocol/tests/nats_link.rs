//! The server-to-server protocol: every form of frame, split at every byte.

use crate::checks::nats_link::{LIMITS, OLD, PINNED, POOLED, check, encoded};
use ringbolt_protocol::nats::ParseError;
use ringbolt_protocol::nats::link::{
    self, Connect, Framing, Head, Info, Interest, Op, Parsed, encode, parse,
};

fn frames() -> Vec<(Framing, &'static str, Op<'static>)> {
    let bare = Head { subject: b"s", ..Head::default() };
    let head = Head { account: b"A", ..bare };
    let message = |head| Op::Message(head, b"hi");
    let interest = |[origin, account, queue]: [&'static str; 3], weight| {
        let [origin, account, queue] = [origin, account, queue].map(str::as_bytes);
        Op::Interest(Interest { origin, account, pattern: b"s", queue, weight })
    };
    vec![
        (POOLED, "RMSG A s 2\r\nhi\r\n", message(head)),
        (POOLED, "RMSG A s r 2\r\nhi\r\n", message(Head { reply: b"r", ..head })),
        (POOLED, "RMSG A s | 2\r\nhi\r\n", message(Head { reply: b"|", ..head })),
        (POOLED, "RMSG A s + r q 7 2\r\nhi\r\n", message(Head { reply: b"r", queues: b"q 7", ..head })),
        (POOLED, "HMSG A s | q 1 2\r\nhi\r\n", message(Head { queues: b"q", header_bytes: 1, ..head })),
        (POOLED, "LMSG O A s 0 2\r\nhi\r\n", message(Head { origin: b"O", ..head })),
        (PINNED, "LMSG O s 1 2\r\nhi\r\n", message(Head { origin: b"O", header_bytes: 1, ..bare })),
        (PINNED, "RMSG s 2\r\nhi\r\n", message(bare)),
        (Framing::Leaf, "LMSG s r 2\r\nhi\r\n", message(Head { reply: b"r", ..bare })),
        (Framing::Leaf, "HMSG s 2 2\r\nhi\r\n", message(Head { header_bytes: 2, ..bare })),
        (POOLED, "RS+ A s\r\n", interest(["", "A", ""], 1)),
        (POOLED, "RS+ A s q 5\r\n", interest(["", "A", "q"], 5)),
        (POOLED, "RS- A s q\r\n", interest(["", "A", "q"], 0)),
        (POOLED, "LS- O A s\r\n", interest(["O", "A", ""], 0)),
        (OLD, "LS+ O A s q 2\r\n", interest(["O", "A", "q"], 2)),
        (PINNED, "RS- s\r\n", interest(["", "", ""], 0)),
        (Framing::Leaf, "LS+ s q 3\r\n", interest(["", "", "q"], 3)),
    ]
}

#[test]
fn frames_are_parsed_and_encoded() {
    for (framing, text, op) in frames() {
        assert_eq!(encoded(op, framing), text.as_bytes());
        let loose = text[..3].to_lowercase()
            + &text[3..].replace(' ', " \t").replace("q \t7", "q 7").replacen("\r\n", " \n", 1);
        for text in [text, &loose] {
            assert_eq!(parse(text.as_bytes(), framing, &LIMITS), Ok(Parsed::Op { op, consumed: text.len() }));
        }
    }
}

#[test]
fn intact_and_damaged_frames_parse_alike_at_every_split() {
    let others =
        ["PING\r\n", "PONG\r\n", "INFO {}\r\n", "CONNECT {}\r\n", "-ERR 'x'\r\n", "A+ A\r\n", "+OK\r\n"];
    for text in frames().into_iter().map(|frame| frame.1).chain(others) {
        for place in 0..text.len() {
            for byte in [text.as_bytes()[place], b' ', b'\n', b'\r', b'9', b'+', 0, 0xff] {
                let mut input = text.repeat(2).into_bytes();
                input[place] = byte;
                check(&input);
            }
        }
    }
}

#[test]
fn invalid_frames_are_errors() {
    for (text, error) in [
        ("G", ParseError::UnknownOperation),
        ("PUB", ParseError::UnknownOperation),
        ("RMSG A s 1\r\nhi\r\n", ParseError::UnknownOperation),
        ("RMSG A 1\r\n", ParseError::Arguments),
        ("RMSG A s r q 1\r\n", ParseError::Arguments),
        ("HMSG A s 3 2\r\n", ParseError::Arguments),
        ("RS+ A s q\r\n", ParseError::Arguments),
        ("RS+ A s q -1\r\n", ParseError::Arguments),
        ("RMSG A s 65\r\n", ParseError::PayloadTooLarge),
        (&format!("INFO {:100}", ""), ParseError::LineTooLong),
    ] {
        assert_eq!(parse(text.as_bytes(), POOLED, &LIMITS), Err(error), "{text}");
    }
}

#[test]
fn handshakes_tolerate_unknown_and_null_fields_and_hide_secrets() {
    let json = r#"{"server_id":"N","xkey":1,"connect_urls":null,"import":{"deny":["a"]}}"#;
    let mut line = Vec::new();
    encode::info(&mut line, &serde_json::from_str::<Info>(json).expect("valid"));
    assert_eq!(line, b"INFO {\"server_id\":\"N\",\"import\":{\"deny\":[\"a\"]}}\r\n");
    assert!(!format!("{:?}", Connect { pass: "secret".into(), ..Connect::default() }).contains("secret"));
}

#[test]
fn the_stored_subject_follows_the_ack_subject() {
    let split = link::split_delivery_reply(b"$JS.ACK.s@1.c.1.2.3.4.5@a@b.c");
    assert_eq!(split, Some((&b"$JS.ACK.s@1.c.1.2.3.4.5"[..], &b"a@b.c"[..])));
    assert_eq!(link::split_delivery_reply(b"$JS.ACK.s@1.c.1.2.3.4.5"), None);
}

#[test]
fn accounts_are_pooled_by_fnv_1a() {
    assert_eq!(u32::from(link::pool_index("a", 1000)), 0xe40c_292c_u32 % 1000);
}

#[test]
fn the_commands_of_a_gateway_are_info_lines_that_may_be_split_anywhere() {
    let (mut bytes, limits) = (Vec::new(), link::Limits { line_bytes_max: 200, ..LIMITS });
    encode::interest_only_mode(&mut bytes, "east", "$G");
    check(&bytes);
    for (line, command) in bytes.split_inclusive(|&byte| byte == b'\n').zip([2, 3]) {
        assert!((0..line.len()).all(|end| parse(&line[..end], OLD, &limits) == Ok(Parsed::IncompleteLine)));
        let Ok(Parsed::Op { op: Op::Info(json), .. }) = parse(line, OLD, &limits) else { panic!("not INFO") };
        let extension: link::InfoExtension = serde_json::from_slice(json).unwrap();
        assert_eq!((extension.gateway_cmd, &*extension.gateway_cmd_payload), (command, "JEc="));
        assert_eq!(serde_json::from_slice::<Info>(json).unwrap().gateway, "east");
    }
}
