//! The output queue of one connection.
//!
//! One send is in flight at a time, and output accumulates for the next. Frames are copied into segments. A
//! large payload is a separate segment that subscribers share. Queues for lanes other than the normal one are
//! allocated on first use.

use super::buffer_pool::{BufferPool, LONG_QUEUE_SEGMENTS, lent_bytes_of};
use super::deadline_queue::Frame;
use super::frame_scan::take_first;
use super::priority_queues::PriorityQueues;
use super::segment::{SEND_BYTES_MAX, SEND_SEGMENTS_MAX, Segment};
use super::shared_frames::SharedFrames;
use crate::auth::Protocol;
use crate::base::ids::{Nanos, PublisherId};
use crate::base::lanes::{LANES, Lane};
use crate::budget::steps::BYTES_PER_STEP;
use crate::collections::segmented_map::shrink_queue;
use crate::limits::Shares;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};

/// A subscriber keeps up if its sends complete within this time.
const KEEPS_UP_NANOS: u64 = 100_000_000;
/// The cost of dropping a message with a deadline.
const DROP_TIMED_STEPS: usize = 8;

/// `queued_bytes` counts the queues, and `flight_bytes` the send in flight.
#[derive(Debug)]
pub struct Outbox {
    protocol: Protocol,
    queue: VecDeque<Segment>,
    /// The other lanes. Kept until they and the normal lane are empty.
    priority_queues: Option<Box<PriorityQueues>>,
    queued_bytes: usize,
    flight_bytes: usize,
    /// The shared frames in the send in flight.
    common: SmallVec<[SharedFrames; 1]>,
    /// When the send in flight started or last made progress.
    moved_at: Nanos,
    /// When the last send started, and whether the previous one was slow.
    taken_at: Nanos,
    was_slow: bool,
    /// The I/O layer was notified and has not taken the data yet.
    announced: bool,
    /// The latency of a message in this outbox is being measured.
    pub has_probes: bool,
    /// Publishers that are paused until this outbox is half empty.
    pub paused: BTreeSet<PublisherId>,
}

impl Outbox {
    pub fn new(protocol: impl Into<Protocol>) -> Outbox {
        Outbox {
            protocol: protocol.into(),
            queue: VecDeque::new(),
            priority_queues: None,
            queued_bytes: 0,
            flight_bytes: 0,
            common: SmallVec::new(),
            moved_at: Nanos(0),
            taken_at: Nanos(0),
            was_slow: false,
            announced: false,
            has_probes: false,
            paused: BTreeSet::new(),
        }
    }

    /// The buffer for the next `bytes` of the normal lane.
    #[inline]
    pub fn tail(&mut self, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) -> &mut Vec<u8> {
        tail_of(&mut self.queue, bytes, segment_bytes, pool)
    }

