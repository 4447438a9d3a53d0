//! Servers with a store.

pub use crate::harness::nats::*;
use crate::harness::server::Server;
pub use crate::harness::server::nats_mode as ours;
pub use ringbolt_testkit::nats_server as theirs;
use std::process::Command;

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
