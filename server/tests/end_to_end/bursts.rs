//! Publishers who all say much at once wait in their sockets, also where there is little memory.

use crate::harness::native::{Client, publish_frame};
use crate::harness::server::Server;
use std::io::Write;

const SMALL_SHARD: [&str; 4] = ["--shards", "1", "--memory-bytes-max", "16MiB"];

/// So many pairs of messages. Subjects in turn make no runs: a turn handles few of them.
fn pairs_of(payload_bytes: usize, pairs: usize) -> Vec<u8> {
    ["a", "b"].map(|subject| publish_frame(subject, None, 0, &vec![0; payload_bytes])).concat().repeat(pairs)
}

/// Writes what a socket takes at once. Returns how much that is.
fn begin(publisher: &Client, words: &[u8]) -> usize {
    publisher.tcp().set_nonblocking(true).expect("an option");
    let written = publisher.tcp().write(words).expect("a socket takes some");
    publisher.tcp().set_nonblocking(false).expect("an option");
    written
}

fn crowd(server: &Server, publishers: usize) -> Vec<Client> {
    (0..publishers).map(|_| server.connect()).collect()
}

/// All bursts are in their sockets when the server goes on. Nobody is closed, and all is published.
fn burst(server: &Server, publishers: &mut [Client], payload_bytes: usize, pairs: usize) {
    let words = pairs_of(payload_bytes, pairs);
    let all = server.metric("ringbolt_messages_in_total") + (publishers.len() * pairs * 2) as f64;
    server.signal("STOP");
    let written: Vec<usize> = publishers.iter().map(|publisher| begin(publisher, &words)).collect();
    server.signal("CONT");
    std::thread::scope(|scope| {
        for (publisher, written) in publishers.iter_mut().zip(written) {
            let rest = &words[written..];
            scope.spawn(move || {
                publisher.write(rest);
                publisher.barrier();
            });
        }
    });
    server.await_metric("ringbolt_messages_in_total", |published| published == all);
}

#[test]
fn a_small_shard_takes_the_bursts_of_many() {
    for (publishers, pairs) in [(40, 16_000), (400, 2000)] {
        let server = Server::start(&SMALL_SHARD);
        burst(&server, &mut crowd(&server, publishers), 0, pairs);
    }
}

#[test]
fn and_their_large_messages_which_wait_for_room() {
    let server = Server::start(&SMALL_SHARD);
    burst(&server, &mut crowd(&server, 400), 70 << 10, 1);
}

/// Each finds all buffers free, and nothing that waits goes.
#[test]
fn and_keeps_those_who_are_held_back_one_after_another() {
    for early in [0, 300] {
        let server =
            Server::start(&[&SMALL_SHARD[..], &["--messages-per-second-max", "connection=1"]].concat());
        let (mut other, mut publishers, words) =
            (server.connect(), crowd(&server, early), pairs_of(100, 2000));
        for place in 0..300 {
            publishers.extend((place >= early).then(|| server.connect()));
            begin(&publishers[place], &words);
            other.barrier();
        }
        server.await_metric("ringbolt_receive_fill_bytes", |bytes| bytes == 4096.0);
        let _last = server.connect();
        server.await_metric("ringbolt_connections", |open| open == 302.0);
    }
}

#[test]
fn so_does_one_that_was_large_and_busy() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let settings = folder.path().join("settings.toml");
    std::fs::write(&settings, "memory_bytes_max = \"1GiB\"").expect("writes");
    let server = Server::start(&["--shards", "1", "--config", settings.to_str().expect("UTF-8")]);
    let mut publishers = crowd(&server, 150);
    burst(&server, &mut publishers, 0, 2000);
    std::fs::write(&settings, "memory_bytes_max = \"16MiB\"").expect("writes");
    server.signal("HUP");
    server.await_metric("ringbolt_receive_buffers", |buffers| buffers == 56.0);
    server.await_metric("ringbolt_receive_fill_bytes", |bytes| bytes < 32_768.0);
    burst(&server, &mut publishers, 0, 2000);
}
