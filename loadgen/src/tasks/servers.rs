//! The servers that `tasks` starts on this host: a cluster, nats-server, or one whose disk it watches.

use super::plan::Plan;
use crate::dialect::Dialect;
use crate::engine::await_interest;
use crate::link::Endpoint;
use crate::parse::parse_cores;
use crate::server_process::{Door, ServerProcess, find_ringbolt, free_address};
use crate::streams::{Program, Site, nats_command};
use crate::transport::Transport;
use ringbolt_ring::Address;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tempfile::TempDir;

pub struct Servers {
    /// Where they run, for the report.
    pub description: String,
    processes: Vec<ServerProcess>,
    folder: TempDir,
}

impl Servers {
    pub fn start(plan: &Plan, site: &Site) -> Result<Servers, String> {
        let folder = TempDir::with_prefix_in("ringbolt-tasks-", &site.directory)
            .map_err(|error| format!("--directory: {error}"))?;
        let cores = parse_cores(&site.server_cores)?;
        let mut cores = cores.iter().map(usize::to_string).cycle();
        let routes: Vec<SocketAddr> = match plan.nodes {
            1 => Vec::new(),
            nodes => (0..nodes).map(|_| free_address()).collect::<Result<_, _>>()?,
        };
        let (mut processes, mut used) = (Vec::new(), Vec::new());
        for node in 0..plan.nodes {
            let own: Vec<String> = cores.by_ref().take(plan.shards).collect();
            let (own, folder) = (own.join(","), folder.path().join(node_name(node)));
            std::fs::create_dir(&folder).map_err(|error| format!("--directory: {error}"))?;
            processes.push(start(plan, site, node, &routes, &own, &folder)?);
            used.push(own);
        }
        let program = match site.program {
            Program::Ringbolt { .. } => "ringbolt-server",
            Program::Nats { .. } => "nats-server",
        };
        Ok(Servers { description: format!("{program} on cores {}", used.join(" / ")), processes, folder })
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    pub fn processes(&self) -> &[ServerProcess] {
        &self.processes
    }
}

/// Waits until the nodes are connected and know each other's subscriptions, by probes below `name`.
pub fn await_cluster(nodes: &[Endpoint], name: &str) -> Result<(), String> {
    if nodes.len() == 1 {
        return Ok(());
    }
    let addresses: Vec<Address> = nodes.iter().map(|node| node.address.into()).collect();
    let nodes_with_transports = addresses.iter().zip(nodes.iter().map(Endpoint::transport));
    await_interest(Dialect::Nats, &format!("{}.{name}", nodes[0].prefix), nodes_with_transports)
}

impl Drop for Servers {
    /// Their data is discarded, so an orderly stop would only take time.
    fn drop(&mut self) {
        self.processes.iter_mut().for_each(ServerProcess::kill);
    }
}

/// A file that is removed meanwhile counts nothing.
pub fn allocated_bytes(directory: &Path) -> u64 {
    const BLOCK_BYTES: u64 = 512;
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => allocated_bytes(&entry.path()),
        metadata => metadata.map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES),
    });
    bytes.sum()
}

fn node_name(node: usize) -> String {
    format!("node{node}")
}

/// `routes` has the cluster address of each node, or none for a single server.
fn start(
    plan: &Plan,
    site: &Site,
    node: usize,
    routes: &[SocketAddr],
    cores: &str,
    folder: &Path,
) -> Result<ServerProcess, String> {
    let name = node_name(node);
    match &site.program {
        Program::Ringbolt { flags: given } => {
            let mut own = Vec::new();
            if plan.is_stored() {
                own.push(format!("--streams-directory={}", folder.join("store").display()));
            }
            if let Some(route) = routes.get(node) {
                let earlier: Vec<String> = routes[..node].iter().map(SocketAddr::to_string).collect();
                own.push(format!("--name={name}"));
                own.push("--cluster-name=tasks".to_owned());
                own.push(format!("--cluster={route}"));
                own.push(format!("--cluster-routes={}", earlier.join(",")));
                own.extend(plan.is_stored().then(|| format!("--cluster-expected-nodes={}", routes.len())));
            }
            let flags = [&own[..], given].concat();
            ServerProcess::ringbolt(&find_ringbolt()?, cores, &flags, Door::Nats, &Transport::default())
        }
        Program::Nats { path, sync_always } => {
            let urls: Vec<String> = routes.iter().map(|route| format!("nats://{route}")).collect();
            let cluster = routes.get(node).map_or(String::new(), |route| {
                let block = format!("name: tasks, listen: \"{route}\", routes: {urls:?}");
                format!("server_name: {name}\ncluster {{ {block} }}\n")
            });
            let address = free_address()?;
            let command = nats_command(path, *sync_always, folder, address, &cluster)?;
            ServerProcess::command(&command, cores, address)
        }
    }
}
