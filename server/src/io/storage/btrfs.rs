//! Keeps a store writable on a full btrfs.
//!
//! Purges and restarts overwrite parts of the log and the roots, which must not need new space. Btrfs
//! overwrites in place only in files that got the `NOCOW` attribute while they were empty.

use ringbolt_streams::{FileKind, FileName};
use rustix::fs::{IFlags, fstatfs, ioctl_getflags, ioctl_setflags};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

const BTRFS_MAGIC: u32 = 0x9123_683e;

pub(super) fn is_btrfs(directory: &File) -> bool {
    fstatfs(directory).is_ok_and(|system| system.f_type as u32 == BTRFS_MAGIC)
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
