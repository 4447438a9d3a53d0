//! A volume at work: its log grows, checkpoints are written, roots name them, and old files go. One such
//! operation is in flight at a time, beside the log's own.

use super::background_io::{Content, Script};
use super::checkpoint::{Checkpoint, Extent, Layout, SEGMENT_KINDS, STATE_KINDS};
use super::disk::{Action, Failure, FileKind, FileName, Operation, Tag};
use super::root::Root;
use super::wal::Wal;
use crate::error::{DISK_FULL, READ_ONLY, Result};
use crate::scheduler::earliest;
use crate::settings::{Sizes, SyncPolicy};
use crate::time::SECOND;
use std::collections::{BTreeSet, VecDeque};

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
}

#[derive(Debug, Default)]
pub struct Volume {
    /// As both copies have it.
    pub root: Root,
    pub wal: Wal,
    pub layout: Layout,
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
    /// Streams that have an entry for the next flush, and those whose last entry no flush bears witness to.
    pub waiting: VecDeque<u64>,
    pub unwitnessed: BTreeSet<u64>,
    /// The checkpoint under way, and the streams that it has no picture of yet.
    pub checkpoint: Option<Checkpoint>,
    pub unpictured: BTreeSet<u64>,
    pub relocating: Vec<Extent>,
    /// Nothing depends on these.
    pub tidying: VecDeque<(FileName, Action)>,
    writing: Option<Script>,
    growth: Option<(Script, u64)>,
    /// The next root, and which copy is next.
    rooting: Option<(Root, u64)>,
    flight: Option<(Job, FileName)>,
}

impl Volume {
    pub fn new(root: Root) -> Volume {
        Volume { root, ..Volume::default() }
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
            && self.wal.is_idle()
            && self.wal.unsynced_since.is_none();
        self.flight.is_none() && (is_saved || self.has_failed || self.retry_at.is_some())
    }

    pub fn sync_due(&self, policy: SyncPolicy) -> Option<u64> {
        Some(self.wal.unsynced_since? + if self.is_full { 0 } else { policy.patience()? })
    }

    pub fn due(&self, policy: SyncPolicy) -> Option<u64> {
        let of_log = earliest([self.wal.vouch_due, self.sync_due(policy)]).filter(|_| self.wal.is_idle());
        let of_checkpoint =
            self.changed_since.filter(|_| self.checkpoint.is_none()).map(|since| since + CHECKPOINT_NANOS);
        earliest([of_log, self.retry_at.or(of_checkpoint), self.relocating.first().map(|_| 0)])
            .filter(|_| !self.has_failed)
    }

    pub fn wants_checkpoint(&self, sizes: Sizes, is_urgent: bool, now: u64) -> bool {
        // A large state is written less often, so that it is not most of what is written.
        let bytes = (2 * self.layout.state_bytes).clamp(sizes.checkpoint_bytes, 4 * sizes.checkpoint_bytes);
        let is_due = self
            .changed_since
            .is_some_and(|since| is_urgent || self.wal.bytes >= bytes || now >= since + CHECKPOINT_NANOS);
        let frees_log = self.wal.starving.is_some() && self.wal.wanted(&self.root, sizes).is_none();
        self.checkpoint.is_none() && self.retry_at.is_none() && (is_due || frees_log || self.is_full)
    }

    pub fn begin_checkpoint(&mut self, streams: BTreeSet<u64>) {
        self.checkpoint = Some(Checkpoint::new(&self.root, self.root.state + 1, self.wal.written));
        (self.unpictured, self.changed_since, self.wal.bytes) = (streams, None, 0);
    }

    /// The next operation in the background, if none is in flight.
    pub fn next(&mut self, sizes: Sizes) -> Option<Operation> {
        if self.flight.is_some() {
            return None;
        }
        // Before all else: what is removed may have the name of what is made next.
        let (job, (file, action)) = match self.tidying.pop_front() {
            Some(step) => (Job::Tidying, step),
            None if self.retry_at.is_some() => return None,
            None => self.next_step(sizes)?,
        };
        self.flight = Some((job, file));
        Some(Operation { tag: Tag::Upkeep(self.root.volume), file, action })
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
            self.growth = Some((Script::making([(file, Content::zeros(bytes))]), bytes));
        }
        let mut root;
        if let Some((script, bytes)) = &mut self.growth {
            if let Some(step) = script.next() {
                return Some((Job::Growth, step));
            }
            root = self.root.clone();
            root.wal.push(*bytes);
        } else {
            let checkpoint = self.checkpoint.as_mut().filter(|_| self.unpictured.is_empty())?;
            if let Some(step) = self.writing.get_or_insert_with(|| checkpoint.script(&self.layout)).next() {
                return Some((Job::Checkpoint, step));
            }
            root = self.root.clone();
            (root.state, root.checkpointed) = (checkpoint.number, checkpoint.mark);
        }
        (root.generation, root.durable) = (root.generation + 1, self.wal.durable);
        self.rooting = Some((root, 0));
        self.next_step(sizes)
    }

    /// Returns the chunks of a checkpoint that counts from now on. The error is for the operator.
    pub fn landed(
        &mut self,
        result: std::result::Result<(), Failure>,
        sizes: Sizes,
        now: u64,
    ) -> std::result::Result<Vec<(Extent, u64)>, String> {
        let (job, file) = self.flight.take().expect("it was in flight");
        let Err(failure) = result else {
            return Ok(if job == Job::Root { self.rooted(sizes) } else { Vec::new() });
        };
        match job {
            Job::Tidying => return Err(format!("{file}: {failure}")),
            Job::Root => {}
            Job::Growth => {
                self.growth = None;
                self.tidying.push_back((file, Action::Remove));
            }
            Job::Checkpoint => {
                let checkpoint = self.checkpoint.take().expect("it was being written");
                self.tidying.extend(checkpoint.files().map(|file| (file, Action::Remove)));
                (self.writing, self.changed_since, self.wal.bytes) =
                    (None, Some(now), 4 * sizes.checkpoint_bytes);
            }
        }
        Err(format!("{file}: {}", self.suffer(&failure, now)))
    }

    /// Returns what that means.
    pub fn suffer(&mut self, failure: &Failure, now: u64) -> String {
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

    fn rooted(&mut self, sizes: Sizes) -> Vec<(Extent, u64)> {
        let (root, copy) = self.rooting.take().expect("it was being written");
        if copy == 0 {
            self.rooting = Some((root, 1));
            return Vec::new();
        }
        let before = std::mem::replace(&mut self.root, root);
        self.wal.starving = None;
        if self.growth.take().is_some() {
            self.wal.lasts.push(0);
            return Vec::new();
        }
        let checkpoint = self.checkpoint.take().expect("a root names a new file or a new state");
        let dead =
            self.layout.segments.keys().filter(|number| !checkpoint.layout.segments.contains_key(number));
        let old = dead.map(|&number| (SEGMENT_KINDS, number)).chain([(STATE_KINDS, before.state)]);
        self.tidying.extend(old.flat_map(|(kinds, number)| {
            kinds.map(|kind| (kind.named(before.volume, number), Action::Remove))
        }));
        self.relocating = checkpoint.layout.to_relocate(sizes.checkpoint_bytes);
        (self.layout, self.writing, self.is_full) = (checkpoint.layout, None, false);
        self.checkpoints += 1;
        checkpoint.fresh
    }
}
