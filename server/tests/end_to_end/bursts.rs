//! Publishers who all say much at once wait in their sockets, also where there is little memory.

use crate::client::{Client, publish_frame};
use crate::server::Server;
use std::io::Write;

/// All bursts are in their sockets when the server goes on. Nobody is closed, and all is published.
fn burst(server: &Server, mut publishers: Vec<Client>) {
    // Subjects in turn make no runs: a turn handles few of them.
    let two = ["a", "b"].map(|subject| publish_frame(subject, None, 0, b"")).concat();
    let pairs = (512 << 10) / two.len();
    let words = two.repeat(pairs);
    server.signal("STOP");
    let begin = |publisher: &Client| {
        publisher.tcp().set_nonblocking(true).expect("an option");
        let written = publisher.tcp().write(&words).expect("a socket takes some");
        publisher.tcp().set_nonblocking(false).expect("an option");
        written
    };
    let written: Vec<usize> = publishers.iter().map(begin).collect();
    server.signal("CONT");
    for (publisher, written) in publishers.iter_mut().zip(written) {
        publisher.write(&words[written..]);
        publisher.barrier();
    }
    let all = (publishers.len() * pairs * 2) as f64;
    server.await_metric("ringbolt_messages_in_total", |published| published == all);
}

#[test]
fn a_small_shard_takes_the_bursts_of_many() {
    for (memory, publishers) in [("16MiB", 40), ("48MiB", 64)] {
        let server = Server::start(&["--shards", "1", "--memory-bytes-max", memory]);
        burst(&server, (0..publishers).map(|_| server.connect()).collect());
    }
}

#[test]
fn so_does_one_that_was_large_when_they_connected() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let settings = folder.path().join("settings.toml");
    std::fs::write(&settings, "memory_bytes_max = \"1GiB\"").expect("writes");
    let server = Server::start(&["--shards", "1", "--config", settings.to_str().expect("UTF-8")]);
    let publishers = (0..40).map(|_| server.connect()).collect();
    std::fs::write(&settings, "memory_bytes_max = \"16MiB\"").expect("writes");
    server.signal("HUP");
    server.await_metric("ringbolt_receive_buffers", |buffers| buffers == 56.0);
    burst(&server, publishers);
}
