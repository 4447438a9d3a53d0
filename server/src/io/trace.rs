//! What NATS clients and the server say to one another, operation by operation, as nats-server traces it.

use crate::capture::SECRETS;
use ringbolt_protocol::nats::encode::quoted;
use ringbolt_protocol::nats::{ParseLimits, Parsed, client, parse};
use ringbolt_shard::ConnectionId;
use ringbolt_shard::internal::reserved::{CALLOUT, SERVER_INBOX};
use serde_json::{Value, json};
use std::collections::HashMap;

/// Of a line or payload that is shown.
const SHOWN_BYTES_MAX: usize = 8 << 10;

/// Operations that are told of at once: making the lines takes longer than carrying them out.
const LINES_AT_ONCE_MAX: usize = 512;

/// Who speaks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Speaker {
    Client,
    Server,
}

/// Conversations that are traced.
#[derive(Debug)]
pub(super) struct Traces {
    of: HashMap<ConnectionId, [Speech; 2]>,
    /// Of a payload so much is shown.
    payload_bytes_max: usize,
}

/// What one side says, as it comes in portions.
#[derive(Default, Debug)]
struct Speech {
    line: Vec<u8>,
    payload: Vec<u8>,
    /// Bytes of the payload that are yet to come, and what ends it.
    left: usize,
    /// It is the question of a callout, which holds credentials.
    is_secret: bool,
}

impl Traces {
    pub(super) fn new(payload_bytes_max: usize) -> Traces {
        Traces { of: HashMap::new(), payload_bytes_max: payload_bytes_max.min(SHOWN_BYTES_MAX) }
    }

    /// Tells of each operation that ends in these bytes.
    pub(super) fn hear(
        &mut self,
        id: ConnectionId,
        speaker: Speaker,
        bytes: &[u8],
        mut tell: impl FnMut(&str),
    ) {
        let speech = &mut self.of.entry(id).or_default()[speaker as usize];
        let arrow = if speaker == Speaker::Client { "<<-" } else { "->>" };
        speech.hear(bytes, self.payload_bytes_max, |words| tell(&format!("{arrow} {words}")));
    }

    pub(super) fn forget(&mut self, id: ConnectionId) {
        self.of.remove(&id);
    }

    pub(super) fn forget_all(&mut self) {
        self.of.clear();
    }
}

impl Speech {
    fn hear(&mut self, mut bytes: &[u8], payload_bytes_max: usize, mut tell: impl FnMut(&str)) {
        let mut lines = 0;
        let mut tell_of = |words: &dyn Fn() -> String| {
            lines += 1;
            if lines <= LINES_AT_ONCE_MAX {
                tell(&words());
            }
        };
        while !bytes.is_empty() {
            if self.left > 0 {
                let (more, rest) = bytes.split_at(self.left.min(bytes.len()));
                // One more than is shown tells that there is more.
                let room = (payload_bytes_max + 1 + END_BYTES).saturating_sub(self.payload.len());
                self.payload.extend_from_slice(&more[..more.len().min(room)]);
                (self.left, bytes) = (self.left - more.len(), rest);
                if self.left == 0 {
                    let payload = std::mem::take(&mut self.payload);
                    tell_of(&|| payload_words(&payload, if self.is_secret { 0 } else { payload_bytes_max }));
                }
                continue;
            }
            let end = bytes.iter().position(|&byte| byte == b'\n').map_or(bytes.len(), |place| place + 1);
            let (more, rest) = bytes.split_at(end);
            let room = SHOWN_BYTES_MAX.saturating_sub(self.line.len());
            self.line.extend_from_slice(&more[..more.len().min(room)]);
            bytes = rest;
            if more.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.left = body_bytes(&line);
                let line = line.trim_ascii();
                if !line.is_empty() {
                    tell_of(&|| line_words(line));
                    self.is_secret = [CALLOUT, SERVER_INBOX]
                        .iter()
                        .any(|subject| line.windows(subject.len()).any(|part| part == subject.as_bytes()));
                }
            }
        }
        if lines > LINES_AT_ONCE_MAX {
            tell(&format!("[{} more lines]", lines - LINES_AT_ONCE_MAX));
        }
    }
}

/// What ends a payload.
const END_BYTES: usize = 2;

/// The length of the payload and its CRLF after a control line from either side. 0 if none follows.
fn body_bytes(line: &[u8]) -> usize {
    let limits = ParseLimits { line_bytes_max: usize::MAX, payload_bytes_max: usize::MAX, headers: true };
    match (parse(line, &limits), client::parse(line, &client::Limits::NONE)) {
        (Ok(Parsed::IncompletePayload { bytes_needed }), _)
        | (_, Ok(client::Parsed::IncompletePayload { bytes_needed, .. })) => bytes_needed - line.len(),
        _ => 0,
    }
}

fn line_words(line: &[u8]) -> String {
    // The options of CONNECT may stand right behind it, and also on a line of their own.
    let ends = |byte: &u8| byte.is_ascii_whitespace() || *byte == b'{';
    let (verb, rest) = line.split_at(line.iter().position(ends).unwrap_or(line.len()));
    let verb = printable(verb).to_uppercase();
    let rest = rest.trim_ascii_start();
    let rest = match verb.as_str() {
        "INFO" => printable(rest),
        _ if verb == "CONNECT" || rest.starts_with(b"{") => without_secrets(rest),
        // As it is told, without the marks around it.
        "-ERR" => printable(rest).trim_matches('\'').to_owned(),
        _ => printable(rest),
    };
    let verb = verb.trim_start_matches('+');
    if rest.is_empty() { format!("[{verb}]") } else { format!("[{verb} {rest}]") }
}

