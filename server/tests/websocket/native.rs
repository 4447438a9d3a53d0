//! The native protocol over WebSocket.

use super::servers::{Server, section};
use crate::harness::websocket::{Client, Heard};
use ringbolt_protocol::native::control::{Control, Hello, Ping, SlowConsumer, Subscribe, encode_control};
use ringbolt_protocol::native::decode::{DecodeLimits, Decoded, Frame, decode_frame};
use ringbolt_protocol::websocket::Opcode;

const NATIVE: &str = "Sec-WebSocket-Protocol: ringbolt\r\n";

fn frame(control: &Control<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    encode_control(control, &mut frame);
    frame
}

fn hello() -> Vec<u8> {
    frame(&Control::Hello(Hello { name: "test", library: "test", ..Hello::PLAIN }))
}

/// The next frame that is no PING, as text.
fn next(client: &mut Client, stream: &mut Vec<u8>) -> String {
    loop {
        match decode_frame(stream, &DecodeLimits { body_bytes_max: 1 << 20 }).expect("a server speaks well") {
            Decoded::Frame { frame, consumed } => {
                let text = format!("{frame:?}");
                let is_ping = matches!(frame, Frame::Control(Control::Ping(_)));
                stream.drain(..consumed);
                if !is_ping {
                    return text;
                }
            }
            Decoded::Incomplete { .. } => {
                let Heard::Message(message) = client.hear() else { panic!("no message") };
                stream.extend(message.chars().map(|letter| letter as u8));
            }
        }
    }
}

#[test]
fn a_page_speaks_the_native_protocol_and_hears_nats_clients() {
    let server = Server::native();
    let mut client = Client::connect_with(server.websocket, NATIVE);
    let slow_consumer = SlowConsumer::Default;
    let subscribe = Subscribe { correlation_id: 5, id: 7, pattern: "a.*", queue_group: None, slow_consumer };
    let stream = [hello(), frame(&Control::Subscribe(subscribe))].concat();
    // Frames of one protocol need not begin with those of the other.
    for part in stream.chunks(10) {
        client.send(Opcode::Binary, part);
    }
    let mut heard = Vec::new();
    assert!(next(&mut client, &mut heard).contains("Welcome"));
    assert!(next(&mut client, &mut heard).contains("Subscribed"));
    let mut nats = Client::admitted(server.websocket, "", "{\"verbose\":false}");
    nats.say("PUB a.b 5\r\nhello\r\n");
    let delivery = next(&mut client, &mut heard);
    assert!(delivery.contains("Deliver") && delivery.contains("subscription_id: 7"), "{delivery}");
}

#[test]
fn a_close_of_the_native_protocol_is_followed_by_one_of_the_websocket() {
    let server = Server::native();
    let mut client = Client::connect_with(server.websocket, NATIVE);
    client.send(Opcode::Binary, b"nonsense, and more of it than a header");
    let heard = client.hear_all();
    assert!(matches!(heard[..], [Heard::Message(_), Heard::Close(1002, _)]), "{heard:?}");
}

/// The native protocol knows no users: it would be a way past those of the file.
#[test]
fn where_users_have_passwords_the_native_protocol_is_not_spoken() {
    let file = section("") + "authorization { users: [{user: a, password: a}] }";
    let server = Server::ringbolt(&file);
    let mut client = Client::connect_with(server.websocket, NATIVE);
    assert!(matches!(client.hear(), Heard::Message(info) if info.starts_with("INFO ")));
    client.send(Opcode::Binary, &[hello(), frame(&Control::Ping(Ping { correlation_id: 1 }))].concat());
    let heard = client.hear_all();
    assert!(matches!(heard.last(), Some(Heard::Close(..))), "{heard:?}");
}
