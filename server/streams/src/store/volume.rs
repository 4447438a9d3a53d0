//! A running volume and its background I/O: growing the log, writing checkpoints and roots, scrubbing, and
//! removing old files. One such operation is in flight at a time, in addition to the log's flush.

use super::background_io::{Appender, FileSet};
use super::checkpoint::{Checkpoint, Cursor, STATE_KINDS, Written};
use super::flush::Record;
use super::headroom::{Headroom, Shortage};
use super::removals::Removals;
use super::root::Root;
use super::scrub::Scrub;
use super::segments::{SEGMENT_KINDS, Segments};
use super::wal::Wal;
use crate::base::disk::{Action, Failure, FileKind, FileName, Operation, Tag};
use crate::base::error::{DISK_FULL, READ_ONLY, Result};
use crate::base::scheduler::earliest;
use crate::base::settings::{Sizes, SyncPolicy};
use crate::base::time::SECOND;
use crate::index::chunks::{Chunks, Retired, UsageChanges};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A checkpoint begins at most this long after a change, however small the change is.
const CHECKPOINT_NANOS: u64 = 30 * SECOND;
/// The delay before a failed operation is retried.
const RETRY_NANOS: u64 = SECOND / 2;

/// The purpose of a background operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Job {
    /// Fills a new log file with zeros.
    Growth,
    Checkpoint,
    Root,
    Cleanup,
    Removal,
    Scrub,
}

/// A root whose two copies are being written.
#[derive(Debug)]
struct PendingRoot {
    root: Root,
    /// The copy to write next: 0, then 1.
    copy: u64,
}

/// All times are monotonic, in nanoseconds.
#[derive(Debug, Default)]
pub struct Volume {
    /// The root that is synced in both copies.
    pub root: Root,
    pub wal: Wal,
    pub segments: Segments,
    /// The length of the last full checkpoint. With 0, the next checkpoint must be a full one.
    pub full_state_bytes: u64,
    /// The disk has failed or the volume is damaged. The volume is read-only until a restart.
    pub has_failed: bool,
    /// The disk is full. Messages are refused until a checkpoint succeeds.
    pub is_full: bool,
    pub headroom: Headroom,
    /// The space of removed messages should be freed by punching holes, without waiting for a checkpoint.
    pub should_punch_holes: bool,
    /// After a failure: when to retry.
    pub retry_at: Option<u64>,
    /// The time of the oldest change that no checkpoint covers. `Some(0)` requests a checkpoint soon.
    pub changed_since: Option<u64>,
    /// For metrics: the number of completed checkpoints.
    pub checkpoints: u64,
    /// Streams that have records for the next flush.
    pub waiting: VecDeque<u64>,
    /// Witness records for the next flushes, with their streams' numbers.
    pub witnesses: VecDeque<(u64, Record<'static>)>,
    /// The checkpoint in progress.
    pub checkpoint: Option<Checkpoint>,
    /// The streams that the checkpoint has yet to save.
    pub unsaved: BTreeMap<u64, Cursor>,
    /// The streams that wait for the checkpoint's writes to catch up.
    pub throttled: BTreeSet<u64>,
    /// Streams whose deletion the next checkpoint records.
    pub deleted: Vec<(u64, UsageChanges)>,
    /// The segments being compacted.
    pub compacting: BTreeSet<u64>,
    /// For each stream that is moving its chunks out of those segments: the key of the next chunk to check.
    pub relocating: BTreeMap<u64, u64>,
    /// By segment: dead bodies with their streams, which can be punched out if the disk fills up.
    pub retired: BTreeMap<u64, Vec<(u64, Retired)>>,
    /// The bytes added to `retired` since the last checkpoint began.
    retired_bytes: u64,
    /// Queued cleanup operations, such as punching holes. No other work depends on their success.
    pub cleanup_queue: VecDeque<(FileName, Action)>,
    pub removals: Removals,
    pub scrub: Scrub,
    /// Makes scrub reads alternate with other background operations.
    has_just_scrubbed: bool,
    /// Encryption was turned on, and the server has not logged yet that all older data is encrypted.
    pub is_converting: bool,
    /// The log file being added.
    growth: Option<FileSet<1>>,
    pending_root: Option<PendingRoot>,
    in_flight: Option<(Job, FileName)>,
}

impl Volume {
    pub fn new(root: Root) -> Volume {
        let mut volume = Volume { root, ..Volume::default() };
        if volume.root.needs_scrub {
            volume.scrub.request(0);
        }
        volume
    }

