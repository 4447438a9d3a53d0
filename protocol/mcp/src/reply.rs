//! The results of tools, escaped, and bounded so that they fit a model's context.

use ringbolt_cli::failure::{Failure, Status};
use ringbolt_cli::output::{message_json, with_bytes};
use ringbolt_client::Message;
use ringbolt_protocol::text;
use rmcp::ErrorData;
use rmcp::handler::server::tool::IntoCallToolResult;
use rmcp::model::{CallToolResponse, CallToolResult};
use serde_json::{Value, json};

const RESULT_BYTES_MAX: usize = 16 << 10;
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
        Ok(CallToolResult::structured(fit(escaped(self.0))).into())
    }
}

impl IntoCallToolResult for Problem {
    fn into_call_tool_result(self) -> Result<CallToolResponse, ErrorData> {
        Ok(CallToolResult::structured_error(fit(escaped(json!({ "error": self.0 })))).into())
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

pub fn with_payload(mut object: Value, payload: &[u8], bytes_max: usize) -> Value {
    let end = str::from_utf8(payload)
        .map_or(bytes_max.min(payload.len()), |text| text.floor_char_boundary(bytes_max));
    object["payload_bytes"] = payload.len().into();
    if end < payload.len() {
        object["truncated"] = true.into();
    }
    with_bytes(object, "payload", &payload[..end])
}

pub fn message(message: &Message, bytes_max: usize) -> Value {
    let mut object = message_json(&Message { payload: Default::default(), ..message.clone() });
    object.as_object_mut().expect("an object").remove("payload");
    with_payload(object, &message.payload, bytes_max)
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
fn fit(mut result: Value) -> Value {
    let mut length_max = RESULT_BYTES_MAX;
    loop {
        let mut excess = result.to_string().len().saturating_sub(RESULT_BYTES_MAX);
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
