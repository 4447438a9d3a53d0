//! The state of one consumer: its definition, lifecycle and `CONSUMER.INFO` response.

use std::collections::VecDeque;
use std::task::{Poll, ready};

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::backlog::Backlog;
use super::dispatch::Dispatch;
use super::filter_index::NODE_BYTES;
use super::flow_control::Window;
use super::lanes::{GROUPS, Lanes};
use super::priority_options::Pin;
use super::progress::{DEFERRED, Next, Pair, Pending, Progress};
use super::pull::Pulls;
use super::rate_limit::Bucket;
use super::relay::Relay;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use crate::base::json::{parse_stored, without_empty};
use crate::base::task_protocol::RESUMED_KEY;
use crate::base::time::Time;
use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
use crate::context::content::Status;
use crate::context::reply::Destination;
use crate::context::turn::Turn;
use crate::index::messages::Messages;
use crate::index::page::Entry;
use crate::index::tally::Tally;

/// The log record that creates or updates a consumer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Definition {
    /// The [`ConsumerConfig`] as JSON.
    pub config: String,
    /// Unix time in nanoseconds.
    pub created: u64,
    /// The first sequence that the consumer may deliver.
    pub start: u64,
    /// The stream's next sequence when the consumer was created.
    pub end: u64,
}

#[derive(Debug)]
pub struct Consumer {
    pub definition: Definition,
    pub config: ConsumerConfig,
    pub filter: Filter,
    /// The memory of the consumer that depends only on its definition.
    defined_bytes: usize,
    /// The consumer is in the stream's log, so it survives a restart.
    pub is_logged: bool,
    /// The working copy, which runs ahead of the log.
    pub progress: Progress,
    /// The progress according to the applied commands.
    committed: Progress,
    /// The definition or the committed progress has changed since the last checkpoint.
    pub is_unsaved: bool,
    pub backlog: Backlog,
    pub pulls: Pulls,
    pub window: Window,
    pub times: Times,
    pub(super) bucket: Bucket,
    pub(super) pin: Option<Box<Pin>>,
    /// The priority lanes. Only ordered consumers and those of durable groups have them.
    pub(super) lanes: Option<Box<Lanes>>,
    /// Set while the consumer of a durable group chooses the members itself.
    pub dispatch: Option<Box<Dispatch>>,
    /// Pending messages that were removed from the stream, until their advisories are published.
    pub(super) removed: VecDeque<(u64, Pending)>,
    /// Whether the consumer was paused in its last turn.
    pub(super) is_paused: bool,
    /// Deliveries wait for the response to a create or reset request, which must show the state before any
    /// delivery.
    pub is_held: bool,
    /// An MQTT session has rewound this working copy. A former leader's rewind may not have been committed.
    pub(super) is_rewound: bool,
    /// The messages that this node has dropped from a session's queue, and has yet to report in its log.
    pub unlogged_drops: u64,
    /// The repeated deliveries that this process has made.
    pub(super) redeliveries: u64,
    /// The deliver subject has a subscriber.
    pub is_bound: bool,
    /// An ordered consumer delivers through its creator's node, so that its info cannot overtake its
    /// messages. Otherwise nats-py would conclude that a bucket is empty.
    pub relay: Option<Box<Relay>>,
    /// The working copy has changed. [`super::set::Consumers::change`] reads and clears this flag.
    pub has_progress_changed: bool,
}

/// When the consumer last did each thing, in nanoseconds.
#[derive(Debug, Default)]
pub struct Times {
    /// The Unix time of the last delivery, or 0.
    pub delivered: u64,
    /// The Unix time of the last acknowledgement, or 0.
    pub acknowledged: u64,
    /// The monotonic time of the last use. `None` until the consumer's first turn on this node, and again
    /// after an update.
    pub active: Option<u64>,
    /// The monotonic time of the last delivery or push heartbeat.
    pub sent: u64,
    /// The monotonic time of the last check for receivers.
    pub looked: u64,
    pub replayed: Option<Replayed>,
    /// The sequence of one dead letter that was sent, or 0. Its timeouts stand for those of all.
    pub watched_dead_letter: u64,
}

