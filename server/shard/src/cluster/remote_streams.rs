//! The streams of other clusters. A server remembers them while their cluster is unreachable, so that clients
//! do not take them for absent and create them again.
//!
//! A cluster announces a stream by its subjects and by the pattern of its acknowledgements, so the table
//! holds patterns. Each shard derives its copy from the notes about links.

use crate::base::ids::PublisherId;
use crate::base::reserved::DEAD_LETTERS;
use crate::base::task_requests::{RECORD_PATTERN, is_task_request};
use ringbolt_streams::group_protocol::GROUP_STREAM;
use ringbolt_streams::{mqtt_protocol, task_protocol};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The interest that shows that a cluster has streams at all.
pub const API_PATTERN: &str = "$JS.API.>";
/// The stream in which each cluster keeps the dead letters of an account.
pub const DEAD_LETTERS_STREAM: &str = "DEAD_LETTERS";
/// The pattern that announces a stream with the name `TASKS`.
pub const TASK_STREAM_PATTERN: &str = "$JS.ACK.TASKS.>";
/// The pattern that stands for the tasks of a leaf node. No message has this subject.
pub const TASK_LEAF_PATTERN: &str = "$RB.leaf-tasks";
/// No account has this name. Under it, a cluster's one pattern is the tags of its nodes, as JSON.
pub const NODES_ACCOUNT: &str = "";
/// Far above the streams that the memory of a cluster allows.
const PATTERNS_MAX: usize = 1 << 20;
/// The memory of an entry, excluding its text.
const ENTRY_BYTES: usize = 3 * size_of::<(RemotePattern, Sources)>() / 2;

/// The pattern by which a cluster announces that it has a stream.
pub fn pattern_of_stream(name: &str) -> String {
    format!("$JS.ACK.{name}.>")
}

/// The stream that a pattern names, if it does.
pub fn stream_in(pattern: &str) -> Option<&str> {
    pattern.strip_prefix("$JS.ACK.")?.strip_suffix(".>")
}

/// Whether the server creates a stream of this name in every cluster that needs it.
pub fn is_per_cluster(stream: &str) -> bool {
    [DEAD_LETTERS_STREAM, mqtt_protocol::STREAM, task_protocol::OUTPUT_STREAM, task_protocol::SCHEDULE_STREAM]
        .contains(&stream)
        || stream.starts_with(GROUP_STREAM)
}

/// Whether a stream's pattern is kept from other clusters, because each has such a stream of its own.
pub fn stays_in_cluster(pattern: &str) -> bool {
    pattern.starts_with(DEAD_LETTERS)
        || pattern.starts_with(task_protocol::JOBS)
        || pattern == RECORD_PATTERN
        || pattern == mqtt_protocol::SUBJECT
        || stream_in(pattern).is_some_and(is_per_cluster)
}

/// A pattern that the streams of another cluster listen to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct RemotePattern {
    pub account: String,
    pub pattern: String,
    pub cluster: String,
}

impl RemotePattern {
    fn first(account: &str, pattern: &str) -> RemotePattern {
        RemotePattern { account: account.to_owned(), pattern: pattern.to_owned(), cluster: String::new() }
    }

    /// Whether the table keeps such a pattern. The others repeat the name of a stream or a domain.
    pub fn is_kept(pattern: &str) -> bool {
        let is_request =
            |rest: &str| rest.starts_with("FC.") || rest.starts_with("SNAPSHOT.") || rest.ends_with(".API.>");
        stream_in(pattern).is_some()
            || !pattern.strip_prefix("$JS.").is_some_and(is_request) && !is_task_request(pattern)
    }

    /// Whether `cluster` names a leaf node with tasks. The file has such entries, but the table does not.
    pub fn is_of_leaf(&self) -> bool {
        self.pattern == TASK_LEAF_PATTERN
    }

    /// Whether a stream stores the messages that match the pattern.
    pub fn is_subject(&self) -> bool {
        self.pattern != API_PATTERN && stream_in(&self.pattern).is_none()
    }

    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.account.len() + self.pattern.len() + self.cluster.len()
    }
}

