//! Scans encoded frames in an outbox to separate deliveries from protocol replies.

use super::buffer_pool::BufferPool;
use super::segment::Segment;
use crate::auth::Protocol;
use crate::budget::step_check;
use crate::budget::steps::BYTES_PER_STEP;
use ringbolt_protocol::mqtt;
use ringbolt_protocol::native;
use ringbolt_protocol::nats;
use std::collections::VecDeque;

/// Frames scanned per step. A reply can be as short as six bytes.
const FRAMES_PER_STEP: usize = 2;

/// The contents of a lane's first segment.
pub struct First {
    pub deliveries: u64,
    pub answers: Vec<u8>,
    /// The size of deliveries and replies together.
    pub bytes: usize,
    pub steps: usize,
}

/// Takes the first segment that starts with a frame, and the continuations of its last frame.
pub fn take_first(queue: &mut VecDeque<Segment>, protocol: Protocol, pool: &mut BufferPool) -> Option<First> {
    // The last send may have ended within a frame.
    let place = queue.iter().position(|segment| !matches!(segment, Segment::Shared(_)))?;
    let segment = queue.remove(place)?;
    let frames = segment.frames();
    let mut first = First { deliveries: 0, answers: pool.take(), bytes: frames.len(), steps: 0 };
    let (mut offset, mut looked_at) = (0, 0);
    while offset < frames.len() {
        let (deliveries, frame_bytes) = peek(protocol, &frames[offset..]);
        let end = (offset + frame_bytes).min(frames.len());
        if deliveries == 0 {
            first.answers.extend_from_slice(&frames[offset..end]);
        }
        first.deliveries += deliveries;
        looked_at += 1;
        offset = end;
    }
    first.steps = steps_of_frames(looked_at, frames);
    while matches!(queue.get(place), Some(Segment::Shared(_))) {
        debug_assert!(first.deliveries > 0, "only deliveries span segments");
        first.bytes += queue.remove(place).map_or(0, |shared| shared.bytes().len());
    }
    pool.give_segment(segment);
    Some(first)
}

/// The number of deliveries in the first frame, and its length.
fn peek(protocol: Protocol, frames: &[u8]) -> (u64, usize) {
    let peeked = match protocol {
        Protocol::Native => native::peek_frame(frames).map(|(_, bytes)| (native::deliveries(frames), bytes)),
        Protocol::Nats => nats::peek_frame(frames).map(|(is, bytes)| (u64::from(is), bytes)),
        // A message with a packet id is kept like a reply.
        Protocol::Mqtt => {
            let frame = mqtt::decode::frame(frames).ok().flatten();
            frame.map(|frame| (u64::from(frames[0] & !1 == mqtt::decode::PLAIN_PUBLISH), frame.end))
        }
    };
    let (deliveries, bytes) = peeked.expect("an outbox holds whole frames");
    debug_assert!(bytes > 0, "empty frame");
    (deliveries, bytes)
}

/// The number of deliveries in `frames`, and the cost of counting them.
pub fn count_deliveries(protocol: Protocol, frames: &[u8]) -> (u64, usize) {
    let (mut deliveries, mut looked_at, mut rest) = (0, 0, frames);
    while !rest.is_empty() {
        let (count, frame_bytes) = peek(protocol, rest);
        deliveries += count;
        looked_at += 1;
        // The last frame's payload may be a separate segment.
        rest = &rest[frame_bytes.min(rest.len())..];
    }
    (deliveries, steps_of_frames(looked_at, frames))
}

/// The cost of scanning this many frames.
fn steps_of_frames(looked_at: usize, frames: &[u8]) -> usize {
    let steps = 1 + looked_at / FRAMES_PER_STEP + frames.len() / BYTES_PER_STEP;
    step_check::record(steps);
    steps
}
