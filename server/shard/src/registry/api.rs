//! The registry's subjects and JSON requests, and their validation.

use ringbolt_protocol::duration::parse_duration;
use ringbolt_protocol::subject::Subject;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

pub const PREFIX: &str = "$REG.";
/// The subjects that [`Operation::of`] accepts.
pub const PATTERNS: [&str; 7] = [
    "$REG.register",
    "$REG.find",
    "$REG.get.*",
    "$REG.renew.*",
    "$REG.load.*",
    "$REG.leave.*",
    "$REG.call.>",
];
/// The prefix of calls on their way to an agent, followed by its inbox and the capability.
pub const INBOXES: &str = "$REG.agent.";
pub const EVENTS: &str = "$EVENTS.agent.";

pub const REQUEST_BYTES_MAX: usize = 16 << 10;
pub const INBOX_BYTES_MAX: usize = 64;
pub const SECOND: u64 = 1_000_000_000;
const CAPABILITIES_MAX: usize = 256;
const TEXT_BYTES_MAX: usize = 128;
const RESULTS_MAX: usize = 1000;
const LOAD_MAX: f64 = 1e15;

/// A request's subject, with the agent id or the capability in it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation<'a> {
    Register,
    Find,
    Get(&'a str),
    Renew(&'a str),
    Load(&'a str),
    Leave(&'a str),
    Call(&'a str),
}

impl Operation<'_> {
    pub fn of(subject: &[u8]) -> Option<Operation<'_>> {
        let rest = Subject::relaxed(subject.strip_prefix(PREFIX.as_bytes())?).ok()?.as_str();
        Some(match rest.split_once('.') {
            None if rest == "register" => Operation::Register,
            None if rest == "find" => Operation::Find,
            Some(("call", capability)) => Operation::Call(capability),
            Some((_, id)) if id.contains('.') => return None,
            Some(("get", id)) => Operation::Get(id),
            Some(("renew", id)) => Operation::Renew(id),
            Some(("load", id)) => Operation::Load(id),
            Some(("leave", id)) => Operation::Leave(id),
            _ => return None,
        })
    }
}

/// Whether the registry reads the payload of a message to this subject.
pub fn reads_payload(subject: &[u8]) -> bool {
    !matches!(Operation::of(subject), None | Some(Operation::Call(_)))
}

/// An error, with a code as in HTTP.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Refusal {
    pub code: u16,
    pub description: String,
}

/// A JSON text, or an error.
pub type Answer = Result<String, Refusal>;

pub fn refuse<T>(code: u16, description: impl Into<String>) -> Result<T, Refusal> {
    Err(Refusal { code, description: description.into() })
}

#[derive(Default, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Registration {
    pub name: String,
    pub version: String,
    pub caps: Vec<String>,
    pub zone: Option<String>,
    pub meta: Map<String, Value>,
    pub inbox: Option<String>,
    pub ttl: Option<Value>,
    pub load: f64,
    pub load_per_call: f64,
    pub healthy: Option<bool>,
}

impl Registration {
    pub fn parse(body: &[u8]) -> Result<Registration, Refusal> {
        let mut own: Registration = parse(body)?;
        if own.name.is_empty() {
            return refuse(400, "name is required");
        }
        let zone = own.zone.as_deref().unwrap_or_default();
        for (field, text) in [("name", &*own.name), ("version", &own.version), ("zone", zone)] {
            if text.len() > TEXT_BYTES_MAX || text.contains(char::is_control) {
                let rule = format!("at most {TEXT_BYTES_MAX} bytes and no control characters");
                return refuse(400, format!("{field} must have {rule}"));
            }
        }
        if own.inbox.as_ref().is_some_and(|inbox| inbox.contains('.') || !is_subject(inbox, INBOX_BYTES_MAX))
        {
            return refuse(
                400,
                format!("inbox must be one subject token of at most {INBOX_BYTES_MAX} bytes"),
            );
        }
        check_capabilities(own.caps.iter())?;
        check_load("load", own.load)?;
        check_load("load_per_call", own.load_per_call)?;
        own.caps.sort_unstable();
        own.caps.dedup();
        Ok(own)
    }

