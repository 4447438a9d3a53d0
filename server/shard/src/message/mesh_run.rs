//! A run on its way to another shard: the publisher's input as it arrived, and where each message lies in it.

use ringbolt_protocol::command::Publish;
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::nats::{ParseLimits, SPAN_END_BYTES, Span, fast_header_publish, fast_publish};
use serde::{Deserialize, Serialize};

/// The encoded size of a [`Span`].
pub const SPAN_BYTES: usize = 12;

/// The operations of which a run's input consists.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RunFormat {
    Nats,
    Native,
    /// The messages of one native batch.
    Batch,
    /// Whole frames of several batches.
    Batches,
    /// Packets of which only the payloads matter.
    Payloads,
    /// Whole operations or frames, each with its own subject, reply and headers.
    MixedNats,
    MixedNative,
}

impl RunFormat {
    /// The formats, indexed by their numbers.
    pub(super) const ALL: [RunFormat; 7] = [
        RunFormat::Nats,
        RunFormat::Native,
        RunFormat::Batch,
        RunFormat::Batches,
        RunFormat::Payloads,
        RunFormat::MixedNats,
        RunFormat::MixedNative,
    ];

    /// The bytes of a message that follow its span.
    #[inline]
    pub fn end_bytes(self) -> usize {
        if matches!(self, RunFormat::Nats | RunFormat::MixedNats) { SPAN_END_BYTES } else { 0 }
    }

    /// Parses a message again, if the format is a mixed one.
    #[inline(always)]
    pub fn publish(self, input: &[u8], span: Span) -> Option<Publish<'_>> {
        const ANY: ParseLimits =
            ParseLimits { line_bytes_max: usize::MAX, payload_bytes_max: usize::MAX, headers: true };
        let rest = &input[span.start as usize..];
        match self {
            RunFormat::MixedNats => {
                Some(fast_publish(rest, &ANY).or_else(|| fast_header_publish(rest, &ANY))?.0)
            }
            RunFormat::MixedNative => match decode_frame(rest, &DecodeLimits { body_bytes_max: u32::MAX }) {
                Ok(Decoded::Frame { frame: Frame::Publish(publish), .. }) => Some(publish),
                _ => None,
            },
            _ => None,
        }
    }

    /// The length of these messages without the gaps between them.
    pub(crate) fn packed_bytes(self, spans: &[Span]) -> usize {
        spans.iter().map(|span| (span.end - span.start) as usize + self.end_bytes()).sum()
    }

    /// Appends the messages without gaps, and then their new spans.
    pub(super) fn pack(self, input: &[u8], spans: &[Span], out: &mut Vec<u8>) {
        for span in spans {
            out.extend_from_slice(&input[span.start as usize..span.end as usize + self.end_bytes()]);
        }
        let mut next = 0;
        let moved = spans.iter().map(|span| {
            let gap = span.start - next;
            next = span.end - gap + self.end_bytes() as u32;
            Span { start: span.start - gap, payload: span.payload - gap, end: span.end - gap }
        });
        write_spans(moved, out);
    }
}

/// The messages of a run, in place in a mesh batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MeshRun<'a> {
    pub format: RunFormat,
    pub input: &'a [u8],
    pub(super) spans: &'a [[u8; SPAN_BYTES]],
}

impl MeshRun<'_> {
    pub fn spans(&self) -> impl ExactSizeIterator<Item = Span> {
        self.spans.iter().map(|bytes| {
            let [start, payload, end] = [0, 1, 2].map(|word| u32::from_le_bytes(bytes.as_chunks().0[word]));
            Span { start, payload, end }
        })
    }
}

pub(super) fn write_spans(spans: impl ExactSizeIterator<Item = Span>, out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + spans.len() * SPAN_BYTES, 0);
    for (bytes, span) in out[start..].as_chunks_mut::<SPAN_BYTES>().0.iter_mut().zip(spans) {
        bytes.copy_from_slice([span.start, span.payload, span.end].map(u32::to_le_bytes).as_flattened());
    }
}
