//! The nodes that streams and tasks connect to, with any transport and login.
//!
//! A connection logs in with blocking calls before it joins a ring. Connections therefore come one at a time,
//! which no limit on unfinished logins refuses, and a wrong password is tried once.

use super::links::LoggedIn;
use super::probe::{Probe, REFUSED};
use crate::dialect::Dialect;
use crate::engine::await_interest;
use crate::interrupts;
use crate::launcher::ServerProcess;
use crate::transport::Transport;
use crate::workload::Workload;
use ringbolt_ring::Address;
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::{Duration, Instant};

/// A server that owes something and sends nothing for so long has failed. Disks stall for seconds.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// In a failover drill, a node that is silent for so long is lost.
pub const DRILL_PATIENCE: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// A server that balances its connections needs at most six. Where the kernel assigns them at random, these
/// all miss a shard once in 10^13 runs.
const ATTEMPTS_PER_SHARD: usize = 30;

/// A node, and how to connect to it.
#[derive(Clone, Debug)]
pub struct Endpoint {
    pub address: SocketAddr,
    transport: Transport,
    /// The first tokens of the reply subjects, for which the user needs the right to subscribe.
    pub prefix: String,
    /// For the connect and the login.
    patience: Duration,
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

impl From<&ServerProcess> for Endpoint {
    /// For a server that the generator has started without TLS.
    fn from(server: &ServerProcess) -> Endpoint {
        let Address::Inet(address) = *server.address() else { unreachable!("it was started for TCP") };
        Endpoint { address, transport: Transport::default(), prefix: "rb".to_owned(), patience: PATIENCE }
    }
}

impl Endpoint {
    /// The nodes of a run, starting with the one at `first`.
    pub fn all(workload: &Workload, first: &Address) -> Result<Vec<Endpoint>, String> {
        let others = workload.other_nodes.iter().map(|node| (&node.address, &node.transport));
        let endpoint = |(address, transport): (&Address, &Transport)| match *address {
            Address::Inet(address) => Ok(Endpoint {
                address,
                transport: transport.clone(),
                prefix: workload.prefix.clone(),
                patience: PATIENCE,
            }),
            Address::Unix(_) => Err("--address: streams and tasks require TCP addresses".to_owned()),
        };
        [(first, &workload.transport)].into_iter().chain(others).map(endpoint).collect()
    }

    /// Whether a connection has another node to move to. A run may list one address for several processes.
    pub fn differ(nodes: &[Endpoint]) -> bool {
        nodes.iter().any(|node| node.address != nodes[0].address)
    }

    /// The same node, which is given up if a login takes longer.
    pub fn within(&self, patience: Duration) -> Endpoint {
        Endpoint { patience, ..self.clone() }
    }

    /// Whether the node takes a login, unlike one that has lost its power or its network.
    pub fn answers(&self) -> bool {
        self.probe().is_ok()
    }

    /// Logs in, again until the connection lands on `shard`.
    pub(super) fn log_in(&self, shard: Option<Shard>) -> Result<LoggedIn, String> {
        let Shard { index, count } = shard.unwrap_or(Shard { index: 0, count: 1 });
        for _ in 0..ATTEMPTS_PER_SHARD * count {
            let probe = self.probe()?;
            if count == 1 || probe.client_id().map(|id| shard_of(id, count)) == Some(index) {
                return Ok(probe.into_logged_in());
            }
        }
        Err(format!("{}: no connection reached shard {index}", self.address))
    }

    fn probe(&self) -> Result<Probe, String> {
        let probe =
            Probe::connect_within(self.patience, Dialect::Nats, &self.address.into(), &self.transport);
        // That is what the native port does.
        probe.map_err(|error| match error.ends_with(&self.transport.closed_unanswered()) {
            true => format!("{error}; streams and tasks need a NATS port, such as 4222"),
            false => error,
        })
    }
}

/// Waits until the nodes are connected and know each other's subscriptions, by probes below `name`.
pub fn await_cluster(nodes: &[Endpoint], name: &str) -> Result<(), String> {
    if nodes.len() == 1 {
        return Ok(());
    }
    let addresses: Vec<Address> = nodes.iter().map(|node| node.address.into()).collect();
    let nodes_with_transports = addresses.iter().zip(nodes.iter().map(|node| &node.transport));
    await_interest(Dialect::Nats, &format!("{}.{name}", nodes[0].prefix), nodes_with_transports)
}

/// Tries the places of the nodes in turn, from `first`, until `attempt` succeeds.
///
/// A refusal ends the search, because repeated logins with a wrong password lock out the host.
pub(super) fn fail_over<T>(
    nodes: &[Endpoint],
    first: usize,
    mut attempt: impl FnMut(usize) -> Result<T, String>,
) -> Result<T, String> {
    let (began, mut node) = (Instant::now(), first % nodes.len());
    loop {
        match attempt(node) {
            Ok(value) => return Ok(value),
            Err(error) if error.contains(REFUSED) || interrupts::caught() || began.elapsed() > PATIENCE => {
                return Err(format!("no node has taken over: {error}"));
            }
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
        node = (node + 1) % nodes.len();
    }
}

/// The text of an `-ERR`.
pub(super) fn refusal(text: &[u8]) -> String {
    format!("{REFUSED}{}", String::from_utf8_lossy(text).replace(char::is_control, " "))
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
