//! One consumer: what it is, which messages it wants, and how many of them there are.

use super::progress::{Next, Pending, Progress, Standing};
use super::pull::Pulls;
use super::push::Window;
use crate::budget::Budget;
use crate::config::consumer::ConsumerConfig;
use crate::filter::Filter;
use crate::host::Address;
use crate::index::chunk::Entry;
use crate::index::messages::Messages;
use crate::json::without_empty;
use crate::time::Time;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::task::{Poll, ready};

/// What is logged of a consumer when it is made or changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// JSON.
    pub config: String,
    pub created: u64,
    /// The first sequence it may deliver.
    pub start: u64,
    /// The sequence after the stream's last when it was made.
    pub end: u64,
}

#[derive(Debug)]
pub struct Consumer {
    pub definition: Definition,
    pub config: ConsumerConfig,
    pub filter: Filter,
    /// It outlives a restart.
    pub is_logged: bool,
    pub progress: Progress,
    /// Nothing below is delivered for the first time.
    pub next: u64,
    /// Messages that it wants from `next` on, as far as they are counted.
    pub wanted: u64,
    /// Up to where that is; `None`: all are.
    pub counting: Option<u64>,
    pub pulls: Pulls,
    pub window: Window,
    pub times: Times,
    /// Its creation is not answered yet, which shows it as it was before any delivery.
    pub is_held: bool,
    /// Somebody listens at its deliver subject.
    pub is_bound: bool,
    /// Its progress has changed since its set last looked.
    pub has_moved: bool,
}

#[derive(Debug, Default)]
pub struct Times {
    /// Of the last delivery and acknowledgement, by the wall clock.
    pub delivered: u64,
    pub acknowledged: u64,
    /// When it was last used; `None`: not since the start.
    pub active: Option<u64>,
    /// When it last sent something to its deliver subject, and last looked who listens.
    pub sent: u64,
    pub looked: u64,
    /// When it last delivered a message for the first time, and that one's stamp.
    pub replayed: Option<(u64, u64)>,
}

impl Definition {
    pub fn config(&self) -> ConsumerConfig {
        serde_json::from_str(&self.config).expect("it was written from one")
    }
}

impl Consumer {
    pub fn new(definition: Definition, config: ConsumerConfig) -> Consumer {
        Consumer {
            filter: Filter::new(config.patterns()),
            is_logged: false,
            progress: Progress::new(definition.start),
            next: definition.start,
            wanted: 0,
            counting: Some(definition.start),
            pulls: Pulls::default(),
            window: Window::default(),
            times: Times::default(),
            is_held: false,
            is_bound: false,
            has_moved: false,
            definition,
            config,
        }
    }

    pub fn redefine(&mut self, definition: Definition, config: ConsumerConfig) {
        let filter = Filter::new(config.patterns());
        if filter != self.filter {
            self.count_anew();
        }
        if config.deliver_subject != self.config.deliver_subject {
            let pending: Vec<u64> = self.progress.pending.keys().copied().collect();
            pending.into_iter().for_each(|sequence| self.progress.line_up(sequence));
        } else if (config.ack_wait, &config.backoff) != (self.config.ack_wait, &self.config.backoff) {
            for (sequence, Pending { deliveries, next, .. }) in self.progress.pending.clone() {
                if let Next::Timer(due) = next {
                    let due = due
                        .saturating_add(config.wait(deliveries))
                        .saturating_sub(self.config.wait(deliveries));
                    self.progress.reschedule(sequence, Next::Timer(due));
                }
            }
        }
        (self.definition, self.config, self.filter, self.times.active) = (definition, config, filter, None);
    }

    pub fn count_anew(&mut self) {
        self.next = self.progress.delivered.stream_seq + 1;
        (self.wanted, self.counting) = (0, Some(self.next));
    }

    pub fn bytes(&self) -> usize {
        // A configuration is there as text, parsed, as a filter and in the index of filters.
        2 * size_of::<Consumer>()
            + 16 * self.definition.config.len()
            + self.progress.bytes()
            + self.pulls.bytes
    }

    pub fn address<'a>(&'a self, account: &'a str) -> Address<'a> {
        Address { group: &self.config.deliver_group, ..Address::new(account, &self.config.deliver_subject) }
    }

    /// Below this it wants only the last message of each subject.
    fn lasts_end(&self) -> u64 {
        let is_so = self.config.deliver_policy == crate::config::consumer::DeliverPolicy::LastPerSubject;
        if is_so { self.definition.end } else { 0 }
    }

    /// Of a message that its filter matches.
    pub fn wants(&self, entry: Entry, messages: &Messages) -> bool {
        let end = self.lasts_end();
        entry.sequence >= self.next
            && (entry.sequence >= end || messages.siblings(entry).at_most(end - 1) == Some(entry.sequence))
    }

