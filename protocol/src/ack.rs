//! The payload of a JetStream acknowledgement, as stream consumers and `;ack` queue groups read it.

use crate::duration::parse_duration;
use crate::headers::{self, ACK, ACK_RESULT};

/// The parser ignores the payload beyond this length.
pub const ACK_BYTES_MAX: usize = 1024;

/// Follows a job's ack subject in the reply subject of a native response that also acknowledges the job.
pub const ANSWERED: &str = ".answered";

/// What a client reports about a delivery.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckKind {
    /// `+ACK`, `+OK` or an empty payload: the message was processed.
    Ack,
    /// `+NXT`: the message was processed, and the argument is a pull request.
    Next,
    /// `-NAK`: redeliver the message, optionally after this many nanoseconds.
    Nak(Option<u64>),
    /// `+WPI`: restart the acknowledgement timer.
    Progress,
    /// `+TERM`: never redeliver the message.
    Term,
}

/// Splits a payload into its kind and its untrimmed argument. Returns `None` for an unknown verb.
pub fn parse_ack(payload: &[u8]) -> Option<(AckKind, &[u8])> {
    let (kind, argument) = match &payload[..payload.len().min(ACK_BYTES_MAX)] {
        [] => (AckKind::Ack, payload),
        [b'+', b'A', b'C', b'K', rest @ ..] | [b'+', b'O', b'K', rest @ ..] => (AckKind::Ack, rest),
        [b'+', b'N', b'X', b'T', rest @ ..] => (AckKind::Next, rest),
        [b'-', b'N', b'A', b'K', rest @ ..] => (AckKind::Nak(delay(rest)), rest),
        [b'+', b'W', b'P', b'I', rest @ ..] => (AckKind::Progress, rest),
        [b'+', b'T', b'E', b'R', b'M', rest @ ..] => (AckKind::Term, rest),
        _ => return None,
    };
    // nats-server matches the other verbs by prefix.
    let needs_space = matches!(kind, AckKind::Ack | AckKind::Progress);
    (!needs_space || argument.first().is_none_or(u8::is_ascii_whitespace)).then_some((kind, argument))
}

/// Whether a message on the ack subject of an ack group is the job's result, and not an acknowledgement verb.
/// `block` is its header block, which may be empty.
pub fn is_result(block: &[u8], payload: &[u8]) -> bool {
    let start = payload[..payload.len().min(ACK_BYTES_MAX)].trim_ascii_start();
    let is_verb = parse_ack(start).is_some() && (!start.is_empty() || payload.len() <= ACK_BYTES_MAX);
    !is_verb || !block.is_empty() && headers::find(block, ACK) == Some(ACK_RESULT)
}

/// The first 200 characters of the reason in `-NAK {"reason": TEXT}`, the form that can also have a delay.
pub fn nak_reason(payload: &[u8]) -> Option<String> {
    let argument = payload[..payload.len().min(ACK_BYTES_MAX)].trim_ascii().strip_prefix(b"-NAK")?;
    let fields: serde_json::Map<String, serde_json::Value> = serde_json::from_slice(argument).ok()?;
    Some(fields.get("reason")?.as_str()?.chars().take(200).collect())
}

/// Reads `{"delay": nanoseconds}` or a duration such as `5s`.
fn delay(argument: &[u8]) -> Option<u64> {
    match argument.trim_ascii() {
        json @ [b'{', ..] => serde_json::from_slice::<serde_json::Value>(json).ok()?["delay"].as_u64(),
        text => parse_duration(str::from_utf8(text).ok()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_jetstream_form_is_parsed() {
        for (payload, kind, argument) in [
            ("", AckKind::Ack, ""),
            ("+OK", AckKind::Ack, ""),
            ("+ACK {}", AckKind::Ack, " {}"),
            ("+NXT 5", AckKind::Next, " 5"),
            ("-NAK soon", AckKind::Nak(None), " soon"),
            ("-NAK 1m5s\r\n", AckKind::Nak(Some(65_000_000_000)), " 1m5s\r\n"),
            ("-NAK{\"delay\":7}", AckKind::Nak(Some(7)), "{\"delay\":7}"),
            ("+WPI", AckKind::Progress, ""),
            ("+TERM bad input", AckKind::Term, " bad input"),
        ] {
            assert_eq!(parse_ack(payload.as_bytes()), Some((kind, argument.as_bytes())), "{payload}");
        }
        assert_eq!(["+OKAY", "+ack", "+", "hello"].map(|text| parse_ack(text.as_bytes())), [None; 4]);
    }
}
