//! Clients that mean harm: others are answered meanwhile, and what the server keeps is bounded.

use super::servers::{Server, section};
use crate::harness::websocket::{Client, Heard, REQUEST, ask, frame};
use ringbolt_protocol::websocket::Opcode;
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{JoinHandle, spawn};
use std::time::{Duration, Instant};

const QUIET: &str = "{\"verbose\":false}";
const ATTACK_TIME: Duration = Duration::from_secs(1);
const MEGABYTE: u64 = 1 << 20;

/// Clients that mean no harm, so many that some have the shard of whoever does.
struct Others {
    server: Server,
    clients: Vec<Client>,
    memory: u64,
}

impl Others {
    fn new(keys: &str) -> Others {
        Others::of(Server::ringbolt(&section(keys)))
    }

    fn of(server: Server) -> Others {
        let clients = (0..8).map(|_| Client::admitted(server.websocket, "", QUIET)).collect();
        let mut others = Others { server, clients, memory: 0 };
        others.are_answered();
        others.memory = others.memory();
        others
    }

    fn are_answered(&mut self) {
        for client in &mut self.clients {
            client.say("PING\r\n");
            assert_eq!(client.hear_past("PONG\r\n"), "PONG\r\n");
        }
    }

    fn memory(&self) -> u64 {
        self.server.page("/varz")["mem"].as_u64().expect("a number")
    }

    /// Whether the server took no more than this since they came.
    fn have_room(&self, bytes: u64) {
        let taken = self.memory().saturating_sub(self.memory);
        assert!(taken <= bytes, "{taken} bytes were taken");
    }

    /// Waits until nobody else is connected.
    fn are_alone(&mut self) {
        let started = Instant::now();
        while self.server.page("/connz")["num_connections"] != self.clients.len() {
            assert!(started.elapsed() < Duration::from_secs(20), "somebody is left behind");
            std::thread::sleep(Duration::from_millis(50));
        }
        self.are_answered();
    }
}

#[test]
fn heads_that_never_end_are_answered_once_they_are_too_long() {
    let mut others = Others::new("handshake_timeout: \"30s\"");
    let begun: Vec<TcpStream> = (0..200)
        .map(|_| {
            let mut stream = TcpStream::connect(others.server.websocket).expect("it accepts");
            write!(stream, "{REQUEST}X: {}", "x".repeat(7 << 10)).expect("it takes bytes");
            stream
        })
        .collect();
    others.are_answered();
    let giant = format!("{REQUEST}X: {}", "x".repeat(2 << 20));
    let answered = (0..50).filter(|_| {
        let (_, head, _) = ask(others.server.websocket, giant.as_bytes());
        head.starts_with("HTTP/1.1 431 ")
    });
    // Who goes on speaking may lose the answer.
    assert!(answered.count() > 0);
    others.are_answered();
    others.have_room(16 * MEGABYTE);
    drop(begun);
    others.are_alone();
}

/// What a client says to itself, in each form of a frame, with controls between the parts of a message.
fn stream(number: usize) -> Vec<u8> {
    [
        frame(Opcode::Binary, true, format!("SUB a.{number:03} 1\r\n").as_bytes()),
        frame(Opcode::Binary, false, format!("PUB a.{number:03} 130\r\n").as_bytes()),
        frame(Opcode::Ping, true, b"between"),
        frame(Opcode::Continuation, false, &[b'x'; 130]),
        frame(Opcode::Pong, true, b""),
        frame(Opcode::Continuation, true, b"\r\nPI"),
        frame(Opcode::Text, true, b"NG\r\n"),
        frame(Opcode::Close, true, b"\x03\xe8"),
    ]
    .concat()
}

#[test]
fn frames_cut_at_every_byte_say_the_same() {
    let mut others = Others::new("");
    let mut clients: Vec<Client> =
        (0..=stream(0).len()).map(|_| Client::admitted(others.server.websocket, "", QUIET)).collect();
    for (cut, client) in clients.iter_mut().enumerate() {
        client.send_bytes(&stream(cut)[..cut]);
    }
    // All that came before the cut is handled.
    others.are_answered();
    for (cut, client) in clients.iter_mut().enumerate() {
        client.send_bytes(&stream(cut)[cut..]);
        let (mut text, mut pongs, mut closes) = (String::new(), 0, 0);
        for heard in client.hear_all() {
            match heard {
                Heard::Message(message) => text += &message,
                Heard::Pong(payload) => pongs += usize::from(payload == b"between"),
                Heard::Close(code, _) => closes += usize::from(code == 1000),
                Heard::End => {}
            }
        }
        let expected = format!("MSG a.{cut:03} 1 130\r\n{}\r\nPONG\r\n", "x".repeat(130));
        assert_eq!((text, pongs, closes), (expected, 1, 1), "cut at {cut}");
    }
    others.are_alone();
}

