//! Merges the shards' counts by subject into bounded tables.

use ringbolt_shard::metrics::subject_counts::SubjectCount;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A full table keeps its largest rows and its most recent ones, this many of each.
const KEPT_ROWS: usize = 256;
pub const ROWS_MAX: usize = 4 * KEPT_ROWS;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Name {
    pub account: u16,
    pub subject: String,
    pub reason: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    pub messages: u64,
    pub bytes: u64,
    last_update: u64,
}

#[derive(Debug, Default)]
pub struct SubjectTable {
    rows: BTreeMap<Name, Totals>,
    updates: u64,
}

impl SubjectTable {
    pub fn add(&mut self, SubjectCount { key, reason, messages, bytes }: &SubjectCount) {
        self.add_row(
            Name { account: key.account, subject: key.subject(), reason: *reason },
            *messages,
            *bytes,
        );
    }

    pub fn merge(&mut self, other: &SubjectTable) {
        other
            .rows
            .iter()
            .for_each(|(name, totals)| self.add_row(name.clone(), totals.messages, totals.bytes));
    }

    /// The rows with the most messages come first.
    pub fn ranked(&self) -> impl Iterator<Item = (&Name, &Totals)> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        rows.sort_by_key(|(_, totals)| Reverse(totals.messages));
        rows.into_iter()
    }

    fn add_row(&mut self, name: Name, messages: u64, bytes: u64) {
        self.updates += 1;
        let totals = self.rows.entry(name).or_default();
        totals.messages += messages;
        totals.bytes += bytes;
        totals.last_update = self.updates;
        if self.rows.len() > ROWS_MAX {
            let mut rows: Vec<_> = std::mem::take(&mut self.rows).into_iter().collect();
            rows.sort_by_key(|(_, totals)| Reverse(totals.messages));
            rows[KEPT_ROWS..].sort_by_key(|(_, totals)| Reverse(totals.last_update));
            self.rows.extend(rows.into_iter().take(2 * KEPT_ROWS));
        }
    }
}
