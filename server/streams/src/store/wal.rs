//! The write-ahead log writer. Log files are filled with zeros in advance and reused, and one flush is in
//! flight at a time.

use super::flush::{self, Draft, Header, Kept, Mark};
use super::root::Root;
use crate::base::disk::{Action, BLOCK_BYTES, Failure, FileKind, FileName, Operation, Tag};
use crate::base::frame;
use crate::base::settings::Sizes;
use crate::base::time::{MILLISECOND, SECOND};
use std::ops::Range;

/// This long after its last sync, an idle log writes a *sync marker*: an empty flush whose header records
/// that sync. Recovery can then distinguish damage to the last real flush from a torn write.
const SYNC_MARKER_NANOS: u64 = 50 * MILLISECOND;
/// A log that is idle for this long shrinks to [`FILES_MIN`] files.
const IDLE_NANOS: u64 = 60 * SECOND;
const FILES_MIN: usize = 2;
/// Each new file is twice as long as the previous one, up to this many times.
const DOUBLINGS_MAX: usize = 4;

/// The write or sync that the disk has not completed yet.
#[derive(Debug)]
struct InFlight {
    file: FileName,
    /// `None` for a sync alone.
    write: Option<Write>,
    /// The streams that have records in the flush.
    streams: Vec<u64>,
    started_at: u64,
}

#[derive(Debug)]
struct Write {
    offset: u64,
    flush: Kept,
    sync: bool,
}

/// A byte offset in one of the log's files.
#[derive(Clone, Copy, Debug)]
pub struct Position {
    pub file: usize,
    pub offset: u64,
}

/// All times are monotonic, in nanoseconds.
#[derive(Debug, Default)]
pub struct Wal {
    /// The number of the last flush in each file.
    pub last_flushes: Vec<u64>,
    /// Where the next flush is written. `None` until a file has been chosen.
    pub position: Option<Position>,
    /// The last flush that was written.
    pub written: Mark,
    /// The number of the last flush that is synced.
    pub durable: u64,
    /// Bytes written since the last checkpoint began.
    pub bytes: u64,
    /// When the oldest record that is not synced yet was written.
    pub unsynced_since: Option<u64>,
    /// When the next sync marker is due. See [`SYNC_MARKER_NANOS`].
    pub sync_marker_due: Option<u64>,
    /// Set while a flush waits for a free file: the bytes that the file must have.
    pub needed_file_bytes: Option<u64>,
    /// The unused bytes that the log should have. Tasks run on them if another program fills the disk.
    pub unused_bytes_min: u64,
    /// The disk is short of space, so the log grows only if it cannot work otherwise.
    pub avoids_growth: bool,
    in_flight: Option<InFlight>,
    /// The operation in flight failed because the disk was full or busy, and must be repeated.
    pub is_stuck: bool,
    /// When the last operation completed.
    last_used: u64,
    /// The length of the largest recent flush.
    pub recent_flush_bytes: usize,
    /// For metrics: the number of completed operations, and their total duration.
    pub flushes: u64,
    pub flush_nanos: u64,
}

