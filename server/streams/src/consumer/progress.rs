//! What a consumer has delivered, and what of that is not acknowledged.

use crate::base::budget::Budget;
use crate::base::time::Clock;
use crate::index::sequences::Sequences;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};

/// What a pending delivery takes in both maps.
const PENDING_BYTES: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Pair {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}

/// Why a message becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Death {
    Exhausted,
    Rejected,
    /// Its deadline passed after a delivery, or before the first.
    Expired,
    ExpiredWaiting,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Next {
    /// After a start: its wait begins anew.
    #[default]
    Unknown,
    Timer(u64),
    /// Its place among those to be delivered again.
    Line(u64),
}

impl Next {
    fn due(self) -> Option<u64> {
        match self {
            Next::Unknown => Some(0),
            Next::Timer(due) => Some(due),
            Next::Line(_) => None,
        }
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pending {
    /// Of its first delivery.
    pub consumer_seq: u64,
    pub deliveries: u64,
    pub death: Option<Death>,
    /// The wall-clock time to which a NAK has delayed the next delivery, or 0.
    pub not_before: u64,
    #[serde(skip)]
    pub next: Next,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Standing {
    Pending(Pending),
    Exhausted,
    Settled,
}

/// How things stand where they have changed. Taking it in twice does no harm.
#[derive(Debug, Serialize, Deserialize)]
pub struct Update {
    pub delivered: Pair,
    pub floor: Pair,
    pub standings: Vec<(u64, Standing)>,
}

/// All of a consumer's progress.
#[derive(Debug, Serialize, Deserialize)]
pub struct Saved {
    pub pending: Update,
    pub exhausted: Sequences,
}

#[derive(Clone, Debug, Default)]
pub struct Progress {
    pub delivered: Pair,
    pub floor: Pair,
    pub pending: BTreeMap<u64, Pending>,
    /// Those of them that were delivered more than once.
    pub redelivered: u64,
    /// Those that wait to be stored as dead letters.
    pub dead_letters: usize,
    /// Delivered as often as they may be. They stay in the stream. In a durable group: parked messages.
    pub exhausted: Sequences,
    /// The due times and sequences of pending messages, except for those in the line or above `timed`.
    timers: BTreeSet<(u64, u64)>,
    /// Messages above this sequence are due in order, so most deliveries need no entry in `timers`.
    timed: u64,
    line: BTreeMap<u64, u64>,
    /// The last sequence that an update has covered, and the sequences up to it that changed since.
    updated: u64,
    touched: Sequences,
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

    /// Returns whether the message was open.
    pub fn settle(&mut self, sequence: u64) -> bool {
        // Acknowledgements mostly arrive in order.
        let is_open = self.pending.first_key_value().is_some_and(|(&first, _)| first == sequence)
            || self.is_open(sequence);
        if is_open {
            self.set(sequence, Standing::Settled);
        }
        is_open
    }

    pub fn set(&mut self, sequence: u64, standing: Standing) {
        if let Standing::Pending(pending) = standing
            && sequence > self.timed
            && !self.is_due_last(sequence, pending.next)
        {
            let untimed = self.pending.range(self.timed + 1..=sequence);
            self.timers
                .extend(untimed.filter_map(|(&sequence, pending)| Some((pending.next.due()?, sequence))));
            self.timed = sequence;
        }
        let before = match standing {
            Standing::Pending(pending) => self.pending.insert(sequence, pending),
            Standing::Exhausted | Standing::Settled => self.pending.remove(&sequence),
        };
        if let Some(before) = before {
            self.redelivered -= u64::from(before.deliveries > 1);
            self.dead_letters -= usize::from(before.death.is_some());
            match before.next {
                _ if sequence > self.timed => {}
                Next::Timer(due) => drop(self.timers.remove(&(due, sequence))),
                Next::Line(place) => drop(self.line.remove(&place)),
                Next::Unknown => drop(self.timers.remove(&(0, sequence))),
            }
        }
        match standing {
            Standing::Pending(pending) => {
                if !matches!(self.exhausted, Sequences::None) {
                    self.exhausted.remove(sequence);
                }
                self.redelivered += u64::from(pending.deliveries > 1);
                self.dead_letters += usize::from(pending.death.is_some());
                match pending.next {
                    _ if sequence > self.timed => {}
                    Next::Timer(due) => drop(self.timers.insert((due, sequence))),
                    Next::Line(place) => drop(self.line.insert(place, sequence)),
                    Next::Unknown => drop(self.timers.insert((0, sequence))),
                }
            }
            Standing::Exhausted => self.exhausted.insert(sequence),
            Standing::Settled => drop(self.exhausted.remove(sequence)),
        }
        if sequence <= self.updated {
            self.touched.insert(sequence);
        }
        if before.is_some() {
            self.raise_floor(sequence);
        }
    }

    fn is_due_last(&self, sequence: u64, next: Next) -> bool {
        let follows = |(&last, pending): (&u64, &Pending)| {
            last <= self.timed || last < sequence && pending.next.due() <= next.due()
        };
        next.due().is_some() && self.pending.last_key_value().is_none_or(follows)
    }

    fn raise_floor(&mut self, left: u64) {
        match self.pending.first_key_value() {
            None => self.floor = self.delivered,
            Some((&first, pending)) if first > left => {
                self.floor = Pair { consumer_seq: pending.consumer_seq - 1, stream_seq: first - 1 }
            }
            Some(_) => {}
        }
    }

    pub fn reschedule(&mut self, sequence: u64, next: Next) {
        if let Some(&pending) = self.pending.get(&sequence) {
            self.set(sequence, Standing::Pending(Pending { next, not_before: 0, ..pending }));
        }
    }

    /// Delays the next delivery by `nanos`, also across a restart.
    pub fn delay(&mut self, sequence: u64, nanos: u64, clock: Clock) {
        let (next, not_before) =
            (Next::Timer(clock.now.saturating_add(nanos)), clock.unix.saturating_add(nanos));
        self.set(sequence, Standing::Pending(Pending { next, not_before, ..self.pending[&sequence] }));
    }

    /// Settles every message below `end`.
    pub fn settle_below(&mut self, end: u64, budget: &mut Budget) -> Poll<()> {
        loop {
            let firsts = self.pending.keys().next().copied().into_iter().chain(self.exhausted.at_least(0));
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

    /// Has it delivered again, after those that are to be already.
    pub fn line_up(&mut self, sequence: u64) {
        self.reschedule(sequence, Next::Line(self.line.last_key_value().map_or(0, |(last, _)| last + 1)));
    }

    pub fn line(&self) -> impl ExactSizeIterator<Item = u64> {
        self.line.values().copied()
    }

    /// When the next wait ends, and for which sequence.
    pub fn timer(&self) -> Option<(u64, u64)> {
        let untimed = self.pending.range(self.timed + 1..).next();
        let untimed = untimed.and_then(|(&sequence, pending)| Some((pending.next.due()?, sequence)));
        untimed.into_iter().chain(self.timers.first().copied()).min()
    }

    /// The changes since the last update.
    pub fn update(&mut self) -> Update {
        let mut update = self.pending_after(self.updated);
        let exhausted = &self.exhausted;
        let newly =
            std::iter::successors(exhausted.at_least(self.updated + 1), |last| exhausted.at_least(last + 1));
        update.standings.extend(std::mem::take(&mut self.touched).iter().chain(newly).map(|sequence| {
            let closed = if exhausted.contains(sequence) { Standing::Exhausted } else { Standing::Settled };
            (sequence, self.pending.get(&sequence).map_or(closed, |&pending| Standing::Pending(pending)))
        }));
        self.updated = self.delivered.stream_seq;
        update
    }

    fn pending_after(&self, after: u64) -> Update {
        let pending = self.pending.range(after + 1..);
        let standings = pending.map(|(&sequence, &pending)| (sequence, Standing::Pending(pending))).collect();
        Update { delivered: self.delivered, floor: self.floor, standings }
    }

    pub fn save(&self) -> Saved {
        Saved { pending: self.pending_after(0), exhausted: self.exhausted.clone() }
    }

    pub fn restore(Saved { pending, exhausted }: Saved) -> Progress {
        let mut progress = Progress::default();
        pending.standings.into_iter().for_each(|(sequence, standing)| progress.set(sequence, standing));
        Progress { delivered: pending.delivered, floor: pending.floor, exhausted, ..progress }
    }

    /// A copy whose first update is relative to this progress.
    pub fn working_copy(&self) -> Progress {
        Progress { updated: self.delivered.stream_seq, ..self.clone() }
    }

    pub fn check(&self) {
        let dues =
            self.pending.iter().filter_map(|(&sequence, pending)| Some((pending.next.due()?, sequence)));
        assert_eq!(self.timer(), dues.min(), "the next timer");
        assert_eq!(
            self.pending.range(..=self.timed).count(),
            self.timers.len() + self.line.len(),
            "each waits for one thing"
        );
        let again = self.pending.values().filter(|pending| pending.deliveries > 1);
        assert_eq!(self.redelivered, again.count() as u64, "redeliveries");
        assert!(
            self.pending.keys().all(|&sequence| sequence <= self.delivered.stream_seq),
            "they were delivered"
        );
    }
}
