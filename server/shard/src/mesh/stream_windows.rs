//! Flow control between this shard's publishers and the streams of all shards.
//!
//! A window counts the bytes sent to a destination that it has not confirmed yet. A publisher that fills one
//! is paused after its message, which is never dropped. Now and then a *probe* follows the messages, and the
//! destination returns it once it can take more. Light traffic therefore needs almost no confirmations.

use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::budget::memory_accounting::may_have;
use crate::limits::Limits;
use ringbolt_streams::StreamId;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Counted for each message in addition to its own bytes.
pub const WINDOW_MESSAGE_BYTES: usize = 96;
/// Probes are sent once this many windows need one, which bounds the work of sending them.
const UNPROBED_MAX: usize = 512;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum WindowKey {
    Messages(StreamId),
    /// Acks that ask for a confirmation, which has to wait for the stream's log.
    Acks(StreamId),
    /// Messages that streams have republished so many times.
    Republished(StreamId, u8),
    /// API calls and gets for one stream.
    Reads(StreamId),
    /// An account's API calls, which pass through shard 0.
    Calls(AccountId),
    /// All other requests to the streams of another shard.
    Requests(ShardId),
}

impl WindowKey {
    pub fn shard(self, shards: usize) -> ShardId {
        match self {
            WindowKey::Messages(id)
            | WindowKey::Reads(id)
            | WindowKey::Republished(id, _)
            | WindowKey::Acks(id) => id.shard(shards as u16),
            WindowKey::Calls(_) => 0,
            WindowKey::Requests(shard) => shard,
        }
    }
}

#[derive(Debug, Default)]
struct Window {
    bytes: usize,
    /// The part of `bytes` that no probe follows yet.
    unprobed_bytes: usize,
    paused: BTreeSet<ConnectionId>,
}

#[derive(Debug, Default)]
pub struct StreamWindows {
    windows: BTreeMap<WindowKey, Window>,
    /// Shared by all windows. Each may use as much as it leaves free, so a stalled stream blocks no other.
    bytes_max: usize,
    bytes: usize,
    unprobed: Vec<WindowKey>,
    unprobed_bytes: usize,
    /// A paused publisher may depend on bytes that no probe follows yet.
    is_urgent: bool,
    /// The stream that sends the current message, and the message's hop count.
    pub republisher: Option<(StreamId, u8)>,
    /// The republishers that have filled a window. Their own publishers are paused in their place.
    blocked: BTreeMap<WindowKey, BTreeSet<(StreamId, u8)>>,
    has_blocked_changed: bool,
}

impl StreamWindows {
    pub fn new(limits: &Limits) -> StreamWindows {
        let bytes_max = (limits.memory_bytes_max / 32).min(limits.mesh_pending_bytes_max);
        StreamWindows { bytes_max, ..StreamWindows::default() }
    }

    /// Counts a message. Returns whether the caller must pause its publisher.
    #[inline]
    pub fn add(&mut self, key: WindowKey, bytes: usize, publisher: ConnectionId) -> bool {
        self.fill(key, bytes).is_some_and(|window| window.paused.insert(publisher))
    }

    /// Counts a message of the server, if a stream republishes it.
    pub fn add_republished(&mut self, key: WindowKey, bytes: usize) {
        let (WindowKey::Messages(id), Some(republisher)) = (key, self.republisher) else { return };
        let key = WindowKey::Republished(id, republisher.1);
        if self.fill(key, bytes).is_some() {
            self.has_blocked_changed |= self.blocked.entry(key).or_default().insert(republisher);
        }
    }

    /// The blocked republishers, if they have changed since the last call.
    pub fn changed_blocked(&mut self) -> Option<impl Iterator<Item = (StreamId, u8)>> {
        std::mem::take(&mut self.has_blocked_changed).then(|| self.blocked.values().flatten().copied())
    }

    pub fn unconfirmed_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the window if it is full now.
    #[inline]
    fn fill(&mut self, key: WindowKey, bytes: usize) -> Option<&mut Window> {
        let (window, bytes) = (self.windows.entry(key).or_default(), bytes + WINDOW_MESSAGE_BYTES);
        if window.unprobed_bytes == 0 {
            self.unprobed.push(key);
        }
        (window.bytes, window.unprobed_bytes) = (window.bytes + bytes, window.unprobed_bytes + bytes);
        (self.bytes, self.unprobed_bytes) = (self.bytes + bytes, self.unprobed_bytes + bytes);
        if may_have(window.bytes, 0, self.bytes, self.bytes_max) {
            return None;
        }
        self.is_urgent = true;
        Some(window)
    }

    pub fn needs_probes(&self) -> bool {
        self.has_blocked_changed
            || self.is_urgent
            || self.unprobed_bytes > self.bytes_max / 8
            || self.unprobed.len() >= UNPROBED_MAX
    }

    /// The next probe to send, with the bytes that it confirms when it returns.
    pub fn next_probe(&mut self) -> Option<(WindowKey, usize)> {
        self.is_urgent = false;
        let key = self.unprobed.pop()?;
        let bytes = std::mem::take(&mut self.windows.get_mut(&key).expect("it has bytes").unprobed_bytes);
        self.unprobed_bytes -= bytes;
        Some((key, bytes))
    }

    /// Handles a returned probe. Returns the publishers to resume.
    pub fn confirm(&mut self, key: WindowKey, bytes: usize) -> BTreeSet<ConnectionId> {
        let window = self.windows.get_mut(&key).expect("a window outlives its probes");
        (window.bytes, self.bytes) = (window.bytes - bytes, self.bytes - bytes);
        if !may_have(window.bytes, 0, self.bytes, self.bytes_max) {
            self.is_urgent |= window.unprobed_bytes > 0;
            return BTreeSet::new();
        }
        self.has_blocked_changed |= self.blocked.remove(&key).is_some();
        let resumed = std::mem::take(&mut window.paused);
        if window.bytes == 0 {
            self.windows.remove(&key);
        }
        resumed
    }

    /// How far the last messages of paused publishers have exceeded the limit.
    pub fn excess_bytes(&self) -> usize {
        self.bytes.saturating_sub(self.bytes_max)
    }

    pub fn paused(&self) -> BTreeSet<ConnectionId> {
        self.windows.values().flat_map(|window| &window.paused).copied().collect()
    }

    /// Verifies the running totals by recounting.
    pub fn check(&self) {
        assert_eq!(self.bytes, self.windows.values().map(|window| window.bytes).sum::<usize>(), "windows");
        let unprobed = self.unprobed.iter().map(|key| self.windows[key].unprobed_bytes);
        assert_eq!(self.unprobed_bytes, unprobed.sum::<usize>(), "unprobed bytes");
    }
}
