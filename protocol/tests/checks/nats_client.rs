//! Properties of the client-side NATS parser that hold for any input.

use ringbolt_protocol::nats::client::{Limits, Message, Parsed, ServerOp, parse};

/// Small enough for short inputs to reach.
pub const LIMITS: Limits = Limits { line_bytes_max: 96, payload_bytes_max: 64 };
const OPERATION_BYTES_MAX: usize = LIMITS.line_bytes_max + LIMITS.payload_bytes_max + 2;

/// Checks every operation in `input`, split at every byte. Returns the complete ones.
pub fn check(mut input: &[u8]) -> Vec<ServerOp<'_>> {
    let mut ops = Vec::new();
    loop {
        check_prefixes(input);
        let Ok(Parsed::Op { op, consumed }) = parse(input, &LIMITS) else { return ops };
        if let ServerOp::Message(message) = op {
            check_fields(message, &input[..consumed]);
        }
        ops.push(op);
        input = &input[consumed..];
    }
}

/// Each prefix is either incomplete and within the limits, or gives the same result as the whole input.
fn check_prefixes(input: &[u8]) {
    let whole = parse(input, &LIMITS);
    for length in 0..=input.len().min(OPERATION_BYTES_MAX) {
        let prefix = &input[..length];
        match parse(prefix, &LIMITS) {
            Ok(Parsed::IncompleteLine) => assert!(length < LIMITS.line_bytes_max && !prefix.contains(&b'\n')),
            Ok(Parsed::IncompletePayload { bytes_needed, header_bytes }) => {
                assert!(length < bytes_needed && bytes_needed <= OPERATION_BYTES_MAX);
                if let Ok(Parsed::Op { op: ServerOp::Message(message), consumed }) = whole {
                    assert_eq!((bytes_needed, header_bytes), (consumed, message.headers.len()));
                }
            }
            decided => {
                assert_eq!(decided, whole, "split at {length}");
                if let Ok(Parsed::Op { consumed, .. }) = decided {
                    assert_eq!(consumed, length, "an operation is complete at its last byte");
                }
                return;
            }
        }
    }
}

/// Compares a message with a naive reading of its bytes.
fn check_fields(message: Message<'_>, bytes: &[u8]) {
    let (line, body) = bytes.split_at(bytes.iter().position(|&byte| byte == b'\n').expect("a line") + 1);
    let mut words: Vec<&[u8]> =
        line.split(|byte| b" \t\r\n".contains(byte)).filter(|word| !word.is_empty()).collect();
    let has_headers = words[0].eq_ignore_ascii_case(b"HMSG");
    let mut size = || String::from_utf8_lossy(words.pop().expect("a size")).parse::<usize>().expect("digits");
    assert_eq!(size(), message.headers.len() + message.payload.len());
    assert_eq!(if has_headers { size() } else { 0 }, message.headers.len());
    assert_eq!(words[1..], [&[message.subject, message.sid], message.reply.as_slice()].concat());
    assert_eq!(body, [message.headers, message.payload, b"\r\n"].concat());
    assert!(message.status().is_none_or(|code| code < 1000));
}
