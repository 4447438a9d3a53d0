//! The state of a shard's shutdown.

use crate::base::ids::{Nanos, ShardId, ShardSet};

#[derive(Debug)]
pub struct Drain {
    /// Set while clients are being closed gradually.
    pub leaving: Option<LameDuck>,
    /// Set while input received before the shutdown is processed.
    pub finishing: Option<Finishing>,
    /// All connections are closing.
    pub closing: bool,
    /// When lame duck mode closed the last client, and whether the other shards were told.
    pub emptied_at: Option<Nanos>,
    pub is_emptied: bool,
    /// A drain waits until ack groups have handed their messages to other servers.
    pub awaits_hand_over: bool,
    fences_missing: ShardSet,
}

/// The deadlines for processing input with backpressure, and for processing it at all.
#[derive(Clone, Copy, Debug)]
pub struct Finishing {
    pub backpressure_until: Nanos,
    pub input_until: Nanos,
    pub is_over: bool,
}

/// The schedule for closing clients in lame duck mode.
#[derive(Clone, Copy, Debug)]
pub struct LameDuck {
    pub from: Nanos,
    pub nanos: u64,
    pub clients: usize,
}

impl LameDuck {
    /// Clients that may still be connected.
    pub fn clients_at(&self, now: Nanos) -> usize {
        assert!(self.nanos > 0, "the duration must not be zero");
        let elapsed = now.since(self.from).min(self.nanos);
        let gone = (self.clients as u128 * u128::from(elapsed) / u128::from(self.nanos)) as usize;
        debug_assert!(gone <= self.clients, "closed more clients than exist");
        self.clients - gone
    }
}

impl Drain {
    pub fn new(shards: usize, own: ShardId) -> Drain {
        assert!(usize::from(own) < shards, "shard id out of range");
        let mut fences_missing = ShardSet::default();
        (0..shards as ShardId).filter(|&shard| shard != own).for_each(|shard| fences_missing.insert(shard));
        debug_assert_eq!(fences_missing.iter().count(), shards - 1, "one fence per other shard");
        Drain {
            leaving: None,
            finishing: None,
            closing: false,
            emptied_at: None,
            is_emptied: false,
            awaits_hand_over: false,
            fences_missing,
        }
    }

    /// Records a shard's fence.
    pub fn fenced(&mut self, from: ShardId) {
        debug_assert!(self.fences_missing.contains(from), "duplicate fence");
        self.fences_missing.remove(from);
    }

    /// Whether all fences have arrived.
    pub fn is_fenced(&self) -> bool {
        self.fences_missing.is_empty()
    }
}
