//! The programs that the generator can start as a server.

use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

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
