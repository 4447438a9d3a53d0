//! Recovery at startup: rebuilds the streams of a volume from its state files and its log. A normal start
//! reads only the index pages that the log's commands need.

mod context;
mod format1;
mod log;
mod replay;
mod state;
mod task_directories;
mod upgrade;
mod verify;

pub use context::{Mode, Recovered};

use crate::base::budget::Budget;
use crate::base::disk::{Action, FileKind, Files};
use crate::base::settings::Sizes;
use crate::consumer::state::Consumer;
use crate::store::checkpoint::{Checkpoint, Cursor};
use crate::store::flush::Mark;
use crate::store::root::{Root, list, run};
use crate::store::volume::Volume;
use context::Recovery;
use std::collections::{BTreeMap, VecDeque};

/// Recovers one volume. The error is the reason why the volume cannot be served at all.
pub fn recover(files: &mut dyn Files, root: Root, sizes: Sizes, mode: Mode) -> Result<Recovered, String> {
    let mut recovery = Recovery::new(files, root, sizes, mode)?;
    recovery.read_state()?;
    recovery.verify_pages();
    let log = recovery.read_log()?;
    recovery.finish_replicas();
    recovery.verify_bodies();
    recovery.evict_pages(0);
    for machine in recovery.recovered.machines.values_mut() {
        machine.consumers.change_all(Consumer::resume);
    }
    if mode == Mode::Repair && recovery.recovered.machines.values().any(|machine| machine.is_broken) {
        return Err(
            "an index page became unreadable during the repair: check the disk and try again".to_owned()
        );
    }
    match (mode, recovery.recovered.is_damaged()) {
        (Mode::Check, _) | (Mode::Serve, true) => {}
        (Mode::Repair, _) if !recovery.recovered.findings.is_empty() => {
            recovery.write_repaired(log.highest_number)?;
        }
        (Mode::Serve | Mode::Repair, _) => recovery.resume(&log.unsynced)?,
    }
    Ok(recovery.recovered)
}

impl<'a> Recovery<'a> {
    fn new(files: &'a mut dyn Files, mut root: Root, sizes: Sizes, mode: Mode) -> Result<Self, String> {
        let lengths = list(files)?.into_iter().filter(|(name, _)| name.volume == root.volume).collect();
        let findings = std::mem::take(&mut root.findings);
        let recovered = Recovered {
            store: Volume::new(root.clone()),
            machines: BTreeMap::new(),
            replicas: BTreeMap::new(),
            findings,
        };
        Ok(Recovery {
            files,
            lengths,
            sizes,
            mode,
            root,
            recovered,
            format1: format1::Leftovers::default(),
            pages: VecDeque::new(),
            without_fingerprints: BTreeMap::new(),
        })
    }

    /// Applies the committed entries that are still in the replicas' tails.
    fn finish_replicas(&mut self) {
        for stream in self.recovered.replicas.keys().copied().collect::<Vec<u64>>() {
            self.apply_committed(stream, Mark { number: 0, epoch: u64::MAX });
        }
    }

    /// Prepares the volume for serving, in a new epoch.
    ///
    /// Flushes that a killed process left in the page cache become visible to clients now, so they must be
    /// durable. They are written again, because the kernel may consider their pages clean after a failed
    /// sync.
    fn resume(&mut self, unsynced: &[log::FoundFlush]) -> Result<(), String> {
        for flushes in unsynced.chunk_by(|one, next| one.file == next.file) {
            for flush in flushes {
                let bytes = self.reread(flush)?;
                run(self.files, flush.file, Action::Write { offset: flush.offset, bytes, sync: false })?;
            }
            run(self.files, flushes[0].file, Action::Sync)?;
        }
        let store = &mut self.recovered.store;
        store.root.epoch += 1;
        store.root.durable = store.wal.durable;
        store.root.commit(self.files)?;
        store
            .compacting
            .extend(store.segments.to_compact(self.sizes.checkpoint_bytes, store.root.plain_checkpoint()));
        let is_newly_encrypted = self.root.needs_scrub
            && self.root.log_encryptor(self.root.epoch).is_none()
            && store.root.log_encryptor(store.root.epoch).is_some();
        self.remove_unreferenced_files();
        self.recovered.store.is_converting = self.recovered.store.has_plain_files() || is_newly_encrypted;
        self.append_fingerprints();
        Ok(())
    }

    /// Queues the removal of obsolete and unfinished files.
    fn remove_unreferenced_files(&mut self) {
        let store = &mut self.recovered.store;
        for &file in self.lengths.keys() {
            // A file with the number `next` may have been left unfinished. This store cannot have created one
            // with a higher number, so that is left alone. The log is the exception: it shrinks, and a repair
            // empties it, so a removal that failed or was interrupted leaves a file with any number.
            let (is_referenced, next) = match file.kind {
                FileKind::Root => (file.number < 2, 0),
                FileKind::Wal => (file.number < store.root.wal.len() as u64, file.number),
                FileKind::State | FileKind::StateCopy => {
                    (file.number == store.root.state, store.root.checkpoint + 1)
                }
                FileKind::Segment | FileKind::Index => {
                    (store.segments.0.contains_key(&file.number), store.root.checkpoint + 1)
                }
            };
            if is_referenced {
                continue;
            }
            if file.number > next {
                self.recovered.findings.push(format!("{file} is not part of the store and is ignored"));
            } else if file.number < next {
                store.removals.push(file);
            } else {
                store.removals.push_urgent(file);
            }
        }
    }

    /// Completes a repair: writes the recovered streams as a full checkpoint that is later than every flush,
    /// and removes the log.
    fn write_repaired(&mut self, last_flush: u64) -> Result<(), String> {
        let Recovered { store, machines, replicas, .. } = &mut self.recovered;
        let budget = &mut Budget::unbounded();
        let mark = Mark { number: last_flush + 1, epoch: store.root.epoch + 1 };
        let mut checkpoint = Checkpoint::new(&store.root, mark, true);
        let mut write = |checkpoint: &mut Checkpoint| -> Result<(), String> {
            while let Some((file, action)) = checkpoint.next_operation(0) {
                run(self.files, file, action)?;
            }
            Ok(())
        };
        for (&stream, machine) in machines {
            let has_peers = machine.replication.members.voters.len() > 1;
            machine.replication.is_lossy |=
                store.has_failed || (has_peers && machine.messages.unreadable.count() > 0);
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
        checkpoint.record_in_root(&mut store.root);
        store.root.needs_scrub = store.scrub.needs_scrub_at_start();
        store.root.epoch = mark.epoch;
        store.root.wal = Vec::new();
        store.root.commit(self.files)?;
        store.has_failed = false;
        for &file in self.lengths.keys().rev().filter(|file| file.kind == FileKind::Wal) {
            while !run(self.files, file, Action::Remove)?.is_empty() {}
        }
        run(self.files, FileKind::Root.named(self.root.volume, 0), Action::SyncDirectory).map(drop)
    }
}