    fn has_counted(&self, sequence: u64) -> bool {
        sequence >= self.next && self.counting.is_none_or(|cursor| sequence < cursor)
    }

    /// A message that its filter matches was stored.
    pub fn stored(&mut self, sequence: u64) {
        self.wanted += u64::from(self.has_counted(sequence));
    }

    /// One is about to be removed.
    pub fn removing(&mut self, entry: Entry, messages: &Messages) {
        if self.wants(entry, messages) {
            self.wanted -= u64::from(self.has_counted(entry.sequence));
            if entry.sequence < self.lasts_end() {
                // The one before it is its subject's last now.
                let before = messages.siblings(entry).at_most(entry.sequence - 1);
                self.wanted += u64::from(before.is_some_and(|before| self.has_counted(before)));
            }
        } else if self.progress.is_open(entry.sequence) {
            self.progress.set(entry.sequence, Standing::Settled);
        }
    }

    /// All below that sequence is about to be removed.
    pub fn forget_below(&mut self, end: u64, budget: &mut Budget) -> Poll<()> {
        if self.next < end {
            (self.next, self.wanted, self.counting) = (end, 0, Some(end));
        }
        loop {
            ready!(budget.take(4));
            let firsts = self
                .progress
                .pending
                .keys()
                .next()
                .copied()
                .into_iter()
                .chain(self.progress.exhausted.at_least(0));
            let Some(first) = firsts.min().filter(|&first| first < end) else { return Poll::Ready(()) };
            self.progress.set(first, Standing::Settled);
        }
    }

    /// A purge has left nothing below that sequence.
    pub fn purged(&mut self, first: u64) {
        let Progress { delivered, floor, .. } = &mut self.progress;
        if floor.stream_seq < first - 1 {
            (delivered.stream_seq, floor.stream_seq) = (delivered.stream_seq.max(first - 1), first - 1);
            (self.next, self.has_moved) = (self.next.max(first), true);
        }
    }

    /// The first that it wants from `from` on and below `end`; `from` moves up to it.
    pub fn seek(
        &self,
        from: &mut u64,
        end: u64,
        messages: &Messages,
        budget: &mut Budget,
    ) -> Poll<Option<Entry>> {
        let mut range = *from..end;
        loop {
            let found = messages.next(&self.filter, &mut range, budget);
            *from = range.start;
            let Some(entry) = ready!(found) else { return Poll::Ready(None) };
            if self.wants(entry, messages) {
                *from = entry.sequence;
                return Poll::Ready(Some(entry));
            }
        }
    }

    /// Brings `wanted` up to date; `end` is the sequence after the stream's last.
    pub fn count(&mut self, messages: &Messages, end: u64, budget: &mut Budget) -> Poll<()> {
        while let Some(mut cursor) = self.counting {
            if cursor < self.lasts_end() {
                let found = self.seek(&mut cursor, self.lasts_end(), messages, budget);
                let more = u64::from(matches!(found, Poll::Ready(Some(_))));
                (self.counting, self.wanted) = (Some(cursor + more), self.wanted + more);
                ready!(found);
            } else {
                let counted = messages.count_from(&self.filter, (&mut cursor, end), &mut self.wanted, budget);
                self.counting = counted.is_pending().then_some(cursor);
                return counted;
            }
        }
        Poll::Ready(())
    }

    /// `is_alone`: it is not in a list.
    pub fn info(&self, stream: &str, is_alone: bool, unix: u64) -> Value {
        let progress = &self.progress;
        let with_time = |mut pair: Value, time: u64| {
            if time > 0 {
                pair["last_active"] = json!(Time(time));
            }
            pair
        };
        let redelivered =
            if self.config.max_deliver == 1 { 0 } else { progress.redelivered + progress.exhausted.count() };
        let info = json!({
            "stream_name": stream, "name": self.config.name, "created": Time(self.definition.created),
            "config": if is_alone { self.config.shown() } else { self.config.to_json() },
            "delivered": with_time(json!(progress.delivered), self.times.delivered),
            "ack_floor": with_time(json!(progress.floor), self.times.acknowledged),
            "num_ack_pending": progress.pending.len(), "num_redelivered": redelivered,
            "num_waiting": self.pulls.count(), "num_pending": self.wanted,
            "push_bound": self.is_bound, "ts": Time(unix),
        });
        without_empty(info, "num_ack_pending num_redelivered num_waiting num_pending")
    }

    /// Counts the slow way.
    pub fn check(&self, messages: &Messages) {
        self.progress.check();
        let counts = |&entry: &Entry| {
            self.filter.matches(messages.subject(entry))
                && self.wants(entry, messages)
                && self.has_counted(entry.sequence)
        };
        assert_eq!(self.wanted, messages.chunks.entries(0).filter(counts).count() as u64, "num_pending");
    }
}
