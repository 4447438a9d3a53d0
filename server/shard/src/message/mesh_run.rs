//! A run on its way to another shard: the publisher's input as it arrived, and where each message lies in it.

use ringbolt_protocol::nats::Span;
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
}

impl RunFormat {
    /// The formats, indexed by their numbers.
    pub(super) const ALL: [RunFormat; 5] =
        [RunFormat::Nats, RunFormat::Native, RunFormat::Batch, RunFormat::Batches, RunFormat::Payloads];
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

pub(super) fn write_spans(spans: &[Span], out: &mut Vec<u8>) {
    let start = out.len();
    out.resize(start + spans.len() * SPAN_BYTES, 0);
    for (bytes, span) in out[start..].as_chunks_mut::<SPAN_BYTES>().0.iter_mut().zip(spans) {
        bytes.copy_from_slice([span.start, span.payload, span.end].map(u32::to_le_bytes).as_flattened());
    }
}