/// The last message that was delivered for the first time. The replay policy `original` times the next
/// delivery from it.
#[derive(Clone, Copy, Debug)]
pub struct Replayed {
    /// Monotonic time.
    pub delivered_at: u64,
    /// The Unix time at which the message was stored.
    pub timestamp: u64,
}

impl Definition {
    /// Below this sequence the consumer delivers only the last message of each subject.
    fn last_per_subject_end(&self, config: &ConsumerConfig) -> u64 {
        if config.deliver_policy == DeliverPolicy::LastPerSubject { self.end } else { 0 }
    }

    pub fn config(&self) -> ConsumerConfig {
        parse_stored(&self.config).expect("the JSON is a serialized configuration")
    }
}

fn lanes_for(config: &ConsumerConfig) -> Option<Box<Lanes>> {
    let is_group = config.deliver_subject.starts_with(GROUPS) && config.ack_policy == AckPolicy::Explicit;
    let ordered_by = config.ordered_by();
    (is_group || ordered_by.is_some())
        .then(|| Box::new(Lanes::new(is_group, config.delivers_tasks(), ordered_by)))
}

/// The configuration is held four times: as text, parsed, as a filter and in the index of filters.
fn defined_bytes(definition: &Definition, config: &ConsumerConfig, filter: &Filter) -> usize {
    const ITEM_BYTES: usize = 256;
    let items = config.patterns().count()
        + config.metadata.len()
        + config.priority_groups.len()
        + config.backoff.len();
    let tokens: usize = filter.wildcards.iter().map(|pattern| pattern.split('.').count()).sum();
    2 * size_of::<Consumer>() + 4 * definition.config.len() + items * ITEM_BYTES + tokens * NODE_BYTES
}

impl Consumer {
    pub fn new(definition: Definition, config: ConsumerConfig) -> Consumer {
        let filter = Filter::new(config.patterns());
        Consumer {
            defined_bytes: defined_bytes(&definition, &config, &filter),
            filter,
            is_logged: false,
            progress: Progress::new(definition.start),
            committed: Progress::new(definition.start),
            is_unsaved: true,
            backlog: Backlog::new(definition.start, definition.last_per_subject_end(&config), Tally::EMPTY),
            pulls: Pulls::default(),
            window: Window::default(),
            times: Times::default(),
            bucket: Bucket::default(),
            pin: None,
            lanes: lanes_for(&config),
            dispatch: None,
            removed: VecDeque::new(),
            is_paused: false,
            is_held: false,
            is_rewound: false,
            unlogged_drops: 0,
            redeliveries: 0,
            is_bound: false,
            relay: None,
            has_progress_changed: false,
            definition,
            config,
        }
    }

    /// Applies a configuration update. Pending messages are redelivered if the deliver subject changes, and
    /// their timers move if the ack wait changes.
    pub fn redefine(&mut self, definition: Definition, config: ConsumerConfig) {
        let filter = Filter::new(config.patterns());
        let changes_kind = config.delivers_tasks() != self.config.delivers_tasks();
        if changes_kind {
            self.dispatch = None;
        }
        let before = self.lanes.take_if(|_| {
            changes_kind || filter != self.filter || config.ordered_by() != self.config.ordered_by()
        });
        if filter != self.filter {
            self.reset_backlog(Tally::EMPTY);
        }
        if let Some(before) = before {
            self.lanes = lanes_for(&config).map(|lanes| lanes.succeeding(*before));
        }
        if let Some(group) = &mut self.dispatch {
            group.members.configure(config.group_options());
        }
        if let Some(tasks) = self.tasks_mut() {
            tasks.options = config.task_options();
            if tasks.limiter.configure(config.task_limits()) {
                let limits = &tasks.limiter.limits;
                tasks.deleted_tenants.retain(|tenant, _| limits.has_tenant(tenant));
                self.task_lanes_mut().aside.unblocks_all = true;
            }
        }
        if config.pause_until != self.config.pause_until {
            self.on_pause_configured(config.pause_until.map(|Time(until)| until));
        }
        if config.metadata.get(RESUMED_KEY) != self.config.metadata.get(RESUMED_KEY) {
            self.end_pauses();
        }
        self.is_unsaved = true;
        if config.priority_policy != self.config.priority_policy {
            self.pin = None;
        }
        if config.deliver_subject != self.config.deliver_subject || changes_kind {
            let pending: Vec<u64> = self.progress.pending.keys().collect();
            for sequence in pending {
                self.progress.queue_redelivery(sequence);
            }
        } else if config.ack_wait != self.config.ack_wait || config.backoff != self.config.backoff {
            let pending = self.progress.pending.clone();
            for (sequence, &Pending { deliveries, next, not_before, .. }) in pending.iter() {
                if let Next::Timer(due) = next
                    && not_before == 0
                    && next != DEFERRED
                {
                    let due = due
                        .saturating_add(config.wait(deliveries))
                        .saturating_sub(self.config.wait(deliveries));
                    self.progress.reschedule(sequence, Next::Timer(due));
                }
            }
        }
        self.defined_bytes = defined_bytes(&definition, &config, &filter);
        self.definition = definition;
        self.config = config;
        self.filter = filter;
        self.times.active = None;
    }

