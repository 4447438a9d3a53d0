//! Overwrites the dead bytes in a volume's files, after a secure erase or when encryption is turned on.
//!
//! A message can have copies in the log, the state and any segment that once held its chunk. A scrub does not
//! track them. It takes a full checkpoint, and then zeroes all bytes that this checkpoint does not need.
//! Files that the volume discards are overwritten when they are removed, so a scrub only waits for those.

use super::removals::Removals;
use super::segments::Segments;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName};
use crate::base::time::SECOND;
use crate::index::chunk::PagePlace;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// The most bytes that one step reads and overwrites.
const STEP_BYTES: u64 = 512 << 10;
/// Erasures within this time share one scrub.
const DELAY_NANOS: u64 = SECOND;
/// How long a scrub continues while the server is stopping. The next start does the rest.
const STOP_NANOS: u64 = 3 * SECOND;

/// The byte ranges of one segment that a checkpoint needs.
#[derive(Debug, Default)]
pub struct Extents {
    /// The end offset of each range, by its start offset.
    ends: BTreeMap<u64, u64>,
    /// The total length of the ranges.
    bytes: u64,
    /// Like `ends`, for the segment's index file.
    index_ends: BTreeMap<u64, u64>,
    /// Dead pages may hold the subjects of erased messages, so the index file is overwritten too.
    pub may_have_names: bool,
}

impl Extents {
    pub fn add_page(&mut self, page: PagePlace) {
        self.add(page.offset, page.bytes);
        self.index_ends.insert(page.index_offset, page.index_offset + u64::from(page.bytes));
    }

    pub fn add(&mut self, offset: u64, bytes: u32) {
        if self.ends.insert(offset, offset + u64::from(bytes)).is_none() {
            self.bytes += u64::from(bytes);
        }
    }
}

/// A file, or a part of a log file, to overwrite.
#[derive(Debug)]
struct Target {
    file: FileName,
    /// The bytes that have not been processed yet.
    remaining: Range<u64>,
    /// The live ranges: their end offsets by their start offsets.
    kept: BTreeMap<u64, u64>,
}

impl Target {
    /// Skips live ranges, and returns the next range to overwrite.
    fn gap(&mut self) -> Range<u64> {
        while let Some(end) = self.kept.remove(&self.remaining.start) {
            self.remaining.start = end;
        }
        let next = self.kept.keys().next().copied();
        self.remaining.start..next.unwrap_or(self.remaining.end).min(self.remaining.start + STEP_BYTES)
    }
}

/// All times are monotonic, in nanoseconds.
#[derive(Debug, Default)]
pub struct Scrub {
    /// The time of the oldest request that no scrub has started on.
    requested_at: Option<u64>,
    started_at: Option<u64>,
    /// The scrubs that have ended since the server started.
    finished: u64,
    /// The next scrub does not start before this time, unless the server is stopping.
    cooldown_until: u64,
    /// Set once the server is stopping: when the scrub is suspended.
    stops_at: Option<u64>,
    is_suspended: bool,
    /// The scrub's full checkpoint is not durable yet.
    awaits_checkpoint: bool,
    /// A file could not be read or removed, so the next start scrubs again.
    is_incomplete: bool,
    /// The parts of the log that were not written since the checkpoint began.
    log: VecDeque<Target>,
    /// Segments with dead bytes.
    files: VecDeque<Target>,
    /// The file and the range being overwritten. A step reads the blocks that contain the range, zeroes the
    /// range in them, and writes them back.
    step: Option<(FileName, Range<u64>)>,
    /// The step's blocks, once they are ready to be written.
    blocks: Option<Vec<u8>>,
    is_writing: bool,
}

fn block_start(offset: u64) -> u64 {
    offset - offset % BLOCK_BYTES as u64
}

impl Scrub {
    /// Returns the number of the scrub that serves the request.
    pub fn request(&mut self, now: u64) -> u64 {
        self.requested_at.get_or_insert(now);
        self.finished + 1 + u64::from(self.started_at.is_some())
    }

