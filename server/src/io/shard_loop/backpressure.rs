//! Backpressure on input: which connections are read, and how much at once.
//!
//! The core pauses and resumes individual publishers. Receives are normally multishot, so a few can take
//! every buffer. The shard switches to receive quotas for a while when buffers run out, queued input uses
//! much memory, or input exceeds the turn's budget.

use super::ShardLoop;
use super::state::receive_quotas::FEW_BUFFERS_EACH;
use super::state::receive_window::Window;
use super::state::turn_mode::{SHORT_RECEIVE_BYTES, SHORT_SEND_BYTES, long_receive_bytes};
use crate::io::platform::{Buffer, Platform, Ring, Transport};
use crate::io::transport::connection::{AdmissionState, ReceiveState};
use ringbolt_ring::Slot;
use ringbolt_shard::ConnectionId;
use ringbolt_shard::metrics::Counter;
use std::io;

/// Receives shrunk per turn, and slots scanned to find them. The first is within a turn's quotas for light
/// senders, so that no queue grows.
const SHRINKS_PER_TURN: usize = 8;
const SLOTS_SCANNED_PER_TURN: usize = 1024;

impl<P: Platform> ShardLoop<P> {
    /// Stops reading from a publisher, so that TCP flow control slows it down.
    pub(super) fn pause(&mut self, id: ConnectionId) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.wanted = false;
        if matches!(connection.receiving, ReceiveState::Armed | ReceiveState::Quota | ReceiveState::Once)
            && connection.is_open()
        {
            connection.receiving = ReceiveState::Cancelling;
            self.ring.cancel_receive(Slot(id.slot))?;
        }
        Ok(())
    }

    pub(super) fn resume(&mut self, id: ConnectionId) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.wanted = true;
        if connection.layered {
            self.layers.resume(id);
        }
        if connection.layered || connection.admission == AdmissionState::Unadmitted {
            // Deferred input or a finished verification may have admitted the client.
            self.note_admission(id);
        }
        self.arm(Slot(id.slot))
    }

    #[inline]
    fn window(&self) -> Window {
        let waiting_bytes = self.shard.all_deferred_bytes() + self.layers.backlog_bytes();
        self.quotas.window(self.shard.deferred_bytes_max(), waiting_bytes)
    }

    #[inline]
    fn limit_buffers(&mut self) {
        self.ring.limit_buffers(self.window().buffers());
    }

    /// Limits the input before the next turn to what could be queued.
    #[inline]
    pub(super) fn fit_window(&mut self) {
        self.limit_buffers();
        let bytes = self.window().short_fill_bytes(self.ring.buffers_provided());
        if self.quotas.limit_fill(bytes) {
            self.ring.set_fill(self.quotas.fill_bytes() as u32);
        }
    }

    /// Recycles a processed buffer. It may be withheld from the kernel while input is queued.
    #[inline]
    pub(super) fn recycle_buffer(&mut self, buffer: Buffer<P>) {
        self.limit_buffers();
        self.ring.recycle(buffer);
    }

    /// Sets how much the kernel copies at once, from the turn mode and the limits.
    pub(super) fn set_transfer_sizes(&mut self) {
        match self.turn_mode.is_short() {
            true => self.ring.set_transfer_sizes(SHORT_RECEIVE_BYTES, SHORT_SEND_BYTES),
            false => {
                self.ring.set_transfer_sizes(long_receive_bytes(self.shard.deferred_bytes_max()), u32::MAX);
            }
        }
    }

    /// Arms a receive, unless one is armed or the connection is paused or closed. Under quotas, or after a
    /// full buffer, the receive is queued and starts after the sends.
    pub(super) fn arm(&mut self, slot: Slot) -> io::Result<()> {
        let has_quotas = self.quotas.are_active();
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        if !connection.wants_more() || connection.receiving != ReceiveState::Idle {
            return Ok(());
        }
        if !has_quotas && !connection.filled_buffer {
            connection.receiving = ReceiveState::Armed;
            return self.ring.receive(slot);
        }
        if !std::mem::replace(&mut connection.queued, true) {
            self.quotas.enqueue(connection);
        }
        Ok(())
    }

    /// Handles a receive that found no free buffer.
    #[cold]
    pub(super) fn buffers_exhausted(&mut self, slot: Slot) -> io::Result<()> {
        self.shard.counters_mut().add(Counter::ReceiveBufferExhausted, 1);
        self.quotas.begin();
        if let Some(connection) = self.connections.at(slot) {
            connection.receiving = ReceiveState::Idle;
        }
        self.arm(slot)
    }

    /// Cancels a receive that could take too many buffers, so that it is armed again with a quota.
    pub(super) fn end_multishot(&mut self, slot: Slot) -> io::Result<()> {
        let is_under_pressure = self.is_under_pressure();
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let is_too_large = match connection.receiving {
            ReceiveState::Armed => true,
            // The quota may date from a time with more free memory.
            ReceiveState::Quota => is_under_pressure || connection.layer_busy,
            ReceiveState::Idle | ReceiveState::Once | ReceiveState::Cancelling => false,
        };
        if is_too_large && connection.is_open() {
            connection.receiving = ReceiveState::Cancelling;
            return self.ring.cancel_receive(slot);
        }
        Ok(())
    }

    /// Whether [`Self::grant_quotas`] has work. Starts quotas if memory is low.
    #[inline]
    pub(super) fn quotas_are_due(&mut self) -> bool {
        if self.is_low_on_memory() {
            self.quotas.begin();
        }
        self.quotas.has_waiting() || self.must_shrink_receives()
    }

    #[inline]
    fn is_low_on_memory(&self) -> bool {
        self.quotas.is_fill_limited() || self.layers.are_low_on_memory()
    }

    /// Whether quotas are one buffer even with few senders.
    fn is_under_pressure(&self) -> bool {
        self.turn_mode.is_short() || self.is_low_on_memory()
    }

    #[inline]
    pub(super) fn must_shrink_receives(&self) -> bool {
        self.quotas.must_shrink_receives(self.connections.slots())
    }

    /// Cancels some receives that were armed when more memory was free. Any of them, even with a quota of two
    /// buffers, could take the whole window.
    #[cold]
    fn shrink_receives(&mut self) -> io::Result<()> {
        let mut left = SHRINKS_PER_TURN;
        for _ in 0..SLOTS_SCANNED_PER_TURN {
            let Some(slot) = self.quotas.next_to_shrink(self.connections.slots()).map(Slot) else { break };
            let receiving = self.connections.at(slot).map(|connection| connection.receiving);
            if matches!(receiving, Some(ReceiveState::Armed | ReceiveState::Quota)) {
                self.end_multishot(slot)?;
                left -= 1;
                if left == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Arms the queued receives. All buffers of this turn have been recycled by now.
    pub(super) fn grant_quotas(&mut self) -> io::Result<()> {
        if self.must_shrink_receives() {
            self.shrink_receives()?;
        }
        let mut free = self.ring.buffers_free();
        self.quotas.end_turn(self.turn_mode.length(), free);
        let are_large =
            !self.is_under_pressure() && !self.shard.is_behind() && self.quotas.has_few_waiting(free);
        while free > 0
            && let Some(id) = self.quotas.next()
        {
            let has_quotas = self.quotas.are_active();
            let Some(connection) = self.connections.get(id) else { continue };
            connection.queued = false;
            if connection.wants_more() && connection.receiving == ReceiveState::Idle {
                let buffers = if are_large && connection.filled_buffer { FEW_BUFFERS_EACH } else { 1 };
                free -= buffers;
                connection.receiving = match (has_quotas, buffers) {
                    (false, _) => ReceiveState::Armed,
                    (true, 1) => ReceiveState::Once,
                    (true, _) => {
                        self.quotas.note_large_quota(id.slot);
                        ReceiveState::Quota
                    }
                };
                match has_quotas {
                    true => self.ring.receive_quota(Slot(id.slot), buffers)?,
                    false => self.ring.receive(Slot(id.slot))?,
                }
            }
        }
        Ok(())
    }
}
