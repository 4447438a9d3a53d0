//! The capture file: a magic string and a version, followed by blocks that each have a length and a checksum.
//! The first block holds the shard's parameters, the last holds the reason why the capture ended, and the
//! others hold records.

use super::batch;
use super::payloads::LEFT_OUT_BYTES_MAX;
use super::payloads::Payloads;
use ringbolt_shard::auth::{Access, Verdict};
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::internal::router::SharedIndex;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::{
    CloseReason, ConnectionId, Departure, Nanos, Opening, ServerIdentity, Shard, ShardId, TlsInfo, TurnLength,
};
use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;
use std::collections::HashMap;
use std::fmt;
use std::hash::Hasher;
use std::ops::{Range, RangeInclusive};
use twox_hash::XxHash3_64;

const MAGIC: &[u8; 16] = b"ringbolt-capture";
/// Increase this with every change to the file's content.
const VERSION: u32 = 15;
/// Later versions have only added kinds of records.
const OLDEST_VERSION: u32 = 12;
pub const START_BYTES: usize = MAGIC.len() + 4;
/// A block starts with its kind, length, record count and checksum.
const BLOCK_HEAD_BYTES: usize = 1 + 4 + 4 + 8;
/// Replaces each byte of `CONNECT` options that never became complete. It must not be whitespace.
const UNKNOWN: u8 = b'x';

/// The parameters that the shard was created with.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    /// The version of the server that wrote the capture.
    pub version: String,
    pub shard: ShardId,
    pub payloads: Payloads,
    pub limits: Limits,
    /// The access configuration, with its secrets replaced by digests.
    pub access: Access,
    pub identity: ServerIdentity,
    pub hash_seed: u64,
    pub random_seed: u64,
}

impl Header {
    /// Creates a shard with these parameters.
    pub fn shard(&self, index: &SharedIndex) -> Shard {
        let Header { shard, limits, access, identity, hash_seed, random_seed, .. } = self;
        let mut shard = Shard::new(*shard, limits, access, identity.clone(), *hash_seed, *random_seed);
        shard.share_interest(index);
        shard
    }
}

/// A checksum of a shard's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Digest(pub [u8; 8]);

/// One record: an event, or the shard's output.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Entry<'a> {
    Opened(ConnectionId, Opening),
    /// Received bytes, as `Piece`s.
    Bytes(ConnectionId, #[serde(borrow)] &'a Bytes),
    Verified(ConnectionId, Verdict),
    Sent(ConnectionId),
    SentPart(ConnectionId),
    Closed(ConnectionId, Departure),
    /// A batch from another shard, as the `batch` module encodes it.
    Mesh(ShardId, #[serde(borrow)] &'a Bytes),
    MeshRoom(ShardId),
    Tick,
    Continue,
    /// Access and limits as JSON.
    Settings(#[serde(borrow)] &'a Bytes),
    ReplayLetters(RangeInclusive<u64>),
    PurgeLetters(RangeInclusive<u64>),
    LameDuck,
    Drain,
    /// The effects of the previous event. The record is omitted if there were none.
    Effects(Digest),
    /// The length and digest of the bytes taken for sending to a connection.
    Taken(ConnectionId, u64, Digest),
    /// The digest of the batch taken for another shard, if there was one.
    Batch(ShardId, Option<Digest>),
    ClockSet(u64),
    Excess(ConnectionId),
    Secured(ConnectionId, Box<TlsInfo>),
    Left(ConnectionId, CloseReason),
    Decree(Box<ControlCommand>),
    Turns(TurnLength),
    Brief(ConnectionId),
    /// The digest of the control records that were posted to another shard.
    Posted(ShardId, Digest),
}

/// A part of the received bytes. The variants correspond to those of `Span`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Piece<'a> {
    Kept(#[serde(borrow)] &'a Bytes),
    Omitted(u32),
    Held(u32),
    Options(#[serde(borrow)] &'a Bytes),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum BlockKind {
    Header = 1,
    Records = 2,
    End = 3,
}

/// Why a capture ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum End {
    /// The shard stopped.
    Stopped,
    /// The shard panicked on the last event.
    Panicked,
    /// The file reached its size limit.
    Full,
    /// The shard produced records faster than the file could be written.
    Overrun,
    /// The file could not be written.
    Failed,
}

impl fmt::Display for End {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            End::Stopped => "the shard stopped",
            End::Panicked => "the shard panicked",
            End::Full => "capture_bytes_max was reached",
            End::Overrun => "the disk could not keep up with the shard",
            End::Failed => "the file could not be written",
        })
    }
}

