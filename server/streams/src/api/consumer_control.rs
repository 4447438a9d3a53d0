//! The bodies of the requests that pause, unpin and reset a consumer.

use super::subjects::Verb;
use crate::base::codes;
use crate::base::error::{Result, refuse};
use crate::base::json::{parse, parse_optional};
use crate::base::time::Time;
use crate::config::consumer_options::check_group_name;
use crate::config::stream::SEQUENCE_MAX;
use crate::context::input::Input;
use ringbolt_protocol::headers;
use serde::Deserialize;
use serde_json::{Map, Value};

/// The header by which a mirror or source detects that its origin was deleted and created again.
pub const STREAM_IDENTITY: &str = "Nats-Stream-Identity";

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Pause {
    pub pause_until: Option<Time>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Unpin {
    pub group: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Reset {
    pub seq: u64,
    #[serde(rename = "nats-stream-identity")]
    pub identity: Option<String>,
}

#[derive(Debug)]
pub enum Control {
    Pause(Pause),
    Unpin(Unpin),
    Reset(Reset),
}

impl Control {
    pub fn read(verb: Verb, text: &[u8], strict: bool) -> Result<Control> {
        match verb {
            Verb::Pause => parse_optional(text, strict).map(Control::Pause),
            Verb::Unpin => {
                let unpin: Unpin = parse(text, false)?;
                refuse! {
                    unpin.group.is_empty()
                        => codes::INVALID_JSON, "invalid JSON: consumer group not specified";
                }
                check_group_name(&unpin.group).map(|()| Control::Unpin(unpin))
            }
            _ => {
                let reset: Reset = parse(text, strict)?;
                refuse! {
                    reset.seq >= SEQUENCE_MAX
                        => codes::INVALID_RESET, "invalid reset: seq must be below {SEQUENCE_MAX}";
                }
                Ok(Control::Reset(reset))
            }
        }
    }
}

/// Returns the payload for a call. Calls have no headers, so the [`STREAM_IDENTITY`] header becomes a member
/// of the JSON body.
pub fn body_of(verb: Verb, input: Input<'_>) -> Vec<u8> {
    if matches!(verb, Verb::Define | Verb::DefineDurable | Verb::Reset)
        && let Some(identity) = headers::find(input.headers, STREAM_IDENTITY)
        && let Ok(mut body) = parse::<Map<String, Value>>(input.payload, false)
    {
        body.insert(STREAM_IDENTITY.to_owned(), String::from_utf8_lossy(identity).into());
        return Value::Object(body).to_string().into();
    }
    input.payload.to_vec()
}
