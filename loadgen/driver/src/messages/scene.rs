//! What the drivers of a run of messages share: above all its subjects and inboxes, written out once.
//!
//! Every run has a random token below `--prefix`, so runs on one server never receive each other's messages,
//! and one permission for the prefix covers them all.

use crate::payload::Pattern;
use crate::production::Path;
use crate::workload::Workload;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::AtomicU64;

pub struct Scene<'w> {
    pub workload: &'w Workload,
    pub pattern: Pattern,
    /// By subject: the deliveries that one of its messages causes.
    pub receivers: Vec<u32>,
    /// Deliveries by sender, for the windows of closed loops.
    pub delivered_of: Vec<AtomicU64>,
    /// As the user gave it.
    pub prefix: String,
    pub subjects: Vec<String>,
    /// What is published to, which a mapping may turn into the subject above.
    pub published: Vec<String>,
    /// Each matches exactly one subject.
    pub wildcards: Vec<String>,
    pub inboxes: Vec<String>,
    /// The queue group of each subject, with its options.
    pub groups: Vec<String>,
}

impl Scene<'_> {
    pub fn new(workload: &Workload) -> Scene<'_> {
        // A churner has a subject of its own.
        let count = workload.subjects.max(workload.publishers);
        let subject = |number, token: fn(Path) -> &'static str| {
            if workload.transport.production {
                // The rules of `production.conf` match subjects of three tokens.
                format!("{}-{number}.{}", workload.prefix, token(Path::of(number)))
            } else {
                workload.subject(number)
            }
        };
        Scene {
            workload,
            pattern: Pattern::new(workload.payload.largest()),
            receivers: workload.receivers(),
            delivered_of: (0..workload.publishers).map(|_| AtomicU64::new(0)).collect(),
            prefix: split(workload).0.to_owned(),
            subjects: (0..count).map(|number| subject(number, Path::delivered_token)).collect(),
            published: (0..count).map(|number| subject(number, Path::published_token)).collect(),
            wildcards: (0..count).map(|number| format!("{}.{number}.*", workload.prefix)).collect(),
            inboxes: (0..workload.publishers)
                .map(|number| format!("{}.inbox.{number}", workload.prefix))
                .collect(),
            groups: (0..workload.subjects).map(|number| group(workload, number)).collect(),
        }
    }
}

pub fn is_durable(workload: &Workload) -> bool {
    let mut options = workload.members.group.split(';').skip(1);
    options.next() == Some("ack") && options.any(|option| option == "durable")
}

/// The streams that the server creates for the run's groups.
pub fn durable_streams(workload: &Workload) -> Vec<String> {
    let subjects = if is_durable(workload) { workload.subjects } else { 0 };
    (0..subjects).map(|number| format!("GROUP_{}", durable_name(workload, number))).collect()
}

fn group(workload: &Workload, subject: u32) -> String {
    match workload.members.group.split_once(';') {
        Some((_, options)) if is_durable(workload) => {
            format!("{};{options}", durable_name(workload, subject))
        }
        _ => workload.members.group.clone(),
    }
}

/// A durable group has one pattern, and its name is that of a stream. So each run and subject needs its own.
fn durable_name(workload: &Workload, subject: u32) -> String {
    let name = workload.members.group.split(';').next().unwrap_or_default();
    format!("{name}-{}-{subject}", split(workload).1)
}

/// The user's prefix and the run's token.
fn split(workload: &Workload) -> (&str, &str) {
    workload.prefix.rsplit_once('.').unwrap_or((&workload.prefix, ""))
}

/// The prefix of one run's names. The token has a fixed length, which is part of every message's cost.
pub fn own_prefix(workload: &Workload) -> String {
    format!("{}.{:08x}", workload.prefix, RandomState::new().hash_one(()) as u32)
}
