//! An outbox's lanes other than the normal one, and the protocol replies queued among them.
//!
//! A reply implies that earlier messages have arrived, so it is sent after everything queued before it in any
//! lane. Later messages may overtake it.

use super::buffer_pool::BufferPool;
use super::deadline_queue::DeadlineQueue;
use super::segment::{self, SEND_SEGMENTS_MAX, Segment};
use crate::base::ids::Nanos;
#[cfg(debug_assertions)]
use crate::base::lanes::ShareCheck;
use crate::base::lanes::{LANES, Lane, Scheduler};
use crate::collections::segmented_map::shrink_queue;
use crate::limits::Shares;
use std::collections::VecDeque;

/// A send takes no more frames beyond this size, because bytes in the kernel cannot be overtaken.
const SEND_BYTES_MAX: usize = 64 << 10;
const _: () = assert!(SEND_BYTES_MAX <= segment::SEND_BYTES_MAX);

/// Overhead per reply, in a queue that may be half empty.
const ANSWER_BYTES: usize = 192;
/// Below this size, unused capacity does not matter.
const SMALL_BYTES: usize = 512;

#[derive(Debug)]
struct Reply {
    frames: Vec<u8>,
    /// The bytes of each lane, and the messages with deadlines, that must be sent first.
    behind: [u64; LANES],
    arrivals: u64,
}

/// The normal lane's queue stays in the outbox.
#[derive(Debug)]
pub(super) struct PriorityQueues {
    queues: [VecDeque<Segment>; LANES],
    entered: [u64; LANES],
    left: [u64; LANES],
    answers: VecDeque<Reply>,
    /// Replies recovered from dropped segments, and control lines of links. They can be sent at once.
    kept: VecDeque<Vec<u8>>,
    scheduler: Scheduler,
    /// Allocated for the first message with a deadline.
    deadline_queue: Option<Box<DeadlineQueue>>,
    /// The lane headed by a message with a deadline that found the outbox empty. It precedes the deadline
    /// queue.
    leading: Option<Lane>,
    /// Checks the share guarantee in all tests and simulations.
    #[cfg(debug_assertions)]
    watch: ShareCheck,
}

impl PriorityQueues {
    /// `normal_bytes` are already queued in the normal lane.
    pub fn new(normal_bytes: usize) -> PriorityQueues {
        let mut entered = [0; LANES];
        entered[Lane::Normal as usize] = normal_bytes as u64;
        PriorityQueues {
            queues: Default::default(),
            entered,
            left: [0; LANES],
            answers: VecDeque::new(),
            kept: VecDeque::new(),
            scheduler: Scheduler::default(),
            deadline_queue: None,
            leading: None,
            #[cfg(debug_assertions)]
            watch: ShareCheck::default(),
        }
    }

    pub fn queue(&mut self, lane: Lane) -> &mut VecDeque<Segment> {
        debug_assert_ne!(lane, Lane::Normal, "the normal lane has its own queue");
        let queue = &mut self.queues[lane as usize];
        if queue.capacity() == 0 {
            // Allocate here so that no queue is borrowed from the pool.
            queue.reserve(1);
        }
        queue
    }

    /// The queue to write `bytes` to. Its spare capacity is not accounted for, so the first buffer is sized
    /// to fit.
    #[inline(never)]
    pub(super) fn queue_for(
        &mut self,
        lane: Lane,
        bytes: usize,
        segment_bytes: usize,
    ) -> &mut VecDeque<Segment> {
        let queue = self.queue(lane);
        if queue.is_empty() && bytes <= segment_bytes {
            // A power of two doubles to exactly one segment.
            let room = if bytes < SMALL_BYTES { bytes.next_power_of_two() } else { bytes };
            queue.push_back(Segment::Copied(Vec::with_capacity(room)));
        }
        queue
    }

    pub(super) fn entered(&mut self, lane: Lane, bytes: usize) {
        self.entered[lane as usize] += bytes as u64;
    }

    pub(super) fn lane_bytes(&self) -> [usize; LANES] {
        std::array::from_fn(|lane| (self.entered[lane] - self.left[lane]) as usize)
    }

    pub fn left(&mut self, lane: Lane, bytes: usize) {
        self.left[lane as usize] += bytes as u64;
        self.leading.take_if(|leading| *leading == lane);
        debug_assert!(self.left[lane as usize] <= self.entered[lane as usize], "accounting underflow");
    }

    /// A message with a deadline is about to be written to this lane of an empty outbox.
    pub(super) fn lead(&mut self, lane: Lane) {
        self.leading = Some(lane);
    }

