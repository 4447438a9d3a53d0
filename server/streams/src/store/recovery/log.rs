//! Finds the chain of flushes after the checkpoint, and passes their records to the replay.

use super::context::{Mode, Recovery, undecodable};
use super::format1;
use crate::base::disk::{BLOCK_BYTES, FileKind, FileName};
use crate::base::frame;
use crate::machine::command;
use crate::store::flush::{self, Header, Mark, Record};
use crate::store::wal::Position;
use std::collections::{BTreeMap, BTreeSet};

/// An intact flush that the checkpoint does not include.
#[derive(Clone, Copy)]
pub struct FoundFlush {
    header: Header,
    pub file: FileName,
    pub offset: u64,
    /// The length, including the padding.
    bytes: usize,
}

pub struct Log {
    /// The highest flush number that was ever used, as far as the files show.
    pub highest_number: u64,
    /// The replayed flushes that are not known to be synced.
    pub unsynced: Vec<FoundFlush>,
}

/// The part of a log file that the scan has in memory. Whole files would not fit a small server, which
/// recovers all of its volumes at once.
struct Portion {
    file: FileName,
    /// The offset at which the scan of the file ends.
    end: u64,
    start: u64,
    bytes: Vec<u8>,
}

impl Portion {
    fn rest(&self, offset: u64) -> &[u8] {
        self.bytes.get((offset - self.start) as usize..).unwrap_or_default()
    }
}

/// Tells apart the replicas in one log that have had the same stream number.
#[derive(Default)]
struct Creations(BTreeMap<u64, u64>);

impl Creations {
    /// Takes each record in order. Returns the stream, and how often the log has created it so far.
    fn owner(&mut self, stream: u64, record: &Record<'_>) -> (u64, u64) {
        let count = self.0.entry(stream).or_default();
        *count += u64::from(matches!(record, Record::Entry { index: 1, .. }));
        (stream, *count)
    }
}

