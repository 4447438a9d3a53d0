//! Reads the files of a stream as nats-server 2.10 to 2.14 store them: the index, blocks and consumers.

use super::consumers::{self, Pending, Saved};
use super::input::{Input, Parsed, Stop, require};
use super::records::Records;
use crate::base::time::Time;
use crate::consumer::progress::Pair;
use aws_lc_rs::digest::{SHA256, digest};
use highway::{HighwayHash, HighwayHasher, Key};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// A flag in a record's length.
const HAS_HEADERS: u64 = 1 << 31;
/// A flag in a record's sequence: the message was erased.
const IS_ERASED: u64 = 1 << 63;
/// A flag in a record's sequence: the record marks the removal of the message with this sequence.
const IS_TOMBSTONE: u64 = 1 << 62;
/// The length of one bitmap of removed messages.
const BITMAP_BYTES: u64 = 256;

/// The next part of `index.db` to read. `Subjects` and `Blocks` hold the number of items that remain.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum IndexStage {
    #[default]
    Head,
    Subjects(u64),
    Blocks(u64),
    /// If the index follows the blocks in the archive, their messages are already imported. The messages at
    /// or after this sequence remain to be checked against the index.
    Sweep(u64),
    Done,
}

/// The index's entry for a block file. The file keeps the records of removed messages, and only the index
/// shows which they are.
#[derive(Debug)]
struct Block {
    /// The last sequence in the block.
    last: u64,
    /// Bitmaps of removed messages, by their first sequence.
    removed: BTreeMap<u64, Vec<u8>>,
}

impl Block {
    fn is_live(&self, sequence: u64) -> bool {
        let bit = |(base, bitmap): (&u64, &Vec<u8>)| {
            Some(bitmap.get((sequence - base) as usize / 8)? >> ((sequence - base) % 8) & 1)
        };
        sequence <= self.last && self.removed.range(..=sequence).next_back().and_then(bit) != Some(1)
    }
}

#[derive(Debug, Default)]
pub struct FileStore {
    /// The stream's name when it was saved.
    name: Option<String>,
    index: IndexStage,
    /// The format version of `index.db`.
    version: u64,
    /// The blocks that the index lists, by their first sequence.
    blocks: BTreeMap<u64, Block>,
    /// The last sequence that the index covers.
    last_indexed: u64,
    /// The highest sequence that was read from a block file.
    last_seen: u64,
    /// A new message may remove an older one of its subject.
    may_replace_messages: bool,
    /// The number of bitmaps in `blocks`.
    bitmap_count: usize,
    /// The number of the current block, and its checksum key.
    key: Option<(u64, [u64; 4])>,
    /// The configuration of the consumer whose state comes next.
    consumer: Option<Map<String, Value>>,
}

/// Skips all bytes that have arrived, and needs at least one.
fn skip_available(input: &mut Input<'_>) -> Parsed<()> {
    input.bytes(input.0.len().max(1) as u64).map(drop)
}

impl FileStore {
    /// The approximate memory used.
    pub fn bytes(&self) -> usize {
        64 * self.blocks.len() + (64 + BITMAP_BYTES as usize) * self.bitmap_count
    }

    /// Reads the next part of a file of which `left` bytes are unread.
    pub fn read(
        &mut self,
        path: &str,
        input: &mut Input<'_>,
        left: u64,
        records: &mut Records,
    ) -> Parsed<()> {
        if let Some(number) =
            path.strip_prefix("msgs/").and_then(|name| name.strip_suffix(".blk")?.parse().ok())
        {
            return self.read_record(number, input, records);
        }
        match path.split('/').collect::<Vec<&str>>()[..] {
            ["meta.inf"] => {
                let config: Value = consumers::read_config(input.bytes(left)?, 0)?;
                self.name = config["name"].as_str().map(str::to_owned);
                self.may_replace_messages =
                    config["max_msgs_per_subject"].as_i64() > Some(0) || config["allow_rollup_hdrs"] == true;
            }
            ["errors.txt"] => {
                let why = String::from_utf8_lossy(input.bytes(left)?);
                return Err(Stop::Invalid(format!("the snapshot is incomplete: {why:.200}")));
            }
            ["msgs", "index.db"] => self.index = self.read_index(input, records)?,
            ["msgs", name] if name.ends_with(".idx") => {
                let message = "the snapshot is from nats-server 2.9 or older: take it with 2.10 or later";
                return Err(Stop::invalid(message));
            }
            ["obs", _, "meta.inf"] => {
                let config = consumers::read_config(input.bytes(left)?, 0)?;
                require(self.consumer.replace(config).is_none(), "the previous consumer has no state")?;
            }
            ["obs", name, "o.dat"] => {
                let state = read_consumer(&mut Input(input.bytes(left)?))?;
                let mut config =
                    self.consumer.take().ok_or_else(|| Stop::invalid("it has no configuration"))?;
                config.retain(|key, _| key != "Name" && key != "Created");
                records.add_consumer(name, Saved { config, state })?;
            }
            _ => skip_available(input)?,
        }
        Ok(())
    }

