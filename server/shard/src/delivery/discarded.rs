//! Unsent output of closed connections. It can be large, so it is counted and freed incrementally.

use super::buffer_pool::BufferPool;
use super::frame_scan::count_deliveries;
use super::outbox::Outbox;
use super::segment::Segment;
use crate::auth::Protocol;
use std::collections::VecDeque;
use std::fmt;

/// The cost of freeing a segment, excluding the count of its deliveries.
const SEGMENT_STEPS: usize = 2;

/// The output of one connection.
struct Backlog {
    protocol: Protocol,
    segments: Box<dyn Iterator<Item = Segment>>,
}

#[derive(Default)]
pub struct Discarded {
    of: VecDeque<Backlog>,
    bytes: usize,
}

impl Discarded {
    /// Takes the queued output of `outbox`.
    pub fn add(&mut self, outbox: &mut Outbox, pool: &mut BufferPool) {
        if outbox.queued_bytes() == 0 {
            // The common case needs no later turn.
            return outbox.discard(pool).for_each(|segment| pool.give_segment(segment));
        }
        self.bytes += outbox.queued_bytes();
        self.of.push_back(Backlog { protocol: outbox.protocol(), segments: Box::new(outbox.discard(pool)) });
    }

    pub fn is_empty(&self) -> bool {
        self.of.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Frees segments until `steps_max` is reached. Returns the deliveries dropped and the steps used.
    pub fn give_back(&mut self, steps_max: usize, pool: &mut BufferPool) -> (u64, usize) {
        let (mut deliveries, mut steps) = (0, 0);
        while steps < steps_max
            && let Some(one) = self.of.front_mut()
        {
            let Some(segment) = one.segments.next() else {
                self.of.pop_front();
                debug_assert!(self.bytes == 0 || !self.of.is_empty(), "discarded bytes");
                continue;
            };
            let (counted, counting_steps) = count_deliveries(one.protocol, segment.frames());
            deliveries += counted;
            steps += SEGMENT_STEPS + counting_steps;
            self.bytes -= segment.bytes().len();
            pool.give_segment(segment);
        }
        (deliveries, steps)
    }
}

impl fmt::Debug for Discarded {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Discarded({})", self.of.len())
    }
}
