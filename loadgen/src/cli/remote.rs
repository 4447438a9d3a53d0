//! The flags that reach a server's host and its admin listener. Every kind of run has them.

use crate::trial::Trial;
use std::net::SocketAddr;

#[derive(clap::Args, Clone, Debug)]
pub struct RemoteArgs {
    /// Admin listener of the server at --address, whose metrics show the work of each shard and where its
    /// connections are [default: the CPU time of each shard, if the server runs on this host]
    #[arg(long, value_name = "IP:PORT", requires = "address", help_heading = "Server")]
    pub admin: Option<SocketAddr>,
}

impl RemoteArgs {
    /// Completes a trial that the other flags describe.
    pub fn apply(&self, mut trial: Trial) -> Result<Trial, String> {
        trial.workload.admin = self.admin;
        Ok(trial)
    }
}
