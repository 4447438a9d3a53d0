//! Keeps a store writable on a full file system that copies on write.
//!
//! Purges and restarts overwrite parts of the log and the roots, which must not need new space. Btrfs
//! overwrites in place only in files that got the `NOCOW` attribute while they were empty. XFS does so only
//! in blocks that no other file shares, and `cp` shares them by default. No attribute prevents that, so the
//! server gives these files their own blocks at its start, and again whenever another program has read one.

use ringbolt_streams::{FileKind, FileName};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::fs::{FallocateFlags, IFlags, fallocate, fstatfs, ioctl_getflags, ioctl_setflags};
use rustix::io::Errno;
use std::fs::{self, File};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::{io, thread};

const BTRFS_MAGIC: u32 = 0x9123_683e;
const XFS_MAGIC: u32 = 0x5846_5342;
/// The file systems that write changed data to other blocks: btrfs, ZFS, F2FS and bcachefs.
const MOVING_SYSTEMS: [u32; 4] = [BTRFS_MAGIC, 0x2fc1_2fc1, 0xf2f5_2010, 0xca45_1a4e];
/// A flush to the file waits while the kernel copies this much.
const UNSHARE_BYTES: u64 = 256 << 10;

pub(super) fn is_btrfs(directory: &File) -> bool {
    fstatfs(directory).is_ok_and(|system| system.f_type as u32 == BTRFS_MAGIC)
}

pub(super) fn is_xfs(directory: &File) -> bool {
    fstatfs(directory).is_ok_and(|system| system.f_type as u32 == XFS_MAGIC)
}

pub(super) fn overwrites_in_place(directory: &File) -> bool {
    !fstatfs(directory).is_ok_and(|system| MOVING_SYSTEMS.contains(&(system.f_type as u32)))
}

pub(super) fn is_overwritten(name: FileName) -> bool {
    matches!(name.kind, FileKind::Wal | FileKind::Root)
}

/// The file must be empty.
pub(super) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    // Btrfs rejects the attribute while the file has an inherited compression attribute.
    ioctl_setflags(file, IFlags::empty())?;
    Ok(ioctl_setflags(file, IFlags::NOCOW)?)
}

/// Replaces files that lack the attribute, such as restored ones, with copies that have it.
pub(super) fn convert(directory: &Path, files: &[(FileName, u64)]) -> io::Result<()> {
    let temporary = directory.join("converting");
    for (name, _) in files.iter().copied().filter(|&(name, _)| is_overwritten(name)) {
        let path = directory.join(name.to_string());
        let mut file = File::open(&path)?;
        if ioctl_getflags(&file).is_ok_and(|flags| flags.contains(IFlags::NOCOW)) {
            continue;
        }
        let _usually_absent = fs::remove_file(&temporary);
        let created = File::options().write(true).create_new(true).mode(0o600).open(&temporary);
        let replaced = created.and_then(|mut copy| {
            disable_copy_on_write(&copy)?;
            io::copy(&mut file, &mut copy)?;
            copy.sync_all()?;
            fs::rename(&temporary, &path)
        });
        if let Err(error) = replaced {
            let _may_be_absent = fs::remove_file(&temporary);
            tracing::warn!("Streams: {name} stays copy-on-write, so a full disk can block purges: {error}");
            break;
        }
    }
    File::open(directory)?.sync_all()
}

/// Starts the thread that gives the log and the roots on XFS their own blocks. It ends with the process. The
/// start does not wait for it, since the logs of many shards can have gigabytes.
pub(super) fn keep_unshared(directory: &Path) {
    let watch = || -> io::Result<()> {
        let events = inotify::init(CreateFlags::CLOEXEC)?;
        inotify::add_watch(&events, directory, WatchFlags::CLOSE_NOWRITE)?;
        let directory = directory.to_owned();
        let follow = move || unshare_after_readers(&directory, &events);
        thread::Builder::new().name("unshare".to_owned()).spawn(follow).map(drop)
    };
    if let Err(error) = watch() {
        tracing::warn!("Streams: cannot watch the store ({error}): restart the server after you copy it");
        unshare_all(directory);
    }
}

fn unshare_after_readers(directory: &Path, events: &OwnedFd) {
    unshare_all(directory);
    let mut buffer = [MaybeUninit::uninit(); 4096];
    let mut reader = inotify::Reader::new(events, &mut buffer);
    loop {
        match reader.next() {
            Ok(event) if event.events().contains(ReadFlags::QUEUE_OVERFLOW) => unshare_all(directory),
            Ok(event) => {
                let name = event.file_name().and_then(|name| name.to_str().ok());
                name.into_iter().for_each(|name| unshare_if_overwritten(directory, name));
            }
            Err(Errno::INTR) => {}
            Err(error) => return tracing::warn!("Streams: cannot watch the store any longer: {error}"),
        }
    }
}

fn unshare_all(directory: &Path) {
    for entry in directory.read_dir().into_iter().flatten().flatten() {
        unshare_if_overwritten(directory, &entry.file_name().to_string_lossy());
    }
}

fn unshare_if_overwritten(directory: &Path, name: &str) {
    if FileName::parse(name).is_some_and(is_overwritten)
        && let Err(error) = unshare(&directory.join(name))
        && !matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::Unsupported)
    {
        tracing::warn!(
            "Streams: {name} may share blocks with a copy, so a full disk can block purges ({error}): \
             remove the copy"
        );
    }
}

fn unshare(path: &Path) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let (bytes, mode) = (file.metadata()?.len(), FallocateFlags::UNSHARE_RANGE | FallocateFlags::KEEP_SIZE);
    for offset in (0..bytes).step_by(UNSHARE_BYTES as usize) {
        fallocate(&file, mode, offset, UNSHARE_BYTES.min(bytes - offset))?;
    }
    Ok(())
}
