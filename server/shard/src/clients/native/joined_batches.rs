//! Joins consecutive small batches into one run, so that each subscriber is visited once for all of them.

use super::NativeClient;
use super::publish::about;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::delivery::run::Form;
use crate::event::turn::Turn;
use ringbolt_protocol::native::batch::PublishBatch;
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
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
        if !turn.has_budget() || bus.draining || first.messages.bytes().len() > BATCH_BYTES_MAX {
            return 0;
        }
        let Some(subject) = self.subject_of_run(first.subject, bus, turn) else { return 0 };
        let common = self.publication(subject, &about(first), None, bus);
        let input = &input[..input.len().min(bus.run_bytes_max() / 2)];
        let limits = (&self.limits, self.run_payload_bytes_max(bus));
        let mut scanned = 0;
        let consumed = self.sender.publish_run(&common, (Form::Batches, input), bus, turn, |spans| {
            scanned = scan_batches(first, input, limits, spans);
        });
        turn.charge(steps_of(scanned));
        consumed
    }
}

/// Finds the messages of the leading batches that are like `first`. Returns the length of their frames.
fn scan_batches(
    first: &PublishBatch<'_>,
    input: &[u8],
    (limits, payload_bytes_max): (&DecodeLimits, usize),
    spans: &mut Vec<Span>,
) -> usize {
    let mut end = 0;
    spans.clear();
    while let Ok(Decoded::Frame { frame: Frame::PublishBatch(batch), consumed }) =
        decode_frame(&input[end..], limits)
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