impl Wal {
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }

    /// When the operation in flight began, unless it has failed and waits for a retry.
    pub fn busy_since(&self) -> Option<u64> {
        self.in_flight.as_ref().filter(|_| !self.is_stuck).map(|flight| flight.started_at)
    }

    /// The files that can be reused, because the last checkpoint includes all their flushes.
    fn spare_files(&self, root: &Root) -> impl Iterator<Item = usize> {
        (0..self.last_flushes.len()).filter(|&file| {
            self.last_flushes[file] <= root.checkpointed.number
                && self.position.is_none_or(|position| position.file != file)
        })
    }

    /// The largest file that can be reused.
    fn spare_file(&self, root: &Root) -> Option<usize> {
        self.spare_files(root).max_by_key(|&file| root.wal[file])
    }

    fn lacks_unused_bytes(&self, root: &Root, sizes: Sizes) -> bool {
        let spare_bytes = || self.spare_files(root).map(|file| root.wal[file]).sum::<u64>();
        self.unused_bytes_min > 0 && self.room(root, sizes, true) + spare_bytes() < self.unused_bytes_min
    }

    /// The bytes available to the next flush. If there is no spare file, the end of the current file is
    /// reserved for commands that free space, so a flush with messages gets less.
    pub fn room(&self, root: &Root, sizes: Sizes, has_messages: bool) -> u64 {
        let reserved = if has_messages && self.spare_file(root).is_none() { sizes.wal_bytes / 2 } else { 0 };
        self.position
            .map_or(0, |Position { file, offset }| (root.wal[file] - offset).saturating_sub(reserved))
    }

    /// The largest entry that fits without a new file, and leaves the reserve.
    pub fn entry_bytes_left(&self, root: &Root, sizes: Sizes) -> u64 {
        let spare =
            self.spare_file(root).map_or(0, |file| root.wal[file].saturating_sub(sizes.wal_bytes / 2));
        spare.max(self.room(root, sizes, true)).saturating_sub(BLOCK_BYTES as u64)
    }

    /// Switches to a spare file with room for `bytes`, or records that one is needed. If the current file has
    /// to be synced first, this returns the sync, and the caller calls again once that has completed.
    pub fn switch_file(&mut self, root: &Root, sizes: Sizes, bytes: u64, now: u64) -> Option<Operation> {
        let bytes = bytes + sizes.wal_bytes / 2;
        match self.spare_file(root).filter(|&file| root.wal[file] >= bytes) {
            Some(_) if self.durable < self.written.number => return Some(self.sync(root, now)),
            Some(file) => self.position = Some(Position { file, offset: 0 }),
            None => self.needed_file_bytes = Some(bytes),
        }
        None
    }

    /// The length of the file to add to the log, if the log needs another file and may grow.
    pub fn next_file_bytes(&self, root: &Root, sizes: Sizes) -> Option<u64> {
        let is_half_full =
            self.position.is_some_and(|Position { file, offset }| 2 * offset >= root.wal[file]);
        let needs_spare =
            is_half_full && self.spare_file(root).is_none() || self.lacks_unused_bytes(root, sizes);
        let needed = self.needed_file_bytes.or(needs_spare.then_some(0))?;
        let may_grow = !self.avoids_growth && root.wal.iter().sum::<u64>() < 8 * sizes.checkpoint_bytes
            || root.wal.iter().filter(|&&bytes| bytes >= needed).count() < 2;
        if !may_grow {
            return None;
        }
        let doubled = sizes.wal_bytes << root.wal.len().min(DOUBLINGS_MAX);
        Some(doubled.max(needed.next_power_of_two()))
    }

    /// When the last file may be removed, if the log stays idle.
    pub fn shrink_due(&self) -> Option<u64> {
        let can_shrink = self.last_flushes.len() > FILES_MIN
            && self.is_idle()
            && self.needed_file_bytes.is_none()
            && self.unused_bytes_min == 0;
        can_shrink.then_some(self.last_used + IDLE_NANOS)
    }

    /// Stops using the last file. A checkpoint must include every flush.
    pub fn shrink(&mut self) {
        self.last_flushes.pop();
        if self.position.take_if(|position| position.file == self.last_flushes.len()).is_some() {
            self.durable = self.written.number;
            self.unsynced_since = None;
            self.sync_marker_due = None;
        }
    }

    /// The file and the byte range that the flush in flight writes.
    pub fn in_flight(&self) -> Option<(FileName, Range<u64>)> {
        let InFlight { file, write, .. } = self.in_flight.as_ref()?;
        let Write { offset, flush, .. } = write.as_ref()?;
        Some((*file, *offset..offset + flush.length as u64))
    }

    /// The byte ranges of the whole log except the flush in flight. The current file is split at the write
    /// position.
    pub fn extents(&self, root: &Root) -> Vec<(FileName, Range<u64>)> {
        let parts = |number: usize| {
            let file = FileKind::Wal.named(root.volume, number as u64);
            let next = match self.position {
                Some(position) if position.file == number => position.offset,
                _ => 0,
            };
            let end = match self.in_flight() {
                Some((written_file, range)) if written_file == file => range.start,
                _ => next,
            };
            [(file, 0..end), (file, next..root.wal[number])]
        };
        (0..self.last_flushes.len()).flat_map(parts).collect()
    }

    /// The last flush that was started.
    pub fn started(&self, root: &Root) -> Mark {
        match &self.in_flight {
            Some(flight) if flight.write.is_some() => {
                Mark { number: self.written.number + 1, epoch: root.epoch }
            }
            _ => Mark { epoch: root.epoch, ..self.written },
        }
    }

    /// Returns a buffer with the header of the next flush. The caller appends the records.
    pub fn begin(&self, root: &Root) -> Draft {
        let mark = Mark { number: self.written.number + 1, epoch: root.epoch };
        let mut bytes =
            flush::begin(Header { mark, previous_epoch: self.written.epoch, durable: self.durable });
        // Growing would copy the flush, whereas capacity that is never touched costs nothing.
        flush::reserve(&mut bytes, 2 * self.recent_flush_bytes);
        Draft { bytes, shared: Vec::new() }
    }

    /// Seals a buffer from [`Wal::begin`] and returns the operation that writes it. `streams` are the streams
    /// that have records in it.
    pub fn write(
        &mut self,
        root: &Root,
        Draft { mut bytes, mut shared }: Draft,
        streams: Vec<u64>,
        sync: bool,
        now: u64,
    ) -> Operation {
        let Position { file, offset } = self.position.expect("there is room");
        let encryptor = root.log_encryptor(root.epoch);
        if encryptor.is_some() {
            shared.clear();
        }
        flush::seal(&mut bytes, frame::seed(root.salt(FileKind::Wal), file as u64, offset), encryptor);
        assert!(offset + bytes.len() as u64 <= root.wal[file], "a flush is in one file");
        self.position = Some(Position { file, offset: offset + bytes.len() as u64 });
        self.last_flushes[file] = self.written.number + 1;
        self.bytes += bytes.len() as u64;
        self.recent_flush_bytes = bytes.len().max(self.recent_flush_bytes / 8 * 7);
        self.sync_marker_due = None;
        let write = Write { offset, flush: Kept::new(&bytes, shared), sync };
        self.start_operation(root, Action::Write { offset, bytes, sync }, Some(write), streams, now)
    }

    pub fn sync(&mut self, root: &Root, now: u64) -> Operation {
        self.start_operation(root, Action::Sync, None, Vec::new(), now)
    }

    fn start_operation(
        &mut self,
        root: &Root,
        action: Action,
        write: Option<Write>,
        streams: Vec<u64>,
        started_at: u64,
    ) -> Operation {
        assert!(self.is_idle(), "one flush is in flight");
        let position = self.position.expect("something was written");
        let file = FileKind::Wal.named(root.volume, position.file as u64);
        self.in_flight = Some(InFlight { file, write, streams, started_at });
        Operation { tag: Tag::Flush(root.volume), file, action }
    }

    /// Schedules a sync marker.
    pub fn schedule_sync_marker(&mut self, now: u64) {
        self.sync_marker_due = Some(now + SYNC_MARKER_NANOS);
    }

    /// Returns the operation in flight again if it has to be repeated: the same bytes at the same offset.
    pub fn repeat(&mut self) -> Option<Operation> {
        let flight = self.in_flight.as_ref()?;
        if !self.is_stuck {
            return None;
        }
        self.is_stuck = false;
        let action = match &flight.write {
            Some(write) => {
                Action::Write { offset: write.offset, bytes: write.flush.to_vec(), sync: write.sync }
            }
            None => Action::Sync,
        };
        Some(Operation { tag: Tag::Flush(flight.file.volume), file: flight.file, action })
    }

    /// Returns the streams whose records were written. After a failure the operation stays in flight.
    pub fn on_write_complete(
        &mut self,
        root: &Root,
        result: Result<(), Failure>,
        now: u64,
    ) -> Result<Vec<u64>, Failure> {
        self.is_stuck = matches!(result, Err(Failure::Full | Failure::Busy));
        result?;
        let InFlight { write, streams, started_at, .. } = self.in_flight.take().expect("it was in flight");
        self.flushes += 1;
        self.flush_nanos += now - started_at;
        self.last_used = now;
        if write.is_some() {
            self.written = Mark { number: self.written.number + 1, epoch: root.epoch };
        }
        let has_synced = write.is_none_or(|write| write.sync);
        if has_synced {
            self.durable = self.written.number;
            self.unsynced_since = None;
            self.schedule_sync_marker(now);
        } else if !streams.is_empty() {
            self.unsynced_since.get_or_insert(now);
        }
        Ok(streams)
    }
}
