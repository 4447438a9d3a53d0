//! Joins consecutive small batches into one run, so that each subscriber is visited once for all of them.

use super::NativeClient;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::native::batch::PublishBatch;
use ringbolt_protocol::native::decode::{Decoded, Frame, decode_frame};
use ringbolt_protocol::nats::Span;

/// Larger batches gain nothing.
const BATCH_BYTES_MAX: usize = 4 << 10;

impl NativeClient {
    /// Handles leading batches that differ from the already handled `first` only in timestamp and messages.
    /// Returns the bytes consumed, or 0 if they must be handled individually.
    #[inline(never)]
    pub(super) fn join_batches(
        &mut self,
        first: &PublishBatch<'_>,
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        let SubjectRef::Interned(number) = first.subject else { return 0 };
        let goes_on = self.sender.is_fast_path && turn.has_budget() && !bus.draining;
        if !goes_on
            || first.messages.bytes().len() > BATCH_BYTES_MAX
            || self.is_mapped(first.subject, bus, turn)
        {
            return 0;
        }
        let Some(subject) = self.subject(number) else { return 0 };
        if !self.sender.may_publish(subject, bus, turn) || !bus.may_take_run(self.sender.account, subject) {
            return 0;
        }
        let mut spans = std::mem::take(&mut bus.sinks.delivery.spans);
        let mut consumed = self.scan_batches(first, input, &mut spans, bus);
        turn.charge(steps_of(consumed));
        if consumed > 0 {
            let about = Publish {
                flags: first.flags,
                timestamp_nanos: first.timestamp_nanos,
                correlation_id: first.correlation_id,
                subject: first.subject,
                reply: None,
                header_bytes: 0,
                payload: b"",
            };
            let common = self.publication(subject, &about, None, bus);
            let routed = bus.publish_run(&common, Run::new(Form::Batches, &input[..consumed], &spans), turn);
            consumed = routed.end().unwrap_or(0);
            if consumed > 0 {
                self.sender.count(routed.messages(), routed.payload_bytes, turn);
            }
        }
        bus.sinks.delivery.spans = spans;
        consumed
    }

    /// Finds the messages of the leading batches that are like `first`. Returns the length of their frames.
    fn scan_batches(
        &self,
        first: &PublishBatch<'_>,
        input: &[u8],
        spans: &mut Vec<Span>,
        bus: &Bus,
    ) -> usize {
        let limits = bus.limits();
        let input = &input[..input.len().min(bus.sinks.delivery.turns.of(limits.outbox_segment_bytes / 4))];
        let payload_bytes_max =
            limits.shared_payload_bytes_min.saturating_sub(1).min(self.advertised.payload_bytes_max as usize);
        let mut end = 0;
        spans.clear();
        while let Ok(Decoded::Frame { frame: Frame::PublishBatch(batch), consumed }) =
            decode_frame(&input[end..], &self.limits)
            && (batch.flags, batch.correlation_id, batch.subject)
                == (first.flags, first.correlation_id, first.subject)
            && batch.messages.largest_bytes() <= payload_bytes_max
        {
            end += consumed;
            let offset = (end - batch.messages.bytes().len()) as u32;
            spans.extend(batch.messages.spans().map(|Span { start, payload, end }| Span {
                start: offset + start,
                payload: offset + payload,
                end: offset + end,
            }));
        }
        end
    }
}
