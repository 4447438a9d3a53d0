//! Servers with a WebSocket listener.

use crate::harness::cluster::Kind;
use crate::harness::http;
use crate::harness::server::{self, scratch};
use std::net::SocketAddr;

pub struct Server {
    pub websocket: SocketAddr,
    pub nats: SocketAddr,
    pub admin: SocketAddr,
    _running: server::Server,
}

/// A `websocket` block of nats.conf with these additional keys.
pub fn section(keys: &str) -> String {
    format!("websocket {{ listen: \"127.0.0.1:-1\", no_tls: true, {keys} }}\n")
}

impl Server {
    pub fn ringbolt(file: &str) -> Server {
        Server::start(Kind::Ringbolt(2), file)
    }

    /// ringbolt configured by its own flags.
    pub fn native() -> Server {
        Server::of(server::Server::start(&["--websocket", "127.0.0.1:0", "--shards", "2", "--log", "off"]))
    }

    pub fn start(kind: Kind, file: &str) -> Server {
        let (mut command, folder) = (kind.command(), scratch());
        let path = folder.path().join("nats.conf");
        std::fs::write(&path, file).expect("writes");
        command.args(["-a", "127.0.0.1", "-p", "-1", "-m", "-1", "-c"]).arg(path);
        Server::of(server::Server::start_with_urls(folder, command))
    }

    fn of(running: server::Server) -> Server {
        let addresses = [&running.websocket, &running.nats, &running.admin];
        let [websocket, nats, admin] = addresses.map(|address| address.parse().expect("an address"));
        Server { websocket, nats, admin, _running: running }
    }

    /// A monitoring page.
    pub fn page(&self, path: &str) -> serde_json::Value {
        http::get(self.admin, path).json()
    }
}
