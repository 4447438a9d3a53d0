//! The files that a disk keeps open.

use ringbolt_streams::{FileKind, FileName};
use std::collections::BTreeMap;
use std::fs::File;
use std::sync::Arc;

/// Beside logs, and files with writes that are not synced.
pub(super) const FILES_MAX: usize = 64;

/// How a file is open.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Way {
    Reading,
    Buffered,
    Direct,
}

impl Way {
    pub fn flags(self) -> i32 {
        libc::O_NOFOLLOW
            | match self {
                Way::Reading => libc::O_RDONLY,
                Way::Buffered => libc::O_WRONLY,
                Way::Direct => libc::O_WRONLY | libc::O_DIRECT,
            }
    }
}

#[derive(Default, Debug)]
pub(super) struct Open {
    /// By way.
    pub files: [Option<Arc<File>>; 3],
    /// Writes that were begun, that have ended, and that a sync has covered.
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
    /// Notes that a file is used.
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

    /// The one to close, if there are too many. The kernel may forget that it failed to write a file that
    /// nobody has open, and a flush must not wait for a descriptor.
    pub fn excess(&self) -> Option<FileName> {
        let idle =
            self.open.iter().filter(|(name, open)| name.kind != FileKind::Wal && open.synced == open.begun);
        idle.clone().nth(FILES_MAX)?;
        idle.min_by_key(|(_, open)| open.used).map(|(&name, _)| name)
    }
}
