//! Decodes a snapshot as its bytes arrive, a frame or an entry at a time.

use super::input::{Input, Parsed, Stop, require};
use super::records::Records;
use super::{entries, s2, tar};
use crate::base::budget::Budget;

/// Large enough for an entry with the largest message.
const ENTRY_BYTES_MAX: usize = 33 << 20;

/// A byte queue: bytes are appended at one end and taken from the other.
#[derive(Debug, Default)]
pub struct Buffer {
    bytes: Vec<u8>,
    /// How many bytes at the start of `bytes` have been taken.
    taken: usize,
}

impl Buffer {
    /// The bytes that have not been taken.
    pub fn rest(&self) -> &[u8] {
        &self.bytes[self.taken..]
    }

    /// The vector to append to. The taken bytes are dropped first if they make up at least half of it.
    pub fn tail(&mut self) -> &mut Vec<u8> {
        if self.taken >= self.rest().len() {
            self.bytes.drain(..std::mem::take(&mut self.taken));
        }
        &mut self.bytes
    }

    pub fn take(&mut self, bytes_max: usize) -> &[u8] {
        let start = self.taken;
        self.taken += bytes_max.min(self.rest().len());
        &self.bytes[start..self.taken]
    }

    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Parses the start of the buffer with `read`. The bytes are taken only if `read` succeeds.
    fn read<T>(&mut self, read: impl FnOnce(&mut Input<'_>) -> Parsed<T>) -> Parsed<T> {
        let mut input = Input(&self.bytes[self.taken..]);
        let value = read(&mut input)?;
        self.taken = self.bytes.len() - input.0.len();
        Ok(value)
    }
}

#[derive(Debug)]
enum Stage {
    /// The S2 magic bytes come next.
    Compression,
    /// The first decompressed bytes, which identify the format, come next.
    Format,
    Entries(entries::Reader),
    Tar(Box<tar::Reader>),
    /// Only zero padding may follow.
    Ended,
}

#[derive(Debug)]
pub struct Decoder {
    /// Compressed bytes, as they were received.
    pub input: Buffer,
    /// Decompressed bytes that are not parsed yet.
    plain: Buffer,
    stage: Stage,
    pub records: Records,
}

impl Decoder {
    pub fn new(records: Records) -> Decoder {
        Decoder { input: Buffer::default(), plain: Buffer::default(), stage: Stage::Compression, records }
    }

    /// The approximate memory used.
    pub fn bytes(&self) -> usize {
        let index = if let Stage::Tar(reader) = &self.stage { reader.bytes() } else { 0 };
        self.input.capacity() + self.plain.capacity() + self.records.bytes() + index
    }

    /// Decodes one frame or entry. Returns false if more input is needed or, once the input `is_complete`, if
    /// all records have been produced.
    pub fn step(&mut self, is_complete: bool, budget: &mut Budget) -> Result<bool, String> {
        let before = self.plain.rest().len() + self.records.out.len();
        let result = match self.read_plain() {
            Err(Stop::Short) => self.decompress(),
            other => other,
        };
        let result = match result {
            Ok(()) => Ok(true),
            Err(Stop::Invalid(why)) => Err(why),
            Err(Stop::Short) if !is_complete => Ok(self.records.save_positions()),
            Err(Stop::Short) if matches!(self.stage, Stage::Ended) && self.input.rest().is_empty() => {
                Ok(self.records.finish())
            }
            Err(Stop::Short) => Err("the snapshot is truncated".to_owned()),
        };
        budget.charge_bytes(8 * before.abs_diff(self.plain.rest().len() + self.records.out.len()));
        result
    }

    /// Decompresses one frame.
    fn decompress(&mut self) -> Parsed<()> {
        if matches!(self.stage, Stage::Compression) {
            let magic = Input(self.input.rest()).bytes(s2::MAGIC.len() as u64)?;
            require(magic == s2::MAGIC, "s2: corrupt input, the data is not a stream snapshot")?;
            self.stage = Stage::Format;
        }
        require(self.plain.rest().len() < ENTRY_BYTES_MAX, "an entry is damaged or exceeds 32MiB")?;
        self.input.read(|input| s2::read_frame(input, self.plain.tail()))
    }

    /// Parses the next item of the decompressed bytes.
    fn read_plain(&mut self) -> Parsed<()> {
        self.plain.read(|input| {
            let has_ended = match &mut self.stage {
                Stage::Compression | Stage::Format => {
                    let mut lookahead = *input;
                    let is_tar = lookahead.bytes(entries::MAGIC.len() as u64)? != entries::MAGIC;
                    input.0 = input.0.strip_prefix(entries::MAGIC).unwrap_or(input.0);
                    self.stage =
                        if is_tar { Stage::Tar(Box::default()) } else { Stage::Entries(Default::default()) };
                    false
                }
                Stage::Entries(reader) => reader.step(input, &mut self.records)?,
                Stage::Tar(reader) => reader.step(input, &mut self.records)?,
                Stage::Ended => return require(input.fixed(1)? == 0, "data follows the end of the snapshot"),
            };
            if has_ended {
                self.stage = Stage::Ended;
            }
            Ok(())
        })
    }
}
