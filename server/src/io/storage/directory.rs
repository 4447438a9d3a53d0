//! The store directory and its exclusive lock.

use super::power_cut::PowerCut;
use crate::io::os::files::sync_folder_of;
use ringbolt_streams::FileName;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use std::fs::{DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A server that was killed keeps the lock until the kernel has finished its writes.
const LOCK_TIME_MAX: Duration = Duration::from_secs(10);
const LOCK_POLL: Duration = Duration::from_millis(5);

#[derive(Clone, Debug)]
pub struct Directory {
    pub(super) path: PathBuf,
    /// The directory itself is locked, which needs no disk space and leaves no stale lock file.
    pub(super) file: Arc<File>,
    pub(super) power_cut: Option<PowerCut>,
}

impl Directory {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn create(path: &Path) -> io::Result<Directory> {
        let path = &locate(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let directory = Directory::lock(path)?;
        directory.check_access(Access::WRITE_OK)?;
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
        if let Some(theirs) = [path, &path.join("jetstream")].into_iter().find_map(streams_of_nats_server) {
            return Err(io::Error::other(format!(
                "{} holds streams of nats-server, whose format ringbolt cannot read: use another directory",
                theirs.display()
            )));
        }
        if file.try_lock().is_err() {
            tracing::info!("{} is in use: waiting for up to {LOCK_TIME_MAX:?}", path.display());
            await_lock(&file, LOCK_TIME_MAX)?;
        }
        let power_cut = PowerCut::is_wanted().then(|| PowerCut::roll_back(path)).transpose()?;
        let directory = Directory { path: path.to_owned(), file: Arc::new(file), power_cut };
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

    /// The size of the file system, if it reports one.
    pub(super) fn capacity(&self) -> Option<u64> {
        let system = rustix::fs::fstatvfs(&self.file).ok()?;
        system.f_blocks.checked_mul(system.f_frsize).filter(|&bytes| bytes > 0)
    }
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

/// nats-server stores streams as `ACCOUNT/streams/STREAM/msgs`.
fn streams_of_nats_server(path: &Path) -> Option<PathBuf> {
    let within = |path: &Path| path.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    within(path)
        .map(|account| account.join("streams"))
        .find(|all| within(all).any(|stream| stream.join("msgs").is_dir()))
}
