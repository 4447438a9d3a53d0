//! Where a command's results go.

use crate::progress::Reporter;
use crate::words::say;
use std::fmt::Display;
use std::path::{Path, PathBuf};

/// `--out` and `--quiet`. Every command writes through it, so all word a failure and a success alike, and
/// none has to ask whether it has a directory.
#[derive(Clone, Debug)]
pub(crate) struct Destination {
    directory: Option<PathBuf>,
    is_quiet: bool,
}

impl Destination {
    pub fn new(directory: Option<PathBuf>, is_quiet: bool) -> Destination {
        Destination { directory, is_quiet }
    }

    pub fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    pub fn reporter(&self) -> Reporter {
        Reporter::new(self.is_quiet)
    }

    /// Finds a directory that cannot be made before a long series and not after it.
    pub fn create(&self) -> Result<(), String> {
        self.write(|directory| std::fs::create_dir_all(directory))
    }

    /// Calls `write` if there is a directory.
    pub fn write<E: Display>(&self, write: impl FnOnce(&Path) -> Result<(), E>) -> Result<(), String> {
        let Some(directory) = &self.directory else { return Ok(()) };
        write(directory).map_err(|error| format!("cannot write to {}: {error}", directory.display()))
    }

    pub fn announce_directory(&self) {
        if let Some(directory) = &self.directory {
            say(format_args!("written to {}\n", directory.display()));
        }
    }

    /// For a series, whose report is one page.
    pub fn announce_page(&self) {
        if let Some(directory) = &self.directory {
            say(format_args!("written to {}\n", directory.join("index.html").display()));
        }
    }
}
