//! The stored form of one write. It is the payload of a message without headers.

use ringbolt_protocol::decimal;
use serde::{Deserialize, Serialize};
use twox_hash::XxHash3_64;

use crate::base::frame;
use crate::base::task_run::Run;

const FORMAT: u8 = 1;
/// The chunks of one write, and of one answer.
pub const CHUNKS_MAX: usize = 4096;

/// Why no more of a run is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Cut {
    Limit,
    Full,
}

impl Cut {
    pub fn name(self) -> &'static str {
        match self {
            Cut::Limit => "limit",
            Cut::Full => "full",
        }
    }
}

/// The place before a chunk. Unlike a sequence, it keeps its meaning when the stream is replaced. The default
/// is the start of a task's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Place {
    /// A hash of the run.
    pub run: u64,
    pub chunk: u64,
}

impl Place {
    /// The end of output that is gone.
    pub const UNKNOWN: Place = Place { run: 0, chunk: 1 };
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Head {
    pub run: Run,
    pub generation: u64,
    pub step: u64,
    /// Where the output before this run ends.
    pub previous: Place,
    /// The number of the first chunk within the run.
    pub first: u64,
    pub count: u16,
    /// What counts against the limits, including this write.
    pub run_bytes: u64,
    pub task_bytes: u64,
    pub cut: Option<Cut>,
    /// The chunks of the step's earlier runs that remain valid. Unless it is 0, it follows the chunks.
    #[serde(skip)]
    pub kept: u64,
}

impl Head {
    pub fn end(&self) -> Place {
        let Run { ticket, attempt, time } = self.run;
        let run = XxHash3_64::oneshot([ticket, attempt, time].map(u64::to_le_bytes).as_flattened());
        Place { run, chunk: self.first.saturating_add(self.count.into()) }
    }
}

/// The last write of a task. It stays known if its message is removed.
#[derive(Clone, Copy, Debug)]
pub struct Tail {
    pub head: Head,
    /// The sequence and the timestamp of its message.
    pub sequence: u64,
    pub time: u64,
}

/// Chunks as a request carries them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Chunks<'a> {
    /// Decimal numbers with commas between them.
    #[serde(with = "serde_bytes")]
    pub lengths: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub data: &'a [u8],
}

impl<'a> Chunks<'a> {
    /// Takes the first chunk. Invalid lengths stay behind.
    pub fn pop(&mut self) -> Option<&'a [u8]> {
        let (length, digits) = decimal::parse_leading(self.lengths, 10)?;
        let (chunk, data) = self.data.split_at_checked(length as usize)?;
        let lengths = match &self.lengths[digits..] {
            [] => &[],
            [b',', rest @ ..] if !rest.is_empty() => rest,
            _ => return None,
        };
        *self = Chunks { lengths, data };
        Some(chunk)
    }

    /// The leading chunks that fit in `room` bytes, their number and their size. An empty chunk counts as one
    /// byte.
    pub fn within(self, room: u64) -> (Chunks<'a>, u16, u64) {
        let mut rest = self;
        let mut next = self;
        let mut count = 0;
        let mut bytes = 0;
        while let Some(size) = next.pop().map(|chunk| chunk.len().max(1) as u64)
            && bytes + size <= room
            && usize::from(count) < CHUNKS_MAX
        {
            rest = next;
            count += 1;
            bytes += size;
        }
        let lengths = &self.lengths[..self.lengths.len() - rest.lengths.len()];
        let data = &self.data[..self.data.len() - rest.data.len()];
        (Chunks { lengths: lengths.strip_suffix(b",").unwrap_or(lengths), data }, count, bytes)
    }
}

pub fn encode(head: &Head, chunks: Chunks<'_>, out: &mut Vec<u8>) {
    frame::append(&(FORMAT, head, chunks), out);
    if head.kept > 0 {
        frame::append(&head.kept, out);
    }
}

pub fn decode(payload: &[u8]) -> Option<(Head, Chunks<'_>)> {
    let ((head, chunks), rest) = postcard::take_from_bytes(payload.strip_prefix(&[FORMAT])?).ok()?;
    Some((Head { kept: postcard::from_bytes(rest).unwrap_or(0), ..head }, chunks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_of_format_1_keeps_its_meaning() {
        const STORED: &[u8] = b"\x01\x07\x02\xac\x02\x03\x04\x05\x06\x08\x02\x09\x0a\x01\x00\x032,1\x03abc";
        let head = Head {
            run: Run { ticket: 7, attempt: 2, time: 300 },
            generation: 3,
            step: 4,
            previous: Place { run: 5, chunk: 6 },
            first: 8,
            count: 2,
            run_bytes: 9,
            task_bytes: 10,
            cut: Some(Cut::Limit),
            kept: 0,
        };
        let chunks = Chunks { lengths: b"2,1", data: b"abc" };
        assert_eq!(decode(STORED), Some((head, chunks)));
        assert_eq!(decode(&[STORED, b"\xac\x02"].concat()), Some((Head { kept: 300, ..head }, chunks)));
    }
}
