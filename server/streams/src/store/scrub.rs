//! Overwrites the dead bytes in a volume's files, after a secure erase or when encryption is turned on.
//!
//! A message can have copies in the log, the state and any segment that once held its chunk. A scrub does not
//! track them. It takes a full checkpoint, and then fills with zeros whatever that checkpoint does not need.

use super::segments::Segments;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName};
use crate::base::time::SECOND;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

const STEP_BYTES: u64 = 512 << 10;
/// Erasures within this time share one scrub.
const DELAY_NANOS: u64 = SECOND;
/// How long a stopping server continues. The next start does the rest.
const STOP_NANOS: u64 = 3 * SECOND;

/// What a checkpoint needs of one segment.
#[derive(Debug, Default)]
pub struct Extents {
    /// By their starts.
    ends: BTreeMap<u64, u64>,
    bytes: u64,
}

impl Extents {
    pub fn add(&mut self, offset: u64, bytes: u32) {
        if self.ends.insert(offset, offset + u64::from(bytes)).is_none() {
            self.bytes += u64::from(bytes);
        }
    }
}

#[derive(Debug)]
struct Target {
    file: FileName,
    left: Range<u64>,
    /// The ranges to keep. Without them, the file is removed afterwards.
    kept: Option<BTreeMap<u64, u64>>,
}

impl Target {
    /// The next bytes to overwrite.
    fn gap(&mut self) -> Range<u64> {
        while let Some(end) = self.kept.as_mut().and_then(|kept| kept.remove(&self.left.start)) {
            self.left.start = end;
        }
        let next = self.kept.as_ref().and_then(|kept| kept.keys().next().copied());
        self.left.start..next.unwrap_or(self.left.end).min(self.left.start + STEP_BYTES)
    }
}

#[derive(Debug, Default)]
pub struct Scrub {
    requested_at: Option<u64>,
    began_at: Option<u64>,
    rests_until: u64,
    stops_at: Option<u64>,
    is_suspended: bool,
    awaits_checkpoint: bool,
    /// A file could not be read, so the next start scrubs again.
    is_incomplete: bool,
    /// The parts of the log that were not written since the checkpoint began.
    log: VecDeque<Target>,
    files: VecDeque<Target>,
    /// The bytes being overwritten, and the blocks around them once those are ready to be written.
    step: Option<(FileName, Range<u64>)>,
    blocks: Option<Vec<u8>>,
    is_writing: bool,
}

fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES as u64
}

impl Scrub {
    pub fn request(&mut self, now: u64) {
        self.requested_at.get_or_insert(now);
    }

    /// Whether files that the volume gives up now may hold erased data.
    pub fn is_requested(&self) -> bool {
        self.requested_at.is_some() || self.awaits_checkpoint
    }

    pub fn is_active(&self) -> bool {
        self.requested_at.is_some() || self.began_at.is_some() || !self.files.is_empty()
    }

    /// Whether a start would have to scrub.
    pub fn is_owed(&self) -> bool {
        self.is_active() || self.is_incomplete
    }

    pub fn is_stopping(&self) -> bool {
        self.stops_at.is_some()
    }

    pub fn delays_stop(&self) -> bool {
        self.is_active() && !self.is_suspended
    }

    pub fn stop(&mut self, now: u64) {
        self.is_suspended = now >= *self.stops_at.get_or_insert(now + STOP_NANOS);
    }

    /// When the checkpoint of the next scrub should begin.
    pub fn due(&self) -> Option<u64> {
        let requested_at = self.requested_at.filter(|_| self.began_at.is_none() && !self.is_suspended)?;
        Some(if self.stops_at.is_some() { 0 } else { self.rests_until.max(requested_at + DELAY_NANOS) })
    }

    pub fn begin(&mut self, log: Vec<(FileName, Range<u64>)>, now: u64) {
        (self.requested_at, self.began_at, self.awaits_checkpoint) = (None, Some(now), true);
        let target = |(file, left)| Target { file, left, kept: Some(BTreeMap::new()) };
        self.log = log.into_iter().map(target).collect();
    }

    pub fn checkpoint_failed(&mut self) {
        if std::mem::take(&mut self.awaits_checkpoint) {
            self.requested_at = self.began_at.take();
            self.log.clear();
        }
    }

    /// The scrub's checkpoint is durable. A segment that has lost no chunk since the last scrub is skipped.
    pub fn checkpointed(&mut self, volume: u16, needed: BTreeMap<u64, Extents>, segments: &mut Segments) {
        self.awaits_checkpoint = false;
        for (number, Extents { ends, bytes }) in needed {
            if let Some(segment) = segments.0.get_mut(&number)
                && bytes + segment.scrubbed < segment.bytes
            {
                segment.scrubbed = segment.bytes - bytes;
                let file = FileKind::Segment.named(volume, number);
                self.files.push_back(Target { file, left: 0..segment.bytes, kept: Some(ends) });
            }
        }
    }

