//! A simulated in-memory disk with fault injection. A power loss keeps synced data, and a random part of the
//! unsynced sectors and directory changes. Like the server's disk, it overwrites a file before it removes or
//! truncates it, and takes more than one step to remove it.

use super::dice::Dice;
use crate::base::disk::{Action, BLOCK_BYTES, Failure, FileKind, FileName, Files};
use std::collections::{BTreeMap, BTreeSet};

/// The number of bytes that are written atomically.
pub const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
pub struct File {
    /// The contents that reads return.
    pub seen: Vec<u8>,
    /// The contents that survive a power loss.
    durable: Vec<u8>,
    /// The offset and bytes of each write since the last sync.
    unsynced: Vec<(usize, Vec<u8>)>,
    /// The length of each punched hole, by offset. Holes use no disk space.
    holes: BTreeMap<u64, u64>,
}

impl File {
    /// Returns whether these first bytes had anything but zeros.
    fn overwrite(&mut self, bytes: usize) -> bool {
        let zeros = vec![0; bytes];
        let had_data = self.seen[..bytes] != zeros;
        write_at(&mut self.seen, 0, &zeros);
        write_at(&mut self.durable, 0, &zeros);
        had_data
    }

    fn overwritten(self) -> File {
        let zeros = vec![0; self.seen.len()];
        File { seen: zeros.clone(), durable: zeros, ..File::default() }
    }
}

fn write_at(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset + bytes.len()), 0);
    file[offset..][..bytes.len()].copy_from_slice(bytes);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The operation fails with an I/O error and has no effect.
    Write,
    /// Half of the bytes are written, then the write fails.
    Short,
    /// The sync fails. The unsynced data stays readable, and no later sync makes it durable.
    Sync,
    /// The write or file creation fails with [`Failure::Full`].
    Full,
    /// The operation fails with [`Failure::Busy`].
    Busy,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub files: BTreeMap<FileName, File>,
    /// For each name that has changed since the directory was synced: the file that it had then, if any.
    before: BTreeMap<FileName, Option<File>>,
    /// The size of the disk in bytes. `None` is unlimited.
    pub capacity: Option<usize>,
    /// A fault to inject, after this many more modifying operations.
    pub fault: Option<(usize, Fault)>,
    /// Simulates a crash of the process after this many more modifying operations. All later ones fail.
    pub fuse: Option<usize>,
    /// The kinds of files whose syncs succeed but have no effect. `None` stands for the directory.
    pub lies: BTreeSet<Option<FileKind>>,
    /// The number of upcoming reads that fail.
    pub read_errors: usize,
    pub written_bytes: BTreeMap<FileKind, usize>,
    pub syncs: u64,
    pub segment_reads: u64,
    pub read_bytes: BTreeMap<FileKind, usize>,
}

impl Disk {
    /// The bytes in use, without holes.
    pub fn used(&self) -> usize {
        self.files.values().map(|file| file.seen.len() - file.holes.values().sum::<u64>() as usize).sum()
    }

