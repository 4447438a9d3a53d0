//! One page of a list's counts, by capability, state and error.
//!
//! A count has pages like a list, and its client adds them up. So no request runs for long, even if it has to
//! read a million errors, and the server keeps nothing between two of them.

use std::collections::BTreeMap;

use compact_str::CompactString;
use ringbolt_protocol::tasks::error_patterns::{pattern, shared, why};
use serde_json::{Value, json};

use super::records::State;
use crate::base::json::without_empty;

/// The JSON of a group, without its texts.
const GROUP_BYTES: usize = 96;
/// JSON may spell a byte of an error with this many.
const ESCAPE_BYTES: usize = 6;

/// The capability, the state, and the pattern of the error.
type Key = (CompactString, &'static str, Option<String>);

#[derive(Debug, Default)]
struct Group {
    tasks: u64,
    /// The words that all of its errors share.
    error: Option<String>,
}

#[derive(Debug, Default)]
pub struct Counts {
    groups: BTreeMap<Key, Group>,
    bytes: usize,
}

fn label(state: State, is_waiting: bool) -> &'static str {
    match state {
        State::Submitted if is_waiting => "delayed",
        State::Working if is_waiting => "suspended",
        state => state.name(),
    }
}

impl Counts {
    pub fn add(&mut self, capability: &str, state: State, is_waiting: bool, tasks: u64) {
        self.group((capability.into(), label(state, is_waiting), None)).tasks += tasks;
    }

    pub fn add_status(&mut self, status: &Value, by_error: bool) {
        let text = |member: &str| status[member].as_str().unwrap_or_default();
        let state = State::parse(text("state")).expect("a status has a state");
        let has_started = status["attempt"] != 0 || status.get("step").is_some();
        let reason = status["reason"].as_str().filter(|_| by_error);
        let error = reason.map(|reason| why(reason, status["error"].as_str(), has_started));
        let pattern = error.as_ref().map(|error| pattern(error, text("id")));
        let label = label(state, status.get("waiting").is_some());
        let error_bytes = error.as_ref().map_or(0, String::len);
        let group = self.group((text("capability").into(), label, pattern));
        group.tasks += 1;
        group.error = shared(group.error.take().into_iter().chain(error));
        if group.tasks == 1 {
            self.bytes += 2 * ESCAPE_BYTES * error_bytes;
        }
    }

    /// The most that the JSON takes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn to_json(&self) -> Value {
        let describe = |((capability, state, pattern), Group { tasks, error }): (&Key, &Group)| {
            let group = json!({
                "capability": capability, "state": state, "error": error, "pattern": pattern, "count": tasks,
            });
            without_empty(group, "")
        };
        self.groups.iter().map(describe).collect()
    }

    fn group(&mut self, key: Key) -> &mut Group {
        let bytes = GROUP_BYTES + key.0.len();
        self.groups.entry(key).or_insert_with(|| {
            self.bytes += bytes;
            Group::default()
        })
    }
}
