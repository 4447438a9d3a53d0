//! Servers that run in a directory with certificates and a nats.conf.

use crate::harness::server::{Server, scratch};
use std::path::Path;
use std::process::Command;

pub fn start(mut command: Command, folder: &Path) -> Server {
    command.args("-a 127.0.0.1 -p -1 -ms -1 -c nats.conf -l log".split(' ')).current_dir(folder);
    Server::start_with_urls(scratch(), command)
}

pub fn port_of(address: &str) -> &str {
    address.rsplit_once(':').expect("a port").1
}
