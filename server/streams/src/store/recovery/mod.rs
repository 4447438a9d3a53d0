//! Rebuilds the streams of a volume from its state and its log. Only the index pages that the log's commands
//! need are read.

mod context;
mod format1;
mod log;
mod replay;
mod state;
mod upgrade;
mod verify;

pub use context::{Mode, Recovered};

use crate::base::budget::Budget;
use crate::base::disk::{Action, BLOCK_BYTES, FileKind, FileName, Files};
use crate::base::settings::Sizes;
use crate::consumer::state::Consumer;
use crate::store::checkpoint::{Checkpoint, Cursor};
use crate::store::flush::Mark;
use crate::store::root::{Root, list, run};
use crate::store::volume::Volume;
use context::Recovery;

/// The error says why the volume cannot be served at all.
pub fn recover(files: &mut dyn Files, mut root: Root, sizes: Sizes, mode: Mode) -> Result<Recovered, String> {
    let lengths = list(files)?.into_iter().filter(|(name, _)| name.volume == root.volume).collect();
    let findings = std::mem::take(&mut root.findings);
    let (machines, replicas, format1, pages) = Default::default();
    let made = Recovered { store: Volume::new(root.clone()), machines, replicas, findings };
    let mut recovery = Recovery { files, lengths, sizes, mode, root, made, format1, pages };
    recovery.read_state()?;
    recovery.verify_pages();
    let log = recovery.read_log()?;
    recovery.finish_replicas();
    recovery.verify_bodies();
    recovery.evict_pages(0);
    recovery.made.machines.values_mut().for_each(|machine| machine.consumers.change_all(Consumer::resume));
    if mode == Mode::Repair && recovery.made.machines.values().any(|machine| machine.is_broken) {
        return Err(
            "an index page became unreadable during the repair: check the disk and try again".to_owned()
        );
    }
    match (mode, recovery.made.is_damaged()) {
        (Mode::Check, _) | (Mode::Serve, true) => {}
        (Mode::Repair, _) if !recovery.made.findings.is_empty() => recovery.begin_anew(log.highest)?,
        (Mode::Serve | Mode::Repair, _) => recovery.resume(&log.unsynced)?,
    }
    Ok(recovery.made)
}

/// Zeroes a file of an interrupted checkpoint. A scrub would be too late: the next checkpoint takes its name.
fn overwrite(files: &mut dyn Files, file: FileName, length: u64) -> Result<(), String> {
    const STEP_BYTES: usize = 1 << 20;
    for offset in (0..length).step_by(STEP_BYTES) {
        let bytes = vec![0; STEP_BYTES.min((length - offset) as usize).next_multiple_of(BLOCK_BYTES)];
        run(files, file, Action::Write { offset, bytes, sync: false })?;
    }
    run(files, file, Action::Sync).map(drop)
}

impl Recovery<'_> {
    fn finish_replicas(&mut self) {
        for stream in self.made.replicas.keys().copied().collect::<Vec<u64>>() {
            self.apply_committed(stream, Mark { number: 0, epoch: u64::MAX });
        }
    }

    /// Flushes that a killed process left in the page cache become visible now, so they must be durable. They
    /// are written again, because the kernel may consider them clean after a failed sync.
    fn resume(&mut self, unsynced: &[log::Found]) -> Result<(), String> {
        for flushes in unsynced.chunk_by(|one, next| one.file == next.file) {
            for flush in flushes {
                let bytes = self.reread(flush)?;
                run(self.files, flush.file, Action::Write { offset: flush.offset, bytes, sync: false })?;
            }
            run(self.files, flushes[0].file, Action::Sync)?;
        }
        let store = &mut self.made.store;
        (store.root.epoch, store.root.durable) = (store.root.epoch + 1, store.wal.durable);
        store.root.commit(self.files)?;
        store
            .compacting
            .extend(store.segments.to_compact(self.sizes.checkpoint_bytes, store.root.plain_checkpoint()));
        store.is_converting = store.has_plain_files()
            || self.root.needs_scrub
                && self.root.log_encryptor(self.root.epoch).is_none()
                && store.root.log_encryptor(store.root.epoch).is_some();
        for (&file, &length) in &self.lengths {
            // One beyond the last may have been begun. Any further one is not ours to judge.
            let (is_named, next) = match file.kind {
                FileKind::Root => (file.number < 2, 0),
                FileKind::Wal => (file.number < store.root.wal.len() as u64, store.root.wal.len() as u64),
                FileKind::State | FileKind::StateCopy => {
                    (file.number == store.root.state, store.root.checkpoint + 1)
                }
                FileKind::Segment | FileKind::Index => {
                    (store.segments.0.contains_key(&file.number), store.root.checkpoint + 1)
                }
            };
            match (is_named, file.number <= next) {
                (true, _) => {}
                (false, true) if file.kind != FileKind::Wal && file.number < next => store.discard(file),
                (false, true) => {
                    if (store.is_converting || self.root.needs_scrub)
                        && let Err(why) = overwrite(self.files, file, length)
                    {
                        self.made
                            .findings
                            .push(format!("{file} is removed without being overwritten: {why}"));
                    }
                    store.tidying.push_back((file, Action::Remove));
                }
                (false, false) => {
                    self.made.findings.push(format!("{file} is not part of the store and is ignored"));
                }
            }
        }
        Ok(())
    }

    /// Writes what could be recovered as a full checkpoint that is later than every flush, and drops the log.
    fn begin_anew(&mut self, last_flush: u64) -> Result<(), String> {
        let (Recovered { store, machines, replicas, .. }, budget) =
            (&mut self.made, &mut Budget::unbounded());
        let mark = Mark { number: last_flush + 1, epoch: store.root.epoch + 1 };
        let mut checkpoint = Checkpoint::new(&store.root, mark, true);
        let mut write = |checkpoint: &mut Checkpoint| {
            let mut operations = std::iter::from_fn(|| checkpoint.next_operation());
            operations.try_for_each(|(file, action)| run(self.files, file, action).map(drop))
        };
        for (&stream, machine) in machines {
            let has_peers = machine.replication.members.voters.len() > 1;
            machine.replication.is_lossy |=
                store.has_failed || has_peers && machine.messages.unreadable.count() > 0;
            let cursor = &mut Cursor::default();
            while checkpoint.first_pass(stream, machine, cursor, budget).is_pending()
                || checkpoint.second_pass(stream, machine, cursor, budget).is_pending()
            {
                write(&mut checkpoint)?;
            }
            checkpoint.put_header(stream, machine, replicas.get(&stream).cloned(), budget);
        }
        checkpoint.complete(&store.segments);
        write(&mut checkpoint)?;
        checkpoint.enter_in(&mut store.root);
        store.root.needs_scrub = store.scrub.is_owed();
        (store.root.epoch, store.root.wal) = (mark.epoch, Vec::new());
        store.root.commit(self.files)?;
        store.has_failed = false;
        let mut log = self.lengths.keys().rev().filter(|file| file.kind == FileKind::Wal);
        log.try_for_each(|&file| run(self.files, file, Action::Remove).map(drop))?;
        run(self.files, FileKind::Root.named(self.root.volume, 0), Action::SyncDirectory).map(drop)
    }
}
