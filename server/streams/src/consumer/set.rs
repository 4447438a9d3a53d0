//! The consumers of one stream, indexed by name and by filter subject.

use super::filter_index::FilterIndex;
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
    /// Each consumer's key in `all`.
    pub names: BTreeMap<String, usize>,
    pub filters: FilterIndex,
    /// The sum of [`Consumer::bytes`].
    pub bytes: usize,
    /// The number of consumers that feed a mirror or a source.
    pub copiers: usize,
    /// The number of those consumers that are hidden from consumer lists.
    pub direct: usize,
    pub scheduler: Scheduler<usize>,
    /// The logged consumers whose latest progress is not in the log yet.
    pub moved: BTreeSet<usize>,
    /// Changes to deliver subjects, for the engine's interest tracking: the subject, the consumer's key, and
    /// whether the subject was added or removed.
    pub bindings: Vec<(String, usize, bool)>,
    /// A last-per-subject consumer has determined which old messages it skips, so they may be released.
    pub may_release_skipped: bool,
    /// A reused buffer for consumer keys.
    matching: Vec<usize>,
}

impl Consumers {
    pub fn find(&self, name: &str) -> Option<usize> {
        self.names.get(name).copied()
    }

    /// Creates a consumer, or updates the consumer with the same name. Returns its key.
    pub fn define(&mut self, definition: Definition, is_logged: bool) -> usize {
        let config = definition.config();
        let key = if let Some(key) = self.find(&config.name) {
            self.set_indexed(key, false);
            self.all[key].redefine(definition, config);
            key
        } else {
            self.names.insert(config.name.clone(), self.all.vacant_key());
            self.all.insert(Box::new(Consumer::new(definition, config)))
        };
        let consumer = &mut self.all[key];
        if is_logged && !consumer.is_logged {
            consumer.is_logged = true;
            if consumer.progress.delivered.consumer_seq > 0 {
                self.moved.insert(key);
            }
        }
        self.set_indexed(key, true);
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
        self.set_indexed(key, false);
        self.scheduler.forget(key);
        self.moved.remove(&key);
        Some(self.all.remove(key))
    }

    /// Adds a consumer to the subject index and the totals, or removes it from them.
    fn set_indexed(&mut self, key: usize, is_indexed: bool) {
        let consumer = &self.all[key];
        let count =
            |sum: &mut usize, amount: usize| *sum = if is_indexed { *sum + amount } else { *sum - amount };
        count(&mut self.bytes, consumer.bytes());
        count(&mut self.direct, consumer.config.direct.into());
        count(&mut self.copiers, consumer.config.feeds_mirror_or_source().into());
        if consumer.config.is_push() {
            self.bindings.push((consumer.config.deliver_subject.clone(), key, is_indexed));
        }
        self.filters.set(key, &consumer.filter, is_indexed);
    }

    /// Changes a consumer, and updates the totals and flags that depend on it.
    pub fn change<R>(&mut self, key: usize, change: impl FnOnce(&mut Consumer) -> R) -> R {
        let consumer = &mut self.all[key];
        self.bytes -= consumer.bytes();
        let was_listing = consumer.backlog.is_listing();
        let result = change(consumer);
        self.may_release_skipped |= was_listing && !consumer.backlog.is_listing();
        self.bytes += consumer.bytes();
        if std::mem::take(&mut consumer.has_progress_changed) && consumer.is_logged {
            self.moved.insert(key);
        }
        result
    }

    /// Whether the filter of any consumer matches `subject`.
    pub fn has_matching(&self, subject: &str, budget: &mut Budget) -> bool {
        self.filters.any(subject, budget, |_| true)
    }

    /// The keys of the consumers whose filter matches `subject`, in the reused buffer.
    #[inline]
    fn take_matching(&mut self, subject: &str, budget: &mut Budget) -> Vec<usize> {
        let mut keys = std::mem::take(&mut self.matching);
        self.filters.any(subject, budget, |key| {
            keys.push(key);
            false
        });
        // A consumer's patterns may overlap, if one has a wildcard.
        if keys.len() > 1 && self.filters.has_wildcards() {
            keys.sort_unstable();
            keys.dedup();
        }
        keys
    }

    /// Adds a newly stored message to the backlogs of the matching consumers.
    #[inline]
    pub fn stored(&mut self, entry: Entry, subject: &str, budget: &mut Budget) {
        if self.all.is_empty() {
            return;
        }
        let mut keys = self.take_matching(subject, budget);
        for key in keys.drain(..) {
            // This changes none of the totals that `change` maintains.
            let Consumer { backlog, config, .. } = &mut *self.all[key];
            backlog.stored(entry, subject);
            if backlog.count() == 1 || config.priority_policy == PriorityPolicy::Overflow {
                self.scheduler.wake(key);
            }
        }
        self.matching = keys;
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

    /// Call this before a message is removed from the stream.
    pub fn removing(&mut self, entry: Entry, messages: &Messages, budget: &mut Budget) {
        if self.all.is_empty() {
            return;
        }
        let mut keys = self.take_matching(messages.subject(entry), budget);
        for key in keys.drain(..) {
            let has_work = self.change(key, |consumer| {
                consumer.removing(entry, messages);
                consumer.is_bound
                    || consumer.pulls.count() > 0
                    || consumer.backlog.is_listing()
                    || !consumer.removed.is_empty()
            });
            if has_work {
                self.scheduler.wake(key);
            }
        }
        self.matching = keys;
    }

    /// Whether a consumer has yet to acknowledge the message. With `copiers`, only the consumers that feed
    /// mirrors and sources count; without it, only the others.
    pub fn need(&self, entry: Entry, copiers: bool, messages: &Messages, budget: &mut Budget) -> bool {
        let needs = |consumer: &Consumer| {
            consumer.config.feeds_mirror_or_source() == copiers && consumer.needs(entry)
        };
        self.filters.any(messages.subject(entry), budget, |key| needs(&self.all[key]))
    }
}
