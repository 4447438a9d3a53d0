//! Reads a server's answers, and words those that are wrong.

use crate::dialect::Message;
use crate::transport::printable;
use ringbolt_protocol::decimal;
use serde_json::Value;

/// What an error contains if the server has refused something, and would do so again.
pub const REFUSED: &str = "the server refused: ";
/// What the headers begin with if nobody has subscribed to the subject of a request.
pub const NO_RESPONDERS: &str = "NATS/1.0 503";

/// The number that a subject ends in.
pub fn token(subject: &[u8]) -> Option<u64> {
    number(subject.rsplit(|&byte| byte == b'.').next()?)
}

pub fn number(digits: &[u8]) -> Option<u64> {
    decimal::parse(digits, 19)
}

#[cold]
pub fn unexpected(wanted: &str, message: &Message<'_>) -> String {
    let answer: Value = serde_json::from_slice(message.payload).unwrap_or_default();
    if let (Some(description), code) = (answer["error"]["description"].as_str(), &answer["error"]["err_code"])
    {
        let code = code.as_u64().map(|code| format!(" {code}")).unwrap_or_default();
        return format!("expected {wanted}, got the error{code}: {}", printable(description));
    }
    let parts = [message.subject, message.reply.unwrap_or_default(), message.headers, message.payload];
    let shown = |part: &[u8]| match str::from_utf8(part) {
        Ok(text) => printable(text),
        Err(_) => format!("({} bytes)", part.len()),
    };
    format!("expected {wanted}, got {}", parts.map(shown).join(" ").trim_end())
}
