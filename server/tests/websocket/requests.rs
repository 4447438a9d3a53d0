//! Requests to begin a WebSocket are answered as by nats-server.

use super::servers::{Server, section};
use crate::harness::cluster::Kind;
use crate::harness::websocket::{REQUEST, ask};
use ringbolt_needs::{needs, on_both_servers};
use std::time::{Duration, Instant};

/// Lines of the answer that clients look at.
const LOOKED_AT: [&str; 7] = [
    "upgrade",
    "connection",
    "sec-websocket-accept",
    "sec-websocket-extensions",
    "sec-websocket-version",
    "nats-no-masking",
    "x-mine",
];

/// The status, and the lines that matter; those of a refusal do not say that the connection ends.
fn answer(server: &Server, request: &str) -> (String, Vec<String>) {
    let (_, head, _) = ask(server.websocket, request.as_bytes());
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).unwrap_or_default().to_owned();
    let matters = |line: &&str| {
        let name = line.split(':').next().unwrap_or_default().to_ascii_lowercase();
        LOOKED_AT.contains(&&*name) && (name != "connection" || status == "101")
    };
    let mut lines: Vec<String> = lines.filter(matters).map(str::to_ascii_lowercase).collect();
    lines.sort();
    (status, lines)
}

fn without(name: &str) -> String {
    REQUEST.split_inclusive("\r\n").filter(|line| !line.starts_with(name)).collect()
}

#[needs(nats_server)]
#[test]
fn requests_are_accepted_and_refused_as_by_nats_server() {
    let file = section(
        "allowed_origins: [\"https://a.example\", \"http://b.example:81\"], \
         headers { X-Mine: \"yes\" }",
    );
    let (theirs, ours) = (Server::start(Kind::Nats, &file), Server::ringbolt(&file));
    let with = |line: &str| format!("{REQUEST}{line}\r\n");
    let requests = [
        REQUEST.to_owned(),
        REQUEST.replace("GET / ", "GET /any/path?with=query "),
        REQUEST.replace("GET", "POST"),
        REQUEST.replace("GET", "HEAD"),
        REQUEST.replace("/ HTTP", "/mqtt HTTP"),
        without("Host"),
        without("Upgrade"),
        without("Connection"),
        without("Sec-WebSocket-Key"),
        without("Sec-WebSocket-Version"),
        REQUEST.replace("Upgrade: websocket", "Upgrade: h2c, WebSocket"),
        REQUEST.replace("Upgrade: websocket", "Upgrade: websockets"),
        REQUEST.replace("Connection: Upgrade", "Connection: keep-alive, upgrade"),
        REQUEST.replace("dGhlIHNhbXBsZSBub25jZQ==", "dGhlIHNhbXBsZSBub25j"),
        REQUEST.replace("dGhlIHNhbXBsZSBub25jZQ==", "?"),
        REQUEST.replace(": 13", ": 8"),
        REQUEST.replace(": 13", ": 8, 13"),
        with("Host: other"),
        with("Nats-No-Masking: true"),
        with("Nats-No-Masking: yes"),
        with("Sec-WebSocket-Protocol: unheard.of"),
        with("Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits"),
        with("Sec-WebSocket-Extensions: x-other, permessage-deflate"),
        with("Sec-WebSocket-Extensions: x-other"),
        with("Origin: https://a.example"),
        with("Origin: https://A.example:443"),
        with("Origin: http://a.example"),
        with("Origin: http://b.example:81"),
        with("Origin: http://b.example"),
        with("Origin: https://elsewhere.example"),
        with("Origin: null"),
        "GET / HTTP/1.1\r\nno header\r\n".to_owned(),
        "nonsense\r\n".to_owned(),
    ];
    for request in requests {
        let request = format!("{request}\r\n");
        let ((status, lines), (their_status, their_lines)) =
            (answer(&ours, &request), answer(&theirs, &request));
        assert_eq!(status, their_status, "{request}");
        // What is no HTTP to them is refused without any.
        assert!(lines == their_lines || their_lines.is_empty(), "{request}{lines:?} {their_lines:?}");
    }
}

#[on_both_servers]
fn pages_of_the_same_host_are_admitted_as_by_nats_server(kind: Kind) {
    let file = section("same_origin: true");
    let server = Server::start(kind, &file);
    let status = |origin: &str| {
        let (_, head, _) = ask(server.websocket, format!("{REQUEST}Origin: {origin}\r\n\r\n").as_bytes());
        head[9..12].to_owned()
    };
    let origins = ["http://localhost", "http://localhost:80", "http://localhost:81", "http://other"];
    assert_eq!(origins.map(status), ["101", "101", "403", "403"]);
}

/// What a client sends before it is answered could have been put there by somebody else.
#[on_both_servers]
fn bytes_behind_the_request_end_the_connection(kind: Kind) {
    let server = Server::start(kind, &section(""));
    let (_, head, _) = ask(server.websocket, format!("{REQUEST}\r\nmore").as_bytes());
    assert!(!head.contains(" 101 "), "{head}");
}

#[test]
fn a_request_must_come_in_time_and_be_short() {
    let server = Server::ringbolt(&section("handshake_timeout: \"1s\""));
    let started = Instant::now();
    let (_, head, _) = ask(server.websocket, b"GET / HTTP/1.1\r\n");
    assert_eq!(head, "", "nobody waits for ever");
    assert!((900..5000).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
    let long = format!("{REQUEST}X: {}\r\n\r\n", "x".repeat(8192));
    assert!(ask(server.websocket, long.as_bytes()).1.starts_with("HTTP/1.1 431 "));
    // One that trickles in has no more time than another.
    let started = Instant::now();
    let mut stream = std::net::TcpStream::connect(server.websocket).expect("connects");
    while std::io::Write::write_all(&mut stream, b"a").is_ok() {
        assert!(started.elapsed() < Duration::from_secs(8), "it is closed");
        std::thread::sleep(Duration::from_millis(100));
    }
}
