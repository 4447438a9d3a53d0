//! Ends a server whose generator was killed.

use crate::interrupts::{self, Guard, kill_and_collect};
use rustix::process::Pid;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// A shell that waits for the end of its input, and then tells the server to stop.
///
/// Only this process has the other end of that pipe, so the kernel closes it however this process ends, also
/// after `kill -9`. Dropping the watchdog ends the shell without that signal.
#[derive(Debug)]
pub(super) struct Watchdog {
    shell: Child,
    _guard: Guard,
}

impl Watchdog {
    /// None on a host without a shell, where the run is as valid as on any other.
    pub fn of(server: &Child) -> Option<Watchdog> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", r#"read -r _; kill "$0""#, &server.id().to_string()]);
        // A signal to the generator's process group must not reach it.
        shell.process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let shell = shell.spawn().ok()?;
        let pid = Pid::from_child(&shell);
        Some(Watchdog { shell, _guard: interrupts::guard(move || kill_and_collect(pid)) })
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = (self.shell.kill(), self.shell.wait());
    }
}
