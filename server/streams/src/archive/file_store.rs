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

/// In a record's length.
const HAS_HEADERS: u64 = 1 << 31;
/// In a record's sequence.
const IS_ERASED: u64 = 1 << 63;
const IS_TOMBSTONE: u64 = 1 << 62;
const BITMAP_BYTES: u64 = 256;

/// What comes next in `index.db`, with how many are left.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
enum Index {
    #[default]
    Head,
    Subjects(u64),
    Blocks(u64),
    /// If the index follows the blocks, their messages from this sequence on are yet to be looked up in it.
    Sweep(u64),
    Done,
}

/// A block keeps the records of removed messages. Only the index tells them apart.
#[derive(Debug)]
struct Block {
    last: u64,
    /// Bitmaps of removed messages, by their first sequence.
    removed: BTreeMap<u64, Vec<u8>>,
}

impl Block {
    fn has(&self, sequence: u64) -> bool {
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
    index: Index,
    version: u64,
    /// By their first sequence.
    blocks: BTreeMap<u64, Block>,
    /// The last sequence that the index covers, and the last that a block has shown.
    indexed: u64,
    seen: u64,
    /// A new message may remove an older one of its subject.
    replaces: bool,
    bitmaps: usize,
    /// The checksum key of the current block, with its number.
    key: Option<(u64, [u64; 4])>,
    /// The configuration of the consumer whose state comes next.
    consumer: Option<Map<String, Value>>,
}

fn skip(input: &mut Input<'_>) -> Parsed<()> {
    input.bytes(input.0.len().max(1) as u64).map(drop)
}

impl FileStore {
    pub fn bytes(&self) -> usize {
        64 * self.blocks.len() + (64 + BITMAP_BYTES as usize) * self.bitmaps
    }

    /// Reads the next part of a file of which `left` bytes are unread.
    pub fn read(
        &mut self,
        path: &str,
        (input, left): (&mut Input<'_>, u64),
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
                self.replaces =
                    config["max_msgs_per_subject"].as_i64() > Some(0) || config["allow_rollup_hdrs"] == true;
            }
            ["errors.txt"] => {
                let why = String::from_utf8_lossy(input.bytes(left)?);
                require(false, &format!("the snapshot is incomplete: {why:.200}"))?;
            }
            ["msgs", "index.db"] => self.index = self.read_index(input, records)?,
            ["msgs", name] if name.ends_with(".idx") => {
                require(false, "the snapshot is from nats-server 2.9 or older: take it with 2.10 or later")?;
            }
            ["obs", _, "meta.inf"] => {
                let config = consumers::read_config(input.bytes(left)?, 0)?;
                require(self.consumer.replace(config).is_none(), "the previous consumer has no state")?;
            }
            ["obs", name, "o.dat"] => {
                let state = read_consumer(&mut Input(input.bytes(left)?))?;
                let mut config = self
                    .consumer
                    .take()
                    .ok_or_else(|| Stop::Invalid("it has no configuration".to_owned()))?;
                config.retain(|key, _| key != "Name" && key != "Created");
                records.consumer(name, Saved { config, state })?;
            }
            _ => skip(input)?,
        }
        Ok(())
    }

    pub fn end(&self) -> Parsed<()> {
        let is_whole =
            self.name.is_some() && self.consumer.is_none() && matches!(self.index, Index::Head | Index::Done);
        require(is_whole, "the archive lacks files of the stream")
    }

    fn read_index(&mut self, input: &mut Input<'_>, records: &mut Records) -> Parsed<Index> {
        Ok(match self.index {
            Index::Head => {
                let (magic, version) = (input.fixed(1)?, input.fixed(1)?);
                require(magic == 11 && (1..=4).contains(&version), "its format is unknown")?;
                let ([_messages, _bytes, first, _first_time, last], time, subjects): ([u64; 5], i64, u64) =
                    input.varints()?;
                let state = &mut records.state;
                if self.seen == 0 || last <= self.seen.max(state.last_seq) {
                    (state.first_seq, state.last_seq, state.last_ts) =
                        (first, last, Time(time.max(0) as u64));
                } else if self.replaces {
                    // The index is newer than the blocks, and would remove values whose successors they lack.
                    return Ok(Index::Done);
                }
                (self.version, self.indexed) = (version, last);
                Index::Subjects(subjects)
            }
            Index::Subjects(0) => Index::Blocks(input.varints()?),
            Index::Subjects(left) => {
                let length = input.varints()?;
                input.bytes(length)?;
                let [messages, _first_block]: [u64; 2] = input.varints()?;
                if messages > 1 || self.version >= 4 {
                    let _last_block: u64 = input.varints()?;
                }
                Index::Subjects(left - 1)
            }
            Index::Blocks(0) => Index::Sweep(0),
            Index::Sweep(from) => records.present.at_least(from).map_or(Index::Done, |sequence| {
                if !self.is_live(sequence) {
                    records.remove(sequence);
                }
                Index::Sweep(sequence + 1)
            }),
            Index::Done => skip(input).map(|()| Index::Done)?,
            Index::Blocks(left) => {
                let [_number, _bytes, first, _, last, _, removed]: [u64; 7] = input.varints()?;
                // Versions 2 and 3 each added a count.
                (1..self.version.min(3)).try_for_each(|_| input.varints::<u64>().map(drop))?;
                let removed = if removed > 0 { read_bitmaps(input)? } else { BTreeMap::new() };
                self.bitmaps += removed.len();
                self.blocks.extend((first <= last).then_some((first, Block { last, removed })));
                Index::Blocks(left - 1)
            }
        })
    }

