//! The store directory and its exclusive lock.

use super::copy_on_write;
use super::power_cut::PowerCut;
use crate::io::os::files::sync_folder_of;
use ringbolt_streams::{FileName, Sizes};
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A server that was killed keeps the lock until the kernel has finished its writes.
const LOCK_TIME_MAX: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_millis(5);
/// The file systems that report their free space from memory, by their magic numbers: ext4, XFS, btrfs, ZFS,
/// F2FS, tmpfs and overlayfs.
const LOCAL_SYSTEMS: [u32; 7] =
    [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0xf2f5_2010, 0x0102_1994, 0x794c_7630];

#[derive(Clone, Debug)]
pub struct Directory {
    pub(super) path: PathBuf,
    /// The directory itself is locked, which needs no disk space and excludes version 0.1.0.
    pub(super) file: Arc<File>,
    /// NFS shows other hosts only the locks on regular files.
    lock_file: Option<Arc<File>>,
    pub(super) is_btrfs: bool,
    pub(super) is_local: bool,
    /// Otherwise overwriting a file would only take more space.
    pub(super) overwrites_in_place: bool,
    pub(super) power_cut: Option<PowerCut>,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn create(path: &Path) -> io::Result<Directory> {
        let path = &locate(path);
        // `store_dir` may name the `jetstream` directory of nats-server itself. A store that is already in
        // use below it stays in use.
        if let Some(above) = path.parent().filter(|_| path.ends_with("jetstream"))
            && store_files(path).next().is_none()
        {
            refuse_streams_of_nats_server(above)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let mut directory = Directory::lock(path)?;
        directory.check_access(Access::WRITE_OK)?;
        if directory.lock_file.is_none() {
            directory.lock_file = lock_file(path, true)?;
        }
        if directory.is_btrfs {
            copy_on_write::convert(path, &directory.list()?)?;
        }
        if directory.list()?.is_empty() {
            // The parent directories may be unsynced, for example after an interrupted start.
            for folder in path.canonicalize()?.ancestors().filter(|folder| folder.parent().is_some()) {
                match sync_folder_of(folder) {
                    Err(error)
                        if matches!(
                            error.raw_os_error(),
                            Some(libc::EACCES | libc::EINVAL | libc::EROFS)
                        ) => {}
                    synced => synced?,
                }
            }
        }
        Ok(directory)
    }

    pub fn lock(path: &Path) -> io::Result<Directory> {
        check_access(path, Access::READ_OK | Access::EXEC_OK)?;
        let file = File::open(path)?;
        refuse_streams_of_nats_server(path)?;
        refuse_streams_of_nats_server(&path.join("jetstream"))?;
        lock_or_wait(&file, path)?;
        let (lock_file, is_btrfs) = (lock_file(path, false)?, copy_on_write::is_btrfs(&file));
        let is_local =
            rustix::fs::fstatfs(&file).is_ok_and(|system| LOCAL_SYSTEMS.contains(&(system.f_type as u32)));
        let power_cut = PowerCut::is_wanted().then(|| PowerCut::roll_back(path)).transpose()?;
        let directory = Directory {
            path: path.to_owned(),
            overwrites_in_place: copy_on_write::overwrites_in_place(&file),
            file: Arc::new(file),
            lock_file,
            is_btrfs,
            is_local,
            power_cut,
        };
        directory.check_access(Access::READ_OK)?;
        Ok(directory)
    }

    /// Recovery would take a file that it may not open for a damaged one, and a repair would discard it.
    fn check_access(&self, access: Access) -> io::Result<()> {
        check_access(&self.path, access)?;
        store_files(&self.path).try_for_each(|file| check_access(&file, access))
    }

    /// The files of the store, with their lengths.
    pub(super) fn list(&self) -> io::Result<Vec<(FileName, u64)>> {
        let mut files = Vec::new();
        for entry in self.path.read_dir()? {
            let entry = entry?;
            let Some(name) = entry.file_name().to_str().and_then(FileName::parse) else { continue };
            match entry.metadata() {
                // The recovery of another volume has removed it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                metadata => files.push((name, metadata?.len())),
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn free_bytes(&self) -> Option<u64> {
        let system = rustix::fs::fstatvfs(&self.file).ok().filter(|system| system.f_blocks > 0)?;
        Some(system.f_bavail.saturating_mul(system.f_frsize))
    }

    /// The free space, unless asking for it could block a shard, as on NFS.
    pub(super) fn local_free_bytes(&self) -> Option<u64> {
        if self.is_local { self.free_bytes() } else { None }
    }

    /// File sizes that suit the space that the store has or can still get.
    pub(super) fn sizes(&self, shards: u16) -> Sizes {
        let free = self.free_bytes().unwrap_or(u64::MAX);
        let files = self.list().unwrap_or_default();
        let volumes = files.iter().map(|(name, _)| name.volume.saturating_add(1)).fold(shards, u16::max);
        Sizes::for_disk(files.iter().map(|&(_, bytes)| bytes).fold(free, u64::saturating_add), volumes)
    }

    /// The size of the file system, if it reports one.
    pub(super) fn capacity(&self) -> Option<u64> {
        let system = rustix::fs::fstatvfs(&self.file).ok()?;
        system.f_blocks.checked_mul(system.f_frsize).filter(|&bytes| bytes > 0)
    }
}

/// Checks that this user could open the store at `path`, or create it. It changes and locks nothing.
pub fn check_permissions(path: &Path) -> io::Result<()> {
    let path = locate(path);
    let is_there = |folder: &&Path| folder.exists();
    let nearest = path.ancestors().find(is_there).unwrap_or(Path::new("."));
    check_access(nearest, Access::WRITE_OK | Access::EXEC_OK)?;
    store_files(&path).try_for_each(|file| check_access(&file, Access::READ_OK | Access::WRITE_OK))
}

/// `store_dir` gets `jetstream` appended and `streams_directory` does not, so a path is easily one level
/// off. An existing store there is preferred to starting empty.
pub fn locate(path: &Path) -> PathBuf {
    let is_store = |path: &Path| store_files(path).next().is_some();
    let above = path.parent().filter(|_| path.ends_with("jetstream")).map(Path::to_owned);
    let mut neighbours = above.into_iter().chain([path.join("jetstream")]);
    let Some(other) = neighbours.find(|other| is_store(other)) else { return path.to_owned() };
    if is_store(path) {
        tracing::warn!(
            "Streams: using {}; a second store in {} is not served",
            path.display(),
            other.display()
        );
        return path.to_owned();
    }
    tracing::warn!("Streams: {} has no store; using the one in {}", path.display(), other.display());
    other
}

fn store_files(path: &Path) -> impl Iterator<Item = PathBuf> {
    let entries = path.read_dir().into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_str().and_then(FileName::parse).is_some())
        .map(|entry| entry.path())
}

fn check_access(path: &Path, access: Access) -> io::Result<()> {
    if accessat(CWD, path, access, AtFlags::EACCESS) != Err(rustix::io::Errno::ACCESS) {
        return Ok(());
    }
    let (file, user) = (path.metadata()?, rustix::process::geteuid().as_raw());
    let fix = if file.uid() == user { "chmod -R u+rwX".to_owned() } else { format!("chown -R {user}") };
    let (path, owner, mode) = (path.display(), file.uid(), file.mode() & 0o777);
    let message = format!(
        "permission denied for uid {user} on {path} (owner {owner}, mode {mode:03o}): \
         run `{fix}` on the store"
    );
    Err(io::Error::new(io::ErrorKind::PermissionDenied, message))
}

/// Locks the file `lock`. Returns `None` if it is missing and is not to be created, or the disk is full.
fn lock_file(directory: &Path, creates: bool) -> io::Result<Option<Arc<File>>> {
    use io::ErrorKind::{NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    let path = directory.join("lock");
    if creates {
        check_access(&path, Access::WRITE_OK)?;
    }
    // NFS grants an exclusive lock only on a file that is open for writing.
    match File::options().write(true).create(creates).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(&path) {
        Ok(file) => lock_or_wait(&file, directory).map(|()| Some(Arc::new(file))),
        Err(error) if matches!(error.kind(), StorageFull | QuotaExceeded) => {
            tracing::warn!("Streams: cannot create {}, which excludes other hosts: {error}", path.display());
            Ok(None)
        }
        // A check of a read-only copy needs no lock.
        Err(error)
            if !creates && matches!(error.kind(), NotFound | PermissionDenied | ReadOnlyFilesystem) =>
        {
            Ok(None)
        }
        Err(error) => Err(io::Error::new(error.kind(), format!("{}: {error}", path.display()))),
    }
}

fn lock_or_wait(file: &File, directory: &Path) -> io::Result<()> {
    file.try_lock().or_else(|_| {
        tracing::info!("{} is in use: waiting for up to {LOCK_TIME_MAX:?}", directory.display());
        await_lock(file, LOCK_TIME_MAX)
    })
}

pub(super) fn await_lock(file: &File, timeout: Duration) -> io::Result<()> {
    let limit = Instant::now() + timeout;
    loop {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < limit => std::thread::sleep(LOCK_POLL),
            Err(TryLockError::WouldBlock) => {
                return Err(io::Error::other(
                    "the store is locked by another process: stop it, or use another directory",
                ));
            }
            locked => return Ok(locked?),
        }
    }
}

fn refuse_streams_of_nats_server(path: &Path) -> io::Result<()> {
    let Some(theirs) = streams_of_nats_server(path) else { return Ok(()) };
    Err(io::Error::other(format!(
        "{} holds streams of nats-server, whose format ringbolt cannot read: use another directory, and copy \
         the streams with `ringbolt migrate`",
        theirs.display()
    )))
}

/// nats-server stores streams as `ACCOUNT/streams/STREAM/msgs`.
fn streams_of_nats_server(path: &Path) -> Option<PathBuf> {
    let within = |path: &Path| path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    within(path)
        .map(|account| account.join("streams"))
        .find(|all| within(all).any(|stream| stream.join("msgs").is_dir()))
}
