//! Overwrites the blocks of a file before an operation frees them.
//!
//! An erasure can reach only the blocks that the store still has, and nobody knows in advance what will be
//! erased. So all blocks are filled with zeros before they are freed. This happens here, below the store,
//! because every removal, truncation and hole passes through, and because only the file system knows the
//! holes and the hard links of a file. The zeros are synced first: the kernel drops the pending writes of a
//! removed file.

use ringbolt_ring::{FileCall, FileOutcome};
use ringbolt_streams::{Action, BLOCK_BYTES, Failure, FileName};
use rustix::fs::{OFlags, SeekFrom, fcntl_setfl, seek};
use rustix::io::Errno;
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// The size of a write. A flush of the log may have to wait for one.
const WRITE_BYTES: u64 = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Opening,
    /// The last write, or the one in flight, ends at this offset.
    Writing(u64),
    Syncing,
    Done,
}

#[derive(Debug)]
pub(super) struct Overwrite {
    name: FileName,
    file: Option<Arc<File>>,
    stage: Stage,
    remaining: Range<u64>,
    action: Action,
    /// The file has another name, which somebody may rely on as a copy.
    is_linked: bool,
    /// Asking for holes does not block.
    is_local: bool,
    may_be_direct: bool,
}

/// The part of a range that is punched. Zeroing part of a block frees nothing, and needs free space on btrfs.
pub(super) fn hole(offset: u64, bytes: u64) -> Range<u64> {
    let block = BLOCK_BYTES as u64;
    let blocks = offset.next_multiple_of(block)..(offset + bytes) / block * block;
    if blocks.is_empty() { offset..offset + bytes } else { blocks }
}

impl Overwrite {
    /// Returns `None` if the action frees no blocks.
    pub fn before(name: FileName, action: &Action, is_local: bool) -> Option<Overwrite> {
        let remaining = match *action {
            Action::Create | Action::Remove => 0..u64::MAX,
            Action::Punch { offset, bytes } => hole(offset, bytes),
            Action::Write { .. } | Action::Sync | Action::SyncDirectory | Action::Read { .. } => return None,
        };
        Some(Overwrite {
            name,
            file: None,
            stage: Stage::Opening,
            remaining,
            action: action.clone(),
            is_linked: false,
            is_local,
            may_be_direct: true,
        })
    }

    /// The next call, with its file or else for the directory. `None` once the blocks may be freed.
    pub fn next_call(&mut self) -> Option<(Option<Arc<File>>, FileCall)> {
        let call = match (self.stage, &self.file) {
            (Stage::Syncing | Stage::Done, _) => return None,
            (_, None) => {
                let name = CString::new(self.name.to_string()).expect("letters and digits");
                FileCall::Open { name, flags: libc::O_WRONLY | libc::O_NOFOLLOW }
            }
            (stage, Some(file)) => match self.next_data(file) {
                Some(Range { start, end }) => {
                    // Zeros in the page cache would displace data that is still read.
                    let is_direct = self.may_be_direct && (start | end).is_multiple_of(BLOCK_BYTES as u64);
                    let flags = if is_direct { OFlags::DIRECT } else { OFlags::empty() };
                    let _stays_buffered = fcntl_setfl(file, flags);
                    self.stage = Stage::Writing(end);
                    FileCall::Write { offset: start, bytes: vec![0; (end - start) as usize], flush: None }
                }
                None if stage == Stage::Opening => return None,
                None => {
                    self.stage = Stage::Syncing;
                    FileCall::SyncData
                }
            },
        };
        Some((self.file.clone(), call))
    }

    /// Takes the outcome of the last call.
    pub fn advance(&mut self, outcome: FileOutcome) -> Result<(), Failure> {
        let result = match outcome {
            FileOutcome::Opened(file) => return self.on_opened(file).map_err(|error| self.broken(&error)),
            FileOutcome::Done(_) => Ok(()),
            FileOutcome::Failed(error, _) | FileOutcome::SyncFailed(error) => Err(error),
        };
        if let Err(error) = result {
            match (self.stage, error.raw_os_error()) {
                (Stage::Opening, Some(libc::ENOENT | libc::ELOOP)) => self.stage = Stage::Done,
                (Stage::Opening, Some(libc::EMFILE | libc::ENFILE)) | (_, Some(libc::ENOMEM)) => {
                    return Err(Failure::Busy);
                }
                (Stage::Writing(_), Some(libc::EINVAL)) if self.may_be_direct => {
                    self.may_be_direct = false;
                    return Ok(());
                }
                // A write that needs space would not reach the old blocks: a copy or a snapshot shares them.
                (Stage::Writing(_) | Stage::Syncing, Some(libc::ENOSPC | libc::EDQUOT)) => {}
                _ => return Err(self.broken(&error)),
            }
        }
        if let Stage::Writing(end) = self.stage {
            self.remaining.start = end;
        }
        Ok(())
    }

    fn on_opened(&mut self, file: File) -> io::Result<()> {
        let metadata = self.file.insert(Arc::new(file)).metadata()?;
        // An unlink leaves the blocks to the other name, whereas a truncation frees them in any case.
        self.is_linked = metadata.nlink() > 1 && self.action != Action::Create;
        self.remaining.end = if self.is_linked { 0 } else { self.remaining.end.min(metadata.len()) };
        Ok(())
    }

    pub fn into_file(self) -> Option<Arc<File>> {
        self.file
    }

    /// Whether the operation must be left out, because it would change the file's other name.
    pub fn forbids_operation(&self) -> bool {
        self.is_linked && matches!(self.action, Action::Punch { .. })
    }

    /// Whether a removal has written one part, and has more to write.
    pub fn can_pause(&self) -> bool {
        self.action == Action::Remove && matches!(self.stage, Stage::Writing(_)) && !self.remaining.is_empty()
    }

    /// The range of the next write. It has no holes, because filling them would need space on a full disk.
    fn next_data(&self, file: &File) -> Option<Range<u64>> {
        let Range { mut start, mut end } = self.remaining;
        if self.is_local {
            start = match seek(file, SeekFrom::Data(start)) {
                Err(Errno::NXIO) => return None,
                found => found.unwrap_or(start),
            };
            end = end.min(seek(file, SeekFrom::Hole(start)).unwrap_or(end));
        }
        (start < end).then(|| start..end.min(start + WRITE_BYTES))
    }

    fn broken(&self, error: &io::Error) -> Failure {
        Failure::Broken(format!("overwriting {}: {error}", self.name))
    }
}
