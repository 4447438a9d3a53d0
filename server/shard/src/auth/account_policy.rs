//! An account's subject mappings, trace sampling and limits, from a configuration file or a JWT.

use crate::base::reserved;
use ringbolt_protocol::nats::link::is_word;
use ringbolt_protocol::subject::{Subject, is_literal};
use ringbolt_protocol::transform::Transform;
use ringbolt_streams::AccountLimits;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit on an account's mappings. Each publish is compared with those that have wildcards.
pub const MAPPINGS_MAX: usize = 4096;
const DESTINATIONS_MAX: usize = 256;
const TRACE_DESTINATION_BYTES_MAX: usize = 1024;

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AccountPolicy {
    pub mappings: Vec<SubjectMapping>,
    pub trace: Option<TraceSampling>,
    /// Only from a file. The limits of a JWT are part of each grant.
    pub limits: ClientLimits,
    /// Stream limits by number of replicas. Only from a JWT.
    pub stream_tiers: Option<BTreeMap<u8, AccountLimits>>,
}

/// `None` is unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClientLimits {
    pub connections: Option<u32>,
    pub leaf_nodes: Option<u32>,
    /// Per connection.
    pub subscriptions: Option<u32>,
    pub payload_bytes: Option<u32>,
}

/// Traces this percentage of the messages that have a sampled `traceparent`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TraceSampling {
    pub destination: String,
    pub percent: u8,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SubjectMapping {
    pub(crate) source: String,
    pub(crate) destinations: Vec<Destination>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Destination {
    pub subject: String,
    /// In percent.
    pub weight: u8,
    /// The cluster in which it applies. Empty for all clusters without destinations of their own.
    pub cluster: String,
}

impl SubjectMapping {
    pub fn new(source: &str, destinations: Vec<Destination>) -> Result<SubjectMapping, &'static str> {
        if source.is_empty() || destinations.iter().any(|destination| destination.subject.is_empty()) {
            return Err("a mapping needs a source subject and a destination subject");
        }
        if destinations.len() > DESTINATIONS_MAX {
            return Err("a mapping is limited to 256 destinations");
        }
        Transform::new(source, "")?;
        for destination in &destinations {
            destination.transform(source)?;
            let alike = || destinations.iter().filter(|other| other.cluster == destination.cluster);
            if alike().filter(|other| other.subject == destination.subject).count() > 1 {
                return Err("a mapping lists a destination twice");
            }
            if alike().map(|other| u32::from(other.weight)).sum::<u32>() > 100 {
                return Err("the weights of a mapping exceed 100%");
            }
        }
        Ok(SubjectMapping { source: source.to_owned(), destinations })
    }
}

impl Destination {
    pub(crate) fn transform(&self, source: &str) -> Result<Transform, &'static str> {
        Transform::new(source, &self.subject)
    }
}

/// Whether trace events can be published to a subject.
pub fn is_trace_destination(subject: &[u8]) -> bool {
    subject.len() <= TRACE_DESTINATION_BYTES_MAX
        && is_word(subject)
        && Subject::relaxed(subject).is_ok_and(|subject| is_literal(subject.as_str()))
        && !reserved::refuses_reports(subject)
}
