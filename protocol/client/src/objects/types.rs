//! The configuration of a store and the descriptions of its objects.

use crate::error::{Error, Result};
use crate::message::format_time;
use crate::streams::{Storage, StoredMessage};
use base64::prelude::{BASE64_URL_SAFE, Engine};
use serde::{Deserialize, Deserializer, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;

/// Zero selects the default: no limits, and three replicas in a cluster.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    pub bucket: String,
    pub description: String,
    #[serde(with = "serde_nanos")]
    pub max_age: Duration,
    pub max_bytes: i64,
    pub storage: Storage,
    pub num_replicas: usize,
    /// Whether the server compresses the stored data.
    pub compression: bool,
}

/// What the writer of an object chooses. A name alone converts to this.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Meta {
    pub name: String,
    pub description: String,
    pub headers: BTreeMap<String, Vec<String>>,
    pub metadata: BTreeMap<String, String>,
    /// Zero selects 128 KiB, or the server's largest payload if that is less.
    pub chunk_bytes: usize,
}

impl<T: AsRef<str>> From<T> for Meta {
    fn from(name: T) -> Meta {
        Meta { name: name.as_ref().into(), ..Meta::default() }
    }
}

/// The record of an object.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Info {
    pub name: String,
    #[serde(default, deserialize_with = "or_default")]
    pub description: String,
    #[serde(default, deserialize_with = "header_values")]
    pub headers: BTreeMap<String, Vec<String>>,
    #[serde(default, deserialize_with = "or_default")]
    pub metadata: BTreeMap<String, String>,
    #[serde(default, deserialize_with = "or_default")]
    pub options: Options,
    pub bucket: String,
    /// Identifies the chunks of this version.
    #[serde(default, deserialize_with = "or_default")]
    pub nuid: String,
    #[serde(default, deserialize_with = "or_default")]
    pub size: u64,
    #[serde(default, deserialize_with = "or_default")]
    pub chunks: u64,
    /// `SHA-256=` and the hash in URL-safe Base64.
    #[serde(default, deserialize_with = "or_default")]
    pub digest: String,
    /// When the record was stored, in RFC 3339. In the result of a write, it is the client's time.
    #[serde(default, deserialize_with = "or_default")]
    pub mtime: String,
    #[serde(default, deserialize_with = "or_default")]
    pub deleted: bool,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    #[serde(deserialize_with = "or_default")]
    pub max_chunk_size: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<Link>,
}

/// The target of a link. The name is empty in a link to a whole store.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Link {
    pub bucket: String,
    #[serde(default, deserialize_with = "or_default")]
    pub name: String,
}

impl Info {
    pub(super) fn parse(record: &StoredMessage) -> Result<Info> {
        let info = serde_json::from_slice(&record.payload).map_err(|error| {
            Error::Protocol(format!("the object record on {:?} is invalid: {error}", record.subject))
        })?;
        Ok(Info { mtime: format_time(record.time)?, ..info })
    }
}

pub(super) fn format_digest(hash: &Sha256) -> String {
    format!("SHA-256={}", BASE64_URL_SAFE.encode(hash.clone().finalize()))
}

/// Some clients write `null` for an absent field.
fn or_default<'a, D: Deserializer<'a>, T: Deserialize<'a> + Default>(input: D) -> Result<T, D::Error> {
    Option::deserialize(input).map(Option::unwrap_or_default)
}

/// nats-py writes a header's value without a list around it.
fn header_values<'a, D: Deserializer<'a>>(input: D) -> Result<BTreeMap<String, Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Values {
        One(String),
        Many(Vec<String>),
    }
    let headers: BTreeMap<String, Values> = or_default(input)?;
    let as_list = |(name, values)| match values {
        Values::One(value) => (name, vec![value]),
        Values::Many(values) => (name, values),
    };
    Ok(headers.into_iter().map(as_list).collect())
}
