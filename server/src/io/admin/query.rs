//! Parses query parameters with the rules and error texts of nats-server.

use super::state::{Response, TEXT};
use ringbolt_protocol::nats::encode::quoted;
use std::borrow::Cow;
use std::num::IntErrorKind;

/// `a=1&b=2`.
pub(super) struct Query<'q>(pub &'q str);

impl Query<'_> {
    /// The first value of a parameter.
    pub(super) fn get(&self, key: &str) -> Option<Cow<'_, str>> {
        form_urlencoded::parse(self.0.as_bytes()).find(|(name, _)| name == key).map(|(_, value)| value)
    }

    /// The first value, unless it is empty.
    pub(super) fn text(&self, key: &str) -> Option<Cow<'_, str>> {
        self.get(key).filter(|text| !text.is_empty())
    }

    /// The query with only the parameters whose names are wanted.
    pub(super) fn only(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let pairs = form_urlencoded::parse(self.0.as_bytes()).filter(|(name, _)| is_wanted(name));
        form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish()
    }

    pub(super) fn boolean(&self, key: &str) -> Result<bool, Response> {
        match self.text(key).as_deref() {
            None | Some("0" | "f" | "F" | "false" | "False" | "FALSE") => Ok(false),
            Some("1" | "t" | "T" | "true" | "True" | "TRUE") => Ok(true),
            Some(text) => Err(wrong("boolean", key, "ParseBool", text, "invalid syntax")),
        }
    }

    /// Whether subscriptions are requested, and whether in detail.
    pub(super) fn details(&self, key: &str) -> Result<(bool, bool), Response> {
        if self.text(key).is_some_and(|text| text.eq_ignore_ascii_case("detail")) {
            return Ok((true, true));
        }
        Ok((self.boolean(key)?, false))
    }

    pub(super) fn integer(&self, key: &str) -> Result<i64, Response> {
        let Some(text) = self.text(key) else { return Ok(0) };
        text.parse()
            .map_err(|error: std::num::ParseIntError| wrong("int", key, "Atoi", &text, reason(error.kind())))
    }

    pub(super) fn number(&self, key: &str) -> Result<u64, Response> {
        let Some(text) = self.text(key) else { return Ok(0) };
        let parsed = if text.starts_with('+') { "+".parse() } else { text.parse() };
        parsed.map_err(|error: std::num::ParseIntError| {
            wrong("uint64", key, "ParseUint", &text, reason(error.kind()))
        })
    }
}

fn reason(kind: &IntErrorKind) -> &'static str {
    match kind {
        IntErrorKind::PosOverflow | IntErrorKind::NegOverflow => "value out of range",
        _ => "invalid syntax",
    }
}

fn wrong(kind: &str, key: &str, parser: &str, text: &str, reason: &str) -> Response {
    let text = quoted(text.as_bytes());
    (400, TEXT, format!("Error decoding {kind} for '{key}': strconv.{parser}: parsing {text}: {reason}"))
}
