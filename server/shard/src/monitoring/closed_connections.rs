//! Recently closed connections, and traffic totals of all closed connections.

use super::connections::{ConnectionReport, TEXT_BYTES_MAX, Traffic};
use crate::base::ids::AccountId;
use compact_str::CompactString;
use std::collections::{BTreeMap, VecDeque};

/// The maximum size of one entry, if the account name is no longer than the other strings.
pub const CLOSED_BYTES_MAX: usize = size_of::<ConnectionReport>() + 6 * TEXT_BYTES_MAX;

#[derive(Debug, Default)]
pub struct ClosedConnections {
    /// Oldest first.
    last: VecDeque<Box<ConnectionReport>>,
    bytes: usize,
    /// The number of evicted entries.
    before: u64,
    past: BTreeMap<AccountId, ClosedTotals>,
}

/// Totals over an account's closed connections.
#[derive(Clone, Copy, Default, Debug)]
pub struct ClosedTotals {
    pub traffic: Traffic,
    pub slow_consumers: u64,
}

impl ClosedTotals {
    /// The field-wise maximum.
    pub fn most(&self, other: &ClosedTotals) -> ClosedTotals {
        let (own, others) = (&self.traffic, &other.traffic);
        let traffic = Traffic {
            messages_in: own.messages_in.max(others.messages_in),
            messages_out: own.messages_out.max(others.messages_out),
            bytes_in: own.bytes_in.max(others.bytes_in),
            bytes_out: own.bytes_out.max(others.bytes_out),
        };
        ClosedTotals { traffic, slow_consumers: self.slow_consumers.max(other.slow_consumers) }
    }
}

impl ClosedConnections {
    /// Adds an entry and evicts the oldest beyond `most`.
    pub fn keep(&mut self, mut report: Box<ConnectionReport>, most: usize) {
        report.shorten();
        self.bytes += bytes_of(&report);
        self.last.push_back(report);
        self.forget(most);
    }

    /// Evicts the oldest entries beyond `most`.
    pub fn forget(&mut self, most: usize) {
        while self.last.len() > most
            && let Some(oldest) = self.last.pop_front()
        {
            self.bytes -= bytes_of(&oldest);
            self.before += 1;
        }
    }

    /// Adds a closed connection to its account's totals.
    pub fn count(&mut self, account: AccountId, traffic: &Traffic, is_slow: bool) {
        let past = self.past.entry(account).or_default();
        past.traffic.add(traffic);
        past.slow_consumers += u64::from(is_slow);
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn check(&self) {
        let bytes: usize = self.last.iter().map(|report| bytes_of(report)).sum();
        assert_eq!(self.bytes, bytes, "memory of closed connections");
    }

    pub fn part(&self, from: u64, most: usize) -> (Vec<ConnectionReport>, Option<u64>) {
        let first = from.saturating_sub(self.before) as usize;
        let part: Vec<ConnectionReport> =
            self.last.iter().skip(first).take(most).map(|report| (**report).clone()).collect();
        let next = first + part.len();
        (part, (next < self.last.len()).then_some(self.before + next as u64))
    }

    pub fn past(&self) -> impl Iterator<Item = (AccountId, ClosedTotals)> {
        self.past.iter().map(|(&account, &past)| (account, past))
    }
}

/// The memory of a report.
fn bytes_of(report: &ConnectionReport) -> usize {
    let ConnectionReport { name, lang, version, user, issuer, account, secured, .. } = report;
    let heap_bytes = |text: &CompactString| if text.is_heap_allocated() { text.capacity() } else { 0 };
    let texts = [name, lang, version, user, issuer, account].map(heap_bytes);
    let secured = secured.as_ref().map_or(0, |secured| secured.own_bytes());
    size_of::<ConnectionReport>() + texts.iter().sum::<usize>() + secured
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::ids::{ConnectionId, PublisherId};
    use crate::event::Dialect;

    fn report(number: u64) -> Box<ConnectionReport> {
        let connection = ConnectionId { slot: 0, generation: 1 };
        Box::new(ConnectionReport {
            at: PublisherId { shard: 0, connection },
            number,
            dialect: Dialect::Nats,
            is_mqtt: false,
            uses_shm: false,
            peer: None,
            opened: 0,
            heard: 0,
            ended: None,
            round_trip_nanos: 0,
            pending_bytes: 0,
            traffic: Traffic::default(),
            name: "n".repeat(1000).into(),
            lang: "".into(),
            version: "".into(),
            user: "".into(),
            method: Default::default(),
            issuer: "".into(),
            expires: None,
            rate: None,
            account: "".into(),
            subscriptions: 0,
            transport: crate::event::Transport::Tcp,
            secured: None,
        })
    }

    #[test]
    fn the_newest_entries_are_kept_and_accounted_for() {
        let mut closed = ClosedConnections::default();
        for number in 0..10 {
            closed.keep(report(number), 4);
            closed.check();
        }
        let numbers = |closed: &ClosedConnections| -> Vec<u64> {
            closed.part(0, 100).0.iter().map(|report| report.number).collect()
        };
        assert_eq!(numbers(&closed), [6, 7, 8, 9]);
        assert!(closed.bytes() <= 4 * CLOSED_BYTES_MAX);
        closed.forget(1);
        closed.check();
        assert_eq!(numbers(&closed), [9]);
    }
}
