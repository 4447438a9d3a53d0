//! The systems: how each is started on a free port, and what it can take part in.

use super::rows::{Row, Waits};
use crate::dialect::Dialect;
use crate::production;
use crate::server_process::{Door, ServerProcess, find_ringbolt, free_address, with_file, words};
use crate::transport::Transport;
use std::path::{Path, PathBuf};

/// Messages a frame, where batches are compared.
const BATCH: u32 = 256;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum System {
    Ringbolt {
        dialect: Dialect,
        wait: &'static str,
    },
    /// In the native dialect, with batches of this many messages.
    Batches(u32),
    /// In the NATS dialect, without the TLS or WebSocket of its row.
    Plain {
        wait: &'static str,
    },
    Nats(PathBuf),
    Redis(PathBuf),
    Mosquitto(PathBuf),
    Limit {
        spin: bool,
    },
}

/// Programs to compare with, where they are.
#[derive(Clone, Debug, Default)]
pub struct Programs {
    pub nats_server: Option<PathBuf>,
    pub redis_server: Option<PathBuf>,
    pub mosquitto: Option<PathBuf>,
}

impl Programs {
    /// Those that can take part in a row; the first is what the others are compared with.
    pub fn systems(&self, row: &Row, transport: &Transport) -> Vec<System> {
        let mut systems = Vec::new();
        systems.extend(self.nats_server.clone().map(System::Nats));
        let waits: &[&'static str] = match row.waits {
            Waits::Balanced => &["balanced"],
            Waits::Both => &["balanced", "latency"],
            Waits::Efficient => &["efficient"],
        };
        if !transport.is_plain() {
            let (dialect, wait) = (Dialect::Nats, waits[0]);
            systems.push(System::Ringbolt { dialect, wait });
            if !transport.production {
                systems.extend([System::Plain { wait }, System::Limit { spin: false }]);
            }
            return systems;
        }
        for &wait in waits {
            for dialect in [Dialect::Nats, Dialect::Native] {
                systems.push(System::Ringbolt { dialect, wait });
            }
        }
        if row.bulk {
            systems.push(System::Batches(BATCH));
        }
        if row.needs.relayed {
            systems.push(System::Limit { spin: false });
            if row.waits == Waits::Both {
                systems.push(System::Limit { spin: true });
            }
        }
        if !row.needs.requests {
            systems.extend(self.redis_server.clone().map(System::Redis));
            systems.extend(self.mosquitto.clone().map(System::Mosquitto));
        }
        systems
    }
}

impl System {
    pub fn label(&self) -> String {
        match self {
            System::Ringbolt { dialect: Dialect::Nats, wait } => format!("ringbolt, NATS, {wait}"),
            System::Ringbolt { wait, .. } => format!("ringbolt, native, {wait}"),
            System::Batches(count) => format!("ringbolt, native, {count} a frame"),
            System::Plain { .. } => "ringbolt, NATS, plain TCP".to_owned(),
            System::Nats(_) => "nats-server".to_owned(),
            System::Redis(_) => "Redis".to_owned(),
            System::Mosquitto(_) => "Mosquitto".to_owned(),
            System::Limit { spin: false } => "limit, sleeping".to_owned(),
            System::Limit { spin: true } => "limit, spinning".to_owned(),
        }
    }

    /// Messages a frame the generator may gather.
    pub fn batch(&self) -> u32 {
        if let System::Batches(count) = self { *count } else { 1 }
    }

    pub fn dialect(&self) -> Dialect {
        match self {
            System::Ringbolt { dialect, .. } => *dialect,
            System::Batches(_) => Dialect::Native,
            System::Nats(_) | System::Plain { .. } => Dialect::Nats,
            System::Redis(_) => Dialect::Redis,
            System::Mosquitto(_) => Dialect::Mqtt,
            System::Limit { .. } => Dialect::Raw,
        }
    }

    /// What it is reached by in a row that has this one.
    pub fn transport(&self, of_row: &Transport) -> Transport {
        if matches!(self, System::Plain { .. } | System::Limit { .. }) {
            Transport::default()
        } else {
            of_row.clone()
        }
    }

    /// Starts it on `cores`. Bounds of peers are lifted where they would drop messages.
    pub fn start(&self, cores: &str, folder: &Path, transport: &Transport) -> Result<ServerProcess, String> {
        let address = free_address()?;
        let port = address.port().to_string();
        let words: Vec<String> = match self {
            System::Ringbolt { wait, .. } | System::Plain { wait } => {
                let door = Door::of(self.dialect(), false)?;
                let flags = ["--wait".to_owned(), (*wait).to_owned()];
                return ServerProcess::ringbolt(&find_ringbolt()?, cores, &flags, door, transport);
            }
            System::Batches(_) => {
                let native = System::Ringbolt { dialect: Dialect::Native, wait: "balanced" };
                return native.start(cores, folder, transport);
            }
            System::Nats(program) if transport.is_plain() => {
                words(program, &["-a", "127.0.0.1", "-p", &port])
            }
            System::Nats(program) => {
                let made = transport.tls.as_ref().and_then(|tls| tls.certificate.as_ref());
                let tls = made.map_or("no_tls: true".to_owned(), |made| {
                    format!("tls {{ cert_file: {0:?}, key_file: {0:?} }}", made.path)
                });
                let mut text = format!("listen: \"{address}\"\n{tls}\n");
                if transport.websocket {
                    text = format!("listen: \"127.0.0.1:-1\"\nwebsocket {{\n{text}}}\n");
                }
                if transport.production {
                    text += production::CONFIG;
                }
                with_file(program, &folder.join("nats.conf"), &text)?
            }
            System::Redis(program) => {
                let quiet = ["--bind", "127.0.0.1", "--port", &port, "--save", "", "--appendonly", "no"];
                let unbounded = ["--client-output-buffer-limit", "pubsub 0 0 0"];
                words(program, &[&quiet[..], &unbounded].concat())
            }
            System::Mosquitto(program) => {
                let text = format!(
                    "listener {port} 127.0.0.1\nallow_anonymous true\nmax_queued_messages 0\n\
                     max_inflight_messages 0\nset_tcp_nodelay true\nlog_dest none\n"
                );
                with_file(program, &folder.join("mosquitto.conf"), &text)?
            }
            System::Limit { spin } => {
                let own =
                    std::env::current_exe().map_err(|error| format!("cannot find this program: {error}"))?;
                let listen = address.to_string();
                let mut words = words(&own, &["limit", "--listen", &listen]);
                words.extend(spin.then(|| "--spin".to_owned()));
                words
            }
        };
        ServerProcess::command(&words, cores, address)
    }
}
