//! Simulates power loss in debug builds: with `RINGBOLT_LOSE_UNSYNCED=1`, unsynced changes do not survive the
//! process.
//!
//! An undo record precedes each change, and a successful sync deletes the records it covers. The next start
//! rolls back the remaining writes, creations and removals. The operations themselves are real.

use ringbolt_streams::{Action, Operation};
use serde_bytes::Bytes;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

static RECORDS: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Debug)]
pub(super) struct PowerCut {
    directory: PathBuf,
    /// The directory of undo records, which are named `NUMBER made|removed|written FILE`.
    records: PathBuf,
}

/// The records that a sync covers, the oldest first.
#[derive(Default, Debug)]
pub(super) struct Covered(Vec<PathBuf>);

impl Covered {
    /// Deletes the records, because their changes are now durable.
    pub fn keep(self) -> io::Result<()> {
        self.0.iter().try_for_each(|record| unless_gone(fs::remove_file(record)))
    }
}

impl PowerCut {
    pub fn is_wanted() -> bool {
        cfg!(debug_assertions) && std::env::var_os("RINGBOLT_LOSE_UNSYNCED").is_some_and(|value| value == "1")
    }

    /// Undoes what the last process has not synced.
    pub fn roll_back(directory: &Path) -> io::Result<PowerCut> {
        let cut = PowerCut { directory: directory.to_owned(), records: directory.join("unsynced") };
        fs::create_dir_all(&cut.records)?;
        let Covered(records) = cut.find(|_, _| true)?;
        tracing::warn!("RINGBOLT_LOSE_UNSYNCED: {} changes were not synced, and are undone", records.len());
        for record in records.iter().rev() {
            let (change, name) = parse_name(record).expect("the name was parsed before");
            let file = directory.join(name);
            unless_gone(match change {
                "made" => fs::remove_file(file),
                "removed" => fs::rename(record, file),
                _ => restore(&fs::read(record)?, &file),
            })?;
            unless_gone(fs::remove_file(record))?;
        }
        Ok(cut)
    }

    /// Writes the undo record. Call this before starting the operation.
    pub fn note(&self, operation: &Operation) -> io::Result<Covered> {
        let (name, number) = (operation.file.to_string(), RECORDS.fetch_add(1, Ordering::Relaxed));
        let file = self.directory.join(&name);
        let record = |change: &str| self.records.join(format!("{number:020} {change} {name}"));
        let writes = || self.find(|change, of| change == "written" && of == name);
        unless_gone(match &operation.action {
            Action::Create if file.exists() => save(&file, 0, u64::MAX, &record("written")),
            Action::Create => fs::write(record("made"), []),
            Action::Write { offset, bytes, .. } => {
                save(&file, *offset, bytes.len() as u64, &record("written"))
            }
            Action::Remove => writes()?.keep().and_then(|()| fs::hard_link(&file, record("removed"))),
            _ => Ok(()),
        })?;
        match operation.action {
            Action::Sync | Action::Write { sync: true, .. } => writes(),
            Action::SyncDirectory => self.find(|change, _| change != "written"),
            _ => Ok(Covered::default()),
        }
    }

    fn find(&self, is_wanted: impl Fn(&str, &str) -> bool) -> io::Result<Covered> {
        let mut records =
            self.records.read_dir()?.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;
        records.retain(|record| parse_name(record).is_some_and(|(change, name)| is_wanted(change, name)));
        records.sort_unstable();
        Ok(Covered(records))
    }
}

fn parse_name(record: &Path) -> Option<(&str, &str)> {
    record.file_name()?.to_str()?.split_once(' ')?.1.split_once(' ')
}

fn save(file: &Path, offset: u64, bytes: u64, record: &Path) -> io::Result<()> {
    let file = File::open(file)?;
    let length = file.metadata()?.len();
    let mut before = vec![0; bytes.min(length.saturating_sub(offset)) as usize];
    file.read_exact_at(&mut before, offset)?;
    fs::write(record, postcard::to_stdvec(&(length, offset, Bytes::new(&before))).map_err(io::Error::other)?)
}

fn restore(record: &[u8], file: &Path) -> io::Result<()> {
    // An incomplete record means that its change never started.
    let Ok((length, offset, before)) = postcard::from_bytes::<(u64, u64, &[u8])>(record) else {
        return Ok(());
    };
    let file = File::options().write(true).open(file)?;
    file.write_all_at(before, offset)?;
    file.set_len(length)
}

fn unless_gone(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