/// Text without what would begin a line or move a cursor.
fn printable(text: &[u8]) -> String {
    let mut shown = String::new();
    for letter in String::from_utf8_lossy(text).chars() {
        if letter.is_control() { shown.extend(letter.escape_default()) } else { shown.push(letter) }
    }
    shown
}

/// The options of a `CONNECT`.
fn without_secrets(options: &[u8]) -> String {
    const HIDDEN: &str = "[REDACTED]";
    let Ok(Value::Object(mut options)) = serde_json::from_slice(options) else { return HIDDEN.to_owned() };
    for (key, value) in &mut options {
        if SECRETS.iter().any(|secret| key.eq_ignore_ascii_case(secret)) {
            *value = json!(HIDDEN);
        }
    }
    Value::Object(options).to_string()
}

fn payload_words(payload: &[u8], bytes_max: usize) -> String {
    let payload = &payload[..payload.len() - END_BYTES.min(payload.len())];
    let quoted = quoted(&payload[..payload.len().min(bytes_max)]);
    let more = if payload.len() > bytes_max { "..." } else { "" };
    format!("MSG_PAYLOAD: [{}{more}\"]", &quoted[..quoted.len() - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(portions: &[&[u8]], payload_bytes_max: usize) -> Vec<String> {
        let (mut speech, mut told) = (Speech::default(), Vec::new());
        for portion in portions {
            speech.hear(portion, payload_bytes_max, |words| told.push(words.to_owned()));
        }
        told
    }

    #[test]
    fn operations_are_told_apart_wherever_they_are_cut() {
        let said = b"CONNECT {\"pass\": \"s3cret\",\"user\":\"a\"}\r\nPING\r\npub  a.b   r 5\r\nhe\r\no\r\n\
                     HPUB a 12 13\r\nNATS/1.0\r\n\r\nx\r\nPUB a 0\r\n\r\n+OK\r\n-ERR 'Invalid Subject'\r\n";
        let told = [
            r#"[CONNECT {"pass":"[REDACTED]","user":"a"}]"#,
            "[PING]",
            "[PUB a.b   r 5]",
            r#"MSG_PAYLOAD: ["he\r\no"]"#,
            "[HPUB a 12 13]",
            r#"MSG_PAYLOAD: ["NATS/1.0..."]"#,
            "[PUB a 0]",
            r#"MSG_PAYLOAD: [""]"#,
            "[OK]",
            "[-ERR Invalid Subject]",
        ];
        for cut in 0..=said.len() {
            assert_eq!(heard(&[&said[..cut], &said[cut..]], 8), told, "{cut}");
        }
        let single: Vec<&[u8]> = said.chunks(1).collect();
        assert_eq!(heard(&single, 8), told);
    }

    #[test]
    fn only_a_valid_message_line_is_followed_by_a_payload() {
        let lines = heard(&[b"PUB a 18446744073709551615\r\nMSG a 1 2\r\nhi\r\n"], 8);
        assert_eq!(lines[1..], ["[MSG a 1 2]", r#"MSG_PAYLOAD: ["hi"]"#]);
    }

    #[test]
    fn no_secret_is_told_however_it_is_said() {
        for options in
            [r#"{"pass":"s3cret""#, r#"{"PASS":["s3cret"]}"#, r#"{"auth_token":"s3cret"}"#, r#"{"s3cret": 1"#]
        {
            for verb in ["connect ", "CONNECT", "CONNECT\n", "conect ", "CONNECT\t \n "] {
                let told = heard(&[format!("{verb}{options}\r\n").as_bytes()], 8).concat();
                assert!(told.contains("[REDACTED]") && !told.contains("s3cret"), "{told}");
            }
        }
        assert_eq!(heard(&[b"connect s3cret\r\n"], 8), ["[CONNECT [REDACTED]]"]);
    }

    #[test]
    fn a_line_stays_a_line_whatever_is_said() {
        let said = b"\x1b[2JPUB\x07 a\rb 3\r\n-ERR '\x1b]0;x'\r\n";
        let told = heard(&[said], 8).concat();
        assert!(!told.chars().any(char::is_control), "{told:?}");
    }

    #[test]
    fn very_many_operations_at_once_are_counted_and_not_told_one_by_one() {
        let told = heard(&[&b"PING\r\n".repeat(5000)], 8);
        assert_eq!((told.len(), &*told[LINES_AT_ONCE_MAX]), (LINES_AT_ONCE_MAX + 1, "[4488 more lines]"));
    }

    #[test]
    fn what_is_kept_of_a_line_or_payload_has_a_bound() {
        let mut speech = Speech::default();
        let nobody = |_: &str| {};
        (0..100).for_each(|_| speech.hear(&[b'x'; 1000], usize::MAX / 2, nobody));
        assert!(speech.line.capacity() <= 2 * SHOWN_BYTES_MAX);
        speech.hear(b"\nPUB a 100000\r\n", SHOWN_BYTES_MAX, nobody);
        (0..99).for_each(|_| speech.hear(&[b'x'; 1000], SHOWN_BYTES_MAX, nobody));
        assert!(speech.payload.capacity() <= 2 * SHOWN_BYTES_MAX + 8);
    }
}
