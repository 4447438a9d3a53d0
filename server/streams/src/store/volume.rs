//! A volume at work: its log grows, checkpoints are written, roots name them, and old files go. One such
//! operation is in flight at a time, beside the log's own.

use super::background_io::{Appender, FileSet};
use super::checkpoint::{Checkpoint, Cursor, STATE_KINDS, Written};
use super::flush::Record;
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

/// What has changed is in a checkpoint after so long, however little it is.
const CHECKPOINT_NANOS: u64 = 30 * SECOND;
/// What has failed is tried again after so long.
const RETRY_NANOS: u64 = SECOND / 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Job {
    Growth,
    Checkpoint,
    Root,
    Tidying,
    Scrub,
}

#[derive(Debug, Default)]
pub struct Volume {
    /// As both copies have it.
    pub root: Root,
    pub wal: Wal,
    pub segments: Segments,
    /// The length of the last full checkpoint. With 0, the next checkpoint must be a full one.
    pub full_state_bytes: u64,
    /// Nothing is written any more.
    pub has_failed: bool,
    /// Messages are refused until a checkpoint has found room.
    pub is_full: bool,
    /// The room of removed messages is to be given back without waiting for a checkpoint.
    pub wants_room: bool,
    pub retry_at: Option<u64>,
    /// Since when something is not in a checkpoint.
    pub changed_since: Option<u64>,
    pub checkpoints: u64,
    /// Streams that have records for the next flush.
    pub waiting: VecDeque<u64>,
    pub witnesses: VecDeque<(u64, Record<'static>)>,
    /// The checkpoint under way, the streams that it has yet to save, and those that wait for its writes.
    pub checkpoint: Option<Checkpoint>,
    pub unsaved: BTreeMap<u64, Cursor>,
    pub throttled: BTreeSet<u64>,
    /// Streams whose deletion the next checkpoint records.
    pub deleted: Vec<(u64, UsageChanges)>,
    /// The segments being compacted, and for each stream the key of the next chunk to look at.
    pub compacting: BTreeSet<u64>,
    pub relocating: BTreeMap<u64, u64>,
    /// By segment: dead bodies with their streams, which can be punched out if the disk fills up.
    pub retired: BTreeMap<u64, Vec<(u64, Retired)>>,
    /// How many of their bytes were added since the last checkpoint began.
    retired_bytes: u64,
    /// Nothing depends on these.
    pub tidying: VecDeque<(FileName, Action)>,
    pub scrub: Scrub,
    /// Scrubs and checkpoints take turns.
    has_just_scrubbed: bool,
    /// Encryption was turned on, and the operator has not been told yet that all older data is encrypted.
    pub is_converting: bool,
    growth: Option<FileSet<1>>,
    /// The next root, and which copy is next.
    rooting: Option<(Root, u64)>,
    flight: Option<(Job, FileName)>,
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
        !plain.is_empty()
            && self.segments.0.keys().take(1).chain([&self.root.state]).any(|own| plain.contains(own))
    }

    fn checkpoint_due(&self) -> Option<u64> {
        let delay = match (self.scrub.is_stopping(), self.is_converting) {
            (true, _) => 0,
            (false, true) => SECOND,
            (false, false) => CHECKPOINT_NANOS,
        };
        earliest([self.changed_since.map(|since| since + delay), self.scrub.due()])
    }

    /// Removes a file of an earlier checkpoint. It is overwritten first if it may hold erased data, or data
    /// that should be encrypted.
    pub fn discard(&mut self, file: FileName) {
        if self.scrub.is_requested() || file.number <= self.root.plain_checkpoint() || self.scrub.has(file) {
            self.scrub.shred(file);
        } else {
            self.tidying.push_back((file, Action::Remove));
        }
    }

    pub fn takes_messages(&self) -> Result<()> {
        READ_ONLY.when(self.has_failed)?;
        DISK_FULL.when(self.is_full)
    }

    /// Whether what is left of the log is for purges and deletes alone.
    pub fn is_cramped(&self, sizes: Sizes) -> bool {
        self.is_full
            && self.wal.room(&self.root, sizes, true) == 0
            && self.wal.room(&self.root, sizes, false) <= sizes.wal_bytes / 4
    }

    /// Whether all is in a checkpoint, or will not come to be.
    pub fn is_at_rest(&self) -> bool {
        let is_saved = self.changed_since.is_none()
            && self.checkpoint.is_none()
            && self.waiting.is_empty()
            && !self.scrub.delays_stop()
            && self.wal.is_idle()
            && self.wal.unsynced_since.is_none();
        self.flight.is_none() && (is_saved || self.has_failed || self.retry_at.is_some())
    }

    pub fn sync_due(&self, policy: SyncPolicy) -> Option<u64> {
        Some(self.wal.unsynced_since? + if self.is_full { 0 } else { policy.patience()? })
    }

