//! Traces NATS operations in both directions, in the format of nats-server.

use crate::capture::SECRETS;
use ringbolt_protocol::nats::encode::quoted;
use ringbolt_protocol::nats::{ParseLimits, Parsed, client, parse};
use ringbolt_protocol::text;
use ringbolt_shard::ConnectionId;
use ringbolt_shard::internal::reserved::{CALLOUT, SERVER_INBOX};
use serde_json::{Value, json};
use std::collections::HashMap;

/// The most that is shown of a line or payload.
const SHOWN_BYTES_MAX: usize = 8 << 10;

/// Operations logged per call. Formatting one takes longer than executing it.
const LINES_AT_ONCE_MAX: usize = 512;

/// The sender of the bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Direction {
    Client,
    Server,
}

/// The decoders of the traced connections.
#[derive(Debug)]
pub struct Traces {
    decoders: HashMap<ConnectionId, [Decoder; 2]>,
    /// How much of a payload is shown.
    payload_bytes_max: usize,
}

/// Splits one direction of a connection into operations.
#[derive(Default, Debug)]
struct Decoder {
    line: Vec<u8>,
    payload: Vec<u8>,
    /// The remaining bytes of the payload, including its CRLF.
    left: usize,
    /// The payload belongs to an auth callout and may contain credentials.
    is_secret: bool,
}

impl Traces {
    pub fn new(payload_bytes_max: usize) -> Traces {
        Traces { decoders: HashMap::new(), payload_bytes_max: payload_bytes_max.min(SHOWN_BYTES_MAX) }
    }

    /// Emits a line for each operation that ends in these bytes.
    pub fn feed(&mut self, id: ConnectionId, direction: Direction, bytes: &[u8], mut emit: impl FnMut(&str)) {
        let decoder = &mut self.decoders.entry(id).or_default()[direction as usize];
        let arrow = if direction == Direction::Client { "<<-" } else { "->>" };
        decoder.feed(bytes, self.payload_bytes_max, |text| emit(&format!("{arrow} {text}")));
    }

    pub fn forget(&mut self, id: ConnectionId) {
        self.decoders.remove(&id);
    }

    pub fn forget_all(&mut self) {
        self.decoders.clear();
    }
}

impl Decoder {
    fn feed(&mut self, mut bytes: &[u8], payload_bytes_max: usize, mut emit: impl FnMut(&str)) {
        let mut lines = 0;
        let mut emit_limited = |text: &dyn Fn() -> String| {
            lines += 1;
            if lines <= LINES_AT_ONCE_MAX {
                emit(&text());
            }
        };
        while !bytes.is_empty() {
            if self.left > 0 {
                let (more, rest) = bytes.split_at(self.left.min(bytes.len()));
                // Keep one extra byte to detect truncation.
                let capacity = (payload_bytes_max + 1 + END_BYTES).saturating_sub(self.payload.len());
                self.payload.extend_from_slice(&more[..more.len().min(capacity)]);
                (self.left, bytes) = (self.left - more.len(), rest);
                if self.left == 0 {
                    let payload = std::mem::take(&mut self.payload);
                    emit_limited(&|| {
                        format_payload(&payload, if self.is_secret { 0 } else { payload_bytes_max })
                    });
                }
                continue;
            }
            let end = bytes.iter().position(|&byte| byte == b'\n').map_or(bytes.len(), |index| index + 1);
            let (more, rest) = bytes.split_at(end);
            let capacity = SHOWN_BYTES_MAX.saturating_sub(self.line.len());
            self.line.extend_from_slice(&more[..more.len().min(capacity)]);
            bytes = rest;
            if more.ends_with(b"\n") {
                let line = std::mem::take(&mut self.line);
                self.left = body_bytes(&line);
                let line = line.trim_ascii();
                if !line.is_empty() {
                    emit_limited(&|| format_line(line));
                    self.is_secret = [CALLOUT, SERVER_INBOX]
                        .iter()
                        .any(|subject| line.windows(subject.len()).any(|part| part == subject.as_bytes()));
                }
            }
        }
        if lines > LINES_AT_ONCE_MAX {
            emit(&format!("[{} more lines]", lines - LINES_AT_ONCE_MAX));
        }
    }
}

/// The CRLF after a payload.
const END_BYTES: usize = 2;

/// The length of the payload and its CRLF after a control line from either side. 0 if none follows.
fn body_bytes(line: &[u8]) -> usize {
    let limits = ParseLimits { line_bytes_max: usize::MAX, payload_bytes_max: usize::MAX, headers: true };
    match (parse(line, &limits), client::parse(line, &client::Limits::NONE)) {
        (Ok(Parsed::IncompletePayload { bytes_needed }), _)
        | (_, Ok(client::Parsed::IncompletePayload { bytes_needed, .. })) => bytes_needed - line.len(),
        _ => link_body_bytes(line).unwrap_or(0),
    }
}

/// The same for a route or leaf connection. Its fields depend on the link, but the size is always the last.
fn link_body_bytes(line: &[u8]) -> Option<usize> {
    let mut words = line.trim_ascii().split(u8::is_ascii_whitespace);
    let (verb, size) = (words.next()?, str::from_utf8(words.next_back()?).ok()?.parse::<u32>().ok()?);
    [b"RMSG", b"LMSG", b"HMSG"]
        .iter()
        .any(|known| verb.eq_ignore_ascii_case(*known))
        .then_some(size as usize + END_BYTES)
}

