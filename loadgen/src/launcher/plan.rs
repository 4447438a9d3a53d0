//! The servers of a run: those that the generator starts, or one that runs at an address.

use super::launch::{Launch, Storage, free_address};
use super::process::ServerProcess;
use super::program::Program;
use crate::dialect::Dialect;
use crate::host::SyncTime;
use crate::transport::{Credentials, Transport};
use crate::words::say;
use ringbolt_ring::Address;
use std::net::SocketAddr;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct ServerPlan {
    /// Of a server that runs. Without one, the fields from `program` on say what is started.
    pub address: Option<Address>,
    /// The process whose CPU time and memory count; by default the one started or found at the address.
    pub pid: Option<u32>,
    pub program: Program,
    /// Drive it over a Unix socket.
    pub unix: bool,
    pub cores: String,
    /// The cores of each further node, with which it forms a cluster.
    pub other_cores: Vec<String>,
    pub storage: Storage,
    /// What `require_login` has chosen.
    pub token: Option<String>,
}

/// Servers that are ready for a run. It owns those that were started for it, and stops them when dropped.
#[derive(Debug)]
pub struct Reached {
    pub started: Vec<ServerProcess>,
    /// Of the first node, and its process if that belongs to this host.
    pub address: Address,
    pub pid: Option<u32>,
    pub tenure: Tenure,
}

/// How long the server of a run lives, which decides what the run has to remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tenure {
    OneRun,
    /// The generator has started it for a search or a sweep.
    Series,
    /// It has other users, and outlasts the command.
    Shared,
}

impl ServerPlan {
    /// Prints how long the disk of its store needs for a sync. That must be on this host.
    pub(crate) fn say_sync_time(&self) -> Result<(), String> {
        let Some(directory) = self.storage.parent() else { return Ok(()) };
        SyncTime::measure(&directory).map(|time| say(format_args!("{time}\n")))
    }

    /// One started server without streams.
    pub fn new(program: Program, cores: String) -> ServerPlan {
        let (other_cores, storage) = (Vec::new(), Storage::None);
        ServerPlan {
            address: None,
            pid: None,
            program,
            unix: false,
            cores,
            other_cores,
            storage,
            token: None,
        }
    }

    /// Gives ringbolt-server and `transport` a new random token, unless the run has its own login. The
    /// generator cannot log in over MQTT.
    pub(crate) fn require_login(&mut self, dialect: Dialect, transport: &mut Transport) {
        let has_users = transport.credentials.is_some() || self.program.given("--access-file").is_some();
        let can_log_in = matches!(dialect, Dialect::Native | Dialect::Nats);
        if matches!(self.program, Program::Ringbolt { .. }) && can_log_in && !has_users {
            let token = self.token.insert(nkeys::KeyPair::new_user().public_key()).clone();
            transport.credentials = Some(Arc::new(Credentials { token, ..Credentials::default() }));
        }
    }

    /// How each node starts.
    pub(crate) fn launches(&self, dialect: Dialect, transport: &Transport) -> Result<Vec<Launch>, String> {
        let in_cluster = self.node_cores().filter(|_| !self.other_cores.is_empty());
        let routes: Vec<SocketAddr> = in_cluster.map(|_| free_address()).collect::<Result<_, _>>()?;
        let launch = |(node, cores)| {
            let mut launch = Launch::new(self.program.clone(), cores, dialect, transport)?;
            (launch.storage, launch.token) = (self.storage.clone(), self.token.clone());
            launch.cluster = (!routes.is_empty()).then(|| (node, routes.clone()));
            if self.unix { launch.on_unix_socket() } else { Ok(launch) }
        };
        self.node_cores().enumerate().map(launch).collect()
    }

    /// What is started where, for a report.
    pub(crate) fn describe(&self) -> String {
        format!("{} on cores {}", self.program.name(), Vec::from_iter(self.node_cores()).join(" / "))
    }

    fn node_cores(&self) -> impl Iterator<Item = &str> {
        [&self.cores].into_iter().chain(&self.other_cores).map(String::as_str)
    }
}

impl Drop for Reached {
    fn drop(&mut self) {
        // The data is discarded, so nodes that hand their work to each other would only take time.
        if self.started.len() > 1 {
            self.started.iter_mut().for_each(ServerProcess::kill);
        }
    }
}