#[test]
fn who_is_gone_in_the_middle_of_a_frame_leaves_nothing_behind() {
    let mut others = Others::new("");
    let stream = stream(0);
    for cut in 0..stream.len() {
        Client::admitted(others.server.websocket, "", QUIET).send_bytes(&stream[..cut]);
    }
    others.are_alone();
}

#[test]
fn a_close_in_the_middle_ends_all_that_has_begun() {
    let mut others = Others::new("");
    let close = frame(Opcode::Close, true, b"\x03\xe8");
    let begun = frame(Opcode::Binary, false, b"PUB a 1000\r\nx");
    let rest = frame(Opcode::Continuation, true, &[b'x'; 1000]);
    for (parts, code) in [
        (&[&begun, &close, &rest][..], 1000),
        (&[&close, &close, &begun], 1000),
        (&[&begun, &frame(Opcode::Close, false, b"\x03\xe8"), &close], 1002),
        (&[&begun, &frame(Opcode::Ping, false, b""), &frame(Opcode::Continuation, true, b"")], 1002),
    ] {
        let mut client = Client::admitted(others.server.websocket, "", QUIET);
        client.send_bytes(&parts.iter().copied().flatten().copied().collect::<Vec<u8>>());
        let heard = client.hear_all();
        assert!(matches!(heard[..], [Heard::Close(said, _)] if said == code), "{heard:?}");
    }
    others.are_alone();
}

/// Says the same on and on, without reading, for as long as it may or until it is over.
fn flood(address: SocketAddr, first: &[u8], words: &[u8], is_over: Arc<AtomicBool>) -> JoinHandle<()> {
    let mut client = Client::admitted(address, "", QUIET);
    client.send_bytes(first);
    let mut stream = client.stream.try_clone().expect("a second handle");
    stream.set_write_timeout(Some(Duration::from_millis(100))).expect("a timeout");
    let words = words.repeat((64 << 10) / words.len());
    spawn(move || {
        while !is_over.load(Relaxed) && stream.write_all(&words).is_ok() {}
        drop(client);
    })
}

#[test]
fn floods_of_frames_keep_nobody_else_waiting() {
    // Unread PONGs may fill a client's outbox, so with the default size a longer flood would take more.
    let mut others = Others::of(Server::ringbolt(&format!("max_pending: 2MB\n{}", section(""))));
    let begun = frame(Opcode::Binary, false, b"PUB a 1000000\r\n");
    for (first, words) in [
        (&b""[..], frame(Opcode::Ping, true, b"")),
        (b"", frame(Opcode::Ping, true, &[b'p'; 125])),
        (&begun, frame(Opcode::Continuation, false, b"")),
        (&begun, frame(Opcode::Continuation, false, b"x")),
        (&begun, frame(Opcode::Continuation, false, b"12345678")),
        (b"", frame(Opcode::Binary, true, b"PING\r\n")),
    ] {
        let is_over = Arc::new(AtomicBool::new(false));
        let start = |_| flood(others.server.websocket, first, &words, Arc::clone(&is_over));
        let floods: Vec<_> = (0..4).map(start).collect();
        // The floods end only after these answers, so a server that serves them first never gets there.
        let started = Instant::now();
        others.are_answered();
        while started.elapsed() < ATTACK_TIME && floods.iter().any(|flood| !flood.is_finished()) {
            others.are_answered();
        }
        is_over.store(true, Relaxed);
        floods.into_iter().for_each(|flood| flood.join().expect("it floods"));
        others.have_room(64 * MEGABYTE);
    }
    others.are_alone();
}

/// With cookies the first line is kept until it is whole.
#[test]
fn first_lines_of_clients_with_cookies_are_short_and_come_in_time() {
    let mut others = Others::new("user_cookie: who, handshake_timeout: \"2s\"");
    let connect = || Client::connect_with(others.server.websocket, "Cookie: who=ann\r\n");
    let (mut silent, mut begun, mut endless) = (connect(), connect(), connect());
    for client in [&mut silent, &mut begun, &mut endless] {
        assert!(matches!(client.hear(), Heard::Message(info) if info.starts_with("INFO ")));
    }
    endless.say(&format!("CONNECT {{{}", " ".repeat(5000)));
    let heard = endless.hear_all();
    assert!(
        matches!(&heard[..], [Heard::Message(error), Heard::Close(1008, _)]
        if error == "-ERR 'maximum control line exceeded'\r\n"),
        "{heard:?}"
    );
    let started = Instant::now();
    begun.say("CONNECT {");
    let heard = begun.hear_all();
    assert!(matches!(heard.last(), Some(Heard::Close(1008, _))), "{heard:?}");
    assert!((1900..10_000).contains(&started.elapsed().as_millis()), "{:?}", started.elapsed());
    silent.say(&format!("CONNECT {QUIET}\r\nPING\r\n"));
    assert_eq!(silent.hear_past("PONG\r\n"), "PONG\r\n", "who has not begun has time");
    drop(silent);
    others.are_alone();
}
