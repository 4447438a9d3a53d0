//! Launcher for the `ringbolt-tune` shell program.
//!
//! `cargo install` installs only executables, so this one embeds the script and its profiles. It unpacks
//! them into a private directory and replaces itself with bash. Signals and exit codes are the script's own.

use std::convert::Infallible;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use tempfile::TempDir;

/// The script's exit code for an installation that cannot be used.
const EXIT_BROKEN: u8 = 78;

macro_rules! embed {
    ($($path:literal,)*) => { &[$(($path, include_str!(concat!("../", $path)))),*] };
}

const FILES: &[(&str, &str)] = embed![
    "ringbolt-tune",
    "not-shipped.conf",
    "completions/ringbolt-tune.bash",
    "completions/ringbolt-tune.fish",
    "completions/ringbolt-tune.zsh",
    "lib/cards.sh",
    "lib/cores.sh",
    "lib/cpus.sh",
    "lib/engine.sh",
    "lib/explain.sh",
    "lib/help.sh",
    "lib/host.sh",
    "lib/include.sh",
    "lib/irq.sh",
    "lib/irqbalance.sh",
    "lib/isolate.sh",
    "lib/journal.sh",
    "lib/persist.sh",
    "lib/profile.sh",
    "lib/report.sh",
    "lib/sysctl.sh",
    "lib/trial.sh",
    "lib/values.sh",
    "profiles/common.inc",
    "profiles/development.conf",
    "profiles/latency.conf",
    "profiles/server.inc",
    "profiles/throughput.conf",
];

/// Runs the script in directory `$1`. A subprocess removes the directory once the script's end of a pipe
/// closes, which also happens when the script is killed.
const RUN: &str = r#"
exec 9> >(trap '' INT TERM HUP; read -r; rm -rf -- "$1")
exec "$BASH" "$1/ringbolt-tune" "${@:2}"
"#;

fn main() -> ExitCode {
    let Err(error) = launch();
    let _ = writeln!(io::stderr(), "ringbolt-tune: {error}");
    ExitCode::from(EXIT_BROKEN)
}

fn launch() -> Result<Infallible, String> {
    let launcher =
        std::env::current_exe().map_err(|error| format!("cannot find its own path: {error}; mount /proc"))?;
    let directory = unpack()
        .map_err(|error| format!("cannot unpack the script: {error}; set TMPDIR to a writable directory"))?;
    let error = Command::new("bash")
        // The unit that `persist` writes must name this program, because the unpacked script is removed.
        .env("RINGBOLT_TUNE_LAUNCHER", launcher)
        .args(["-c", RUN, "ringbolt-tune"])
        .arg(directory.path())
        .args(std::env::args_os().skip(1))
        .exec();
    Err(format!("cannot run bash: {error}; install bash 5.0 or newer"))
}

fn unpack() -> io::Result<TempDir> {
    let private = Permissions::from_mode(0o700);
    let directory = tempfile::Builder::new().prefix("ringbolt-tune-").permissions(private).tempdir()?;
    for (name, text) in FILES {
        let path = directory.path().join(name);
        fs::create_dir_all(path.parent().expect("the path is below the directory"))?;
        fs::write(path, text)?;
    }
    Ok(directory)
}