    fn reset_backlog(&mut self, tally: Tally) {
        let next = self.progress.delivered.stream_seq + 1;
        self.backlog = Backlog::new(next, self.definition.last_per_subject_end(&self.config), tally);
        self.lanes = lanes_for(&self.config);
    }

    /// Restarts the working copy at sequence `start`, and holds deliveries until the response to the reset is
    /// sent.
    pub fn restart(&mut self, start: u64) {
        self.progress = Progress::new(start).working_copy();
        self.window = Window::default();
        self.times.delivered = 0;
        self.times.acknowledged = 0;
        self.times.replayed = None;
        self.is_held = true;
        self.dispatch = None;
        self.reset_backlog(self.backlog.tally.clone());
    }

    /// The ack floor to report. A durable group delivers out of order, so its floor must also stay below the
    /// first pending or parked message.
    pub fn ack_floor(&self) -> Pair {
        self.ack_floor_of(&self.progress)
    }

    /// Like [`Consumer::ack_floor`], for the working copy or the committed progress.
    pub fn ack_floor_of(&self, Progress { floor, pending, exhausted, .. }: &Progress) -> Pair {
        let open = pending.keys().next().into_iter().chain(exhausted.at_least(0));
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
        self.is_rewound = false;
        self.dispatch = None;
        self.reset_backlog(self.backlog.tally.clone());
    }

    /// Ends the waiting pull requests, because this node no longer serves the stream. Returns whether the
    /// consumer is logged.
    pub fn suspend(&mut self, status: &Status, account: &str, turn: &mut Turn<'_>) -> bool {
        while let Some(pull) = self.pulls.pop() {
            pull.end(status, account, turn);
        }
        self.resign(account, turn);
        self.is_held = false;
        self.is_rewound = false;
        self.is_bound = false;
        self.relay = None;
        self.times.active = None;
        self.pin = None;
        self.removed = VecDeque::new();
        self.is_paused = false;
        self.is_logged
    }

    /// An estimate of the consumer's memory use.
    pub fn bytes(&self) -> usize {
        self.defined_bytes
            + self.progress.bytes()
            + self.committed.bytes()
            + self.backlog.heap_bytes()
            + self.pulls.bytes
            + self.lanes.as_ref().map_or(0, |lanes| self.bytes_with(lanes))
    }

    #[inline(never)]
    fn bytes_with(&self, lanes: &Lanes) -> usize {
        lanes.bytes() + self.dispatch.as_ref().map_or(0, |group| group.bytes())
    }

    /// The destination of a push consumer's deliveries.
    pub fn address<'a>(&'a self, account: &'a str) -> Destination<'a> {
        if let Some(relay) = &self.relay {
            return relay.reply.within(account);
        }
        Destination {
            group: &self.config.deliver_group,
            ..Destination::new(account, &self.config.deliver_subject)
        }
    }

    /// Whether the consumer has yet to acknowledge a message that its filter matches.
    #[inline]
    pub fn needs(&self, entry: Entry) -> bool {
        self.backlog.contains(entry) || self.progress.is_open(entry.sequence)
    }

