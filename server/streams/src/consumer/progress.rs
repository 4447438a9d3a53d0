//! A consumer's progress: the delivered position, the ack floor, and the unacknowledged messages with their
//! timers.
//!
//! A message is *open* while it is pending or exhausted, and *settled* once the consumer no longer needs it.

use super::sequence_map::SequenceMap;
use crate::base::budget::Budget;
use crate::base::time::Clock;
use crate::index::sequences::Sequences;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};

/// The memory of one pending message, including its timer or queue entry.
const PENDING_BYTES: usize = 128;

/// A position in both the consumer's and the stream's sequence.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Pair {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}

/// Why a message becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Death {
    /// The message was delivered `max_deliver` times.
    Exhausted,
    /// A client terminated the message.
    Rejected,
    /// The deadline passed after a delivery.
    Expired,
    /// The deadline passed before the first delivery.
    ExpiredWaiting,
}

/// What a pending message waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Next {
    /// No timer is set yet: the message was just restored, or has just become a dead letter. Due at once.
    #[default]
    Unknown,
    /// The monotonic time at which the ack wait or a delay ends.
    Timer(u64),
    /// The message's position in the redelivery queue.
    Queued(u64),
}

/// The timer of a retry that waits in the lanes instead. See [`super::task_choice`].
pub const DEFERRED: Next = Next::Timer((1 << 62) + 1);

impl Next {
    fn due(self) -> Option<u64> {
        match self {
            Next::Unknown => Some(0),
            Next::Timer(due) => Some(due),
            Next::Queued(_) => None,
        }
    }
}

/// A message that waits for an acknowledgement.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pending {
    /// The consumer sequence of the first delivery.
    pub consumer_seq: u64,
    pub deliveries: u64,
    /// Set while the message waits to be stored as a dead letter.
    pub death: Option<Death>,
    /// The Unix time, in nanoseconds, until which a NAK has delayed the next delivery, or 0.
    pub not_before: u64,
    #[serde(skip)]
    pub next: Next,
}

/// The state of one message in a consumer's progress.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Standing {
    Pending(Pending),
    Exhausted,
    Settled,
}

/// A change of progress, as it is logged. Applying an update twice is harmless.
#[derive(Debug, Serialize, Deserialize)]
pub struct Update {
    pub delivered: Pair,
    pub floor: Pair,
    /// The new state of each changed message, with its stream sequence.
    pub standings: Vec<(u64, Standing)>,
}

/// A consumer's complete progress, as a checkpoint saves it.
#[derive(Debug, Serialize, Deserialize)]
pub struct Saved {
    pub pending: Update,
    pub exhausted: Sequences,
}

#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub delivered: Pair,
    /// The ack floor.
    pub floor: Pair,
    /// The unacknowledged messages, by stream sequence.
    pub pending: SequenceMap<Pending>,
    /// The number of pending messages that were delivered more than once.
    pub redelivered: u64,
    /// The number of pending messages that wait to be stored as dead letters.
    pub dead_letters: usize,
    /// Messages that have reached `max_deliver` or are unreadable. They stay in the stream. In a durable
    /// group, these are the parked messages (see [`super::lane_assignment`]).
    pub exhausted: Sequences,
    /// The due times and sequences of pending messages, except for those in the redelivery queue or above
    /// `timers_up_to`.
    timers: BTreeSet<(u64, u64)>,
    /// Messages above this sequence are due in order, so most deliveries need no entry in `timers`.
    timers_up_to: u64,
    /// The sequences to redeliver, by queue position.
    redelivery_queue: BTreeMap<u64, u64>,
    /// The last sequence that an [`Update`] has covered.
    updated: u64,
    /// The sequences up to `updated` whose state has changed since that update.
    changed_since_update: Sequences,
}

impl Progress {
    pub fn new(start: u64) -> Progress {
        let delivered = Pair { consumer_seq: 0, stream_seq: start - 1 };
        Progress { delivered, floor: delivered, ..Progress::default() }
    }

    pub fn bytes(&self) -> usize {
        self.pending.len() * PENDING_BYTES + self.exhausted.heap_bytes()
    }