    /// Whether an encrypted volume has a state or segments from before encryption was turned on.
    pub fn has_plain_files(&self) -> bool {
        let plain = 1..=self.root.plain_checkpoint();
        if plain.is_empty() {
            return false;
        }
        let oldest_segment = self.segments.0.keys().next();
        oldest_segment.is_some_and(|number| plain.contains(number))
            || plain.contains(&self.root.state)
            || self.removals.files().any(|file| file.kind != FileKind::Wal && plain.contains(&file.number))
    }

    /// Returns true once, when the last data from before encryption was turned on has been overwritten.
    pub fn finish_conversion(&mut self) -> bool {
        let is_finished = self.is_converting
            && !(self.root.needs_scrub || self.scrub.needs_scrub_at_start() || self.has_plain_files());
        self.is_converting &= !is_finished;
        is_finished
    }

    fn checkpoint_due(&self) -> Option<u64> {
        let delay = if self.scrub.is_stopping() {
            0
        } else if self.is_converting || self.headroom.shortage > Shortage::None {
            SECOND
        } else {
            CHECKPOINT_NANOS
        };
        earliest([self.changed_since.map(|since| since + delay), self.scrub.due()])
    }

    /// Removes a file of an earlier checkpoint.
    fn discard(&mut self, file: FileName) {
        self.cleanup_queue.retain(|&(other, _)| other != file);
        self.removals.push(file);
        if self.scrub.forget(file) {
            self.removals.await_all();
        }
    }

    /// Returns the error for publishers if the volume refuses messages.
    pub fn check_accepts_messages(&self) -> Result<()> {
        READ_ONLY.when(self.has_failed)?;
        DISK_FULL.when(self.is_full)
    }

    /// Whether the disk is full and the rest of the log is reserved for purges and deletes.
    pub fn is_log_reserved(&self, sizes: Sizes) -> bool {
        self.is_full
            && self.wal.room(&self.root, sizes, true) == 0
            && self.wal.room(&self.root, sizes, false) <= sizes.wal_bytes / 4
    }

    /// Whether the next record does not fit into the log, and the disk is too full for the log to grow.
    pub fn is_log_blocked(&self) -> bool {
        self.is_full && self.wal.needed_file_bytes.is_some() && self.wal.is_idle()
    }

    /// Whether the server may stop: everything is in a checkpoint, or a failure prevents that.
    pub fn can_stop(&self) -> bool {
        let is_saved = self.changed_since.is_none()
            && self.checkpoint.is_none()
            && self.waiting.is_empty()
            && !self.scrub.delays_stop()
            && self.wal.is_idle()
            && self.wal.unsynced_since.is_none();
        self.in_flight.is_none() && (is_saved || self.has_failed || self.retry_at.is_some())
    }

    /// When the unsynced flushes must be synced. On a full disk that is at once.
    pub fn sync_due(&self, policy: SyncPolicy) -> Option<u64> {
        let since = self.wal.unsynced_since?;
        let delay = if self.is_full { 0 } else { policy.unsynced_nanos_max()? };
        Some(since + delay)
    }

    /// When the volume next has timed work.
    pub fn due(&self, policy: SyncPolicy) -> Option<u64> {
        let log_due = earliest([self.wal.sync_marker_due, self.sync_due(policy)])
            .filter(|_| self.wal.is_idle() && !self.scrub.blocks_flushes());
        let checkpoint_due = self.checkpoint_due().filter(|_| self.checkpoint.is_none());
        earliest([log_due, self.retry_at.or(checkpoint_due), self.shrink_due(), self.headroom.due()])
            .filter(|_| !self.has_failed)
    }

    fn shrink_due(&self) -> Option<u64> {
        let is_idle = self.changed_since.is_none() && self.checkpoint.is_none() && self.in_flight.is_none();
        self.wal.shrink_due().filter(|_| is_idle && self.retry_at.is_none() && !self.scrub.is_active())
    }

