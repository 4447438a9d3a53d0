//! What a shard reports about an ack group, in memory or durable.

/// One shard's part of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueueReport {
    pub account: QueueAccount,
    /// Without options, except for the key header, which makes a separate group.
    pub name: String,
    pub is_durable: bool,
    pub figures: QueueFigures,
}

/// Streams know their account by name, and keep it after the account is removed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum QueueAccount {
    Number(u16),
    Name(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct QueueFigures {
    pub waiting: u64,
    pub in_backoff: u64,
    pub in_flight: u64,
    /// The age of the oldest waiting message, or 0.
    pub oldest_nanos: u64,
    /// A connection is one member, whatever its number of subscriptions.
    pub members: u64,
    pub free_slots: u64,
    /// Members with a breaker that is open or half-open.
    pub open_breakers: u64,
    /// Changes whenever a member finishes a message or reports that it is still working on one.
    pub progress: u64,
    /// The time that a member has to do so.
    pub wait_nanos: u64,
    /// The consumer of a durable group is paused.
    pub is_paused: bool,
}

impl QueueFigures {
    /// Includes another shard's part of the same group.
    pub fn add(&mut self, other: &QueueFigures) {
        self.waiting += other.waiting;
        self.in_backoff += other.in_backoff;
        self.in_flight += other.in_flight;
        self.oldest_nanos = self.oldest_nanos.max(other.oldest_nanos);
        self.members += other.members;
        self.free_slots += other.free_slots;
        self.open_breakers += other.open_breakers;
        self.progress = self.progress.wrapping_add(other.progress);
        self.wait_nanos = self.wait_nanos.max(other.wait_nanos);
        self.is_paused |= other.is_paused;
    }

    /// The messages that are not finished.
    pub fn depth(&self) -> u64 {
        self.waiting + self.in_backoff + self.in_flight
    }
}
