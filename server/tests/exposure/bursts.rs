//! A record of TLS waits whole, so a burst needs more room than those of `end_to_end/bursts.rs`.

use super::peers::{Authority, ask, from, is_served, server};
use std::io::Write;

/// The allowance in docs/operating/deploy.md for each client that sends bulk data.
const PUBLISHER_BYTES: usize = 512 << 10;
/// Of messages to subjects in turn, which make no runs: a turn handles few of them.
const PAIRS: usize = 8000;

#[test]
fn publishers_with_the_memory_that_is_advised_lose_nothing_of_a_burst() {
    let authority = Authority::new();
    let words = "PUB a 0\r\n\r\nPUB b 0\r\n\r\n".repeat(PAIRS);
    for count in [32, 200] {
        let (tls, memory) = (authority.flags(), count * PUBLISHER_BYTES);
        let server = server(&format!("{tls} --shards 1 --memory-bytes-max {memory}"));
        let connect = |_| {
            let mut publisher = authority.secure(from(1, &server.nats), "localhost", "localhost");
            assert!(is_served(&mut publisher));
            publisher
        };
        let mut publishers: Vec<_> = (0..count).map(connect).collect();
        server.signal("STOP");
        for publisher in &mut publishers {
            // What the socket does not take now, rustls sends before the PING.
            publisher.conn.set_buffer_limit(None);
            publisher.conn.writer().write_all(words.as_bytes()).expect("it has no limit");
            publisher.sock.set_nonblocking(true).expect("an option");
            publisher.conn.write_tls(&mut publisher.sock).expect("a socket takes some");
            publisher.sock.set_nonblocking(false).expect("an option");
        }
        server.signal("CONT");
        std::thread::scope(|scope| {
            for publisher in &mut publishers {
                scope.spawn(move || {
                    let heard = ask(publisher, "PING\r\n", "PONG");
                    assert!(heard.contains("PONG"), "one of {count} is closed: {heard}");
                });
            }
        });
        server.await_metric("ringbolt_clients_deferred_total", |waits| waits >= count as f64);
        server.await_metric("ringbolt_messages_in_total", |all| all == (count * PAIRS * 2) as f64);
    }
}
