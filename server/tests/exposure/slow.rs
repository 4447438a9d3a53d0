//! A byte now and then buys no time: every stage before admission has a deadline that counts from its start.

use super::peers::{Authority, UPGRADE, ask, drop_in, from, is_served, server};
use crate::harness::server::PATIENCE;
use ringbolt_protocol::native::control::{Control, Hello, encode_control};
use std::io::{Read, Write};
use std::time::{Duration, Instant};

const SHORT: &str = "--tls-timeout 1s --hello-timeout 1s --websocket-handshake-timeout 1s";
const PAUSE: Duration = Duration::from_millis(100);

/// Fifty clients say these words a byte at a time, and never come to their end. `other` is served meanwhile.
fn trickle(address: &str, words: &[u8], mut other: impl Read + Write) {
    assert!(is_served(&mut other));
    let (mut slow, began): (Vec<_>, _) = ((0..50).map(|_| from(2, address)).collect(), Instant::now());
    for byte in words.iter().chain(std::iter::repeat(&b' ')) {
        slow.retain_mut(|stream| stream.write_all(&[*byte]).is_ok());
        assert!(is_served(&mut other));
        assert!(slow.len() == 50 || began.elapsed() > 5 * PAUSE, "they were closed for another reason");
        if slow.is_empty() {
            return;
        }
        assert!(began.elapsed() < PATIENCE / 2, "{} are still there", slow.len());
        std::thread::sleep(PAUSE);
    }
}

#[test]
fn a_slow_handshake_of_tls_is_closed() {
    let authority = Authority::new();
    let server = server(&format!("{SHORT} {}", authority.flags()));
    for address in [&server.nats, &server.websocket] {
        let other = authority.secure(from(3, &server.nats), "ann", "localhost");
        trickle(address, &[0x16, 3, 1, 8, 0, 1, 0, 7, 0xfc], other);
        server.await_metric("ringbolt_unadmitted_connections", |count| count == 0.0);
    }
}

#[test]
fn a_slow_hello_is_closed() {
    let (server, name, mut words) = (server(SHORT), &"x".repeat(100), Vec::new());
    let hello = Hello { name, library: name, ..Hello::PLAIN };
    encode_control(&Control::Hello(hello), &mut words);
    trickle(&server.native, &words, from(3, &server.nats));
}

#[test]
fn a_slow_connect_is_closed() {
    let server = drop_in("-auth secret");
    let mut other = from(3, &server.nats);
    ask(&mut other, "CONNECT {\"auth_token\":\"secret\"}\r\n", "+OK");
    trickle(&server.nats, b"CONNECT {", other);
}

#[test]
fn a_slow_request_for_a_websocket_is_closed() {
    let server = server(SHORT);
    trickle(&server.websocket, b"GET / HTTP/1.1\r\nX:", from(3, &server.nats));
}

#[test]
fn a_slow_request_for_a_page_is_closed() {
    let server = server("");
    trickle(&server.admin, b"GET / HTTP/1.1\r\nX:", from(3, &server.nats));
}

#[test]
fn who_is_admitted_and_completes_no_record_is_stale() {
    let authority = Authority::new();
    let server = server(&format!("--ping-interval 300ms {}", authority.flags()));
    let mut stream = authority.secure(from(2, &server.nats), "ann", "localhost");
    assert!(is_served(&mut stream));
    stream.sock.write_all(&[0x17, 3, 3, 0x40, 0, 1]).expect("it takes bytes");
    assert!(ask(&mut stream, "", "").contains("Stale Connection"));
}

/// NATS advisory 2026-25.
#[test]
fn giant_heads_are_closed_long_before_their_deadline() {
    let authority = Authority::new();
    let long = "--tls-timeout 1h --websocket-handshake-timeout 1h --tls-websocket off";
    let server = server(&format!("{long} {}", authority.flags()));
    let request = format!("{UPGRADE}X: {}", "x".repeat(1 << 20)).into_bytes();
    let hello = [&[0x16, 3, 1, 0x40, 0, 1, 0, 0xff, 0xf0][..], &[0; 0x3ffc]].concat().repeat(3);
    for (address, head) in [(&server.websocket, &request), (&server.admin, &request), (&server.nats, &hello)]
    {
        assert!(ask(&mut from(2, address), head, "").len() < 300);
    }
    server.await_metric("ringbolt_layers_bytes", |bytes| bytes == 0.0);
}

/// nats-server #432.
#[test]
fn nothing_is_said_in_clear_while_a_handshake_is_awaited() {
    let authority = Authority::new();
    let [own, file] = ["localhost", "nats.conf"].map(|name| authority.path(name));
    let tls = format!("tls {{ cert_file: {own:?}, key_file: {own:?}, timeout: 60 }}");
    authority
        .write("nats.conf", &format!("{tls}\nauthorization {{ token: t, timeout: 0.1 }}\nping_interval: 1"));
    let server = drop_in(&format!("-c {file}"));
    let mut stream = from(2, &server.nats);
    ask(&mut stream, "", "\r\n");
    std::thread::sleep(25 * PAUSE);
    assert_eq!(
        ask(&mut authority.secure(stream, "ann", "localhost"), "", ""),
        "-ERR 'Authentication Timeout'\r\n"
    );
}
