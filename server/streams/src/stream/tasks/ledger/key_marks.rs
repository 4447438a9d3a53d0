//! Marks the keys whose followers are owed a later deadline.
//!
//! Each extension is a record of its own, so the key's holder may end before all are stored. No record would
//! then show a new leader that the rest have waited. A bookmark of the stream does, until the last is stored.

use std::ops::Bound::{Excluded, Unbounded};
use std::task::{Poll, ready};

use super::state::{Ledger, Place};
use crate::machine::command::Position;
use crate::stream::tasks::site::Site;

/// The capability and the key's hash follow. The tasks up to the bookmark's sequence have waited.
const MARK_PREFIX: &str = " held key ";

fn parse(name: &str) -> Option<(&str, u64)> {
    let (capability, key) = name.strip_prefix(MARK_PREFIX)?.split_once(' ')?;
    Some((capability, key.parse().ok()?))
}

fn propose(capability: &str, key: u64, position: Option<Position>, site: &mut Site<'_, '_>) {
    site.set_bookmarks(vec![(format!("{MARK_PREFIX}{capability} {key}"), position)]);
}

impl Ledger {
    /// Marks the key that a task holds, if an extension is owed for it.
    pub(super) fn mark_key(&mut self, holder: Place, site: &mut Site<'_, '_>) {
        let queue = &mut self.queues[holder.queue];
        if let Some(&key) = queue.held_keys.get(&holder.position).filter(|&&key| queue.owes_extensions(key)) {
            let position = Position { sequence: site.machine.counters.last, ..Position::default() };
            propose(&queue.capability, key, Some(position), site);
            // A full disk makes the holder's end repeat.
            if queue.marked_keys.back() != Some(&key) {
                queue.marked_keys.push_back(key);
            }
        }
    }

    /// Removes the oldest marks, as far as their extensions are stored.
    pub(super) fn unmark_keys(&mut self, queue: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        let queue = &mut self.queues[queue];
        while let Some(&key) = queue.marked_keys.front().filter(|&&key| !queue.owes_extensions(key)) {
            if site.conditions.lacks_log_space() {
                return Poll::Pending;
            }
            propose(&queue.capability, key, None, site);
            queue.marked_keys.pop_front();
            ready!(site.turn.budget.take(2));
        }
        Poll::Ready(())
    }

    /// Takes over the marks of earlier leaders.
    pub(super) fn load_marks(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(last) = self.last_loaded_mark.take()
            && let Some((name, position)) = site
                .machine
                .counters
                .positions
                .range::<str, _>((Excluded(MARK_PREFIX.max(&last)), Unbounded))
                .next()
            && let Some((capability, key)) = parse(name)
        {
            let queue = self.wake_queue(capability);
            self.queues[queue].followed_keys.insert(key, position.sequence);
            self.queues[queue].marked_keys.push_back(key);
            self.last_loaded_mark = Some(name.clone());
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(())
    }
}
