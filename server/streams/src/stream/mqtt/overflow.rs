//! Keeps the queues of sessions within their *allowance*, a share of the space that other data leaves.
//!
//! A message's *depth* is the bytes ahead of it in the shortest queue that needs it. The leader scans the
//! index twice: to sum the bytes by depth, and to release the deepest messages. So the longest queues are cut
//! to one length, however they overlap, and replicas of any version apply ordinary releases.

use std::task::{Poll, ready};

use super::losses::Losses;
use crate::base::budget::Budget;
use crate::base::mqtt_protocol::{LIMITS_QUEUES, is_queued, is_retained_copy};
use crate::context::turn::Turn;
use crate::index::page::Entry;
use crate::machine::command::Command;
use crate::machine::state::Machine;
use crate::stream::conditions::Space;
use crate::stream::log::Log;
use crate::stream::waiters::Waiter;

const DEFAULT_PERCENT: u8 = 50;
/// For a store that version 0.3.0 has created. Its queues could take all space, and users may rely on that.
const UPGRADED_PERCENT: u8 = 90;
/// A scan gets so many steps for each step of applying the log. It visits a message about eight times for
/// each one that it drops, so publishers cannot outrun it.
const SCAN_PRIORITY: i64 = 16;
/// A scan waits for the log after releasing so many messages.
const UNAPPLIED_MAX: usize = 1 << 16;
const CLASSES: usize = 8 * 64;

/// Rounds a depth to one of eight classes per power of two.
fn class_of(depth: u64) -> usize {
    let shift = (depth | 8).ilog2() - 3;
    8 * shift as usize + (depth >> shift) as usize
}

#[derive(Clone, Copy, Debug)]
struct Allowance {
    bytes: u64,
    /// The queues are cut to this much below the allowance. As many of the latest bytes are spared, because
    /// connected clients are about to take them.
    slack: u64,
}

impl Allowance {
    fn new(space: Space, other_bytes: u64, percent: u8) -> Allowance {
        // Other data that fills the store must not empty the queues.
        let available = space.available.saturating_sub(other_bytes).max(space.nominal / 4);
        let bytes = available / 100 * u64::from(percent);
        Allowance { bytes, slack: (bytes / 4).min(available - bytes) }
    }
}

/// Walks the stream from its start, and tracks the length of each queue.
#[derive(Debug, Default)]
struct Cursor {
    next: u64,
    end: u64,
    /// The bytes passed so far, by consumer key. The retained messages of an outbox count as a second
    /// queue, so that other traffic does not displace them.
    lengths: Vec<[u64; 2]>,
    /// The consumers that need the current message.
    keys: Vec<usize>,
}

impl Cursor {
    fn advance(&mut self, machine: &Machine, budget: &mut Budget) -> Poll<Option<Entry>> {
        ready!(budget.take(3));
        let entry = ready!(machine.messages.at_least(self.next)).filter(|entry| entry.sequence < self.end);
        self.next = entry.map_or(self.end, |entry| entry.sequence + 1);
        Poll::Ready(entry)
    }

    /// Adds a message to the queues that need it. Returns the class of its depth, if there are any.
    fn enqueue(&mut self, entry: Entry, machine: &Machine, budget: &mut Budget) -> Option<usize> {
        let Machine { consumers, messages, .. } = machine;
        self.keys.clear();
        consumers.filters.any(messages.subject(entry), budget, |key| {
            if consumers.all[key].needs(entry) {
                self.keys.push(key);
            }
            false
        });
        self.keys.sort_unstable();
        self.keys.dedup();
        self.lengths.resize(self.lengths.len().max(self.keys.last()? + 1), [0; 2]);
        let queue = usize::from(is_retained_copy(messages.subject(entry)));
        let depth = self.keys.iter().map(|&key| self.lengths[key][queue]).min();
        let size = messages.size_of(entry);
        for &key in &self.keys {
            self.lengths[key][queue] += size;
        }
        depth.map(class_of)
    }
}

/// The first scan.
#[derive(Debug, Default)]
struct Survey {
    cursor: Cursor,
    /// The bytes left before the latest messages, which are spared, and the sequence at which those begin.
    older_bytes: u64,
    spared_from: u64,
    /// The bytes of older queued messages.
    by_class: Vec<u64>,
    queued_bytes: u64,
    /// The bytes of records and retained messages.
    other_bytes: u64,
}

impl Survey {
    fn new(machine: &Machine, allowance: Allowance) -> Survey {
        Survey {
            cursor: Cursor { end: machine.end(), ..Cursor::default() },
            older_bytes: machine.messages.bytes.saturating_sub(allowance.slack),
            by_class: vec![0; CLASSES],
            ..Survey::default()
        }
    }

    fn run(&mut self, machine: &Machine, budget: &mut Budget) -> Poll<()> {
        while let Some(entry) = ready!(self.cursor.advance(machine, budget)) {
            let size = machine.messages.size_of(entry);
            self.older_bytes = self.older_bytes.saturating_sub(size);
            if !is_queued(machine.messages.subject(entry)) {
                self.other_bytes += size;
            } else if let Some(class) = self.cursor.enqueue(entry, machine, budget) {
                self.queued_bytes += size;
                if self.older_bytes > 0 {
                    self.by_class[class] += size;
                    self.spared_from = entry.sequence + 1;
                }
            }
        }
        Poll::Ready(())
    }

