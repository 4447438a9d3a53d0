//! The flags of `limit`.

use crate::parse::parse_cores;
use crate::words::tell;
use ringbolt_driver::limit::{self, shm, streams};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(clap::Args, Debug)]
pub struct Plan {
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

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    if let Some(list) = &plan.core {
        let [id] = parse_cores(list)?[..] else { return Err("--core takes exactly one core".to_owned()) };
        crate::cores::pin(id)?;
    }
    let result = match (&plan.shm, &plan.streams) {
        (Some(path), _) => shm::run(path, plan.spin, plan.connections as usize),
        (None, Some(directory)) => {
            streams::run(plan.listen, directory, |error| tell(format!("limit: a client failed: {error}")))
        }
        (None, None) => limit::run(plan.listen, plan.spin, plan.connections),
    };
    result.map_err(|error| format!("limit: {error}"))?;
    Ok(ExitCode::SUCCESS)
}
