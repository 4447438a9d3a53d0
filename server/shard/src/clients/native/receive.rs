//! Splits native input into frames. Complete frames are read in place, and split ones are reassembled.

use super::NativeClient;
use crate::base::close_reason::CloseReason;
use crate::budget::steps::{REFUSAL_STEPS, steps_of};
use crate::bus::Bus;
use crate::clients::admission::Publisher;
use crate::clients::blocks::Candidate;
use crate::clients::rate_limit::{Load, Metered};
use crate::clients::sender::{Screened, Stage};
use crate::event::turn::Turn;
use bytes::Bytes;
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::error::DecodeError;
use ringbolt_protocol::limits::HEADER_BYTES;
use ringbolt_protocol::native::control::{Control, RefusalCode};
use ringbolt_protocol::native::decode::{Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::{FrameType, Header};
use ringbolt_protocol::native::notices::{Notices, position};
use ringbolt_protocol::subject::Subject;

/// Whether reassembled input has the length that its header announces.
fn is_whole(partial: &[u8]) -> bool {
    let Ok(Some(header)) = Header::decode(partial) else { return false };
    partial.len() == HEADER_BYTES + header.body_bytes as usize
}

fn is_batch(frame: &[u8]) -> bool {
    matches!(Header::decode(frame), Ok(Some(header)) if header.frame_type == FrameType::PublishBatch)
}

impl NativeClient {
    /// Processes input within the budget. Returns the number of trailing bytes left for a later turn.
    pub fn receive(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let whole = if self.sender.partial().is_empty() {
            Ok(Some(input))
        } else {
            self.finish_partial(input, bus, turn)
        };
        let rest = match whole {
            Ok(Some(rest)) if !turn.has_budget() => Ok(rest),
            Ok(Some(whole)) => self.whole_frames(whole, bus, turn),
            Ok(None) => return 0,
            Err(error) => Err(error),
        };
        match rest {
            Ok([]) => {}
            Ok(rest) if !turn.has_budget() => return rest.len(),
            Ok(rest) => return self.begin(rest, bus, turn),
            Err(error) => self.violation(&error.to_string(), bus, turn),
        }
        0
    }

    fn close_unless(&mut self, kept: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !kept {
            let reason = CloseReason::UnadmittedBytes;
            self.close(reason, reason.native().1, bus, turn);
        }
    }

    /// Buffers an incomplete operation. Returns the number of bytes left for a later turn.
    #[cold]
    #[inline(never)]
    fn begin(&mut self, rest: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let needed = self.bytes_needed(rest);
        if !self.sender.has_room_for(needed, bus, turn) {
            return rest.len();
        }
        let kept = self.sender.begin(rest, needed, bus);
        self.close_unless(kept, bus, turn);
        0
    }

    /// The full length of the operation that starts in `rest`, or 0 if not yet known.
    fn bytes_needed(&self, rest: &[u8]) -> usize {
        match decode_frame(rest, &self.limits) {
            Ok(Decoded::Incomplete { bytes_needed }) => bytes_needed,
            _ => 0,
        }
    }

    /// Handles the whole frames at the start of `input`; returns the unfinished rest.
    fn whole_frames<'i>(
        &mut self,
        mut input: &'i [u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<&'i [u8], DecodeError> {
        let mut may_join = true;
        while !input.is_empty() {
            if !self.sender.is_fast_path {
                match self.screen(input, bus, turn) {
                    Screened::Pass => {}
                    Screened::Wait => break,
                    Screened::Skip(bytes) if turn.has_budget() => {
                        input = &input[bytes..];
                        continue;
                    }
                    Screened::Skip(bytes) => return Ok(&input[bytes..]),
                }
            }

            match decode_frame(input, &self.limits)? {
                Decoded::Incomplete { .. } => break,
                Decoded::Frame { frame, consumed } => {
                    debug_assert!((1..=input.len()).contains(&consumed), "invalid consumed length");
                    turn.charge(steps_of(consumed));
                    if !self.frame(&frame, None, bus, turn) {
                        return Ok(if self.batch_done > 0 { input } else { &[] });
                    }
                    let (first, rest) = input.split_at(consumed);
                    input = rest;
                    if let (Frame::Publish(publish), false) = (&frame, rest.is_empty()) {
                        let ran = if bus.sinks.may_have_block {
                            self.blocks(input, bus, turn)
                        } else {
                            self.run(publish, first, input, bus, turn)
                        };
                        debug_assert!(ran <= input.len(), "invalid consumed length");
                        if ran > 0 && !bus.sinks.delivery.is_open(self.sender.id) {
                            return Ok(&[]);
                        }
                        input = &input[ran..];
                    }
                    if let (Frame::PublishBatch(batch), true) = (&frame, may_join && !rest.is_empty()) {
                        let joined = self.join_batches(batch, input, bus, turn);
                        if joined > 0 && !bus.sinks.delivery.is_open(self.sender.id) {
                            return Ok(&[]);
                        }
                        (input, may_join) = (&input[joined..], joined > 0);
                    }
                    if !turn.has_budget() {
                        break;
                    }
                }
            }
        }
        Ok(input)
    }

    /// Queues the blocks at the start of `input`. Returns the bytes consumed.
    #[inline(never)]
    fn blocks<'i>(&mut self, input: &'i [u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        bus.sinks.may_have_block = false;
        let limits = &self.limits;
        let payload_bytes_max = self.advertised.payload_bytes_max as usize;
        let read = |input: &'i [u8]| {
            let Ok(Decoded::Frame { frame: Frame::Publish(publish), consumed }) = decode_frame(input, limits)
            else {
                return None;
            };
            let reply = publish.reply.map(Subject::new).transpose().ok()?.map_or("", |reply| reply.as_str());
            // A stream stores flags as headers.
            let is_plain = publish.flags.without_layout_bits() == Flags::default()
                && publish.payload.len() <= payload_bytes_max;
            is_plain.then_some(Candidate { publish, reply, bytes: consumed })
        };
        self.sender.queue_blocks(input, (read, Subject::new), bus, turn)
    }

    /// Completes and handles the frame begun earlier. Returns the input after it, or `None` when all input is
    /// used up or the connection takes no more.
    fn finish_partial<'i>(
        &mut self,
        mut input: &'i [u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Option<&'i [u8]>, DecodeError> {
        if self.sender.stage == Stage::Verifying {
            return Ok(Some(input));
        }
        let (mut partial, received) = (self.sender.take_partial(bus), input);
        loop {
            // The body is decoded later.
            if is_whole(&partial) {
                break;
            }
            let needed = match decode_frame(&partial, &self.limits)? {
                Decoded::Frame { .. } => unreachable!("the frame is not whole"),
                Decoded::Incomplete { bytes_needed } => {
                    debug_assert!(bytes_needed > partial.len(), "incomplete input needs more bytes");
                    let large = bytes_needed >= bus.limits().gathered_bytes_min;
                    if large && partial.capacity() < bytes_needed && !input.is_empty() {
                        if !self.sender.has_room_for(bytes_needed, bus, turn) {
                            let kept = self.sender.put_back(partial, bus);
                            self.close_unless(kept, bus, turn);
                            return Ok(Some(input));
                        }
                        partial.reserve_exact(bytes_needed - partial.len());
                    }
                    // One receive usually brings the rest, so the buffer grows only once.
                    if !large && 2 * (partial.len() + input.len()) >= bytes_needed {
                        partial.reserve_exact(bytes_needed - partial.len());
                    }
                    bytes_needed - partial.len()
                }
            };
            let (more, rest) = input.split_at(needed.min(input.len()));
            if more.is_empty() {
                let kept = self.sender.put_back(partial, bus);
                self.close_unless(kept, bus, turn);
                return Ok(None);
            }
            // Grow by the bytes received, never by the announced length.
            partial.extend_from_slice(more);
            input = rest;
        }
        if !self.sender.is_fast_path
            && let screened @ (Screened::Wait | Screened::Skip(_)) = self.screen(&partial, bus, turn)
        {
            return Ok(self.sender.set_aside(partial, screened, (received, input.len()), bus));
        }
        let proceed;
        // The messages of a batch that fits a segment are copied in any case.
        let is_copied = is_batch(&partial) && partial.len() <= bus.limits().outbox_segment_bytes;
        if partial.len() >= bus.limits().shared_payload_bytes_min && !is_copied {
            // Share the reassembly buffer instead of copying the payload again.
            let backing = bus.sinks.delivery.pool.share(partial);
            proceed = self.reassembled_frame(&backing, Some(&backing), bus, turn)?;
            partial = if self.batch_done > 0 { backing.into() } else { Vec::new() };
        } else {
            proceed = self.reassembled_frame(&partial, None, bus, turn)?;
        }
        if self.batch_done > 0 {
            return Ok(self.sender.set_aside(partial, Screened::Wait, (received, input.len()), bus));
        }
        self.sender.finish_reassembly();
        bus.sinks.delivery.pool.give_partial(partial);
        Ok(proceed.then_some(input))
    }

    /// Screens the next operation of an unauthenticated or rate-limited client.
    #[cold]
    #[inline(never)]
    fn screen(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Screened {
        let all = Screened::Skip(input.len());
        if self.sender.stage == Stage::Verifying {
            let kept = self.sender.keep_waiting(input, bus);
            self.close_unless(kept, bus, turn);
            return all;
        }
        let Ok(Decoded::Frame { frame, consumed }) = decode_frame(input, &self.limits) else {
            return Screened::Pass;
        };
        let (load, kind, correlation_id) = match frame {
            Frame::Control(Control::Hello(_)) => {
                self.handshake.notices = Notices::from_hello(&input[..consumed]).wanted;
                return Screened::Pass;
            }
            Frame::Control(Control::Proof(_)) => return Screened::Pass,
            _ if self.sender.stage == Stage::AwaitingHello => {
                self.violation(self.handshake.awaited(), bus, turn);
                return all;
            }
            // The whole batch was metered when it started.
            Frame::PublishBatch(_) if self.batch_done > 0 => return Screened::Pass,
            Frame::Publish(publish) if self.is_denied(publish.subject, bus, turn) => return Screened::Pass,
            Frame::PublishBatch(batch) if self.is_denied(batch.subject, bus, turn) => return Screened::Pass,
            Frame::Publish(publish) => {
                (Load::of(1, publish.payload.len()), FrameType::Publish, publish.correlation_id)
            }
            Frame::PublishBatch(batch) => {
                let bytes = batch.messages.payloads().map(<[u8]>::len).sum();
                (Load::of(batch.messages.count(), bytes), FrameType::PublishBatch, batch.correlation_id)
            }
            Frame::Control(Control::Stream(stream)) if bus.stream_hooks.is_some() => {
                let publish = super::streams::read(&stream)
                    .and_then(|request| self.translate(&request, stream.correlation_id, bus, turn).ok());
                return match self.screen(&publish.unwrap_or_default(), bus, turn) {
                    Screened::Skip(_) if bus.sinks.delivery.is_open(self.sender.id) => {
                        Screened::Skip(consumed)
                    }
                    Screened::Skip(_) => all,
                    screened => screened,
                };
            }
            Frame::Control(Control::Subscribe(_) | Control::Unsubscribe(_)) => {
                (Load::CHANGE, FrameType::Subscribe, 0)
            }
            _ => return Screened::Pass,
        };
        let text = CloseReason::Rate.native().1;
        match self.sender.meter(load, bus, turn) {
            Metered::Pass => return Screened::Pass,
            Metered::Wait => return Screened::Wait,
            Metered::Close => self.close(CloseReason::Rate, text, bus, turn),
            Metered::Drop(_) => {
                self.refuse(
                    kind,
                    (correlation_id, self.position(0)),
                    (RefusalCode::RateLimited, text),
                    bus,
                    turn,
                );
                let count = if let Frame::PublishBatch(batch) = frame { batch.messages.count() } else { 1 };
                self.rate_dropped = position(u64::from(self.rate_dropped) + u64::from(count)) - 1;
            }
        }
        turn.charge(REFUSAL_STEPS + steps_of(consumed));
        if bus.sinks.delivery.is_open(self.sender.id) { Screened::Skip(consumed) } else { all }
    }

    pub(super) fn reassembled_frame(
        &mut self,
        bytes: &[u8],
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, DecodeError> {
        turn.charge(steps_of(bytes.len()));
        match decode_frame(bytes, &self.limits)? {
            Decoded::Frame { frame, .. } => Ok(self.frame(&frame, backing, bus, turn)),
            Decoded::Incomplete { .. } => unreachable!("the caller reassembled all of it"),
        }
    }

    /// Handles one frame. Returns whether the next may follow: not once the connection has ended, nor before
    /// the rest of a batch.
    #[inline]
    fn frame(
        &mut self,
        frame: &Frame<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        match frame {
            Frame::Publish(publish) => self.publish((publish, backing), bus, turn),
            Frame::Control(control) => self.control(control, bus, turn),
            Frame::PublishBatch(batch) => {
                self.publish_batch(batch, backing, bus, turn);
                if self.batch_done > 0 {
                    return false;
                }
            }
            Frame::Deliver(_) | Frame::DeliverBatch(_) => {
                self.violation("only the server may send deliveries", bus, turn);
            }
        }
        bus.sinks.delivery.is_open(self.sender.id)
    }
}
