//! The writer of a log: files that were filled with zeros and are used again and again, one flush in flight.

use super::flush::{self, Header, Mark};
use super::root::Root;
use crate::base::disk::{Action, Failure, FileKind, FileName, Operation, Tag};
use crate::base::frame;
use crate::base::settings::Sizes;
use crate::base::time::{MILLISECOND, SECOND};
use std::ops::Range;

/// So long after its last sync an idle log says so in an empty flush: damage to the last real one is then not
/// taken for a torn write.
const VOUCH_NANOS: u64 = 50 * MILLISECOND;
/// A log that is idle for this long gives up all but its first files.
const IDLE_NANOS: u64 = 60 * SECOND;
const FILES_MIN: usize = 2;
const DOUBLINGS_MAX: usize = 4;

#[derive(Debug)]
struct Flight {
    operation: Operation,
    /// Whose entries it has.
    streams: Vec<u64>,
    began: u64,
}

#[derive(Debug, Default)]
pub struct Wal {
    /// By file: the number of its last flush.
    pub lasts: Vec<u64>,
    /// The file that is written, and where.
    pub at: Option<(usize, u64)>,
    /// The last flush that was written, and the last that is synced.
    pub written: Mark,
    pub durable: u64,
    /// Bytes since the last checkpoint began.
    pub bytes: u64,
    /// Since when some entries are not synced.
    pub unsynced_since: Option<u64>,
    pub vouch_due: Option<u64>,
    /// A flush of so many bytes waits for a file.
    pub starving: Option<u64>,
    flight: Option<Flight>,
    /// The write in flight found no room, and is to be repeated.
    pub is_stuck: bool,
    last_used: u64,
    pub flushes: u64,
    pub flush_nanos: u64,
}

impl Wal {
    pub fn is_idle(&self) -> bool {
        self.flight.is_none()
    }

    /// The largest file that holds nothing but what the checkpoint has too.
    fn spare(&self, root: &Root) -> Option<usize> {
        let is_free = |&file: &usize| {
            self.lasts[file] <= root.checkpointed.number && self.at.is_none_or(|(own, _)| own != file)
        };
        (0..self.lasts.len()).filter(is_free).max_by_key(|&file| root.wal[file])
    }

    /// Bytes that the next flush may have. Messages leave the end of the last file to what frees room.
    pub fn room(&self, root: &Root, sizes: Sizes, has_messages: bool) -> u64 {
        let kept = if has_messages && self.spare(root).is_none() { sizes.wal_bytes / 2 } else { 0 };
        self.at.map_or(0, |(file, offset)| (root.wal[file] - offset).saturating_sub(kept))
    }

    /// Goes on in a file with room for so many bytes, if there is one. The present one is synced first: that
    /// is returned, and this is to be called again.
    pub fn move_on(&mut self, root: &Root, sizes: Sizes, bytes: u64, now: u64) -> Option<Operation> {
        let bytes = bytes + sizes.wal_bytes / 2;
        match self.spare(root).filter(|&file| root.wal[file] >= bytes) {
            Some(_) if self.durable < self.written.number => return Some(self.sync(root, now)),
            Some(file) => self.at = Some((file, 0)),
            None => self.starving = Some(bytes),
        }
        None
    }

    /// The length of a further file, if one is wanted.
    pub fn wanted(&self, root: &Root, sizes: Sizes) -> Option<u64> {
        let is_half_full = self.at.is_some_and(|(file, offset)| 2 * offset >= root.wal[file]);
        let needed = self.starving.or((is_half_full && self.spare(root).is_none()).then_some(0))?;
        let may_grow = root.wal.iter().sum::<u64>() < 8 * sizes.checkpoint_bytes
            || root.wal.iter().filter(|&&bytes| bytes >= needed).count() < 2;
        may_grow
            .then(|| (sizes.wal_bytes << root.wal.len().min(DOUBLINGS_MAX)).max(needed.next_power_of_two()))
    }

    /// When the last file may be given up.
    pub fn shrink_due(&self) -> Option<u64> {
        (self.lasts.len() > FILES_MIN && self.is_idle() && self.starving.is_none())
            .then_some(self.last_used + IDLE_NANOS)
    }

    /// Stops using the last file. A checkpoint must include every flush.
    pub fn shrink(&mut self) {
        self.lasts.pop();
        if self.at.take_if(|(file, _)| *file == self.lasts.len()).is_some() {
            (self.durable, self.unsynced_since, self.vouch_due) = (self.written.number, None, None);
        }
    }