    pub fn ttl_nanos(&self) -> Result<Option<u64>, Refusal> {
        let Some(ttl) = &self.ttl else { return Ok(None) };
        let seconds = ttl.as_f64().map(|seconds| (seconds * SECOND as f64) as u64);
        match seconds.or_else(|| parse_duration(ttl.as_str()?)) {
            Some(nanos) if (SECOND / 10..=86_400 * SECOND).contains(&nanos) => Ok(Some(nanos)),
            _ => {
                refuse(400, "ttl must be from 100ms to 24h, as a number of seconds or a text such as \"30s\"")
            }
        }
    }
}

/// The body of a request that changes an agent.
#[derive(Default, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Report {
    pub lease: Option<String>,
    pub load: Option<f64>,
    pub healthy: Option<bool>,
}

impl Report {
    pub fn parse(body: &[u8]) -> Result<Report, Refusal> {
        let own: Report = parse(body)?;
        check_load("load", own.load.unwrap_or_default()).map(|()| own)
    }
}

#[derive(Default, Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    pub name: Option<String>,
    pub all: Vec<String>,
    pub any: Vec<String>,
    pub none: Vec<String>,
    pub health: Health,
    pub zone: Option<String>,
    pub pick: Pick,
    pub limit: Option<usize>,
    pub cursor: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    #[default]
    Healthy,
    Unhealthy,
    Any,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Pick {
    #[default]
    Least,
    Random,
    /// In a stable order, for paging.
    All,
}

impl Query {
    pub fn parse(body: &[u8]) -> Result<Query, Refusal> {
        let own: Query = parse(body)?;
        check_capabilities(own.all.iter().chain(&own.any).chain(&own.none))?;
        if !(1..=RESULTS_MAX).contains(&own.limit()) {
            return refuse(400, format!("limit must be from 1 to {RESULTS_MAX}"));
        }
        match own.pick {
            Pick::All if own.zone.is_some() => {
                refuse(400, "zone orders the results, so pick cannot be \"all\"")
            }
            Pick::Least | Pick::Random if own.cursor.is_some() => refuse(400, "cursor requires pick \"all\""),
            _ => Ok(own),
        }
    }

    pub fn limit(&self) -> usize {
        self.limit.unwrap_or(if self.pick == Pick::All { RESULTS_MAX } else { 10 })
    }
}

/// The body of a request without options.
#[derive(Default, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Empty {}

pub fn parse<T: DeserializeOwned + Default>(body: &[u8]) -> Result<T, Refusal> {
    match body.trim_ascii() {
        b"" => Ok(T::default()),
        json @ [b'{', ..] => {
            serde_json::from_slice(json).or_else(|error| refuse(400, format!("invalid request: {error}")))
        }
        _ => refuse(400, "the request must be a JSON object"),
    }
}

fn is_subject(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && Subject::new(text.as_bytes()).is_ok() && !text.contains(char::is_control)
}

fn check_capabilities<'a>(mut all: impl Iterator<Item = &'a String> + Clone) -> Result<(), Refusal> {
    if all.clone().count() > CAPABILITIES_MAX {
        return refuse(400, format!("a request may name at most {CAPABILITIES_MAX} capabilities"));
    }
    // The subject of a call must be valid for native clients too.
    let is_valid = |text: &str| is_subject(text, TEXT_BYTES_MAX) && text.split('.').count() <= 8;
    let Some(invalid) = all.find(|text| !is_valid(text)) else { return Ok(()) };
    let rule = format!("at most 8 tokens and {TEXT_BYTES_MAX} bytes, without spaces or wildcards");
    refuse(400, format!("the capability {invalid:?} must be a subject of {rule}"))
}

fn check_load(field: &str, load: f64) -> Result<(), Refusal> {
    match (0.0..=LOAD_MAX).contains(&load) {
        true => Ok(()),
        false => refuse(400, format!("{field} must be from 0 to {LOAD_MAX:e}")),
    }
}
