//! What probes, dashboards and scripts go by.

use super::{PING, Server, await_some, command, json, monitored, read_past};
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// A client that has said these words.
fn client(server: &Server, words: &str) -> TcpStream {
    let mut stream = TcpStream::connect(&server.address).expect("it accepts");
    write!(stream, "{words}{PING}").expect("it takes bytes");
    read_past(&mut stream, "PONG\r\n");
    stream
}

#[test]
fn a_lame_duck_fails_the_probe_that_sends_it_clients() {
    let (server, address) = monitored("");
    let _keeps_it_running = client(&server, "");
    assert_eq!(json(&address, "/healthz")["status"], "ok");
    server.tell("ldm");
    await_some("a probe that fails", || {
        (super::http::get(&address, "/healthz?js-server-only=true").status == 500).then_some(())
    });
}

#[test]
fn cpu_says_that_the_server_works() {
    let (_server, address) = monitored("");
    await_some("some use of a core", || json(&address, "/varz")["cpu"].as_f64().filter(|&cpu| cpu > 0.0));
}

#[test]
fn subsz_counts_what_was_removed_and_how_many_a_subject_reaches() {
    let (server, address) = monitored("");
    let subscribe = "SUB a 1\r\nSUB a 2\r\nSUB a 3\r\nSUB b 4\r\nSUB c 5\r\nUNSUB 5\r\n";
    let _client = client(&server, &format!("{subscribe}PUB a 0\r\n\r\nPUB b 0\r\n\r\n"));
    await_some("the counts", || {
        let page = json(&address, "/subsz");
        let counts = ["num_inserts", "num_removes", "max_fanout", "avg_fanout"].map(|key| page[key].as_f64());
        (counts == [5.0, 1.0, 3.0, 2.0].map(Some)).then_some(())
    });
}

/// The first round trip is from `INFO` to `CONNECT`.
#[test]
fn by_rtt_the_slowest_comes_first() {
    let (server, address) = monitored("");
    let began = Instant::now();
    let _before = client(&server, "");
    let mut slow = TcpStream::connect(&server.address).expect("it accepts");
    read_past(&mut slow, "\r\n");
    let _after = client(&server, "");
    std::thread::sleep(2 * began.elapsed());
    slow.write_all(PING.as_bytes()).expect("it takes bytes");
    read_past(&mut slow, "PONG\r\n");
    let port = slow.local_addr().expect("an address").port();
    assert_eq!(json(&address, "/connz?sort=rtt")["connections"][0]["port"], port);
}

/// It is a named pipe here, so that it is written when the test reads it.
#[test]
fn no_client_is_answered_before_the_pid_file_is_written() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let pipe = folder.path().join("pid");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("it runs").success());
    // A port that is free at one address of the loopback stays so at one that no other test uses.
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("an address").port();
    let mut server = command(&["-a", "127.0.0.24", "-p", &port.to_string(), "--shards", "1", "-P"]);
    let server = super::Running(server.arg(&pipe).stderr(Stdio::null()).spawn().expect("it starts"));
    let mut stream = await_some("the listener", || TcpStream::connect(("127.0.0.24", port)).ok());
    stream.set_read_timeout(Some(Duration::from_millis(500))).expect("a time");
    assert_eq!(stream.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::WouldBlock));
    assert_eq!(std::fs::read_to_string(pipe).ok(), Some(server.0.id().to_string()));
    assert!(read_past(&mut stream, "\r\n").starts_with("INFO "));
}

/// The pid file is a named pipe, which holds the start just after the client port has opened.
#[test]
fn healthz_succeeds_as_soon_as_the_client_port_is_open() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let pipe = folder.path().join("pid");
    assert!(Command::new("mkfifo").arg(&pipe).status().expect("it runs").success());
    let reserved = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    let [port, admin] = reserved.each_ref().map(|one| one.local_addr().expect("an address").port());
    let mut server = command(&["-a", "127.0.0.24", "-p", &port.to_string(), "-m", &admin.to_string()]);
    server.args(["--shards", "1", "-P"]).arg(&pipe).stderr(Stdio::null());
    let _server = super::Running(server.spawn().expect("it starts"));
    await_some("the client port", || TcpStream::connect(("127.0.0.24", port)).ok());
    let mut probe = TcpStream::connect(("127.0.0.24", admin)).expect("the admin port is open too");
    probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").expect("writes");
    std::fs::read(pipe).expect("the pid");
    assert!(read_past(&mut probe, "").starts_with("HTTP/1.1 200 "));
}
