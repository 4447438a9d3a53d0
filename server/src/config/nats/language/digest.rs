//! The digest by which nats-server identifies a configuration, regardless of its comments and order.

use super::value::{Entry, Node, Value};
use serde_json::Value as Json;
use sha2::{Digest, Sha256};

/// SHA-256 of the entries as JSON, as Go writes it.
pub fn digest(entries: &[Entry]) -> String {
    let text = block(entries).to_string();
    // Go escapes JSON so that it can be embedded in HTML.
    let text = [
        ('<', "\\u003c"),
        ('>', "\\u003e"),
        ('&', "\\u0026"),
        ('\u{2028}', "\\u2028"),
        ('\u{2029}', "\\u2029"),
    ]
    .iter()
    .fold(text, |text, (letter, escaped)| text.replace(*letter, escaped));
    let digest = Sha256::digest(text + "\n");
    digest.iter().fold("sha256:".to_owned(), |text, byte| format!("{text}{byte:02x}"))
}

fn block(entries: &[Entry]) -> Json {
    entries.iter().map(|entry| (entry.key.clone(), json(&entry.node))).collect()
}

fn json(node: &Node) -> Json {
    match &node.value {
        Value::Text(text) => text.as_str().into(),
        Value::Number(number) => (*number).into(),
        // Go writes whole numbers without a decimal point.
        Value::Float(float) if float.fract() == 0.0 && float.abs() < 1e15 => (*float as i64).into(),
        Value::Float(float) => (*float).into(),
        Value::Bool(value) => (*value).into(),
        // No key accepts a date.
        Value::Date => Json::Null,
        Value::List(nodes) => nodes.iter().map(json).collect(),
        Value::Block(entries) => block(entries),
    }
}
