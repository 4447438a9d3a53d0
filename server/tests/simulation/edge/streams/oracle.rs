//! The guarantees of streams, judged only by what clients receive.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Violation {
    /// A message that was acknowledged to its publisher, or delivered, is no longer in its stream.
    Lost,
    /// One sequence number was seen with two messages.
    SequenceReused,
    /// A connection's messages were stored twice or out of order.
    Reordered,
    /// A message was delivered after a restart although the server had confirmed its ack.
    AckForgotten,
    /// A stored message was not delivered until a client acked it.
    NotConsumed,
}

/// The number of a stream and a sequence in it.
pub type Position = (usize, u64);

#[derive(Default, PartialEq, Debug)]
pub struct Oracle {
    /// The first example of each kind.
    pub violations: BTreeMap<Violation, Position>,
    /// By message id: the run of the server, the client and the payload.
    published: Vec<(usize, usize, String)>,
    /// The message id at each position.
    pub stored: BTreeMap<Position, usize>,
    /// Messages that a client has acked, and the run in which the server first confirmed that.
    pub acked: BTreeMap<Position, Option<usize>>,
    pub read_back: BTreeSet<Position>,
    pub run: usize,
}

impl Oracle {
    fn require(&mut self, holds: bool, violation: Violation, at: Position) {
        if !holds {
            self.violations.entry(violation).or_insert(at);
        }
    }

    /// Returns the id and payload of a new message.
    pub fn publish(&mut self, client: usize, padding: usize) -> (usize, String) {
        let id = self.published.len();
        let payload = format!("{id} {}", "x".repeat(padding));
        self.published.push((self.run, client, payload.clone()));
        (id, payload)
    }

    pub fn on_stored(&mut self, at: Position, id: usize) {
        let first = *self.stored.entry(at).or_insert(id);
        self.require(first == id, Violation::SequenceReused, at);
    }

    pub fn on_payload(&mut self, at: Position, payload: &str) {
        let id = self.published.iter().position(|(.., published)| published == payload);
        self.on_stored(at, id.expect("the payload was published"));
    }

    pub fn on_delivery(&mut self, at: Position, payload: &str) {
        self.on_payload(at, payload);
        // Within one run, a redelivery may already be on its way when the ack is confirmed.
        let confirmed = self.acked.get(&at).copied().flatten();
        self.require(confirmed.is_none_or(|run| run == self.run), Violation::AckForgotten, at);
    }

    pub fn on_ack_confirmed(&mut self, at: Position) {
        self.acked.get_mut(&at).expect("the ack was sent").get_or_insert(self.run);
    }

    pub fn is_consumed(&self) -> bool {
        self.stored.keys().all(|at| self.acked.contains_key(at))
    }

    /// Call this after the consumers have caught up and every known position was requested.
    pub fn finish(&mut self) {
        let mut last_ids = BTreeMap::new();
        for (at, id) in self.stored.clone() {
            let (run, client, _) = self.published[id];
            let previous = last_ids.insert((at.0, run, client), id);
            self.require(previous < Some(id), Violation::Reordered, at);
            self.require(self.read_back.contains(&at), Violation::Lost, at);
            self.require(self.acked.contains_key(&at), Violation::NotConsumed, at);
        }
    }
}

#[test]
fn swapped_and_repeated_messages_are_violations() {
    for (ids, is_violation) in [([0, 1], false), ([1, 0], true), ([0, 0], true)] {
        let mut oracle = Oracle::default();
        for (sequence, id) in (1..).zip(ids) {
            oracle.publish(0, 0);
            oracle.on_stored((0, sequence), id);
        }
        oracle.finish();
        assert_eq!(oracle.violations.contains_key(&Violation::Reordered), is_violation, "{ids:?}");
    }
}
