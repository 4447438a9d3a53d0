//! The subjects of one account: who wants which, and what was found so far.

use crate::base::ids::HashSeed;
use crate::router::subjects::{Quota, SubjectId, Subjects};
use crate::router::{MatchSet, Router, Stale};
use ringbolt_protocol::subject::{Pattern, Subject};
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

/// Patterns, nodes or subjects that are given back in a turn.
const PARTS_AT_ONCE: usize = 2048;

#[derive(Debug)]
pub struct Namespace {
    pub router: Router,
    pub subjects: Subjects,
}

impl Namespace {
    pub fn new(hash_seed: HashSeed, quota: Rc<Quota>) -> Namespace {
        let subjects = Subjects::new(hash_seed, quota);
        Namespace { router: Router::new(hash_seed), subjects }
    }

    /// The text of a subject, its hash, and who wants it.
    #[inline]
    pub fn route(&mut self, subject: SubjectId) -> (&str, u64, &MatchSet) {
        self.subjects.route(subject, &self.router)
    }

    /// Recounts the patterns and the subjects. Returns how often these are pinned.
    pub fn check(&self) -> u64 {
        self.router.check();
        self.subjects.check()
    }

    /// Interest in a pattern changed: what was found for it is not true any more.
    pub fn invalidate(&mut self, pattern: Pattern<'_>) {
        if Router::staleness(pattern) == Stale::One {
            // A pattern without wildcards is a subject.
            self.subjects.invalidate(Subject::trusted(pattern.as_str()));
        }
    }
}

/// What was known of accounts that went, given back piece by piece: it may be much.
#[derive(Default)]
pub struct Removed(VecDeque<Box<dyn Iterator<Item = ()>>>);

impl Removed {
    pub fn add(&mut self, space: Namespace) {
        self.0.push_back(Box::new(space.router.into_parts().chain(space.subjects.into_parts())));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Gives a piece back.
    pub fn give_back(&mut self) {
        if self.0.front_mut().is_some_and(|parts| parts.take(PARTS_AT_ONCE).count() < PARTS_AT_ONCE) {
            self.0.pop_front();
        }
    }
}

impl fmt::Debug for Removed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Removed of {}", self.0.len())
    }
}