/// The first bytes of a file.
pub fn start() -> Vec<u8> {
    [&MAGIC[..], &VERSION.to_le_bytes()].concat()
}

/// Encodes a block.
pub fn block(kind: BlockKind, records: u32, contents: &[u8]) -> Vec<u8> {
    let mut block = Vec::with_capacity(BLOCK_HEAD_BYTES + contents.len());
    block.push(kind as u8);
    block.extend_from_slice(&(contents.len() as u32).to_le_bytes());
    block.extend_from_slice(&records.to_le_bytes());
    let checksum = checksum(&block, contents);
    block.extend_from_slice(&checksum.to_le_bytes());
    block.extend_from_slice(contents);
    block
}

fn checksum(head: &[u8], contents: &[u8]) -> u64 {
    let mut hasher = XxHash3_64::new();
    hasher.write(head);
    hasher.write(contents);
    hasher.finish()
}

/// Appends a record. `nanos` is the time since the previous record.
pub fn write_record(nanos: u64, entry: &Entry<'_>, into: &mut Vec<u8>) {
    *into = postcard::to_extend(&(nanos, entry), std::mem::take(into)).expect("a vector takes everything");
}

pub fn write_piece(piece: &Piece<'_>, into: &mut Vec<u8>) {
    *into = postcard::to_extend(piece, std::mem::take(into)).expect("a vector takes everything");
}

/// The position of a record.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Place {
    /// The byte offset in the file.
    pub offset: usize,
    /// The number of records before it.
    pub record: u64,
}

/// A description of corrupt data, and its position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Damage {
    pub place: Place,
    pub what: String,
}

impl fmt::Display for Damage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Place { offset, record } = self.place;
        write!(formatter, "byte {offset}, after {record} records: {}", self.what)
    }
}

/// A capture file, validated up to its end or the first damage.
#[derive(Debug)]
pub struct Capture<'f> {
    pub header: Header,
    /// The number of readable records.
    pub records: u64,
    /// The time of the last readable record, since the shard's clock started.
    pub nanos: u64,
    /// Why the capture ended, or `None` if the file has no readable end block.
    pub end: Option<End>,
    /// The damage that follows the readable records, if any.
    pub damage: Option<Damage>,
    file: &'f [u8],
    blocks: Vec<(Place, Range<usize>)>,
    /// The sanitised credentials that replace each held piece, by the number of that piece.
    options: HashMap<usize, Vec<u8>>,
}

/// A block whose checksum is valid.
struct Block {
    kind: u8,
    records: u32,
    contents: Range<usize>,
}

