//! Finds the programs that the load generator starts.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The program beside this executable, or else on the `PATH`.
pub fn installed(name: &str) -> Option<PathBuf> {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name(name));
    beside.filter(|path| is_executable(path)).or_else(|| on_path(name))
}

pub fn on_path(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("PATH")?;
    std::env::split_paths(&directories).map(|directory| directory.join(name)).find(|path| is_executable(path))
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o111 != 0)
}
