//! permessage-deflate, as nats-server agrees on it.

use super::servers::{Server, section};
use crate::harness::cluster::Kind;
use crate::harness::websocket::{Client, Heard, REQUEST, ask, compressed};
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::websocket::deflate::AGREED;
use std::io::Write;
use std::net::Shutdown;

const OFFER: &str = "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n";
const QUIET: &str = "{\"verbose\":false}";

#[on_both_servers]
fn an_offer_is_taken_where_that_is_set(kind: Kind) {
    for wanted in [true, false] {
        let server = Server::start(kind, &section(&format!("compression: {wanted}")));
        let agrees =
            |offer| ask(server.websocket, format!("{REQUEST}{offer}\r\n").as_bytes()).1.contains(AGREED);
        assert_eq!([agrees(OFFER), agrees("")], [wanted, false]);
    }
}

#[on_both_servers]
fn messages_are_compressed_both_ways(kind: Kind) {
    let payload = "the same words ".repeat(20_000);
    let server = Server::start(kind, &section("compression: true"));
    let mut client = Client::admitted(server.websocket, OFFER, QUIET);
    client.send_bytes(&compressed(format!("SUB a 1\r\nPUB a 300000\r\n{payload}\r\nPING\r\n").as_bytes()));
    assert!(client.hear_past("PONG\r\n") == format!("MSG a 1 300000\r\n{payload}\r\nPONG\r\n"));
    assert!(client.read_bytes < 30_000, "{}", client.read_bytes);
}

/// Many turns of inflating lie between the last byte of the socket and the last message.
#[test]
fn all_is_delivered_in_order_of_who_leaves_at_once() {
    let server = Server::ringbolt(&section("compression: true"));
    let [mut subscriber, mut publisher] = [(); 2].map(|()| Client::admitted(server.websocket, OFFER, QUIET));
    subscriber.say("SUB a 1\r\nPING\r\n");
    subscriber.hear_past("PONG\r\n");
    let all =
        |verb: &str| (0..100_000).map(|number| format!("{verb} 99\r\n{number:99}\r\n")).collect::<String>();
    let frames: Vec<u8> = all("PUB a").as_bytes().chunks(77_777).flat_map(compressed).collect();
    publisher.stream.write_all(&frames).expect("it takes bytes");
    publisher.stream.shutdown(Shutdown::Write).expect("it is open");
    assert!(subscriber.hear_past(" 99999\r\n") == all("MSG a 1"));
}

/// CVE-2026-27571.
#[test]
fn a_bomb_of_a_stranger_is_not_inflated() {
    let server = Server::ringbolt(&section("compression: true, authorization { token: secret }"));
    let mut client = Client::connect_with(server.websocket, OFFER);
    client.send_bytes(&compressed(&[b"CONNECT ".to_vec(), vec![b' '; 16 << 20]].concat()));
    assert!(matches!(client.hear_all().last(), Some(Heard::Close(1008 | 1009, _))));
}
