//! The subjects and payloads of acknowledgements.
//!
//! An ack is published to the delivery's reply subject. The format is that of JetStream (NATS ADR-15), so
//! `ack`, `nak`, `term` and `in_progress` work in existing clients.

use crate::base::reserved;
use crate::message::retained::TaskId;
use crate::metrics::Counter;
use crate::queue_groups::options::base_name;
use ringbolt_protocol::ack::{ACK_BYTES_MAX, AckKind, parse_ack};
use ringbolt_protocol::decimal;

/// The prefix of ack subjects.
pub const PREFIX: &str = "$JS.ACK.ringbolt.";
/// Tokens after the prefix: group, delivery count, two sequences, timestamp and backlog.
const TOKENS: usize = 6;
/// Characters kept of a member's error text.
const ERROR_CHARS_MAX: usize = 200;
const DIGITS_MAX: usize = 19;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verb {
    Ack,
    /// Redeliver, optionally after this many nanoseconds.
    Nak(Option<u64>),
    /// Restart the ack timer.
    Progress,
    /// Dead-letter the message.
    Term,
}

impl Verb {
    pub fn counter(self) -> Counter {
        match self {
            Verb::Ack => Counter::AcknowledgementsAck,
            Verb::Nak(_) => Counter::AcknowledgementsNak,
            Verb::Progress => Counter::AcknowledgementsProgress,
            Verb::Term => Counter::AcknowledgementsTerm,
        }
    }
}

/// Parses an ack into its verb and one bounded line of text, such as a failure reason. An empty payload is a
/// positive ack.
pub fn read(payload: &[u8]) -> Option<(Verb, &str)> {
    // The common case needs no UTF-8 validation.
    if matches!(payload, b"" | b"+ACK") {
        return Some((Verb::Ack, ""));
    }
    let text = beginning(payload)?.trim();
    let (kind, argument) = parse_ack(text.as_bytes())?;
    let verb = match kind {
        AckKind::Ack | AckKind::Next => Verb::Ack,
        AckKind::Nak(delay) => Verb::Nak(delay),
        AckKind::Progress => Verb::Progress,
        AckKind::Term => Verb::Term,
    };
    let rest = text[text.len() - argument.len()..].trim_start();
    let line = rest.lines().next().unwrap_or_default();
    Some((verb, line.char_indices().nth(ERROR_CHARS_MAX).map_or(line, |(end, _)| &line[..end])))
}

/// The parsed prefix of a payload.
fn beginning(payload: &[u8]) -> Option<&str> {
    let read = &payload[..payload.len().min(ACK_BYTES_MAX)];
    match std::str::from_utf8(read) {
        Ok(text) => Some(text),
        // The limit may split the last character.
        Err(error) if read.len() < payload.len() && error.error_len().is_none() => {
            std::str::from_utf8(&read[..error.valid_up_to()]).ok()
        }
        Err(_) => None,
    }
}

/// Parses `{"load": percent}` after an ack.
pub fn load_in(words: &str) -> Option<u8> {
    if !words.starts_with('{') {
        return None;
    }
    let value: serde_json::Value = serde_json::from_str(words).ok()?;
    value.get("load")?.as_u64().map(|percent| percent.min(100) as u8)
}

/// The reply subject of a delivery.
pub fn reply_subject(
    group: &str,
    deliveries: u16,
    task: TaskId,
    timestamp_nanos: u64,
    waiting: usize,
) -> Vec<u8> {
    let mut subject = Vec::with_capacity(PREFIX.len() + group.len() + 64);
    subject.extend_from_slice(PREFIX.as_bytes());
    put_token(base_name(group), &mut subject);
    put_number(deliveries.into(), &mut subject);
    // The id serves as both stream and consumer sequence.
    let before = subject.len();
    put_number(task, &mut subject);
    subject.extend_from_within(before..);
    put_number(timestamp_nanos, &mut subject);
    put_number(waiting as u64, &mut subject);
    debug_assert_eq!(task_of(&subject), Some(task), "the ack subject round-trips");
    debug_assert!(reserved::refuses_reply(&subject), "ack subjects are reserved");
    subject
}

