//! The server of a run: one that the generator starts, or one that runs at an address. Either may be on the
//! host behind `--server-via`.

use crate::dialect::Dialect;
use crate::local_server;
use crate::server_process::{Door, Launch, ServerProcess, find_ringbolt};
use crate::transport::Transport;
use ringbolt_ring::Address;
use std::path::PathBuf;

/// The server if it had to be started, where it listens, and its process if that is one of this host.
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
    /// Starts the server on this host, or waits for the one at the address.
    pub fn reach(&self, dialect: Dialect, transport: &Transport) -> Result<Reached, String> {
        if let Some(address) = &self.address {
            let pids = local_server::attach(std::slice::from_ref(address), self.pid.as_slice())?;
            return Ok((None, address.clone(), pids.first().copied()));
        }
        let server = self.start(&self.flags, Door::of(dialect, self.unix)?, transport)?;
        let (address, pid) = (server.address.clone(), self.pid.or(Some(server.pid())));
        Ok((Some(server), address, pid))
    }

    /// Starts ringbolt-server on this host with these flags.
    pub fn start(
        &self,
        flags: &[String],
        door: Door,
        transport: &Transport,
    ) -> Result<ServerProcess, String> {
        self.launch(flags, door, transport)?.start(&find_ringbolt()?)
    }

    pub(crate) fn launch(
        &self,
        flags: &[String],
        door: Door,
        transport: &Transport,
    ) -> Result<Launch, String> {
        let (has_store, store_parent) = (self.store.is_some(), self.store.clone().flatten());
        Ok(Launch { has_store, store_parent, ..Launch::new(&self.cores, flags, door, transport)? })
    }
}