    /// Removes the last file of an idle log. Requests a checkpoint first if some flush is not in one yet.
    pub fn shrink_log(&mut self, now: u64) {
        let is_busy = self.pending_root.is_some() || self.growth.is_some() || !self.cleanup_queue.is_empty();
        if is_busy || self.shrink_due().is_none_or(|due| due > now) {
            return;
        }
        if self.wal.written.number > self.root.checkpointed.number {
            self.changed_since = Some(0);
            return;
        }
        let mut root = self.root.clone();
        root.wal.pop();
        self.wal.shrink();
        self.begin_root(root);
    }

    /// Asks for the free space of the disk, if that is due.
    pub fn measure_space(&mut self, now: u64) {
        let measurement = (FileKind::Root.named(self.root.volume, 0), Action::SyncDirectory);
        if self.headroom.begin_measurement(self.wal.flushes, now)
            && self.cleanup_queue.back() != Some(&measurement)
        {
            self.cleanup_queue.push_back(measurement);
        }
    }

    /// Takes over a stream's list of dead bodies.
    pub fn take_retired(&mut self, stream: u64, chunks: &mut Chunks) {
        for retired in std::mem::take(&mut chunks.retired) {
            self.retired_bytes += retired.bytes;
            self.retired.entry(retired.place.segment).or_default().push((stream, retired));
        }
    }

    /// Whether a checkpoint should begin now.
    pub fn wants_checkpoint(&self, sizes: Sizes, is_urgent: bool, now: u64) -> bool {
        let is_large = self.wal.bytes.max(self.retired_bytes) >= sizes.checkpoint_bytes;
        let is_due = (self.changed_since.is_some() && (is_urgent || is_large))
            || self.checkpoint_due().is_some_and(|due| due <= now);
        // A flush waits for a file and the log may not grow, so only a checkpoint can free one.
        let frees_log =
            self.wal.needed_file_bytes.is_some() && self.wal.next_file_bytes(&self.root, sizes).is_none();
        self.checkpoint.is_none() && self.retry_at.is_none() && (is_due || frees_log || self.is_full)
    }

    /// `live_bytes` is an upper estimate of what a full checkpoint would write to the state.
    pub fn begin_checkpoint(
        &mut self,
        streams: BTreeMap<u64, Cursor>,
        live_bytes: u64,
        sizes: Sizes,
        now: u64,
    ) {
        let bytes_max = 2 * self.full_state_bytes.min(live_bytes) + sizes.wal_bytes / 2;
        // On a full disk, the smallest checkpoint has the best chance to free space.
        let starts_scrub = !self.is_full && self.scrub.due().is_some_and(|due| due <= now);
        let is_full_checkpoint = self.full_state_bytes == 0
            || starts_scrub
            || self.root.state <= self.root.plain_checkpoint()
            || self.root.state_bytes > bytes_max;
        let checkpoint =
            self.checkpoint.insert(Checkpoint::new(&self.root, self.wal.written, is_full_checkpoint));
        if starts_scrub {
            checkpoint.needed = Some(BTreeMap::new());
            self.scrub.begin(self.wal.extents(&self.root), now);
        }
        for (stream, changes) in self.deleted.drain(..) {
            checkpoint.put_deletion(stream);
            self.segments.apply(changes);
        }
        self.unsaved = streams;
        self.changed_since = None;
        self.wal.bytes = 0;
        self.retired_bytes = 0;
    }

    /// Starts the next background operation. Returns `None` if one is in flight or there is nothing to do.
    pub fn next(&mut self, sizes: Sizes, now: u64) -> Option<Operation> {
        if self.in_flight.is_some() {
            return None;
        }
        if self.retry_at.is_none() {
            self.removals.set_postponed(false);
        }
        let may_remove = self.removals.is_urgent() || !self.scrub.is_suspended();
        let removes_first = self.removals.is_urgent()
            || may_remove && self.removals.has_turn() && !self.scrub.blocks_flushes();
        let other = if removes_first { None } else { self.next_besides_removals(sizes, now) };
        let (job, (file, action)) = match other {
            Some(step) => {
                self.removals.give_way();
                step
            }
            None if may_remove => (Job::Removal, (self.removals.begin_step()?, Action::Remove)),
            None => return None,
        };
        self.in_flight = Some((job, file));
        Some(Operation { tag: Tag::Upkeep(self.root.volume), file, action })
    }