/// How this server knows of a pattern.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Sources {
    /// The outbound gateway that announces it now.
    pub gateway: Option<PublisherId>,
    /// A gateway has announced it to this server, and none has withdrawn it since.
    pub is_remembered: bool,
    /// The routes to nodes that remember it. This server may have been down when it was announced.
    pub routes: SmallVec<[PublisherId; 2]>,
}

/// The entries of one cluster, and those that name a stream.
#[derive(Debug, Default)]
struct Count {
    patterns: usize,
    streams: usize,
}

#[derive(Debug, Default)]
pub struct RemoteStreams {
    entries: BTreeMap<RemotePattern, Sources>,
    counts: BTreeMap<String, Count>,
    bytes: usize,
    /// The streams whose names or subjects another cluster has too. Only shard 0 counts them.
    pub conflicts: u64,
}

impl RemoteStreams {
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The number of streams in each cluster that has the API.
    pub fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        self.counts.iter().map(|(cluster, count)| (&**cluster, count.streams))
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Edits an entry, which exists only while it has a source. Returns whether it is remembered, if that has
    /// changed.
    pub fn edit(&mut self, key: &RemotePattern, edit: impl FnOnce(&mut Sources)) -> Option<bool> {
        let known = self.entries.remove(key);
        let existed = known.is_some();
        let mut sources = known.or((self.entries.len() < PATTERNS_MAX).then(Sources::default))?;
        let before = sources.is_remembered;
        edit(&mut sources);
        let change = Some(sources.is_remembered).filter(|&after| after != before);
        let exists = sources != Sources::default();
        if exists {
            self.entries.insert(key.clone(), sources);
        }
        if exists != existed {
            self.count(key, exists);
        }
        change
    }

    fn count(&mut self, key: &RemotePattern, is_added: bool) {
        let step = |count: &mut usize, by: usize| *count = if is_added { *count + by } else { *count - by };
        let count = self.counts.entry(key.cluster.clone()).or_default();
        step(&mut self.bytes, key.bytes());
        step(&mut count.patterns, 1);
        step(&mut count.streams, stream_in(&key.pattern).is_some().into());
        if count.patterns == 0 {
            self.counts.remove(&key.cluster);
        }
    }

    pub fn all(&self) -> impl Iterator<Item = (&RemotePattern, &Sources)> {
        self.entries.iter()
    }

    pub fn after(&self, key: &RemotePattern) -> Option<(&RemotePattern, &Sources)> {
        self.entries.range((Bound::Excluded(key), Bound::Unbounded)).next()
    }

    pub fn of_account(&self, account: &str) -> impl Iterator<Item = (&RemotePattern, &Sources)> {
        let rest = self.entries.range(RemotePattern::first(account, "")..);
        rest.take_while(move |(key, _)| key.account == account)
    }

    /// The entries that agree with a pattern up to the first wildcard of either, and so may overlap it.
    pub fn near<'a>(
        &'a self,
        account: &'a str,
        pattern: &str,
    ) -> impl Iterator<Item = (&'a RemotePattern, &'a Sources)> {
        let (mut starts, mut stem) = (Vec::new(), String::new());
        let mut tokens = pattern.split('.').peekable();
        while let Some(token) = tokens.next().filter(|token| !matches!(*token, "*" | ">")) {
            starts.extend([format!("{stem}*"), format!("{stem}>")]);
            stem += token;
            stem.extend(tokens.peek().map(|_| '.'));
        }
        starts.into_iter().chain([stem]).flat_map(move |start| {
            let rest = self.entries.range(RemotePattern::first(account, &start)..);
            rest.take_while(move |(key, _)| key.account == account && key.pattern.starts_with(&start))
        })
    }

    /// The entries of one pattern, in the order of their clusters' names.
    pub fn of_pattern(
        &self,
        account: &str,
        pattern: &str,
    ) -> impl Iterator<Item = (&RemotePattern, &Sources)> {
        let rest = self.entries.range(RemotePattern::first(account, pattern)..);
        rest.take_while(move |(key, _)| key.account == account && key.pattern == pattern)
    }
}
