//! Who is received from, and how much at once.
//!
//! A receive goes on by itself, and a few of them may take every buffer there is. When they run out, or what
//! was received takes much memory already, or is more than a turn handles, there are rations for a while.

use super::super::connection::Receiving;
use super::ShardLoop;
use super::rations::FEW_BUFFERS_EACH;
use super::tempo::{SHORT_RECEIVE_BYTES, SHORT_SEND_BYTES, long_receive_bytes};
use super::window::Window;
use crate::io::platform::{Platform, Ring};
use ringbolt_ring::Slot;
use ringbolt_shard::metrics::Counter;
use std::io;

/// No more than a turn has rations for beside bulk, so that no line grows; and slots to find them in.
const RECALLED_A_TURN: usize = 8;
const LOOKED_AT_A_TURN: usize = 1024;

impl<P: Platform> ShardLoop<P> {
    #[inline]
    fn window(&self) -> Window {
        let waiting_bytes = self.shard.all_deferred_bytes() + self.layers.backlog_bytes();
        Window::new(self.shard.deferred_bytes_max(), waiting_bytes, self.receive_buffer_bytes)
    }

    /// How far the kernel fills a buffer.
    #[inline]
    pub(super) fn fill_bytes(&self) -> usize {
        self.short_fill_bytes.unwrap_or(self.receive_buffer_bytes)
    }

    #[inline]
    fn fit_buffers_to_room(&mut self) {
        self.ring.limit_buffers(self.window().buffers());
    }

    /// What arrives before the next turn must have room to wait.
    #[inline]
    pub(super) fn fit_window(&mut self) {
        self.fit_buffers_to_room();
        let bytes = self.window().short_fill_bytes(self.ring.buffers_provided());
        if std::mem::replace(&mut self.short_fill_bytes, bytes) != bytes {
            self.ring.set_fill(self.fill_bytes() as u32);
        }
    }

    /// Done with a buffer that was heard. While bytes wait, the kernel may not get it back.
    #[inline]
    pub(super) fn give_back(&mut self, buffer: <P::Ring as Ring>::Buffer) {
        self.fit_buffers_to_room();
        self.ring.recycle(buffer);
    }

    /// Tells the ring how much to copy at once, by the length of turns and the limits.
    pub(super) fn set_portions(&mut self) {
        match self.tempo.is_short() {
            true => self.ring.set_portions(SHORT_RECEIVE_BYTES, SHORT_SEND_BYTES),
            false => self.ring.set_portions(long_receive_bytes(self.shard.deferred_bytes_max()), u32::MAX),
        }
    }

    /// Arms the receive of a connection unless it is armed, held back or ending; where there are rations or
    /// it filled its last buffer, in its turn, which is after the sends.
    pub(super) fn arm(&mut self, slot: Slot) -> io::Result<()> {
        let rationed = self.is_rationed();
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        if !connection.wants_more() || connection.receiving != Receiving::Idle {
            return Ok(());
        }
        if !rationed && !connection.filled_buffer {
            connection.receiving = Receiving::Armed;
            return self.ring.receive(slot);
        }
        if !std::mem::replace(&mut connection.queued, true) {
            self.rations.ask(connection, self.turns);
        }
        Ok(())
    }

    /// A receive found no buffer.
    #[cold]
    pub(super) fn starve(&mut self, slot: Slot) -> io::Result<()> {
        self.shard.counters_mut().add(Counter::ReceiveBufferExhausted, 1);
        self.rations.begin(self.turns);
        if let Some(connection) = self.connections.at(slot) {
            connection.receiving = Receiving::Idle;
        }
        self.arm(slot)
    }

    pub(super) fn is_rationed(&self) -> bool {
        self.rations.are_on(self.turns)
    }

    /// One that has been received goes on by itself: it is asked for one ration at a time from now on.
    pub(super) fn end_multishot(&mut self, slot: Slot) -> io::Result<()> {
        let is_pressed = self.is_pressed();
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let goes_too_far = match connection.receiving {
            Receiving::Armed => true,
            // It may be from a time when there was room for more.
            Receiving::Rationed => is_pressed || connection.held,
            Receiving::Idle | Receiving::Once | Receiving::Cancelling => false,
        };
        if goes_too_far && connection.is_open() {
            connection.receiving = Receiving::Cancelling;
            return self.ring.cancel_receive(slot);
        }
        Ok(())
    }

    /// Whether somebody waits for a ration, or may be given one; they begin where room is short.
    #[inline]
    pub(super) fn rations_are_due(&mut self) -> bool {
        if self.is_short_of_room() {
            self.rations.begin(self.turns);
        }
        self.rations.are_asked_for() || self.recalls()
    }

    #[inline]
    fn is_short_of_room(&self) -> bool {
        self.short_fill_bytes.is_some() || self.layers.are_short_of_room()
    }

    /// Whether a ration is one buffer however few ask.
    fn is_pressed(&self) -> bool {
        self.tempo.is_short() || self.is_short_of_room()
    }

    #[inline]
    pub(super) fn recalls(&self) -> bool {
        self.short_fill_bytes.is_some() && self.rations.recalled_slots < self.connections.slots()
    }

    /// Ends some of the receives that are from a time with more room: each could take the whole window, also
    /// a ration of two buffers.
    #[cold]
    fn recall(&mut self) -> io::Result<()> {
        let (from, mut left) = (self.rations.recalled_slots, RECALLED_A_TURN);
        for slot in (from..self.connections.slots()).take(LOOKED_AT_A_TURN).map(Slot) {
            self.rations.recalled_slots += 1;
            let receiving = self.connections.at(slot).map(|connection| connection.receiving);
            if matches!(receiving, Some(Receiving::Armed | Receiving::Rationed)) {
                self.end_multishot(slot)?;
                left -= 1;
                if left == 0 {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Receives from those whose turn it is; all buffers of this turn are back by now.
    pub(super) fn hand_out(&mut self) -> io::Result<()> {
        if self.recalls() {
            self.recall()?;
        }
        let mut free = self.ring.buffers_free();
        self.rations.end_turn(self.turns, self.tempo.length, free);
        let are_large = !self.is_pressed() && !self.shard.is_behind() && self.rations.are_for_few(free);
        while free > 0
            && let Some(id) = self.rations.next()
        {
            let rationed = self.is_rationed();
            let Some(connection) = self.connections.get(id) else { continue };
            connection.queued = false;
            if connection.wants_more() && connection.receiving == Receiving::Idle {
                let buffers = if are_large && connection.filled_buffer { FEW_BUFFERS_EACH } else { 1 };
                free -= buffers;
                connection.receiving = match (rationed, buffers) {
                    (false, _) => Receiving::Armed,
                    (true, 1) => Receiving::Once,
                    (true, _) => {
                        self.rations.recalled_slots = self.rations.recalled_slots.min(id.slot);
                        Receiving::Rationed
                    }
                };
                match rationed {
                    true => self.ring.receive_ration(Slot(id.slot), buffers)?,
                    false => self.ring.receive(Slot(id.slot))?,
                }
            }
        }
        Ok(())
    }
}
