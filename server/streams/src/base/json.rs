//! Requests as Go reads them: a member that is `null` is absent, and names are known in capitals too.

use super::codes;
use super::error::{Error, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// What is parsed in one go.
const REQUEST_BYTES_MAX: usize = 256 << 10;

/// Steps that it takes to read or write so many bytes of JSON.
pub fn steps(bytes: usize) -> usize {
    16 + bytes.min(REQUEST_BYTES_MAX) / 4
}

pub fn parse<T: DeserializeOwned>(text: &[u8], strict: bool) -> Result<T> {
    let invalid = |why: &dyn std::fmt::Display| {
        Error::new(codes::INVALID_JSON, format!("invalid JSON: {:.200}", why.to_string()))
    };
    if text.len() > REQUEST_BYTES_MAX {
        return Err(invalid(&"the request exceeds 256KiB"));
    }
    let text = if text.is_empty() { b"{}" } else { text };
    let object = serde_json::from_slice(text).map_err(|error| invalid(&error))?;
    let mut unknown = None;
    let note = |path: serde_ignored::Path<'_>| {
        if let serde_ignored::Path::Map { key, .. } = path {
            unknown.get_or_insert(key);
        }
    };
    let parsed =
        serde_ignored::deserialize(tidied(Value::Object(object)), note).map_err(|error| invalid(&error))?;
    match unknown.filter(|_| strict) {
        Some(key) => Err(invalid(&format_args!("json: unknown field {key:?}"))),
        None => Ok(parsed),
    }
}

/// Likewise; what does not look like JSON asks for nothing.
pub fn parse_optional<T: DeserializeOwned + Default>(text: &[u8], strict: bool) -> Result<T> {
    if matches!(text.trim_ascii_start(), [b'{' | b'[', ..]) { parse(text, strict) } else { Ok(T::default()) }
}

/// The path of the first member of a stored configuration that `T` does not have.
pub fn unknown_member<T: DeserializeOwned>(text: &str) -> Option<String> {
    let mut unknown = None;
    let note = |path: serde_ignored::Path<'_>| _ = unknown.get_or_insert_with(|| path.to_string());
    let parsed: Option<T> =
        serde_ignored::deserialize(&mut serde_json::Deserializer::from_str(text), note).ok();
    parsed.and(unknown)
}

pub fn is_empty(text: &[u8]) -> bool {
    text.is_empty() || matches!(text.trim_ascii(), [b'{', inner @ .., b'}'] if inner.trim_ascii().is_empty())
}

fn tidied(value: Value) -> Value {
    let member = |(mut name, value): (String, Value)| {
        name.make_ascii_lowercase();
        let value = if name == "metadata" { value } else { tidied(value) };
        (!value.is_null()).then_some((name, value))
    };
    match value {
        Value::Object(members) => Value::Object(members.into_iter().filter_map(member).collect()),
        Value::Array(items) => items.into_iter().map(tidied).collect(),
        other => other,
    }
}

/// An object without the members that are zero, empty or false (Go's `omitempty`), but for those named.
pub fn without_empty(mut value: Value, kept: &str) -> Value {
    let is_empty = |value: &Value| match value {
        Value::Null | Value::Bool(false) => true,
        Value::Array(items) => items.is_empty(),
        Value::Object(members) => members.is_empty(),
        other => other == 0 || other == "",
    };
    if let Value::Object(members) = &mut value {
        members.retain(|name, value| !is_empty(value) || kept.split(' ').any(|kept| kept == name));
    }
    value
}
