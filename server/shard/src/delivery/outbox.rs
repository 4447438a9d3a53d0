//! What waits to be sent to one connection.
//!
//! One send is in flight at a time; what is produced meanwhile gathers behind it and leaves in the
//! next. Frames are copied into segments; a large payload is a segment of its own, shared with the
//! other receivers. Messages of other lanes than the normal one wait in `beside`, made with the first.

use super::buffer_pool::{BufferPool, LONG_QUEUE_SEGMENTS, lent_bytes_of};
use super::deadline_queue::Frame;
use super::frame_scan::take_first;
use super::priority_queues::PriorityQueues;
use super::segment::{BYTES_A_SEND_MAX, SEGMENTS_A_SEND_MAX, Segment};
use super::shared_frames::SharedFrames;
use crate::base::ids::{Nanos, PublisherId};
use crate::base::lanes::Lane;
use crate::budget::steps::BYTES_A_STEP;
use crate::collections::segmented_map::shrink_queue;
use crate::event::Dialect;
use crate::limits::Shares;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::{BTreeSet, VecDeque};

/// Whoever takes what it is sent within this time keeps up.
const KEEPS_UP_NANOS: u64 = 100_000_000;
/// Steps that it takes to drop a message with a deadline.
const DROP_TIMED_STEPS: usize = 8;

/// See the module. `queued_bytes` is the sum over `queue`; `flight_bytes` left it with the last take.
#[derive(Debug)]
pub struct Outbox {
    /// What its frames are written in.
    dialect: Dialect,
    queue: VecDeque<Segment>,
    /// The other lanes, while they have something, or a normal message that came after theirs waits.
    beside: Option<Box<PriorityQueues>>,
    queued_bytes: usize,
    flight_bytes: usize,
    /// Of what is in flight, that which others hold too.
    common: SmallVec<[SharedFrames; 1]>,
    /// When the send in flight was taken, or something of it left last.
    moved_at: Nanos,
    /// When the last send was taken, and whether the one before it took long.
    taken_at: Nanos,
    was_slow: bool,
    /// The edge was told to send and has not come for it yet.
    announced: bool,
    /// Publishers held back until this outbox is half empty.
    pub paused: BTreeSet<PublisherId>,
}

impl Outbox {
    pub fn new(dialect: Dialect) -> Outbox {
        Outbox {
            dialect,
            queue: VecDeque::new(),
            beside: None,
            queued_bytes: 0,
            flight_bytes: 0,
            common: SmallVec::new(),
            moved_at: Nanos(0),
            taken_at: Nanos(0),
            was_slow: false,
            announced: false,
            paused: BTreeSet::new(),
        }
    }

    /// The buffer that `bytes` more bytes of frame go to.
    #[inline]
    pub fn tail(&mut self, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) -> &mut Vec<u8> {
        tail_of(&mut self.queue, bytes, segment_bytes, pool)
    }

