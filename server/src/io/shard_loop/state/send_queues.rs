//! The connections that have output. A send costs microseconds in the kernel, so a turn starts only a limited
//! number.
//!
//! Short turns use three FIFO queues, so that small sends do not wait behind megabytes and a reply does not
//! wait behind a fan-out. Long turns use one queue, which makes sends larger. The queues order connections,
//! never the bytes within one.

use super::turn_mode::SHORT_SEND_BYTES;
use ringbolt_ring::Chunk;
use ringbolt_shard::Segment;
use ringbolt_shard::{ConnectionId, TurnLength};
use std::collections::VecDeque;

/// The fixed cost of a send in steps, and the bytes per further step.
const SEND_STEPS: i64 = 40;
const SENT_BYTES_PER_STEP: usize = 256;
/// Outboxes above this size move to the queue of large sends.
pub const SMALL_BYTES_MAX: usize = 8 << 10;
/// New large sends get at least this fraction of the budget, whatever the sends in flight take.
const NEW_SENDS_DIVISOR: i64 = 8;
/// Chunk lists kept for reuse.
const IDLE_CHUNKS_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendClass {
    /// Replies to clients that have just sent a small request.
    First,
    /// The default.
    Small,
    /// Outboxes that were found to be large in another queue.
    Large,
}

#[derive(Debug)]
pub struct SendQueues {
    queues: [VecDeque<ConnectionId>; 3],
    /// A long turn's budget in steps: once for the first queue, and once for the other two. The last send may
    /// exceed it.
    steps: usize,
    /// Partial sends that the ring continued in this turn.
    continued: i64,
    idle_chunks: Vec<Vec<Chunk>>,
    segments: Vec<Segment>,
}

impl SendQueues {
    pub fn new(steps: usize) -> SendQueues {
        SendQueues {
            queues: Default::default(),
            steps,
            continued: 0,
            idle_chunks: Vec::new(),
            segments: Vec::new(),
        }
    }

    #[inline]
    pub fn enqueue(&mut self, class: SendClass, id: ConnectionId) {
        self.queues[class as usize].push_back(id);
    }

    #[inline]
    pub fn next(&mut self, class: SendClass) -> Option<ConnectionId> {
        self.queues[class as usize].pop_front()
    }

    /// A queue's budget after small sends have used `taken`. Small and large sends get half each while both
    /// wait.
    #[inline]
    pub fn steps(&self, class: SendClass, taken: i64, length: TurnLength) -> i64 {
        let all = length.of_bulk(self.steps) as i64;
        match class {
            SendClass::First => length.of(self.steps) as i64,
            SendClass::Small if self.waits(SendClass::Large) => all - all / 2,
            SendClass::Small => all,
            SendClass::Large => {
                let is_short = length.is_short();
                let under_way = if is_short { self.continued * send_steps(usize::MAX, length) } else { 0 };
                (all - taken - under_way).max(all / NEW_SENDS_DIVISOR).max(1)
            }
        }
    }

    #[inline]
    fn waits(&self, class: SendClass) -> bool {
        !self.queues[class as usize].is_empty()
    }

    /// Whether new output would wait behind other sends.
    #[inline]
    pub fn have_backlog(&self) -> bool {
        self.waits(SendClass::Small) || self.waits(SendClass::Large)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        !self.have_backlog() && !self.waits(SendClass::First)
    }

    pub fn count_continued(&mut self) {
        self.continued += 1;
    }

    #[inline]
    pub fn end_turn(&mut self) {
        self.continued = 0;
    }

    /// A scratch list for the segments of one outbox. It is empty between sends.
    #[inline]
    pub fn segments(&mut self) -> &mut Vec<Segment> {
        &mut self.segments
    }

    /// An empty list for the chunks of a send, reused if possible.
    #[inline]
    pub fn take_chunks(&mut self) -> Vec<Chunk> {
        self.idle_chunks.pop().unwrap_or_default()
    }

    #[inline]
    pub fn recycle_chunks(&mut self, chunks: Vec<Chunk>) {
        if self.idle_chunks.len() < IDLE_CHUNKS_MAX {
            self.idle_chunks.push(chunks);
        }
    }
}

/// The steps charged for starting a send. A short turn copies only the first part.
#[inline]
pub fn send_steps(bytes: usize, length: TurnLength) -> i64 {
    let copied = if length.is_short() { bytes.min(SHORT_SEND_BYTES as usize) } else { bytes };
    if bytes == 0 { 1 } else { SEND_STEPS + (copied / SENT_BYTES_PER_STEP) as i64 }
}
