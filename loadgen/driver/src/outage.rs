//! The times in which a run's connections had no server, and what was lost in them.
//!
//! A message can be lost before a connection notices that its node is gone, and after it is back, while its
//! subscriptions travel to the other nodes. So the timeline counts missing deliveries by the time at which
//! they were due, and an outage takes the losses that lie in or next to it.

use serde::{Deserialize, Serialize};
use std::ops::Range;

/// Losses and disconnects that are this close to an outage belong to it.
const NEAR_NANOS: u64 = 1_000_000_000;
/// A step of the timeline is about a millisecond, or longer so that their number stays below the maximum.
const STEP_BITS_MIN: u32 = 20;
const STEPS_MAX: u64 = 1 << 18;
/// Beyond this many, a node's further outages extend its last one.
const OUTAGES_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Outage {
    /// The node that was lost.
    pub address: String,
    /// From the start of the measured part.
    pub start_seconds: f64,
    pub seconds: f64,
    /// The connections that had to move.
    pub connections: u32,
    /// The deliveries that were lost in it.
    pub lost: u64,
}

impl Outage {
    /// A sentence for the verdict of a run whose measured part took `run_seconds`. A run that
    /// `counts_answers` does not know that what it misses is lost.
    pub fn describe(&self, run_seconds: f64, counts_answers: bool) -> String {
        let Outage { address, start_seconds, seconds, connections, lost } = self;
        let rest =
            if start_seconds + seconds + 1e-6 < run_seconds { "" } else { ", until the end of the run" };
        let missing = match counts_answers {
            true => format!("left {lost} operations unanswered"),
            false => format!("lost {lost} deliveries"),
        };
        format!(
            "outage of {address} at {start_seconds:.1} s: it lasted {seconds:.3} s{rest}, broke \
             {connections} connections and {missing}"
        )
    }
}

/// An outage in nanoseconds since the run's epoch.
#[derive(Clone, Debug, Default)]
struct Span {
    address: String,
    start: u64,
    end: u64,
    connections: u32,
    /// The connections that are not back yet.
    away: u32,
    lost: u64,
}

/// Of one driver; merged at the end. The default records no deliveries, for a run with one address.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    step_bits: u32,
    /// By step: expected deliveries minus those that came. Only the sum of all drivers has a meaning.
    missing: Vec<i64>,
    spans: Vec<Span>,
}

impl Timeline {
    /// For a run that ends at `stop`.
    pub fn new(stop: u64) -> Timeline {
        let step_bits = (stop / STEPS_MAX + 1).next_power_of_two().ilog2().max(STEP_BITS_MIN);
        Timeline { step_bits, missing: vec![0; (stop >> step_bits) as usize + 1], spans: Vec::new() }
    }

    /// Adds the expected deliveries of a message, or subtracts those that came.
    #[inline]
    pub fn count(&mut self, intended: u64, deliveries: i64) {
        if let Some(missing) = self.missing.get_mut((intended >> self.step_bits) as usize) {
            *missing += deliveries;
        }
    }

    /// A connection has lost its node. Returns the outage, for [`Timeline::recover`].
    pub fn lose(&mut self, address: &str, start: u64, end: u64) -> usize {
        self.add(Span { address: address.to_owned(), start, end, connections: 1, away: 1, lost: 0 })
    }

    pub fn recover(&mut self, outage: usize, now: u64) {
        let span = &mut self.spans[outage];
        (span.away, span.end) = (span.away - 1, span.end.max(now));
    }

    fn add(&mut self, new: Span) -> usize {
        let is_full = self.spans.len() >= OUTAGES_MAX;
        let reaches = |one: &Span, other: &Span| one.away > 0 || one.end + NEAR_NANOS >= other.start;
        let is_same =
            |old: &Span| old.address == new.address && (is_full || reaches(old, &new) && reaches(&new, old));
        let Some(place) = self.spans.iter().rposition(is_same) else {
            self.spans.push(new);
            return self.spans.len() - 1;
        };
        let old = &mut self.spans[place];
        (old.start, old.end) = (old.start.min(new.start), old.end.max(new.end));
        (old.connections, old.away) = (old.connections + new.connections, old.away + new.away);
        place
    }

    pub fn merge(&mut self, other: &Timeline) {
        self.step_bits = other.step_bits;
        self.missing.resize(other.missing.len(), 0);
        self.missing.iter_mut().zip(&other.missing).for_each(|(into, from)| *into += from);
        for span in &other.spans {
            self.add(span.clone());
        }
    }

    /// An outage ends when all its connections are back and no more messages are lost.
    pub fn outages(&self, measured: Range<u64>) -> Vec<Outage> {
        let mut spans = self.spans.clone();
        spans.sort_by_key(|span| span.start);
        for span in spans.iter_mut().filter(|span| span.away > 0) {
            span.end = span.end.max(measured.end);
        }
        for (step, &missing) in (0u64..).zip(&self.missing).filter(|(_, missing)| **missing > 0) {
            let due = step << self.step_bits;
            let is_near = |span: &Span| span.start <= due + NEAR_NANOS && due <= span.end + NEAR_NANOS;
            let begun = spans.iter().rposition(|span| span.start <= due && is_near(span));
            if let Some(place) = begun.or_else(|| spans.iter().position(is_near)) {
                spans[place].lost += missing as u64;
                spans[place].end = spans[place].end.max(due);
            }
        }
        let outage = |Span { address, start, end, connections, lost, .. }| Outage {
            address,
            start_seconds: (start as f64 - measured.start as f64) / 1e9,
            seconds: (end - start) as f64 / 1e9,
            connections,
            lost,
        };
        spans.into_iter().map(outage).collect()
    }
}