impl<'f> Capture<'f> {
    /// Validates a whole file. Fails only if its start or header is invalid; later problems go into `damage`.
    pub fn read(file: &'f [u8]) -> Result<Capture<'f>, Damage> {
        let damaged =
            |offset, what: &str| Damage { place: Place { offset, record: 0 }, what: what.to_owned() };
        if file.get(..MAGIC.len()) != Some(MAGIC) {
            return Err(damaged(0, "the file is not a capture"));
        }
        let version = file[MAGIC.len()..].first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        if !(OLDEST_VERSION..=VERSION).contains(&version) {
            return Err(damaged(MAGIC.len(), "the capture has another version of the format"));
        }
        let Block { kind, contents, .. } =
            read_block(file, START_BYTES).map_err(|what| damaged(START_BYTES, what))?;
        let header: Option<Header> = serde_json::from_slice(&file[contents.clone()]).ok();
        let header = header.filter(|_| kind == BlockKind::Header as u8);
        let header =
            header.ok_or_else(|| damaged(START_BYTES, "the capture header is missing or unreadable"))?;
        if header.limits.fault().is_some()
            || usize::from(header.shard) >= header.limits.shards
            || header.access.account_numbers() > ACCOUNTS_MAX
        {
            return Err(damaged(START_BYTES, "the capture header has invalid settings"));
        }
        let (blocks, options) = (Vec::new(), HashMap::new());
        let mut capture =
            Capture { header, records: 0, nanos: 0, end: None, damage: None, file, blocks, options };
        capture.damage = capture.read_blocks(contents.end).err();
        Ok(capture)
    }

    fn read_blocks(&mut self, mut offset: usize) -> Result<(), Damage> {
        let mut held = Held::default();
        let mut limits = self.header.limits.clone();
        loop {
            let place = Place { offset, record: self.records };
            let damaged = |what: &str| Damage { place, what: what.to_owned() };
            if self.end.is_some() && offset == self.file.len() {
                return Ok(());
            }
            if self.end.is_some() {
                return Err(damaged("extra data follows the end of the capture"));
            }
            if offset == self.file.len() {
                return Err(damaged("the file ends before the end of the capture"));
            }
            let block = read_block(self.file, offset).map_err(damaged)?;
            offset = block.contents.end;
            let contents = &self.file[block.contents.clone()];
            if block.kind == BlockKind::End as u8 {
                let end =
                    postcard::from_bytes(contents).map_err(|_| damaged("the end record cannot be read"))?;
                self.end = Some(end);
                continue;
            }
            let records = Records::new(self.file, place, block.contents.clone());
            let mut count = 0;
            let mut nanos = 0;
            for record in records {
                let (place, after, entry) = record?;
                if let Entry::Mesh(_, records) = entry
                    && batch::read(records).is_none()
                {
                    return Err(Damage { place, what: "a batch cannot be read".to_owned() });
                }
                if let Entry::Settings(json) = entry
                    && !takes_over(&mut limits, json)
                {
                    return Err(Damage { place, what: "a reload record has invalid settings".to_owned() });
                }
                held.note(&entry, &mut self.options);
                if let Entry::Bytes(_, pieces) = entry
                    && !is_one_receive(pieces)
                {
                    return Err(Damage {
                        place,
                        what: "a receive record exceeds the buffer size".to_owned(),
                    });
                }
                let Some(sum) = after.checked_add(nanos) else {
                    return Err(Damage { place, what: "a timestamp overflows".to_owned() });
                };
                nanos = sum;
                count += 1;
            }
            if count != block.records || block.kind != BlockKind::Records as u8 {
                return Err(damaged("a block's records do not match its header"));
            }
            self.blocks.push((place, block.contents));
            self.records += u64::from(count);
            let Some(sum) = self.nanos.checked_add(nanos) else {
                return Err(damaged("a timestamp overflows"));
            };
            self.nanos = sum;
        }
    }

    /// The readable records, each with its position and time.
    pub fn records(&self) -> impl Iterator<Item = (Place, Nanos, Entry<'f>)> {
        let file = self.file;
        let mut now = 0;
        let blocks = self.blocks.iter();
        let all = blocks.flat_map(move |(place, contents)| Records::new(file, *place, contents.clone()));
        all.map_while(Result::ok).map(move |(place, after, entry)| {
            now += after;
            (place, Nanos(now), entry)
        })
    }

    /// Appends the bytes that `pieces` represent. `held` counts the held pieces of all records so far.
    pub fn bytes(&self, pieces: &[u8], held: &mut usize, into: &mut Vec<u8>) {
        for piece in Pieces(pieces) {
            match piece {
                Piece::Kept(bytes) => into.extend_from_slice(bytes),
                Piece::Omitted(bytes) => into.resize(into.len() + bytes as usize, 0),
                Piece::Held(bytes) => {
                    match self.options.get(held) {
                        Some(options) => into.extend_from_slice(options),
                        None => into.resize(into.len() + bytes as usize, UNKNOWN),
                    }
                    *held += 1;
                }
                Piece::Options(_) => {}
            }
        }
    }
}

fn read_block(file: &[u8], offset: usize) -> Result<Block, &'static str> {
    const CUT: &str = "the file ends inside a block";
    let head = file.get(offset..offset + BLOCK_HEAD_BYTES).ok_or(CUT)?;
    let u32_at = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
    let first = offset + BLOCK_HEAD_BYTES;
    let contents = first..first + u32_at(1) as usize;
    let (described, told) = head.split_at(9);
    let bytes = file.get(contents.clone()).ok_or("a block is damaged, or the file ends inside it")?;
    if checksum(described, bytes).to_le_bytes() != told {
        return Err("a block is damaged: checksum mismatch");
    }
    Ok(Block { kind: head[0], records: u32_at(5), contents })
}

