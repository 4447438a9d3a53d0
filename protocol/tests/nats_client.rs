//! The client-side NATS codec, against fixed examples and against the server-side codec.

use crate::checks::nats_client::{LIMITS, check};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use ringbolt_protocol::command::SubjectRef;
use ringbolt_protocol::nats::client::{Limits, Message, ParseError, ServerOp, encode, parse};
use ringbolt_protocol::nats::connect::Credentials;
use ringbolt_protocol::nats::encode::{MessageLine, message_line};
use ringbolt_protocol::nats::{self, Command, Connect, ParseLimits};

const HI: Message<'_> = Message { subject: b"a.b", sid: b"1", reply: None, headers: b"", payload: b"hi" };
const HEADERS: &[u8] = b"NATS/1.0\r\n\r\n";

const EXAMPLES: &[(&[u8], ServerOp<'_>)] = &[
    (b"INFO {\"proto\":1} \r\n", ServerOp::Info(b"{\"proto\":1}")),
    (b"PING\r\n", ServerOp::Ping),
    (b"pong \n", ServerOp::Pong),
    (b"+OK\r\n", ServerOp::Ok),
    (b"-ERR 'Unknown 'x''\r\n", ServerOp::Error(b"Unknown 'x'")),
    (b"-ERR unquoted\r\n", ServerOp::Error(b"unquoted")),
    (b"MSG a.b 1 2\r\nhi\r\n", ServerOp::Message(HI)),
    (b"msg\ta.b \t 1  002 \nhi\r\n", ServerOp::Message(HI)),
    (b"MSG a.b 1 7 2\r\nhi\r\n", ServerOp::Message(Message { reply: Some(b"7"), ..HI })),
    (b"MSG a.b 1 0\r\n\r\n", ServerOp::Message(Message { payload: b"", ..HI })),
    (b"MSG a.b 1 6\r\nPING\r\n\r\n", ServerOp::Message(Message { payload: b"PING\r\n", ..HI })),
    (b"MSG a\0\x0c\xff 1 2\r\nhi\r\n", ServerOp::Message(Message { subject: b"a\0\x0c\xff", ..HI })),
    (b"HMSG a.b 1  12 14\r\nNATS/1.0\r\n\r\nhi\r\n", ServerOp::Message(Message { headers: HEADERS, ..HI })),
    (
        b"hmsg a.b 1 r 12 14\r\nNATS/1.0\r\n\r\nhi\r\n",
        ServerOp::Message(Message { reply: Some(b"r"), headers: HEADERS, ..HI }),
    ),
];

#[test]
fn server_operations_parse_when_split_at_every_byte() {
    let (bytes, ops): (Vec<_>, Vec<_>) = EXAMPLES.iter().copied().unzip();
    assert_eq!(check(&bytes.concat()), ops);
}

#[test]
fn invalid_input_is_rejected() {
    for (input, error) in [
        ("HT", ParseError::UnknownOperation),
        ("\r\n", ParseError::UnknownOperation),
        ("PINGS", ParseError::UnknownOperation),
        ("PING x\r\n", ParseError::Arguments),
        ("INFO\r\n", ParseError::Arguments),
        ("MSG\r\n", ParseError::Arguments),
        ("MSG a 1\r\n", ParseError::Arguments),
        ("MSG a 1 r x 1\r\n", ParseError::Arguments),
        ("MSG a 1 -1\r\n", ParseError::Arguments),
        ("MSG a 1 18446744073709551615\r\n", ParseError::Arguments),
        ("HMSG a 1 2\r\n", ParseError::Arguments),
        ("HMSG a 1 3 2\r\n", ParseError::Arguments),
        ("HMSG a 1 r x 1 2\r\n", ParseError::Arguments),
        ("MSG a 1 1\r\nhi\r\n", ParseError::UnterminatedPayload),
    ] {
        assert_eq!(parse(input.as_bytes(), &LIMITS), Err(error), "{input:?}");
        assert_eq!(check(input.as_bytes()), []);
    }
}

#[test]
fn limits_are_exact_and_apply_before_the_payload_arrives() {
    let error = |input, line_bytes_max, payload_bytes_max| {
        parse(input, &Limits { line_bytes_max, payload_bytes_max }).err()
    };
    assert_eq!(error(b"MSG a 1 2\r\n", 11, 2), None);
    assert_eq!(error(b"MSG a 1 2\r\n", 10, 2), Some(ParseError::LineTooLong));
    assert_eq!(error(b"MSG a 1 2\r\n", 11, 1), Some(ParseError::PayloadTooLarge));
    assert_eq!(error(b"INFO {}\r\n", 9, 0), None);
    assert_eq!(error(b"INFO {}\r\n", 8, 0), Some(ParseError::LineTooLong));
}

#[test]
fn status_comes_from_the_first_header_line() {
    let status = |headers: &str| Message { headers: headers.as_bytes(), ..HI }.status();
    assert_eq!(status("NATS/1.0 503\r\n\r\n"), Some(503));
    assert_eq!(status("NATS/1.0 100 Idle Heartbeat\r\n\r\n"), Some(100));
    assert_eq!(["", "NATS/1.0\r\n503: x\r\n\r\n", "NATS/1.0 5030\r\n\r\n"].map(status), [None; 3]);
}

#[test]
fn arguments_that_would_change_the_line_are_rejected_and_nothing_is_written() {
    for bad in ["", "a b", "a\tb", "a 0\r\n\r\nPUB b"].map(str::as_bytes) {
        let out = &mut Vec::new();
        let results = [
            encode::publish(out, bad, None, b"", b""),
            encode::publish(out, b"a", Some(bad), b"", b""),
            encode::subscribe(out, bad, None, b"1"),
            encode::subscribe(out, b"a", Some(bad), b"1"),
            encode::subscribe(out, b"a", None, bad),
            encode::unsubscribe(out, bad, None),
        ];
        assert!(results.iter().all(Result::is_err) && out.is_empty(), "{results:?}");
    }
}

/// Parses `bytes` as a server does. They must be exactly one operation.
fn command(bytes: &[u8]) -> Command<'_> {
    match nats::parse(bytes, &ParseLimits { line_bytes_max: 4096, payload_bytes_max: 4096, headers: true }) {
        Ok(nats::Parsed::Command { command, consumed }) if consumed == bytes.len() => command,
        other => panic!("{other:?}"),
    }
}

