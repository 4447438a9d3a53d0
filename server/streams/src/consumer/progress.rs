//! What a consumer has delivered, and what of that is not acknowledged.

use crate::index::sequences::Sequences;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What a pending delivery takes in both maps.
const PENDING_BYTES: usize = 128;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Pair {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}

/// Why a message of a durable group becomes a dead letter.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Death {
    Exhausted,
    Rejected,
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

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Pending {
    /// Of its first delivery.
    pub consumer_seq: u64,
    pub deliveries: u64,
    pub death: Option<Death>,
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
    version: u64,
    delivered: Pair,
    floor: Pair,
    standings: Vec<(u64, Standing)>,
    exhausted: Option<Sequences>,
}

#[derive(Debug, Default)]
pub struct Progress {
    pub delivered: Pair,
    pub floor: Pair,
    pub pending: BTreeMap<u64, Pending>,
    /// Those of them that were delivered more than once.
    pub redelivered: u64,
    /// Those that wait to be stored as dead letters.
    pub condemned: usize,
    /// Delivered as often as they may be. They stay in the stream.
    pub exhausted: Sequences,
    timers: BTreeSet<(u64, u64)>,
    line: BTreeMap<u64, u64>,
    /// Updates that were made, the last sequence that one of them or a checkpoint knew, and what has changed
    /// up to there.
    version: u64,
    told: u64,
    touched: Sequences,
    /// The last sequence of the last update.
    updated: u64,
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

    pub fn set(&mut self, sequence: u64, standing: Standing) {
        let before = match standing {
            Standing::Pending(pending) => self.pending.insert(sequence, pending),
            Standing::Exhausted | Standing::Settled => self.pending.remove(&sequence),
        };
        if let Some(before) = before {
            self.redelivered -= u64::from(before.deliveries > 1);
            self.condemned -= usize::from(before.death.is_some());
            match before.next {
                Next::Timer(due) => drop(self.timers.remove(&(due, sequence))),
                Next::Line(place) => drop(self.line.remove(&place)),
                Next::Unknown => drop(self.timers.remove(&(0, sequence))),
            }
        }
        match standing {
            Standing::Pending(pending) => {
                self.redelivered += u64::from(pending.deliveries > 1);
                self.condemned += usize::from(pending.death.is_some());
                match pending.next {
                    Next::Timer(due) => drop(self.timers.insert((due, sequence))),
                    Next::Line(place) => drop(self.line.insert(place, sequence)),
                    Next::Unknown => drop(self.timers.insert((0, sequence))),
                }
            }
            Standing::Exhausted => self.exhausted.insert(sequence),
            Standing::Settled => drop(self.exhausted.remove(sequence)),
        }
        if sequence <= self.told || self.told > 0 && matches!(standing, Standing::Exhausted) {
            self.touched.insert(sequence);
        }
        if before.is_some() {
            self.raise_floor(sequence);
        }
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
            self.set(sequence, Standing::Pending(Pending { next, ..pending }));
        }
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
        self.timers.first().copied()
    }

    /// What has changed since the last one.
    pub fn update(&mut self) -> Update {
        self.version += 1;
        let mut update = self.since(self.updated, self.updated == 0);
        update.standings.extend(std::mem::take(&mut self.touched).iter().map(|sequence| {
            let closed =
                if self.exhausted.contains(sequence) { Standing::Exhausted } else { Standing::Settled };
            (sequence, self.pending.get(&sequence).map_or(closed, |&pending| Standing::Pending(pending)))
        }));
        self.updated = self.delivered.stream_seq;
        update
    }

    /// All of it, for a checkpoint.
    pub fn save(&mut self) -> Update {
        self.since(0, true)
    }

    fn since(&mut self, after: u64, is_whole: bool) -> Update {
        self.told = self.delivered.stream_seq;
        let standings = self
            .pending
            .range(after + 1..)
            .map(|(&sequence, &pending)| (sequence, Standing::Pending(pending)))
            .collect();
        Update {
            version: self.version,
            delivered: self.delivered,
            floor: self.floor,
            standings,
            exhausted: is_whole.then(|| self.exhausted.clone()),
        }
    }

    /// Whether an update is a later one than this has made itself, or has from a checkpoint.
    pub fn lacks(&self, update: &Update) -> bool {
        update.version > self.version
    }

    /// Takes one in during recovery, but for messages that were removed while it was on its way.
    pub fn restore(&mut self, update: &Update, exists: impl Fn(u64) -> bool) {
        let exhausted =
            update.exhausted.iter().flat_map(Sequences::iter).map(|sequence| (sequence, Standing::Exhausted));
        let standings: Vec<(u64, Standing)> = exhausted.chain(update.standings.iter().copied()).collect();
        standings.iter().for_each(|&(sequence, standing)| self.set(sequence, standing));
        (self.version, self.delivered, self.floor) = (update.version, update.delivered, update.floor);
        for &(sequence, _) in standings.iter().filter(|(sequence, _)| !exists(*sequence)) {
            self.set(sequence, Standing::Settled);
        }
        (self.told, self.updated, self.touched) =
            (self.delivered.stream_seq, self.delivered.stream_seq, Sequences::None);
    }

    pub fn check(&self) {
        assert_eq!(self.pending.len(), self.timers.len() + self.line.len(), "each waits for one thing");
        let again = self.pending.values().filter(|pending| pending.deliveries > 1);
        assert_eq!(self.redelivered, again.count() as u64, "redeliveries");
        assert!(
            self.pending.keys().all(|&sequence| sequence <= self.delivered.stream_seq),
            "they were delivered"
        );
    }
}
