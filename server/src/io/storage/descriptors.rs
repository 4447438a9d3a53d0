//! The cache of open files.

use ringbolt_streams::{FileKind, FileName};
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

/// Write-ahead logs and files with unsynced writes do not count.
pub(crate) const FILES_MAX: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OpenMode {
    Reading,
    Buffered,
    Direct,
}

impl OpenMode {
    pub fn flags(self) -> i32 {
        libc::O_NOFOLLOW
            | match self {
                OpenMode::Reading => libc::O_RDONLY,
                OpenMode::Buffered => libc::O_WRONLY,
                OpenMode::Direct => libc::O_WRONLY | libc::O_DIRECT,
            }
    }
}

#[derive(Default, Debug)]
pub(super) struct Open {
    /// By open mode.
    pub files: [Option<Arc<File>>; 3],
    /// The number of writes started, completed and synced.
    pub begun: u64,
    pub ended: u64,
    pub synced: u64,
    used: u64,
}

#[derive(Default, Debug)]
pub(super) struct Descriptors {
    open: BTreeMap<FileName, Open>,
    uses: u64,
}

impl Descriptors {
    /// Marks a file as recently used.
    pub fn touch(&mut self, name: FileName) -> &mut Open {
        self.uses += 1;
        let open = self.open.entry(name).or_default();
        open.used = self.uses;
        open
    }

    pub fn get(&mut self, name: FileName) -> Option<&mut Open> {
        self.open.get_mut(&name)
    }

    pub fn remove(&mut self, name: FileName) -> impl Iterator<Item = Arc<File>> {
        self.open.remove(&name).into_iter().flat_map(|open| open.files).flatten()
    }

    /// The file to close if too many are open. Unsynced files stay open because the kernel may forget their
    /// write errors, and logs so that a flush never waits for a descriptor.
    pub fn excess(&self) -> Option<FileName> {
        let idle =
            self.open.iter().filter(|(name, open)| name.kind != FileKind::Wal && open.synced == open.begun);
        idle.clone().nth(FILES_MAX)?;
        idle.min_by_key(|(_, open)| open.used).map(|(&name, _)| name)
    }
}
