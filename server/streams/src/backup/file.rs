//! The backup file: a header, checksummed frames of records, and an empty frame.

use super::session::label;
use crate::base::frame::{self, HEAD_BYTES};
use crate::config::stream::StreamConfig;
use crate::machine::command::Position;
use crate::machine::snapshot::{BATCH_BYTES_MAX, Record};
use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;

const MAGIC: &[u8; 16] = b"ringbolt backup\n";
const VERSION: u32 = 1;
const HEADER_BYTES: u64 = 20;

fn seed(offset: u64) -> u64 {
    frame::seed(VERSION.into(), 0, offset)
}

#[derive(Debug)]
pub struct Writer<W> {
    file: W,
    offset: u64,
}

impl<W: Write> Writer<W> {
    pub fn new(file: W) -> Result<Writer<W>, String> {
        let mut writer = Writer { file, offset: 0 };
        writer.put(&[&MAGIC[..], &VERSION.to_le_bytes()].concat()).map(|()| writer)
    }

    fn put(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.offset += bytes.len() as u64;
        self.file.write_all(bytes).map_err(|error| format!("cannot write the backup: {error}"))
    }

    pub fn frame(&mut self, records: &[u8]) -> Result<(), String> {
        self.put(&frame::head(seed(self.offset), records))?;
        self.put(records)
    }

    pub fn finish(mut self) -> Result<(), String> {
        self.frame(&[])
    }
}

/// Fills a buffer from an offset of the file.
type ReadAt<'a> = dyn Fn(&mut [u8], u64) -> Result<(), String> + 'a;

pub struct Reader<'a> {
    read_at: Box<ReadAt<'a>>,
    length: u64,
    pub(super) offset: u64,
}

impl<'a> Reader<'a> {
    pub fn new(length: u64, read_at: Box<ReadAt<'a>>) -> Result<Reader<'a>, String> {
        let mut reader = Reader { read_at, length, offset: 0 };
        let header = reader.take(length.min(HEADER_BYTES) as usize)?;
        match header.strip_prefix(MAGIC).and_then(|rest| rest.try_into().ok()).map(u32::from_le_bytes) {
            Some(VERSION) => Ok(reader),
            Some(other) => {
                Err(format!("the backup has format {other}, and this version reads format {VERSION}"))
            }
            None => Err("the file is not a ringbolt backup".to_owned()),
        }
    }

    fn take(&mut self, length: usize) -> Result<Vec<u8>, String> {
        if self.offset + length as u64 > self.length {
            return Err(format!("the backup is truncated or damaged after byte {}", self.offset));
        }
        let mut bytes = vec![0; length];
        (self.read_at)(&mut bytes, self.offset).map_err(|why| format!("cannot read the backup: {why}"))?;
        self.offset += length as u64;
        Ok(bytes)
    }

    /// The records of the next frame. The last frame has none.
    pub fn frame(&mut self) -> Result<Vec<u8>, String> {
        let (offset, head) = (self.offset, self.take(HEAD_BYTES)?);
        let damaged = || format!("the backup is damaged in the frame at byte {offset}");
        let length = frame::length(seed(offset), &head).filter(|&length| length <= BATCH_BYTES_MAX);
        let records = self.take(length.ok_or_else(damaged)? - HEAD_BYTES)?;
        if head == frame::head(seed(offset), &records) { Ok(records) } else { Err(damaged()) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Stage {
    #[default]
    Empty,
    Messages,
    Consumers,
    Complete,
    Deleted,
}

/// A summary of one stream's records.
#[derive(Clone, Debug, Default)]
pub struct Section {
    pub account: String,
    pub name: String,
    /// As the stream counted them, so with those that are `unreadable`.
    pub messages: u64,
    pub consumers: u64,
    /// Messages that the backup could not read, and those that the stream already reported as lost.
    pub unreadable: u64,
    pub lost: u64,
    /// The number of replicas in the backup. A restore may change that of `config`.
    pub saved_replicas: i64,
    /// Message records, including those that later records remove.
    pub(super) copied: u64,
    pub(super) config: StreamConfig,
    pub(super) last: Position,
    pub(super) stage: Stage,
    pub(super) bytes: Range<u64>,
}

impl Section {
    pub fn label(&self) -> String {
        label(&self.account, &self.name)
    }

    pub fn replicas(&self) -> i64 {
        self.config.num_replicas
    }

    /// Checks and counts the next records.
    pub(super) fn add(&mut self, mut records: &[u8]) -> Result<(), String> {
        while !records.is_empty() {
            match (self.stage, Record::take(&mut records).map_err(|error| error.description)?) {
                (Stage::Empty, Record::Begin { name, birth }) => {
                    (self.account, self.name) = (birth.account, name.to_owned());
                    (self.last.created, self.stage) = (birth.created, Stage::Messages);
                }
                (Stage::Messages, Record::Message { sequence, .. }) if sequence > self.last.sequence => {
                    (self.last.sequence, self.copied) = (sequence, self.copied + 1);
                }
                (Stage::Messages, Record::Unreadable(_)) => self.unreadable += 1,
                (Stage::Messages, Record::Remove(_) | Record::Trim(_) | Record::Ids(_)) => {}
                (Stage::Messages, Record::State { config, counters, messages, .. }) => {
                    self.config = serde_json::from_str(config)
                        .map_err(|_| "invalid backup: a stream's configuration is malformed")?;
                    self.saved_replicas = self.config.num_replicas;
                    (self.last.sequence, self.last.time) = (counters.last, counters.last_time);
                    self.lost =
                        counters.lost.iter().fold(0, |sum, own| sum.saturating_add(own.end - own.start));
                    (self.messages, self.stage) = (messages, Stage::Consumers);
                }
                (Stage::Consumers, Record::Consumer(_)) => self.consumers += 1,
                (Stage::Consumers, Record::Progress(..)) => {}
                (Stage::Consumers, Record::End) => self.stage = Stage::Complete,
                (Stage::Empty | Stage::Messages | Stage::Consumers, Record::Deleted) => {
                    self.stage = Stage::Deleted;
                }
                _ => return Err("invalid backup: records are out of order".to_owned()),
            }
        }
        Ok(())
    }
}

/// Checks a whole file and returns its streams. `progress` is given the number of bytes read.
pub fn verify(reader: &mut Reader<'_>, mut progress: impl FnMut(u64)) -> Result<Vec<Section>, String> {
    let (mut sections, mut names, mut section) = (Vec::new(), BTreeSet::new(), Section::default());
    loop {
        if section.stage == Stage::Empty {
            section.bytes.start = reader.offset;
        }
        let records = reader.frame()?;
        progress(reader.offset);
        if records.is_empty() {
            let is_end = section.stage == Stage::Empty && reader.offset == reader.length;
            let error = || format!("the backup is damaged: misplaced end at byte {}", reader.offset);
            return is_end.then_some(sections).ok_or_else(error);
        }
        section.add(&records)?;
        section.bytes.end = reader.offset;
        match section.stage {
            Stage::Complete if !names.insert(section.label()) => {
                return Err(format!("invalid backup: {} is repeated", section.label()));
            }
            Stage::Complete => sections.push(std::mem::take(&mut section)),
            Stage::Deleted => section = Section::default(),
            _ => {}
        }
    }
}
