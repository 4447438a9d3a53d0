//! The files of `protocol/scenarios`, as its README describes them, and their patterns.

use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

pub type Object = Map<String, Value>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub rule: String,
    #[expect(dead_code, reason = "a runner with a server plays every file")]
    needs: String,
    #[serde(default)]
    pub flags: Vec<String>,
    #[serde(default)]
    pub script: Vec<Object>,
    #[serde(default)]
    pub handler: BTreeMap<String, VecDeque<Vec<Object>>>,
    pub caller: Vec<Object>,
}

/// The members of an operation that the runner has not read yet. One that it never reads is unknown, and
/// fails the scenario.
pub struct Members(Object);

impl Members {
    pub fn new(object: Object) -> Members {
        Members(object)
    }

    /// An absent member is `None`, or a failure if `T` is not optional.
    pub fn take<T: DeserializeOwned>(&mut self, name: &str) -> T {
        let value = self.0.remove(name).unwrap_or_default();
        serde_json::from_value(value).unwrap_or_else(|error| panic!("member {name}: {error}"))
    }

    pub fn text(&mut self, name: &str) -> String {
        self.take(name)
    }

    pub fn optional(&mut self, name: &str) -> Option<String> {
        self.take(name)
    }

    pub fn flag(&mut self, name: &str) -> bool {
        self.take::<Option<bool>>(name).unwrap_or(false)
    }

    pub fn time(&mut self, name: &str) -> Option<Duration> {
        self.take::<Option<u64>>(name).map(Duration::from_millis)
    }

    pub fn rest(&mut self) -> Object {
        std::mem::take(&mut self.0)
    }
}

impl Drop for Members {
    fn drop(&mut self) {
        assert!(self.0.is_empty() || std::thread::panicking(), "unknown members: {:?}", self.0);
    }
}

pub fn fits(found: &Value, pattern: &Value) -> bool {
    let member_fits = |name: &str, pattern: &Value| match found {
        Value::Array(list) if name == "length" => *pattern == list.len(),
        Value::Object(object) if name == "length" => *pattern == object.len(),
        Value::Array(list) => list.get(name.parse::<usize>().unwrap()).is_some_and(|own| fits(own, pattern)),
        _ => found.get(name).is_some_and(|own| fits(own, pattern)),
    };
    match (found, pattern) {
        (_, Value::Object(members)) => members.iter().all(|(name, pattern)| member_fits(name, pattern)),
        (Value::Array(list), Value::Array(patterns)) => {
            list.len() == patterns.len() && list.iter().zip(patterns).all(|(own, pattern)| fits(own, pattern))
        }
        (Value::String(text), Value::String(part)) if part.starts_with('~') => text.contains(&part[1..]),
        _ => found == pattern,
    }
}

#[track_caller]
pub fn check(found: &Value, pattern: &Value) {
    assert!(fits(found, pattern), "expected {pattern}, found {found}");
}
