//! The interface between the store and the disk: file names, operations and their results. All files are in
//! one directory.

use std::fmt;

/// The offset and the length of every write are multiples of this block size.
pub const BLOCK_BYTES: usize = 4096;

/// The role of a file in a volume. See `docs/reference/storage-format.md`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum FileKind {
    Root,
    Wal,
    State,
    StateCopy,
    Segment,
    Index,
}

const SUFFIXES: [(FileKind, &str); 6] = [
    (FileKind::Root, "root"),
    (FileKind::Wal, "wal"),
    (FileKind::State, "state"),
    (FileKind::StateCopy, "state-copy"),
    (FileKind::Segment, "segment"),
    (FileKind::Index, "index"),
];

/// The name of a store file, such as `0-17.segment` for segment 17 of volume 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FileName {
    pub volume: u16,
    pub kind: FileKind,
    pub number: u64,
}

impl FileKind {
    pub fn named(self, volume: u16, number: u64) -> FileName {
        FileName { volume, kind: self, number }
    }
}

impl FileName {
    /// Accepts only the exact text that [`fmt::Display`] writes. Returns `None` for any other file, which
    /// does not belong to the store.
    pub fn parse(text: &str) -> Option<FileName> {
        let (volume, rest) = text.split_once('-')?;
        let (number, suffix) = rest.split_once('.')?;
        let &(kind, _) = SUFFIXES.iter().find(|&&(_, known)| known == suffix)?;
        Some(kind.named(volume.parse().ok()?, number.parse().ok()?)).filter(|name| name.to_string() == text)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}.{}", self.volume, self.number, SUFFIXES[self.kind as usize].1)
    }
}

/// What an [`Operation`] does to its file.
///
/// `Create`, `Punch` and `Remove` can free blocks. The host first overwrites those and syncs the file, or an
/// erasure leaves copies in the free space.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Creates the file, or truncates it if it exists.
    Create,
    /// Writes all the bytes or fails. If `sync` is set, an [`Action::Sync`] follows the write.
    Write { offset: u64, bytes: Vec<u8>, sync: bool },
    /// Makes the file's written data and its length durable.
    Sync,
    /// Makes the creation and removal of files durable. May return the free bytes of the file system, as a
    /// little-endian `u64`. The store then keeps space free for unfinished tasks.
    SyncDirectory,
    /// Reads at any offset. Returns fewer bytes than requested only at the end of the file.
    Read { offset: u64, bytes: usize },
    /// Frees the disk space of this range (punches a hole), and keeps the file's length.
    Punch { offset: u64, bytes: u64 },
    /// Removes the file. Succeeds if the file does not exist. The host may stop after overwriting a part of
    /// it, and return any bytes. The store then repeats the action until the result is empty.
    Remove,
}

/// Identifies an operation and its purpose. At most one operation per tag is in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tag {
    /// An operation on this volume's write-ahead log. Clients wait for it.
    Flush(u16),
    /// An operation on another file of this volume.
    Upkeep(u16),
    /// A read of stored data, with a number that distinguishes concurrent reads.
    Read(usize),
}

/// A disk operation. The host reports its completion with exactly one [`Done`].
#[derive(Clone, Debug)]
pub struct Operation {
    pub tag: Tag,
    pub file: FileName,
    pub action: Action,
}

/// Why a disk operation failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// The disk is full (`ENOSPC`, `EDQUOT`). A sync never fails with this variant.
    Full,
    /// The process is out of file descriptors or memory. The operation had no effect.
    Busy,
    /// Any other error, and every failed sync, with its description.
    Broken(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Failure::Full => "no space left on device",
            Failure::Busy => "out of file descriptors (`ulimit -Hn`) or memory",
            Failure::Broken(text) => text,
        })
    }
}

/// The completion of the [`Operation`] with this tag.
#[derive(Debug)]
pub struct Done {
    pub tag: Tag,
    /// On success, the bytes that an [`Action::Read`] has read, or the result of [`Action::SyncDirectory`] or
    /// [`Action::Remove`].
    pub result: Result<Vec<u8>, Failure>,
}

/// Blocking access to the same directory, one operation at a time, for use before clients are served.
pub trait Files {
    /// Returns the store's files with their lengths in bytes.
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, Failure>;

    /// Performs an action. Returns the bytes that an [`Action::Read`] has read.
    fn run(&mut self, file: FileName, action: Action) -> Result<Vec<u8>, Failure>;
}
