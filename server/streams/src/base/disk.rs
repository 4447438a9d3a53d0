//! What the store asks of a disk. All files are in one directory.

use std::fmt;

/// Writes are of whole blocks, at multiples of this.
pub const BLOCK_BYTES: usize = 4096;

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

/// Like `0-17.segment`.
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
    /// Only exactly what [`fmt::Display`] writes: any other file is not the store's.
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

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Makes the file, or empties it.
    Create,
    /// All of it or a failure. `sync`: then, as [`Action::Sync`].
    Write { offset: u64, bytes: Vec<u8>, sync: bool },
    /// All that was written to the file is durable, with its length.
    Sync,
    /// Which files there are is durable.
    SyncDirectory,
    /// At any offset; fewer bytes only at the end of the file.
    Read { offset: u64, bytes: usize },
    /// Gives the room of these bytes back, and keeps the length.
    Punch { offset: u64, bytes: u64 },
    /// Succeeds if it is not there.
    Remove,
}

/// What an operation is for. Of each one is in flight at most.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Tag {
    /// The log of that volume: somebody waits for it.
    Flush(u16),
    /// Its other files.
    Upkeep(u16),
    Read(usize),
}

/// Answered by one [`Done`].
#[derive(Clone, Debug)]
pub struct Operation {
    pub tag: Tag,
    pub file: FileName,
    pub action: Action,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failure {
    /// No room (`ENOSPC`, `EDQUOT`), said by anything but a sync.
    Full,
    /// The process lacks descriptors or memory; nothing was done.
    Busy,
    /// Anything else, and every failed sync.
    Broken(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Failure::Full => "no space left on device",
            Failure::Busy => "out of file descriptors (`ulimit -Hn`) or memory",
            Failure::Broken(words) => words,
        })
    }
}

#[derive(Debug)]
pub struct Done {
    pub tag: Tag,
    /// What was read.
    pub result: Result<Vec<u8>, Failure>,
}

/// The same disk while nobody is served yet: one operation after the other.
pub trait Files {
    /// With their lengths.
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, Failure>;

    fn run(&mut self, file: FileName, action: Action) -> Result<Vec<u8>, Failure>;
}
