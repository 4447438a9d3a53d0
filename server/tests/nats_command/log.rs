//! A log that cannot be written is not worth a server.

use super::{PING, await_some, command, finished, read_past};
use crate::harness::server::{self, scratch};
use std::fs::OpenOptions;
use std::io::{PipeWriter, Read, Write, pipe};
use std::net::TcpStream;
use std::path::Path;
use std::process::Stdio;

/// What a pipe of Linux holds (pipe(7)).
const PIPE_BYTES: usize = 65_536;

/// A running server, found by its ports file: its log may not be readable.
struct Server(server::Server);

impl Server {
    fn start(stderr: impl Into<Stdio>, flags: &[&str]) -> Server {
        let folder = scratch();
        let file = folder.path().join("nats.conf");
        std::fs::write(&file, "").expect("writes");
        let mut command = command(&["-a", "127.0.0.1", "-p", "-1", "-m", "-1", "--shards", "1"]);
        command.arg("-c").arg(&file).args(flags).stderr(stderr);
        Server(server::Server::try_start_with_urls(folder, command).expect("it starts"))
    }

    fn tell(&self, signal: &str) {
        let (code, _, stderr) = finished(&["--signal", &format!("{signal}={}", self.0.pid())]);
        assert_eq!(code, Some(0), "{stderr}");
    }

    fn lines_dropped(&self) -> u64 {
        self.0.metric("ringbolt_log_lines_dropped_total") as u64
    }

    /// Limits change with every reload, so that a client can see that it happened.
    fn reload(&self, payload: usize) {
        std::fs::write(self.0.folder.path().join("nats.conf"), format!("max_payload: {payload}"))
            .expect("writes");
        self.tell("reload");
        await_some("the new limit", || {
            self.serves().contains(&format!("\"max_payload\":{payload}")).then_some(())
        });
    }

    /// What it says to a client, which it answers.
    fn serves(&self) -> String {
        let mut stream = TcpStream::connect(&self.0.nats).expect("it accepts");
        stream.write_all(PING.as_bytes()).expect("it takes bytes");
        let heard = read_past(&mut stream, "PONG\r\n");
        assert!(heard.ends_with("PONG\r\n"), "{heard}");
        heard
    }

    fn ends(&mut self) {
        self.tell("term");
        let status = self.0.await_exit();
        assert!(status.success(), "{status}");
    }
}

fn full_device() -> std::fs::File {
    OpenOptions::new().write(true).open("/dev/full").expect("Linux has it")
}

fn full_pipe() -> (std::io::PipeReader, PipeWriter) {
    let (reader, mut writer) = pipe().expect("a pipe");
    writer.write_all(&[b'x'; PIPE_BYTES]).expect("it holds so much");
    (reader, writer)
}

#[test]
fn a_log_that_cannot_be_written_stops_nobody() {
    let closed = || pipe().expect("a pipe").1;
    let (_reader, full) = full_pipe();
    let mut servers = [
        ("a full disk", Server::start(full_device(), &[])),
        ("a file on a full disk", Server::start(Stdio::null(), &["-l", "/dev/full"])),
        ("a reader that is gone", Server::start(closed(), &[])),
        ("a reader that does not read", Server::start(full, &[])),
    ];
    for (log, server) in &mut servers {
        server.serves();
        server.reload(4096);
        server.tell("reopen");
        server.reload(8192);
        if *log != "a reader that does not read" {
            assert!(server.lines_dropped() > 0, "{log}");
        }
        server.ends();
    }
}

#[test]
fn a_reader_that_reads_again_finds_the_lines_that_waited() {
    let (mut reader, full) = full_pipe();
    let mut server = Server::start(full, &[]);
    server.reload(4096);
    let heard = std::thread::spawn(move || {
        let mut text = String::new();
        reader.read_to_string(&mut text).map(|_| text)
    });
    server.ends();
    let text = heard.join().expect("it reads").expect("UTF-8");
    let lines = text.trim_start_matches('x');
    for expected in
        ["Server is ready", "Reloaded server configuration", "stopped; 0 connections were closed by force"]
    {
        assert!(lines.contains(expected), "{expected}: {lines}");
    }
}

/// `-V` tells what clients say and are told, without secrets; `-D` does not.
#[test]
fn what_clients_say_is_logged_where_that_is_wanted() {
    for (flags, is_traced) in [(&["-V", "--max_traced_msg_len", "3"][..], true), (&["-D"], false)] {
        let (mut reader, writer) = pipe().expect("a pipe");
        let mut server = Server::start(writer, flags);
        let mut stream = TcpStream::connect(&server.0.nats).expect("it accepts");
        let words =
            "CONNECT {\"verbose\":false,\"pass\":\"s3cret\"}\r\nSUB a 1\r\nPUB a 5\r\nhello\r\nPING\r\n";
        stream.write_all(words.as_bytes()).expect("it takes bytes");
        read_past(&mut stream, "PONG\r\n");
        server.ends();
        let mut log = String::new();
        reader.read_to_string(&mut log).expect("UTF-8");
        let lines = [
            "<<- [CONNECT ",
            "<<- [PUB a 5]",
            "<<- MSG_PAYLOAD: [\"hel...\"]",
            "->> [MSG a 1 5]",
            "->> [PONG]",
        ];
        for line in lines {
            assert_eq!(log.contains(line), is_traced, "{line}: {log}");
        }
        assert!(!log.contains("s3cret"), "{log}");
    }
}

#[test]
fn a_message_to_whoever_started_it_may_fail_too() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let wrong = folder.path().join("wrong.conf");
    std::fs::write(&wrong, "max_paylod: 1").expect("writes");
    let path = |path: &Path| path.to_str().expect("UTF-8").to_owned();
    let good = folder.path().join("good.conf");
    std::fs::write(&good, "port: 4222").expect("writes");
    let status = |arguments: &[&str], stdout: Stdio, stderr: Stdio| {
        let mut child = command(arguments).stdout(stdout).stderr(stderr).spawn().expect("it starts");
        await_some("its end", || child.try_wait().expect("a child")).code()
    };
    let (_reader, full) = full_pipe();
    let wrong = path(&wrong);
    assert_eq!(status(&["-t", "-c", &wrong], Stdio::null(), full_device().into()), Some(2));
    assert_eq!(status(&["-t", "-c", &wrong], Stdio::null(), full.into()), Some(2));
    let good = path(&good);
    assert_eq!(status(&["-t", "-c", &good], full_device().into(), Stdio::null()), Some(1), "not told");
    let closed = pipe().expect("a pipe").1;
    assert_eq!(status(&["-t", "-c", &good], closed.into(), Stdio::null()), Some(0), "nobody asked");
}
