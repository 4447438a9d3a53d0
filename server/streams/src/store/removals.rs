//! The files that a volume has yet to remove.
//!
//! The disk overwrites a file before it removes it, so a removal takes as long as writing the file did, and
//! deleting a large stream takes minutes. Removals therefore go in steps, and share the volume's one
//! background operation with checkpoints. Nothing here is stored: a start finds the files that no root names.

use crate::base::disk::FileName;
use std::collections::VecDeque;

/// After a checkpoint, this many steps come before other work, which is enough for what a stream at its limit
/// discards. From then on they alternate, so that neither removals nor checkpoints fall behind.
const LEAD_STEPS: u32 = 64;

#[derive(Debug, Default)]
pub struct Removals {
    files: VecDeque<FileName>,
    /// How many of the first files have a name that the volume may create again.
    urgent: usize,
    /// How many of the first files a scrub has to wait for.
    awaited: usize,
    /// How many steps the removals are ahead of other work, up to [`LEAD_STEPS`].
    lead: u32,
    /// The last step has failed, and waits for the volume's retry.
    is_postponed: bool,
}

impl Removals {
    /// Adds a file whose name is never used again.
    pub fn push(&mut self, file: FileName) {
        self.files.push_back(file);
        self.lead = 0;
    }

    /// Adds a file that must be gone before the volume creates another. No step may be in flight.
    pub fn push_urgent(&mut self, file: FileName) {
        self.files.push_front(file);
        self.urgent += 1;
        self.awaited += 1;
    }

    /// Makes a scrub wait for the files that are queued now, and for no later ones.
    pub fn await_all(&mut self) {
        self.awaited = self.files.len();
    }

    /// Returns the file of the next step.
    pub fn begin_step(&mut self) -> Option<FileName> {
        let file = *self.files.front().filter(|_| !self.is_postponed)?;
        self.lead = LEAD_STEPS.min(self.lead + 1);
        Some(file)
    }

    /// Notes that the volume has started other work.
    pub fn give_way(&mut self) {
        self.lead = self.lead.saturating_sub(1);
    }

    /// Drops the file of the last step.
    pub fn pop(&mut self) {
        self.files.pop_front();
        self.urgent = self.urgent.saturating_sub(1);
        self.awaited = self.awaited.saturating_sub(1);
    }

    pub fn set_postponed(&mut self, is_postponed: bool) {
        self.is_postponed = is_postponed;
    }

    /// Whether the next step must come before all other work.
    pub fn is_urgent(&self) -> bool {
        self.urgent > 0 && !self.is_postponed
    }

    /// Whether the next step should come before other work.
    pub fn has_turn(&self) -> bool {
        !self.files.is_empty() && self.lead < LEAD_STEPS && !self.is_postponed
    }

    pub fn is_awaited(&self) -> bool {
        self.awaited > 0
    }

    pub fn files(&self) -> impl Iterator<Item = FileName> {
        self.files.iter().copied()
    }
}
