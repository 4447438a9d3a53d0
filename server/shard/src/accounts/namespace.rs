//! One account's router and subject cache.

use crate::base::ids::HashSeed;
use crate::router::subjects::{Quota, SubjectId, Subjects};
use crate::router::{MatchSet, Router};
use ringbolt_protocol::subject::{Pattern, Subject};
use std::collections::VecDeque;
use std::fmt;
use std::rc::Rc;

/// Patterns, nodes or subjects freed per turn.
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

    /// A subject's text, hash and match set.
    #[inline]
    pub fn match_set(&mut self, subject: SubjectId) -> (&str, u64, &MatchSet) {
        self.subjects.match_set(subject, &self.router)
    }

    /// Verifies the totals and returns the number of pins.
    pub fn check(&self) -> u64 {
        self.router.check();
        self.subjects.check()
    }

    /// Invalidates cached match sets after interest in a pattern changed.
    pub fn invalidate(&mut self, pattern: Pattern<'_>) {
        if !pattern.has_wildcard() {
            // A pattern without wildcards is a subject. The router handles wildcards by generation.
            self.subjects.invalidate(Subject::trusted(pattern.as_str()));
        }
    }
}

/// Namespaces of removed accounts. They can be large, so they are freed incrementally.
#[derive(Default)]
pub struct Removed(VecDeque<Box<dyn Iterator<Item = ()>>>);

impl Removed {
    pub fn add(&mut self, namespace: Namespace) {
        self.0.push_back(Box::new(namespace.router.into_parts().chain(namespace.subjects.into_parts())));
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Frees one increment.
    pub fn give_back(&mut self) {
        if self.0.front_mut().is_some_and(|parts| parts.take(PARTS_AT_ONCE).count() < PARTS_AT_ONCE) {
            self.0.pop_front();
        }
    }
}

impl fmt::Debug for Removed {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Removed({})", self.0.len())
    }
}
