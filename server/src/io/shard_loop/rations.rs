//! Receives that take one buffer, in turn: those who wait longest first, and no more in a turn than there are
//! buffers. Of those who fill their buffers a turn serves few, and the others of them step aside: who says
//! little waits neither behind all of those, nor while all buffers are filled. Where only a few ask, each may
//! take two buffers, or turns would be far shorter than they may be, and their sends small.

use crate::io::connection::Connection;
use ringbolt_shard::{ConnectionId, TurnLength};
use std::collections::VecDeque;

/// Turns without a reason after which receives go on by themselves again.
const RATIONED_TURNS: u64 = 64;
/// Of those who fill their buffers, so many are received from in a turn, into half of the free ones at most.
const BULK_A_TURN: usize = 16;
/// While more of them do, rations go on: without, they would bring more than a turn handles.
const UNRATIONED_MAX: usize = 4;
/// What each of so few may take: together about what a long turn has steps for, of small messages.
pub const FEW_BUFFERS_EACH: u16 = 2;
/// They leave as many to others.
const FEW_FREE_MIN: u16 = 2 * FEW_BUFFERS_EACH * UNRATIONED_MAX as u16;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Rations {
    /// Each with whether it filled its last buffer.
    waiting: VecDeque<(ConnectionId, bool)>,
    /// Who received something in this turn and wants more: it comes after those who did not.
    fed: Vec<(ConnectionId, bool)>,
    /// Who had to step aside, and so has waited longer than all others.
    aside: VecDeque<ConnectionId>,
    /// How many more who fill their buffers this turn serves.
    bulk_left: usize,
    /// The turn from which on there are none.
    until: u64,
    /// Below this slot, each receive takes one buffer.
    pub recalled_slots: u32,
}

impl Rations {
    /// There is a reason for them.
    pub fn begin(&mut self, turn: u64) {
        if !self.are_on(turn) {
            self.recalled_slots = 0;
        }
        self.until = turn + RATIONED_TURNS;
    }

    #[inline]
    pub fn are_on(&self, turn: u64) -> bool {
        turn < self.until
    }

    /// A connection is to be received from in its turn.
    pub fn ask(&mut self, connection: &Connection, turn: u64) {
        let entry = (connection.id, connection.filled_buffer);
        if connection.fed_in == turn as u32 {
            self.fed.push(entry);
        } else {
            self.waiting.push_back(entry);
        }
    }

    pub fn end_turn(&mut self, turn: u64, length: TurnLength, free: u16) {
        let filled = self.fed.iter().filter(|&&(_, filled)| filled).count();
        self.waiting.extend(self.fed.drain(..));
        self.bulk_left = length.of(BULK_A_TURN).min(free.div_ceil(2).into());
        // In long turns that many ask is a reason to go on, and none to begin.
        let are_many = !self.aside.is_empty() || filled > UNRATIONED_MAX;
        if are_many && (self.are_on(turn) || length.is_short()) {
            self.begin(turn);
        }
    }

    /// Whether so few wait that each may take several of so many buffers.
    pub fn are_for_few(&self, free: u16) -> bool {
        self.waiting.len() + self.aside.len() <= UNRATIONED_MAX && free >= FEW_FREE_MIN
    }

    /// Who has waited longest, of those whom this turn may still serve.
    pub fn next(&mut self) -> Option<ConnectionId> {
        loop {
            if self.bulk_left > 0
                && let Some(id) = self.aside.pop_front()
            {
                self.bulk_left -= 1;
                return Some(id);
            }
            match self.waiting.pop_front()? {
                (id, true) => self.aside.push_back(id),
                (id, false) => return Some(id),
            }
        }
    }

    /// Whether somebody waits.
    #[inline]
    pub fn are_asked_for(&self) -> bool {
        !self.waiting.is_empty() || !self.fed.is_empty() || !self.aside.is_empty()
    }
}
