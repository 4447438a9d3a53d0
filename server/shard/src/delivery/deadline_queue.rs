//! Queued messages with deadlines. Each lane sends the earliest deadline first and drops expired messages.

use super::buffer_pool::BufferPool;
use super::segment::Segment;
use crate::base::ids::{Nanos, PublisherId};
use crate::base::lanes::{LANES, Lane};
use crate::budget::step_check;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};

/// Index overhead per message.
const LATE_BYTES: usize = 280;

/// A queued frame, whose parts may be shared with other receivers.
#[derive(Debug)]
struct Queued {
    frame: Frame,
    bytes: usize,
    deadline: Nanos,
    flow: Flow,
}

/// Messages that must stay in order: the same publisher, lane and subject hash.
type Flow = (PublisherId, Lane, u64);

/// The sort key within a lane: effective deadline, then arrival.
type Position = (Nanos, u64);

#[derive(Debug)]
struct FlowState {
    /// The latest deadline in the flow.
    latest: Nanos,
    messages: u32,
}

pub type Frame = SmallVec<[Segment; 1]>;

#[derive(Debug, Default)]
pub struct DeadlineQueue {
    lanes: [BTreeMap<Position, Queued>; LANES],
    /// The arrival counter. A protocol reply must not overtake earlier arrivals.
    arrivals: u64,
    /// Lane and effective deadline, by arrival.
    waiting: BTreeMap<u64, (Lane, Nanos)>,
    /// Ordered by each message's own deadline, since it can expire while waiting behind its flow.
    due: BTreeSet<Position>,
    flows: BTreeMap<Flow, FlowState>,
}

impl DeadlineQueue {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a message behind earlier ones of its flow. `flow` is the publisher and subject hash.
    pub fn push(&mut self, lane: Lane, deadline: Nanos, flow: (PublisherId, u64), frame: Frame) {
        let flow = (flow.0, lane, flow.1);
        let flow_state = self.flows.entry(flow).or_insert(FlowState { latest: deadline, messages: 0 });
        flow_state.latest = deadline.max(flow_state.latest);
        flow_state.messages += 1;
        self.arrivals += 1;
        let number = self.arrivals;
        let bytes = frame.iter().map(|segment| segment.bytes().len()).sum();
        let queued = Queued { frame, bytes, deadline, flow };
        debug_assert!(queued.bytes > 0, "the size must not be zero");
        self.waiting.insert(number, (lane, flow_state.latest));
        self.due.insert((deadline, number));
        let other = self.lanes[lane as usize].insert((flow_state.latest, number), queued);
        debug_assert!(other.is_none(), "duplicate id");
    }

    /// Memory use, excluding the frames.
    pub fn extra_bytes(&self) -> usize {
        self.waiting.len() * LATE_BYTES
    }

    pub fn arrivals(&self) -> u64 {
        self.arrivals
    }

    /// Whether the first `arrivals` messages have left the queue.
    pub fn has_left(&self, arrivals: u64) -> bool {
        debug_assert!(arrivals <= self.arrivals, "the number was not issued");
        self.waiting.first_key_value().is_none_or(|(&first, _)| first > arrivals)
    }

    /// The size of a lane's next message, or 0.
    pub fn head(&self, lane: usize) -> usize {
        self.lanes[lane].first_key_value().map_or(0, |(_, queued)| queued.bytes)
    }

    /// Takes the next message of a lane. Returns its bytes.
    pub fn take(&mut self, lane: Lane, into: &mut Vec<Segment>) -> usize {
        let Some(((_, number), queued)) = self.lanes[lane as usize].pop_first() else { return 0 };
        self.forget(number, &queued);
        into.extend(queued.frame);
        queued.bytes
    }

    /// Drops up to `most` expired messages. Returns their count and bytes.
    pub fn drop_expired(&mut self, now: Nanos, most: usize, pool: &mut BufferPool) -> (usize, usize) {
        let mut dropped = (0, 0);
        while dropped.0 < most
            && let Some(&(deadline, number)) = self.due.first()
            && deadline <= now
        {
            let &(lane, latest) = self.waiting.get(&number).expect("the indexes agree");
            let queued = self.lanes[lane as usize].remove(&(latest, number)).expect("the indexes agree");
            dropped = (dropped.0 + 1, dropped.1 + queued.bytes);
            self.drop(number, queued, pool);
        }
        dropped
    }

    /// Drops the lane's message with the latest deadline. Returns the count and bytes dropped.
    pub fn drop_last(&mut self, lane: Lane, pool: &mut BufferPool) -> (u64, usize) {
        let Some(((_, number), queued)) = self.lanes[lane as usize].pop_last() else { return (0, 0) };
        let bytes = queued.bytes;
        self.drop(number, queued, pool);
        (1, bytes)
    }

    fn drop(&mut self, number: u64, queued: Queued, pool: &mut BufferPool) {
        self.forget(number, &queued);
        queued.frame.into_iter().for_each(|segment| pool.give_segment(segment));
    }

    fn forget(&mut self, number: u64, queued: &Queued) {
        step_check::record(4);
        let waited = self.waiting.remove(&number).is_some();
        let due = self.due.remove(&(queued.deadline, number));
        debug_assert!(waited && due, "the indexes agree");
        if let Some(flow_state) = self.flows.get_mut(&queued.flow) {
            flow_state.messages -= 1;
            if flow_state.messages == 0 {
                self.flows.remove(&queued.flow);
            }
        }
    }

    /// Verifies the indexes and returns the queued bytes.
    pub fn check(&self) -> usize {
        let all = || self.lanes.iter().flat_map(BTreeMap::values);
        let places = self.lanes.iter().flat_map(BTreeMap::iter);
        for (&(latest, number), queued) in places {
            assert_eq!(self.waiting.get(&number), Some(&(queued.flow.1, latest)), "the indexes agree");
            assert!(self.due.contains(&(queued.deadline, number)), "the indexes agree");
        }
        assert_eq!((all().count(), all().count()), (self.waiting.len(), self.due.len()), "the indexes agree");
        let flow_state = self.flows.values().map(|flow_state| flow_state.messages as usize).sum::<usize>();
        assert_eq!(flow_state, self.waiting.len(), "messages of all flows");
        let frame_bytes =
            |queued: &Queued| queued.frame.iter().map(|segment| segment.bytes().len()).sum::<usize>();
        assert!(all().all(|queued| queued.bytes == frame_bytes(queued)), "bytes of messages with deadlines");
        all().map(|queued| queued.bytes).sum()
    }

    /// All segments, in arbitrary order.
    pub fn into_segments(self) -> impl Iterator<Item = Segment> {
        self.lanes.into_iter().flatten().flat_map(|(_, queued)| queued.frame)
    }
}
