//! Decides which messages of an interest stream or work queue are no longer needed. Mirrors and sources
//! ("copiers") count as consumers: a message stays until each of them has stored it.

use crate::base::budget::Budget;
use crate::base::filter::Filter;
use crate::config::stream::Retention;
use crate::context::host::StreamId;
use crate::index::page::Entry;
use crate::index::sequences::Sequences;
use crate::machine::command::{Command, CopierId};
use crate::machine::state::{Handover, Machine};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::task::{Poll, ready};

/// A mirror or source that copies this stream.
#[derive(Debug)]
struct Copier {
    patterns: Vec<String>,
    filter: Filter,
    /// The sequences that the copier has stored and that were not examined since. The copier needs all
    /// messages from the end of this range on. The end is 0 until the copier reports its position.
    stored: Range<u64>,
    /// The copier is a mirror that can never continue, and so needs no messages.
    is_detached: bool,
}

#[derive(Debug, Default)]
pub struct Releases {
    /// The sequences that consumers have finished with in this turn.
    pub settled: Vec<u64>,
    /// Settled sequences that are not yet examined.
    postponed: Sequences,
    /// Messages of a work queue that only a copier still needs.
    held: Sequences,
    /// The held sequences that are not yet in a proposed `Command::Handover`.
    newly_held: Vec<u64>,
    /// For each copier, the first sequence that is not yet examined, as last proposed.
    examined: BTreeMap<CopierId, u64>,
    /// The next sequence of the running sweep, which examines all messages of an interest stream or the held
    /// messages of a work queue.
    sweep: Option<u64>,
    /// After a start, each copier needs all messages until it reports its position.
    copiers: BTreeMap<CopierId, Copier>,
    /// The logged patterns of the copiers may be out of date.
    pub have_copiers_changed: bool,
    /// Until this monotonic time a backup needs the messages that copiers have stored, so their reports are
    /// ignored.
    pub retained_until: Option<u64>,
}

impl Releases {
    pub fn new(Handover { examined, held }: Handover) -> Releases {
        Releases { examined, held, have_copiers_changed: true, ..Releases::default() }
    }

    /// Continues from the logged state, as after a start.
    pub fn restart(&mut self, handover: Handover) {
        *self = Releases { copiers: std::mem::take(&mut self.copiers), ..Releases::new(handover) };
        for copier in self.copiers.values_mut() {
            copier.stored = 0..0;
            copier.is_detached = false;
        }
    }

    pub fn bytes(&self) -> usize {
        self.postponed.heap_bytes() + self.held.heap_bytes()
    }

    pub fn restart_sweep(&mut self) {
        self.sweep = Some(0);
    }

    /// Replaces the sources, given by key and patterns, with which `target` copies this stream.
    pub fn set_copiers(&mut self, target: StreamId, sources: BTreeMap<String, Vec<String>>) {
        self.copiers.retain(|(stream, key), _| *stream != target || sources.contains_key(key));
        for (key, patterns) in sources {
            let filter = Filter::new(patterns.iter().map(String::as_str));
            self.copiers.entry((target, key)).or_insert(Copier {
                patterns,
                filter,
                stored: 0..0,
                is_detached: false,
            });
        }
        self.have_copiers_changed = true;
        self.restart_sweep();
    }

    pub fn copied_patterns(&self) -> Vec<String> {
        let patterns: BTreeSet<&String> = self
            .copiers
            .values()
            .filter(|copier| !copier.is_detached)
            .flat_map(|copier| &copier.patterns)
            .collect();
        patterns.into_iter().cloned().collect()
    }

    pub fn is_detached(&self, id: &CopierId) -> bool {
        self.copiers.get(id).is_some_and(|copier| copier.is_detached)
    }

    pub fn detach(&mut self, id: &CopierId) {
        if let Some(copier) = self.copiers.get_mut(id).filter(|copier| !copier.is_detached) {
            copier.is_detached = true;
            copier.stored = u64::MAX..u64::MAX;
            self.have_copiers_changed = true;
            self.restart_sweep();
        }
    }

    /// The messages that consumers are done with, and whose removal is not proposed yet.
    pub fn waiting(&self) -> impl Iterator<Item = u64> {
        self.settled.iter().copied().chain(self.postponed.iter()).chain(self.held.iter())
    }