    pub fn is_open(&self, sequence: u64) -> bool {
        self.pending.contains_key(&sequence) || self.exhausted.contains(sequence)
    }

    pub fn is_deferred(&self, sequence: u64) -> bool {
        self.pending.get(&sequence).is_some_and(|pending| pending.next == DEFERRED)
    }

    /// Whether a message is parked or deferred.
    pub fn is_in_lanes(&self, sequence: u64) -> bool {
        self.exhausted.contains(sequence) || self.is_deferred(sequence)
    }

    /// Settles a message. Returns whether it was open.
    pub fn settle(&mut self, sequence: u64) -> bool {
        let is_open = self.is_open(sequence);
        if is_open {
            self.set(sequence, Standing::Settled);
        }
        is_open
    }

    /// Changes the state of a message, and keeps the timers, the counts and the ack floor consistent.
    pub fn set(&mut self, sequence: u64, standing: Standing) {
        if let Standing::Pending(pending) = standing
            && sequence > self.timers_up_to
            && !self.is_due_last(sequence, pending.next)
        {
            // This timer is out of order, so the messages up to it now need entries in `timers`.
            let untimed =
                self.pending.iter_from(self.timers_up_to + 1).take_while(|&(other, _)| other <= sequence);
            self.timers
                .extend(untimed.filter_map(|(sequence, pending)| Some((pending.next.due()?, sequence))));
            self.timers_up_to = sequence;
        }
        let before = match standing {
            Standing::Pending(pending) => self.pending.insert(sequence, pending),
            Standing::Exhausted | Standing::Settled => self.pending.remove(sequence),
        };
        if let Some(before) = before {
            self.redelivered -= u64::from(before.deliveries > 1);
            self.dead_letters -= usize::from(before.death.is_some());
            if sequence <= self.timers_up_to {
                match before.next {
                    Next::Timer(due) => _ = self.timers.remove(&(due, sequence)),
                    Next::Queued(position) => _ = self.redelivery_queue.remove(&position),
                    Next::Unknown => _ = self.timers.remove(&(0, sequence)),
                }
            }
        }
        match standing {
            Standing::Pending(pending) => {
                if !matches!(self.exhausted, Sequences::None) {
                    self.exhausted.remove(sequence);
                }
                self.redelivered += u64::from(pending.deliveries > 1);
                self.dead_letters += usize::from(pending.death.is_some());
                if sequence <= self.timers_up_to {
                    match pending.next {
                        Next::Timer(due) => _ = self.timers.insert((due, sequence)),
                        Next::Queued(position) => _ = self.redelivery_queue.insert(position, sequence),
                        Next::Unknown => _ = self.timers.insert((0, sequence)),
                    }
                }
            }
            Standing::Exhausted => self.exhausted.insert(sequence),
            Standing::Settled => _ = self.exhausted.remove(sequence),
        }
        if sequence <= self.updated {
            self.changed_since_update.insert(sequence);
        }
        if before.is_some() {
            self.raise_floor(sequence);
        }
    }

    /// Whether a message with this timer would keep the messages above `timers_up_to` due in sequence order.
    fn is_due_last(&self, sequence: u64, next: Next) -> bool {
        let follows = |(last, pending): (u64, &Pending)| {
            last <= self.timers_up_to || (last < sequence && pending.next.due() <= next.due())
        };
        next.due().is_some() && self.pending.last().is_none_or(follows)
    }

    /// Updates the ack floor after a change to the pending message `changed`.
    fn raise_floor(&mut self, changed: u64) {
        match self.pending.first() {
            None => self.floor = self.delivered,
            Some((first, pending)) if first > changed => {
                self.floor = Pair { consumer_seq: pending.consumer_seq - 1, stream_seq: first - 1 }
            }
            Some(_) => {}
        }
    }

    /// Sets what a message waits for and cancels its NAK delay, if the message is pending.
    pub fn reschedule(&mut self, sequence: u64, next: Next) {
        if let Some(&pending) = self.pending.get(&sequence) {
            self.set(sequence, Standing::Pending(Pending { next, not_before: 0, ..pending }));
        }
    }

