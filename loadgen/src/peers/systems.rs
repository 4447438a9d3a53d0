//! The systems: which program each is, and what it can take part in.

use super::rows::{Row, Waits};
use crate::dialect::Dialect;
use crate::launcher::Program;
use crate::transport::Transport;
use std::path::PathBuf;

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

    pub fn program(&self) -> Program {
        match self {
            System::Ringbolt { wait, .. } | System::Plain { wait } => {
                Program::ringbolt(&format!("--wait {wait}"))
            }
            System::Batches(_) => Program::ringbolt("--wait balanced"),
            System::Nats(path) => Program::Nats { path: path.clone(), syncs_always: false },
            System::Redis(path) => Program::Redis(path.clone()),
            System::Mosquitto(path) => Program::Mosquitto(path.clone()),
            System::Limit { spin } => Program::Relay { spins: *spin },
        }
    }
}
