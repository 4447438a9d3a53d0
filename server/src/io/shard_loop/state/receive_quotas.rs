//! Receive quotas: one buffer per connection, longest wait first, and no more per turn than there are
//! buffers.
//!
//! A turn serves only a few *bulk senders*, which fill their buffers, and skips the rest. Light senders
//! therefore neither wait behind them nor run out of buffers. If only a few connections wait, each gets two
//! buffers; otherwise turns and sends would be needlessly small.

use super::receive_window::Window;
use crate::io::transport::connection::Connection;
use ringbolt_shard::{ConnectionId, TurnLength};
use std::collections::VecDeque;

/// Multishot receives resume after this many turns without pressure.
const QUOTA_TURNS: u64 = 64;
/// Bulk senders served per turn. They get at most half of the free buffers.
const BULK_PER_TURN: usize = 16;
/// Quotas continue while there are more bulk senders than this, because they would overfill a turn.
const FEW_SENDERS_MAX: usize = 4;
/// The quota with few senders. With small messages, the total is about the budget of a long turn.
pub const FEW_BUFFERS_EACH: u16 = 2;
/// Large quotas must leave as many buffers free as they take.
const FEW_FREE_MIN: u16 = 2 * FEW_BUFFERS_EACH * FEW_SENDERS_MAX as u16;

#[derive(Debug, Default)]
pub struct ReceiveQuotas {
    /// Each entry records whether the connection filled its last buffer.
    waiting: VecDeque<(ConnectionId, bool)>,
    /// Connections that received in this turn. They queue behind those that did not.
    served: Vec<(ConnectionId, bool)>,
    /// Skipped bulk senders, which have waited longest.
    skipped: VecDeque<ConnectionId>,
    /// How many more bulk senders this turn may serve.
    bulk_left: usize,
    /// The first turn without quotas.
    until: u64,
    /// All receives below this slot are limited to one buffer.
    shrunk_slots: u32,
    turn: u64,
    buffer_bytes: usize,
    /// How far the kernel may fill a buffer while the window is too small for whole ones.
    short_fill_bytes: Option<usize>,
}

impl ReceiveQuotas {
    pub fn new(buffer_bytes: usize) -> ReceiveQuotas {
        ReceiveQuotas { buffer_bytes, ..ReceiveQuotas::default() }
    }

    #[inline]
    pub fn begin_turn(&mut self) {
        self.turn += 1;
    }

    /// The number of the current turn, wrapping.
    #[inline]
    pub fn turn(&self) -> u32 {
        self.turn as u32
    }

    #[inline]
    pub fn window(&self, capacity_bytes: usize, waiting_bytes: usize) -> Window {
        Window::new(capacity_bytes, waiting_bytes, self.buffer_bytes)
    }

    /// How far the kernel fills a buffer.
    #[inline]
    pub fn fill_bytes(&self) -> usize {
        self.short_fill_bytes.unwrap_or(self.buffer_bytes)
    }

    #[inline]
    pub fn is_fill_limited(&self) -> bool {
        self.short_fill_bytes.is_some()
    }

    /// Returns whether the limit changed.
    #[inline]
    pub fn limit_fill(&mut self, bytes: Option<usize>) -> bool {
        std::mem::replace(&mut self.short_fill_bytes, bytes) != bytes
    }

    /// Whether any of `slots` may still have a receive that is too large for the window.
    #[inline]
    pub fn must_shrink_receives(&self, slots: u32) -> bool {
        self.is_fill_limited() && self.shrunk_slots < slots
    }

    /// Advances the search for such receives by one slot.
    pub fn next_to_shrink(&mut self, slots: u32) -> Option<u32> {
        (self.shrunk_slots < slots).then_some(self.shrunk_slots).inspect(|_| self.shrunk_slots += 1)
    }

    /// Records that a slot was given a quota of several buffers.
    pub fn note_large_quota(&mut self, slot: u32) {
        self.shrunk_slots = self.shrunk_slots.min(slot);
    }

    /// Starts or extends the use of quotas.
    pub fn begin(&mut self) {
        if !self.are_active() {
            self.shrunk_slots = 0;
        }
        self.until = self.turn + QUOTA_TURNS;
    }

    #[inline]
    pub fn are_active(&self) -> bool {
        self.turn < self.until
    }

    pub fn enqueue(&mut self, connection: &Connection) {
        let entry = (connection.id, connection.filled_buffer);
        if connection.received_in_turn == self.turn() {
            self.served.push(entry);
        } else {
            self.waiting.push_back(entry);
        }
    }

    pub fn end_turn(&mut self, length: TurnLength, free: u16) {
        let filled = self.served.iter().filter(|&&(_, filled)| filled).count();
        self.waiting.extend(self.served.drain(..));
        self.bulk_left = length.of(BULK_PER_TURN).min(free.div_ceil(2).into());
        // In long turns, many bulk senders extend quotas but do not start them.
        let are_many = !self.skipped.is_empty() || filled > FEW_SENDERS_MAX;
        if are_many && (self.are_active() || length.is_short()) {
            self.begin();
        }
    }

    /// Whether each waiting connection may take several of the `free` buffers.
    pub fn has_few_waiting(&self, free: u16) -> bool {
        self.waiting.len() + self.skipped.len() <= FEW_SENDERS_MAX && free >= FEW_FREE_MIN
    }

    /// The longest-waiting connection that this turn may still serve.
    pub fn next(&mut self) -> Option<ConnectionId> {
        loop {
            if self.bulk_left > 0
                && let Some(id) = self.skipped.pop_front()
            {
                self.bulk_left -= 1;
                return Some(id);
            }
            match self.waiting.pop_front()? {
                (id, true) => self.skipped.push_back(id),
                (id, false) => return Some(id),
            }
        }
    }

    #[inline]
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty() || !self.served.is_empty() || !self.skipped.is_empty()
    }
}
