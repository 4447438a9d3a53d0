//! `cargo demo`: builds the programs of the README in one call of cargo, and starts `ringbolt-loadgen demo`.
//!
//! `cargo run` builds only one program, which would leave cores idle and the other programs for later.

use ringbolt_testkit::{DEMO_PROGRAMS, build_command};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};

const EXIT_NOT_RUN: u8 = 2;

fn main() -> std::io::Result<ExitCode> {
    let (release, arguments): (Vec<_>, Vec<_>) =
        std::env::args_os().skip(1).partition(|argument| argument == "--release");
    let launcher = std::env::current_exe()?;
    let target = launcher.ancestors().nth(3).unwrap_or(Path::new("target"));
    let profile = target.join(if release.is_empty() { "demo" } else { "release" });
    if !build_command(&DEMO_PROGRAMS, &profile).status()?.success() {
        return Ok(ExitCode::from(EXIT_NOT_RUN));
    }
    Err(Command::new(profile.join("ringbolt-loadgen")).arg("demo").args(arguments).exec())
}