    /// The command that logs a work queue's held messages and copier positions, if they have changed.
    pub fn handover(&mut self) -> Option<Command<'static>> {
        let positions = self.copiers.iter().filter_map(|(id, Copier { stored, .. })| {
            Some((id, if stored.end == 0 { self.examined.get(id)? } else { &stored.start }))
        });
        if self.newly_held.is_empty() && positions.clone().eq(&self.examined) {
            return None;
        }
        self.examined = positions.map(|(id, &position)| (id.clone(), position)).collect();
        Some(Command::Handover(std::mem::take(&mut self.newly_held), self.examined.clone()))
    }

    /// Sets the first sequence to examine for a copier that has no logged position, because the stream was
    /// restored.
    pub fn resume_restored(&mut self, id: &CopierId, examined: u64) {
        if self.copiers.contains_key(id) {
            self.examined.entry(id.clone()).or_insert(examined);
        }
    }

    /// Records that a copier needs no message below `from`. Unless it starts there (`is_start`), it has
    /// stored the earlier messages.
    pub fn on_copier_position(&mut self, id: &CopierId, from: u64, is_start: bool) {
        if self.retained_until.is_some() && !is_start {
            return;
        }
        let Some(Copier { stored, .. }) = self.copiers.get_mut(id) else { return };
        let is_first_report = stored.end == 0;
        // Without a logged position, as after an upgrade, earlier copies remove nothing from a work queue.
        let examined = if is_first_report { self.examined.get(id).copied() } else { Some(stored.start) };
        *stored = examined.filter(|_| !is_start).unwrap_or(from).min(from)..from;
        if is_first_report {
            self.restart_sweep();
        }
    }

    /// Keeps this turn's settled messages for later examination.
    pub fn postpone(&mut self, retention: Retention) {
        let settled = self.settled.drain(..).filter(|_| retention != Retention::Limits);
        for sequence in settled {
            self.postponed.insert(sequence);
        }
    }

    pub fn has_postponed(&self) -> bool {
        self.postponed.count() > 0
    }

    /// Adds the settled messages that can be removed to `unneeded`.
    pub fn examine_settled(
        &mut self,
        machine: &Machine,
        unneeded: &mut Vec<u64>,
        budget: &mut Budget,
    ) -> Poll<()> {
        let retention = machine.config.retention;
        if retention == Retention::WorkQueue && self.copiers.is_empty() && machine.consumers.copiers == 0 {
            unneeded.append(&mut self.settled);
        }
        self.postpone(retention);
        while let Some(sequence) = self.postponed.at_least(0) {
            ready!(budget.take(2));
            if retention != Retention::Limits
                && let Some(entry) = ready!(machine.messages.get(sequence))
            {
                self.examine(entry, machine, unneeded, budget);
            }
            self.postponed.remove(sequence);
        }
        Poll::Ready(())
    }

    /// Adds the messages that copiers have stored, or whose consumers are gone, to `unneeded`.
    pub fn sweep(&mut self, machine: &Machine, unneeded: &mut Vec<u64>, budget: &mut Budget) -> Poll<()> {
        let messages = &machine.messages;
        let retention = machine.config.retention;
        if retention == Retention::Limits {
            return Poll::Ready(());
        }
        while let Some(copier) = self.copiers.values_mut().find(|copier| !copier.stored.is_empty()) {
            if let Some(entry) = ready!(messages.next(&copier.filter, &mut copier.stored, budget)) {
                self.examine(entry, machine, unneeded, budget);
            }
        }
        let end = self.sweep.map_or(0, |_| self.all_needed_from(machine));
        while let Some(from) = self.sweep {
            ready!(budget.take(2));
            let next = match retention {
                Retention::Interest if from < end => {
                    ready!(messages.at_least(from)).map(|entry| entry.sequence)
                }
                _ => self.held.at_least(from),
            };
            if let Some(sequence) = next {
                match ready!(messages.get(sequence)) {
                    Some(entry) => self.examine(entry, machine, unneeded, budget),
                    None => _ = self.held.remove(sequence),
                }
            }
            self.sweep = next.map(|sequence| sequence + 1);
        }
        // Limits and purges also remove held messages.
        while let Some(gone) = self.held.at_least(0).filter(|&held| held < machine.first()) {
            ready!(budget.take(1));
            self.held.remove(gone);
        }
        Poll::Ready(())
    }

    /// The first sequence that the slowest unfiltered consumer or copier needs. A sweep can stop there.
    fn all_needed_from(&self, machine: &Machine) -> u64 {
        let consumers = &machine.consumers;
        let unfiltered =
            consumers.filters.unfiltered.iter().map(|&key| consumers.all[key].backlog.all_from());
        let copiers = self.copiers.values().filter(|copier| copier.filter.is_all());
        unfiltered.chain(copiers.map(|copier| copier.stored.end)).min().unwrap_or(u64::MAX)
    }

    /// Adds a message to `unneeded`, or holds it if this is a work queue and only a copier needs it.
    fn examine(&mut self, entry: Entry, machine: &Machine, unneeded: &mut Vec<u64>, budget: &mut Budget) {
        let was_held = self.held.remove(entry.sequence);
        if machine.consumers.need(entry, false, &machine.messages, budget) {
            return;
        }
        let is_sourced =
            machine.consumers.copiers > 0 && machine.consumers.need(entry, true, &machine.messages, budget);
        let subject = machine.messages.subject(entry);
        let needs = |copier: &Copier| {
            budget.charge(copier.filter.steps(subject));
            entry.sequence >= copier.stored.end && copier.filter.matches(subject)
        };
        if !is_sourced && !self.copiers.values().any(needs) {
            unneeded.push(entry.sequence);
        } else if machine.config.retention == Retention::WorkQueue {
            self.held.insert(entry.sequence);
            if !was_held {
                self.newly_held.push(entry.sequence);
            }
        }
    }
}
