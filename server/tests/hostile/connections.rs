//! Attacks by very many connections, or by very many messages between shards.

use super::nats::{Nats, give_way};
use super::victim::during;
use socket2::SockRef;
use std::io::Write;
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

/// Fewer receive buffers than there are senders, and small ones.
const FEW_BUFFERS: &[&str] = &["--receive-buffers", "16", "--receive-buffer-bytes", "4KiB"];

#[test]
#[ignore = "long tier"]
fn connections_are_opened_and_reset_while_buffers_run_out() {
    during("B13 10 000 connections opened and reset", FEW_BUFFERS, |server| {
        let begun = [b"PUB b13 8000\r\n".as_slice(), &[b'x'; 8000]].concat();
        let connect = || TcpStream::connect(&server.nats).expect("it listens");
        let mut senders: Vec<TcpStream> = (0..16).map(|_| connect()).collect();
        for number in 0..10_000 {
            let sender = &mut senders[number % 16];
            sender.set_nonblocking(true).expect("a socket option");
            let _full = sender.write(&begun);
            let mut stream = connect();
            stream.set_nonblocking(true).expect("a socket option");
            let _as_much_as_fits = stream.write(&begun[..1 + number % begun.len()]);
            SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("a socket option");
            give_way();
        }
    });
}

/// Many connections say as much as the server takes, for a while.
fn send_all_the_time(name: &str, flags: &[&str]) {
    during(name, flags, |server| {
        let mut all: Vec<Nats> = (0..300).map(|_| Nats::connect(&server.nats)).collect();
        let words = "PUB b14 100\r\n".to_owned() + &"x".repeat(100) + "\r\n";
        let words = words.repeat(500);
        let since = Instant::now();
        thread::scope(|scope| {
            for some in all.chunks_mut(75) {
                scope.spawn(|| {
                    while since.elapsed() < Duration::from_secs(2) {
                        some.iter_mut().for_each(|nats| nats.say(&words));
                    }
                });
            }
        });
        all
    });
}

#[test]
#[ignore = "long tier"]
fn many_send_all_the_time() {
    send_all_the_time("B14 300 that send all the time", &[]);
}

#[test]
#[ignore = "long tier"]
fn many_send_all_the_time_and_buffers_are_few() {
    send_all_the_time("B14 300 that send all the time, and 16 buffers of 4 KiB", FEW_BUFFERS);
}

#[test]
fn large_messages_go_through_a_small_link() {
    const MESSAGES: usize = 2000;
    during("B11 large messages through a small link", &["--mesh-ring-batches", "2"], |server| {
        let mut reader = server.connect_to_shard(0);
        reader.subscribe("b11", None);
        let mut publisher = server.connect_to_shard(1);
        thread::scope(|scope| {
            scope.spawn(|| (0..MESSAGES).for_each(|_| publisher.publish("b11", &vec![0; 100_000])));
            (0..MESSAGES).for_each(|_| assert_eq!(reader.delivery().payload.len(), 100_000));
        });
    });
}

/// Between shards there is more than they take, all the time.
fn flood(name: &str, pattern: &str, line: &str) {
    during(name, &[], |server| {
        let readers = (0..4).map(|_| {
            let mut reader = Nats::connect(&server.nats);
            reader.say(&format!("SUB {pattern} 1\r\n"));
            reader.sync();
            reader
        });
        let readers: Vec<Nats> = readers.collect();
        let mut publishers: Vec<Nats> = (0..4).map(|_| Nats::connect(&server.nats)).collect();
        let words = line.repeat(500);
        let since = Instant::now();
        thread::scope(|scope| {
            for mut reader in readers {
                scope.spawn(move || reader.listen());
            }
            while since.elapsed() < Duration::from_secs(2) {
                publishers.iter_mut().for_each(|nats| nats.say(&words));
            }
        });
        publishers
    });
}

#[test]
#[ignore = "long tier"]
fn a_flood_goes_to_readers_of_both_shards() {
    let line = format!("PUB flood 16\r\n{}\r\n", "x".repeat(16));
    flood("four floods for four that read all they get", "flood", &line);
}

#[test]
#[ignore = "long tier"]
fn a_flood_of_what_nobody_takes_goes_to_readers_of_dead_letters() {
    let block = "NATS/1.0\r\nRingbolt-Unroutable: dead-letter\r\n\r\n";
    let all = block.len() + 1000;
    let line = format!("HPUB nobody {} {all}\r\n{block}{}\r\n", block.len(), "x".repeat(1000));
    flood("four floods of dead letters for four that read them", "$DLQ.>", &line);
}
