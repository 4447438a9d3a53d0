//! Finds the children whose failure has ended an attempt. A retry of their parent repeats only those.
//!
//! An [`Error`] has no room for a task's id, and `?` keeps only its text. So a job remembers the text of each
//! child's error that its handler has received. A text that several children share names none of them,
//! because the handler may have made up for any one, whose work must not be done after all.

use super::names;
use crate::client::lock;
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex};

/// The server takes no longer list.
const HEADER_BYTES_MAX: usize = 4096;

/// Counts the errors of tasks that are no job's children, by the hash of their text. Otherwise a fallback
/// that calls such a task, and fails with the same words, would name the child that it has replaced.
static UNRELATED: [AtomicU64; 256] = [const { AtomicU64::new(0) }; 256];

/// What a failure knows about its origin.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The texts of an error's sources.
    Sources(Vec<String>),
    /// The ids of children.
    Children(Vec<String>),
    /// All failed children of the last wait.
    LastWait,
}

/// What a handler has learned about the failures of its children.
#[derive(Default, Debug)]
pub struct Received {
    /// By an error's text: the child's id unless several share it, and the count of unrelated errors.
    errors: BTreeMap<String, (Option<String>, u64)>,
    /// The failed children in the last list.
    failed: Vec<String>,
}

/// Ties a handle or a status to the job whose child it is. It takes no part in comparisons.
#[derive(Clone, Default)]
pub struct Witness(Option<Arc<Mutex<Received>>>);

impl Witness {
    pub fn new() -> Witness {
        Witness(Some(Arc::default()))
    }

    /// Passes on the outcome of the task with this id.
    pub fn see<T>(&self, id: &str, outcome: Result<T>) -> Result<T> {
        if let Err(error @ (Error::TaskFailed { .. } | Error::TaskCanceled)) = &outcome {
            let text = error.to_string();
            let count = unrelated(&text);
            let Some(own) = &self.0 else {
                count.fetch_add(1, Relaxed);
                return outcome;
            };
            let errors = &mut lock(own).errors;
            let is_unique = errors.get(&text).is_none_or(|(earlier, _)| earlier.as_deref() == Some(id));
            errors.insert(text, (is_unique.then(|| id.to_owned()), count.load(Relaxed)));
        }
        outcome
    }

    /// Notes the ids of the failed children in a list that the handler has read.
    pub fn see_list(&self, failed: Vec<String>) {
        if let Some(own) = &self.0 {
            lock(own).failed = failed;
        }
    }

    /// The children behind a failure, as far as they fit into the header, and whether one is left in doubt.
    pub fn resolve(&self, reason: &str, cause: &Cause) -> (Cause, bool) {
        let none = Mutex::default();
        let received = lock(self.0.as_deref().unwrap_or(&none));
        let mut is_in_doubt = false;
        let child_of = |text: &str| {
            let (id, count) = received.errors.get(text)?;
            let id = id.as_ref().filter(|_| *count == unrelated(text).load(Relaxed));
            is_in_doubt |= id.is_none();
            id
        };
        let ids: BTreeSet<&String> = match cause {
            Cause::Sources(texts) => {
                texts.iter().map(String::as_str).chain([reason]).filter_map(child_of).collect()
            }
            Cause::Children(ids) => ids.iter().filter(|id| !id.is_empty()).collect(),
            Cause::LastWait => return (Cause::LastWait, false),
        };
        let mut bytes = 0;
        let fits = |id: &&&String| {
            bytes += names::encode(id).len() + 1;
            bytes <= HEADER_BYTES_MAX
        };
        let fitting = Vec::from_iter(ids.iter().take_while(fits).map(|&id| id.clone()));
        let has_all = !received.failed.is_empty() && received.failed.iter().all(|id| ids.contains(id));
        let is_last_wait = fitting.len() < ids.len() && has_all;
        (if is_last_wait { Cause::LastWait } else { Cause::Children(fitting) }, is_in_doubt)
    }
}

impl Cause {
    pub fn header(&self) -> Option<String> {
        match self {
            Cause::Children(ids) if !ids.is_empty() => {
                Some(Vec::from_iter(ids.iter().map(|id| names::encode(id))).join(" "))
            }
            Cause::LastWait => Some("*".to_owned()),
            _ => None,
        }
    }
}

impl PartialEq for Witness {
    fn eq(&self, _: &Witness) -> bool {
        true
    }
}

impl Eq for Witness {}

impl std::fmt::Debug for Witness {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("..")
    }
}

fn unrelated(text: &str) -> &'static AtomicU64 {
    static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    &UNRELATED[HASHER.hash_one(text) as usize % UNRELATED.len()]
}
