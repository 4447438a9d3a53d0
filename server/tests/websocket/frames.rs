//! Wrong frames end a connection as with nats-server, and this server says why.

use super::servers::{Server, section};
use crate::harness::cluster::Kind;
use crate::harness::websocket::{Client, Heard};
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::websocket::Opcode;

/// What wrong frames are closed with.
const WRONG: &[(&str, &[u8], u16)] = &[
    ("not masked", b"\x82\x06PING\r\n", 1002),
    ("a reserved bit", b"\xa2\x80\0\0\0\0", 1002),
    ("compressed without asking", b"\xc2\x80\0\0\0\0", 1002),
    ("an unknown opcode", b"\x83\x80\0\0\0\0", 1002),
    ("a long ping", b"\x89\xfe\0\x7e\0\0\0\0", 1002),
    ("a ping in parts", b"\x09\x80\0\0\0\0", 1002),
    ("a close in parts", b"\x08\x80\0\0\0\0", 1002),
    ("a stray continuation", b"\x80\x80\0\0\0\0", 1002),
    ("2^63 bytes", b"\x82\xff\x80\0\0\0\0\0\0\0\0\0\0\0", 1002),
    ("all bits of a length", b"\x82\xff\xff\xff\xff\xff\xff\xff\xff\xff\0\0\0\0", 1002),
    ("a close of one byte", b"\x88\x81\0\0\0\0x", 1002),
    ("a reserved close code", b"\x88\x82\0\0\0\0\x03\xee", 1002),
    ("a close that is no text", b"\x88\x83\0\0\0\0\x03\xe8\xff", 1007),
];

#[on_both_servers]
fn wrong_frames_end_the_connection_as_with_nats_server(kind: Kind) {
    let server = Server::start(kind, &section(""));
    for &(name, bytes, code) in WRONG {
        let mut client = Client::admitted(server.websocket, "", "{\"verbose\":false}");
        client.say("PING\r\n");
        client.hear_past("PONG\r\n");
        client.send_bytes(bytes);
        // nats-server says why only sometimes.
        match client.hear_all()[..] {
            [Heard::Close(said, _)] => assert_eq!(said, code, "{name}"),
            ref heard => assert!(heard.is_empty() && kind == Kind::Nats, "{name}: {heard:?}"),
        }
    }
}

#[on_both_servers]
fn closes_are_answered_as_by_nats_server(kind: Kind) {
    let server = Server::start(kind, &section(""));
    for (payload, code) in [(&b"\x03\xe8bye"[..], 1000), (b"\x0f\xa0", 4000)] {
        let mut client = Client::admitted(server.websocket, "", "{\"verbose\":false}");
        client.send(Opcode::Close, payload);
        let heard = client.hear_all();
        assert!(matches!(heard[..], [Heard::Close(said, _)] if said == code), "{heard:?}");
    }
}

#[on_both_servers]
fn pings_are_answered_while_nothing_else_is_said(kind: Kind) {
    let server = Server::start(kind, &section(""));
    let mut client = Client::admitted(server.websocket, "", "{\"verbose\":false}");
    client.send(Opcode::Ping, b"who");
    assert_eq!(client.hear(), Heard::Pong(b"who".to_vec()));
}

/// nats-server CVE-2026-27889, CVE-2026-33219: before it is known who a client is.
#[test]
fn a_frame_that_claims_to_be_endless_takes_no_memory() {
    let server = Server::ringbolt(&section(""));
    let mut clients: Vec<Client> = (0..50).map(|_| Client::connect(server.websocket)).collect();
    for client in &mut clients {
        client.send_bytes(b"\x82\xff\x7f\xff\xff\xff\xff\xff\xff\xff\0\0\0\0PING\r\n");
    }
    for client in &mut clients {
        assert!(matches!(client.hear(), Heard::Message(info) if info.starts_with("INFO")));
        assert_eq!(client.hear(), Heard::Message("PONG\r\n".to_owned()));
    }
}
