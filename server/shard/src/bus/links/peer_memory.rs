//! The memory of peers' interest. All shards pay equal parts of what the shared index holds, because one link
//! may bring most of a cluster's interest.

use crate::base::ids::{ShardId, ShardSet};
use crate::cluster::LinkSettings;
use crate::cluster::ledger::SINGLE_ENTRY_BYTES;
use crate::router::shared_index;

/// Memory of an entry of a port, excluding its text.
pub(super) const ENTRY_BYTES: usize = 64;

/// The patterns that the peers of all shards have in the shared index.
#[derive(Debug, Default)]
pub struct SharedInterest {
    pub count: usize,
    pub text_bytes: usize,
    /// The shards whose ledgers include them.
    pub recording: ShardSet,
    /// This shard's part of their memory, and the memory in its ledger that all shards pay for.
    pub own_part_bytes: usize,
    pub in_ledger_bytes: usize,
}

impl SharedInterest {
    /// A leaf node or a gateway can make any shard record all patterns at once, which no limit may refuse. A
    /// server that accepts those therefore counts the ledgers of all shards from the start.
    pub fn divide_memory(&mut self, own: ShardId, shards: usize, settings: &LinkSettings) {
        let may_pass_on = settings.leaf_listener.is_some() || settings.gateways.is_some();
        let ledgers = if may_pass_on { shards } else { self.recording.len() };
        let stored = self.count * (shared_index::ENTRY_BYTES + ENTRY_BYTES) + 2 * self.text_bytes;
        let in_ledger = self.count * SINGLE_ENTRY_BYTES + self.text_bytes;
        self.own_part_bytes = (stored + ledgers * in_ledger).div_ceil(shards);
        self.in_ledger_bytes = if self.recording.contains(own) { in_ledger } else { 0 };
    }
}
