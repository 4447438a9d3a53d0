//! The nodes that a client connects to, with any dialect, transport and login.

use crate::dialect::Dialect;
use crate::transport::Transport;
use crate::workload::Workload;
use ringbolt_ring::Address;
use std::str::FromStr;
use std::time::Duration;

/// A server that owes something and sends nothing for so long has failed. Disks stall for seconds.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// In a failover drill, a node that is silent for so long is lost.
pub const DRILL_PATIENCE: Duration = Duration::from_secs(3);

/// A node, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: Address,
    pub dialect: Dialect,
    pub transport: Transport,
    /// The first tokens of the reply subjects, for which the user needs the right to subscribe.
    pub prefix: String,
}

/// One of a server's `count` shards.
#[derive(Clone, Copy, Debug)]
pub struct Shard {
    pub index: usize,
    pub count: usize,
}

/// The shard of ringbolt that gave a connection this number.
pub fn shard_of(client_id: u64, shards: usize) -> usize {
    (client_id.wrapping_sub(1) % shards as u64) as usize
}

impl Endpoint {
    /// The nodes of a run, starting with the one at `first`.
    pub fn all(workload: &Workload, first: &Address) -> Vec<Endpoint> {
        let others = workload.other_nodes.iter().map(|node| (&node.address, &node.transport));
        let endpoint = |(address, transport): (&Address, &Transport)| Endpoint {
            address: address.clone(),
            dialect: workload.dialect,
            transport: transport.clone(),
            prefix: workload.prefix.clone(),
        };
        [(first, &workload.transport)].into_iter().chain(others).map(endpoint).collect()
    }

    /// Whether a connection has another node to move to. A run may list one address for several processes.
    pub fn differ(nodes: &[Endpoint]) -> bool {
        nodes.iter().any(|node| node.address != nodes[0].address)
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Shard, String> {
        match text.split_once('/').map(|(index, count)| (index.parse(), count.parse())) {
            Some((Ok(index), Ok(count @ 1..=128))) if index < count => Ok(Shard { index, count }),
            _ => Err("write a shard from 0 and the number of shards, such as 0/2 or 1/2".to_owned()),
        }
    }
}