fn format_line(line: &[u8]) -> String {
    // The options of CONNECT may follow without a space, or on their own line.
    let ends = |byte: &u8| byte.is_ascii_whitespace() || *byte == b'{';
    let (verb, rest) = line.split_at(line.iter().position(ends).unwrap_or(line.len()));
    let verb = text::line(verb).to_uppercase();
    let rest = rest.trim_ascii_start();
    let rest = match verb.as_str() {
        "INFO" => text::line(rest),
        _ if verb == "CONNECT" || rest.starts_with(b"{") => without_secrets(rest),
        // Shown without its quotes.
        "-ERR" => text::line(rest).trim_matches('\'').to_owned(),
        _ => text::line(rest),
    };
    let verb = verb.trim_start_matches('+');
    if rest.is_empty() { format!("[{verb}]") } else { format!("[{verb} {rest}]") }
}

/// Redacts the credentials in the options of a `CONNECT`.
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

fn format_payload(payload: &[u8], bytes_max: usize) -> String {
    let payload = &payload[..payload.len() - END_BYTES.min(payload.len())];
    let quoted = quoted(&payload[..payload.len().min(bytes_max)]);
    let more = if payload.len() > bytes_max { "..." } else { "" };
    format!("MSG_PAYLOAD: [{}{more}\"]", &quoted[..quoted.len() - 1])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trace(chunks: &[&[u8]], payload_bytes_max: usize) -> Vec<String> {
        let (mut decoder, mut output) = (Decoder::default(), Vec::new());
        for chunk in chunks {
            decoder.feed(chunk, payload_bytes_max, |text| output.push(text.to_owned()));
        }
        output
    }

    #[test]
    fn callout_payloads_on_links_are_hidden() {
        for head in
            ["RMSG A $SYS.REQ.USER.AUTH r", "LMSG $SYS.REQ.USER.AUTH", "HMSG A $SYS.REQ.USER.AUTH + r q 0"]
        {
            let lines = trace(&[format!("{head} 6\r\nSECRET\r\nPING\r\n").as_bytes()], 100);
            assert_eq!(lines[1..], ["MSG_PAYLOAD: [\"...\"]", "[PING]"]);
        }
    }

    #[test]
    fn operations_are_decoded_at_any_split() {
        let input = b"CONNECT {\"pass\": \"s3cret\",\"user\":\"a\"}\r\nPING\r\npub  a.b   r 5\r\nhe\r\no\r\n\
                     HPUB a 12 13\r\nNATS/1.0\r\n\r\nx\r\nPUB a 0\r\n\r\n+OK\r\n-ERR 'Invalid Subject'\r\n";
        let output = [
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
        for cut in 0..=input.len() {
            assert_eq!(trace(&[&input[..cut], &input[cut..]], 8), output, "{cut}");
        }
        let single: Vec<&[u8]> = input.chunks(1).collect();
        assert_eq!(trace(&single, 8), output);
    }

    #[test]
    fn only_a_valid_message_line_is_followed_by_a_payload() {
        let lines = trace(&[b"PUB a 18446744073709551615\r\nMSG a 1 2\r\nhi\r\n"], 8);
        assert_eq!(lines[1..], ["[MSG a 1 2]", r#"MSG_PAYLOAD: ["hi"]"#]);
    }

    #[test]
    fn credentials_are_redacted_in_any_spelling() {
        for options in
            [r#"{"pass":"s3cret""#, r#"{"PASS":["s3cret"]}"#, r#"{"auth_token":"s3cret"}"#, r#"{"s3cret": 1"#]
        {
            for verb in ["connect ", "CONNECT", "CONNECT\n", "conect ", "CONNECT\t \n "] {
                let output = trace(&[format!("{verb}{options}\r\n").as_bytes()], 8).concat();
                assert!(output.contains("[REDACTED]") && !output.contains("s3cret"), "{output}");
            }
        }
        assert_eq!(trace(&[b"connect s3cret\r\n"], 8), ["[CONNECT [REDACTED]]"]);
    }

    #[test]
    fn control_characters_are_escaped() {
        let input = b"\x1b[2JPUB\x07 a\rb 3\r\n-ERR '\x1b]0;x'\r\n";
        let output = trace(&[input], 8).concat();
        assert!(!output.chars().any(char::is_control), "{output:?}");
    }

    #[test]
    fn operations_over_the_limit_are_only_counted() {
        let output = trace(&[&b"PING\r\n".repeat(5000)], 8);
        assert_eq!((output.len(), &*output[LINES_AT_ONCE_MAX]), (LINES_AT_ONCE_MAX + 1, "[4488 more lines]"));
    }

    #[test]
    fn line_and_payload_buffers_are_bounded() {
        let mut decoder = Decoder::default();
        let discard = |_: &str| {};
        (0..100).for_each(|_| decoder.feed(&[b'x'; 1000], usize::MAX / 2, discard));
        assert!(decoder.line.capacity() <= 2 * SHOWN_BYTES_MAX);
        decoder.feed(b"\nPUB a 100000\r\n", SHOWN_BYTES_MAX, discard);
        (0..99).for_each(|_| decoder.feed(&[b'x'; 1000], SHOWN_BYTES_MAX, discard));
        assert!(decoder.payload.capacity() <= 2 * SHOWN_BYTES_MAX + 8);
    }
}