    fn next_besides_removals(&mut self, sizes: Sizes, now: u64) -> Option<(Job, (FileName, Action))> {
        match self.cleanup_queue.pop_front() {
            Some(step) => Some((Job::Cleanup, step)),
            None if self.scrub.is_active() => self.next_while_scrubbing(sizes, now),
            None if self.retry_at.is_some() => None,
            None => self.next_step(sizes),
        }
    }

    fn next_while_scrubbing(&mut self, sizes: Sizes, now: u64) -> Option<(Job, (FileName, Action))> {
        if let Some(write) = self.scrub.next_write(self.wal.is_idle()) {
            return Some((Job::Scrub, write));
        }
        self.scrub.advance(&self.removals, now);
        if !self.scrub.is_active() {
            // Request a checkpoint, whose root records that the scrub has finished.
            self.changed_since.get_or_insert(now);
        }
        if self.retry_at.is_some() {
            return None;
        }
        if (std::mem::take(&mut self.has_just_scrubbed) || self.is_full)
            && let Some(step) = self.next_step(sizes)
        {
            return Some(step);
        }
        self.has_just_scrubbed = true;
        let read = if self.is_full { None } else { self.scrub.next_read() };
        read.map(|read| (Job::Scrub, read)).or_else(|| self.next_step(sizes))
    }

    /// The next operation for a pending root, a new log file or the checkpoint, in that order of priority.
    fn next_step(&mut self, sizes: Sizes) -> Option<(Job, (FileName, Action))> {
        if let Some(PendingRoot { root, copy }) = &self.pending_root {
            return Some((Job::Root, root.write(*copy)));
        }
        // On a full disk a checkpoint comes first: it frees files of the log.
        if self.growth.is_none()
            && !self.is_full
            && let Some(bytes) = self.wal.next_file_bytes(&self.root, sizes)
        {
            let file = FileKind::Wal.named(self.root.volume, self.root.wal.len() as u64);
            self.growth = Some(FileSet::new([Appender::zeros(file, bytes)]));
        }
        let flush_bytes = self.wal.recent_flush_bytes as u64;
        let mut root;
        if let Some(growth) = &mut self.growth {
            if let Some(step) = growth.next(true, flush_bytes) {
                return Some((Job::Growth, step));
            }
            root = self.root.clone();
            root.wal.push(growth.files[0].length);
        } else {
            let checkpoint = self.checkpoint.as_mut()?;
            if self.unsaved.is_empty() {
                checkpoint.complete(&self.segments);
            }
            let step = checkpoint.next_operation(flush_bytes);
            if step.is_some() || !self.unsaved.is_empty() {
                return Some((Job::Checkpoint, step?));
            }
            root = self.root.clone();
            checkpoint.record_in_root(&mut root);
        }
        self.begin_root(root);
        self.next_step(sizes)
    }

    fn begin_root(&mut self, mut root: Root) {
        root.generation += 1;
        root.durable = self.wal.durable;
        root.needs_scrub = self.scrub.needs_scrub_at_start();
        self.pending_root = Some(PendingRoot { root, copy: 0 });
    }

