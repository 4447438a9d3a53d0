//! Performs store operations on a ring, opening files as needed.

use super::copy_on_write;
use super::descriptors::{Descriptors, OpenMode};
use super::directory::Directory;
use super::overwrite::{Overwrite, hole};
use super::power_cut::Covered;
use ringbolt_ring::{FileCall, FileOutcome, FlushForm, Ring};
use ringbolt_streams::{Action, Done, Failure, FileKind, FileName, Operation, Tag};
use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// How files are written.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteMode {
    pub form: FlushForm,
    /// Use `O_DIRECT`, until the file system rejects it.
    pub is_direct: bool,
    /// Acknowledgements do not wait for a sync, so buffered writes are fastest.
    pub is_lazy: bool,
}

impl WriteMode {
    pub const DEFAULT: WriteMode = WriteMode { form: FlushForm::Linked, is_direct: true, is_lazy: false };
}

/// A write that extends a file of a checkpoint gets its blocks first. If it ran out of space itself, ext4
/// would free the part that it has written, without an overwrite.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Allocation {
    Due,
    InFlight,
    Done,
}

#[derive(Debug)]
struct Job {
    operation: Operation,
    open_mode: OpenMode,
    /// The call in flight opens the file.
    is_opening: bool,
    allocation: Allocation,
    /// How many of the file's writes are durable if this job succeeds.
    syncs: u64,
    covered: Covered,
}

#[derive(Debug)]
enum Pending {
    /// The operation begins once the blocks that it frees are overwritten.
    Overwriting(Operation, Overwrite),
    Running(Job),
}

/// One ring's access to the store directory.
#[derive(Debug)]
pub struct Disk {
    pub(super) directory: Directory,
    write_mode: WriteMode,
    descriptors: Descriptors,
    /// By ticket.
    jobs: Vec<Option<Pending>>,
    /// The removals that have overwritten a part of their file, and wait for the store to repeat them.
    paused: BTreeMap<FileName, Overwrite>,
}

impl Disk {
    pub(super) fn new(ring: &mut Ring, directory: Directory, write_mode: WriteMode) -> io::Result<Disk> {
        ring.hold(directory.file.try_clone()?.into())?;
        Ok(Disk {
            directory,
            write_mode,
            descriptors: Descriptors::default(),
            jobs: Vec::new(),
            paused: BTreeMap::new(),
        })
    }

    pub fn begin(&mut self, ring: &mut Ring, operation: Operation) -> io::Result<()> {
        let ticket = self.jobs.iter().position(Option::is_none).unwrap_or_else(|| {
            self.jobs.push(None);
            self.jobs.len() - 1
        }) as u32;
        let Operation { file, action, .. } = &operation;
        match Overwrite::before(*file, action, self.directory.is_local) {
            Some(new) if self.directory.overwrites_in_place => {
                let paused = self.paused.remove(file).filter(|_| *action == Action::Remove);
                self.overwrite(ring, ticket, operation, paused.unwrap_or(new))
            }
            _ => self.run(ring, ticket, operation),
        }
    }

    /// Makes the next call of an overwrite, or else starts its operation.
    fn overwrite(
        &mut self,
        ring: &mut Ring,
        ticket: u32,
        operation: Operation,
        mut overwrite: Overwrite,
    ) -> io::Result<()> {
        let Some((file, call)) = overwrite.next_call() else {
            overwrite.into_file().map_or(Ok(()), |file| ring.release(file))?;
            return self.run(ring, ticket, operation);
        };
        let is_urgent = matches!(operation.tag, Tag::Flush(_));
        self.jobs[ticket as usize] = Some(Pending::Overwriting(operation, overwrite));
        ring.call(ticket, file.unwrap_or_else(|| Arc::clone(&self.directory.file)), call, is_urgent)
    }

