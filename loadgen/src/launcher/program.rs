//! The programs that the generator can start as a server, and where it finds them.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// A server's program, with what only that program takes. A [`Launch`](super::Launch) adds what all have.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Program {
    /// Without a path, it is looked for on the host that starts it.
    Ringbolt {
        path: Option<PathBuf>,
        flags: Vec<String>,
    },
    Nats {
        path: PathBuf,
        syncs_always: bool,
    },
    Redis(PathBuf),
    Mosquitto(PathBuf),
    /// The baseline relay, which is this program.
    Relay {
        spins: bool,
    },
    /// A whole command line, and where that makes the server listen.
    Command {
        words: Vec<String>,
        address: SocketAddr,
    },
}

impl Program {
    /// ringbolt-server with these flags, given as one string.
    pub fn ringbolt(flags: &str) -> Program {
        Program::Ringbolt { path: None, flags: flags.split_whitespace().map(str::to_owned).collect() }
    }

    /// Gives ringbolt-server a flag, unless it has that flag already. Other programs have none of its flags.
    pub fn prefer(&mut self, flag: &str, value: &str) {
        if self.given(flag).is_none()
            && let Program::Ringbolt { flags, .. } = self
        {
            flags.push(format!("{flag}={value}"));
        }
    }

    /// The word in which ringbolt-server is given this flag.
    pub fn given(&self, flag: &str) -> Option<&str> {
        let Program::Ringbolt { flags, .. } = self else { return None };
        flags.iter().map(String::as_str).find(|word| word.split('=').next() == Some(flag))
    }

    pub fn name(&self) -> &str {
        match self {
            Program::Ringbolt { .. } => "ringbolt-server",
            Program::Nats { .. } => "nats-server",
            Program::Redis(_) => "redis-server",
            Program::Mosquitto(_) => "mosquitto",
            Program::Relay { .. } => "the baseline relay",
            Program::Command { words, .. } => {
                words.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default()
            }
        }
    }
}

/// `RINGBOLT_SERVER`, else beside this program, else on the `PATH`.
pub(super) fn find_ringbolt() -> Result<PathBuf, String> {
    if let Some(path) = std::env::var_os("RINGBOLT_SERVER") {
        return Ok(path.into());
    }
    installed("ringbolt-server").ok_or_else(|| {
        "ringbolt-server is neither beside this program nor on the PATH: install it, build it with \
         `cargo build --release`, or set RINGBOLT_SERVER"
            .to_owned()
    })
}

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
