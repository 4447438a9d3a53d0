//! nats-py and the client of npm, unchanged.

use crate::harness::server::{Server, program, scratch};
use ringbolt_needs::needs;
use ringbolt_testkit::{node, python};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

fn folder() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("end_to_end/foreign")
}

/// How the client connects.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Tcp,
    WebSocket,
}

#[needs(python)]
#[test]
fn nats_py_works_unchanged() {
    let command = python();
    run(command, "flows.py", By::Tcp);
}

#[needs(python)]
#[test]
fn nats_py_works_unchanged_over_websocket() {
    let command = python();
    run(command, "flows.py", By::WebSocket);
}

#[needs(node)]
#[test]
fn the_client_of_npm_works_unchanged() {
    let command = node();
    run(command, "flows.cjs", By::Tcp);
}

#[needs(node)]
#[test]
fn the_client_of_npm_works_unchanged_over_websocket() {
    let command = node();
    run(command, "flows.cjs", By::WebSocket);
}

/// Runs a client's flows, and does what they ask of the servers.
fn run(mut command: Command, script: &str, by: By) {
    let flags = ["--websocket", "127.0.0.1:0"];
    let mut server = Some(Server::start(&flags));
    let settings = tempfile::NamedTempFile::new().expect("a file");
    let text = "authorization { users: [{user: ann, password: right}] }\n\
                websocket { listen: \"127.0.0.1:-1\", no_tls: true }";
    std::fs::write(settings.path(), text).expect("writes");
    let path = settings.path().to_str().expect("UTF-8");
    let with_users = Server::start_as_nats(scratch(), program(), &["--shards", "1", "-c", path]);
    let slow = Server::start(&[&flags[..], &["--outbox-bytes-max", "2MiB"]].concat());
    let (nats, native, websocket) = {
        let server = server.as_ref().expect("started");
        (server.nats.clone(), server.native.clone(), server.websocket.clone())
    };
    let urls = match by {
        By::Tcp => [&nats, &with_users.nats, &slow.nats].map(|address| format!("nats://{address}")),
        By::WebSocket => {
            [&websocket, &with_users.websocket, &slow.websocket].map(|address| format!("ws://{address}"))
        }
    };
    command.arg(folder().join(script)).args(urls).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut client = command.spawn().expect("the client starts");
    let mut answers = client.stdin.take().expect("piped");
    let mut passed = false;
    for line in BufReader::new(client.stdout.take().expect("piped")).lines().map_while(Result::ok) {
        match line.as_str() {
            "flood" => flood(&slow.nats),
            "restart" => {
                drop(server.take());
                server =
                    Some(Server::start(&["--nats", &nats, "--native", &native, "--websocket", &websocket]));
            }
            "lame duck" => server.as_ref().expect("started").signal("USR2"),
            "passed" => passed = true,
            flow => {
                eprintln!("{flow}");
                continue;
            }
        }
        // A client that has passed hears no more.
        let _ = answers.write_all(b"done\n");
    }
    assert!(client.wait().expect("a child").success() && passed, "the flows end well");
}

fn flood(address: &str) {
    let mut publisher = TcpStream::connect(address).expect("connects");
    let frame = [b"PUB flood 100000\r\n", &vec![b'f'; 100_000][..], b"\r\n"].concat();
    publisher.write_all(b"CONNECT {\"verbose\":false}\r\n").expect("writes");
    for _ in 0..400 {
        publisher.write_all(&frame).expect("a publisher is not hurt by a slow consumer");
    }
}