    /// Frees spare queue capacity.
    pub(super) fn shrink(&mut self) {
        self.queues.iter_mut().for_each(shrink_queue);
        shrink_queue(&mut self.answers);
        shrink_queue(&mut self.kept);
    }

    /// The overhead of replies and of messages with deadlines.
    pub(super) fn extra_bytes(&self) -> usize {
        let deadline_queue =
            self.deadline_queue.as_ref().map_or(0, |deadline_queue| deadline_queue.extra_bytes());
        self.answers.len() * ANSWER_BYTES + deadline_queue
    }

    /// The buffer for a reply. Consecutive replies share one, up to a segment.
    pub(super) fn reply_tail(&mut self, bytes: usize, segment_bytes: usize) -> &mut Vec<u8> {
        let (behind, arrivals) = (
            self.entered,
            self.deadline_queue.as_ref().map_or(0, |deadline_queue| deadline_queue.arrivals()),
        );
        let joins = |last: &Reply| {
            let fits = last.frames.len() + bytes <= segment_bytes;
            fits && last.behind == behind && last.arrivals == arrivals
        };
        if !self.answers.back().is_some_and(joins) {
            // No spare capacity: replies may alternate with messages.
            self.answers.push_back(Reply { frames: Vec::new(), behind, arrivals });
        }
        &mut self.answers.back_mut().expect("just pushed").frames
    }

    pub(super) fn front_tail(&mut self, segment_bytes: usize) -> &mut Vec<u8> {
        if self.kept.back().is_none_or(|last| last.len() >= segment_bytes / 2) {
            self.kept.push_back(Vec::new());
        }
        self.kept.back_mut().expect("just pushed")
    }

    /// Keeps the replies from a dropped segment, merging small ones into the previous buffer.
    pub fn keep(&mut self, answers: Vec<u8>, pool: &mut BufferPool) {
        match self.kept.back_mut() {
            Some(last) if answers.len() <= last.capacity() - last.len() => {
                last.extend_from_slice(&answers);
                pool.give(answers);
            }
            _ if answers.is_empty() => pool.give(answers),
            last => {
                last.into_iter().for_each(|last| pool.fit(last));
                self.kept.push_back(answers);
            }
        }
    }

