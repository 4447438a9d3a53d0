//! Keeps the queues of sessions within their *allowance*, a share of the space that other data leaves.
//!
//! Queues share their messages, so only a scan of the index, the *survey*, can tell their lengths in bytes.
//! The leader makes one whenever nearly full queues have changed by a little. [`Lengths`] then refuses what
//! the longest need.
//!
//! If the operator prefers losses, a second scan releases the deepest messages. A message's *depth* is the
//! bytes ahead of it in the shortest queue that needs it. So the longest queues are cut to one length,
//! however they overlap, and replicas of any version apply ordinary releases.

use std::task::{Poll, ready};

use super::lengths::{Length, Lengths};
use super::losses::{Losses, Owner};
use crate::base::budget::Budget;
use crate::base::mqtt_protocol::{QueueLimits, is_queued, is_retained_copy};
use crate::context::turn::Turn;
use crate::index::page::Entry;
use crate::machine::command::Command;
use crate::machine::state::Machine;
use crate::stream::conditions::Space;
use crate::stream::log::Log;
use crate::stream::waiters::Waiter;

/// From this share of the allowance on, the longest queue is known and reported.
const WATCHED_PERCENT: u64 = 60;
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
    /// Shorter queues may go this far beyond the allowance. A cut goes as far below it, and spares as many of
    /// the latest bytes, because connected clients are about to take them.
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
    lengths: Vec<[Length; 2]>,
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
        self.lengths.resize(self.lengths.len().max(self.keys.last()? + 1), Default::default());
        let queue = usize::from(is_retained_copy(messages.subject(entry)));
        let depth = self.keys.iter().map(|&key| self.lengths[key][queue].bytes).min();
        let size = messages.size_of(entry);
        for &key in &self.keys {
            self.lengths[key][queue].bytes += size;
            self.lengths[key][queue].messages += 1;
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

    fn lengths(&self) -> Lengths {
        let sum = |[one, other]: &[Length; 2]| Length {
            bytes: one.bytes + other.bytes,
            messages: one.messages + other.messages,
        };
        Lengths::new(self.cursor.lengths.iter().map(sum).collect())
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
    /// The results of the last survey. The last two are kept only while the queues are nearly full.
    other_bytes: u64,
    lengths: Option<Lengths>,
    longest: Option<Owner>,
    /// The queues' share of their allowance, in thousandths.
    permille: u64,
    /// The stream's size at the start of the last survey.
    surveyed_bytes: u64,
    /// The stream has grown since this node began to serve it. So a restart, an upgrade or a lower limit
    /// alone drops nothing.
    has_grown: bool,
    /// The stream's least size since the last survey, or since this node began to serve it.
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

    /// The lengths that decide on refusals, while the queues are nearly full.
    pub fn lengths(&self) -> Option<&Lengths> {
        self.lengths.as_ref()
    }

    /// The longest queue and the thousandths of the allowance in use, while the queues are nearly full.
    pub fn longest(&self) -> Option<(&Owner, u64)> {
        Some((self.longest.as_ref()?, self.permille))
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
        let limits = turn.host.mqtt_queue_limits();
        let steps = turn.budget.0;
        machine.messages.take_miss();
        let has_more = limits.percent < 100
            && log.has_applied(self.awaited_command)
            && (self.run_survey(space, limits, machine, &mut turn.budget).is_pending()
                || self.name_longest(machine, turn).is_pending()
                || self.run_cut(machine, log, losses, turn).is_pending())
            && !machine.messages.take_miss();
        let reserved_steps = self.reserved_steps - (steps - turn.budget.0);
        self.reserved_steps = if has_more { reserved_steps.max(0) } else { 0 };
        has_more
    }

    fn run_survey(
        &mut self,
        space: Space,
        limits: QueueLimits,
        machine: &Machine,
        budget: &mut Budget,
    ) -> Poll<()> {
        let allowance = self.measure(space, limits, machine.messages.bytes);
        if self.survey.is_none() && self.cut.is_none() && self.needs_survey(allowance, machine) {
            self.surveyed_bytes = machine.messages.bytes;
            self.least_bytes = Some(self.surveyed_bytes);
            self.survey = Some(Survey::new(machine, allowance));
        }
        if let Some(survey) = &mut self.survey {
            ready!(survey.run(machine, budget));
            let survey = self.survey.take().expect("it has run");
            budget.charge(survey.cursor.lengths.len() / 8);
            self.other_bytes = survey.other_bytes;
            self.lengths = Some(survey.lengths());
            let allowance = self.measure(space, limits, machine.messages.bytes);
            self.cut = survey.plan(allowance).filter(|_| limits.drops && self.has_grown);
        }
        Poll::Ready(())
    }

    /// Follows the size of the stream and the space between two surveys.
    fn measure(&mut self, space: Space, limits: QueueLimits, bytes: u64) -> Allowance {
        self.other_bytes = self.other_bytes.min(bytes);
        let allowance = Allowance::new(space, self.other_bytes, limits.percent);
        let queued_bytes = bytes - self.other_bytes;
        self.permille = queued_bytes.saturating_mul(1000) / allowance.bytes.max(1);
        if self.permille < 10 * WATCHED_PERCENT {
            (self.lengths, self.longest) = (None, None);
        } else if let Some(lengths) = self.lengths.as_mut().filter(|_| !limits.drops) {
            let free_bytes = (allowance.bytes + allowance.slack).saturating_sub(queued_bytes);
            lengths.set_space(free_bytes, allowance.slack / 4);
        }
        allowance
    }

    fn needs_survey(&mut self, allowance: Allowance, machine: &Machine) -> bool {
        let (bytes, step) = (machine.messages.bytes, allowance.slack / 8);
        let least_bytes = self.least_bytes.unwrap_or(bytes).min(bytes);
        self.least_bytes = Some(least_bytes);
        let has_grown = bytes - least_bytes > step;
        self.has_grown |= has_grown;
        self.permille >= 10 * WATCHED_PERCENT
            && (has_grown || self.lengths.is_none() || self.surveyed_bytes.saturating_sub(bytes) > step)
    }

    /// Warns whenever another queue has become the longest.
    fn name_longest(&mut self, machine: &mut Machine, turn: &mut Turn<'_>) -> Poll<()> {
        let Some(key) = self.lengths.as_ref().map(Lengths::longest) else { return Poll::Ready(()) };
        let name = machine.consumers.all.get(key).map(|consumer| &consumer.config.name);
        if name == self.longest.as_ref().map(|owner| &owner.queue) {
            return Poll::Ready(());
        }
        self.longest = None;
        if name.is_some() {
            let owner = self.longest.insert(ready!(Owner::of(key, machine, &mut turn.budget)));
            let advice = match owner.is_outbox {
                true => "Check that region's link and its own queues. If it is gone for good",
                false => "If it is abandoned",
            };
            turn.host.log(
                true,
                format_args!(
                    "{owner} is the longest, and the queues have {}% of their share of the storage. \
                     {advice}, remove it with: ringbolt consumer rm --force '$MQTT' {}",
                    self.permille / 10,
                    owner.queue
                ),
            );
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
