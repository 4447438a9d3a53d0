//! The flags of `limit`.

use crate::limit;
use crate::parse::parse_cores;
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct LimitArgs {
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7799")]
    listen: SocketAddr,
    /// Relay over shared memory instead, negotiated on a Unix socket at this path
    #[arg(long, value_name = "PATH", conflicts_with = "listen")]
    shm: Option<PathBuf>,
    /// Serve `streams stream-publish` instead: only log each message in this directory, sync and acknowledge
    #[arg(long, value_name = "DIR", conflicts_with_all = ["shm", "spin", "connections"])]
    streams: Option<PathBuf>,
    /// Core to pin the relay to [default: not pinned]
    #[arg(long, value_name = "N")]
    core: Option<String>,
    /// Busy-poll instead of sleeping
    #[arg(long)]
    spin: bool,
    /// Maximum number of connections
    #[arg(long, value_name = "N", default_value_t = 4096)]
    connections: u32,
}

impl LimitArgs {
    pub fn plan(&self) -> Result<limit::Plan, String> {
        let one = |text: &String| match parse_cores(text)?[..] {
            [core] => Ok(core),
            _ => Err("--core takes exactly one core".to_owned()),
        };
        let core = self.core.as_ref().map(one).transpose()?;
        Ok(limit::Plan {
            listen: self.listen,
            shm: self.shm.clone(),
            streams: self.streams.clone(),
            core,
            spin: self.spin,
            connections: self.connections,
        })
    }
}