/// The records of a block.
struct Records<'f> {
    file: &'f [u8],
    place: Place,
    contents: Range<usize>,
}

impl<'f> Records<'f> {
    fn new(file: &'f [u8], block: Place, contents: Range<usize>) -> Records<'f> {
        Records { file, place: Place { offset: contents.start, ..block }, contents }
    }
}

impl<'f> Iterator for Records<'f> {
    type Item = Result<(Place, u64, Entry<'f>), Damage>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.file[self.contents.clone()];
        if rest.is_empty() {
            return None;
        }
        let place = Place { offset: self.contents.start, ..self.place };
        let Ok(((after, entry), behind)) = postcard::take_from_bytes::<(u64, Entry<'f>)>(rest) else {
            self.contents.start = self.contents.end;
            return Some(Err(Damage { place, what: "a record cannot be read".to_owned() }));
        };
        self.contents.start += rest.len() - behind.len();
        self.place.record += 1;
        Some(Ok((place, after, entry)))
    }
}

struct Pieces<'a>(&'a [u8]);

impl<'a> Iterator for Pieces<'a> {
    type Item = Piece<'a>;

    fn next(&mut self) -> Option<Piece<'a>> {
        let (piece, rest) = postcard::take_from_bytes(self.0).ok()?;
        self.0 = rest;
        Some(piece)
    }
}

/// Account numbers have 16 bits.
const ACCOUNTS_MAX: usize = 1 << 16;

/// Applies the limits of a reload record. Returns whether a server could have had these settings.
fn takes_over(limits: &mut Limits, settings: &[u8]) -> bool {
    let Ok((access, changed)) = serde_json::from_slice::<(Access, Limits)>(settings) else { return false };
    limits.take_over(&changed);
    limits.fault().is_none() && access.account_numbers() <= ACCOUNTS_MAX
}

/// Whether the pieces fit the size limit of one receive. Omitted bytes are stored only as a length, so a
/// small file could otherwise claim any size.
fn is_one_receive(pieces: &[u8]) -> bool {
    let bytes = |piece: Piece<'_>| match piece {
        Piece::Kept(bytes) => bytes.len(),
        Piece::Omitted(bytes) | Piece::Held(bytes) => bytes as usize,
        Piece::Options(_) => 0,
    };
    Pieces(pieces).map(bytes).try_fold(0, usize::checked_add).is_some_and(|sum| sum <= LEFT_OUT_BYTES_MAX)
}

/// The held pieces that are waiting for their sanitised replacement, by connection.
#[derive(Default)]
struct Held {
    parts: usize,
    waiting: HashMap<ConnectionId, Vec<(usize, usize)>>,
}

impl Held {
    fn note(&mut self, entry: &Entry<'_>, found: &mut HashMap<usize, Vec<u8>>) {
        let (id, pieces) = match entry {
            Entry::Bytes(id, pieces) => (*id, pieces),
            Entry::Closed(id, _) => return drop(self.waiting.remove(id)),
            _ => return,
        };
        for piece in Pieces(pieces) {
            match piece {
                Piece::Kept(_) | Piece::Omitted(_) => {}
                Piece::Held(bytes) => {
                    self.waiting.entry(id).or_default().push((self.parts, bytes as usize));
                    self.parts += 1;
                }
                Piece::Options(options) => {
                    let parts = self.waiting.remove(&id).unwrap_or_default();
                    let mut rest: &[u8] = options;
                    for (place, &(part, bytes)) in parts.iter().enumerate() {
                        let is_last = place + 1 == parts.len();
                        let bytes = if is_last { rest.len() } else { bytes.min(rest.len()) };
                        let (own, behind) = rest.split_at(bytes);
                        found.insert(part, own.to_vec());
                        rest = behind;
                    }
                }
            }
        }
    }
}
