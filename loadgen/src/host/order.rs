//! What the generator asks of its helper on the server's host.

use crate::launcher::Launch;
use crate::tuning::Tuning;
use serde::{Deserialize, Serialize};
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The helper's first line has this text and its version.
pub const GREETING: &str = "ringbolt-loadgen serves this host: ";
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize, Deserialize)]
pub enum Order {
    Place,
    /// Answered with the process, its address and its admin listener.
    Start(Box<Launch>),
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
    /// Starts the tuner. Comes with the text of the profile, if that is a file on the generator's host.
    Reserve(Tuning, Option<String>),
    Switch(bool),
    Release,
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
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let [network, processes] = ["net", "pid"]
            .map(|kind| format!("{boot}{:?}", fs::read_link(format!("/proc/self/ns/{kind}")).ok()));
        let login_address = login_address.filter(|&ip| UdpSocket::bind((ip, 0)).is_ok());
        let all = if_addrs::get_if_addrs().into_iter().flatten().map(|interface| interface.ip());
        let addresses = all.filter(|ip| ip.is_ipv4() && !ip.is_loopback());
        Place { network, processes, login_address, addresses: addresses.collect() }
    }
}
