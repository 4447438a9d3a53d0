//! An in-memory disk. A power loss keeps synced data and a random part of the other sectors and file names.

use super::dice::Dice;
use crate::base::disk::{Action, BLOCK_BYTES, Failure, FileKind, FileName, Files};
use std::collections::{BTreeMap, BTreeSet};

pub const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
pub struct File {
    pub seen: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
    /// Where it takes no room.
    holes: BTreeMap<u64, u64>,
}

fn put(file: &mut Vec<u8>, offset: usize, bytes: &[u8]) {
    file.resize(file.len().max(offset + bytes.len()), 0);
    file[offset..][..bytes.len()].copy_from_slice(bytes);
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    Write,
    /// Half of it is written.
    Short,
    /// What was written stays readable, and no later sync makes it durable.
    Sync,
    Full,
    Busy,
}

#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub files: BTreeMap<FileName, File>,
    /// Since the directory was synced: what each name that has changed stood for before.
    before: BTreeMap<FileName, Option<File>>,
    pub capacity: Option<usize>,
    /// It meets the operation that changes something after so many others.
    pub fault: Option<(usize, Fault)>,
    /// The process ends after so many of those.
    pub fuse: Option<usize>,
    /// Sabotage: syncs of such files, or with `None` of the directory, do nothing.
    pub lies: BTreeSet<Option<FileKind>>,
    /// This many reads fail.
    pub read_errors: usize,
    pub written_bytes: BTreeMap<FileKind, usize>,
    pub syncs: u64,
    pub segment_reads: u64,
}

impl Disk {
    pub fn used(&self) -> usize {
        self.files.values().map(|file| file.seen.len() - file.holes.values().sum::<u64>() as usize).sum()
    }

    pub fn of(&self, kind: FileKind) -> Vec<FileName> {
        self.files.keys().copied().filter(|name| name.kind == kind).collect()
    }

    /// Where the bytes are first found in such files.
    pub fn find(&self, kind: FileKind, text: &str) -> (FileName, usize) {
        let within = |name: FileName| {
            Some((
                name,
                self.files[&name].seen.windows(text.len()).position(|bytes| bytes == text.as_bytes())?,
            ))
        };
        self.of(kind).into_iter().find_map(within).expect("they were written")
    }

    pub fn spoil(&mut self, name: FileName, spoil: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.files.remove(&name).unwrap_or_default().seen;
        spoil(&mut bytes);
        self.files.insert(name, File { seen: bytes.clone(), durable: bytes, ..File::default() });
    }

    pub fn flip(&mut self, (name, offset): (FileName, usize)) {
        self.spoil(name, |bytes| bytes[offset] ^= 1 << (offset % 8));
    }

    pub fn lose_power(&mut self, dice: &mut Dice) {
        for (name, before) in std::mem::take(&mut self.before).into_iter().filter(|_| dice.one_in(2)) {
            self.files.remove(&name);
            self.files.extend(before.map(|file| (name, file)));
        }
        let eighths = dice.pick(&[0, 4, 7]);
        self.keep_sectors(|_, _| dice.below(8) < eighths);
    }

    /// `stays`: by the number of a file's unsynced write, and of the sector in it.
    pub fn keep_sectors(&mut self, mut stays: impl FnMut(usize, usize) -> bool) {
        for file in self.files.values_mut() {
            for (write, (offset, bytes)) in file.unsynced.drain(..).enumerate() {
                for (sector, bytes) in
                    bytes.chunks(SECTOR).enumerate().filter(|&(sector, _)| stays(write, sector))
                {
                    put(&mut file.durable, offset + sector * SECTOR, bytes);
                }
            }
            file.seen.clone_from(&file.durable);
        }
    }

    fn change(&mut self, name: FileName, action: Action, fault: Option<Fault>) -> Result<(), Failure> {
        let room = self.capacity.map_or(usize::MAX, |capacity| capacity.saturating_sub(self.used()));
        let file = self.files.get_mut(&name).ok_or_else(broken)?;
        let (offset, mut bytes, sync) = match action {
            Action::Write { offset, bytes, sync } => {
                assert!(
                    (offset as usize | bytes.len()).is_multiple_of(BLOCK_BYTES),
                    "writes are of whole blocks"
                );
                if fault == Some(Fault::Full)
                    || (offset as usize + bytes.len()).saturating_sub(file.seen.len()) > room
                {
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
        bytes.truncate(if fault == Some(Fault::Short) { bytes.len() / 2 } else { bytes.len() });
        put(&mut file.seen, offset, &bytes);
        file.unsynced.push((offset, bytes));
        match fault {
            Some(Fault::Short) => return Err(broken()),
            Some(Fault::Sync) if sync => {
                file.unsynced.clear();
                return Err(broken());
            }
            _ if sync && !self.lies.contains(&Some(name.kind)) => {
                file.unsynced.drain(..).for_each(|(offset, bytes)| put(&mut file.durable, offset, &bytes));
            }
            _ => {}
        }
        self.syncs += u64::from(sync);
        Ok(())
    }

    /// What becomes of an operation whose process ends: its write may land, its sync does not.
    pub fn cut_off(&mut self, name: FileName, action: Action) {
        if let Action::Write { offset, bytes, .. } = action {
            let _or_not = self.change(name, Action::Write { offset, bytes, sync: false }, None);
        }
    }
}

fn broken() -> Failure {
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
                return Err(broken());
            }
            let rest =
                self.files.get(&name).ok_or_else(broken)?.seen.get(offset as usize..).unwrap_or_default();
            return Ok(rest[..bytes.min(rest.len())].to_vec());
        }
        if self.fuse == Some(0) {
            self.cut_off(name, action);
            return Err(broken());
        }
        let fault = self.fault.take_if(|(after, _)| *after == 0).map(|(_, fault)| fault);
        (self.fuse, self.fault) =
            (self.fuse.map(|left| left - 1), self.fault.map(|(after, fault)| (after - 1, fault)));
        match (action, fault) {
            (_, Some(Fault::Write)) => return Err(broken()),
            (_, Some(Fault::Busy)) => return Err(Failure::Busy),
            (Action::Create, Some(Fault::Full)) => return Err(Failure::Full),
            (Action::Create, _) => {
                self.before.entry(name).or_insert(self.files.insert(name, File::default()));
            }
            (Action::Remove, _) => {
                self.before.entry(name).or_insert(self.files.remove(&name));
            }
            (Action::SyncDirectory, _) => self.before.retain(|_, _| self.lies.contains(&None)),
            (action, fault) => self.change(name, action, fault)?,
        }
        Ok(Vec::new())
    }
}
