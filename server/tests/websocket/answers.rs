//! What clients hear over WebSocket, message by message.

use super::servers::{Server, section};
use crate::harness::cluster::Kind;
use crate::harness::websocket::{Client, Heard};
use ringbolt_needs::on_both_servers;

const QUIET: &str = "{\"verbose\":false}";

#[on_both_servers]
fn info_and_the_first_pong_come_alone(kind: Kind) {
    let server = Server::start(kind, &section(""));
    let mut client = Client::connect(server.websocket);
    let Heard::Message(info) = client.hear() else { panic!("no INFO") };
    assert!(info.starts_with("INFO {") && info.ends_with("\r\n") && info.lines().count() == 1);
    let info: serde_json::Value = serde_json::from_str(&info[5..]).expect("JSON");
    assert_eq!(info["port"], server.websocket.port(), "it says where it listens for such clients");
    client.say(&format!("CONNECT {QUIET}\r\nPING\r\n"));
    assert_eq!(client.hear(), Heard::Message("PONG\r\n".to_owned()));
}

#[on_both_servers]
fn clients_of_both_kinds_hear_each_other(kind: Kind) {
    let large = "x".repeat(300_000);
    let server = Server::start(kind, &section(""));
    let mut one = Client::admitted(server.websocket, "", QUIET);
    let mut two = Client::admitted(server.websocket, "User-Agent: Mozilla/5.0\r\n", QUIET);
    two.say("SUB a 1\r\nPING\r\n");
    assert_eq!(two.hear_past("PONG\r\n"), "PONG\r\n");
    for payload in ["hello", &large] {
        // Operations may be cut by messages, and messages by frames.
        let operation = format!("PUB a {}\r\n{payload}\r\n", payload.len());
        let (first, second) = operation.split_at(7);
        one.say(first);
        one.say(second);
        let expected = format!("MSG a 1 {}\r\n{payload}\r\n", payload.len());
        let mut heard = String::new();
        while heard.len() < expected.len() {
            let Heard::Message(message) = two.hear() else { panic!("no message") };
            assert!(message.len() <= 4096, "browsers get short ones");
            heard += &message;
        }
        assert!(heard == expected);
    }
}

/// Browsers offer it always.
#[test]
fn who_offers_compression_is_served_without_where_it_is_off() {
    let server = Server::ringbolt(&section(""));
    let offer = "Sec-WebSocket-Extensions: permessage-deflate; client_max_window_bits\r\n";
    let mut client = Client::admitted(server.websocket, offer, QUIET);
    client.say("SUB a 1\r\nPUB a 5\r\nhello\r\n");
    assert_eq!(client.hear_past("hello\r\n"), "MSG a 1 5\r\nhello\r\n");
    // A compressed message that was not agreed on.
    client.send_bytes(b"\xc2\x80\0\0\0\0");
    assert!(matches!(client.hear_all()[..], [Heard::Close(1002, _)]));
}

#[on_both_servers]
fn an_error_is_followed_by_a_close_with_its_reason(kind: Kind) {
    let file = section("") + "authorization { users: [{user: a, password: a}] }\nmax_payload: 100";
    let server = Server::start(kind, &file);
    for (options, words, error, code, reason) in [
        ("{\"user\":\"a\",\"pass\":\"b\"}", "", "Authorization Violation", 1008, "Authentication Failure"),
        (
            "{\"verbose\":false,\"user\":\"a\",\"pass\":\"a\"}",
            "PUB a 101\r\n",
            "Maximum Payload Violation",
            1009,
            "Maximum Message Payload Exceeded",
        ),
    ] {
        let mut client = Client::admitted(server.websocket, "", options);
        client.say(words);
        let heard = client.hear_all();
        let expected = [Heard::Message(format!("-ERR '{error}'\r\n")), Heard::Close(code, reason.to_owned())];
        assert_eq!(heard, expected);
    }
}

#[on_both_servers]
fn monitoring_shows_clients_and_listener_as_nats_server_does(kind: Kind) {
    let keys = "allowed_origins: [\"https://a.example\"], handshake_timeout: \"3s\"";
    let shown_by = |kind| {
        let server = Server::start(kind, &section(keys));
        let mut client = Client::admitted(server.websocket, "", QUIET);
        client.say("PING\r\n");
        client.hear_past("PONG\r\n");
        let connection = server.page("/connz")["connections"][0].clone();
        let mut section = server.page("/varz")["websocket"].clone();
        assert_eq!(section["port"].take(), server.websocket.port());
        (connection["kind"].clone(), connection["type"].clone(), section)
    };
    let shown = shown_by(Kind::Ringbolt(2));
    assert_eq!(shown.1, "websocket");
    if kind == Kind::Nats {
        assert_eq!(shown, shown_by(kind));
    }
}