    fn run(&mut self, ring: &mut Ring, ticket: u32, operation: Operation) -> io::Result<()> {
        let covered = self.directory.power_cut.as_ref().map(|cut| cut.note(&operation)).transpose()?;
        let syncs = match operation.action {
            Action::Create | Action::Remove => self.close(ring, operation.file).map(|()| 0)?,
            Action::Write { sync, .. } => {
                let open = self.descriptors.touch(operation.file);
                open.begun += 1;
                if sync { open.ended + 1 } else { 0 }
            }
            Action::Sync => self.descriptors.touch(operation.file).ended,
            Action::Read { .. } | Action::Punch { .. } | Action::SyncDirectory => 0,
        };
        let is_preallocated = matches!(operation.file.kind, FileKind::Wal | FileKind::Root);
        let allocates = self.directory.overwrites_in_place && self.directory.is_local && !is_preallocated;
        let job = Job {
            allocation: if allocates { Allocation::Due } else { Allocation::Done },
            open_mode: self.open_mode(&operation),
            operation,
            is_opening: false,
            syncs,
            covered: covered.unwrap_or_default(),
        };
        self.call(ring, ticket, job, None)
    }

    /// Handles a completed call. Returns the operation's result if that was its last call.
    pub fn advance(
        &mut self,
        ring: &mut Ring,
        ticket: u32,
        outcome: FileOutcome,
    ) -> io::Result<Option<Done>> {
        let (operation, mut overwrite) = match self.jobs[ticket as usize].take().expect("a call has a job") {
            Pending::Running(job) => return self.advance_job(ring, ticket, job, outcome),
            Pending::Overwriting(operation, overwrite) => (operation, overwrite),
        };
        let result = match overwrite.advance(outcome) {
            Ok(()) if overwrite.can_pause() => {
                self.paused.insert(operation.file, overwrite);
                Ok(vec![1])
            }
            Ok(()) if !overwrite.forbids_operation() => {
                return self.overwrite(ring, ticket, operation, overwrite).map(|()| None);
            }
            result => {
                overwrite.into_file().map_or(Ok(()), |file| ring.release(file))?;
                result.map(|()| Vec::new())
            }
        };
        Ok(Some(Done { tag: operation.tag, result }))
    }

