//! Properties of the server-to-server parser that hold for any input.

use ringbolt_protocol::nats::link::{self, Framing, Info, InfoExtension, Limits, Op, Parsed, encode, parse};

/// Small enough for short inputs to reach.
pub const LIMITS: Limits = Limits { line_bytes_max: 96, payload_bytes_max: 64 };
const OPERATION_BYTES_MAX: usize = LIMITS.line_bytes_max + LIMITS.payload_bytes_max + 2;

pub const POOLED: Framing = Framing::Route { is_pinned: false, unsubscribes_by_origin: true };
pub const PINNED: Framing = Framing::Route { is_pinned: true, unsubscribes_by_origin: true };
pub const OLD: Framing = Framing::Route { is_pinned: false, unsubscribes_by_origin: false };

/// Checks every operation in `input`, in each framing and split at every byte.
pub fn check(whole: &[u8]) {
    for framing in [Framing::Leaf, POOLED, PINNED, OLD] {
        let mut input = whole;
        loop {
            check_prefixes(input, framing);
            let Ok(Parsed::Op { op, consumed }) = parse(input, framing, &LIMITS) else { break };
            check_round_trip(op, framing);
            if let (Op::Info(json), OLD) = (op, framing) {
                check_info(json);
            }
            input = &input[consumed..];
        }
    }
}

/// Each prefix is either incomplete and within the limits, or gives the same result as the whole input.
fn check_prefixes(input: &[u8], framing: Framing) {
    let whole = parse(input, framing, &LIMITS);
    for length in 0..=input.len() {
        let prefix = &input[..length];
        match parse(prefix, framing, &LIMITS) {
            Ok(Parsed::IncompleteLine) => assert!(length < LIMITS.line_bytes_max && !prefix.contains(&b'\n')),
            Ok(Parsed::IncompletePayload { bytes_needed }) => {
                assert!(length < bytes_needed && bytes_needed <= OPERATION_BYTES_MAX);
                assert!(!matches!(whole, Ok(Parsed::Op { consumed, .. }) if consumed != bytes_needed));
            }
            decided => {
                assert_eq!(decided, whole, "split at {length}");
                assert!(!matches!(whole, Ok(Parsed::Op { consumed, .. }) if consumed != length));
                return;
            }
        }
    }
}

/// The encoding of a message or of interest. Empty for other operations.
pub fn encoded(op: Op<'_>, framing: Framing) -> Vec<u8> {
    let mut bytes = Vec::new();
    match op {
        Op::Interest(interest) => encode::interest(&mut bytes, framing, &interest),
        Op::Message(head, payload) => {
            encode::message_line(&mut bytes, framing, &head, payload.len());
            bytes.extend([payload, b"\r\n"].concat());
            assert_eq!(ringbolt_protocol::nats::peek_frame(&bytes), Some((true, bytes.len())));
            assert!(link::is_word(head.subject) && head.header_bytes <= payload.len());
            if let Some((ack, subject)) = link::split_delivery_reply(head.reply) {
                assert_eq!([ack, b"@", subject].concat(), head.reply);
            }
        }
        _ => {}
    }
    bytes
}

fn check_round_trip(op: Op<'_>, framing: Framing) {
    let bytes = encoded(op, framing);
    if !bytes.is_empty() {
        // The encoder ends a line with two bytes.
        let limits = Limits { line_bytes_max: LIMITS.line_bytes_max + 1, ..LIMITS };
        assert_eq!(parse(&bytes, framing, &limits), Ok(Parsed::Op { op, consumed: bytes.len() }));
    }
}

/// Whatever a peer's `INFO` says, it can be passed on in one line that says the same.
fn check_info(json: &[u8]) {
    let read = |json: &[u8]| {
        Some((
            serde_json::from_slice::<Info>(json).ok()?,
            serde_json::from_slice::<InfoExtension>(json).ok()?,
        ))
    };
    let Some((info, extension)) = read(json) else { return };
    let mut line = Vec::new();
    encode::extended_info(&mut line, &info, &extension);
    let parsed = parse(&line, OLD, &Limits { line_bytes_max: line.len(), ..LIMITS });
    let Ok(Parsed::Op { op: Op::Info(again), consumed }) = parsed else { panic!("{parsed:?}") };
    assert_eq!((read(again), consumed), (Some((info, extension)), line.len()));
}
