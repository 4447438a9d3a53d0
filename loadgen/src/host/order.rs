//! What the generator asks of its helper on the server's host.

use serde::{Deserialize, Serialize};
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The helper's first line has this text and its version.
pub const GREETING: &str = "ringbolt-loadgen serves this host: ";
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize, Deserialize)]
pub enum Order {
    Place,
    Stop {
        pid: u32,
        at_once: bool,
    },
    /// Finds the processes of running servers.
    Attach {
        addresses: Vec<String>,
        pids: Vec<u32>,
    },
    Cores(Vec<u32>),
    Usage(Vec<u32>),
    ShardTimes(u32),
    Fingerprint(Option<u32>),
    Http {
        address: SocketAddr,
        request: String,
    },
}

/// Where a process runs.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Place {
    /// Each is the boot id and a namespace.
    pub network: String,
    pub processes: String,
    /// The address at which ssh has reached this host.
    pub login_address: Option<IpAddr>,
    /// All IPv4 addresses but those of loopback.
    pub addresses: Vec<IpAddr>,
}

impl Place {
    pub fn here(login_address: Option<IpAddr>) -> Place {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let boot = read("/proc/sys/kernel/random/boot_id");
        let [network, processes] = ["net", "pid"]
            .map(|kind| format!("{boot}{:?}", fs::read_link(format!("/proc/self/ns/{kind}")).ok()));
        let is_own = |ip: &IpAddr| UdpSocket::bind((*ip, 0)).is_ok();
        let is_usable = |ip: &IpAddr| !ip.is_loopback() && is_own(ip);
        let login_address = login_address.filter(is_own);
        // The table has a line for each address, and below it a line with its kind.
        let routes = read("/proc/net/fib_trie");
        let own =
            routes.lines().zip(routes.lines().skip(1)).filter(|(_, kind)| kind.contains("/32 host LOCAL"));
        let addresses = own.filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok()).filter(is_usable);
        Place { network, processes, login_address, addresses: addresses.collect() }
    }
}