    /// Fails if the archive has ended without all files of the stream.
    pub fn check_complete(&self) -> Parsed<()> {
        let is_index_absent_or_read = matches!(self.index, IndexStage::Head | IndexStage::Done);
        let is_complete = self.name.is_some() && self.consumer.is_none() && is_index_absent_or_read;
        require(is_complete, "the archive lacks files of the stream")
    }

    /// Reads the next part of `index.db`, and returns the stage that follows.
    fn read_index(&mut self, input: &mut Input<'_>, records: &mut Records) -> Parsed<IndexStage> {
        Ok(match self.index {
            IndexStage::Head => {
                let magic = input.fixed(1)?;
                let version = input.fixed(1)?;
                require(magic == 11 && (1..=4).contains(&version), "its format is unknown")?;
                let ([_messages, _bytes, first, _first_time, last], time, subjects): ([u64; 5], i64, u64) =
                    input.varints()?;
                let state = &mut records.state;
                if self.last_seen == 0 || last <= self.last_seen.max(state.last_seq) {
                    state.first_seq = first;
                    state.last_seq = last;
                    state.last_ts = Time(time.max(0) as u64);
                } else if self.may_replace_messages {
                    // The index is newer than the blocks, and would remove values whose successors they lack.
                    return Ok(IndexStage::Done);
                }
                self.version = version;
                self.last_indexed = last;
                IndexStage::Subjects(subjects)
            }
            IndexStage::Subjects(0) => IndexStage::Blocks(input.varints()?),
            IndexStage::Subjects(left) => {
                let length = input.varints()?;
                input.bytes(length)?;
                let [messages, _first_block]: [u64; 2] = input.varints()?;
                if messages > 1 || self.version >= 4 {
                    let _last_block: u64 = input.varints()?;
                }
                IndexStage::Subjects(left - 1)
            }
            IndexStage::Blocks(0) => IndexStage::Sweep(0),
            IndexStage::Sweep(from) => match records.present.at_least(from) {
                Some(sequence) => {
                    if !self.is_live(sequence) {
                        records.remove(sequence);
                    }
                    IndexStage::Sweep(sequence + 1)
                }
                None => IndexStage::Done,
            },
            IndexStage::Done => {
                skip_available(input)?;
                IndexStage::Done
            }
            IndexStage::Blocks(left) => {
                let [_number, _bytes, first, _, last, _, removed]: [u64; 7] = input.varints()?;
                // Versions 2 and 3 each added a count.
                for _ in 1..self.version.min(3) {
                    let _count: u64 = input.varints()?;
                }
                let removed = if removed > 0 { read_bitmaps(input)? } else { BTreeMap::new() };
                self.bitmap_count += removed.len();
                if first <= last {
                    self.blocks.insert(first, Block { last, removed });
                }
                IndexStage::Blocks(left - 1)
            }
        })
    }

    /// Whether a message was not removed. Messages that the index does not cover were written while the
    /// snapshot was taken, and count as live.
    fn is_live(&self, sequence: u64) -> bool {
        sequence > self.last_indexed
            || self.blocks.range(..=sequence).next_back().is_some_and(|(_, block)| block.is_live(sequence))
    }