impl Recovery<'_> {
    /// Replays the log.
    pub(super) fn read_log(&mut self) -> Result<Log, String> {
        let (found, durable) = self.scan()?;
        let mut chain = self.follow_chain(&found, durable);
        // A witness may come several flushes after the entry that needs it.
        let mut witnesses = BTreeMap::new();
        if self.mode == Mode::Repair {
            let mut creations = Creations::default();
            for flush in &chain {
                self.visit_records(flush, |_, stream, record| {
                    let owner = creations.owner(stream, &record);
                    if let Record::Witness { index, last } = record {
                        witnesses.insert((owner, index), last);
                    }
                })?;
            }
        }
        let mut creations = Creations::default();
        for flush in &chain {
            if flush.header.mark.epoch > self.root.format1_epoch {
                self.leave_format1();
            }
            self.visit_records(flush, |recovery, stream, record| {
                let owner = creations.owner(stream, &record);
                if let Record::Entry { index, .. } = record
                    && let Some((&(_, index), &last)) =
                        witnesses.range((owner, 0)..(owner, index)).next_back()
                {
                    recovery.replay(stream, Record::Witness { index, last }, flush.header.mark);
                }
                recovery.replay(stream, record, flush.header.mark);
            })?;
        }
        self.leave_format1();
        chain.retain(|flush| flush.header.mark.number > durable);
        let highest_number = found.keys().next_back().unwrap_or(&self.root.checkpointed).number.max(durable);
        Ok(Log { highest_number, unsynced: chain })
    }

    fn seed(&self, flush: &FoundFlush) -> u64 {
        frame::seed(self.root.salt(FileKind::Wal), flush.file.number, flush.offset)
    }

    /// Reads a flush again and verifies its checksum.
    pub(super) fn reread(&mut self, flush: &FoundFlush) -> Result<Vec<u8>, String> {
        let bytes = self.read(flush.file, flush.offset, flush.bytes);
        flush::read(self.seed(flush), &bytes)
            .ok_or_else(|| format!("{} changed during recovery", flush.file))?;
        Ok(bytes)
    }

    /// Visits the records of a flush, if all of them and their commands decode.
    fn visit_records(
        &mut self,
        flush: &FoundFlush,
        mut visit: impl FnMut(&mut Self, u64, Record<'_>),
    ) -> Result<(), String> {
        let bytes = self.reread(flush)?;
        let (_, content, _) = flush::read(self.seed(flush), &bytes).expect("it was just verified");
        let decrypted = self.root.log_encryptor(flush.header.mark.epoch).map(|encryptor| {
            let plain = encryptor.decrypt(content, self.seed(flush), &frame::encode(&flush.header));
            plain.ok_or_else(|| format!("{} fails authentication at byte {}", flush.file, flush.offset))
        });
        let decrypted = decrypted.transpose()?;
        let content = decrypted.as_deref().unwrap_or(content);
        let is_valid = |(_, record): &(u64, Record<'_>)| match *record {
            Record::Entry { index, commands, .. } => index > 0 && command::are_valid(commands),
            Record::HardState(_) | Record::Witness { .. } => true,
        };
        let records = if flush.header.mark.epoch <= self.root.format1_epoch {
            format1::records(content)
        } else {
            flush::records(content).filter(|records| records.iter().all(is_valid))
        };
        let records = records.ok_or_else(|| undecodable(flush.file, flush.offset))?;
        for (stream, record) in records {
            visit(self, stream, record);
        }
        Ok(())
    }

    /// Scans every block of the log. Returns the flushes after the checkpoint, and the number up to which
    /// flushes are known to have been synced.
    fn scan(&mut self) -> Result<(BTreeMap<Mark, FoundFlush>, u64), String> {
        let mut found = BTreeMap::new();
        let mut durable = self.root.durable;
        let salt = self.root.salt(FileKind::Wal);
        // The files that the root does not list are removed later, so they must not hold newer flushes.
        let existing = self.lengths.keys().filter(|name| name.kind == FileKind::Wal).map(|name| name.number);
        let files: BTreeSet<u64> = existing.chain(0..self.root.wal.len() as u64).collect();
        for file in files {
            let name = self.name(FileKind::Wal, file);
            let length = self.root.wal.get(file as usize).copied();
            let end = self.length(name).min(length.unwrap_or(u64::MAX));
            let mut portion = Portion { file: name, end, start: 0, bytes: Vec::new() };
            let (mut offset, mut readable) = (0, end);
            while offset < end {
                let seed = frame::seed(salt, file, offset);
                let Some(rest) = self.read_portion(&mut portion, offset, seed) else {
                    let skipped = self.portion_bytes().min(end - offset);
                    readable -= skipped;
                    offset += skipped;
                    continue;
                };
                let flush = flush::read(seed, rest);
                if let Some((header, _, bytes)) =
                    flush.filter(|(header, ..)| header.mark.number > self.root.checkpointed.number)
                    // A file that the root no longer lists may hold flushes that an earlier start discarded.
                    && (length.is_some() || header.mark.epoch >= self.root.epoch)
                {
                    if length.is_none() || header.mark.epoch > self.root.epoch {
                        return Err(format!("{name} is newer than both roots of its volume"));
                    }
                    durable = durable.max(header.durable);
                    found.insert(header.mark, FoundFlush { header, file: name, offset, bytes });
                }
                offset += flush.map_or(BLOCK_BYTES, |(.., bytes)| bytes) as u64;
            }
            if let Some(length) = length.filter(|&length| length != readable) {
                self.report_damage(format!("{name} has {length} bytes, of which {readable} can be read"));
            }
        }
        Ok((found, durable))
    }

    fn portion_bytes(&self) -> u64 {
        self.sizes.wal_bytes.max(1).next_multiple_of(BLOCK_BYTES as u64)
    }

    /// Returns bytes from `offset` on, with the whole of any flush that begins there. Returns `None` if the
    /// disk keeps failing.
    fn read_portion<'p>(&mut self, portion: &'p mut Portion, offset: u64, seed: u64) -> Option<&'p [u8]> {
        let left = (portion.end - offset) as usize;
        loop {
            // The length is masked with the seed, so other data hardly ever claims one that fits the file.
            let claimed = frame::length(seed, portion.rest(offset)).filter(|&bytes| bytes <= left);
            let needed = claimed.unwrap_or(1).next_multiple_of(BLOCK_BYTES).min(left);
            if portion.rest(offset).len() >= needed {
                return Some(portion.rest(offset));
            }
            portion.start = offset;
            portion.bytes =
                self.read(portion.file, offset, needed.max(self.portion_bytes() as usize).min(left));
            if portion.bytes.len() < needed {
                return None;
            }
        }
    }

    /// Follows the flushes from the checkpoint on. If the chain ends before `durable`, a flush is damaged.
    /// Otherwise the next flush was torn, whatever lies beyond it.
    fn follow_chain(&mut self, found: &BTreeMap<Mark, FoundFlush>, durable: u64) -> Vec<FoundFlush> {
        let mut last = self.root.checkpointed;
        let mut chain = Vec::new();
        self.recovered.store.wal.last_flushes = vec![0; self.root.wal.len()];
        // The flushes with one number, the latest epoch first.
        let with_number = |number| {
            found
                .range(Mark { number, epoch: 0 }..Mark { number: number + 1, epoch: 0 })
                .rev()
                .map(|(_, flush)| flush)
        };
        loop {
            let mut next =
                with_number(last.number + 1).find(|flush| flush.header.previous_epoch == last.epoch);
            if next.is_none() && last.number < durable {
                let volume = self.root.volume;
                let number = last.number + 1;
                self.report_damage(format!(
                    "flush {number} of volume {volume} is damaged: its log was synced up to {durable}"
                ));
                // Only a repair continues after the gap.
                if self.mode == Mode::Repair {
                    let later =
                        found.keys().find(|mark| mark.number > last.number && mark.epoch >= last.epoch);
                    next = later.and_then(|mark| with_number(mark.number).next());
                }
            }
            let Some(&flush) = next else { break };
            let wal = &mut self.recovered.store.wal;
            let file = flush.file.number as usize;
            let bytes = flush.bytes as u64;
            last = flush.header.mark;
            wal.last_flushes[file] = last.number;
            wal.position = Some(Position { file, offset: flush.offset + bytes });
            wal.bytes += bytes;
            chain.push(flush);
        }
        self.recovered.store.wal.written = last;
        self.recovered.store.wal.durable = last.number;
        chain
    }
}