    fn free_bytes(&self) -> usize {
        self.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(self.used()))
    }

    /// The names of all files of a kind.
    pub fn of(&self, kind: FileKind) -> Vec<FileName> {
        self.files.keys().copied().filter(|name| name.kind == kind).collect()
    }

    /// The file and offset of the first occurrence of `text` in files of a kind. Panics if there is none.
    pub fn find(&self, kind: FileKind, text: &str) -> (FileName, usize) {
        let find_in = |name: FileName| {
            let mut windows = self.files[&name].seen.windows(text.len());
            let offset = windows.position(|bytes| bytes == text.as_bytes())?;
            Some((name, offset))
        };
        self.of(kind).into_iter().find_map(find_in).expect("they were written")
    }

    /// Changes a file's contents durably, to simulate corruption. Creates the file if necessary.
    pub fn spoil(&mut self, name: FileName, corrupt: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.files.remove(&name).unwrap_or_default().seen;
        corrupt(&mut bytes);
        self.files.insert(name, File { seen: bytes.clone(), durable: bytes, ..File::default() });
    }

    /// Flips one bit of the byte at a file and offset, such as [`Disk::find`] returns.
    pub fn flip(&mut self, location: (FileName, usize)) {
        let (name, offset) = location;
        self.spoil(name, |bytes| bytes[offset] ^= 1 << (offset % 8));
    }

    /// Simulates a power loss, which undoes some unsynced directory changes and drops some unsynced sectors.
    pub fn lose_power(&mut self, dice: &mut Dice) {
        for (name, before) in std::mem::take(&mut self.before) {
            if dice.one_in(2) {
                match before {
                    Some(file) => self.files.insert(name, file),
                    None => self.files.remove(&name),
                };
            }
        }
        let eighths = dice.pick(&[0, 4, 7]);
        self.keep_sectors(|_, _| dice.below(8) < eighths);
    }

    /// Keeps only the unsynced sectors for which `survives` returns true. Its arguments are the index of the
    /// write among the file's unsynced writes, and the index of the sector in that write.
    pub fn keep_sectors(&mut self, mut survives: impl FnMut(usize, usize) -> bool) {
        for file in self.files.values_mut() {
            for (write, (offset, bytes)) in file.unsynced.drain(..).enumerate() {
                for (sector, bytes) in bytes.chunks(SECTOR).enumerate() {
                    if survives(write, sector) {
                        write_at(&mut file.durable, offset + sector * SECTOR, bytes);
                    }
                }
            }
            file.seen.clone_from(&file.durable);
        }
    }

    /// Performs a write, a hole punch or a sync.
    fn change_file(&mut self, name: FileName, action: Action, fault: Option<Fault>) -> Result<(), Failure> {
        let free_bytes = self.free_bytes();
        let file = self.files.get_mut(&name).ok_or_else(io_error)?;
        let (offset, mut bytes, sync) = match action {
            Action::Write { offset, bytes, sync } => {
                assert!(
                    (offset as usize | bytes.len()).is_multiple_of(BLOCK_BYTES),
                    "writes are of whole blocks"
                );
                let growth = (offset as usize + bytes.len()).saturating_sub(file.seen.len());
                if fault == Some(Fault::Full) || growth > free_bytes {
                    return Err(Failure::Full);
                }
                *self.written_bytes.entry(name.kind).or_default() += bytes.len();
                (offset as usize, bytes, sync)
            }
            Action::Punch { offset, bytes } => {
                file.holes.insert(offset, bytes);
                (offset as usize, vec![0; bytes as usize], false)
            }
            _ => (0, Vec::new(), true),
        };
        if fault == Some(Fault::Short) {
            bytes.truncate(bytes.len() / 2);
        }
        write_at(&mut file.seen, offset, &bytes);
        file.unsynced.push((offset, bytes));
        match fault {
            Some(Fault::Short) => return Err(io_error()),
            Some(Fault::Sync) if sync => {
                file.unsynced.clear();
                return Err(io_error());
            }
            _ if sync && !self.lies.contains(&Some(name.kind)) => {
                for (offset, bytes) in file.unsynced.drain(..) {
                    write_at(&mut file.durable, offset, &bytes);
                }
            }
            _ => {}
        }
        self.syncs += u64::from(sync);
        Ok(())
    }

    /// The first step of a removal. Returns false if that is done.
    fn overwrite_half(&mut self, name: FileName) -> bool {
        self.files.get_mut(&name).is_some_and(|file| file.overwrite(file.seen.len() / 2))
    }

    /// Performs an operation that a crash interrupts: a write may take effect, but is not synced, and a file
    /// that is being removed is overwritten in part.
    pub fn cut_off(&mut self, name: FileName, action: Action) {
        match action {
            Action::Write { offset, bytes, .. } => {
                let _result = self.change_file(name, Action::Write { offset, bytes, sync: false }, None);
            }
            Action::Remove => _ = self.overwrite_half(name),
            _ => {}
        }
    }
}

fn io_error() -> Failure {
    Failure::Broken("input/output error".to_owned())
}

impl Files for Disk {
    fn list(&mut self) -> Result<Vec<(FileName, u64)>, Failure> {
        Ok(self.files.iter().map(|(&name, file)| (name, file.seen.len() as u64)).collect())
    }

    fn run(&mut self, name: FileName, action: Action) -> Result<Vec<u8>, Failure> {
        if let Action::Read { offset, bytes } = action {
            self.segment_reads += u64::from(name.kind == FileKind::Segment);
            if self.read_errors > 0 {
                self.read_errors -= 1;
                return Err(io_error());
            }
            let rest =
                self.files.get(&name).ok_or_else(io_error)?.seen.get(offset as usize..).unwrap_or_default();
            *self.read_bytes.entry(name.kind).or_default() += bytes.min(rest.len());
            return Ok(rest[..bytes.min(rest.len())].to_vec());
        }
        if self.fuse == Some(0) {
            self.cut_off(name, action);
            return Err(io_error());
        }
        let fault = self.fault.take_if(|(remaining, _)| *remaining == 0).map(|(_, fault)| fault);
        self.fuse = self.fuse.map(|remaining| remaining - 1);
        self.fault = self.fault.map(|(remaining, fault)| (remaining - 1, fault));
        match (action, fault) {
            (_, Some(Fault::Write)) => return Err(io_error()),
            (_, Some(Fault::Busy)) => return Err(Failure::Busy),
            (Action::Create, Some(Fault::Full)) => return Err(Failure::Full),
            (Action::Create, _) => {
                let previous = self.files.insert(name, File::default());
                self.before.entry(name).or_insert(previous.map(File::overwritten));
            }
            (Action::Remove, _) => {
                if self.overwrite_half(name) {
                    return Ok(vec![1]);
                }
                let previous = self.files.remove(&name);
                self.before.entry(name).or_insert(previous.map(File::overwritten));
            }
            (Action::SyncDirectory, _) => {
                if !self.lies.contains(&None) {
                    self.before.clear();
                }
                return Ok((self.free_bytes() as u64).to_le_bytes().to_vec());
            }
            (action, fault) => self.change_file(name, action, fault)?,
        }
        Ok(Vec::new())
    }
}
