//! Keeps the failed jobs in the dead-letter stream: unroutable messages give way, and then new dead letters
//! are refused. The leader refuses, or proposes ordinary removals, so replicas of every version stay equal.

use super::state::EvictionCandidates;
use crate::base::error::{Result, STREAM_FULL};
use crate::base::filter::Filter;
use crate::base::task_protocol::AS_CONFIGURED_KEY;
use crate::base::time::SECOND;
use crate::config::stream::{Discard, StreamConfig};
use crate::context::turn::Turn;
use crate::index::messages::Messages;
use crate::machine::command::{Command, Message, Purge};
use crate::stream::state::Stream;
use crate::stream::waiters::Waiter;
use std::task::{Poll, ready};

const UNROUTABLE: &str = "$DLQ.unroutable.";
const ALL_UNROUTABLE: &str = "$DLQ.unroutable.>";
const CANDIDATES_MAX: usize = 16 << 10;
/// How often the host is asked to review the size of a stream that may still have a default.
const REVIEW_NANOS: u64 = 60 * SECOND;

impl EvictionCandidates {
    fn search(&mut self, messages: &Messages, end: u64, turn: &mut Turn<'_>) -> Poll<()> {
        while self.oldest.front().is_some_and(|&(sequence, _)| is_gone(sequence, messages)) {
            ready!(turn.budget.take(1));
            self.oldest.pop_front();
        }
        let filter = Filter::new([ALL_UNROUTABLE]);
        while self.searched < end && self.oldest.len() < CANDIDATES_MAX {
            ready!(turn.budget.take(1));
            let mut range = self.searched..end;
            let found = messages.next(&filter, &mut range, &mut turn.budget);
            self.searched = range.start;
            self.oldest.extend(ready!(found).map(|entry| (entry.sequence, messages.size_of(entry))));
        }
        Poll::Ready(())
    }

    /// Takes candidates until they free `needed` bytes or none is left. Returns them and their total size.
    fn take(&mut self, needed: u64, messages: &Messages, turn: &mut Turn<'_>) -> (Vec<(u64, u64)>, u64) {
        let mut taken = Vec::new();
        let mut freed = 0;
        while freed < needed
            && let Some((sequence, size)) = self.oldest.pop_front()
        {
            turn.budget.charge(1);
            if !is_gone(sequence, messages) {
                taken.push((sequence, size));
                freed += size;
            }
        }
        (taken, freed)
    }
}

/// An administrator may have replayed or purged a candidate.
fn is_gone(sequence: u64, messages: &Messages) -> bool {
    messages.contains(sequence) == Poll::Ready(false)
}

pub(super) fn evicts_unroutable(config: &StreamConfig) -> bool {
    config.holds_dead_letters() && config.max_bytes > 0 && !config.sealed
}

fn is_as_configured(config: &StreamConfig) -> bool {
    config.metadata.get(AS_CONFIGURED_KEY).is_some_and(|value| value == "true")
}

impl Stream {
    /// Whether this is the leader of dead letters that will soon refuse failed jobs.
    pub fn is_nearly_full_of_dead_letters(&self) -> bool {
        let config = &self.machine.config;
        evicts_unroutable(config)
            && self.is_serving()
            && self.machine.messages.bytes > config.max_bytes as u64 / 5 * 4
            && !(config.discard == Discard::Old && is_as_configured(config))
            && self.publishing.as_ref().is_some_and(|publishing| publishing.unroutable.oldest.is_empty())
    }

    /// Has the host give the stream its share of the storage, once it is a quarter full.
    fn review_size(&mut self, turn: &mut Turn<'_>) {
        let config = &self.machine.config;
        let may_grow = !is_as_configured(config) && self.machine.messages.bytes > config.max_bytes as u64 / 4;
        if may_grow && self.publishing().size_review_at <= turn.clock.now {
            self.publishing().size_review_at = turn.clock.now + REVIEW_NANOS;
            turn.host.prepare_dead_letters(self.account(), 1);
        }
    }

    /// Searches ahead for eviction candidates. Returns when to run again.
    pub(super) fn find_unroutable(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        if !evicts_unroutable(&self.machine.config) || !self.is_serving() {
            return None;
        }
        let candidates = &mut self.publishing.get_or_insert_default().unroutable;
        if candidates.search(&self.machine.messages, self.machine.end(), turn).is_ready() {
            return None;
        }
        Some(if turn.budget.is_spent() { 0 } else { turn.clock.now + SECOND })
    }

    /// Proposes the evictions that `message` needs. Call this directly before proposing it. A message
    /// that could displace a failed job is refused, unless the operator has asked to discard those.
    pub(super) fn make_room(&mut self, message: Message<'_>, turn: &mut Turn<'_>) -> Result<()> {
        if !evicts_unroutable(&self.machine.config) {
            return Ok(());
        }
        let is_unroutable = message.subject.starts_with(UNROUTABLE);
        if !is_unroutable {
            self.review_size(turn);
        }
        let config = &self.machine.config;
        let messages = &self.machine.messages;
        // Under `discard: new`, the state machine refuses what does not fit, and knows the exact size.
        let must_guard = config.discard == Discard::Old && !is_as_configured(config);
        let size = messages.size(message.subject, true, message.headers.len() + message.payload.len());
        // The log's size is an upper bound of the bytes that it will add. A message that frees its own size
        // fits.
        let excess = (messages.bytes + self.log.bytes as u64 + size).saturating_sub(config.max_bytes as u64);
        let needed = excess.min(size);
        let candidates = &mut self.publishing.get_or_insert_default().unroutable;
        let (taken, freed) = candidates.take(needed, messages, turn);
        if freed < needed && is_unroutable {
            candidates.oldest = taken.into();
            return Err(STREAM_FULL);
        }
        let has_searched_all =
            candidates.searched >= self.machine.end() && self.log.has_applied(candidates.proposed);
        if freed < needed && !has_searched_all {
            let purge = Purge { filter: ALL_UNROUTABLE.to_owned(), ..Purge::default() };
            self.log.propose(turn.clock.unix, &Command::Purge(purge), Waiter::Nobody);
            *candidates =
                EvictionCandidates { searched: self.machine.end(), ..EvictionCandidates::default() };
        } else if !taken.is_empty() {
            let sequences = taken.into_iter().map(|(sequence, _)| sequence).collect();
            self.log.propose(turn.clock.unix, &Command::Release(sequences), Waiter::Nobody);
        }
        if is_unroutable {
            candidates.proposed = self.log.proposed + 1;
        }
        if must_guard && freed < needed { Err(STREAM_FULL) } else { Ok(()) }
    }
}
