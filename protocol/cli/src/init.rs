//! The duty of a container's process 1, which inherits every orphan and must reap it.
//!
//! A worker that waited for any child would take the exit status of its own programs. So process 1 does
//! nothing else, and the worker is its child.

use crate::failure::{Result, Status};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use signal_hook::consts::{SIGCHLD, SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// What a shell adds to the number of a fatal signal.
const SIGNALED: i32 = 128;

pub fn is_process_1() -> bool {
    std::process::id() == 1
}

/// Runs this command line again as a child, passes signals on to it, and exits with its status.
pub fn supervise() -> Result {
    let failed = |error| Status::Failed.because(format!("cannot start the worker below process 1: {error}"));
    let mut signals = Signals::new([SIGCHLD, SIGINT, SIGTERM, SIGHUP]).map_err(failed)?;
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let mut command = Command::new(std::env::current_exe().unwrap_or_else(|_| name.clone().into()));
    // In this process's group, the worker would get Ctrl-C twice, and abort its jobs.
    let worker = command.arg0(name).args(arguments).process_group(0).spawn().map_err(failed)?;
    let worker = Pid::from_child(&worker);
    for signal in signals.forever() {
        if let Some(signal) = Signal::from_named_raw(signal).filter(|&signal| signal != Signal::CHILD) {
            // It fails if the worker has just ended.
            _ = kill_process(worker, signal);
        }
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            if pid == worker {
                let killed = status.terminating_signal().map(|number| SIGNALED + number);
                std::process::exit(status.exit_status().or(killed).unwrap_or(Status::Failed as i32));
            }
        }
    }
    unreachable!("nothing closes the signals")
}