    /// The next replies, if everything queued before them was sent.
    fn next_replies(&mut self) -> Option<Vec<u8>> {
        let due = |answers: &Self| answers.answers.front().is_some_and(|answer| answers.is_due(answer));
        match self.kept.pop_front() {
            None if due(self) => self.answers.pop_front().map(|answer| answer.frames),
            kept => kept,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
            && self.kept.is_empty()
            && self.queues.iter().all(VecDeque::is_empty)
            && self.deadline_queue.as_ref().is_none_or(|deadline_queue| deadline_queue.is_empty())
    }

    /// All segments, in arbitrary order.
    pub(super) fn into_segments(self) -> impl Iterator<Item = Segment> {
        let answers = self.kept.into_iter().chain(self.answers.into_iter().map(|answer| answer.frames));
        let deadline_queue =
            self.deadline_queue.into_iter().flat_map(|deadline_queue| deadline_queue.into_segments());
        self.queues.into_iter().flatten().chain(answers.map(Segment::Copied)).chain(deadline_queue)
    }

    /// Takes the next send from the lanes. `normal` is the normal lane's queue.
    pub fn take(&mut self, normal: &mut VecDeque<Segment>, shares: Shares, into: &mut Vec<Segment>) -> usize {
        let mut bytes = 0;
        // The last send may have ended within a frame.
        if matches!(normal.front(), Some(Segment::Shared(_))) {
            bytes += self.take_frames(Lane::Normal, normal, into);
        }
        while into.len() < SEND_SEGMENTS_MAX && bytes < SEND_BYTES_MAX {
            if let Some(answers) = self.next_replies() {
                bytes += answers.len();
                into.push(Segment::Copied(answers));
                continue;
            }
            let heads = self.heads(normal);
            let Some(lane) = self.scheduler.next(&heads) else { break };
            let taken = self.take_next(lane, normal, into);
            debug_assert_eq!(taken, heads[lane as usize], "the head item was taken");
            bytes += taken;
            let waits = self.heads(normal).map(|head| head > 0);
            self.scheduler.served(lane, taken, waits, shares);
            #[cfg(debug_assertions)]
            assert!(self.watch.served(lane, taken, (heads, waits), shares), "a lane starves");
        }
        bytes
    }

    /// Verifies all lanes, including the normal one, and returns their bytes.
    pub(super) fn check(&self, normal: &VecDeque<Segment>) -> usize {
        let bytes_of = |queue: &VecDeque<Segment>| queue.iter().map(|part| part.bytes().len()).sum::<usize>();
        assert!(self.queues[Lane::Normal as usize].is_empty(), "the normal lane has its own queue");
        let mut bytes = bytes_of(normal);
        for lane in Lane::ALL {
            let place = lane as usize;
            let waits = bytes_of(if lane == Lane::Normal { normal } else { &self.queues[place] });
            assert_eq!(self.entered[place] - self.left[place], waits as u64, "bytes of a lane");
            bytes += if lane == Lane::Normal { 0 } else { waits };
        }
        let answers = self.answers.iter().map(|answer| &answer.frames);
        bytes += self.kept.iter().chain(answers).map(Vec::len).sum::<usize>();
        bytes + self.deadline_queue.as_ref().map_or(0, |deadline_queue| deadline_queue.check())
    }

    fn is_due(&self, answer: &Reply) -> bool {
        answer.behind.iter().zip(&self.left).all(|(behind, left)| behind <= left)
            && self
                .deadline_queue
                .as_ref()
                .is_none_or(|deadline_queue| deadline_queue.has_left(answer.arrivals))
    }

    pub(super) fn deadline_queue(&mut self) -> &mut DeadlineQueue {
        self.deadline_queue.get_or_insert_default()
    }

    /// Drops up to `most` expired messages. Returns their count and bytes.
    pub(super) fn drop_expired(&mut self, now: Nanos, most: usize, pool: &mut BufferPool) -> (usize, usize) {
        self.deadline_queue
            .as_mut()
            .map_or((0, 0), |deadline_queue| deadline_queue.drop_expired(now, most, pool))
    }

    /// Drops the lane's message with the latest deadline. Returns the count and bytes dropped.
    pub(super) fn drop_last(&mut self, lane: Lane, pool: &mut BufferPool) -> (u64, usize) {
        self.deadline_queue.as_mut().map_or((0, 0), |deadline_queue| deadline_queue.drop_last(lane, pool))
    }

    /// The size of each lane's next item, as `take_frames` takes it.
    fn heads(&self, normal: &VecDeque<Segment>) -> [usize; LANES] {
        let head = |queue: &VecDeque<Segment>| {
            let first = queue.front().map_or(0, |segment| segment.bytes().len());
            let parts = queue.iter().skip(1).take_while(|segment| matches!(segment, Segment::Shared(_)));
            first + parts.map(|part| part.bytes().len()).sum::<usize>()
        };
        let mut heads = [0; LANES];
        for (place, queue) in self.queues.iter().enumerate() {
            heads[place] = head(queue);
        }
        heads[Lane::Normal as usize] = head(normal);
        if let Some(deadline_queue) = &self.deadline_queue {
            for lane in Lane::ALL.into_iter().filter(|&lane| self.leading != Some(lane)) {
                match deadline_queue.head(lane as usize) {
                    0 => {}
                    bytes => heads[lane as usize] = bytes,
                }
            }
        }
        heads
    }

    /// Takes a lane's next item. Messages with deadlines go first.
    fn take_next(&mut self, lane: Lane, normal: &mut VecDeque<Segment>, into: &mut Vec<Segment>) -> usize {
        let deadline_queue = self.deadline_queue.as_mut().filter(|_| self.leading != Some(lane));
        match deadline_queue.map_or(0, |deadline_queue| deadline_queue.take(lane, into)) {
            0 => self.take_frames(lane, normal, into),
            bytes => bytes,
        }
    }

    /// Takes a segment and the continuations of its last frame.
    fn take_frames(&mut self, lane: Lane, normal: &mut VecDeque<Segment>, into: &mut Vec<Segment>) -> usize {
        let queue = if lane == Lane::Normal { normal } else { &mut self.queues[lane as usize] };
        let mut bytes = 0;
        while let Some(segment) = queue.pop_front() {
            bytes += segment.bytes().len();
            into.push(segment);
            if !matches!(queue.front(), Some(Segment::Shared(_))) {
                break;
            }
        }
        self.left(lane, bytes);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_that_nobody_reads_take_buffers_of_a_segment_each() {
        let mut priority_queues = PriorityQueues::new(0);
        for number in 1..=1000 {
            let tail = priority_queues.reply_tail(100, 4096);
            tail.extend_from_slice(&[b'x'; 100]);
            assert!(tail.len() <= 4096, "after {number}");
        }
        assert_eq!(priority_queues.answers.len(), 25);
    }
}
