//! Parses JSON requests as Go does: a `null` member counts as absent, and member names are case-insensitive.

use super::codes;
use super::error::{Error, Result};
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Limits the size of a request, because parsing cannot be interrupted.
pub const REQUEST_BYTES_MAX: usize = 256 << 10;

/// The cost in budget steps of parsing or writing this many bytes of JSON.
pub fn steps(bytes: usize) -> usize {
    16 + bytes.min(REQUEST_BYTES_MAX) / 4
}

/// Parses a JSON object. Empty text counts as `{}`. If `strict` is set, an unknown member is an error.
pub fn parse<T: DeserializeOwned>(text: &[u8], strict: bool) -> Result<T> {
    let invalid = |reason: &dyn std::fmt::Display| {
        Error::new(codes::INVALID_JSON, format!("invalid JSON: {:.200}", reason.to_string()))
    };
    if text.len() > REQUEST_BYTES_MAX {
        return Err(invalid(&"the request exceeds 256KiB"));
    }
    let text = if text.is_empty() { b"{}" } else { text };
    let object = serde_json::from_slice(text).map_err(|error| invalid(&error))?;
    let mut unknown = None;
    let mut on_unknown = |path: serde_ignored::Path<'_>| {
        if let serde_ignored::Path::Map { key, .. } = path {
            unknown.get_or_insert(key);
        }
    };
    let parsed =
        convert(normalised(Value::Object(object)), &mut on_unknown).map_err(|error| invalid(&error))?;
    match unknown.filter(|_| strict) {
        Some(key) => Err(invalid(&format_args!("json: unknown field {key:?}"))),
        None => Ok(parsed),
    }
}

/// Parses a configuration that a server wrote. Names must match exactly, and unknown members are ignored.
pub(crate) fn parse_stored<T: DeserializeOwned>(text: &str) -> serde_json::Result<T> {
    from_stored(serde_json::from_str(text)?)
}

/// Like [`parse_stored`], for a part of a larger text.
pub(crate) fn from_stored<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    convert(value, &mut |_| ())
}

/// All functions here share this deserializer, because each further one would compile another copy of `T`'s
/// visitor.
fn convert<T: DeserializeOwned>(
    value: Value,
    on_unknown: &mut dyn FnMut(serde_ignored::Path<'_>),
) -> serde_json::Result<T> {
    serde_ignored::deserialize(value, on_unknown)
}

/// Like [`parse`], but returns the default for text that does not start like a JSON object or array.
pub fn parse_optional<T: DeserializeOwned + Default>(text: &[u8], strict: bool) -> Result<T> {
    if matches!(text.trim_ascii_start(), [b'{' | b'[', ..]) { parse(text, strict) } else { Ok(T::default()) }
}

/// Returns the path of a member of a stored configuration that `T` does not have. Returns `None` if
/// there is no such member or the text cannot be parsed.
pub fn unknown_member<T: DeserializeOwned>(text: &str) -> Option<String> {
    let mut unknown = None;
    let mut on_unknown = |path: serde_ignored::Path<'_>| {
        unknown.get_or_insert_with(|| path.to_string());
    };
    let parsed: Option<T> = convert(serde_json::from_str(text).ok()?, &mut on_unknown).ok();
    parsed.and(unknown)
}

/// Whether the text is empty or an object without members.
pub fn is_empty(text: &[u8]) -> bool {
    text.is_empty() || matches!(text.trim_ascii(), [b'{', inner @ .., b'}'] if inner.trim_ascii().is_empty())
}

/// Lowercases member names and removes `null` members, except inside `metadata`, which holds user data.
fn normalised(value: Value) -> Value {
    let member = |(mut name, value): (String, Value)| {
        name.make_ascii_lowercase();
        let value = if name == "metadata" { value } else { normalised(value) };
        (!value.is_null()).then_some((name, value))
    };
    match value {
        Value::Object(members) => Value::Object(members.into_iter().filter_map(member).collect()),
        Value::Array(items) => items.into_iter().map(normalised).collect(),
        other => other,
    }
}

/// Removes an object's members that are null, zero, empty or false, like Go's `omitempty`. `kept` lists the
/// names of the exceptions, separated by spaces.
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
