//! The consumers of one stream, by name and by the subjects they want.

use super::progress::Progress;
use super::state::{Consumer, Definition};
use crate::base::budget::Budget;
use crate::base::scheduler::Scheduler;
use crate::config::consumer::PriorityPolicy;
use crate::index::messages::Messages;
use crate::index::page::Entry;
use slab::Slab;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub struct Consumers {
    pub all: Slab<Box<Consumer>>,
    pub names: BTreeMap<String, usize>,
    /// Those whose filters have no wildcards, and the others, each of which is asked about every message.
    by_subject: BTreeMap<String, BTreeSet<usize>>,
    others: BTreeSet<usize>,
    /// Bytes of their filters with wildcards.
    pub wildcard_bytes: usize,
    pub bytes: usize,
    /// How many feed a mirror or a source, and how many of those are unlisted.
    pub copiers: usize,
    pub direct: usize,
    pub scheduler: Scheduler<usize>,
    /// Logged ones whose progress is not.
    pub moved: BTreeSet<usize>,
    /// Deliver subjects that came and went, for whoever watches interest.
    pub bindings: Vec<(String, usize, bool)>,
    /// A consumer has worked out which old messages it skips, so they may be released.
    pub need_fewer: bool,
    matching: Vec<usize>,
}

impl Consumers {
    pub fn find(&self, name: &str) -> Option<usize> {
        self.names.get(name).copied()
    }

    /// Makes one, or changes the one of that name.
    pub fn define(&mut self, definition: Definition, is_logged: bool) -> usize {
        let config = definition.config();
        let key = if let Some(key) = self.find(&config.name) {
            self.list(key, false);
            self.all[key].redefine(definition, config);
            key
        } else {
            self.names.insert(config.name.clone(), self.all.vacant_key());
            self.all.insert(Box::new(Consumer::new(definition, config)))
        };
        if is_logged
            && !std::mem::replace(&mut self.all[key].is_logged, true)
            && self.all[key].progress.delivered.consumer_seq > 0
        {
            self.moved.insert(key);
        }
        self.list(key, true);
        self.scheduler.wake(key);
        key
    }

    /// Changes a consumer, and restarts its committed progress at the start of the definition.
    pub fn reset(&mut self, definition: Definition, is_logged: bool) -> usize {
        let key = self.define(definition, is_logged);
        self.change(key, |consumer| *consumer.committed_mut() = Progress::new(consumer.definition.start));
        key
    }

    pub fn remove(&mut self, name: &str) -> Option<Box<Consumer>> {
        let key = self.names.remove(name)?;
        self.list(key, false);
        self.scheduler.forget(key);
        self.moved.remove(&key);
        Some(self.all.remove(key))
    }

    fn list(&mut self, key: usize, is_there: bool) {
        let consumer = &self.all[key];
        let mark = |set: &mut BTreeSet<usize>| if is_there { set.insert(key) } else { set.remove(&key) };
        let count = |sum: &mut usize, own: usize| *sum = if is_there { *sum + own } else { *sum - own };
        count(&mut self.bytes, consumer.bytes());
        count(&mut self.direct, consumer.config.direct.into());
        count(&mut self.copiers, consumer.config.is_copier().into());
        count(&mut self.wildcard_bytes, consumer.filter.wildcards.iter().map(String::len).sum());
        if consumer.config.is_push() {
            self.bindings.push((consumer.config.deliver_subject.clone(), key, is_there));
        }
        if !consumer.filter.is_literal() {
            mark(&mut self.others);
            return;
        }
        for subject in &consumer.filter.literals {
            let set = self.by_subject.entry(subject.clone()).or_default();
            if mark(set) && set.is_empty() {
                self.by_subject.remove(subject);
            }
        }
    }

    pub fn change<R>(&mut self, key: usize, change: impl FnOnce(&mut Consumer) -> R) -> R {
        let consumer = &mut self.all[key];
        self.bytes -= consumer.bytes();
        let was_listing = consumer.backlog.is_listing();
        let result = change(consumer);
        self.need_fewer |= was_listing && !consumer.backlog.is_listing();
        self.bytes += consumer.bytes();
        if std::mem::take(&mut consumer.has_moved) && consumer.is_logged {
            self.moved.insert(key);
        }
        result
    }

    pub fn matching(&self, subject: &str, budget: &mut Budget) -> impl Iterator<Item = usize> {
        let named = self.by_subject.get(subject);
        budget.charge(named.map_or(0, BTreeSet::len));
        let others = self.others.iter().filter(move |&&key| {
            budget.charge(self.all[key].filter.steps(subject));
            self.all[key].filter.matches(subject)
        });
        named.into_iter().flatten().chain(others).copied()
    }

    /// Tells those that match; `tell` returns whether that gives one something to do.
    fn each(&mut self, subject: &str, budget: &mut Budget, tell: impl Fn(&mut Consumer) -> bool) {
        if self.all.is_empty() {
            return;
        }
        let mut keys = std::mem::take(&mut self.matching);
        keys.extend(self.matching(subject, budget));
        for key in keys.drain(..) {
            if self.change(key, &tell) {
                self.scheduler.wake(key);
            }
        }
        self.matching = keys;
    }

    pub fn stored(&mut self, entry: Entry, subject: &str, budget: &mut Budget) {
        self.each(subject, budget, |consumer| {
            consumer.backlog.stored(entry);
            consumer.backlog.count() == 1 || consumer.config.priority_policy == PriorityPolicy::Overflow
        });
    }

    /// Changes and wakes every consumer.
    pub fn change_all(&mut self, change: impl Fn(&mut Consumer)) {
        for key in self.names.values().copied().collect::<Vec<usize>>() {
            self.change(key, &change);
            self.scheduler.wake(key);
        }
    }

    pub fn purged(&mut self, first: u64, budget: &mut Budget) {
        budget.charge(self.all.len());
        self.change_all(|consumer| consumer.purged(first));
    }

    pub fn removing(&mut self, entry: Entry, messages: &Messages, budget: &mut Budget) {
        self.each(messages.subject(entry), budget, |consumer| {
            consumer.removing(entry, messages);
            consumer.is_bound
                || consumer.pulls.count() > 0
                || consumer.backlog.is_listing()
                || !consumer.removed.is_empty()
        });
    }

    /// Whether one of them has yet to acknowledge a message.
    /// It asks either the consumers that feed mirrors and sources, or the others.
    pub fn need(&self, entry: Entry, copiers: bool, messages: &Messages, budget: &mut Budget) -> bool {
        let needs = |consumer: &Consumer| {
            consumer.config.is_copier() == copiers
                && (consumer.backlog.contains(entry) || consumer.progress.is_open(entry.sequence))
        };
        self.matching(messages.subject(entry), budget).any(|key| needs(&self.all[key]))
    }
}
