//! What the other threads tell a shard.

use ringbolt_shard::DeadLetterReport;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use ringbolt_shard::monitoring::connections::{ConnectionReport, PatternReport};
use ringbolt_shard::{ConnectionId, DeadLettersDone, ShardId};
use std::collections::BTreeSet;
use std::num::NonZeroU64;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Debug, Default)]
pub struct Orders {
    /// Refuse new work, finish, then stop.
    pub drain: AtomicBool,
    /// Tell the clients to leave, close them little by little, then stop.
    pub lame_duck: AtomicBool,
    /// Stop now.
    pub stop: AtomicBool,
    /// What holds from now on, counted by changes.
    pub(super) changed: Mutex<Option<Arc<Changed>>>,
    pub(super) changes: AtomicU64,
    /// Questions to each shard, counted.
    pub(super) inquiries: Mutex<Vec<(ShardId, Inquiry)>>,
    pub(super) inquiries_asked: AtomicU64,
    pub(super) nats_clients: Crowd,
    /// Counted up now and then while clients converse.
    pub(super) conversations: AtomicU64,
}

/// The NATS clients of all shards, by their places in the order they came. A shard takes the lock when one
/// comes or goes, and while there are too many.
#[derive(Debug, Default)]
pub(super) struct Crowd {
    places: Mutex<BTreeSet<NonZeroU64>>,
    count: AtomicUsize,
}

/// Settings read again.
#[derive(Clone, Debug)]
pub struct Changed {
    pub access: Access,
    pub limits: Limits,
}

/// The orders a shard has carried out.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct Obeyed {
    pub draining: bool,
    pub leaving: bool,
    pub changes: u64,
    pub inquiries_asked: u64,
}

/// Something the admin address wants of a shard, and where the answer goes.
#[derive(Debug)]
pub enum Inquiry {
    /// Its connections from a slot on, and the slot to go on from.
    Connections { from_slot: u32, most: usize, answer: Sender<(Vec<ConnectionReport>, Option<u32>)> },
    /// Those that were closed last, from a number on, and the number to go on from.
    Closed { from: u64, most: usize, answer: Sender<(Vec<ConnectionReport>, Option<u64>)> },
    /// What closed connections had sent and got, by account.
    Past { answer: Sender<Vec<(String, ClosedTotals)>> },
    /// Subscriptions, or those of connections that stand in order, among so many places, and the place to go
    /// on from.
    Patterns {
        of: Option<Arc<[ConnectionId]>>,
        from: usize,
        most: usize,
        answer: Sender<(Vec<PatternReport>, Option<usize>)>,
    },
    /// A request of the JetStream API, within an account.
    Streams { account: String, subject: String, payload: String, answer: Sender<Vec<u8>> },
    /// Dead letters from a number on.
    Letters { from: u64, most: usize, contents: bool, answer: Sender<Vec<DeadLetterReport>> },
    /// Publish dead letters anew, as many as a turn has time for; how many were taken.
    Replay { numbers: RangeInclusive<u64>, answer: Sender<DeadLettersDone> },
    /// Forget dead letters likewise; how many there were.
    Purge { numbers: RangeInclusive<u64>, answer: Sender<DeadLettersDone> },
}

impl Crowd {
    fn places(&self) -> MutexGuard<'_, BTreeSet<NonZeroU64>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Gives the next place, unless as many are taken as may be.
    pub fn enter(&self, most: usize) -> Option<NonZeroU64> {
        let mut places = self.places();
        let next = places.last().map_or(NonZeroU64::MIN, |last| last.saturating_add(1));
        let entered = places.len() < most && places.insert(next);
        self.count.store(places.len(), Ordering::Relaxed);
        entered.then_some(next)
    }

    pub fn leave(&self, place: NonZeroU64) {
        let mut places = self.places();
        places.remove(&place);
        self.count.store(places.len(), Ordering::Relaxed);
    }

    /// The first place that is one too many.
    pub fn excess(&self, most: usize) -> Option<NonZeroU64> {
        if self.count.load(Ordering::Relaxed) <= most {
            return None;
        }
        let places = self.places();
        let excess = places.len().checked_sub(most + 1)?;
        places.iter().nth_back(excess).copied()
    }
}

impl Orders {
    pub fn change(&self, changed: Changed) {
        *self.changed.lock().unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(changed));
        self.changes.fetch_add(1, Ordering::Release);
    }

    /// Asks a shard; the caller wakes it.
    pub fn ask(&self, shard: ShardId, inquiry: Inquiry) {
        self.inquiries.lock().unwrap_or_else(PoisonError::into_inner).push((shard, inquiry));
        self.inquiries_asked.fetch_add(1, Ordering::Release);
    }

    /// Whether there are orders that were not carried out.
    pub(super) fn news_since(&self, obeyed: &Obeyed) -> bool {
        self.stop.load(Ordering::Relaxed)
            || (self.drain.load(Ordering::Relaxed) && !obeyed.draining)
            || (self.lame_duck.load(Ordering::Relaxed) && !obeyed.leaving)
            || self.changes.load(Ordering::Relaxed) != obeyed.changes
            || self.inquiries_asked.load(Ordering::Relaxed) != obeyed.inquiries_asked
    }
}