fn word() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![vec(b'!'..=0xff, 1..24), vec(b'0'..=b'9', 1..4)]
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![Just(Vec::new()), vec(any::<u8>(), 1..=32)]
}

proptest! {
    #[test]
    fn messages_from_the_server_encoder_round_trip(
        subject in word(), sid in word(), reply in option::of(word()), headers in bytes(), payload in bytes(),
    ) {
        let (subject, sid, reply) = (&subject[..], &sid[..], reply.as_deref());
        let (header_bytes, payload_bytes) = (headers.len(), headers.len() + payload.len());
        let mut out = Vec::new();
        message_line(&mut out, &MessageLine { subject, sid, reply, header_bytes, payload_bytes });
        out.extend([&headers, &payload, encode::CRLF].concat());
        let expected = Message { subject, sid, reply, headers: &headers, payload: &payload };
        prop_assert_eq!(check(&out), [ServerOp::Message(expected)]);
    }

    #[test]
    fn corrupted_streams_parse_consistently(
        examples in vec(proptest::sample::select(EXAMPLES), 1..6),
        edits in vec((any::<proptest::sample::Index>(), "[ \t\r\n\x000-9aH]{1,3}|a{90}"), 1..3),
    ) {
        let mut input: Vec<u8> = examples.iter().flat_map(|(bytes, _)| *bytes).copied().collect();
        for (index, text) in edits {
            let index = index.index(input.len());
            input.splice(index..=index, text.bytes());
        }
        check(&input);
    }

    #[test]
    fn publishes_round_trip(
        subject in word(), reply in option::of(word()), headers in bytes(), payload in bytes(),
    ) {
        let mut out = Vec::new();
        encode::publish(&mut out, &subject, reply.as_deref(), &headers, &payload)?;
        let Command::Publish(publish) = command(&out) else { panic!("not a publish") };
        prop_assert_eq!((publish.subject, publish.reply), (SubjectRef::Literal(&subject), reply.as_deref()));
        let parts = publish.payload.split_at(publish.header_bytes as usize);
        prop_assert_eq!(parts, (&headers[..], &payload[..]));
    }

    #[test]
    fn subscriptions_round_trip(
        pattern in word(), group in option::of(word()), sid in word(),
        deliveries_max in option::of(1..1_000_000_000u64),
    ) {
        let (pattern, group, sid, mut out) = (&pattern[..], group.as_deref(), &sid[..], Vec::new());
        encode::subscribe(&mut out, pattern, group, sid)?;
        prop_assert_eq!(command(&out), Command::Subscribe { pattern, group, sid });
        out.clear();
        encode::unsubscribe(&mut out, sid, deliveries_max)?;
        prop_assert_eq!(command(&out), Command::Unsubscribe { sid, deliveries_max });
    }

    #[test]
    fn connect_options_round_trip(
        flags in any::<[bool; 7]>(), protocol in 0..2i64,
        texts in proptest::array::uniform10("[a-z\"\\\\\r\n é]{0,4}"),
    ) {
        let (mut sent, mut received, mut out) = (Connect::default(), Connect::default(), Vec::new());
        [sent.verbose, sent.pedantic, sent.echo, sent.headers, ..] = flags;
        [.., sent.no_responders, sent.tls_required, sent.new_account] = flags;
        let [name, lang, version, user, pass, auth_token, nkey, sig, jwt, account] = texts;
        (sent.name, sent.lang, sent.version, sent.protocol) = (name, lang, version, protocol);
        sent.set_credentials(Credentials { user, pass, auth_token, nkey, sig, jwt, account });
        encode::connect(&mut out, &sent);
        let Command::Connect(json) = command(&out) else { panic!("not a CONNECT") };
        received.merge(json)?;
        prop_assert_eq!(received, sent);
    }
}
