//! The results of tools, escaped, and bounded so that they fit a model's context.

use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_cli::failure::{Failure, Status};
use ringbolt_cli::output::{message_json, with_bytes};
use ringbolt_client::Message;
use ringbolt_protocol::text;
use rmcp::ErrorData;
use rmcp::handler::server::tool::IntoCallToolResult;
use rmcp::model::{CallToolResponse, CallToolResult};
use serde_json::{Value, json};
use std::time::Duration;

const RESULT_BYTES_MAX: usize = 16 << 10;
/// Leaves space for the position of a page and for the result around it.
const PAGE_BYTES_MAX: usize = RESULT_BYTES_MAX - 256;
/// For the other fields of a page, if they compete with its payload.
const FIELDS_BYTES_MAX: usize = 12 << 10;
/// The payload shown for a message in a list, and for a single message.
pub const PREVIEW_BYTES: usize = 1 << 10;
pub const PAYLOAD_BYTES: usize = 10 << 10;

/// A JSON object.
pub struct Reply(pub Value);

/// An error that the model sees and can react to.
pub struct Problem(pub String);

pub type Outcome<T = Reply> = Result<T, Problem>;

impl<E: Into<Failure>> From<E> for Problem {
    fn from(error: E) -> Problem {
        Problem(error.into().message)
    }
}

impl IntoCallToolResult for Reply {
    fn into_call_tool_result(self) -> Result<CallToolResponse, ErrorData> {
        Ok(CallToolResult::structured(fit(escaped(self.0), RESULT_BYTES_MAX)).into())
    }
}

impl IntoCallToolResult for Problem {
    fn into_call_tool_result(self) -> Result<CallToolResponse, ErrorData> {
        Ok(CallToolResult::structured_error(fit(escaped(json!({ "error": self.0 })), RESULT_BYTES_MAX))
            .into())
    }
}

/// Checks a numeric argument.
pub fn bounded(name: &str, given: Option<usize>, default: usize, max: usize) -> Outcome<usize> {
    match given.unwrap_or(default) {
        value if (1..=max).contains(&value) => Ok(value),
        value => Err(Status::Usage.because(format!("{name} must be from 1 to {max}, not {value}")).into()),
    }
}

pub fn limit(given: Option<usize>) -> Outcome<usize> {
    bounded("limit", given, 10, 100)
}

/// Checks how long a tool may wait for an answer.
pub fn wait(seconds: Option<usize>) -> Outcome<Duration> {
    Ok(Duration::from_secs(bounded("seconds", seconds, 30, 600)? as u64))
}

pub fn start_of(text: &str, bytes_max: usize) -> &str {
    &text[..text.floor_char_boundary(bytes_max)]
}

pub fn is_inside_character(text: &[u8], offset: usize) -> bool {
    matches!(text.get(offset), Some(0x80..=0xbf))
}

/// A message without its payload.
pub fn message_fields(message: &Message) -> Value {
    let mut object = message_json(&Message { payload: Default::default(), ..message.clone() });
    object.as_object_mut().expect("an object").remove("payload");
    object
}

/// Adds the start of a payload to an item of a list.
pub fn preview(mut object: Value, payload: &[u8]) -> Value {
    let end = str::from_utf8(payload)
        .map_or(PREVIEW_BYTES.min(payload.len()), |text| text.floor_char_boundary(PREVIEW_BYTES));
    object["payload_bytes"] = payload.len().into();
    if end < payload.len() {
        object["truncated"] = true.into();
    }
    with_bytes(object, "payload", &payload[..end])
}

/// Adds as much of a payload as fits a result after escaping, and returns how many bytes that is.
pub fn page(mut fields: Value, payload: &[u8], is_text: bool) -> (Value, usize) {
    let mut end = payload.len().min(PAYLOAD_BYTES);
    loop {
        let mut page = fields.clone();
        if is_text {
            while is_inside_character(payload, end) {
                end -= 1;
            }
            page["payload"] = String::from_utf8_lossy(&payload[..end]).into();
        } else {
            page["payload_base64"] = BASE64_STANDARD.encode(&payload[..end]).into();
        }
        if end < payload.len() {
            page["truncated"] = true.into();
        }
        if shown_bytes(&page) <= PAGE_BYTES_MAX {
            return (page, end);
        }
        if shown_bytes(&fields) > FIELDS_BYTES_MAX {
            fields = shortened(fields, FIELDS_BYTES_MAX);
        } else {
            end = end * 3 / 4;
        }
    }
}

/// Bounds an object that becomes a part of a result.
pub fn shortened(object: Value, bytes_max: usize) -> Value {
    if shown_bytes(&object) <= bytes_max { object } else { fit(escaped(object), bytes_max) }
}

fn shown_bytes(value: &Value) -> usize {
    escape(value).to_string().len()
}

/// Changes the values themselves, because a host decodes JSON's escapes before a model reads them.
fn escaped(result: Value) -> Value {
    let mut shown = escape(&result);
    if shown != result {
        shown["escaped"] = true.into();
    }
    shown
}

fn escape(value: &Value) -> Value {
    match value {
        Value::String(string) => text::lines(string).into(),
        Value::Array(items) => items.iter().map(escape).collect(),
        Value::Object(members) => {
            members.iter().map(|(key, member)| (text::line(key), escape(member))).collect()
        }
        other => other.clone(),
    }
}

/// Drops items from the end of the result's longest list. If one item is still too large, clips its parts.
fn fit(mut result: Value, bytes_max: usize) -> Value {
    let mut length_max = bytes_max;
    loop {
        let mut excess = result.to_string().len().saturating_sub(bytes_max);
        if excess == 0 {
            return result;
        }
        result["truncated"] = true.into();
        let members = result.as_object_mut().expect("a result is an object");
        let lists = members.values_mut().filter_map(Value::as_array_mut).filter(|list| list.len() > 1);
        if let Some(list) = lists.max_by_key(|list| list.len()) {
            while excess > 0 && list.len() > 1 {
                excess = excess.saturating_sub(list.pop().map_or(0, |item| item.to_string().len()));
            }
        } else {
            length_max /= 2;
            members.values_mut().for_each(|member| clip(member, length_max));
        }
    }
}

fn clip(value: &mut Value, length_max: usize) {
    match value {
        Value::String(text) => text.truncate(text.floor_char_boundary(length_max)),
        Value::Array(items) => {
            items.truncate(length_max);
            items.iter_mut().for_each(|item| clip(item, length_max));
        }
        Value::Object(members) => {
            let kept = std::mem::take(members).into_iter().filter(|(key, _)| key.len() <= length_max);
            *members = kept.take(length_max).collect();
            members.values_mut().for_each(|member| clip(member, length_max));
        }
        _ => {}
    }
}
