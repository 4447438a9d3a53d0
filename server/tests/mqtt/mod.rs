//! The MQTT listener of real processes, beside real clients, Mosquitto and nats-server.

mod clients;
mod configuration;
mod differential;
mod grants;
mod operations;

use crate::harness::server::{Server, program, scratch};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::Login;

const LISTENER: &str = "mqtt { listen: \"127.0.0.1:-1\" }";

/// A server with two shards and a store.
fn start(flags: &[&str]) -> Server {
    start_in(scratch(), flags)
}

fn start_in(folder: tempfile::TempDir, flags: &[&str]) -> Server {
    let mut command = program();
    command.current_dir(&folder);
    let own = ["--mqtt", "127.0.0.1:0", "--streams-directory", "store", "--shards", "2"];
    Server::start_in(folder, command, &[&own, flags].concat())
}

fn v5(client_id: &str) -> Login {
    Login::new(Version::V5, client_id)
}