    /// What the index does not cover was written while the snapshot was taken.
    fn is_live(&self, sequence: u64) -> bool {
        sequence > self.indexed
            || self.blocks.range(..=sequence).next_back().is_some_and(|(_, block)| block.has(sequence))
    }

    fn checksum(&mut self, block: u64, parts: [&[u8]; 4]) -> u64 {
        self.key.take_if(|(number, _)| *number != block);
        let (_, key) = self.key.get_or_insert_with(|| {
            let hash =
                digest(&SHA256, format!("{}-{block}", self.name.as_deref().unwrap_or_default()).as_bytes());
            (block, std::array::from_fn(|word| u64::from_le_bytes(hash.as_ref().as_chunks().0[word])))
        });
        let mut hasher = HighwayHasher::new(Key(*key));
        parts.into_iter().for_each(|part| hasher.append(part));
        hasher.finalize64()
    }

    fn read_record(&mut self, block: u64, input: &mut Input<'_>, records: &mut Records) -> Parsed<()> {
        let length = input.fixed(4)?;
        let mut record = Input(input.bytes((length & !HAS_HEADERS).saturating_sub(4))?);
        let (identity, sequence, time) = ({ record }.bytes(16)?, record.fixed(8)?, record.fixed(8)?);
        self.seen = self.seen.max(sequence & !(IS_ERASED | IS_TOMBSTONE));
        if sequence & IS_ERASED != 0 || sequence < records.state.first_seq.max(1) || !self.is_live(sequence) {
            return Ok(());
        }
        let subject = record.fixed(2).and_then(|bytes| record.bytes(bytes))?;
        let headers = record
            .fixed(if length & HAS_HEADERS == 0 { 0 } else { 4 })
            .and_then(|bytes| record.bytes(bytes))?;
        let payload = record.bytes(record.0.len().saturating_sub(8) as u64)?;
        if record.fixed(8)? != self.checksum(block, [identity, subject, headers, payload]) {
            return Err(Stop::Invalid(format!("message {sequence} fails its checksum")));
        }
        if sequence & IS_TOMBSTONE != 0 {
            records.remove(sequence & !IS_TOMBSTONE);
            return Ok(());
        }
        records.message((sequence, time), [subject, headers, payload])
    }
}

fn read_bitmaps(input: &mut Input<'_>) -> Parsed<BTreeMap<u64, Vec<u8>>> {
    require(input.bytes(2)? == [22, 2], "a set of removed messages has an unknown format")?;
    let (nodes, _members) = (input.fixed(4)?, input.fixed(4)?);
    // Otherwise each frame that arrives would have all earlier nodes read again.
    Input(input.0).bytes(nodes * (8 + BITMAP_BYTES + 2))?;
    let node = |_| {
        let (base, bitmap, _height) = (input.fixed(8)?, input.bytes(BITMAP_BYTES)?, input.fixed(2)?);
        Ok((base, bitmap.to_vec()))
    };
    (0..nodes).map(node).collect()
}

/// Sequences are stored relative to the acknowledgement floor, and times as seconds before a base.
fn read_consumer(input: &mut Input<'_>) -> Parsed<consumers::State> {
    require(input.bytes(2)? == [22, 2], "its format is unknown")?;
    let (ack_floor, delivered, pending): (Pair, Pair, u64) = input.varints()?;
    let mut state = consumers::State { ack_floor, delivered, ..Default::default() };
    let base: i64 = if pending > 0 { input.varints()? } else { 0 };
    for _ in 0..pending {
        let (at, sequence, age): (u64, u64, i64) = input.varints()?;
        let timestamp = base.saturating_sub(age).saturating_mul(1_000_000_000);
        let pending = Pending { sequence: sequence.wrapping_add(ack_floor.consumer_seq), timestamp };
        state.pending.insert(at.wrapping_add(ack_floor.stream_seq), pending);
    }
    for _ in 0..input.varints::<u64>()? {
        let [at, count]: [u64; 2] = input.varints()?;
        state.redelivered.insert(at.wrapping_add(ack_floor.stream_seq), count);
    }
    Ok(state)
}
