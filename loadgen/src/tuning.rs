//! `sysctl/ringbolt-tune`, called so that the host is always put back.

use crate::interrupts::{self, Guard};
use crate::words::tell;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The tuner: `RINGBOLT_TUNE` (empty for none), else beside this program, else on the `PATH`, else in the
/// checkout that contains the current directory.
pub fn find() -> Result<PathBuf, String> {
    let in_checkout = || {
        let here = std::env::current_dir().ok()?;
        here.ancestors().map(|folder| folder.join("sysctl/ringbolt-tune")).find(|path| path.exists())
    };
    match std::env::var_os("RINGBOLT_TUNE") {
        Some(path) if path.is_empty() => Err("an empty RINGBOLT_TUNE disables tuning".to_owned()),
        Some(path) => Ok(path.into()),
        None => crate::programs::installed("ringbolt-tune")
            .or_else(in_checkout)
            .ok_or_else(|| "ringbolt-tune is not on the PATH: install it, or set RINGBOLT_TUNE".to_owned()),
    }
}

/// Whether this process may change kernel settings.
pub fn is_root() -> bool {
    // The owner of /proc/self is the effective user.
    use std::os::unix::fs::MetadataExt;
    std::fs::metadata("/proc/self").is_ok_and(|metadata| metadata.uid() == 0)
}

/// A profile in force; dropping it reverts.
#[derive(Debug)]
pub struct Applied {
    script: PathBuf,
    _guard: Guard,
}

impl Applied {
    pub fn new(script: &Path, profile: &str) -> Result<Applied, String> {
        // Made first: what a failed apply did change is reverted too.
        let at_once = script.to_owned();
        let guard = interrupts::guard(move || revert(&at_once));
        let applied = Applied { script: script.to_owned(), _guard: guard };
        let output = apart(script)
            .args(["apply", profile])
            .output()
            .map_err(|error| format!("cannot run {}: {error}", script.display()))?;
        match output.status.code() {
            // 1: done, except for values this host refuses, which the script names.
            Some(0 | 1) => Ok(applied),
            _ => Err(format!(
                "ringbolt-tune apply {profile} failed: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )),
        }
    }
}

impl Drop for Applied {
    fn drop(&mut self) {
        revert(&self.script);
    }
}

fn revert(script: &Path) {
    match apart(script).arg("revert").output() {
        Ok(output) if output.status.success() => {}
        Ok(output) => tell(format_args!(
            "ringbolt-tune revert: {}{}",
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        )),
        Err(error) => tell(format_args!("ringbolt-tune revert could not run ({error}): run it by hand")),
    }
}

/// In a process group of its own: Ctrl-C in a terminal must not stop it half-way.
fn apart(script: &Path) -> Command {
    let mut command = Command::new(script);
    command.process_group(0);
    command
}
