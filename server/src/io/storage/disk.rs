//! Operations of the store as calls on a ring: the file is opened if it must be, then the call is made.

use super::descriptors::{Descriptors, Way};
use super::directory::Directory;
use super::power_cut::Covered;
use ringbolt_ring::{FileCall, FileOutcome, FlushForm, Ring};
use ringbolt_streams::{Action, Done, Failure, FileName, Operation, Tag};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::sync::Arc;

/// How files are written.
#[derive(Clone, Copy, Debug)]
pub(super) struct Manner {
    pub form: FlushForm,
    /// Past the page cache, until the file system refuses that.
    pub is_direct: bool,
    /// Acknowledgements wait for the write alone, which is quickest into the page cache.
    pub is_lazy: bool,
}

impl Manner {
    pub const USUAL: Manner = Manner { form: FlushForm::Linked, is_direct: true, is_lazy: false };
}

#[derive(Debug)]
struct Job {
    operation: Operation,
    way: Way,
    /// Its file is being opened.
    is_opening: bool,
    /// So many writes to the file are durable if it succeeds.
    syncs: u64,
    covered: Covered,
}

/// The directory as one ring uses it.
#[derive(Debug)]
pub struct Disk {
    pub(super) directory: Directory,
    manner: Manner,
    descriptors: Descriptors,
    /// By ticket.
    jobs: Vec<Option<Job>>,
}

impl Disk {
    pub(super) fn new(ring: &mut Ring, directory: Directory, manner: Manner) -> io::Result<Disk> {
        ring.hold(directory.file.try_clone()?.into())?;
        Ok(Disk { directory, manner, descriptors: Descriptors::default(), jobs: Vec::new() })
    }

    pub fn begin(&mut self, ring: &mut Ring, operation: Operation) -> io::Result<()> {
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
        let ticket = self.jobs.iter().position(Option::is_none).unwrap_or_else(|| {
            self.jobs.push(None);
            self.jobs.len() - 1
        });
        let job = Job {
            way: self.way(&operation),
            operation,
            is_opening: false,
            syncs,
            covered: covered.unwrap_or_default(),
        };
        self.call(ring, ticket as u32, job, None)
    }

    /// Takes what came of a call. Returns the end of its operation, if it was the last.
    pub fn advance(
        &mut self,
        ring: &mut Ring,
        ticket: u32,
        outcome: FileOutcome,
    ) -> io::Result<Option<Done>> {
        let mut job = self.jobs[ticket as usize].take().expect("a call belongs to a job");
        let name = job.operation.file;
        let result = match outcome {
            FileOutcome::Opened(file) => {
                let file = Arc::new(file);
                self.keep(ring, &job, &file)?;
                if job.operation.action != Action::Create {
                    return self.call(ring, ticket, job, Some(file)).map(|()| None);
                }
                Ok(Vec::new())
            }
            FileOutcome::Failed(error, unwritten)
                if job.way == Way::Direct && error.raw_os_error() == Some(libc::EINVAL) =>
            {
                (self.manner.is_direct, job.way) = (false, Way::Buffered);
                if let (Action::Write { bytes, .. }, false) = (&mut job.operation.action, job.is_opening) {
                    *bytes = unwritten;
                }
                return self.call(ring, ticket, job, None).map(|()| None);
            }
            FileOutcome::Failed(error, _) => match (error.raw_os_error(), &job.operation.action) {
                (Some(libc::ENOENT), Action::Remove) | (Some(libc::EOPNOTSUPP), Action::Punch { .. }) => {
                    Ok(Vec::new())
                }
                (Some(libc::ENOSPC | libc::EDQUOT), _) => Err(Failure::Full),
                (Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM), _) if job.is_opening => Err(Failure::Busy),
                (Some(libc::ENOMEM | libc::ECANCELED), Action::Read { .. }) => Err(Failure::Busy),
                _ => Err(Failure::Broken(format!("{name}: {error}"))),
            },
            FileOutcome::SyncFailed(error) => Err(Failure::Broken(format!("syncing {name}: {error}"))),
            FileOutcome::Done(bytes) => Ok(bytes),
        };
        if let Some(open) = self.descriptors.get(name) {
            open.ended += u64::from(matches!(job.operation.action, Action::Write { .. }));
            open.synced = open.synced.max(if result.is_ok() { job.syncs } else { 0 });
        }
        if job.operation.action == Action::Remove {
            // A read may have opened it meanwhile.
            self.close(ring, name)?;
        }
        if result.is_ok() {
            job.covered.keep()?;
        }
        Ok(Some(Done { tag: job.operation.tag, result }))
    }

    fn way(&mut self, Operation { tag, file, action }: &Operation) -> Way {
        let is_lazy = self.manner.is_lazy && matches!(tag, Tag::Flush(_));
        match action {
            Action::Read { .. } => Way::Reading,
            Action::Write { .. } if self.manner.is_direct && !is_lazy => Way::Direct,
            Action::Sync if self.descriptors.touch(*file).files[Way::Direct as usize].is_some() => {
                Way::Direct
            }
            _ => Way::Buffered,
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
            _ => opened.or_else(|| self.descriptors.touch(name).files[job.way as usize].clone()),
        };
        let call = match *action {
            Action::Remove => FileCall::Unlink { name: text() },
            Action::SyncDirectory => FileCall::SyncAll,
            Action::Create => {
                FileCall::Open { name: text(), flags: job.way.flags() | libc::O_CREAT | libc::O_TRUNC }
            }
            _ if file.is_none() => FileCall::Open { name: text(), flags: job.way.flags() },
            Action::Write { offset, ref mut bytes, sync } => {
                // Only the linked form covers earlier writes, and tells a full disk from a failed sync.
                let is_alone = self
                    .descriptors
                    .get(name)
                    .is_some_and(|open| open.synced > 0 && open.synced + 1 == open.begun);
                let may_choose =
                    is_alone && job.way == Way::Direct && matches!(tag, Tag::Flush(_)) && !bytes.is_empty();
                let form = if may_choose { self.manner.form } else { FlushForm::Linked };
                FileCall::Write { offset, bytes: std::mem::take(bytes), flush: sync.then_some(form) }
            }
            Action::Sync => FileCall::SyncData,
            Action::Read { offset, bytes } => FileCall::Read { offset, bytes },
            Action::Punch { offset, bytes } => FileCall::Punch { offset, bytes },
        };
        job.is_opening = matches!(call, FileCall::Open { .. });
        self.jobs[ticket as usize] = Some(job);
        let file = file.unwrap_or_else(|| Arc::clone(&self.directory.file));
        ring.call(ticket, file, call, matches!(tag, Tag::Flush(_)))
    }

    /// Keeps a file open, unless it was removed meanwhile.
    fn keep(&mut self, ring: &mut Ring, job: &Job, file: &Arc<File>) -> io::Result<()> {
        if let Some(open) = self.descriptors.get(job.operation.file) {
            open.files[job.way as usize].get_or_insert_with(|| Arc::clone(file));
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
