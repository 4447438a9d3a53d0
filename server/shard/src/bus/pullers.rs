//! The consumers from which each connection has pulled, and which must learn when it closes.

use crate::base::ids::ConnectionId;
use std::collections::BTreeMap;

/// The table keeps at least this many of the latest entries, and at most twice as many.
const GENERATION_ENTRIES: usize = 8192;
/// Longer names belong to no consumer.
const NAMES_BYTES_MAX: usize = 512;

/// A connection, and a hash of the account and the names.
pub type PullerKey = (ConnectionId, u64);

#[derive(Debug)]
pub struct PulledConsumer {
    pub account: Box<str>,
    /// `STREAM.CONSUMER`
    pub names: Box<str>,
}

#[derive(Debug, Default)]
pub struct Pullers {
    newer: BTreeMap<PullerKey, PulledConsumer>,
    older: BTreeMap<PullerKey, PulledConsumer>,
    /// The consumers that have yet to be told.
    pub closed: BTreeMap<PullerKey, PulledConsumer>,
}

impl Pullers {
    pub fn insert(&mut self, key: PullerKey, account: &str, names: &str) {
        if names.len() > NAMES_BYTES_MAX || self.newer.contains_key(&key) {
            return;
        }
        if self.newer.len() >= GENERATION_ENTRIES {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, PulledConsumer { account: account.into(), names: names.into() });
    }

    /// Returns the number of the connection's entries.
    pub fn close(&mut self, id: ConnectionId) -> usize {
        let mut count = 0;
        for generation in [&mut self.older, &mut self.newer] {
            for (key, consumer) in generation.extract_if((id, 0)..=(id, u64::MAX), |_, _| true) {
                count += 1;
                if self.closed.len() < 2 * GENERATION_ENTRIES {
                    self.closed.insert(key, consumer);
                }
            }
        }
        count
    }
}
