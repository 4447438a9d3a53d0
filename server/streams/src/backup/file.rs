//! Writes, reads and verifies backup files. A file has a header, checksummed frames of records, and an empty
//! frame.
//!
//! An encrypted file has the same frames with encrypted content, so a checksum tells damage from a wrong key.
//! Each content decrypts only at its offset, and the last is encrypted too, so none can be moved or cut off.

use super::key::{FileKey, Salt};
use super::session::label;
use crate::base::frame::{self, HEAD_BYTES};
use crate::base::json::parse_stored;
use crate::config::stream::{Storage, StreamConfig};
use crate::index::messages::record_bytes;
use crate::machine::command::{Message, Position};
use crate::machine::snapshot::{BATCH_BYTES_MAX, Record};
use crate::store::encryption::{Encryptor, TRAILER_BYTES};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;

const MAGIC: &[u8; 16] = b"ringbolt backup\n";
const VERSION: u32 = 1;
/// The first frame has the salt, and nothing encrypted, which shows whether a key fits.
const ENCRYPTED_VERSION: u32 = 2;
const HEADER_BYTES: u64 = 20;

/// The checksum seed of the frame at a byte offset.
fn seed(offset: u64) -> u64 {
    frame::seed(VERSION.into(), 0, offset)
}

#[derive(Debug)]
pub struct Writer<W> {
    file: W,
    offset: u64,
    encryptor: Option<Encryptor>,
}

impl<W: Write> Writer<W> {
    /// Writes the file header. With a key, the file is encrypted.
    pub fn new(file: W, key: Option<&FileKey>) -> Result<Writer<W>, String> {
        let mut writer = Writer { file, offset: 0, encryptor: None };
        let version = if key.is_some() { ENCRYPTED_VERSION } else { VERSION };
        writer.write_bytes(&[&MAGIC[..], &version.to_le_bytes()].concat())?;
        if let Some(key) = key {
            let (encryptor, mut lock) = (key.encryptor(), key.salt().to_vec());
            encryptor.encrypt(&mut lock, size_of::<Salt>(), HEADER_BYTES, MAGIC);
            writer.frame(&lock)?;
            writer.encryptor = Some(encryptor);
        }
        Ok(writer)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.offset += bytes.len() as u64;
        self.file.write_all(bytes).map_err(|error| format!("cannot write the backup: {error}"))
    }

    /// Writes encoded records as one frame.
    pub fn frame(&mut self, records: &[u8]) -> Result<(), String> {
        let mut content = Cow::Borrowed(records);
        if let Some(encryptor) = &self.encryptor {
            encryptor.encrypt(content.to_mut(), 0, self.offset, MAGIC);
        }
        self.write_bytes(&frame::head(seed(self.offset), &content))?;
        self.write_bytes(&content)
    }

    /// Writes the empty frame that ends the file.
    pub fn finish(mut self) -> Result<(), String> {
        self.frame(&[])
    }
}

/// Fills a buffer from an offset of the file.
type ReadAt<'a> = dyn Fn(&mut [u8], u64) -> Result<(), String> + 'a;

pub struct Reader<'a> {
    read_at: Box<ReadAt<'a>>,
    /// The length of the file in bytes.
    length: u64,
    /// The byte offset of the next frame.
    pub(super) offset: u64,
    /// The first frame of an encrypted file: the salt, and the bytes that test a key.
    lock: Option<(Salt, Vec<u8>)>,
    encryptor: Option<Encryptor>,
}

