//! Who is sent to in a turn. A send takes the kernel microseconds, so of very many most wait for a later one.
//!
//! In short turns they wait in three lines, each first in, first out: a few bytes are not behind megabytes
//! for others, and an answer is not behind a few bytes for thousands. Long turns have one, in which all wait
//! alike and sends are larger. A line orders connections, never the bytes of one.

use super::tempo::SHORT_SEND_BYTES;
use ringbolt_shard::{ConnectionId, TurnLength};
use std::collections::VecDeque;

/// Steps that a send takes beside its bytes, and bytes that are sent in a step.
const SEND_STEPS: i64 = 40;
const SENT_BYTES_A_STEP: usize = 256;
/// More waits among the large.
pub const SMALL_BYTES_MAX: usize = 8 << 10;
/// Large sends that are begun have one part in so many of their steps, whatever those under way take.
const BEGUN_OF_STEPS: i64 = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Line {
    /// Who has just said a little.
    First,
    /// All others come here.
    Small,
    /// Who had much to be sent when it was its turn in another line.
    Large,
}

/// See the module.
#[derive(Debug)]
pub(super) struct Sends {
    lines: [VecDeque<ConnectionId>; 3],
    /// What the first line may take of a long turn, in steps of the pure half, and the others together; one
    /// more send is begun.
    steps: usize,
    /// Sends that went on by themselves in this turn.
    pub continued: i64,
}

impl Sends {
    pub fn new(steps: usize) -> Sends {
        Sends { lines: Default::default(), steps, continued: 0 }
    }

    #[inline]
    pub fn line_up(&mut self, line: Line, id: ConnectionId) {
        self.lines[line as usize].push_back(id);
    }

    #[inline]
    pub fn next(&mut self, line: Line) -> Option<ConnectionId> {
        self.lines[line as usize].pop_front()
    }

    /// Steps of a line in a turn, after small sends have taken so many. Small sends and large ones share
    /// theirs, by halves while both wait.
    #[inline]
    pub fn steps(&self, line: Line, taken: i64, length: TurnLength) -> i64 {
        let all = length.of_bulk(self.steps) as i64;
        match line {
            Line::First => length.of(self.steps) as i64,
            Line::Small if self.waits(Line::Large) => all - all / 2,
            Line::Small => all,
            Line::Large => {
                let is_short = length.is_short();
                let under_way = if is_short { self.continued * send_steps(usize::MAX, length) } else { 0 };
                (all - taken - under_way).max(all / BEGUN_OF_STEPS).max(1)
            }
        }
    }

    #[inline]
    fn waits(&self, line: Line) -> bool {
        !self.lines[line as usize].is_empty()
    }

    /// Whether what is announced now would stand behind others.
    #[inline]
    pub fn are_behind(&self) -> bool {
        self.waits(Line::Small) || self.waits(Line::Large)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.are_behind() && !self.waits(Line::First)
    }
}

/// Steps that it takes to begin a send of so many bytes. A short turn copies only the first portion.
#[inline]
pub fn send_steps(bytes: usize, length: TurnLength) -> i64 {
    let copied = if length.is_short() { bytes.min(SHORT_SEND_BYTES as usize) } else { bytes };
    if bytes == 0 { 1 } else { SEND_STEPS + (copied / SENT_BYTES_A_STEP) as i64 }
}