    /// Accounts for bytes written to the tail. Returns whether to notify the I/O layer.
    #[inline]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote(&mut self, bytes: usize) -> bool {
        self.wrote_in(Lane::Normal, bytes)
    }

    /// The buffer for the next `bytes` of a lane.
    #[inline]
    pub fn tail_in(
        &mut self,
        lane: Lane,
        bytes: usize,
        segment_bytes: usize,
        pool: &mut BufferPool,
    ) -> &mut Vec<u8> {
        let queue = match lane {
            Lane::Normal => &mut self.queue,
            _ => self.priority_queues().queue_for(lane, bytes, segment_bytes),
        };
        tail_of(queue, bytes, segment_bytes, pool)
    }

    /// Accounts for bytes written in this lane, like [`Outbox::wrote`].
    #[inline]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote_in(&mut self, lane: Lane, bytes: usize) -> bool {
        debug_assert!(lane == Lane::Normal || self.priority_queues.is_some(), "the lane's queue exists");
        if let Some(priority_queues) = &mut self.priority_queues {
            priority_queues.entered(lane, bytes);
        }
        self.add_queued(bytes)
    }

    /// The buffer for a reply, which is sent after everything queued before it.
    pub fn reply_tail(&mut self, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) -> &mut Vec<u8> {
        match &mut self.priority_queues {
            Some(priority_queues) => priority_queues.reply_tail(bytes, segment_bytes),
            None => tail_of(&mut self.queue, bytes, segment_bytes, pool),
        }
    }

    /// The buffer for a line that is sent before all lanes. [`Outbox::answered`] accounts for it.
    pub fn front_tail(&mut self, segment_bytes: usize) -> &mut Vec<u8> {
        self.priority_queues().front_tail(segment_bytes)
    }

    /// Accounts for a reply, like [`Outbox::wrote`].
    #[must_use = "the edge sends only what it is told of"]
    pub fn answered(&mut self, bytes: usize) -> bool {
        self.add_queued(bytes)
    }

    #[inline]
    fn add_queued(&mut self, bytes: usize) -> bool {
        debug_assert!(bytes > 0, "the size must not be zero");
        self.queued_bytes += bytes;
        if self.announced || self.flight_bytes > 0 {
            return false;
        }
        self.announced = true;
        true
    }

    /// Call before writing a message with a deadline. Returns whether there is anything to overtake. If not,
    /// the message is written normally and stays first.
    #[cold]
    pub fn prepare_deadline(&mut self, lane: Lane) -> bool {
        let (busy, priority_queues) = (!self.is_empty(), self.priority_queues());
        if !busy {
            priority_queues.lead(lane);
        }
        busy
    }

    /// The cost of moving the last message to the deadline queue. If it spans segments, the preceding buffer
    /// may be shrunk and grown again. Uses only lengths, so that a replay agrees.
    #[cold]
    pub fn steps_of_moving(&mut self, lane: Lane, bytes: usize) -> usize {
        let mut passed = 0;
        let before = self.queue_of(lane).iter().rev().enumerate().find(|(_, segment)| {
            passed += segment.bytes().len();
            passed > bytes
        });
        match before {
            Some((1.., Segment::Copied(buffer))) => 2 * buffer.len() / BYTES_PER_STEP,
            _ => 0,
        }
    }

    #[inline]
    fn queue_of(&mut self, lane: Lane) -> &mut VecDeque<Segment> {
        match lane {
            Lane::Normal => &mut self.queue,
            _ => self.priority_queues().queue(lane),
        }
    }

    /// Like [`Outbox::wrote`], but moves the message to the deadline queue. `stream` is its publisher and
    /// subject hash.
    #[cold]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote_with_deadline(
        &mut self,
        lane: Lane,
        bytes: usize,
        deadline: Nanos,
        stream: (PublisherId, u64),
        pool: &mut BufferPool,
    ) -> bool {
        let queue = self.queue_of(lane);
        let mut frame = Frame::new();
        let mut left = bytes;
        while left > 0 {
            let Some(segment) = queue.pop_back() else { break };
            match segment {
                Segment::Copied(mut tail) => {
                    // Use an exact-size buffer, since very many such messages may be queued.
                    let bytes = tail.len().min(left);
                    frame.push(Segment::Copied(tail[tail.len() - bytes..].to_vec()));
                    tail.truncate(tail.len() - bytes);
                    if tail.is_empty() {
                        pool.give(tail);
                    } else {
                        pool.fit_roughly(&mut tail);
                        queue.push_back(Segment::Copied(tail));
                    }
                    left -= bytes;
                }
                whole => {
                    left -= whole.bytes().len();
                    frame.push(whole);
                }
            }
        }
        debug_assert_eq!(left, 0, "the message is last in its lane");
        frame.reverse();
        self.priority_queues().deadline_queue().push(lane, deadline, stream, frame);
        self.add_queued(bytes)
    }

    /// Drops up to `most` expired deliveries and returns their number.
    #[cold]
    pub fn drop_expired(&mut self, now: Nanos, most: usize, pool: &mut BufferPool) -> usize {
        let Some(priority_queues) = &mut self.priority_queues else { return 0 };
        let (dropped, bytes) = priority_queues.drop_expired(now, most, pool);
        debug_assert!(bytes <= self.queued_bytes, "accounting underflow");
        self.queued_bytes -= bytes;
        dropped
    }

    /// Appends complete frames that were encoded elsewhere.
    #[inline(always)]
    pub fn push(&mut self, frames: Segment, pool: &mut BufferPool) {
        debug_assert!(!frames.bytes().is_empty(), "empty frame");
        pool.seal(&mut self.queue);
        if self.queue.capacity() == 0 {
            self.queue = pool.take_queue();
        } else if self.queue.len() >= LONG_QUEUE_SEGMENTS {
            pool.grow_staggered(&mut self.queue);
        }
        self.queue.push_back(frames);
    }

    /// Appends a shared part of the frame just started. `wrote` or `wrote_in` accounts for it.
    pub fn share(&mut self, lane: Lane, payload: Bytes, pool: &mut BufferPool) {
        let queue = self.queue_of(lane);
        debug_assert!(!queue.is_empty(), "a continuation needs a frame header");
        pool.seal(queue);
        queue.push_back(Segment::Shared(payload));
    }

    /// Whether the I/O layer has taken any output.
    pub(super) fn has_started(&self) -> bool {
        self.taken_at > Nanos(0)
    }

    pub(super) fn is_between_sends(&self) -> bool {
        self.flight_bytes == 0
    }

    /// What is missing of the frame within which the last send ended.
    pub(super) fn rest_of_frame(&self) -> impl Iterator<Item = Bytes> {
        self.queue.iter().map_while(|segment| match segment {
            Segment::Shared(bytes) => Some(bytes.clone()),
            _ => None,
        })
    }

    /// Queues bytes after the output was discarded. Returns whether to notify the I/O layer.
    #[must_use = "the edge sends only what it is told of"]
    pub(super) fn push_farewell(&mut self, part: Bytes, pool: &mut BufferPool) -> bool {
        if self.queue.capacity() == 0 {
            self.queue = pool.take_queue();
        }
        let bytes = part.len();
        self.queue.push_back(Segment::Shared(part));
        self.wrote(bytes)
    }

    /// Whether new output can be overtaken.
    pub fn has_lanes(&self) -> bool {
        self.priority_queues.is_some()
    }

    #[cold]
    fn priority_queues(&mut self) -> &mut PriorityQueues {
        let queued = self.queued_bytes;
        self.priority_queues.get_or_insert_with(|| Box::new(PriorityQueues::new(queued)))
    }

    /// Moves the next send out; empty if one is in flight or nothing is queued.
    #[inline(always)]
    pub fn take(&mut self, now: Nanos, shares: &Shares, into: &mut Vec<Segment>) -> usize {
        self.announced = false;
        if self.flight_bytes > 0 {
            return 0;
        }
        let bytes = match self.priority_queues {
            Some(_) => self.take_by_priority(shares, into),
            None => take_from(&mut self.queue, &mut self.common, into),
        };
        debug_assert!(bytes <= self.queued_bytes, "accounting underflow");
        debug_assert!(bytes > 0 || self.queued_bytes == 0, "queued output is stuck");
        self.queued_bytes -= bytes;
        self.flight_bytes = bytes;
        (self.taken_at, self.moved_at) = (now, now);
        bytes
    }

    #[cold]
    fn take_by_priority(&mut self, shares: &Shares, into: &mut Vec<Segment>) -> usize {
        let Some(priority_queues) = &mut self.priority_queues else { return 0 };
        let bytes = priority_queues.take(&mut self.queue, *shares, into);
        for segment in into {
            if let Segment::Common(common) = segment {
                let bytes = common.bytes().clone();
                let Segment::Common(common) = std::mem::replace(segment, Segment::Shared(bytes)) else {
                    break;
                };
                self.common.push(common);
            }
        }
        if self.queue.is_empty() && priority_queues.is_empty() {
            self.priority_queues = None;
        }
        bytes
    }

    /// Completes the send in flight. Returns its bytes, and whether there is more to send.
    #[inline(always)]
    #[must_use = "the edge sends only what it is told of"]
    pub fn sent(&mut self, now: Nanos, pool: &mut BufferPool) -> (usize, bool) {
        let bytes = std::mem::take(&mut self.flight_bytes);
        self.was_slow = now.since(self.taken_at) >= KEEPS_UP_NANOS;
        self.common.clear();
        if self.queued_bytes == 0 {
            pool.give_queue(std::mem::take(&mut self.queue));
            debug_assert!(
                self.priority_queues.as_ref().is_none_or(|priority_queues| priority_queues.is_empty()),
                "uncounted output"
            );
            self.priority_queues = None;
            return (bytes, false);
        }
        self.shrink();
        let notify = !self.announced;
        self.announced = true;
        (bytes, notify)
    }

    /// Frees the capacity of a past backlog, since the queue may never become empty.
    #[inline(never)]
    fn shrink(&mut self) {
        shrink_queue(&mut self.queue);
        self.priority_queues.iter_mut().for_each(|priority_queues| priority_queues.shrink());
    }

    /// Records progress of the send in flight.
    pub fn sent_part(&mut self, now: Nanos) {
        debug_assert!(self.flight_bytes > 0, "no send is in flight");
        self.moved_at = now;
    }

    /// Removes and returns the queued segments. The I/O layer keeps the send in flight.
    pub fn discard(&mut self, pool: &mut BufferPool) -> impl Iterator<Item = Segment> + use<> {
        pool.is_back(&self.queue);
        let priority_queues = self
            .priority_queues
            .take()
            .into_iter()
            .flat_map(|priority_queues| priority_queues.into_segments());
        self.queued_bytes = 0;
        std::mem::take(&mut self.queue).into_iter().chain(priority_queues)
    }

    /// Drops the oldest segment of the lowest lane below `lane`, or of `lane` itself if `own`. Its replies
    /// are set aside, so they are scanned only once. Returns the deliveries dropped and the cost, which is 0
    /// if there was nothing to drop.
    pub fn drop_oldest(&mut self, lane: Lane, own: bool, pool: &mut BufferPool) -> (u64, usize) {
        let below = |other: &Lane| *other > lane || own && *other == lane;
        for other in Lane::ALL.into_iter().rev().filter(below) {
            let queue = match (other, &mut self.priority_queues) {
                (Lane::Normal, _) => &mut self.queue,
                (_, Some(priority_queues)) => priority_queues.queue(other),
                (_, None) => continue,
            };
            if let Some(first) = take_first(queue, self.protocol, pool) {
                let priority_queues = self.priority_queues();
                priority_queues.left(other, first.bytes);
                let dropped_bytes = first.bytes - first.answers.len();
                priority_queues.keep(first.answers, pool);
                debug_assert_eq!(first.deliveries > 0, dropped_bytes > 0, "deliveries have bytes");
                debug_assert!(dropped_bytes <= self.queued_bytes, "accounting underflow");
                self.queued_bytes -= dropped_bytes;
                return (first.deliveries, first.steps);
            }
            let Some(priority_queues) = &mut self.priority_queues else { continue };
            let (dropped, bytes) = priority_queues.drop_last(other, pool);
            debug_assert!(bytes <= self.queued_bytes, "accounting underflow");
            self.queued_bytes -= bytes;
            if dropped > 0 {
                return (dropped, DROP_TIMED_STEPS);
            }
        }
        (0, 0)
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let waits = match &self.priority_queues {
            None => self.queue.iter().map(|segment| segment.bytes().len()).sum(),
            Some(priority_queues) => priority_queues.check(&self.queue),
        };
        assert_eq!(self.queued_bytes, waits, "bytes of an outbox");
        let is_due = self.announced || self.flight_bytes > 0;
        assert!(is_due || self.queued_bytes == 0, "the I/O layer was not notified");
    }

    /// Memory of the queue and its minimum buffer.
    pub fn lent_bytes(&self) -> usize {
        lent_bytes_of(&self.queue)
    }

    pub(super) fn protocol(&self) -> Protocol {
        self.protocol
    }

    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The queued bytes of each lane, without messages that are ordered by deadline.
    pub fn lane_bytes(&self) -> [usize; LANES] {
        match &self.priority_queues {
            Some(priority_queues) => priority_queues.lane_bytes(),
            None => Lane::ALL.map(|lane| if lane == Lane::Normal { self.queued_bytes } else { 0 }),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.queued_bytes == 0 && self.flight_bytes == 0
    }

    /// Memory of queued and in-flight output.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        let priority_queues =
            self.priority_queues.as_ref().map_or(0, |priority_queues| priority_queues.extra_bytes());
        self.queued_bytes + self.flight_bytes + priority_queues
    }

    /// Whether neither the previous nor the current send was slow.
    pub fn keeps_up(&self, now: Nanos) -> bool {
        !self.was_slow && (self.flight_bytes == 0 || now.since(self.taken_at) < KEEPS_UP_NANOS)
    }

    /// Time since the send in flight last made progress.
    pub fn stuck_nanos(&self, now: Nanos) -> u64 {
        if self.flight_bytes == 0 { 0 } else { now.since(self.moved_at) }
    }
}

