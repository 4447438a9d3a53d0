//! The audit file and its key file. A line that cannot be written completely is rolled back.

use crate::audit::{Chain, State};
use crate::config::{Audit, text};
use crate::io::os::files::{self, named};
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use zeroize::Zeroizing;

/// More than the longest line.
const TAIL_BYTES: u64 = 64 << 10;

pub(super) struct AuditFile {
    settings: Audit,
    file: File,
    pub chain: Chain,
}

impl AuditFile {
    pub fn open(settings: &Audit) -> Result<AuditFile, String> {
        // Resolve symlinks: replacing only the link would leave the initial key on disk.
        let key_file = settings.key_file.canonicalize().map_err(named(&settings.key_file))?;
        let mut file = append_to(&settings.file).map_err(named(&settings.file))?;
        let text = Zeroizing::new(text::read(&key_file).map_err(named(&key_file))?);
        let state = State::read(&text).map_err(named(&key_file))?;
        files::replace(&key_file, &text).map_err(named(&key_file))?;
        let last = last_line(&mut file).map_err(named(&settings.file))?;
        Ok(AuditFile {
            settings: Audit { key_file, ..settings.clone() },
            file,
            chain: Chain::resume(state, &last),
        })
    }

    /// Appends the line from `make` and returns it. An epoch's key is removed from disk before its first line
    /// is written.
    pub fn write(&mut self, make: impl FnOnce(&mut Chain) -> String) -> Result<String, String> {
        let (mut chain, Audit { file: path, key_file, .. }) = (self.chain.clone(), &self.settings);
        let line = make(&mut chain);
        let keep = |state: &State| files::replace(key_file, &state.text()).map_err(named(key_file));
        if self.chain.unsealed() == 0 {
            keep(&State { key: chain.state.key.clone(), ..self.chain.state.clone() })?;
        }
        let before = self.file.metadata().map_err(named(path))?;
        if before.nlink() == 0 {
            return Err(named(path)("the file was deleted: send SIGUSR1 to recreate it"));
        }
        if let Err(error) = self.file.write_all(format!("{line}\n").as_bytes()) {
            let _best_effort = self.file.set_len(before.len());
            return Err(named(path)(error));
        }
        self.chain = chain;
        if self.chain.unsealed() == 0 {
            self.file.sync_data().map_err(named(path))?;
            keep(&self.chain.state)?;
        }
        Ok(line)
    }

    pub fn reopen(&mut self) -> Result<(), String> {
        // Unlock first, because the path may still refer to the same file.
        let opened = self.file.unlock().and_then(|()| append_to(&self.settings.file));
        self.file = opened.map_err(named(&self.settings.file))?;
        Ok(())
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let file = File::options().read(true).append(true).create(true).mode(0o600).open(path)?;
    file.try_lock().map_err(|_| io::Error::other("locked by another server: use a separate audit_file"))?;
    Ok(file)
}

/// Returns the last complete line, and terminates a line that a crash left incomplete.
fn last_line(file: &mut File) -> io::Result<String> {
    let length = file.metadata()?.len();
    let mut tail = vec![0; length.min(TAIL_BYTES) as usize];
    file.read_exact_at(&mut tail, length.saturating_sub(TAIL_BYTES))?;
    if tail.last().is_some_and(|&last| last != b'\n') {
        file.write_all(b"\n")?;
    }
    Ok(String::from_utf8_lossy(tail.rsplit(|&byte| byte == b'\n').nth(1).unwrap_or_default()).into_owned())
}
