//! A stream that another one copies: as its mirror, or as one of its sources.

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
        let (role, [name, both, destination, overlap]) = if is_mirror {
            ("mirror", [10142, 10150, 10154, 10152])
        } else {
            ("source", [10141, 10144, 10146, 10147])
        };
        let (copied, filters) =
            if is_mirror { ("mirrored", "subject filters") } else { ("sourced", "filters") };
        let (mappings, is_filtered) = (&self.subject_transforms, !self.filter_subject.is_empty());
        self.check_access(role, if is_mirror { 10213 } else { 10215 })?;
        refuse! {
            !is_name(&self.name) || self.name.len() > NAME_BYTES_MAX
                => name, "{copied} stream name is invalid";
            is_filtered && !mappings.is_empty()
                => both, "{role} with multiple subject transforms cannot also have a single subject filter";
            is_filtered && !filter::is_valid(&self.filter_subject) => codes::STREAM_INVALID, "invalid subject";
            mappings.len() > TRANSFORMS_MAX => codes::STREAM_INVALID, "a {role} is limited to {TRANSFORMS_MAX} transforms";
        }
        for (place, Mapping { src, dest }) in mappings.iter().enumerate() {
            Transform::new(src, dest)
                .map_err(|why| Error::new(destination, format!("{role} transform: {why}")))?;
            let overlaps = mappings[..place].iter().any(|other| filter::overlap(&other.src, src));
            refuse! { overlaps => overlap, "{role} {filters} can not overlap"; }
        }
        Ok(())
    }

    fn check_access(&self, role: &str, bad_consumer: u16) -> Result<()> {
        if let Some(SourceConsumer { name, deliver_subject }) = &self.consumer {
            let selects =
                self.opt_start_seq > 0 || self.opt_start_time.is_some() || !self.filter_subject.is_empty();
            refuse! {
                selects || !is_name(name) || name.len() > NAME_BYTES_MAX || !is_subject(deliver_subject)
                    => bad_consumer, "stream {role} consumer config is invalid";
            }
        }
        if let Some(External { api, deliver }) = &self.external {
            refuse! {
                !is_subject(self.deliver_prefix())
                    => 10024, "stream external delivery prefix {deliver} must not contain wildcards";
                !is_subject(self.api())
                    => codes::STREAM_INVALID, "stream external api prefix {api:?} must be a valid subject without wildcards";
                api == "$JS.API" => 10021, "stream external api prefix {api} must not overlap with $JS.API";
            }
        }
        Ok(())
    }

    /// Otherwise the origin hands its messages over directly.
    pub fn uses_consumer(&self) -> bool {
        self.external.is_some() || self.consumer.is_some()
    }

    pub fn api(&self) -> &str {
        self.external.as_ref().filter(|own| !own.api.is_empty()).map_or("$JS.API", |own| &own.api)
    }

    pub fn deliver_prefix(&self) -> &str {
        self.external.as_ref().filter(|own| !own.deliver.is_empty()).map_or("$JS", |own| &own.deliver)
    }

    /// Which subjects are copied, and what they become.
    pub fn mappings(&self) -> Vec<Mapping> {
        if self.subject_transforms.is_empty() {
            return vec![Mapping { src: self.filter_subject.clone(), dest: String::new() }];
        }
        self.subject_transforms.clone()
    }

    /// What tells it from the stream's other sources: name, filters and destinations.
    pub fn key(&self) -> String {
        let all = |of: fn(Mapping) -> String| {
            let or_all = |text: String| if text.is_empty() { ">".to_owned() } else { text };
            self.mappings().into_iter().map(of).map(or_all).collect::<Vec<String>>().join("\x0c")
        };
        let mut name = self.name.clone();
        name.extend(self.external.as_ref().map(|own| format!(":{}", short_hash(&own.api))));
        name.extend(self.consumer.as_ref().map(|own| format!(":C={}", own.name)));
        format!("{name} {} {}", all(|mapping| mapping.src), all(|mapping| mapping.dest))
    }

    pub fn shown(&self) -> Value {
        without_empty(json!(self), "")
    }
}
