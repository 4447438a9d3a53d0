//! What clients have seen of one stream, checked against the promises of replication.
//!
//! Every payload is unique, and sequences give the order of writes, so linearizability needs no search.

use super::client::Messages;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub struct Write {
    pub subject: String,
    /// The expected last sequence of the subject, for a compare-and-set.
    pub expected: Option<u64>,
    /// The highest sequence that any client had seen when this was first sent.
    pub floor: u64,
    /// Attempts that were not refused.
    pub attempts: u32,
}

#[derive(Debug)]
pub struct Read {
    pub subject: String,
    pub floor: u64,
    /// 0 if the subject had no message.
    pub sequence: u64,
}

#[derive(Default)]
pub struct History {
    /// By payload.
    pub writes: BTreeMap<String, Write>,
    pub reads: Vec<Read>,
    /// Messages that were acknowledged, read or delivered.
    pub seen: Messages,
    /// Messages below these sequences may have been purged, and must have been.
    pub purge_sent: u64,
    pub purge_confirmed: u64,
    pub acks_sent: BTreeSet<u64>,
    /// With the number of requests that had been sent by then.
    pub acks_confirmed: BTreeMap<u64, u64>,
}

impl History {
    pub fn floor(&self) -> u64 {
        self.seen.keys().next_back().copied().unwrap_or(0)
    }

    /// The last known sequence of a subject, up to `limit`.
    pub fn last_of(&self, subject: &str, limit: u64) -> u64 {
        let mut earlier = self.seen.range(..=limit).rev();
        earlier.find(|(_, payload)| self.writes[*payload].subject == subject).map_or(0, |(&at, _)| at)
    }

    pub fn see(&mut self, sequence: u64, payload: &str) {
        let payload = payload.trim_end();
        let write = self.writes.get(payload).unwrap_or_else(|| panic!("nobody published {payload:?}"));
        assert!(sequence > write.floor, "lost or reordered: {payload} has sequence {sequence}: {write:?}");
        let known = self.seen.entry(sequence).or_insert_with(|| payload.to_owned());
        assert_eq!(known, payload, "lost: two messages had sequence {sequence}");
    }

    pub fn see_delivery(&mut self, sequence: u64, payload: &str, pull_number: u64) {
        self.see(sequence, payload);
        let is_undone = self.acks_confirmed.get(&sequence).is_some_and(|&at| at < pull_number);
        assert!(!is_undone, "{payload:.12} at {sequence} went to a pull sent after its ack was confirmed");
    }

    /// Checks the history against what the stream holds when nothing is in flight.
    pub fn check(&mut self, stored: &Messages) {
        stored.iter().for_each(|(&sequence, payload)| self.see(sequence, payload));
        let mut payloads = BTreeSet::new();
        for (&sequence, payload) in &self.seen {
            let write = &self.writes[payload];
            assert!(payloads.insert(payload), "{payload} was stored twice");
            assert!(write.attempts > 0, "{payload} was refused, but stored");
            if stored.contains_key(&sequence) {
                let is_removed =
                    sequence < self.purge_confirmed || self.acks_confirmed.contains_key(&sequence);
                assert!(!is_removed, "{payload} at {sequence} has come back");
            } else {
                let may_be_removed = sequence < self.purge_sent || self.acks_sent.contains(&sequence);
                assert!(may_be_removed, "lost: {payload} at {sequence}");
            }
            if let Some(expected) = write.expected {
                assert_eq!(self.last_of(&write.subject, sequence - 1), expected, "the CAS of {payload}");
            }
        }
        for read in &self.reads {
            let latest = self.last_of(&read.subject, read.floor.max(read.sequence));
            assert_eq!(read.sequence, latest, "stale or uncommitted: {read:?}");
        }
    }
}
