//! The state, indexes and log records of format 1. These types are frozen.

use crate::consumer::progress::{self, Death, Next, Pair};
use crate::consumer::state::Definition;
use crate::index::sequences::Sequences;
use crate::machine::command::{self, Birth, Command, Decoded, Position};
use crate::store::flush::Record;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::Range;

/// The variant number of `Command::Progress`, the only command whose encoding has changed.
const PROGRESS: u32 = 11;

/// The content of a state frame.
#[derive(Deserialize)]
pub enum Part {
    Stream(Box<StreamState>),
    /// The length and the live bytes of each segment.
    End(BTreeMap<u64, (u64, u64)>),
}

#[derive(Deserialize)]
pub struct StreamState {
    pub stream: u64,
    pub birth: Birth,
    pub config: String,
    pub counters: Counters,
    pub chunks: Vec<Extent>,
    pub consumers: Vec<(Definition, Update)>,
    /// The number of frames with message ids that follow.
    pub id_frames: usize,
}

#[derive(Deserialize)]
pub struct Counters {
    pub index: u64,
    pub last: u64,
    pub last_time: u64,
    pub last_id: Vec<u8>,
    pub stepped: (u64, u64),
    pub positions: BTreeMap<String, Position>,
    pub lost: Vec<Range<u64>>,
    pub releasing: Sequences,
}

/// A chunk and its location on disk.
#[derive(Deserialize)]
pub struct Extent {
    _stream_and_key: (u64, u64),
    pub sequences: Range<u64>,
    pub segment: u64,
    pub offset: u64,
    pub bytes: u64,
    pub index_offset: u64,
    pub index_bytes: usize,
    /// A bitmap of the removed rows.
    pub removed: [u64; 8],
}

/// The index row of one message. Sequence, time and subject are relative to the previous row.
#[derive(Deserialize)]
pub struct Row<'a> {
    pub sequence: u64,
    pub time: u64,
    pub flags: u8,
    pub bytes: usize,
    pub ttl_seconds: u64,
    pub shared: usize,
    pub suffix: &'a str,
}

/// A change of a consumer's progress.
#[derive(Deserialize)]
pub struct Update {
    pub version: u64,
    pub delivered: Pair,
    pub floor: Pair,
    pub standings: Vec<(u64, Standing)>,
    pub exhausted: Option<Sequences>,
}

#[derive(Deserialize)]
pub enum Standing {
    Pending { consumer_seq: u64, deliveries: u64, death: Option<Death> },
    Exhausted,
    Settled,
}

impl From<Update> for progress::Update {
    fn from(Update { delivered, floor, standings, exhausted, .. }: Update) -> progress::Update {
        let convert = |standing| match standing {
            Standing::Pending { consumer_seq, deliveries, death } => {
                progress::Standing::Pending(progress::Pending {
                    consumer_seq,
                    deliveries,
                    death,
                    not_before: 0,
                    next: Next::Unknown,
                })
            }
            Standing::Exhausted => progress::Standing::Exhausted,
            Standing::Settled => progress::Standing::Settled,
        };
        let exhausted =
            exhausted.iter().flat_map(Sequences::iter).map(|sequence| (sequence, Standing::Exhausted));
        let standings = exhausted.chain(standings).map(|(sequence, standing)| (sequence, convert(standing)));
        progress::Update { delivered, floor, standings: standings.collect() }
    }
}

/// State for the replay of format 1 flushes. A format 1 checkpoint holds consumer progress that is ahead of
/// the log.
#[derive(Default)]
pub struct Leftovers {
    /// By stream and consumer: the last update that the checkpoint includes.
    pub versions: BTreeMap<u64, BTreeMap<String, u64>>,
    /// By work queue: acknowledged messages whose removal may not have reached the log.
    pub releasing: BTreeMap<u64, Sequences>,
}

impl Leftovers {
    /// Converts a validated command. An update that the checkpoint includes becomes a command without effect.
    pub fn read_command<'a>(&mut self, stream: u64, bytes: &'a [u8]) -> Decoded<'a> {
        let (((time, mut command), rest), version) = read_command(bytes).expect("the flush was validated");
        let versions = self.versions.entry(stream).or_default();
        match command {
            Command::Progress(name, _) if versions.get(name) >= Some(&version) => {
                command = Command::Release(Vec::new());
            }
            Command::Dismiss(name) => {
                versions.remove(name);
            }
            Command::Delete => {
                versions.clear();
                self.releasing.remove(&stream);
            }
            _ => {}
        }
        ((time, command), rest)
    }
}

/// Decodes a format 1 command. Also returns its version if it is a progress update, and otherwise 0.
fn read_command(bytes: &[u8]) -> Option<(Decoded<'_>, u64)> {
    let ((time, number), fields) = postcard::take_from_bytes::<(u64, u32)>(bytes).ok()?;
    if number != PROGRESS {
        return command::try_read(bytes).filter(|_| number < PROGRESS).map(|decoded| (decoded, 0));
    }
    let ((name, update), rest) = postcard::take_from_bytes::<(&str, Update)>(fields).ok()?;
    let version = update.version;
    Some((((time, Command::Progress(name, update.into())), rest), version))
}

/// The entries of a flush as records, or `None` if an entry or command does not decode.
pub fn records(mut bytes: &[u8]) -> Option<Vec<(u64, Record<'_>)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let ((stream, index, last, commands), rest) =
            postcard::take_from_bytes::<(u64, u64, u64, &[u8])>(bytes).ok()?;
        let mut unchecked = commands;
        while !unchecked.is_empty() {
            let ((_command, following), _version) = read_command(unchecked)?;
            unchecked = following;
        }
        records.push((stream, Record::Witness { index: index.checked_sub(1)?, last }));
        if !commands.is_empty() {
            records.push((stream, Record::Entry { term: 0, index, commands }));
        }
        bytes = rest;
    }
    Some(records)
}
