//! The configuration of a mirror or source: which stream (the *origin*) is copied, and how.

use super::shared::{NAME_BYTES_MAX, is_name};
use crate::base::error::{Error, Result, refuse};
use crate::base::json::without_empty;
use crate::base::time::Time;
use crate::base::transform::Transform;
use crate::base::{codes, filter};
use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const TRANSFORMS_MAX: usize = 32;

/// A subject transform from the pattern `src` to `dest`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mapping {
    pub src: String,
    pub dest: String,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Source {
    pub name: String,
    pub opt_start_seq: u64,
    pub opt_start_time: Option<Time>,
    pub filter_subject: String,
    pub subject_transforms: Vec<Mapping>,
    pub external: Option<External>,
    pub consumer: Option<SourceConsumer>,
}

/// The prefixes by which an origin in another account or domain is reached.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct External {
    pub api: String,
    pub deliver: String,
}

/// A consumer that the user has created on the origin.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceConsumer {
    pub name: String,
    pub deliver_subject: String,
}

/// The error codes and terms that differ between mirrors and sources.
struct Role {
    name: &'static str,
    participle: &'static str,
    filters: &'static str,
    invalid_name: u16,
    invalid_consumer: u16,
    filter_with_transforms: u16,
    invalid_transform: u16,
    overlapping_filters: u16,
}

const MIRROR: Role = Role {
    name: "mirror",
    participle: "mirrored",
    filters: "subject filters",
    invalid_name: 10142,
    invalid_consumer: 10213,
    filter_with_transforms: 10150,
    invalid_transform: 10154,
    overlapping_filters: 10152,
};

const SOURCE: Role = Role {
    name: "source",
    participle: "sourced",
    filters: "filters",
    invalid_name: 10141,
    invalid_consumer: 10215,
    filter_with_transforms: 10144,
    invalid_transform: 10146,
    overlapping_filters: 10147,
};

fn is_subject(text: &str) -> bool {
    filter::is_valid(text) && filter::is_literal(text)
}

/// The eight characters by which `Nats-Stream-Source` names an API prefix.
fn short_hash(text: &str) -> String {
    const DIGITS: &[u8] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let sum = digest(&SHA256, text.as_bytes());
    sum.as_ref()[..8].iter().map(|&byte| char::from(DIGITS[usize::from(byte) % DIGITS.len()])).collect()
}

impl Source {
    pub fn check(&self, is_mirror: bool) -> Result<()> {
        let role = if is_mirror { MIRROR } else { SOURCE };
        let Role { name: kind, participle, filters, .. } = role;
        let mappings = &self.subject_transforms;
        let is_filtered = !self.filter_subject.is_empty();
        self.check_access(kind, role.invalid_consumer)?;
        refuse! {
            !is_name(&self.name) || self.name.len() > NAME_BYTES_MAX
                => role.invalid_name, "{participle} stream name is invalid";
            is_filtered && !mappings.is_empty()
                => role.filter_with_transforms,
                "{kind} with multiple subject transforms cannot also have a single subject filter";
            is_filtered && !filter::is_valid(&self.filter_subject)
                => codes::STREAM_INVALID, "invalid subject";
            mappings.len() > TRANSFORMS_MAX
                => codes::STREAM_INVALID, "a {kind} is limited to {TRANSFORMS_MAX} transforms";
        }
        for (index, Mapping { src, dest }) in mappings.iter().enumerate() {
            Transform::new(src, dest).map_err(|reason| {
                Error::new(role.invalid_transform, format!("{kind} transform: {reason}"))
            })?;
            let overlaps = mappings[..index].iter().any(|other| filter::overlap(&other.src, src));
            refuse! { overlaps => role.overlapping_filters, "{kind} {filters} can not overlap"; }
        }
        Ok(())
    }

    /// Checks the options that determine how the origin is reached: `consumer` and `external`.
    fn check_access(&self, kind: &str, invalid_consumer: u16) -> Result<()> {
        if let Some(SourceConsumer { name, deliver_subject }) = &self.consumer {
            let has_selection =
                self.opt_start_seq > 0 || self.opt_start_time.is_some() || !self.filter_subject.is_empty();
            refuse! {
                has_selection || !is_name(name) || name.len() > NAME_BYTES_MAX || !is_subject(deliver_subject)
                    => invalid_consumer, "stream {kind} consumer config is invalid";
            }
        }
        if let Some(External { api, deliver }) = &self.external {
            refuse! {
                !is_subject(self.deliver_prefix())
                    => 10024, "stream external delivery prefix {deliver} must not contain wildcards";
                !is_subject(self.api())
                    => codes::STREAM_INVALID,
                    "stream external api prefix {api:?} must be a valid subject without wildcards";
                api == "$JS.API" => 10021, "stream external api prefix {api} must not overlap with $JS.API";
            }
        }
        Ok(())
    }

    /// Whether messages are copied through a consumer on the origin. Otherwise they are fetched from the
    /// origin directly.
    pub fn uses_consumer(&self) -> bool {
        self.external.is_some() || self.consumer.is_some()
    }

    /// The prefix of the origin's JetStream API.
    pub fn api(&self) -> &str {
        match &self.external {
            Some(external) if !external.api.is_empty() => &external.api,
            _ => "$JS.API",
        }
    }

    pub fn deliver_prefix(&self) -> &str {
        match &self.external {
            Some(external) if !external.deliver.is_empty() => &external.deliver,
            _ => "$JS",
        }
    }

    /// Returns the patterns that are copied, each with its transform. An empty `src` matches every subject,
    /// and an empty `dest` leaves the subject unchanged.
    pub fn mappings(&self) -> Vec<Mapping> {
        if self.subject_transforms.is_empty() {
            return vec![Mapping { src: self.filter_subject.clone(), dest: String::new() }];
        }
        self.subject_transforms.clone()
    }

    /// Identifies this source among the stream's sources by its name, filters and destinations.
    pub fn key(&self) -> String {
        let joined = |field: fn(Mapping) -> String| {
            let or_all = |text: String| if text.is_empty() { ">".to_owned() } else { text };
            self.mappings().into_iter().map(field).map(or_all).collect::<Vec<String>>().join("\x0c")
        };
        let mut name = self.name.clone();
        if let Some(external) = &self.external {
            name.push(':');
            name.push_str(&short_hash(&external.api));
        }
        if let Some(consumer) = &self.consumer {
            name.push_str(":C=");
            name.push_str(&consumer.name);
        }
        format!("{name} {} {}", joined(|mapping| mapping.src), joined(|mapping| mapping.dest))
    }

    /// Returns the JSON without empty members.
    pub fn shown(&self) -> Value {
        without_empty(json!(self), "")
    }
}
