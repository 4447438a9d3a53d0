//! Closing connections, queued by what they wait for.

use ringbolt_ring::Slot;
use ringbolt_shard::{ConnectionId, TurnLength};
use std::collections::VecDeque;

/// Each close costs microseconds in the kernel.
const CLOSES_PER_TURN: usize = 32;

#[derive(Default)]
pub struct CloseQueue {
    /// Flushing or lingering. Each tick checks their deadlines.
    timed: Vec<ConnectionId>,
    /// No operation is in flight, and the core has not been notified yet.
    idle: Vec<ConnectionId>,
    /// The core has released them or never knew them. Only the close itself remains.
    released: VecDeque<Slot>,
    connections_max: usize,
}

impl CloseQueue {
    pub fn new(connections_max: usize) -> CloseQueue {
        CloseQueue { connections_max, ..CloseQueue::default() }
    }

    #[inline]
    pub fn is_ready(&self) -> bool {
        !self.idle.is_empty() || !self.released.is_empty()
    }

    pub fn watch(&mut self, id: ConnectionId) {
        self.timed.push(id);
    }

    pub fn timed(&self) -> usize {
        self.timed.len()
    }

    pub fn take_timed(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.timed)
    }

    pub fn push_idle(&mut self, id: ConnectionId) {
        self.idle.push(id);
    }

    pub fn pop_idle(&mut self) -> Option<ConnectionId> {
        self.idle.pop()
    }

    pub fn release(&mut self, slot: Slot) {
        self.released.push_back(slot);
    }

    /// The slots to close in this turn. Their number grows with the backlog.
    pub fn take_released(&mut self, length: TurnLength) -> impl Iterator<Item = Slot> {
        let waiting = self.released.len();
        let budget = length.of(CLOSES_PER_TURN) + waiting * 1024 / self.connections_max;
        self.released.drain(..waiting.min(budget))
    }
}