    /// Whether a file has yet to be overwritten.
    pub fn has(&self, file: FileName) -> bool {
        self.files.iter().any(|target| target.file == file)
    }

    /// Overwrites and removes a file whose name is never used again.
    pub fn shred(&mut self, file: FileName) {
        self.files.push_back(Target { file, left: 0..u64::MAX, kept: None });
    }

    /// A flush takes these bytes. The log fills a file in order, so they never split a target.
    pub fn log_written(&mut self, file: FileName, bytes: Range<u64>) {
        for target in self.log.iter_mut().filter(|target| target.file == file) {
            if bytes.contains(&target.left.start) {
                target.left.start = bytes.end;
            }
        }
    }

    /// Whether flushes must wait, because a part of the log is being overwritten.
    pub fn holds_log(&self) -> bool {
        (self.blocks.is_some() || self.is_writing)
            && self.step.as_ref().is_some_and(|(file, _)| file.kind == FileKind::Wal)
    }

    /// The write that follows a read.
    pub fn next_write(&mut self, is_log_idle: bool) -> Option<(FileName, Action)> {
        let (file, gap) = self.step.as_ref().filter(|_| is_log_idle || !self.holds_log())?;
        let write = Action::Write { offset: block_start(gap.start), bytes: self.blocks.take()?, sync: true };
        self.is_writing = true;
        Some((*file, write))
    }

    /// On a full disk, files are removed at once, because overwriting may need space.
    pub fn next_removal(&mut self, is_full: bool) -> Option<(FileName, Action)> {
        let is_due = |own: &Target| own.kept.is_none() && (is_full || own.left.is_empty());
        let mut candidates = self.files.iter().take(if is_full { usize::MAX } else { 1 });
        let file = candidates.find(|own| is_due(own)).filter(|_| self.step.is_none())?.file;
        self.files.retain(|target| target.file != file);
        Some((file, Action::Remove))
    }

    /// Reading first preserves the live bytes that share a block, and spares the blocks that are zero.
    pub fn next_read(&mut self) -> Option<(FileName, Action)> {
        if self.step.is_some() || self.is_suspended {
            return None;
        }
        let target = self.log.front_mut().filter(|_| !self.awaits_checkpoint).or(self.files.front_mut())?;
        let (file, gap) = self.step.insert((target.file, target.gap()));
        let (offset, end) = (block_start(gap.start), gap.end.next_multiple_of(BLOCK_BYTES as u64));
        Some((*file, Action::Read { offset, bytes: (end - offset) as usize }))
    }

    fn take_step(&mut self) -> (&mut Target, Range<u64>) {
        let (file, gap) = self.step.take().expect("a step is under way");
        let queue = if file.kind == FileKind::Wal { &mut self.log } else { &mut self.files };
        (queue.front_mut().expect("a step belongs to the first target"), gap)
    }

    pub fn step_done(&mut self, mut read: Vec<u8>) {
        let (was_writing, (target, gap)) = (std::mem::take(&mut self.is_writing), self.take_step());
        let start = gap.start as usize % BLOCK_BYTES;
        let dead = start..read.len().min(start + (gap.end - gap.start) as usize);
        if target.left.start != gap.start {
            // A flush has come in between.
        } else if !was_writing && dead.is_empty() {
            (target.left.end, target.kept) = (0, target.kept.take().map(|_| BTreeMap::new()));
        } else if was_writing || read[dead.clone()] == vec![0; dead.len()] {
            target.left.start = gap.end;
        } else {
            read[dead].fill(0);
            read.resize(read.len().next_multiple_of(BLOCK_BYTES), 0);
            (self.step, self.blocks) = (Some((target.file, gap)), Some(read));
        }
    }

    /// The step is repeated later, except that an unreadable file is given up. Returns whether it was.
    pub fn step_failed(&mut self, is_lasting: bool) -> bool {
        let gives_up = !std::mem::take(&mut self.is_writing) && is_lasting;
        if gives_up {
            self.step_done(Vec::new());
        }
        (self.step, self.is_incomplete) = (None, self.is_incomplete || gives_up);
        gives_up
    }

    /// Drops finished targets. Call this before asking for the next operation.
    pub fn advance(&mut self, now: u64) {
        for queue in [&mut self.log, &mut self.files].into_iter().filter(|_| self.step.is_none()) {
            while queue.front_mut().is_some_and(|own| own.kept.is_some() && own.gap().is_empty()) {
                queue.pop_front();
            }
        }
        let is_done = !self.awaits_checkpoint && self.log.is_empty() && self.files.is_empty();
        if let Some(began_at) = self.began_at.take_if(|_| is_done) {
            // Frequent erasures leave most of the disk's time to the streams.
            self.rests_until = now + (4 * (now - began_at)).min(60 * SECOND);
        }
    }
}
