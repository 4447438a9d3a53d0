//! The subjects, headers and names of tasks.

use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::message::Message;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
pub use ringbolt_protocol::tasks::headers::*;
pub use ringbolt_protocol::tasks::subjects::*;
use std::time::Duration;

pub const TRACE_PARENT: &str = "traceparent";

/// The longest duration that the server accepts.
pub const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// An id or a key, with its percent-encoded form for subjects and headers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Name {
    pub text: String,
    pub token: String,
}

impl Name {
    pub fn new(kind: &str, text: &str) -> Result<Name> {
        let token = encode(text);
        check_text(kind, text)?;
        check_length(kind, &token, TOKEN_BYTES_MAX)?;
        Ok(Name { text: text.to_owned(), token })
    }

    /// `None` unless `new` would make this token.
    pub fn from_token(token: &str) -> Option<Name> {
        Name::new("id", &decode(token)).ok().filter(|name| name.token == token)
    }

    /// `kind` is `progress`, the end of a record's subject, or a wildcard.
    pub fn event(&self, kind: &str) -> String {
        format!("{EVENTS}{}.{kind}", self.token)
    }
}

pub fn check_text(kind: &str, text: &str) -> Result<()> {
    if text.is_empty() || text.contains(char::is_control) {
        return Err(Error::Invalid(format!("task {kind} {text:?} is empty or has a control character")));
    }
    Ok(())
}

pub fn check_length(kind: &str, token: &str, bytes_max: usize) -> Result<()> {
    if token.len() > bytes_max {
        return Err(Error::Invalid(format!(
            "a task {kind} has at most {bytes_max} bytes, where each byte other than an ASCII letter, a \
             digit, - or _ counts three times; this one has {}",
            token.len()
        )));
    }
    Ok(())
}

pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED).to_string()
}

pub fn decode(token: &str) -> String {
    percent_decode_str(token).decode_utf8_lossy().into_owned()
}

/// A duration as the value of a header, rounded up to milliseconds.
pub fn duration(time: Duration) -> String {
    format!("{}ms", time.as_nanos().div_ceil(1_000_000))
}

/// Like `duration`, for a header in which zero is invalid or means none.
pub fn positive_duration(time: Duration) -> String {
    duration(time.max(Duration::from_millis(1)))
}

/// Reads a number whose header the server may omit for 1.
pub fn ordinal(message: &Message, header: &str) -> u64 {
    message.headers.get(header).and_then(|text| text.parse().ok()).unwrap_or(1)
}

/// Reads a positive duration from a header of a job.
pub fn millis(job: &Message, header: &str) -> Option<Duration> {
    let count = job.headers.get(header)?.strip_suffix("ms")?.parse().ok()?;
    (count > 0).then(|| Duration::from_millis(count).min(CENTURY))
}

/// Whether a header belongs to the protocol, and so does not pass from a caller to a handler.
pub fn is_reserved(header: &str) -> bool {
    let is_own = |word: &str| ["Task", "Nats", "Ringbolt"].iter().any(|own| own.eq_ignore_ascii_case(word));
    header.split_once('-').is_some_and(|(first, _)| is_own(first))
}

pub fn is_trace_context(header: &str) -> bool {
    [TRACE_PARENT, "tracestate", "baggage"].iter().any(|own| own.eq_ignore_ascii_case(header))
}

pub fn headers(fields: &[(&str, &str)]) -> Result<Headers> {
    let mut headers = Headers::new();
    fields.iter().try_for_each(|(name, value)| headers.append(name, value))?;
    Ok(headers)
}

pub fn check_capability(capability: &str) -> Result<&str> {
    if !is_capability(capability) {
        return Err(Error::Invalid(format!(
            "capability {capability:?} must be up to {CAPABILITY_WORDS_MAX} words of ASCII letters, \
                 digits, - and _, joined by dots, and have at most {CAPABILITY_BYTES_MAX} bytes"
        )));
    }
    Ok(capability)
}
