//! Proxies say whose connections they pass on; nobody else does.

use super::peers::{Authority, HELLO, UPGRADE, ask, await_limited, drop_in, from, is_served, server};
use std::io::Write;

const PROXY: u8 = 9;
const FLAGS: &str = "--proxy-trusted 127.0.0.9 --proxy-protocol nats,websocket --address-connections-max 1";
const LINE: &[u8] = b"PROXY TCP4 192.0.2.1 10.0.0.1 4711 4222\r\n";
const BINARY: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\x0a\0\0\x01\x12\x67\x10\x7e";
const LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

fn client_ip(info: &str) -> &str {
    info.split("\"client_ip\":\"").nth(1).and_then(|rest| rest.split('"').next()).unwrap_or_default()
}

#[test]
fn the_client_is_whom_the_header_names_wherever_that_is_cut() {
    let files = Authority::new();
    files.write("nats.conf", "proxy_protocol: true");
    let server = drop_in(&format!("-shards 1 -proxy_trusted 127.0.0.9 -c {}", files.path("nats.conf")));
    let mut other = from(2, &server.nats);
    for (header, client) in [(LINE, "192.0.2.1"), (BINARY, "192.0.2.1"), (LOCAL, "127.0.0.9")] {
        let all = [header, HELLO.as_bytes()].concat();
        for cut in 0..header.len() + 3 {
            let mut stream = from(PROXY, &server.nats);
            stream.write_all(&all[..cut]).expect("it takes bytes");
            // Meanwhile the shard has read the first part.
            assert!((0..4).all(|_| is_served(&mut other)));
            let heard = ask(&mut stream, &all[cut..], "PONG");
            assert!(client_ip(&heard) == client && heard.contains("PONG"), "{cut}: {heard}");
        }
    }
}

#[test]
fn the_header_comes_before_tls_and_limits_go_by_it() {
    let authority = Authority::new();
    let server = server(&format!("{FLAGS} {}", authority.flags()));
    let behind = |header: &[u8], address| {
        let mut stream = authority.secure(from(PROXY, address), "ann", "localhost");
        let mut together = header.to_vec();
        stream.conn.write_tls(&mut together).expect("a ClientHello");
        stream.sock.write_all(&together).expect("it takes bytes");
        stream
    };
    let mut first = behind(BINARY, &server.websocket);
    let claim = format!("{UPGRADE}X-Forwarded-For: 127.0.0.1\r\n\r\n");
    assert_eq!(client_ip(&ask(&mut first, claim, "}")), "192.0.2.1", "its client is no proxy");
    assert!(!is_served(&mut behind(LINE, &server.nats)));
    let mut checks = [(); 3].map(|()| behind(LOCAL, &server.nats));
    assert!(checks.iter_mut().all(is_served));
    await_limited(&server, "address_connections", 1);
}

#[test]
fn a_proxy_must_send_a_header_and_others_cannot() {
    let server = server(&format!("{FLAGS} --hello-timeout 1s"));
    for wrong in [HELLO.as_bytes(), &LINE[..20], b""] {
        assert_eq!(ask(&mut from(PROXY, &server.nats), wrong, ""), "");
    }
    await_limited(&server, "proxy_header", 3);
    let heard = ask(&mut from(2, &server.nats), [LINE, HELLO.as_bytes()].concat(), "");
    assert!(client_ip(&heard) == "127.0.0.2" && !heard.contains("PONG"), "{heard}");
}

#[test]
fn forwarded_for_is_read_from_the_right_and_only_of_proxies() {
    let server = server("--proxy-trusted 127.0.0.9,10.0.0.0/8 --address-connections-max 1");
    let mut held = Vec::new();
    for (host, hops, client) in [
        (PROXY, &b"127.0.0.1, 192.0.2.1, 10.0.0.7"[..], "192.0.2.1"),
        (PROXY, b"127.0.0.1\r\nX-Forwarded-For: \xff, [2001:db8::1]:4711", "2001:db8::1"),
        (PROXY, b"127.0.0.1, unknown", "127.0.0.9"),
        (2, b"192.0.2.5", "127.0.0.2"),
        (PROXY, b"192.0.2.1", ""),
    ] {
        let mut stream = from(host, &server.websocket);
        let request = [UPGRADE.as_bytes(), b"X-Forwarded-For: ", hops, b"\r\n\r\n"].concat();
        assert_eq!(client_ip(&ask(&mut stream, request, "}")), client, "{}", hops.escape_ascii());
        held.push(stream);
    }
    await_limited(&server, "address_connections", 1);
}
