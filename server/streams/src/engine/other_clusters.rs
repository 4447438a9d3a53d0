//! The entry points with which a host that has gateways decides whether a request is for another cluster.

use super::client_input::no_responders;
use super::entry_points::{INTAKE_STEPS, Streams};
use crate::api::subjects::{self, RequestKind, Verb};
use crate::base::codes;
use crate::base::error::Error;
use crate::base::filter::{is_valid, overlap};
use crate::base::json::REQUEST_BYTES_MAX;
use crate::base::time::Clock;
use crate::config::metadata_records::satisfies;
use crate::config::native::NativeBody;
use crate::config::stream::SUBJECTS_MAX;
use crate::context::host::{Host, Incoming};
use crate::context::input::Input;
use serde_json::Value;

/// A placement with more tags is left to this cluster.
const TAGS_MAX: usize = 64;

/// What a request needs that this cluster does not have.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unresolved<'a> {
    Stream(&'a str),
    /// The stream that stores a subject.
    Subject(String),
    /// A stream is to be created or updated.
    Change {
        /// The name of a stream that is to be created.
        new_stream: Option<&'a str>,
        /// The cluster in its placement, or empty.
        cluster: String,
        nodes: WantedNodes,
        /// The subjects that it does not have yet.
        subjects: Vec<String>,
    },
}

/// The nodes that a stream's configuration asks for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedNodes {
    pub tags: Vec<String>,
    count: usize,
}

impl WantedNodes {
    /// Whether a cluster whose nodes have these tags can hold the stream.
    pub fn are_among(&self, nodes: &[Vec<String>]) -> bool {
        nodes.iter().filter(|tags| satisfies(tags, &self.tags)).count() >= self.count
    }
}

/// Why no cluster carries out a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The stream is in this cluster, to which there is no gateway now.
    Unreachable(String),
    NameInUse,
    /// An update places a stream in another cluster.
    Move,
    SubjectsOverlap,
}

/// The cluster, the nodes and the subjects in a configuration. The catalogue refuses an invalid one later.
fn placement_and_subjects(name: &str, payload: &[u8]) -> (String, WantedNodes, Vec<String>) {
    let body = match NativeBody::read(payload) {
        Some(body) => body.to_json(),
        None => serde_json::from_slice(payload).unwrap_or(Value::Null),
    };
    // A restore has the configuration in a member.
    let config = body.get("config").unwrap_or(&body);
    let listed = config["subjects"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut subjects: Vec<String> =
        listed.take(SUBJECTS_MAX).filter(|subject| is_valid(subject)).map(str::to_owned).collect();
    if subjects.is_empty() && config["mirror"].is_null() && config["sources"][0].is_null() {
        subjects.push(name.to_owned());
    }
    let tags = config["placement"]["tags"].as_array().filter(|tags| tags.len() <= TAGS_MAX);
    let nodes = WantedNodes {
        tags: tags.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect(),
        count: config["num_replicas"].as_u64().unwrap_or(1).max(1) as usize,
    };
    (config["placement"]["cluster"].as_str().unwrap_or_default().to_owned(), nodes, subjects)
}

impl Streams {
    /// Returns `None` if this cluster can decide a request by itself.
    #[doc(hidden)]
    pub fn unresolved<'a>(&self, account: &str, subject: &'a str, payload: &[u8]) -> Option<Unresolved<'a>> {
        let target = subjects::read(subject)?;
        // The catalogue refuses a longer request without reading it.
        let payload = if payload.len() > REQUEST_BYTES_MAX { b"" } else { payload };
        let known = self.engine.directory.serving(account, target);
        match (target.kind, known) {
            (RequestKind::Call(Verb::Names | Verb::List, _), _) => {
                let filter: Value = serde_json::from_slice(payload).ok()?;
                let subject = filter["subject"].as_str().filter(|subject| is_valid(subject))?;
                let is_elsewhere = self.overlapping(account, subject, &mut 0).is_none();
                is_elsewhere.then(|| Unresolved::Subject(subject.to_owned()))
            }
            (RequestKind::Call(Verb::Create, _), None)
            | (RequestKind::Call(Verb::Update, "stream_update"), Some(_)) => {
                let (cluster, nodes, mut subjects) = placement_and_subjects(target.stream, payload);
                subjects.retain(|subject| known.is_none_or(|listing| !listing.subjects.contains(subject)));
                Some(Unresolved::Change {
                    new_stream: known.is_none().then_some(target.stream),
                    cluster,
                    nodes,
                    subjects,
                })
            }
            (_, None) if !target.stream.is_empty() => Some(Unresolved::Stream(target.stream)),
            _ => None,
        }
    }

    /// The tags of each member of this cluster, or `None` on a standalone server. Call this on shard 0.
    #[doc(hidden)]
    pub fn member_tags(&self) -> Option<Vec<Vec<String>>> {
        let tags = self.engine.cluster.metadata.members().map(|(_, record)| record.profile.tags.clone());
        self.common.network.is_enabled.then(|| tags.collect())
    }

    /// Sets whether this node may form a cluster without any other. Call this on shard 0.
    #[doc(hidden)]
    pub fn set_alone(&mut self, is_alone: bool) {
        self.common.network.is_alone = is_alone;
    }

    /// Whether the stream exists, and does not hold the records of tasks.
    #[doc(hidden)]
    pub fn is_ordinary(&self, account: &str, name: &str) -> bool {
        self.engine.directory.get(account, name).is_some_and(|listing| !listing.holds_tasks)
    }

    /// The name of a stream with a subject that overlaps the pattern. Adds its work to `comparisons`.
    #[doc(hidden)]
    pub fn overlapping(&self, account: &str, pattern: &str, comparisons: &mut usize) -> Option<&str> {
        let mut listings = self.engine.directory.of(account);
        let found = listings.find(|listing| {
            *comparisons += listing.subjects.len();
            listing.subjects.iter().any(|subject| overlap(subject, pattern))
        });
        Some(&found?.name)
    }

    /// Answers an API call with an error, and any other request with status 503.
    #[doc(hidden)]
    pub fn refuse(
        &mut self,
        request: Incoming<'_>,
        why: Refusal,
        host: &mut dyn Host,
        clock: Clock,
    ) -> usize {
        let error = match why {
            Refusal::Unreachable(cluster) => Error::new(
                codes::NO_LEADER,
                format!("JetStream system temporarily unavailable: cluster {cluster:?} is unreachable"),
            ),
            Refusal::NameInUse => Error::new(10058, "stream name already in use in another cluster"),
            Refusal::Move => Error::new(10052, "a stream cannot move to another cluster: mirror it there"),
            Refusal::SubjectsOverlap => {
                Error::new(codes::SUBJECTS_OVERLAP, "subjects overlap with an existing stream")
            }
        };
        let input = Input::from(request);
        self.enter(host, clock, INTAKE_STEPS, |_, turn| match subjects::response_kind(input.subject) {
            Some(kind) => turn.answer(input.reply().within(input.account), kind, Err(error)),
            None => no_responders(input, turn),
        })
    }
}
