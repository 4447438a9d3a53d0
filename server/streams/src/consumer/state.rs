//! One consumer: what it is, which messages it wants, and how many of them there are.

use super::backlog::Backlog;
use super::lanes::{GROUPS, Lanes};
use super::progress::{Next, Pair, Pending, Progress};
use super::pull::Pulls;
use super::push::Window;
use super::rate_limit::Bucket;
use super::terms::Pin;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use crate::base::json::without_empty;
use crate::base::time::Time;
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::context::content::Status;
use crate::context::reply::{Destination, Reply};
use crate::context::turn::Turn;
use crate::index::messages::Messages;
use crate::index::page::Entry;
use crate::index::tally::Tally;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::VecDeque;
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
    /// The working copy.
    pub progress: Progress,
    committed: Progress,
    /// Its definition or committed progress changed since a checkpoint saved them.
    pub is_unsaved: bool,
    pub backlog: Backlog,
    pub pulls: Pulls,
    pub window: Window,
    pub times: Times,
    pub(super) bucket: Bucket,
    pub(super) pin: Option<Box<Pin>>,
    /// Only a durable group has them.
    pub(super) lanes: Option<Box<Lanes>>,
    /// Pending messages that were removed from the stream, until their advisories are published.
    pub(super) removed: VecDeque<(u64, Pending)>,
    /// As of its last turn.
    pub(super) is_paused: bool,
    /// Its creation or reset is not answered yet, which shows it as it was before any delivery.
    pub is_held: bool,
    /// Somebody listens at its deliver subject.
    pub is_bound: bool,
    /// An ordered consumer delivers through the node of its creator, so that its info cannot overtake its
    /// messages. nats-py would conclude that a bucket is empty.
    pub relay: Option<Box<Reply>>,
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
    /// Below this sequence the consumer delivers only the last message of each subject.
    fn lasts_end(&self, config: &ConsumerConfig) -> u64 {
        if config.deliver_policy == DeliverPolicy::LastPerSubject { self.end } else { 0 }
    }

    pub fn config(&self) -> ConsumerConfig {
        serde_json::from_str(&self.config).expect("it was written from one")
    }
}

fn lanes_for(config: &ConsumerConfig) -> Option<Box<Lanes>> {
    (config.deliver_subject.starts_with(GROUPS) && config.ack_policy == AckPolicy::Explicit)
        .then(Box::default)
}

impl Consumer {
    pub fn new(definition: Definition, config: ConsumerConfig) -> Consumer {
        Consumer {
            filter: Filter::new(config.patterns()),
            is_logged: false,
            progress: Progress::new(definition.start),
            committed: Progress::new(definition.start),
            is_unsaved: true,
            backlog: Backlog::new(definition.start, definition.lasts_end(&config), Tally::EMPTY),
            pulls: Pulls::default(),
            window: Window::default(),
            times: Times::default(),
            bucket: Bucket::default(),
            pin: None,
            lanes: lanes_for(&config),
            removed: VecDeque::new(),
            is_paused: false,
            is_held: false,
            is_bound: false,
            relay: None,
            has_moved: false,
            definition,
            config,
        }
    }

    pub fn redefine(&mut self, definition: Definition, config: ConsumerConfig) {
        let filter = Filter::new(config.patterns());
        if filter != self.filter {
            self.reset_backlog(Tally::EMPTY);
        }
        self.is_unsaved = true;
        self.pin.take_if(|_| config.priority_policy != self.config.priority_policy);
        if config.deliver_subject != self.config.deliver_subject {
            let pending: Vec<u64> = self.progress.pending.keys().copied().collect();
            pending.into_iter().for_each(|sequence| self.progress.line_up(sequence));
        } else if (config.ack_wait, &config.backoff) != (self.config.ack_wait, &self.config.backoff) {
            for (sequence, Pending { deliveries, next, not_before, .. }) in self.progress.pending.clone() {
                if let (Next::Timer(due), 0) = (next, not_before) {
                    let due = due
                        .saturating_add(config.wait(deliveries))
                        .saturating_sub(self.config.wait(deliveries));
                    self.progress.reschedule(sequence, Next::Timer(due));
                }
            }
        }
        (self.definition, self.config, self.filter, self.times.active) = (definition, config, filter, None);
    }

    fn reset_backlog(&mut self, tally: Tally) {
        let next = self.progress.delivered.stream_seq + 1;
        self.backlog = Backlog::new(next, self.definition.lasts_end(&self.config), tally);
        self.lanes = lanes_for(&self.config);
    }

    /// Forgets all deliveries of the working copy, and waits until that is answered.
    pub fn restart(&mut self, start: u64) {
        (self.progress, self.window) = (Progress::new(start).working_copy(), Window::default());
        (self.times.delivered, self.times.acknowledged, self.times.replayed) = (0, 0, None);
        self.is_held = true;
        self.reset_backlog(self.backlog.tally);
    }

