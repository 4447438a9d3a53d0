//! The keys that the suspended tasks of one queue hold, and the tasks that wait behind them.
//!
//! A holder may stay suspended for any time, so each of its *followers* is owed a later deadline. Each
//! extension is a record of its own, and the holder may end before all are stored. No record would then show
//! a new leader that the rest have waited. A *mark* in the stream's bookmarks does, until the last is stored.
//! Keys are hashes, and tasks are named by their position.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::task::{Poll, ready};

use crate::machine::bookmarks::HELD_KEYS;
use crate::stream::tasks::site::Site;

#[derive(Debug, Default)]
pub struct Keys {
    /// The key that each task has kept through a suspension.
    held: BTreeMap<u64, u64>,
    /// The same pairs, with the key first.
    holders: BTreeSet<(u64, u64)>,
    /// The tasks to review once their key is held, each after that key.
    followers: BTreeSet<(u64, u64)>,
    /// The keys whose followers are being reviewed, each with the last position that has waited for it.
    followed: BTreeMap<u64, u64>,
    /// The tasks that have waited for a key, each after that key, until their later deadline is stored.
    owed: BTreeSet<(u64, u64)>,
    /// The keys with a mark, oldest first.
    marked: VecDeque<u64>,
}

impl Keys {
    /// Returns false if the task holds a key already.
    pub fn hold(&mut self, position: u64, key: u64) -> bool {
        if self.is_holder(position) {
            return false;
        }
        self.held.insert(position, key);
        self.holders.insert((key, position));
        self.followed.insert(key, u64::MAX);
        true
    }

    /// Returns the key that a task has held. The tasks up to `last` may have waited for it.
    pub fn release(&mut self, position: u64, last: impl FnOnce() -> u64) -> Option<u64> {
        let key = self.held.remove(&position)?;
        self.holders.remove(&(key, position));
        if !self.is_held(Some(key))
            && let Some(waited) = self.followed.get_mut(&key)
        {
            *waited = last();
        }
        Some(key)
    }

    /// Returns whether the task is owed an extension now. Otherwise it is as soon as another holds its key.
    pub fn follow(&mut self, position: u64, key: u64) -> bool {
        let has_waited = self.has_waited_for(Some(key), position);
        if has_waited { &mut self.owed } else { &mut self.followers }.insert((key, position));
        has_waited
    }

    pub fn unfollow(&mut self, position: u64, key: u64, stays_owed: bool) {
        if !stays_owed {
            self.owed.remove(&(key, position));
        }
        self.followers.remove(&(key, position));
    }

    /// Returns one follower of a held key, which is then owed an extension, or drops a key that has none
    /// left.
    pub fn next_follower(&mut self) -> Option<u64> {
        let (&key, &last) = self.followed.first_key_value()?;
        let Some(&(_, position)) = self.followers.range((key, 0)..=(key, last)).next() else {
            self.followed.pop_first();
            return None;
        };
        self.followers.remove(&(key, position));
        self.owed.insert((key, position));
        Some(position)
    }

    /// Marks the key that a task holds, if an extension is owed for it.
    pub fn mark(&mut self, capability: &str, holder: u64, site: &mut Site<'_, '_>) {
        if let Some(&key) = self.held.get(&holder).filter(|&&key| self.owes_extensions(key)) {
            set_mark(capability, key, Some(site.machine.counters.last), site);
            // A full disk makes the holder's end repeat.
            if self.marked.back() != Some(&key) {
                self.marked.push_back(key);
            }
        }
    }

    /// Removes the oldest marks, as far as their extensions are stored.
    pub fn unmark(&mut self, capability: &str, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(&key) = self.marked.front().filter(|&&key| !self.owes_extensions(key)) {
            if site.conditions.lacks_log_space() {
                return Poll::Pending;
            }
            set_mark(capability, key, None, site);
            self.marked.pop_front();
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }

    /// Takes over a mark that an earlier leader has left.
    pub fn take_over(&mut self, key: u64, last_follower: u64) {
        self.followed.insert(key, last_follower);
        self.marked.push_back(key);
    }

    /// Whether [`Keys::next_follower`] has work.
    pub fn is_reviewing(&self) -> bool {
        !self.followed.is_empty()
    }

    pub fn has_marks(&self) -> bool {
        !self.marked.is_empty()
    }

    pub fn is_holder(&self, position: u64) -> bool {
        self.held.contains_key(&position)
    }

    /// The first holder from a position on, and its key.
    pub fn next_holder(&self, from: u64) -> Option<(u64, u64)> {
        self.held.range(from..).next().map(|(&position, &key)| (position, key))
    }

    pub fn holder_of(&self, key: u64) -> Option<u64> {
        self.holders.range((key, 0)..=(key, u64::MAX)).next().map(|&(_, position)| position)
    }

    pub fn is_held(&self, key: Option<u64>) -> bool {
        key.and_then(|key| self.holder_of(key)).is_some()
    }

    /// Whether a task waits or has waited behind a held key. `key` is the one that it awaits.
    pub fn has_waited_for(&self, key: Option<u64>, position: u64) -> bool {
        self.is_held(key)
            || key.is_some_and(|key| {
                self.followed.get(&key) >= Some(&position) || self.owed.contains(&(key, position))
            })
    }

    /// Whether a task has waited for this key, and its later deadline is not stored yet.
    fn owes_extensions(&self, key: u64) -> bool {
        let has_any = |tasks: &BTreeSet<_>, last| tasks.range((key, 0)..=(key, last)).next().is_some();
        has_any(&self.owed, u64::MAX)
            || self.followed.get(&key).is_some_and(|&last| has_any(&self.followers, last))
    }
}

fn set_mark(capability: &str, key: u64, last_follower: Option<u64>, site: &mut Site<'_, '_>) {
    site.set_bookmarks(vec![HELD_KEYS.of(&(capability.into(), key)).change(last_follower)]);
}
