//! Shards that have nothing left to do, and what they have promised the others.

use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{NATS, Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;

const MESSAGES: usize = 50;

/// One step of a shard and all of its kernel.
pub(super) fn step(server: &mut Server, shard: usize) {
    while let Some(&first) = server.moves(shard).first() {
        server.take(shard, first, Whim::Plain);
    }
    server.hear_bell(shard);
    server.run(shard);
    server.pass(1_000_000);
}

pub(super) fn connect(server: &mut Server, shard: u16, words: &str) -> usize {
    let wire = server.connect(shard, NATS);
    let hello = format!("CONNECT {{\"verbose\":false}}\r\n{words}");
    server.network.borrow_mut().write(wire, hello.as_bytes());
    wire
}

/// The other shard takes nothing until this one has done all it can.
#[test]
fn a_shard_without_clients_sends_what_it_accepted_before_it_ends() {
    let limits = Limits { mesh_ring_batches: 1, mesh_batch_bytes: 64, ..small_limits(2) };
    let (access, wait) = (Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 4,
        proofs_waiting_max: 1,
        seed: 1,
    });
    let subscriber = connect(&mut server, 1, "SUB a 1\r\nPING\r\n");
    for _ in 0..100 {
        (0..2).for_each(|shard| step(&mut server, shard));
    }
    let publisher = connect(&mut server, 0, &"PUB a 1\r\nm\r\n".repeat(MESSAGES));
    (0..20).for_each(|_| step(&mut server, 0));
    server.network.borrow_mut().finish(publisher);
    server.drain();
    (0..200).for_each(|_| step(&mut server, 0));
    let mut heard = String::new();
    for _ in 0..100 {
        // After the other shard's fence, this one has time to exit with batches still queued.
        step(&mut server, 1);
        (0..50).for_each(|_| step(&mut server, 0));
        let bytes = server.network.borrow_mut().read(subscriber, usize::MAX);
        heard += std::str::from_utf8(&bytes).expect("UTF-8");
        assert_eq!(server.sleeps_on_work(), None);
    }
    assert_eq!(heard.matches("MSG a 1 1\r\nm\r\n").count(), MESSAGES, "{heard}");
    assert_eq!(server.over(), (2, 0), "both shards end, and cut nobody");
}

/// It does not read that it is not heard any more, and so would go on for the second that readers have.
#[test]
fn who_goes_on_talking_after_an_error_is_cut_off_soon() {
    let (limits, access, wait) = (small_limits(1), Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 4,
        proofs_waiting_max: 1,
        seed: 1,
    });
    let talker = connect(&mut server, 0, "NONSENSE\r\n");
    let milliseconds = (1..2000).find(|_| {
        server.network.borrow_mut().write(talker, b"PING\r\n");
        step(&mut server, 0);
        server.network.borrow_mut().read(talker, usize::MAX);
        server.connections() == 0
    });
    assert!(milliseconds.is_some_and(|count| (100..400).contains(&count)), "after {milliseconds:?} ms");
}

#[test]
fn who_is_silent_after_an_error_reads_the_end_right_behind_it() {
    let (limits, access, wait) = (small_limits(1), Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 4,
        proofs_waiting_max: 1,
        seed: 1,
    });
    let wire = connect(&mut server, 0, "NONSENSE\r\n");
    (0..20).for_each(|_| step(&mut server, 0));
    let mut network = server.network.borrow_mut();
    assert!(network.read(wire, usize::MAX).ends_with(b"-ERR 'Unknown Protocol Operation'\r\n"));
    assert!(network.wires[wire].server_ended, "within 20 ms");
}

#[test]
fn a_connection_ends_though_its_receive_does_not_notice_the_shutdown() {
    let (limits, access, wait) = (small_limits(1), Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 4,
        proofs_waiting_max: 1,
        seed: 1,
    });
    connect(&mut server, 0, "NONSENSE\r\n");
    (0..20).for_each(|_| step(&mut server, 0));
    assert_eq!(server.connections(), 1, "it lingers");
    for _ in 0..30 {
        server.pass(ringbolt_shard::TICK_NANOS);
        server.run(0);
        while let Some(&first) = server.moves(0).first() {
            server.take(0, first, Whim::Contrary);
        }
    }
    assert_eq!(server.connections(), 0);
}