    /// A durable group delivers out of order, so its progress alone does not show the floor.
    pub fn ack_floor(&self) -> Pair {
        let Progress { floor, pending, exhausted, .. } = &self.progress;
        let open = pending.keys().next().copied().into_iter().chain(exhausted.at_least(0));
        let below = open.filter(|_| self.lanes.is_some()).map(|first| first - 1);
        Pair { stream_seq: below.fold(floor.stream_seq, u64::min), ..*floor }
    }

    pub fn committed(&self) -> &Progress {
        &self.committed
    }

    pub fn committed_mut(&mut self) -> &mut Progress {
        self.is_unsaved = true;
        &mut self.committed
    }

    /// Drops the working copy and continues from the committed progress.
    pub fn resume(&mut self) {
        self.progress = self.committed.working_copy();
        self.reset_backlog(self.backlog.tally);
    }

    /// Ends the waiting pulls, because this node no longer serves. Returns whether the consumer is logged.
    pub fn suspend(&mut self, status: &Status, account: &str, turn: &mut Turn<'_>) -> bool {
        while let Some(pull) = self.pulls.pop() {
            pull.end(status, account, turn);
        }
        (self.is_held, self.is_bound, self.times.active) = (false, false, None);
        (self.pin, self.removed, self.is_paused) = Default::default();
        self.is_logged
    }

    pub fn bytes(&self) -> usize {
        // A configuration is there as text, parsed, as a filter and in the index of filters.
        2 * size_of::<Consumer>()
            + 16 * self.definition.config.len()
            + self.progress.bytes()
            + self.committed.bytes()
            + self.backlog.heap_bytes()
            + self.pulls.bytes
            + self.lanes.as_ref().map_or(0, |lanes| lanes.bytes())
    }

    pub fn address<'a>(&'a self, account: &'a str) -> Destination<'a> {
        if let Some(relay) = &self.relay {
            return relay.within(account);
        }
        Destination {
            group: &self.config.deliver_group,
            ..Destination::new(account, &self.config.deliver_subject)
        }
    }

    /// Call this before a message that the filter matches is removed.
    pub fn removing(&mut self, entry: Entry, messages: &Messages) {
        self.backlog.removing(entry, messages);
        if self.progress.is_open(entry.sequence) {
            self.remove_open(entry.sequence);
        }
        self.is_unsaved |= self.committed.settle(entry.sequence);
    }

    #[cold]
    fn remove_open(&mut self, sequence: u64) {
        // Neither a follower nor a recovery has been active.
        if let (Some(&pending), Some(_)) = (self.progress.pending.get(&sequence), self.times.active) {
            self.removed.push_back((sequence, pending));
        }
        self.progress.settle(sequence);
    }

    /// Call this before all messages below `end` are removed.
    pub fn forget_below(&mut self, end: u64, budget: &mut Budget) -> Poll<()> {
        self.backlog.forget_below(end);
        ready!(self.progress.settle_below(end, budget));
        ready!(self.committed_mut().settle_below(end, budget));
        budget.take(4)
    }

    /// A purge has left nothing below `first`.
    pub fn purged(&mut self, first: u64) {
        if self.progress.floor.stream_seq < first - 1 {
            self.progress.purged(first);
            self.backlog.forget_below(first);
            self.has_moved = true;
        }
        if self.is_logged && self.committed.floor.stream_seq < first - 1 {
            self.committed_mut().purged(first);
        }
    }

    pub fn count(&mut self, messages: &Messages, budget: &mut Budget) -> Poll<()> {
        self.backlog.finish_counting(&self.filter, messages, budget)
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
        let (exhausted, pause) =
            (progress.exhausted.count() - self.parked(), self.config.pause_remaining(unix));
        let redelivered = if self.config.max_deliver == 1 { 0 } else { progress.redelivered + exhausted };
        let info = json!({
            "stream_name": stream, "name": self.config.name, "created": Time(self.definition.created),
            "config": if is_alone { self.config.shown() } else { self.config.to_json() },
            "delivered": with_time(json!(progress.delivered), self.times.delivered),
            "ack_floor": with_time(json!(self.ack_floor()), self.times.acknowledged),
            "num_ack_pending": progress.pending.len(), "num_redelivered": redelivered,
            "num_waiting": self.pulls.count(), "num_pending": self.backlog.count() + self.parked(),
            "paused": pause > 0, "pause_remaining": pause, "priority_groups": self.priority_info(),
            "push_bound": self.is_bound, "ts": Time(unix),
        });
        without_empty(info, "num_ack_pending num_redelivered num_waiting num_pending")
    }

    /// Recounts from the entries of all live messages.
    pub fn check(&self, messages: &Messages, entries: &[Entry]) {
        self.progress.check();
        self.backlog
            .check(entries.iter().copied().filter(|&entry| self.filter.matches(messages.subject(entry))));
    }
}