    /// Whether the scrub with this number has overwritten all dead bytes. Later ones may be under way.
    pub fn has_finished(&self, number: u64) -> bool {
        // A scrub whose checkpoint has failed is merged with the next.
        (self.finished >= number || !self.is_active()) && !self.is_incomplete
    }

    pub fn is_active(&self) -> bool {
        self.requested_at.is_some() || self.started_at.is_some()
    }

    /// Whether the next start would have to scrub if the server stopped now.
    pub fn needs_scrub_at_start(&self) -> bool {
        self.is_active() || self.is_incomplete
    }

    pub fn is_stopping(&self) -> bool {
        self.stops_at.is_some()
    }

    /// Whether the server has been stopping for so long that the next start does the rest.
    pub fn is_suspended(&self) -> bool {
        self.is_suspended
    }

    pub fn delays_stop(&self) -> bool {
        self.is_active() && !self.is_suspended
    }

    /// Called repeatedly while the server is stopping. Suspends the scrub after [`STOP_NANOS`].
    pub fn stop(&mut self, now: u64) {
        self.is_suspended = now >= *self.stops_at.get_or_insert(now + STOP_NANOS);
    }

    /// When the checkpoint of the next scrub should begin.
    pub fn due(&self) -> Option<u64> {
        let requested_at = self.requested_at.filter(|_| self.started_at.is_none() && !self.is_suspended)?;
        Some(if self.stops_at.is_some() { 0 } else { self.cooldown_until.max(requested_at + DELAY_NANOS) })
    }

    /// Starts a scrub together with its checkpoint. `log` lists the ranges of the log to overwrite.
    pub fn begin(&mut self, log: Vec<(FileName, Range<u64>)>, now: u64) {
        self.requested_at = None;
        self.started_at = Some(now);
        self.awaits_checkpoint = true;
        let target = |(file, remaining)| Target { file, remaining, kept: BTreeMap::new() };
        self.log = log.into_iter().map(target).collect();
    }

    pub fn checkpoint_failed(&mut self) {
        if std::mem::take(&mut self.awaits_checkpoint) {
            self.requested_at = self.started_at.take();
            self.log.clear();
        }
    }

    /// Queues the segments to overwrite. A segment that has lost no chunk since the last scrub is skipped.
    pub fn on_checkpoint_durable(
        &mut self,
        volume: u16,
        needed: BTreeMap<u64, Extents>,
        segments: &mut Segments,
    ) {
        self.awaits_checkpoint = false;
        for (number, Extents { ends, bytes, index_ends, may_have_names }) in needed {
            if let Some(segment) = segments.0.get_mut(&number)
                && bytes + segment.scrubbed < segment.bytes
            {
                segment.scrubbed = segment.bytes - bytes;
                let file = FileKind::Segment.named(volume, number);
                self.files.push_back(Target { file, remaining: 0..segment.bytes, kept: ends });
                if may_have_names {
                    let file = FileKind::Index.named(volume, number);
                    self.files.push_back(Target { file, remaining: 0..u64::MAX, kept: index_ends });
                }
            }
        }
    }

    /// Drops a file that is about to be removed. Returns whether it had yet to be overwritten.
    pub fn forget(&mut self, file: FileName) -> bool {
        debug_assert!(self.step.as_ref().is_none_or(|(other, _)| *other != file), "its step has ended");
        let before = self.files.len();
        self.files.retain(|target| target.file != file);
        self.files.len() < before
    }

    /// Notes that a file keeps dead bytes until the next start, so that no scrub is complete before that.
    pub fn skip_file(&mut self) {
        self.is_incomplete = true;
    }

    /// Excludes the bytes that a flush writes from the scrub. The log fills a file in order, so they never
    /// split a target.
    pub fn log_written(&mut self, file: FileName, bytes: Range<u64>) {
        for target in self.log.iter_mut().filter(|target| target.file == file) {
            if bytes.contains(&target.remaining.start) {
                target.remaining.start = bytes.end;
            }
        }
    }

