//! Attacks by WebSocket, beside clients that speak without.

use super::victim::during_within;
use crate::harness::websocket::{Client, compressed, frame};
use ringbolt_protocol::websocket::Opcode;
use std::io::Write;
use std::time::{Duration, Instant};

const TIME: Duration = Duration::from_secs(2);

/// So many clients that compress, of a server with little memory.
fn attack(name: &str, count: usize, attack: impl Fn(&mut [Client]) + Sync) {
    let flags = ["--websocket", "127.0.0.1:0", "--websocket-compression", "yes"];
    during_within(name, 128 << 20, &flags, |server| {
        let (address, offer) = (server.websocket.parse().expect("an address"), "permessage-deflate");
        let offer = format!("Sec-WebSocket-Extensions: {offer}\r\n");
        let mut all: Vec<_> =
            (0..count).map(|_| Client::admitted(address, &offer, "{\"verbose\":false}")).collect();
        attack(&mut all);
        all
    });
}

/// Each says this, and waits until it was heard; again and again.
fn flood(all: &mut [Client], bytes: &[u8]) {
    let since = Instant::now();
    while since.elapsed() < TIME {
        for client in &mut *all {
            client.stream.write_all(bytes).expect("the server takes it");
            client.say("PING\r\n");
        }
        all.iter_mut().for_each(|client| drop(client.hear_past("PONG\r\n")));
    }
}

#[test]
fn bombs_come_all_the_time() {
    let bomb = compressed(&[&b"PUB a 60000\r\n"[..], &[0; 60_000], b"\r\n"].concat().repeat(500));
    attack("20 whose messages inflate to 30 MB each", 20, |all| flood(all, &bomb));
}

#[test]
#[ignore = "long tier"]
fn blocks_say_nothing() {
    let mut empty = frame(Opcode::Binary, true, &b"\x03\x00".repeat(50_000));
    empty[0] |= 0x40;
    attack("20 whose compressed messages are empty blocks", 20, |all| flood(all, &empty));
}

#[test]
#[ignore = "long tier"]
fn very_many_compressed_messages_stay_unfinished() {
    let begun = compressed(&[&b"PUB a 40000\r\n"[..], &[0; 40_000], b"\r\n"].concat());
    attack("4000 that leave a compressed message unfinished", 4000, |all| {
        all[1..].iter_mut().for_each(|client| client.send_bytes(&begun[..begun.len() - 1]));
        // Who finishes its messages is served all the same.
        flood(&mut all[..1], &begun[..]);
    });
}

#[test]
#[ignore = "long tier"]
fn what_does_not_compress_goes_to_many_who_compress() {
    let noise = (0..60_000u64).map(|number| (number.pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 58) as u8);
    let publish = [b"PUB a 60000\r\n".to_vec(), noise.collect(), b"\r\n".to_vec()].concat();
    attack("30 who compress, and are sent each other's noise", 30, |all| {
        all.iter_mut().for_each(|client| client.say("SUB a 1\r\n"));
        all.iter_mut().for_each(|client| client.send(Opcode::Binary, &publish));
        std::thread::sleep(TIME);
    });
}
