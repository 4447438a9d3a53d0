//! This program on the server's host, where it does for a generator what that would do on its own host.
//!
//! The helper owns the servers and the tuner that it starts. It ends them when its input closes or goes
//! silent, so the host is restored without any help from the generator.

use super::channel::{Channel, SILENCE_MAX};
use super::{Fingerprint, ProcessUsage, shard_cpu_seconds};
use crate::server_process::{Launch, ServerProcess, find_ringbolt, parse_address};
use crate::transport::Transport;
use crate::tuning::{Reservation, Tuning};
use crate::{cores, interrupts, local_server, metrics};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::process::ExitCode;

/// The helper's first line has this text and its version.
pub const GREETING: &str = "ringbolt-loadgen serves this host: ";
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

#[derive(Serialize, Deserialize)]
pub enum Order {
    Place,
    /// Answered, like `Command`, with the process, its address and its admin listener.
    Start(Launch),
    Command {
        words: Vec<String>,
        cores: String,
        address: SocketAddr,
    },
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
    /// Comes with the text of the profile, if that is a file on the generator's host.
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
    pub fn here() -> Place {
        let read = |path| fs::read_to_string(path).unwrap_or_default();
        let boot = read("/proc/sys/kernel/random/boot_id");
        let [network, processes] = ["net", "pid"]
            .map(|kind| format!("{boot}{:?}", fs::read_link(format!("/proc/self/ns/{kind}")).ok()));
        let is_usable = |ip: &IpAddr| !ip.is_loopback() && UdpSocket::bind((*ip, 0)).is_ok();
        let login = std::env::var("SSH_CONNECTION").unwrap_or_default();
        let login_address = login.split(' ').nth(2).and_then(|ip| ip.parse().ok()).filter(is_usable);
        // The table has a line for each address, and below it a line with its kind.
        let routes = read("/proc/net/fib_trie");
        let own =
            routes.lines().zip(routes.lines().skip(1)).filter(|(_, kind)| kind.contains("/32 host LOCAL"));
        let addresses = own.filter_map(|(line, _)| line.rsplit(' ').next()?.parse().ok()).filter(is_usable);
        Place { network, processes, login_address, addresses: addresses.collect() }
    }
}

/// The servers are dropped first, because the tuner cannot free huge pages that they use.
#[derive(Default)]
struct Helper {
    servers: BTreeMap<u32, ServerProcess>,
    tuner: Option<Reservation>,
    profile: Option<tempfile::TempDir>,
}

pub fn serve() -> Result<ExitCode, String> {
    // Behind a prefix such as `ip netns exec`, a signal to the generator's group would reach the helper.
    let _ = rustix::process::setpgid(None, None);
    let channel = Channel::new(std::io::stdin(), std::io::stdout());
    channel.send(format!("{GREETING}{VERSION}"));
    let mut helper = Helper::default();
    while let Some(line) = channel.receive(SILENCE_MAX, interrupts::caught) {
        let order = serde_json::from_str(&line).map_err(|error| format!("invalid request: {error}"));
        channel.send(json!(order.and_then(|order| helper.apply(order))).to_string());
    }
    Ok(ExitCode::SUCCESS)
}

impl Helper {
    fn apply(&mut self, order: Order) -> Result<Value, String> {
        Ok(match order {
            Order::Place => json!(Place::here()),
            Order::Start(launch) => self.keep(launch.start(&find_ringbolt()?)?),
            Order::Command { words, cores, address } => {
                self.keep(ServerProcess::command(&words, &cores, address)?)
            }
            Order::Stop { pid, at_once } => json!(self.servers.remove(&pid).is_some_and(|mut server| {
                if at_once {
                    server.kill();
                }
                server.stop()
            })),
            Order::Attach { addresses, pids } => {
                let addresses: Result<Vec<_>, _> = addresses.iter().map(|text| parse_address(text)).collect();
                json!(local_server::attach(&addresses?, &pids)?)
            }
            Order::Cores(pids) => json!(cores::of_servers(&pids)),
            Order::Usage(pids) => {
                json!(Vec::from_iter(pids.into_iter().map(|pid| ProcessUsage::read(pid).ok())))
            }
            Order::ShardTimes(pid) => json!(shard_cpu_seconds(pid)),
            Order::Fingerprint(pid) => json!(Fingerprint::of_server(pid)),
            Order::Http { address, request } => {
                json!(metrics::exchange(address, &Transport::default(), &request)?)
            }
            Order::Reserve(tuning, text) => self.reserve(tuning, text)?,
            Order::Switch(is_on) => json!(self.tuner.as_ref().ok_or("no tuner is running")?.switch(is_on)?),
            Order::Release => {
                (self.tuner, self.profile) = (None, None);
                Value::Null
            }
        })
    }

    fn keep(&mut self, server: ServerProcess) -> Value {
        let answer = json!((server.pid(), server.address.to_string(), server.admin()));
        self.servers.insert(server.pid(), server);
        answer
    }

    fn reserve(&mut self, mut tuning: Tuning, text: Option<String>) -> Result<Value, String> {
        // Where this host has the same file, the files that it includes are beside it.
        if let Some((path, text)) = tuning.profile.as_mut().zip(text)
            && !fs::read_to_string(&path).is_ok_and(|own| own == text)
        {
            let failed = |error| format!("cannot save the profile: {error}");
            let folder = self.profile.insert(tempfile::TempDir::with_prefix("ringbolt-").map_err(failed)?);
            *path = format!("{}/{}", folder.path().display(), path.rsplit('/').next().unwrap_or_default());
            fs::write(path, text).map_err(failed)?;
        }
        Ok(json!(self.tuner.insert(Reservation::new(None, &tuning)?).preview))
    }
}
