//! nats-server and ringbolt, started with the same flags.

use crate::harness::server::{Server, nats_mode, scratch};
use std::net::SocketAddr;

pub struct Servers {
    pub nats: SocketAddr,
    pub ringbolt: SocketAddr,
    /// The monitoring addresses in the same order, if the configuration enables them.
    pub monitoring: [Option<SocketAddr>; 2],
    _running: [Server; 2],
}

impl Servers {
    pub fn start(shards: u16, configuration: Option<&str>) -> Servers {
        let running = [ringbolt_testkit::nats_server(), nats_mode(shards)].map(|mut command| {
            command.args(["-a", "127.0.0.1", "-p", "-1"]);
            command.args(configuration.iter().flat_map(|path| ["-c", path]));
            Server::start_with_urls(scratch(), command)
        });
        let [nats, ringbolt] = running.each_ref().map(|server| server.nats.parse().expect("an address"));
        let monitoring = running.each_ref().map(|server| server.admin.parse().ok());
        Servers { nats, ringbolt, monitoring, _running: running }
    }
}