impl<'a> Reader<'a> {
    /// Reads and checks the header of a file of `length` bytes.
    pub fn new(length: u64, read_at: Box<ReadAt<'a>>) -> Result<Reader<'a>, String> {
        let mut reader = Reader { read_at, length, offset: 0, lock: None, encryptor: None };
        let header = reader.read_bytes(length.min(HEADER_BYTES) as usize)?;
        match header.strip_prefix(MAGIC).and_then(|rest| rest.try_into().ok()).map(u32::from_le_bytes) {
            Some(VERSION) => Ok(reader),
            Some(ENCRYPTED_VERSION) => {
                let lock = reader.content()?;
                let parts = lock.split_first_chunk().filter(|(_, test)| test.len() == TRAILER_BYTES);
                let (salt, test) = parts.ok_or("the backup is damaged in its first frame")?;
                Ok(Reader { lock: Some((*salt, test.to_vec())), ..reader })
            }
            Some(other) => {
                Err(format!("the backup has format {other}, and this version reads formats 1 and 2"))
            }
            None => Err("the file is not a ringbolt backup".to_owned()),
        }
    }

    /// The salt of an encrypted file, which must be unlocked before it is read.
    pub fn salt(&self) -> Option<Salt> {
        self.lock.as_ref().map(|&(salt, _)| salt)
    }

    /// Returns whether the file is encrypted with one of these keys.
    pub fn unlock(&mut self, keys: &[FileKey]) -> bool {
        let Some((_, test)) = &self.lock else { return false };
        let fits = |encryptor: &Encryptor| encryptor.decrypt(test, HEADER_BYTES, MAGIC).is_some();
        self.encryptor = keys.iter().map(FileKey::encryptor).find(fits);
        self.encryptor.is_some()
    }

    fn read_bytes(&mut self, length: usize) -> Result<Vec<u8>, String> {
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
        let (offset, content) = (self.offset, self.content()?);
        if self.lock.is_none() {
            return Ok(content);
        }
        let encryptor = self.encryptor.as_ref().ok_or("the backup is encrypted")?;
        let records = encryptor.decrypt(&content, offset, MAGIC);
        records.ok_or_else(|| format!("the backup was altered in the frame at byte {offset}"))
    }

    /// The content of the next frame, as it is stored.
    fn content(&mut self) -> Result<Vec<u8>, String> {
        let offset = self.offset;
        let head = self.read_bytes(HEAD_BYTES)?;
        let damaged = || format!("the backup is damaged in the frame at byte {offset}");
        let bytes_max = BATCH_BYTES_MAX + if self.lock.is_some() { TRAILER_BYTES } else { 0 };
        let length = frame::length(seed(offset), &head).filter(|&length| length <= bytes_max);
        let records = self.read_bytes(length.ok_or_else(damaged)? - HEAD_BYTES)?;
        if head == frame::head(seed(offset), &records) { Ok(records) } else { Err(damaged()) }
    }

    /// Reads the records of a verified stream again.
    pub(super) fn visit(
        &mut self,
        section: &Section,
        mut visit: impl FnMut(Record<'_>),
    ) -> Result<(), String> {
        self.offset = section.bytes.start;
        while self.offset < section.bytes.end {
            let mut rest = &self.frame()?[..];
            while !rest.is_empty() {
                visit(Record::take(&mut rest).map_err(|error| error.description)?);
            }
        }
        Ok(())
    }
}

/// The size that counts against limits.
pub(super) fn size_of_message(storage: Storage, Message { subject, headers, payload }: Message<'_>) -> u64 {
    record_bytes(storage, subject, !headers.is_empty(), headers.len() + payload.len())
}

/// How far the records of a stream have been read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum Stage {
    #[default]
    Empty,
    Messages,
    Consumers,
    Complete,
    /// The stream was skipped, and its earlier records are to be ignored.
    Deleted,
}

/// A summary of one stream's records.
#[derive(Clone, Debug, Default)]
pub struct Section {
    pub account: String,
    pub name: String,
    /// The stream's own count of its messages, which includes the `unreadable` ones.
    pub messages: u64,
    pub consumers: u64,
    /// The number of messages that the backup could not read.
    pub unreadable: u64,
    /// The number of sequences that the stream had already reported as lost.
    pub lost: u64,
    /// The number of replicas in the backup. A restore may change the number in `config`.
    pub saved_replicas: i64,
    /// The tasks that a restore may run again or too early, because the backup may lack one of their records.
    pub doubtful_tasks: Vec<String>,
    /// The size of all message records for the purpose of limits, in a memory stream and in a file stream.
    pub(super) copied_bytes: [u64; 2],
    /// No later message is removed by a record that follows it.
    pub(super) last_removed: u64,
    /// The number of message records, including those that later records remove.
    pub(super) copied: u64,
    pub(super) config: StreamConfig,
    /// The stream's creation time, and its last sequence with the time of that message.
    pub(super) last: Position,
    pub(super) stage: Stage,
    /// The byte range of the stream's frames in the file.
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
                    self.account = birth.account;
                    self.name = name.to_owned();
                    self.last.created = birth.created;
                    self.stage = Stage::Messages;
                }
                (Stage::Messages, Record::Message { sequence, message, .. })
                    if sequence > self.last.sequence =>
                {
                    self.last.sequence = sequence;
                    self.copied += 1;
                    for storage in [Storage::Memory, Storage::File] {
                        self.copied_bytes[storage as usize] += size_of_message(storage, message);
                    }
                }
                (Stage::Messages, Record::Unreadable(_)) => self.unreadable += 1,
                (Stage::Messages, Record::Remove(sequence) | Record::Trim(sequence)) => {
                    self.last_removed = self.last_removed.max(sequence.min(self.last.sequence));
                }
                (Stage::Messages, Record::Ids(_)) => {}
                (Stage::Messages, Record::State { config, counters, messages, .. }) => {
                    self.config = parse_stored(config)
                        .map_err(|_| "invalid backup: a stream's configuration is malformed")?;
                    self.saved_replicas = self.config.num_replicas;
                    self.last.sequence = counters.last;
                    self.last.time = counters.last_time;
                    self.lost = counters
                        .lost
                        .iter()
                        .fold(0, |sum, range| sum.saturating_add(range.end - range.start));
                    self.messages = messages;
                    self.stage = Stage::Consumers;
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
    let mut sections = Vec::new();
    let mut labels = BTreeSet::new();
    let mut section = Section::default();
    loop {
        if section.stage == Stage::Empty {
            section.bytes.start = reader.offset;
        }
        let records = reader.frame()?;
        progress(reader.offset);
        if records.is_empty() {
            let is_end = section.stage == Stage::Empty && reader.offset == reader.length;
            if !is_end {
                return Err(format!("the backup is damaged: misplaced end at byte {}", reader.offset));
            }
            return Ok(sections);
        }
        section.add(&records)?;
        section.bytes.end = reader.offset;
        match section.stage {
            Stage::Complete => {
                if !labels.insert(section.label()) {
                    return Err(format!("invalid backup: {} is repeated", section.label()));
                }
                sections.push(std::mem::take(&mut section));
            }
            Stage::Deleted => section = Section::default(),
            _ => {}
        }
    }
}
