//! Servers with a store.

pub use crate::harness::nats::*;
use crate::harness::server::Server;
use std::process::Command;

/// ringbolt in the place of nats-server.
pub fn ours(shards: u16) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringbolt-server"));
    command.args(["nats", "-wait", "efficient", "-shards", &shards.to_string()]);
    command
}

/// nats-server, if `RINGBOLT_NATS_SERVER` names it.
pub fn theirs() -> Option<Command> {
    let program = std::env::var_os("RINGBOLT_NATS_SERVER");
    if program.is_none() {
        eprintln!("RINGBOLT_NATS_SERVER is not set: nothing is compared");
    }
    program.map(Command::new)
}

/// A folder with `conf`, `log` and `store`. It may serve one server after another.
pub struct Store(pub tempfile::TempDir);

impl Store {
    pub fn on_disk() -> Store {
        Store(tempfile::tempdir().expect("a temporary directory"))
    }

    /// Where files cost little, if there is such a place.
    pub fn in_memory() -> Store {
        tempfile::tempdir_in("/dev/shm").map_or_else(|_| Store::on_disk(), Store)
    }

    /// Starts [`ours`] or [`theirs`] with this text as its nats.conf.
    pub fn start(&self, mut command: Command, conf: &str) -> Server {
        std::fs::write(self.0.path().join("conf"), format!("server_name: one\n{conf}")).expect("writes");
        command.current_dir(&self.0).args("-a 127.0.0.1 -p -1 -m -1 -c conf -l log -js -sd store".split(' '));
        Server::start_with_urls(Store::on_disk().0, command)
    }
}
