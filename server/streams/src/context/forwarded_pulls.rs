//! The pulls that a shard has forwarded, so that it can end them if their leader fails.
//!
//! A leader that steps down ends its waiting pulls itself. This table does not learn when a pull is complete,
//! so it keeps each connection's last pull of each consumer. Clients ignore a status for a complete pull.

use super::input::Input;
use super::reply::Reply;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The table keeps at least this many pulls, and at most twice as many.
const GENERATION_PULLS: usize = 8192;
const REPLY_BYTES_MAX: usize = 256;

/// The leader's tenure, and a hash of the connection and the consumer.
type Key = (u64, u64);

#[derive(Debug)]
pub struct Pull {
    pub account: Box<str>,
    pub reply: Reply,
}

#[derive(Debug, Default)]
pub struct ForwardedPulls {
    newer: BTreeMap<Key, Pull>,
    older: BTreeMap<Key, Pull>,
}

impl ForwardedPulls {
    pub fn insert(&mut self, tenure: u64, pull: &Input<'_>) {
        if pull.reply.is_empty() || pull.reply.len() > REPLY_BYTES_MAX {
            return;
        }
        if self.newer.len() >= GENERATION_PULLS {
            self.older = std::mem::take(&mut self.newer);
        }
        let mut hasher = DefaultHasher::new();
        (pull.client.requester.shard, pull.client.requester.slot, pull.subject).hash(&mut hasher);
        let key = (tenure, hasher.finish());
        self.older.remove(&key);
        self.newer.insert(key, Pull { account: pull.account.into(), reply: pull.reply() });
    }

    /// Removes and returns the pulls that went to a tenure.
    pub fn take(&mut self, tenure: u64) -> Vec<Pull> {
        let generations = [&mut self.older, &mut self.newer].into_iter();
        let taken =
            generations.flat_map(|pulls| pulls.extract_if((tenure, 0)..=(tenure, u64::MAX), |_, _| true));
        taken.map(|(_, pull)| pull).collect()
    }
}