    /// Call this before a message that the filter matches is removed.
    pub fn removing(&mut self, entry: Entry, messages: &Messages) {
        self.backlog.removing(entry, messages);
        if self.dispatch.is_some() {
            self.on_removing_job(entry.sequence);
        }
        if self.progress.is_open(entry.sequence) {
            self.remove_open(entry.sequence);
        }
        self.is_unsaved |= self.committed.settle(entry.sequence);
    }

    #[cold]
    fn remove_open(&mut self, sequence: u64) {
        // Only a serving consumer publishes advisories. `active` is `None` on a follower and during recovery.
        if let Some(&pending) = self.progress.pending.get(&sequence)
            && self.times.active.is_some()
        {
            self.removed.push_back((sequence, pending));
        }
        self.progress.settle(sequence);
        self.forget(sequence);
    }

    /// Call this before all messages below `end` are removed.
    pub fn forget_below(&mut self, end: u64, budget: &mut Budget) -> Poll<()> {
        self.backlog.forget_below(end);
        ready!(self.progress.settle_below(end, budget));
        if let Some(lanes) = &mut self.lanes {
            lanes.purged_below = lanes.purged_below.max(end);
        }
        ready!(self.committed_mut().settle_below(end, budget));
        budget.take(4)
    }

    /// Moves the consumer forward after a purge has removed all messages below `first`.
    pub fn purged(&mut self, first: u64) {
        if self.progress.floor.stream_seq < first - 1 {
            self.progress.purged(first);
            self.backlog.forget_below(first);
            self.has_progress_changed = true;
        }
        if self.is_logged && self.committed.floor.stream_seq < first - 1 {
            self.committed_mut().purged(first);
        }
    }

    /// Finishes counting the backlog.
    pub fn count(&mut self, messages: &Messages, budget: &mut Budget) -> Poll<()> {
        self.backlog.finish_counting(&self.filter, messages, budget)
    }

    /// The `CONSUMER.INFO` response. `is_single` is false for an entry of a consumer list.
    pub fn info(&self, stream: &str, is_single: bool, unix: u64) -> Value {
        let progress = &self.progress;
        let with_time = |mut pair: Value, time: u64| {
            if time > 0 {
                pair["last_active"] = json!(Time(time));
            }
            pair
        };
        let exhausted = progress.exhausted.count() - self.parked();
        let (undelivered, unacknowledged) = self.open_counts();
        let pause = self.config.pause_remaining(unix);
        let redelivered = if self.config.max_deliver == 1 { 0 } else { progress.redelivered + exhausted };
        let info = json!({
            "stream_name": stream, "name": self.config.name, "created": Time(self.definition.created),
            "config": if is_single { self.config.shown() } else { self.config.to_json() },
            "delivered": with_time(json!(progress.delivered), self.times.delivered),
            "ack_floor": with_time(json!(self.ack_floor()), self.times.acknowledged),
            "num_ack_pending": unacknowledged, "num_redelivered": redelivered,
            "num_waiting": self.pulls.count(), "num_pending": undelivered,
            "paused": pause > 0, "pause_remaining": pause, "priority_groups": self.priority_info(),
            "task_pauses": self.describe_pauses(unix), "push_bound": self.is_bound, "ts": Time(unix),
        });
        without_empty(info, "num_ack_pending num_redelivered num_waiting num_pending")
    }

    /// Asserts the consumer's invariants. `entries` are the index entries of all live messages.
    pub fn check(&self, messages: &Messages, entries: &[Entry]) {
        self.progress.check();
        if let Some(order) = self.lanes.as_ref().and_then(|lanes| lanes.order.as_ref()) {
            order.check();
        }
        if let Some(group) = &self.dispatch {
            group.members.check();
            group.tasks.iter().for_each(|tasks| tasks.check());
            for rotation in self.lanes().parked.iter().flat_map(|lane| &lane.rotation) {
                rotation.check();
            }
            let mut permitted = group.tasks.iter().flat_map(|tasks| tasks.limiter.permitted());
            assert!(permitted.all(|job| self.lanes().staged.contains(&job)), "only staged jobs have permits");
        }
        let matching = entries.iter().copied().filter(|&entry| self.filter.matches(messages.subject(entry)));
        self.backlog.check(messages, matching);
    }
}