    /// Handles the result of a background operation. If that made a checkpoint durable, returns the chunks
    /// that the checkpoint wrote. The error is a message for the operator.
    pub fn on_write_complete(
        &mut self,
        result: std::result::Result<Vec<u8>, Failure>,
        sizes: Sizes,
        now: u64,
    ) -> std::result::Result<Option<Vec<Written>>, String> {
        let (job, file) = self.in_flight.take().expect("it was in flight");
        let failure = match result {
            Ok(read) if job == Job::Scrub => {
                self.scrub.step_done(read);
                return Ok(None);
            }
            Ok(_) if job == Job::Root => return Ok(self.on_root_written(sizes)),
            Ok(rest) if job == Job::Removal => {
                if rest.is_empty() {
                    self.removals.pop();
                }
                return Ok(None);
            }
            Ok(measured) => {
                self.headroom.on_measured(&measured, &self.segments);
                return Ok(None);
            }
            Err(failure) => failure,
        };
        match job {
            Job::Cleanup => return Err(format!("{file}: {failure}")),
            Job::Removal if failure == Failure::Busy => self.removals.set_postponed(true),
            Job::Removal => {
                self.removals.pop();
                self.scrub.skip_file();
                return Err(format!("cannot remove {file}: {failure}; erasures wait for a restart"));
            }
            Job::Root => {}
            Job::Scrub => {
                if self.scrub.step_failed(matches!(failure, Failure::Broken(_))) {
                    return Err(format!("cannot overwrite the deleted data in {file}: {failure}"));
                }
            }
            Job::Growth => {
                self.growth = None;
                self.removals.push_urgent(file);
            }
            Job::Checkpoint => {
                let checkpoint = self.checkpoint.take().expect("it was being written");
                checkpoint.created_files().for_each(|file| self.removals.push_urgent(file));
                self.scrub.checkpoint_failed();
                // The streams have already marked their changes as saved, so the next checkpoint must be a
                // full one.
                self.full_state_bytes = 0;
                self.unsaved = BTreeMap::new();
                self.changed_since = Some(now);
                self.wal.bytes = sizes.checkpoint_bytes;
            }
        }
        Err(format!("{file}: {}", self.record_failure(&failure, now)))
    }

    /// Records a disk failure and schedules a retry. Returns the failure and its consequence, for the
    /// operator.
    pub fn record_failure(&mut self, failure: &Failure, now: u64) -> String {
        self.retry_at = Some(now + RETRY_NANOS);
        match failure {
            Failure::Broken(_) => self.has_failed = true,
            Failure::Full => {
                self.is_full = true;
                self.should_punch_holes = true;
            }
            Failure::Busy => return format!("{failure}; the store will retry"),
        }
        let consequence = if self.has_failed {
            "are read-only until a restart"
        } else {
            "refuse messages until disk space is freed"
        };
        format!("{failure}; the streams of volume {} {consequence}", self.root.volume)
    }

    /// Once both copies are written, the pending root takes effect. If it completes a checkpoint, this
    /// returns the chunks that the checkpoint wrote.
    fn on_root_written(&mut self, sizes: Sizes) -> Option<Vec<Written>> {
        let PendingRoot { root, copy } = self.pending_root.take().expect("it was being written");
        if copy == 0 {
            self.pending_root = Some(PendingRoot { root, copy: 1 });
            return None;
        }
        let before = std::mem::replace(&mut self.root, root);
        self.wal.needed_file_bytes = None;
        if self.growth.take().is_some() {
            self.wal.last_flushes.push(0);
            return None;
        }
        if self.root.wal.len() < before.wal.len() {
            let file = FileKind::Wal.named(before.volume, self.root.wal.len() as u64);
            self.removals.push_urgent(file);
            self.cleanup_queue.push_back((file, Action::SyncDirectory));
            return None;
        }
        let mut checkpoint = self.checkpoint.take().expect("a root names other log files or a checkpoint");
        for number in self.segments.remove_unused() {
            self.retired.remove(&number);
            for kind in SEGMENT_KINDS {
                self.discard(kind.named(before.volume, number));
            }
        }
        if checkpoint.is_full {
            self.full_state_bytes = self.root.state_bytes;
            if before.state > 0 {
                for kind in STATE_KINDS {
                    self.discard(kind.named(before.volume, before.state));
                }
            }
        }
        if let Some(mut needed) = checkpoint.needed.take() {
            // A stream that is being deleted may keep a segment of which nothing is needed.
            for &number in self.segments.0.keys() {
                needed.entry(number).or_default();
            }
            self.scrub.on_checkpoint_durable(before.volume, needed, &mut self.segments);
            self.removals.await_all();
        }
        if self.relocating.is_empty() {
            self.compacting = self.segments.to_compact(sizes.checkpoint_bytes, self.root.plain_checkpoint());
        }
        // The streams report their use of the new segment to the next checkpoint.
        if let Some((number, bytes)) = checkpoint.segment() {
            self.segments.add(number, bytes);
        }
        self.is_full = false;
        self.checkpoints += 1;
        Some(checkpoint.written)
    }
}
