//! An index from parents to their unfinished children.
//!
//! A child may be in another queue than its parent, and may outlive it. So the index is keyed by the hash of
//! the parent's id, and needs no entry for the parent itself.

use std::collections::{BTreeMap, VecDeque};

use compact_str::CompactString;

use super::task::Place;

#[derive(Debug, Default)]
pub struct Children {
    /// The queue of each child, by the hash of its parent's id and its own position.
    queues: BTreeMap<(u128, u64), usize>,
    /// For each parent that has failed, or was canceled or retried, the next of those keys to review.
    orphans: VecDeque<(u128, u64)>,
    /// By proposal number, the parent of each awaited child whose retry is in the log. That parent does not
    /// wake meanwhile.
    retried: BTreeMap<u64, CompactString>,
}

impl Children {
    pub fn insert(&mut self, parent: u128, child: Place) {
        self.queues.insert((parent, child.position), child.queue);
    }

    /// Returns whether the task was counted as a child of this parent.
    pub fn remove(&mut self, parent: u128, child: Place) -> bool {
        self.queues.remove(&(parent, child.position)).is_some()
    }

    /// Has [`Children::next_orphan`] name all children of a parent.
    pub fn review(&mut self, parent: u128) {
        self.orphans.push_back((parent, 0));
    }

    /// Takes one step of the reviews, which may find a child. Returns `None` if all are done.
    pub fn next_orphan(&mut self) -> Option<Option<Place>> {
        let (parent, from) = self.orphans.pop_front()?;
        let child = self.of(parent, from).next();
        if let Some(child) = child {
            self.orphans.push_front((parent, child.position + 1));
        }
        Some(child)
    }

    pub fn add_retry(&mut self, proposal: u64, parent: CompactString) {
        self.retried.insert(proposal, parent);
    }

    pub fn take_retry(&mut self, proposal: u64) -> Option<CompactString> {
        self.retried.remove(&proposal)
    }

    pub fn has_retry(&self, parent: &str) -> bool {
        self.retried.values().any(|it| it == parent)
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The children of a parent from a position on.
    pub fn of(&self, parent: u128, from: u64) -> impl Iterator<Item = Place> {
        let children = self.queues.range((parent, from)..=(parent, u64::MAX));
        children.map(|(&(_, position), &queue)| Place { queue, position })
    }
}
