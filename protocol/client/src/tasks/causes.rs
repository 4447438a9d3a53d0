//! Finds the children whose failure has ended an attempt. A retry of their parent repeats only those.
//!
//! An [`Error`] has no room for a task's id, and `?` keeps only its text. So a job remembers the text of each
//! child's error that its handler has received. Among equal texts, the latest counts.

use super::names;
use super::status::{State, Status};
use crate::client::lock;
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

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
    /// By an error's text: the child's id, and the count of unrelated errors at that time.
    errors: BTreeMap<String, (String, u64)>,
    /// The children without a result in the last list.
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
            match &self.0 {
                Some(own) => drop(lock(own).errors.insert(text, (id.to_owned(), count.load(Relaxed)))),
                None => drop(count.fetch_add(1, Relaxed)),
            }
        }
        outcome
    }

    pub fn see_list(&self, children: &mut [Status]) {
        children.iter_mut().for_each(|child| child.witness = self.clone());
        let failed = children.iter().filter(|child| child.state == State::Failed && !child.deleted);
        if let Some(own) = &self.0 {
            lock(own).failed = failed.map(|child| child.id.clone()).collect();
        }
    }

    /// The children behind a failure, as far as they fit into the header.
    pub fn resolve(&self, reason: &str, cause: &Cause) -> Cause {
        let none = Mutex::default();
        let received = lock(self.0.as_deref().unwrap_or(&none));
        let child_of = |text: &str| {
            let (id, count) = received.errors.get(text)?;
            (*count == unrelated(text).load(Relaxed)).then_some(id)
        };
        let ids: BTreeSet<&String> = match cause {
            Cause::Sources(texts) => {
                texts.iter().map(String::as_str).chain([reason]).filter_map(child_of).collect()
            }
            Cause::Children(ids) => ids.iter().filter(|id| !id.is_empty()).collect(),
            Cause::LastWait => return Cause::LastWait,
        };
        let mut bytes = 0;
        let fits = |id: &&&String| {
            bytes += names::encode(id).len() + 1;
            bytes <= HEADER_BYTES_MAX
        };
        let fitting = Vec::from_iter(ids.iter().take_while(fits).map(|&id| id.clone()));
        let has_all = !received.failed.is_empty() && received.failed.iter().all(|id| ids.contains(id));
        if fitting.len() < ids.len() && has_all { Cause::LastWait } else { Cause::Children(fitting) }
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
    &UNRELATED[BuildHasherDefault::<DefaultHasher>::default().hash_one(text) as usize % UNRELATED.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_errors_name_the_latest_child_and_none_after_an_unrelated_task() {
        let error = Error::TaskFailed { reason: "exhausted".into(), error: "HTTP 502".into() };
        let job = Witness::new();
        let named = |reason: &str| job.resolve(reason, &Cause::Sources(Vec::new())).header();
        for id in ["card", "bank é"] {
            job.see::<()>(id, Err(error.clone())).unwrap_err();
        }
        assert_eq!(named(&error.to_string()).as_deref(), Some("bank%20%C3%A9"));
        assert_eq!(named(&format!("the bank is down, after: {error}")), None);
        Witness::default().see::<()>("other", Err(error.clone())).unwrap_err();
        assert_eq!(named(&error.to_string()), None);
    }

    #[test]
    fn long_list_stands_for_the_last_wait_only_if_it_has_all_of_its_failures() {
        let ids = Vec::from_iter((0..1000).map(|number| format!("child-{number}")));
        let job =
            Witness(Some(Arc::new(Mutex::new(Received { failed: ids.clone(), ..Received::default() }))));
        let named = |ids: &[String]| job.resolve("", &Cause::Children(ids.to_vec())).header().unwrap();
        assert_eq!(named(&ids), "*");
        assert!((4000..=HEADER_BYTES_MAX).contains(&named(&ids[1..]).len()));
    }
}