    pub fn due(&self, policy: SyncPolicy) -> Option<u64> {
        let of_log = earliest([self.wal.vouch_due, self.sync_due(policy)])
            .filter(|_| self.wal.is_idle() && !self.scrub.holds_log());
        let of_checkpoint = self.checkpoint_due().filter(|_| self.checkpoint.is_none());
        earliest([of_log, self.retry_at.or(of_checkpoint), self.shrink_due()]).filter(|_| !self.has_failed)
    }

    fn shrink_due(&self) -> Option<u64> {
        let is_idle = self.changed_since.is_none() && self.checkpoint.is_none() && self.flight.is_none();
        self.wal.shrink_due().filter(|_| is_idle && self.retry_at.is_none() && !self.scrub.is_active())
    }

    /// Gives up a file of an idle log, after a checkpoint if that is needed.
    pub fn shrink_log(&mut self, now: u64) {
        let is_busy = self.rooting.is_some() || self.growth.is_some() || !self.tidying.is_empty();
        if is_busy || self.shrink_due().is_none_or(|due| due > now) {
            return;
        }
        if self.wal.written.number > self.root.checkpointed.number {
            return self.changed_since = Some(0);
        }
        let mut root = self.root.clone();
        root.wal.pop();
        self.wal.shrink();
        self.begin_root(root);
    }

    pub fn take_retired(&mut self, stream: u64, chunks: &mut Chunks) {
        for retired in std::mem::take(&mut chunks.retired) {
            self.retired_bytes += retired.bytes;
            self.retired.entry(retired.place.segment).or_default().push((stream, retired));
        }
    }

    pub fn wants_checkpoint(&self, sizes: Sizes, is_urgent: bool, now: u64) -> bool {
        let is_large = self.wal.bytes.max(self.retired_bytes) >= sizes.checkpoint_bytes;
        let is_due = self.changed_since.is_some() && (is_urgent || is_large)
            || self.checkpoint_due().is_some_and(|due| due <= now);
        let frees_log = self.wal.starving.is_some() && self.wal.wanted(&self.root, sizes).is_none();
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
        let scrubs = !self.is_full && self.scrub.due().is_some_and(|due| due <= now);
        let is_full = self.full_state_bytes == 0
            || scrubs
            || self.root.state <= self.root.plain_checkpoint()
            || self.root.state_bytes > bytes_max;
        let checkpoint = self.checkpoint.insert(Checkpoint::new(&self.root, self.wal.written, is_full));
        if scrubs {
            checkpoint.needed = Some(BTreeMap::new());
            self.scrub.begin(self.wal.extents(&self.root), now);
        }
        for (stream, changes) in self.deleted.drain(..) {
            checkpoint.put_deletion(stream);
            self.segments.apply(changes);
        }
        (self.unsaved, self.changed_since, self.wal.bytes, self.retired_bytes) = (streams, None, 0, 0);
    }

    /// The next operation in the background, if none is in flight.
    pub fn next(&mut self, sizes: Sizes, now: u64) -> Option<Operation> {
        if self.flight.is_some() {
            return None;
        }
        // Before all else: what is removed may have the name of what is made next.
        let (job, (file, action)) = match self.tidying.pop_front() {
            Some(step) => (Job::Tidying, step),
            None if self.scrub.is_active() => self.next_while_scrubbing(sizes, now)?,
            None if self.retry_at.is_some() => return None,
            None => self.next_step(sizes)?,
        };
        self.flight = Some((job, file));
        Some(Operation { tag: Tag::Upkeep(self.root.volume), file, action })
    }