    /// The bytes that the flush in flight writes.
    pub fn in_flight(&self) -> Option<(FileName, Range<u64>)> {
        let Operation { file, action, .. } = &self.flight.as_ref()?.operation;
        let Action::Write { offset, bytes, .. } = action else { return None };
        Some((*file, *offset..offset + bytes.len() as u64))
    }

    /// All of the log except the flush in flight, divided where the next flush goes.
    pub fn extents(&self, root: &Root) -> Vec<(FileName, Range<u64>)> {
        let parts = |number: usize| {
            let file = FileKind::Wal.named(root.volume, number as u64);
            let next = self.at.filter(|at| at.0 == number).map_or(0, |at| at.1);
            let end = self.in_flight().filter(|own| own.0 == file).map_or(next, |own| own.1.start);
            [(file, 0..end), (file, next..root.wal[number])]
        };
        (0..self.lasts.len()).flat_map(parts).collect()
    }

    /// The last flush that was started.
    pub fn started(&self, root: &Root) -> Mark {
        match &self.flight {
            Some(flight) if flight.operation.action != Action::Sync => {
                Mark { number: self.written.number + 1, epoch: root.epoch }
            }
            _ => Mark { epoch: root.epoch, ..self.written },
        }
    }

    pub fn begin(&self, root: &Root) -> Vec<u8> {
        let mark = Mark { number: self.written.number + 1, epoch: root.epoch };
        flush::begin(Header { mark, previous_epoch: self.written.epoch, durable: self.durable })
    }

    pub fn write(
        &mut self,
        root: &Root,
        mut bytes: Vec<u8>,
        (streams, sync): (Vec<u64>, bool),
        now: u64,
    ) -> Operation {
        let (file, offset) = self.at.expect("there is room");
        flush::seal(
            &mut bytes,
            frame::seed(root.salt(FileKind::Wal), file as u64, offset),
            root.log_encryptor(root.epoch),
        );
        assert!(offset + bytes.len() as u64 <= root.wal[file], "a flush is in one file");
        (self.at, self.lasts[file]) = (Some((file, offset + bytes.len() as u64)), self.written.number + 1);
        (self.bytes, self.vouch_due) = (self.bytes + bytes.len() as u64, None);
        self.launch(root, Action::Write { offset, bytes, sync }, streams, now)
    }

    pub fn sync(&mut self, root: &Root, now: u64) -> Operation {
        self.launch(root, Action::Sync, Vec::new(), now)
    }

    fn launch(&mut self, root: &Root, action: Action, streams: Vec<u64>, began: u64) -> Operation {
        assert!(self.is_idle(), "one flush is in flight");
        let file = FileKind::Wal.named(root.volume, self.at.expect("something was written").0 as u64);
        let operation = Operation { tag: Tag::Flush(root.volume), file, action };
        self.flight.insert(Flight { operation, streams, began }).operation.clone()
    }

    pub fn vouch_later(&mut self, now: u64) {
        self.vouch_due = Some(now + VOUCH_NANOS);
    }

    /// The same bytes at the same place again.
    pub fn repeat(&mut self) -> Option<Operation> {
        self.flight
            .as_ref()
            .filter(|_| std::mem::take(&mut self.is_stuck))
            .map(|flight| flight.operation.clone())
    }

    /// Returns the streams whose entries are committed.
    pub fn on_write_complete(
        &mut self,
        root: &Root,
        result: Result<(), Failure>,
        now: u64,
    ) -> Result<Vec<u64>, Failure> {
        self.is_stuck = matches!(result, Err(Failure::Full | Failure::Busy));
        result?;
        let Flight { operation, streams, began } = self.flight.take().expect("it was in flight");
        (self.flushes, self.flush_nanos) = (self.flushes + 1, self.flush_nanos + (now - began));
        self.last_used = now;
        if operation.action != Action::Sync {
            self.written = Mark { number: self.written.number + 1, epoch: root.epoch };
        }
        if !matches!(operation.action, Action::Write { sync: false, .. }) {
            (self.durable, self.unsynced_since) = (self.written.number, None);
            self.vouch_later(now);
        } else if !streams.is_empty() {
            self.unsynced_since.get_or_insert(now);
        }
        Ok(streams)
    }
}
