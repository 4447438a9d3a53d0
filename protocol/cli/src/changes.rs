//! Applies flags to the configuration of a stream or a consumer. The parsers return the API's values.

use crate::failure::{Result, Status};
use crate::input;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

const UNLIMITED: &str = "unlimited";

type Parsed = std::result::Result<i64, String>;

pub fn nanoseconds(text: &str) -> Parsed {
    Ok(input::duration(text)?.as_nanos() as i64)
}

pub fn time_limit(text: &str) -> Parsed {
    limit(text, 0, nanoseconds(text))
}

pub fn size_limit(text: &str) -> Parsed {
    limit(text, -1, input::size(text).map_err(String::from))
}

pub fn count_limit(text: &str) -> Parsed {
    limit(text, -1, text.parse().ok().filter(|&count| count > 0).ok_or("expected a positive number".into()))
}

fn limit(text: &str, unlimited: i64, parsed: Parsed) -> Parsed {
    match text {
        UNLIMITED | "-1" => Ok(unlimited),
        _ => parsed.map_err(|problem| format!("{problem}, or '{UNLIMITED}'")),
    }
}

/// Replaces the members of `config` for which `flags` has a value, and keeps all others.
pub fn apply<T: Serialize + DeserializeOwned>(flags: &impl Serialize, config: &T) -> Result<T> {
    let mut config = json!(config);
    for (key, value) in json!(flags).as_object().into_iter().flatten().filter(|(_, value)| !value.is_null()) {
        config[key] = value.clone();
    }
    serde_json::from_value(config).map_err(|error| Status::Usage.because(error))
}

pub fn require_any(flags: &impl Serialize) -> Result {
    match json!(flags).as_object().is_some_and(|members| members.values().all(Value::is_null)) {
        true => Err(Status::Usage.because("give a setting to change: see --help")),
        false => Ok(()),
    }
}
