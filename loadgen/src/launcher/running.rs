//! A server at `--address` that runs on this host: waits until it listens, and finds its process.

use crate::host::{Process, listeners, route_source};
use crate::interrupts::wait_while;
use crate::words::tell;
use ringbolt_ring::Address;
use std::io::ErrorKind;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// Enough for a server that the previous shell command started, and bearable after a typing mistake.
const START_TIME_MAX: Duration = Duration::from_secs(5);
/// Any other listener may be a proxy, whose CPU time must not pass for the server's.
const SERVERS: [&str; 5] = ["ringbolt-server", "nats-server", "redis-server", "valkey-server", "mosquitto"];
/// The baseline relay, as Linux shortens its name.
const RELAY: &str = "ringbolt-loadge";

/// Waits for the local ones among the servers. Returns the `given` processes, or else one for each address.
/// If one is unknown it returns none, because the usage of some nodes would pass for that of all.
pub fn attach(addresses: &[Address], given: &[u32]) -> Result<Vec<u32>, String> {
    let deadline = Instant::now() + START_TIME_MAX;
    let mut found = Vec::new();
    for address in addresses.iter().filter(|address| is_local(address)) {
        if is_absent(address) {
            tell(format_args!("ringbolt-loadgen: waiting for a server at {address}"));
            if !wait_while(deadline, || is_absent(address))? {
                // The run reports that it cannot connect.
                continue;
            }
        }
        if given.is_empty() {
            match find_process(address) {
                Ok(pid) => found.push(pid),
                Err(reason) => tell(format_args!(
                    "ringbolt-loadgen: the server's CPU time is not measured, because {reason}: name its \
                     process with --server-pid"
                )),
            }
        }
    }
    let pids = if found.len() == addresses.len() { found } else { given.to_vec() };
    let is_starting = |&pid: &u32| Process::read(pid).is_some_and(|process| process.is_starting());
    wait_while(deadline, || pids.iter().any(is_starting))?;
    Ok(pids)
}

pub fn is_local(address: &Address) -> bool {
    let Address::Inet(address) = address else { return true };
    // Only the route to an own address has that address as its source.
    let ip = address.ip();
    ip.is_loopback() || ip.is_unspecified() || route_source(ip) == Some(ip)
}

/// An address that leads into a container may have no listener here, so a connection has the last word.
fn is_absent(address: &Address) -> bool {
    listeners(std::process::id(), address).is_empty() && is_refused_at(address, START_TIME_MAX)
}

/// A server that refuses connections has ended, and its sockets with it. A silent one may only be busy.
pub fn is_refused_at(address: &Address, patience: Duration) -> bool {
    let error = match address {
        Address::Inet(address) => TcpStream::connect_timeout(address, patience).err(),
        Address::Unix(path) => UnixStream::connect(path).err(),
    };
    error.is_some_and(|error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound))
}

fn find_process(address: &Address) -> Result<u32, String> {
    let sockets = listeners(std::process::id(), address);
    let unknown = || format!("Linux does not show which process listens at {address}");
    let first = sockets.first().ok_or_else(unknown)?;
    let inodes: Vec<u64> = sockets.iter().map(|socket| socket.inode).collect();
    let (mut servers, mut others, mut hidden) = (Vec::new(), Vec::new(), Vec::new());
    for process in Process::all() {
        let is_server = SERVERS.iter().any(|name| process.name.starts_with(name));
        match process.holds(&inodes) {
            Some(true) if is_server || process.name == RELAY => servers.push(process),
            Some(true) => others.push(process),
            None if is_server && process.user == first.user => hidden.push(process),
            _ => {}
        }
    }
    // A server in another network namespace does not see the socket.
    hidden.retain(|process| listeners(process.pid, address).contains(first));
    match (&servers[..], &others[..], &hidden[..]) {
        ([server], _, _) => Ok(server.pid),
        ([_, _, ..], _, _) => Err(format!("several servers listen at {address}")),
        ([], [Process { name, pid, .. }, ..], _) => {
            Err(format!("{address} belongs to {name:?} (process {pid}), which may be a proxy"))
        }
        ([], [], [Process { name, pid, .. }]) => {
            tell(format_args!(
                "ringbolt-loadgen: measuring {name:?} (process {pid}), the only server of the user who \
                 listens at {address}; --server-pid names another"
            ));
            Ok(*pid)
        }
        ([], [], _) => Err(unknown()),
    }
}