    fn next_while_scrubbing(&mut self, sizes: Sizes, now: u64) -> Option<(Job, (FileName, Action))> {
        if let Some(write) = self.scrub.next_write(self.wal.is_idle()) {
            return Some((Job::Scrub, write));
        }
        self.scrub.advance(now);
        let removal = self.scrub.next_removal(self.is_full);
        if !self.scrub.is_active() {
            // The next root records that.
            self.changed_since.get_or_insert(now);
        }
        if removal.is_some() || self.retry_at.is_some() {
            return Some((Job::Tidying, removal?));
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

    fn next_step(&mut self, sizes: Sizes) -> Option<(Job, (FileName, Action))> {
        if let Some((root, copy)) = &self.rooting {
            return Some((Job::Root, root.write(*copy)));
        }
        // On a full disk a checkpoint comes first: it frees files of the log.
        if self.growth.is_none()
            && !self.is_full
            && let Some(bytes) = self.wal.wanted(&self.root, sizes)
        {
            let file = FileKind::Wal.named(self.root.volume, self.root.wal.len() as u64);
            self.growth = Some(FileSet::new([Appender::zeros(file, bytes)]));
        }
        let mut root;
        if let Some(growth) = &mut self.growth {
            if let Some(step) = growth.next(true) {
                return Some((Job::Growth, step));
            }
            root = self.root.clone();
            root.wal.push(growth.files[0].length);
        } else {
            let checkpoint = self.checkpoint.as_mut()?;
            if self.unsaved.is_empty() {
                checkpoint.complete(&self.segments);
            }
            let step = checkpoint.next_operation();
            if step.is_some() || !self.unsaved.is_empty() {
                return Some((Job::Checkpoint, step?));
            }
            root = self.root.clone();
            checkpoint.enter_in(&mut root);
        }
        self.begin_root(root);
        self.next_step(sizes)
    }

    fn begin_root(&mut self, mut root: Root) {
        (root.generation, root.durable) = (root.generation + 1, self.wal.durable);
        root.needs_scrub = self.scrub.is_owed();
        self.rooting = Some((root, 0));
    }

    /// Returns the chunks of a checkpoint that counts from now on. The error is for the operator.
    pub fn on_write_complete(
        &mut self,
        result: std::result::Result<Vec<u8>, Failure>,
        sizes: Sizes,
        now: u64,
    ) -> std::result::Result<Option<Vec<Written>>, String> {
        let (job, file) = self.flight.take().expect("it was in flight");
        let failure = match result {
            Ok(read) if job == Job::Scrub => {
                self.scrub.step_done(read);
                return Ok(None);
            }
            Ok(_) => return Ok(if job == Job::Root { self.rooted(sizes) } else { None }),
            Err(failure) => failure,
        };
        match job {
            Job::Tidying => return Err(format!("{file}: {failure}")),
            Job::Root => {}
            Job::Scrub => {
                if self.scrub.step_failed(matches!(failure, Failure::Broken(_))) {
                    return Err(format!("cannot overwrite the deleted data in {file}: {failure}"));
                }
            }
            Job::Growth => {
                self.growth = None;
                self.tidying.push_back((file, Action::Remove));
            }
            Job::Checkpoint => {
                let checkpoint = self.checkpoint.take().expect("it was being written");
                self.tidying.extend(checkpoint.created_files().map(|file| (file, Action::Remove)));
                self.scrub.checkpoint_failed();
                // The streams have forgotten which of their changes were in it.
                (self.full_state_bytes, self.unsaved) = (0, BTreeMap::new());
                (self.changed_since, self.wal.bytes) = (Some(now), sizes.checkpoint_bytes);
            }
        }
        Err(format!("{file}: {}", self.record_failure(&failure, now)))
    }

    /// Returns what that means.
    pub fn record_failure(&mut self, failure: &Failure, now: u64) -> String {
        self.retry_at = Some(now + RETRY_NANOS);
        match failure {
            Failure::Broken(_) => self.has_failed = true,
            Failure::Full => (self.is_full, self.wants_room) = (true, true),
            Failure::Busy => return format!("{failure}; the store will retry"),
        }
        let until = if self.has_failed {
            "are read-only until a restart"
        } else {
            "refuse messages until disk space is freed"
        };
        format!("{failure}; the streams of volume {} {until}", self.root.volume)
    }

    fn rooted(&mut self, sizes: Sizes) -> Option<Vec<Written>> {
        let (root, copy) = self.rooting.take().expect("it was being written");
        if copy == 0 {
            self.rooting = Some((root, 1));
            return None;
        }
        let before = std::mem::replace(&mut self.root, root);
        self.wal.starving = None;
        if self.growth.take().is_some() {
            self.wal.lasts.push(0);
            return None;
        }
        if self.root.wal.len() < before.wal.len() {
            let file = FileKind::Wal.named(before.volume, self.root.wal.len() as u64);
            self.tidying.extend([(file, Action::Remove), (file, Action::SyncDirectory)]);
            return None;
        }
        let mut checkpoint = self.checkpoint.take().expect("a root names other log files or a checkpoint");
        for number in self.segments.remove_unused() {
            self.retired.remove(&number);
            SEGMENT_KINDS.into_iter().for_each(|kind| self.discard(kind.named(before.volume, number)));
        }
        if checkpoint.is_full {
            self.full_state_bytes = self.root.state_bytes;
            for kind in STATE_KINDS.into_iter().filter(|_| before.state > 0) {
                self.discard(kind.named(before.volume, before.state));
            }
        }
        if let Some(mut needed) = checkpoint.needed.take() {
            // A stream that is being deleted may keep a segment of which nothing is needed.
            self.segments.0.keys().for_each(|&number| _ = needed.entry(number).or_default());
            self.scrub.checkpointed(before.volume, needed, &mut self.segments);
        }
        if self.relocating.is_empty() {
            self.compacting = self.segments.to_compact(sizes.checkpoint_bytes, self.root.plain_checkpoint());
        }
        // The streams report their use of the new segment to the next checkpoint.
        checkpoint.segment().into_iter().for_each(|(number, bytes)| self.segments.add(number, bytes));
        (self.is_full, self.checkpoints) = (false, self.checkpoints + 1);
        Some(checkpoint.written)
    }
}
