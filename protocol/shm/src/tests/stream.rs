//! Streams between threads, loans and the fallback.

use super::Random;
use crate::{Connection, Interest, Options, PREAMBLE_BYTES, Stream, accept, connect};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::net::UnixListener;
use std::time::Duration;

const OPTIONS: Options = Options { timeout: Duration::from_secs(60), slots: 3, slot_bytes: 10_000 };

fn with_server<T: Send>(options: Options, serve: fn(&UnixListener) -> T) -> (io::Result<Connection>, T) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    std::thread::scope(|scope| {
        let server = scope.spawn(|| serve(&listener));
        (connect(&path, &options), server.join().unwrap())
    })
}

fn pair() -> (Stream, Stream) {
    let (client, server) = with_server(OPTIONS, |listener| accept(listener.accept().unwrap().0, 4096));
    let Ok(Connection::Shared(client)) = client else { panic!("no shared memory: {client:?}") };
    (client, server.unwrap())
}

#[test]
fn bytes_and_loans_arrive_in_order_while_both_sides_sleep() {
    for seed in ringbolt_testkit::seeds::range(4) {
        let (mut random, (mut client, mut server)) = (Random(seed), pair());
        let sent: Vec<u8> = (0..1 << 20).map(|_| random.next() as u8).collect();
        let reader = std::thread::spawn(move || {
            let mut received = Vec::new();
            while let Err(error) = server.read_to_end(&mut received) {
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                server.wait(Interest::Read, None).unwrap();
            }
            received
        });
        let mut rest = &sent[..];
        while !rest.is_empty() {
            let bound = [10, 15_000][random.below(2)];
            let mut bytes = rest.len().min(random.below(bound));
            if let Some(mut loan) = client.lender().loan(bytes).filter(|_| random.below(2) == 0) {
                loan.copy_from_slice(&rest[..bytes]);
                client.write_loan(loan).unwrap();
            } else {
                client.wait(Interest::Write, None).unwrap();
                bytes = client.write(&rest[..bytes]).unwrap_or(0);
            }
            rest = &rest[bytes..];
        }
        drop(client);
        assert!(reader.join().unwrap() == sent, "seed {seed}");
    }
}

#[test]
fn a_slot_is_free_again_once_dropped_or_read() {
    let (mut client, mut server) = pair();
    let lender = client.lender();
    assert!(lender.loan(10_001).is_none());
    let [sent, dropped, mut kept] = [(); 3].map(|()| lender.loan(10).unwrap());
    client.write_loan(sent).unwrap();
    server.read_exact(&mut [0; 9]).unwrap();
    assert!(lender.loan(1).is_none());
    server.read_exact(&mut [0]).unwrap();
    drop(dropped);
    assert_eq!([(); 3].map(|()| lender.loan(1)).iter().flatten().count(), 2);

    drop((client, server, lender));
    kept.fill(7);
    kept.truncate(2);
    assert_eq!(*pair().0.write_loan(kept).unwrap_err(), [7, 7]);
}

#[test]
fn a_side_that_only_polls_notices_the_close() {
    let (mut client, mut server) = pair();
    server.write_all(b"last").unwrap();
    drop(server);
    let mut received = Vec::new();
    while client.read_to_end(&mut received).is_err() {}
    assert_eq!(received, b"last");
    assert_eq!(client.write(b"x").unwrap_err().kind(), ErrorKind::BrokenPipe);
}

#[test]
fn a_server_that_rejects_the_preamble_gets_a_plain_connection() {
    let (client, mut server) = with_server(OPTIONS, |listener| {
        listener.accept().unwrap().0.read_exact(&mut [0; PREAMBLE_BYTES]).unwrap();
        listener.accept().unwrap().0
    });
    let Ok(Connection::Socket(mut client)) = client else { panic!("no fallback: {client:?}") };
    client.write_all(b"hello").unwrap();
    drop(client);
    assert_eq!(io::read_to_string(&mut server).unwrap(), "hello");
}

#[test]
fn a_silent_server_and_too_many_slots_are_errors() {
    let error = |options| with_server(options, |_| ()).0.unwrap_err().kind();
    assert_eq!(error(Options { timeout: Duration::from_millis(10), ..OPTIONS }), ErrorKind::TimedOut);
    assert_eq!(error(Options { slots: 65, ..OPTIONS }), ErrorKind::InvalidInput);
}