    /// Whether flushes must wait, because a part of the log is being overwritten.
    pub fn blocks_flushes(&self) -> bool {
        (self.blocks.is_some() || self.is_writing)
            && self.step.as_ref().is_some_and(|(file, _)| file.kind == FileKind::Wal)
    }

    /// The write that follows a step's read. A write to a log file waits until no flush is in flight.
    pub fn next_write(&mut self, is_log_idle: bool) -> Option<(FileName, Action)> {
        let (file, gap) = self.step.as_ref().filter(|_| is_log_idle || !self.blocks_flushes())?;
        let write = Action::Write { offset: block_start(gap.start), bytes: self.blocks.take()?, sync: true };
        self.is_writing = true;
        Some((*file, write))
    }

    /// Starts a step. Reading first preserves live bytes that share a block with dead ones, and avoids
    /// writing ranges that are already zero.
    pub fn next_read(&mut self) -> Option<(FileName, Action)> {
        if self.step.is_some() || self.is_suspended {
            return None;
        }
        let target = self.log.front_mut().filter(|_| !self.awaits_checkpoint).or(self.files.front_mut())?;
        let (file, gap) = self.step.insert((target.file, target.gap()));
        let offset = block_start(gap.start);
        let end = gap.end.next_multiple_of(BLOCK_BYTES as u64);
        Some((*file, Action::Read { offset, bytes: (end - offset) as usize }))
    }

    fn take_step(&mut self) -> (&mut Target, Range<u64>) {
        let (file, gap) = self.step.take().expect("a step is under way");
        let queue = if file.kind == FileKind::Wal { &mut self.log } else { &mut self.files };
        (queue.front_mut().expect("a step belongs to the first target"), gap)
    }

    /// Handles the completion of a step's read or write.
    pub fn step_done(&mut self, mut read: Vec<u8>) {
        let was_writing = std::mem::take(&mut self.is_writing);
        let (target, gap) = self.take_step();
        let start = gap.start as usize % BLOCK_BYTES;
        let dead = start..read.len().min(start + (gap.end - gap.start) as usize);
        if target.remaining.start != gap.start {
            // A flush has overwritten the start of the range meanwhile, so the step is dropped.
        } else if !was_writing && dead.is_empty() {
            // The file ends here, or is unreadable.
            target.remaining.end = 0;
            target.kept.clear();
        } else if was_writing || read[dead.clone()] == vec![0; dead.len()] {
            target.remaining.start = gap.end;
        } else {
            read[dead].fill(0);
            read.resize(read.len().next_multiple_of(BLOCK_BYTES), 0);
            self.step = Some((target.file, gap));
            self.blocks = Some(read);
        }
    }

    /// A failed step is retried later, but a file whose read has failed permanently is skipped. Returns
    /// whether the file was skipped.
    pub fn step_failed(&mut self, is_permanent: bool) -> bool {
        let was_writing = std::mem::take(&mut self.is_writing);
        let skips_file = !was_writing && is_permanent;
        if skips_file {
            self.step_done(Vec::new());
            self.skip_file();
        }
        self.step = None;
        skips_file
    }

    /// Drops finished targets. Call this before asking for the next operation.
    pub fn advance(&mut self, removals: &Removals, now: u64) {
        if self.step.is_none() {
            let is_finished = |target: &mut Target| target.gap().is_empty();
            for queue in [&mut self.log, &mut self.files] {
                while queue.front_mut().is_some_and(is_finished) {
                    queue.pop_front();
                }
            }
        }
        let is_done =
            !self.awaits_checkpoint && self.log.is_empty() && self.files.is_empty() && !removals.is_awaited();
        if let Some(started_at) = self.started_at.take_if(|_| is_done) {
            self.finished += 1;
            // The cooldown leaves most of the disk's time to the streams, even if erasures are frequent.
            self.cooldown_until = now + (4 * (now - started_at)).min(60 * SECOND);
        }
    }
}