#[inline]
fn put_number(number: u64, out: &mut Vec<u8>) {
    out.push(b'.');
    decimal::put(out, number);
}

/// Appends a group name as one literal token.
fn put_token(name: &str, out: &mut Vec<u8>) {
    let odd =
        |letter: char| matches!(letter, '.' | '*' | '>') || letter.is_control() || letter.is_whitespace();
    if !name.bytes().all(|byte| byte.is_ascii_alphanumeric()) && name.contains(odd) {
        out.extend_from_slice(name.replace(odd, "_").as_bytes());
    } else {
        out.extend_from_slice(name.as_bytes());
    }
}

/// The message id in an ack subject.
pub fn task_of(subject: &[u8]) -> Option<TaskId> {
    let mut tokens = subject.strip_prefix(PREFIX.as_bytes())?.split(|&byte| byte == b'.');
    let number = tokens.nth(2)?;
    if tokens.count() != TOKENS - 3 {
        return None;
    }
    decimal::parse(number, DIGITS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_subject_leads_back_to_its_message() {
        let subject = reply_subject("my.workers", 3, 12345, 7, 9);
        assert_eq!(subject, b"$JS.ACK.ringbolt.my_workers.3.12345.12345.7.9");
        assert_eq!(task_of(&subject), Some(12345));
        let odd = reply_subject("a\u{2003}\u{e9}.>*", 1, 1, 1, 1);
        assert_eq!(odd, "$JS.ACK.ringbolt.a_\u{e9}___.1.1.1.1.1".as_bytes());
        for other in
            ["$JS.ACK.ringbolt.w.3.12345.12345.7", "$JS.ACK.other.w.1.2.3.4.5", "a", "$JS.ACK.ringbolt."]
        {
            assert_eq!(task_of(other.as_bytes()), None, "{other}");
        }
    }

    #[test]
    fn ack_payloads_match_jetstream() {
        for (payload, verb) in [
            ("", Some(Verb::Ack)),
            ("+ACK", Some(Verb::Ack)),
            ("-NAK", Some(Verb::Nak(None))),
            ("-NAK {\"delay\": 5000}", Some(Verb::Nak(Some(5000)))),
            ("-NAK {\"delay\": \"soon\"}", Some(Verb::Nak(None))),
            ("+WPI", Some(Verb::Progress)),
            ("+TERM", Some(Verb::Term)),
            ("+TERM bad input", Some(Verb::Term)),
            ("hello", None),
        ] {
            assert_eq!(read(payload.as_bytes()).map(|(verb, _)| verb), verb, "{payload}");
        }
        assert_eq!(read(&[0xff]), None);
    }

    #[test]
    fn only_the_start_of_a_long_ack_is_parsed() {
        let delayed = |blanks: usize| format!("-NAK {{{}\"delay\": 5}}", " ".repeat(blanks));
        let read_of = |text: &str| read(text.as_bytes()).map(|(verb, _)| verb);
        assert_eq!(read_of(&delayed(1000)), Some(Verb::Nak(Some(5))));
        assert_eq!(read_of(&delayed(ACK_BYTES_MAX)), Some(Verb::Nak(None)), "truncated JSON is ignored");
        for letters in ACK_BYTES_MAX - 4..ACK_BYTES_MAX + 4 {
            let text = format!("+TERM {}\u{20ac}\u{20ac}", "x".repeat(letters - 6));
            assert_eq!(read(text.as_bytes()), Some((Verb::Term, &text[6..6 + ERROR_CHARS_MAX])), "{letters}");
            let odd = [text.as_bytes(), b"\xff"].concat();
            assert_eq!(read(&odd).is_some(), odd.len() > ACK_BYTES_MAX, "{letters}");
        }
    }
}