#[inline(always)]
fn tail_of<'q>(
    queue: &'q mut VecDeque<Segment>,
    bytes: usize,
    segment_bytes: usize,
    pool: &mut BufferPool,
) -> &'q mut Vec<u8> {
    match queue.back() {
        Some(Segment::Copied(last)) if last.len() + bytes <= segment_bytes => {}
        Some(_) => append_segment(queue, bytes, segment_bytes, pool),
        None => {
            if queue.capacity() == 0 {
                // The old queue has no allocation, so skip the check that dropping it would make.
                std::mem::forget(std::mem::replace(queue, pool.take_queue()));
            }
            queue.push_back(Segment::Copied(pool.take()));
        }
    }
    match queue.back_mut() {
        Some(Segment::Copied(last)) => last,
        _ => unreachable!("the last segment was just checked or pushed"),
    }
}

/// Makes space for `bytes` in a queue whose last segment is full or shared.
#[inline(never)]
fn append_segment(queue: &mut VecDeque<Segment>, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) {
    let next = match queue.back_mut() {
        Some(Segment::Copied(last)) if pool.has_room_left(last, bytes) => return,
        Some(Segment::Copied(last)) => pool.take_behind(last, bytes, segment_bytes),
        _ => pool.take_small(),
    };
    if queue.len() >= LONG_QUEUE_SEGMENTS {
        pool.grow_staggered(queue);
    }
    queue.push_back(Segment::Copied(next));
}

#[inline]
fn take_from(
    queue: &mut VecDeque<Segment>,
    commons: &mut SmallVec<[SharedFrames; 1]>,
    into: &mut Vec<Segment>,
) -> usize {
    let mut bytes = 0;
    while into.len() < SEND_SEGMENTS_MAX && bytes < SEND_BYTES_MAX {
        let Some(segment) = queue.pop_front() else { break };
        bytes += segment.bytes().len();
        into.push(match segment {
            Segment::Common(common) => {
                let bytes = common.bytes().clone();
                commons.push(common);
                Segment::Shared(bytes)
            }
            segment => segment,
        });
    }
    bytes
}

#[cfg(test)]
mod tests;