    /// Accounts for bytes written to the tail. Returns whether the edge must be told to send.
    #[inline]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote(&mut self, bytes: usize) -> bool {
        self.wrote_in(Lane::Normal, bytes)
    }

    /// The buffer that `bytes` more bytes of a frame in this lane go to.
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
            _ => self.beside().queue_for(lane, bytes, segment_bytes),
        };
        tail_of(queue, bytes, segment_bytes, pool)
    }

    /// Accounts for bytes written in this lane, like [`Outbox::wrote`].
    #[inline]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote_in(&mut self, lane: Lane, bytes: usize) -> bool {
        debug_assert!(lane == Lane::Normal || self.beside.is_some(), "it was written beside the normal lane");
        if let Some(beside) = &mut self.beside {
            beside.entered(lane, bytes);
        }
        self.tell_of(bytes)
    }

    /// The buffer that an answer goes to: it leaves behind all that is queued before it.
    pub fn answer_tail(&mut self, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) -> &mut Vec<u8> {
        match &mut self.beside {
            Some(beside) => beside.answer_tail(bytes, segment_bytes),
            None => tail_of(&mut self.queue, bytes, segment_bytes, pool),
        }
    }

    /// Accounts for an answer, like [`Outbox::wrote`].
    #[must_use = "the edge sends only what it is told of"]
    pub fn answered(&mut self, bytes: usize) -> bool {
        self.tell_of(bytes)
    }

    #[inline]
    fn tell_of(&mut self, bytes: usize) -> bool {
        debug_assert!(bytes > 0, "what was written has a length");
        self.queued_bytes += bytes;
        if self.announced || self.flight_bytes > 0 {
            return false;
        }
        self.announced = true;
        true
    }

    /// Makes sure that a message with a deadline may overtake others; to be called before it is written.
    /// Returns whether there is anything to overtake. If not, it is written like any other, and stays first.
    #[cold]
    pub fn begin_timed(&mut self, lane: Lane) -> bool {
        let (busy, beside) = (!self.is_empty(), self.beside());
        if !busy {
            beside.lead(lane);
        }
        busy
    }

    /// What it may take to have a message that was just written leave its lane again. If it is not all in the
    /// buffer before it, that one may be made to fit, and grow once more. By lengths alone, as in a replay.
    #[cold]
    pub fn steps_of_moving(&mut self, lane: Lane, bytes: usize) -> usize {
        let mut passed = 0;
        let before = self.queue_of(lane).iter().rev().enumerate().find(|(_, segment)| {
            passed += segment.bytes().len();
            passed > bytes
        });
        match before {
            Some((1.., Segment::Copied(buffer))) => 2 * buffer.len() / BYTES_A_STEP,
            _ => 0,
        }
    }

    #[inline]
    fn queue_of(&mut self, lane: Lane) -> &mut VecDeque<Segment> {
        match lane {
            Lane::Normal => &mut self.queue,
            _ => self.beside().queue(lane),
        }
    }

    /// Accounts for a message that was just written in this lane, like [`Outbox::wrote`], and lets it leave
    /// by its deadline. `stream`: its publisher and a hash of its subject.
    #[cold]
    #[must_use = "the edge sends only what it is told of"]
    pub fn wrote_timed(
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
                    // In a buffer that is no larger than it: it may wait with very many others.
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
        debug_assert_eq!(left, 0, "the message is what the lane ends with");
        frame.reverse();
        self.beside().timed().push(lane, deadline, stream, frame);
        self.tell_of(bytes)
    }

    /// Drops what nobody wants any more, at most so many deliveries. Returns how many.
    #[cold]
    pub fn drop_expired(&mut self, now: Nanos, most: usize, pool: &mut BufferPool) -> usize {
        let Some(beside) = &mut self.beside else { return 0 };
        let (dropped, bytes) = beside.drop_expired(now, most, pool);
        debug_assert!(bytes <= self.queued_bytes, "what expired was counted");
        self.queued_bytes -= bytes;
        dropped
    }

    /// Whole frames that were written elsewhere.
    #[inline(always)]
    pub fn push(&mut self, frames: Segment, pool: &mut BufferPool) {
        debug_assert!(!frames.frames().is_empty(), "frames are whole, and some");
        pool.seal(&mut self.queue);
        if self.queue.capacity() == 0 {
            self.queue = pool.take_queue();
        } else if self.queue.len() >= LONG_QUEUE_SEGMENTS {
            pool.grow_in_time(&mut self.queue);
        }
        self.queue.push_back(frames);
    }

    /// A part of the frame whose head was just written; `wrote` or `wrote_in` accounts for it.
    pub fn share(&mut self, lane: Lane, payload: Bytes, pool: &mut BufferPool) {
        let queue = self.queue_of(lane);
        debug_assert!(!queue.is_empty(), "a part follows the head of its frame");
        pool.seal(queue);
        queue.push_back(Segment::Shared(payload));
    }

    /// Whether something may overtake what is written now.
    pub fn has_lanes(&self) -> bool {
        self.beside.is_some()
    }

    #[cold]
    fn beside(&mut self) -> &mut PriorityQueues {
        let queued = self.queued_bytes;
        self.beside.get_or_insert_with(|| Box::new(PriorityQueues::new(queued)))
    }

    /// Moves the next send out; empty if one is in flight or nothing is queued.
    #[inline(always)]
    pub fn take(&mut self, now: Nanos, shares: &Shares, into: &mut Vec<Segment>) -> usize {
        self.announced = false;
        if self.flight_bytes > 0 {
            return 0;
        }
        let bytes = match self.beside {
            Some(_) => self.take_beside(shares, into),
            None => take_from(&mut self.queue, &mut self.common, into),
        };
        debug_assert!(bytes <= self.queued_bytes, "what is taken was counted");
        debug_assert!(bytes > 0 || self.queued_bytes == 0, "whatever waits can leave");
        self.queued_bytes -= bytes;
        self.flight_bytes = bytes;
        (self.taken_at, self.moved_at) = (now, now);
        bytes
    }

    #[cold]
    fn take_beside(&mut self, shares: &Shares, into: &mut Vec<Segment>) -> usize {
        let Some(beside) = &mut self.beside else { return 0 };
        let bytes = beside.take(&mut self.queue, *shares, into);
        for segment in into {
            if let Segment::Common(common) = segment {
                let bytes = common.bytes().clone();
                let Segment::Common(common) = std::mem::replace(segment, Segment::Shared(bytes)) else {
                    break;
                };
                self.common.push(common);
            }
        }
        if self.queue.is_empty() && beside.is_empty() {
            self.beside = None;
        }
        bytes
    }

    /// The send in flight left whole. Returns its bytes, and whether there is more to send.
    #[inline(always)]
    #[must_use = "the edge sends only what it is told of"]
    pub fn sent(&mut self, now: Nanos, pool: &mut BufferPool) -> (usize, bool) {
        let bytes = std::mem::take(&mut self.flight_bytes);
        self.was_slow = now.since(self.taken_at) >= KEEPS_UP_NANOS;
        self.common.clear();
        if self.queued_bytes == 0 {
            pool.give_queue(std::mem::take(&mut self.queue));
            debug_assert!(
                self.beside.as_ref().is_none_or(|beside| beside.is_empty()),
                "what waits has bytes"
            );
            self.beside = None;
            return (bytes, false);
        }
        self.shrink();
        let tell = !self.announced;
        self.announced = true;
        (bytes, tell)
    }

    /// Much may have waited, and a little may always wait.
    #[inline(never)]
    fn shrink(&mut self) {
        shrink_queue(&mut self.queue);
        self.beside.iter_mut().for_each(|beside| beside.shrink());
    }

    /// Some bytes of the send in flight left.
    pub fn sent_part(&mut self, now: Nanos) {
        debug_assert!(self.flight_bytes > 0, "what is under way was taken");
        self.moved_at = now;
    }

    /// Forgets what is queued; the send in flight stays the edge's. Returns what that was.
    pub fn discard(&mut self, pool: &mut BufferPool) -> impl Iterator<Item = Segment> + use<> {
        pool.is_back(&self.queue);
        let beside = self.beside.take().into_iter().flat_map(|beside| beside.into_segments());
        self.queued_bytes = 0;
        std::mem::take(&mut self.queue).into_iter().chain(beside)
    }

    /// Drops the deliveries of what waits longest in the least important lane that is below `lane`, or in
    /// that lane itself if `own`. Answers among them are kept apart, and looked at once. Returns how many
    /// were dropped, and the steps that took; none: there is nothing to drop.
    pub fn drop_oldest(&mut self, lane: Lane, own: bool, pool: &mut BufferPool) -> (u64, usize) {
        let below = |other: &Lane| *other > lane || own && *other == lane;
        for other in Lane::ALL.into_iter().rev().filter(below) {
            let queue = match (other, &mut self.beside) {
                (Lane::Normal, _) => &mut self.queue,
                (_, Some(beside)) => beside.queue(other),
                (_, None) => continue,
            };
            if let Some(first) = take_first(queue, self.dialect, pool) {
                let beside = self.beside();
                beside.left(other, first.bytes);
                let dropped_bytes = first.bytes - first.answers.len();
                beside.keep(first.answers, pool);
                debug_assert_eq!(first.deliveries > 0, dropped_bytes > 0, "deliveries have bytes");
                debug_assert!(dropped_bytes <= self.queued_bytes, "what is dropped was counted");
                self.queued_bytes -= dropped_bytes;
                return (first.deliveries, first.steps);
            }
            let Some(beside) = &mut self.beside else { continue };
            let (dropped, bytes) = beside.drop_last(other, pool);
            debug_assert!(bytes <= self.queued_bytes, "what is dropped was counted");
            self.queued_bytes -= bytes;
            if dropped > 0 {
                return (dropped, DROP_TIMED_STEPS);
            }
        }
        (0, 0)
    }

    /// Recounts what waits.
    pub fn check(&self) {
        let waits = match &self.beside {
            None => self.queue.iter().map(|segment| segment.bytes().len()).sum(),
            Some(beside) => beside.check(&self.queue),
        };
        assert_eq!(self.queued_bytes, waits, "bytes of an outbox");
        let is_due = self.announced || self.flight_bytes > 0;
        assert!(is_due || self.queued_bytes == 0, "the edge was told of what waits");
    }

    /// Memory of its queue, and of the buffer that it has at least.
    pub fn lent_bytes(&self) -> usize {
        lent_bytes_of(&self.queue)
    }

    pub fn dialect(&self) -> Dialect {
        self.dialect
    }

    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.queued_bytes == 0 && self.flight_bytes == 0
    }

    /// Memory that what waits takes, and what was taken to be sent.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        let beside = self.beside.as_ref().map_or(0, |beside| beside.extra_bytes());
        self.queued_bytes + self.flight_bytes + beside
    }

    /// Whether it takes what it is sent soon, both what it was sent last and what it is being sent.
    pub fn keeps_up(&self, now: Nanos) -> bool {
        !self.was_slow && (self.flight_bytes == 0 || now.since(self.taken_at) < KEEPS_UP_NANOS)
    }

    /// Nanoseconds for which nothing of the send in flight has left.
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
        Some(_) => go_on_behind(queue, bytes, segment_bytes, pool),
        None => {
            if queue.capacity() == 0 {
                // What it was holds no memory, which to drop it would be to find out.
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

/// Makes room for so many bytes in a queue whose last segment is full, or shared.
#[inline(never)]
fn go_on_behind(queue: &mut VecDeque<Segment>, bytes: usize, segment_bytes: usize, pool: &mut BufferPool) {
    let next = match queue.back_mut() {
        Some(Segment::Copied(last)) if pool.has_room_left(last, bytes) => return,
        Some(Segment::Copied(last)) => pool.take_behind(last, bytes, segment_bytes),
        _ => pool.take_small(),
    };
    if queue.len() >= LONG_QUEUE_SEGMENTS {
        pool.grow_in_time(queue);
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
    while into.len() < SEGMENTS_A_SEND_MAX && bytes < BYTES_A_SEND_MAX {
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
