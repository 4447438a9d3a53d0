//! A server with streams in a directory of its own, which outlasts its restarts.

use crate::cores;
use crate::link::Endpoint;
use crate::server_process::{Door, ServerProcess, find_ringbolt, free_address, with_file};
use crate::transport::Transport;
use ringbolt_ring::Address;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

#[derive(Clone, Debug)]
pub enum Program {
    Ringbolt { flags: Vec<String> },
    Nats { path: PathBuf, sync_always: bool },
}

/// What runs where.
#[derive(Clone, Debug)]
pub struct Site {
    pub program: Program,
    /// Stores are made below it.
    pub directory: PathBuf,
    pub server_cores: String,
    pub driver_core: usize,
}

pub struct Server<'s> {
    site: &'s Site,
    pub process: ServerProcess,
    folder: TempDir,
}

impl Site {
    pub(crate) fn start(&self) -> Result<Server<'_>, String> {
        let folder = TempDir::with_prefix_in("ringbolt-streams-", &self.directory)
            .map_err(|error| format!("--directory: {error}"))?;
        let process = self.start_in(folder.path())?;
        self.warn_of_sharing(&[process.pid()]);
        Ok(Server { site: self, process, folder })
    }

    pub(crate) fn warn_of_sharing(&self, pids: &[u32]) {
        cores::warn_of_sharing(pids, &[self.driver_core]);
    }

    /// On the driver's core, and on a thread of its own: servers would inherit the pinning of this one.
    pub(crate) fn drive<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, String> + Send,
    ) -> Result<T, String> {
        let pinned = || {
            if !core_affinity::set_for_current(core_affinity::CoreId { id: self.driver_core }) {
                return Err(format!("cannot pin to core {}", self.driver_core));
            }
            work()
        };
        std::thread::scope(|scope| scope.spawn(pinned).join()).map_err(|_| "the driver panicked")?
    }

    fn start_in(&self, folder: &Path) -> Result<ServerProcess, String> {
        let (store, cores) = (folder.join("store").display().to_string(), &self.server_cores);
        match &self.program {
            Program::Ringbolt { flags } => {
                let own = ["--streams-directory", &store, "--admin", "127.0.0.1:0"].map(str::to_owned);
                let flags = [&own[..], flags].concat();
                ServerProcess::ringbolt(&find_ringbolt()?, cores, &flags, Door::Nats, &Transport::default())
            }
            Program::Nats { path, sync_always } => {
                let address = free_address()?;
                let command = nats_command(path, *sync_always, folder, address, "")?;
                ServerProcess::command(&command, cores, address)
            }
        }
    }
}

/// The command line of a nats-server whose configuration and store are in `folder`. `more` is added to
/// the configuration.
pub fn nats_command(
    path: &Path,
    sync_always: bool,
    folder: &Path,
    address: SocketAddr,
    more: &str,
) -> Result<Vec<String>, String> {
    let store = folder.join("store").display().to_string();
    let sync = if sync_always { ", sync_interval: always" } else { "" };
    let text = format!("listen: \"{address}\"\njetstream {{ store_dir: {store:?}{sync} }}\n{more}");
    with_file(path, &folder.join("nats.conf"), &text)
}

impl Server<'_> {
    /// After it was stopped or killed.
    pub fn restart(&mut self) -> Result<(), String> {
        self.process = self.site.start_in(self.folder.path())?;
        Ok(())
    }

    /// Leaves its files for whoever wants to know what happened.
    pub fn keep(self) -> PathBuf {
        self.folder.keep()
    }

    pub fn node(&self) -> Endpoint {
        let Address::Inet(address) = self.process.address else { unreachable!("it was started for TCP") };
        address.into()
    }
}