    /// Delays the next delivery by `nanos`, also across a restart.
    pub fn delay(&mut self, sequence: u64, nanos: u64, clock: Clock) {
        let next = Next::Timer(clock.now.saturating_add(nanos));
        let not_before = clock.unix.saturating_add(nanos);
        self.set(sequence, Standing::Pending(Pending { next, not_before, ..self.pending[&sequence] }));
    }

    /// Settles every message below `end`.
    pub fn settle_below(&mut self, end: u64, budget: &mut Budget) -> Poll<()> {
        loop {
            let firsts = self.pending.keys().next().into_iter().chain(self.exhausted.at_least(0));
            let Some(first) = firsts.min().filter(|&first| first < end) else { return Poll::Ready(()) };
            ready!(budget.take(4));
            self.set(first, Standing::Settled);
        }
    }

    /// Moves past the messages below `first`, which a purge has removed.
    pub fn purged(&mut self, first: u64) {
        self.delivered.stream_seq = self.delivered.stream_seq.max(first - 1);
        self.floor.stream_seq = first - 1;
    }

    /// Appends a pending message to the redelivery queue.
    pub fn queue_redelivery(&mut self, sequence: u64) {
        let position = self.redelivery_queue.last_key_value().map_or(0, |(last, _)| last + 1);
        self.reschedule(sequence, Next::Queued(position));
    }

    pub fn redeliveries(&self) -> impl ExactSizeIterator<Item = u64> {
        self.redelivery_queue.values().copied()
    }

    /// The earliest timer: its monotonic due time and the message's sequence.
    pub fn timer(&self) -> Option<(u64, u64)> {
        let untimed = self.pending.iter_from(self.timers_up_to + 1).next();
        let untimed = untimed.and_then(|(sequence, pending)| Some((pending.next.due()?, sequence)));
        untimed.into_iter().chain(self.timers.first().copied()).min()
    }

    /// Takes the changes since the last update.
    pub fn update(&mut self) -> Update {
        let mut update = self.pending_after(self.updated);
        let exhausted = &self.exhausted;
        let newly_exhausted =
            std::iter::successors(exhausted.at_least(self.updated + 1), |last| exhausted.at_least(last + 1));
        update.standings.extend(
            std::mem::take(&mut self.changed_since_update).iter().chain(newly_exhausted).map(|sequence| {
                let closed =
                    if exhausted.contains(sequence) { Standing::Exhausted } else { Standing::Settled };
                (sequence, self.pending.get(&sequence).map_or(closed, |&pending| Standing::Pending(pending)))
            }),
        );
        self.updated = self.delivered.stream_seq;
        update
    }

    fn pending_after(&self, after: u64) -> Update {
        let pending = self.pending.iter_from(after + 1);
        let standings = pending.map(|(sequence, &pending)| (sequence, Standing::Pending(pending))).collect();
        Update { delivered: self.delivered, floor: self.floor, standings }
    }

    pub fn save(&self) -> Saved {
        Saved { pending: self.pending_after(0), exhausted: self.exhausted.clone() }
    }

    pub fn restore(Saved { pending, exhausted }: Saved) -> Progress {
        let mut progress = Progress::default();
        for (sequence, standing) in pending.standings {
            progress.set(sequence, standing);
        }
        Progress { delivered: pending.delivered, floor: pending.floor, exhausted, ..progress }
    }

    /// A copy whose first update is relative to this progress.
    pub fn working_copy(&self) -> Progress {
        Progress { updated: self.delivered.stream_seq, ..self.clone() }
    }

    pub fn check(&self) {
        let dues =
            self.pending.iter().filter_map(|(sequence, pending)| Some((pending.next.due()?, sequence)));
        assert_eq!(self.timer(), dues.min(), "the next timer");
        assert_eq!(
            self.pending.keys().take_while(|&sequence| sequence <= self.timers_up_to).count(),
            self.timers.len() + self.redelivery_queue.len(),
            "each pending message has a timer or is queued"
        );
        let redelivered = self.pending.iter().filter(|(_, pending)| pending.deliveries > 1);
        assert_eq!(self.redelivered, redelivered.count() as u64, "redeliveries");
        assert!(
            self.pending.keys().all(|sequence| sequence <= self.delivered.stream_seq),
            "pending messages were delivered"
        );
    }
}
