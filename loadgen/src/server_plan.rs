//! The server of a run: one that the generator starts, or one that runs at an address.

use crate::dialect::Dialect;
use crate::parse::parse_cores;
use crate::server_process::{Door, ServerProcess, find_ringbolt};
use crate::transport::Transport;
use crate::trial::Trial;
use crate::{cores, local_server};
use ringbolt_ring::Address;
use std::path::PathBuf;
use tempfile::TempDir;

/// The server if it had to be started, where it listens, and the process that is measured.
pub type Reached = (Option<ServerProcess>, Address, Option<u32>);

#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// Of a server that runs; ringbolt-server is started if there is none.
    pub address: Option<Address>,
    /// The process whose CPU time and memory count; by default the one started or found at the address.
    pub pid: Option<u32>,
    /// Drive the one started over a Unix socket.
    pub unix: bool,
    /// Of the one started.
    pub flags: Vec<String>,
    pub cores: String,
    /// The started server gets a store in a new directory below this one, or else in the temporary directory.
    pub store: Option<Option<PathBuf>>,
}

impl ServerPlan {
    pub fn is_remote(&self) -> bool {
        false
    }

    /// Starts the server, or waits for the one at the address.
    pub fn reach(&self, dialect: Dialect, transport: &Transport) -> Result<Reached, String> {
        if let Some(address) = &self.address {
            let pids = local_server::attach(std::slice::from_ref(address), self.pid.as_slice())?;
            return Ok((None, address.clone(), pids.first().copied()));
        }
        let door = Door::of(dialect, self.unix)?;
        let server = self.start(&self.flags, door, transport)?;
        let (address, pid) = (server.address.clone(), self.pid.or(Some(server.pid())));
        Ok((Some(server), address, pid))
    }

    /// Starts ringbolt-server with these flags.
    pub fn start(
        &self,
        flags: &[String],
        door: Door,
        transport: &Transport,
    ) -> Result<ServerProcess, String> {
        let folder = |parent: &Option<PathBuf>| {
            TempDir::with_prefix_in("ringbolt-streams-", parent.clone().unwrap_or_else(std::env::temp_dir))
        };
        let store =
            self.store.as_ref().map(folder).transpose().map_err(|error| format!("--directory: {error}"))?;
        let own = store.iter().map(|store| format!("--streams-directory={}", store.path().display()));
        let flags: Vec<String> = own.chain(flags.iter().cloned()).collect();
        let mut server = ServerProcess::ringbolt(&find_ringbolt()?, &self.cores, &flags, door, transport)?;
        server.store = store;
        Ok(server)
    }
}

impl Trial {
    /// Starts the server, or finds the processes of the running nodes and moves the driver off their cores.
    pub(crate) fn reach(&mut self) -> Result<Reached, String> {
        let Some(address) = self.server.address.clone() else {
            let reached = self.server.reach(self.workload.dialect, &self.workload.transport)?;
            self.workload.admin = reached.0.as_ref().and_then(ServerProcess::admin);
            return Ok(reached);
        };
        let others = self.workload.other_nodes.iter().map(|node| node.address.clone());
        let addresses: Vec<Address> = [address.clone()].into_iter().chain(others).collect();
        let mut pids = local_server::attach(&addresses, &self.pids(self.server.pid))?.into_iter();
        self.server.pid = pids.next();
        for node in &mut self.workload.other_nodes {
            node.pid = pids.next();
        }
        if self.has_default_cores {
            self.workload.driver_cores = self.spare_cores(1);
        }
        Ok((None, address, self.server.pid))
    }

    /// One core for each of `count` drivers, from the last, sparing those of the servers if possible.
    pub(crate) fn spare_cores(&self, count: usize) -> Vec<usize> {
        let taken = match self.server.address {
            Some(_) => cores::of_servers(&self.pids(self.server.pid)),
            None => parse_cores(&self.server.cores).unwrap_or_default(),
        };
        cores::spare(&taken).into_iter().cycle().take(count).collect()
    }

    pub(crate) fn pids(&self, first: Option<u32>) -> Vec<u32> {
        first.into_iter().chain(self.workload.other_nodes.iter().filter_map(|node| node.pid)).collect()
    }
}
