//! The MQTT listener of real processes, beside real clients, Mosquitto and nats-server.

mod bridge;
mod clients;
mod configuration;
mod differential;
mod grants;
mod leaves;
mod operations;
mod regions;
mod task_requests;
mod wills;

use crate::harness::server::{Running, Server, await_some, program, scratch};
use ringbolt_protocol::mqtt::Version;
use ringbolt_server::sim::mqtt_client::Login;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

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

/// Packs or unpacks the store in a folder.
fn tar(action: &str, fixture: &Path, folder: &Path) {
    let status = Command::new("tar").arg(action).arg(fixture).arg("store").current_dir(folder).status();
    assert!(status.unwrap().success());
}

pub fn free_address() -> SocketAddr {
    TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).unwrap()
}

/// Starts Mosquitto with further lines of configuration. Returns it with its address.
fn start_mosquitto(lines: &str) -> (Running, String) {
    let program = ringbolt_testkit::tool("mosquitto");
    let folder = scratch();
    let address = free_address();
    let common = "allow_anonymous true\nset_tcp_nodelay true\nlog_dest none";
    let path = folder.path().join("conf");
    std::fs::write(&path, format!("listener {} 127.0.0.1\n{common}\n{lines}\n", address.port())).unwrap();
    let process = Running(Command::new(program).arg("-c").arg(path).spawn().unwrap());
    await_some("Mosquitto", || TcpStream::connect(address).ok());
    (process, address.to_string())
}

fn v5(client_id: &str) -> Login {
    Login::new(Version::V5, client_id)
}