    /// Returns `None` if the queues are within their allowance.
    fn plan(&self, allowance: Allowance) -> Option<Cut> {
        if self.queued_bytes <= allowance.bytes {
            return None;
        }
        let mut kept_bytes = allowance.bytes - 2 * allowance.slack;
        for (class, &bytes) in self.by_class.iter().enumerate() {
            if bytes > kept_bytes {
                let cursor = Cursor { end: self.spared_from, ..Cursor::default() };
                return Some(Cut { cursor, class, kept_bytes, unapplied: 0 });
            }
            kept_bytes -= bytes;
        }
        None
    }
}

/// The second scan. It drops the messages above `class`, and all but `kept_bytes` of that class.
#[derive(Debug)]
struct Cut {
    cursor: Cursor,
    class: usize,
    kept_bytes: u64,
    /// The messages released since the last wait for the log.
    unapplied: usize,
}

impl Cut {
    /// The next message to drop.
    fn next(&mut self, machine: &Machine, budget: &mut Budget) -> Poll<Option<Entry>> {
        while let Some(entry) = ready!(self.cursor.advance(machine, budget)) {
            if !is_queued(machine.messages.subject(entry)) {
                continue;
            }
            let class = self.cursor.enqueue(entry, machine, budget);
            if class == Some(self.class) && self.kept_bytes > 0 {
                self.kept_bytes = self.kept_bytes.saturating_sub(machine.messages.size_of(entry));
            } else if class >= Some(self.class) {
                return Poll::Ready(Some(entry));
            }
        }
        Poll::Ready(None)
    }
}

#[derive(Debug, Default)]
pub struct Overflow {
    survey: Option<Survey>,
    cut: Option<Cut>,
    /// The result of the last survey.
    other_bytes: u64,
    /// The stream's least size since the last survey, or since this node began to serve it. Only growth
    /// starts a survey, so a restart, an upgrade or a lower limit alone drops nothing.
    least_bytes: Option<u64>,
    /// The number of the command that must be applied before the next step.
    awaited_command: u64,
    /// The steps that the scan gets before more of the log is applied.
    reserved_steps: i64,
}

impl Overflow {
    pub fn delays_log(&self) -> bool {
        self.reserved_steps > 0
    }

    pub fn on_applied(&mut self, steps: i64) {
        self.reserved_steps += SCAN_PRIORITY * steps;
    }

    /// Returns whether it has more work at once.
    pub fn work(
        &mut self,
        space: Space,
        machine: &mut Machine,
        log: &mut Log,
        losses: &mut Losses,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_upgraded = !machine.config.metadata.contains_key(LIMITS_QUEUES);
        let default = if is_upgraded { UPGRADED_PERCENT } else { DEFAULT_PERCENT };
        let percent = turn.host.mqtt_queued_percent().unwrap_or(default);
        let steps = turn.budget.0;
        machine.messages.take_miss();
        let has_more = percent < 100
            && log.has_applied(self.awaited_command)
            && (self.run_survey(space, percent, machine, &mut turn.budget).is_pending()
                || self.run_cut(machine, log, losses, turn).is_pending())
            && !machine.messages.take_miss();
        let reserved_steps = self.reserved_steps - (steps - turn.budget.0);
        self.reserved_steps = if has_more { reserved_steps.max(0) } else { 0 };
        has_more
    }

    fn run_survey(&mut self, space: Space, percent: u8, machine: &Machine, budget: &mut Budget) -> Poll<()> {
        if self.survey.is_none() && self.cut.is_none() {
            let bytes = machine.messages.bytes;
            let least_bytes = self.least_bytes.unwrap_or(bytes).min(bytes);
            self.least_bytes = Some(least_bytes);
            self.other_bytes = self.other_bytes.min(bytes);
            let allowance = Allowance::new(space, self.other_bytes, percent);
            if bytes - self.other_bytes > allowance.bytes && bytes - least_bytes > allowance.slack / 8 {
                self.least_bytes = Some(bytes);
                self.survey = Some(Survey::new(machine, allowance));
            }
        }
        if let Some(survey) = &mut self.survey {
            ready!(survey.run(machine, budget));
            self.other_bytes = survey.other_bytes;
            self.cut = survey.plan(Allowance::new(space, self.other_bytes, percent));
            self.survey = None;
        }
        Poll::Ready(())
    }

    fn run_cut(
        &mut self,
        machine: &mut Machine,
        log: &mut Log,
        losses: &mut Losses,
        turn: &mut Turn<'_>,
    ) -> Poll<()> {
        let Some(cut) = &mut self.cut else { return Poll::Ready(()) };
        let mut dropped = Vec::new();
        let progress = loop {
            let next = cut.next(machine, &mut turn.budget);
            let Poll::Ready(Some(entry)) = next else { break next.map(drop) };
            dropped.push(entry.sequence);
            losses.add(&cut.cursor.keys, &mut machine.consumers, turn);
            let size = machine.messages.size_of(entry);
            self.least_bytes = self.least_bytes.map(|bytes| bytes.saturating_sub(size));
        };
        cut.unapplied += dropped.len();
        if !dropped.is_empty() {
            log.propose(turn.clock.unix, &Command::Release(dropped), Waiter::Nobody);
        }
        if progress.is_ready() || cut.unapplied >= UNAPPLIED_MAX {
            cut.unapplied = 0;
            self.awaited_command = log.proposed;
        }
        if progress.is_ready() {
            self.cut = None;
        }
        progress
    }
}

#[cfg(test)]
mod tests {
    use super::{CLASSES, class_of};

    #[test]
    fn classes_rise_with_the_depth_and_cover_all_depths() {
        assert!((0..5000).map(class_of).is_sorted());
        assert_eq!(class_of(2 << 20), class_of(1 << 20) + 8);
        assert!(class_of(u64::MAX) < CLASSES);
    }
}
