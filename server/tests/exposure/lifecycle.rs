//! Half-closed connections and stalls of the server, over real TCP, TLS and WebSocket connections.

use super::peers::{Authority, HELLO, UPGRADE, ask, drop_in, from, is_served, server};
use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::{Mask, Opcode};
use std::io::{Read, Write};
use std::net::Shutdown;
use std::time::Duration;

/// More than the socket buffers hold.
const ECHOED_BYTES: usize = 900_000;

fn echo_request() -> String {
    format!("{HELLO}SUB a 1\r\nPUB a {ECHOED_BYTES}\r\n{}\r\nPUB a 4\r\nlast\r\n", "x".repeat(ECHOED_BYTES))
}

fn assert_echoed(stream: &mut impl Read) {
    let mut received = Vec::new();
    stream.read_to_end(&mut received).expect("an orderly close");
    assert!(received.len() > ECHOED_BYTES, "only {} bytes", received.len());
    assert!(String::from_utf8_lossy(&received).contains("MSG a 1 4\r\nlast\r\n"));
}

const CLOSED: &str = "ringbolt_connections_closed_total{reason=\"client\"";

#[test]
fn half_closed_tcp_and_websocket_clients_receive_everything_that_is_queued() {
    let (server, request) = (server(""), echo_request());
    let mut tcp = from(1, &server.nats);
    tcp.write_all(request.as_bytes()).expect("the server reads");
    tcp.shutdown(Shutdown::Write).expect("a connected socket");
    server.await_metric(CLOSED, |count| count == 1.0);
    server.await_metric("ringbolt_outbox_bytes", |bytes| bytes > 0.0);
    assert_echoed(&mut tcp);

    let mut websocket = from(1, &server.websocket);
    ask(&mut websocket, format!("{UPGRADE}\r\n"), "INFO");
    let frame =
        Frame { opcode: Opcode::Binary, last: true, mask: Some(Mask([0; 4])), payload_bytes: request.len() };
    websocket.write_all(&[&frame.head()[..], request.as_bytes()].concat()).expect("the server reads");
    websocket.shutdown(Shutdown::Write).expect("a connected socket");
    server.await_metric(CLOSED, |count| count == 2.0);
    assert_echoed(&mut websocket);
    server.await_metric("ringbolt_outbox_bytes", |bytes| bytes == 0.0);
}

#[test]
fn a_half_closed_tls_client_receives_everything_with_or_without_close_notify() {
    let authority = Authority::new();
    let server = server(&authority.flags());
    for (notifies, closed) in [(true, 1.0), (false, 2.0)] {
        let mut client = authority.secure(from(1, &server.nats), "localhost", "localhost");
        client.write_all(echo_request().as_bytes()).expect("the server reads");
        if notifies {
            client.conn.send_close_notify();
        }
        client.flush().expect("the server reads");
        client.sock.shutdown(Shutdown::Write).expect("a connected socket");
        server.await_metric(CLOSED, |count| count == closed);
        assert_echoed(&mut client);
    }
}

#[test]
fn a_tls_handshake_survives_a_stall_that_is_longer_than_its_timeout() {
    let authority = Authority::new();
    let certificate = authority.path("localhost");
    let server = drop_in(&format!("--tls --tlscert {certificate} --tlskey {certificate}"));
    let mut socket = from(1, &server.nats);
    ask(&mut socket, "", "\r\n");
    server.signal("STOP");
    // The handshake timeout is 2 s.
    std::thread::sleep(Duration::from_millis(2500));
    server.signal("CONT");
    assert!(is_served(&mut authority.secure(socket, "localhost", "localhost")));
}
