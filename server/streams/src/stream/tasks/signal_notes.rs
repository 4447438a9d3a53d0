//! The headers of a signal's record: who has sent it, and which question it has answered.
//!
//! The record `step` has no room for the notes of all taken signals.

use serde_json::Value;

use super::records::Block;
use crate::base::task_protocol::{Author, NOTE, decode};
use crate::base::task_relay::header_text;

/// The sender's name as a JSON string.
const USER: &str = "Task-User";
/// A leaf node may claim many long names. The last ones are those of the links, and so the most certain.
const NAMES_MAX: usize = 4;
const NAME_CHARS_MAX: usize = 256;

/// The sender of a request with these headers, in the form of a schedule's author. It may be empty.
pub fn user_of(block: &[u8]) -> String {
    let authors = Author::read_all(block);
    let last = &authors[authors.len().saturating_sub(NAMES_MAX)..];
    Vec::from_iter(last.iter().map(|author| format!("{:.NAME_CHARS_MAX$}", author.user))).join(" via ")
}

/// Both may be empty. The note is percent-encoded.
pub fn write(user: &str, note: &str) -> Vec<u8> {
    let user = if user.is_empty() { String::new() } else { Value::from(user).to_string() };
    Block::new(note.len()).text_if_any(USER, &user).text_if_any(NOTE, note).finish()
}

/// Sets the members `user` and `question` of a taken signal.
pub fn describe(block: &[u8], fields: &mut Value) {
    if let Some(user) = header_text(block, USER).and_then(|text| serde_json::from_str::<String>(text).ok()) {
        fields["user"] = user.into();
    }
    if let Some(note) = header_text(block, NOTE) {
        fields["question"] = decode(note.as_bytes()).into();
    }
}