    /// The HighwayHash of a record's parts, keyed by the stream's name and the block's number.
    fn checksum(&mut self, block: u64, parts: [&[u8]; 4]) -> u64 {
        self.key.take_if(|(number, _)| *number != block);
        let (_, key) = self.key.get_or_insert_with(|| {
            let hash =
                digest(&SHA256, format!("{}-{block}", self.name.as_deref().unwrap_or_default()).as_bytes());
            (block, std::array::from_fn(|word| u64::from_le_bytes(hash.as_ref().as_chunks().0[word])))
        });
        let mut hasher = HighwayHasher::new(Key(*key));
        for part in parts {
            hasher.append(part);
        }
        hasher.finalize64()
    }

    /// Reads one record of a block file: a message or a tombstone.
    fn read_record(&mut self, block: u64, input: &mut Input<'_>, records: &mut Records) -> Parsed<()> {
        let length = input.fixed(4)?;
        let mut record = Input(input.bytes((length & !HAS_HEADERS).saturating_sub(4))?);
        let sequence_and_time = Input(record.0).bytes(16)?;
        let sequence = record.fixed(8)?;
        let time = record.fixed(8)?;
        self.last_seen = self.last_seen.max(sequence & !(IS_ERASED | IS_TOMBSTONE));
        if sequence & IS_ERASED != 0 || sequence < records.state.first_seq.max(1) || !self.is_live(sequence) {
            return Ok(());
        }
        let subject_bytes = record.fixed(2)?;
        let subject = record.bytes(subject_bytes)?;
        let header_bytes = if length & HAS_HEADERS == 0 { 0 } else { record.fixed(4)? };
        let headers = record.bytes(header_bytes)?;
        let payload = record.bytes(record.0.len().saturating_sub(8) as u64)?;
        if record.fixed(8)? != self.checksum(block, [sequence_and_time, subject, headers, payload]) {
            return Err(Stop::Invalid(format!("message {sequence} fails its checksum")));
        }
        if sequence & IS_TOMBSTONE != 0 {
            records.remove(sequence & !IS_TOMBSTONE);
            return Ok(());
        }
        records.add_message(sequence, time, subject, headers, payload)
    }
}

/// Reads a block's set of removed messages. Returns its bitmaps by their first sequence.
fn read_bitmaps(input: &mut Input<'_>) -> Parsed<BTreeMap<u64, Vec<u8>>> {
    require(input.bytes(2)? == [22, 2], "a set of removed messages has an unknown format")?;
    let nodes = input.fixed(4)?;
    let _members = input.fixed(4)?;
    // Wait until all nodes have arrived. Otherwise the earlier nodes would be parsed again after each frame.
    Input(input.0).bytes(nodes * (8 + BITMAP_BYTES + 2))?;
    let node = |_| {
        let base = input.fixed(8)?;
        let bitmap = input.bytes(BITMAP_BYTES)?;
        let _height = input.fixed(2)?;
        Ok((base, bitmap.to_vec()))
    };
    (0..nodes).map(node).collect()
}

/// Reads a consumer's `o.dat`, which stores sequences relative to the acknowledgement floor, and times as
/// seconds before a base.
fn read_consumer(input: &mut Input<'_>) -> Parsed<consumers::State> {
    require(input.bytes(2)? == [22, 2], "its format is unknown")?;
    let (ack_floor, delivered, pending): (Pair, Pair, u64) = input.varints()?;
    let mut state = consumers::State { ack_floor, delivered, ..Default::default() };
    let base: i64 = if pending > 0 { input.varints()? } else { 0 };
    for _ in 0..pending {
        let (stream_delta, consumer_delta, age): (u64, u64, i64) = input.varints()?;
        let timestamp = base.saturating_sub(age).saturating_mul(1_000_000_000);
        let pending = Pending { sequence: consumer_delta.wrapping_add(ack_floor.consumer_seq), timestamp };
        state.pending.insert(stream_delta.wrapping_add(ack_floor.stream_seq), pending);
    }
    for _ in 0..input.varints::<u64>()? {
        let [stream_delta, count]: [u64; 2] = input.varints()?;
        state.redelivered.insert(stream_delta.wrapping_add(ack_floor.stream_seq), count);
    }
    Ok(state)
}
