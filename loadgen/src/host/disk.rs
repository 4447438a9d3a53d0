//! How long a disk takes to make a block durable: no acknowledgement that means "synced" can be faster.

use std::fmt;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const BLOCK_BYTES: usize = 4096;
/// So many are written, unless that takes longer than this.
const BLOCKS: usize = 256;
const TIME_MAX: Duration = Duration::from_millis(100);

/// Of overwriting a block and fdatasync(2).
#[derive(Clone, Copy, Debug)]
pub struct SyncTime {
    pub median_micros: f64,
    /// The file system has O_DIRECT.
    direct: bool,
}

impl SyncTime {
    pub fn measure(directory: &Path) -> Result<SyncTime, String> {
        probe(directory).map_err(|error| format!("cannot write and sync in {}: {error}", directory.display()))
    }
}

fn probe(directory: &Path) -> io::Result<SyncTime> {
    let mut buffered = tempfile::NamedTempFile::new_in(directory)?;
    buffered.write_all(&vec![0; BLOCKS * BLOCK_BYTES])?;
    buffered.as_file().sync_all()?;
    let direct = OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(buffered.path()).ok();
    let file = direct.as_ref().unwrap_or(buffered.as_file());
    let room = [0x5a_u8; 2 * BLOCK_BYTES];
    let block = &room[room.as_ptr().align_offset(BLOCK_BYTES)..][..BLOCK_BYTES];
    let (began, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || (times.len() < BLOCKS && began.elapsed() < TIME_MAX) {
        let before = Instant::now();
        file.write_all_at(block, (times.len() * BLOCK_BYTES) as u64)?;
        file.sync_data()?;
        times.push(before.elapsed());
    }
    times.sort_unstable();
    Ok(SyncTime { median_micros: 1e6 * times[times.len() / 2].as_secs_f64(), direct: direct.is_some() })
}

impl fmt::Display for SyncTime {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let form = if self.direct { "O_DIRECT" } else { "buffered" };
        write!(
            out,
            "the disk syncs in {:.0} µs (4 KiB {form} overwrite and fdatasync, p50)",
            self.median_micros
        )
    }
}

/// The space that the files below a directory take. A file that is removed meanwhile counts nothing.
pub(crate) fn allocated_bytes(directory: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES),
    });
    bytes.sum()
}
