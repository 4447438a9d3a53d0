//! The trace reports that still wait for parts from other shards.

use super::fan_out::HOPS_MAX;
use crate::base::ids::{AccountId, Nanos};
use crate::budget::steps::{INFO_STEPS, steps_of_text};
use crate::event::turn::Turn;
use crate::limits::Limits;
use crate::message::{Publication, parsed_prefix};
use serde_json::json;
use std::collections::BTreeMap;

/// Unfinished reports may use this fraction of shard memory.
pub const MEMORY_DIVISOR: usize = 32;
/// Limit on the header lines that a report repeats.
const HEADERS_MAX: usize = 256;
/// Room for the members of a report other than the request and the events.
const FRAME_BYTES: usize = 512;

#[derive(Default, Debug)]
pub struct Reports {
    pub pending: BTreeMap<u64, Report>,
    opened: u64,
    pub bytes: usize,
}

#[derive(Default, Debug)]
pub struct Report {
    pub account: AccountId,
    pub destination: String,
    pub since: Nanos,
    /// JSON text. The events are separated by commas.
    pub request: String,
    pub events: String,
    pub hops: u32,
    /// The missing parts by depth. A part can overtake the one that announces it.
    pub missing: [i64; HOPS_MAX as usize + 3],
    pub is_incomplete: bool,
}

impl Report {
    pub fn bytes(&self) -> usize {
        FRAME_BYTES + self.destination.len() + self.request.len() + self.events.len()
    }
}

impl Reports {
    /// Returns the number of a new report, or `None` if there is no memory for it.
    pub fn open(
        &mut self,
        destination: &str,
        publication: &Publication<'_>,
        limits: &Limits,
        turn: &mut Turn<'_>,
    ) -> Option<u64> {
        if self.bytes > limits.memory_bytes_max / MEMORY_DIVISOR / 2 {
            return None;
        }
        let block = String::from_utf8_lossy(parsed_prefix(publication.parts().0));
        let mut header = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in block.lines().skip(1).take(HEADERS_MAX).filter_map(|line| line.split_once(':')) {
            header.entry(name).or_default().push(value.trim());
        }
        turn.charge(INFO_STEPS + 8 * (header.len() + steps_of_text(block.len())));
        let request = json!({ "header": header, "msgsize": publication.payload.bytes().len() }).to_string();
        let mut report = Report {
            account: publication.account,
            destination: destination.into(),
            since: turn.now,
            request,
            ..Report::default()
        };
        report.missing[0] = 1;
        self.opened += 1;
        self.bytes += report.bytes();
        self.pending.insert(self.opened, report);
        Some(self.opened)
    }

    pub fn check(&self) {
        assert_eq!(self.bytes, self.pending.values().map(Report::bytes).sum::<usize>(), "memory of traces");
    }
}