    fn advance_job(
        &mut self,
        ring: &mut Ring,
        ticket: u32,
        mut job: Job,
        outcome: FileOutcome,
    ) -> io::Result<Option<Done>> {
        let name = job.operation.file;
        let is_full = |error: &io::Error| matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT));
        let result = match outcome {
            FileOutcome::Failed(error, _) if is_full(&error) => Err(Failure::Full),
            // After any other failure the write may still work, as on a file system that cannot allocate.
            _ if job.allocation == Allocation::InFlight => {
                job.allocation = Allocation::Done;
                return self.call(ring, ticket, job, None).map(|()| None);
            }
            FileOutcome::Opened(file) => {
                let file = Arc::new(file);
                self.keep(ring, &job, &file)?;
                if job.operation.action != Action::Create {
                    return self.call(ring, ticket, job, Some(file)).map(|()| None);
                }
                if self.directory.is_btrfs && copy_on_write::is_overwritten(name) {
                    let _retried_at_the_next_start = copy_on_write::disable_copy_on_write(&file);
                }
                Ok(Vec::new())
            }
            FileOutcome::Failed(error, unwritten)
                if job.open_mode == OpenMode::Direct && error.raw_os_error() == Some(libc::EINVAL) =>
            {
                (self.write_mode.is_direct, job.open_mode) = (false, OpenMode::Buffered);
                if let (Action::Write { bytes, .. }, false) = (&mut job.operation.action, job.is_opening) {
                    *bytes = unwritten;
                }
                return self.call(ring, ticket, job, None).map(|()| None);
            }
            FileOutcome::Failed(error, _) => match (error.raw_os_error(), &job.operation.action) {
                (Some(libc::ENOENT), Action::Remove) | (Some(libc::EOPNOTSUPP), Action::Punch { .. }) => {
                    Ok(Vec::new())
                }
                (Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM), _) if job.is_opening => Err(Failure::Busy),
                (Some(libc::ENOMEM | libc::ECANCELED), Action::Read { .. }) => Err(Failure::Busy),
                _ => Err(Failure::Broken(format!("{name}: {error}"))),
            },
            FileOutcome::SyncFailed(error) => Err(Failure::Broken(format!("syncing {name}: {error}"))),
            FileOutcome::Done(_) if job.operation.action == Action::SyncDirectory => {
                Ok(self.directory.local_free_bytes().map_or(Vec::new(), |free| free.to_le_bytes().to_vec()))
            }
            FileOutcome::Done(bytes) => Ok(bytes),
        };
        if let Some(open) = self.descriptors.get(name) {
            open.ended += u64::from(matches!(job.operation.action, Action::Write { .. }));
            open.synced = open.synced.max(if result.is_ok() { job.syncs } else { 0 });
        }
        if job.operation.action == Action::Remove {
            // A read may have reopened the file.
            self.close(ring, name)?;
        }
        if result.is_ok() {
            job.covered.keep()?;
        }
        Ok(Some(Done { tag: job.operation.tag, result }))
    }

    fn open_mode(&mut self, Operation { tag, file, action }: &Operation) -> OpenMode {
        let is_lazy = self.write_mode.is_lazy && matches!(tag, Tag::Flush(_));
        match action {
            Action::Read { .. } => OpenMode::Reading,
            Action::Write { .. } if self.write_mode.is_direct && !is_lazy => OpenMode::Direct,
            Action::Sync if self.descriptors.touch(*file).files[OpenMode::Direct as usize].is_some() => {
                OpenMode::Direct
            }
            _ => OpenMode::Buffered,
        }
    }

    /// Makes the next call of a job.
    fn call(
        &mut self,
        ring: &mut Ring,
        ticket: u32,
        mut job: Job,
        opened: Option<Arc<File>>,
    ) -> io::Result<()> {
        let Operation { tag, file: name, ref mut action } = job.operation;
        let text = || CString::new(name.to_string()).expect("letters and digits");
        let file = match action {
            Action::Remove | Action::SyncDirectory => None,
            _ => opened.or_else(|| self.descriptors.touch(name).files[job.open_mode as usize].clone()),
        };
        if let (Allocation::Due, Some(file), Action::Write { offset, bytes, .. }) =
            (job.allocation, &file, &*action)
            && let (offset, bytes) = (*offset, bytes.len() as u64)
            && file.metadata().is_ok_and(|metadata| metadata.len() < offset + bytes)
        {
            job.allocation = Allocation::InFlight;
            self.jobs[ticket as usize] = Some(Pending::Running(job));
            return ring.allocate(ticket, Arc::clone(file), offset, bytes);
        }
        let call = match *action {
            Action::Remove => FileCall::Unlink { name: text() },
            Action::SyncDirectory => FileCall::SyncAll,
            Action::Create => {
                FileCall::Open { name: text(), flags: job.open_mode.flags() | libc::O_CREAT | libc::O_TRUNC }
            }
            _ if file.is_none() => FileCall::Open { name: text(), flags: job.open_mode.flags() },
            Action::Write { offset, ref mut bytes, sync } => {
                // Only the linked form syncs earlier writes and distinguishes a full disk from a failed sync.
                let is_alone = self
                    .descriptors
                    .get(name)
                    .is_some_and(|open| open.synced > 0 && open.synced + 1 == open.begun);
                let may_choose = is_alone
                    && job.open_mode == OpenMode::Direct
                    && matches!(tag, Tag::Flush(_))
                    && !bytes.is_empty();
                let form = if may_choose { self.write_mode.form } else { FlushForm::Linked };
                FileCall::Write { offset, bytes: std::mem::take(bytes), flush: sync.then_some(form) }
            }
            Action::Sync => FileCall::SyncData,
            Action::Read { offset, bytes } => FileCall::Read { offset, bytes },
            Action::Punch { offset, bytes } => {
                let hole = hole(offset, bytes);
                FileCall::Punch { offset: hole.start, bytes: hole.end - hole.start }
            }
        };
        job.is_opening = matches!(call, FileCall::Open { .. });
        self.jobs[ticket as usize] = Some(Pending::Running(job));
        let file = file.unwrap_or_else(|| Arc::clone(&self.directory.file));
        ring.call(ticket, file, call, matches!(tag, Tag::Flush(_)))
    }

    /// Keeps a file open, unless it was removed meanwhile.
    fn keep(&mut self, ring: &mut Ring, job: &Job, file: &Arc<File>) -> io::Result<()> {
        if let Some(open) = self.descriptors.get(job.operation.file) {
            open.files[job.open_mode as usize].get_or_insert_with(|| Arc::clone(file));
        }
        while let Some(name) = self.descriptors.excess() {
            self.close(ring, name)?;
        }
        Ok(())
    }

    fn close(&mut self, ring: &mut Ring, name: FileName) -> io::Result<()> {
        self.descriptors.remove(name).try_for_each(|file| ring.release(file))
    }
}
