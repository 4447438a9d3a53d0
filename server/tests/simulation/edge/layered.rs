//! Connections with a layer between their sockets and the shard keep every promise that others keep.

use super::drain::{connect, step};
use super::run::Run;
use ringbolt_server::config::WaitMode;
use ringbolt_server::io::{Layer, LayerFactory, Next, Unpacked};
use ringbolt_server::sim::edge::{NATS, Server, Shape};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, Nanos, TurnLength};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const SEEDS: u64 = 50;

/// Passes everything on as it is, so that clients need not know of it, but takes its time.
#[derive(Debug)]
struct Idler {
    open: bool,
    accepted: Nanos,
    kept: Vec<u8>,
    calls: usize,
}

impl Layer for Idler {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        self.open = true;
        self.calls += 1;
        self.kept.extend_from_slice(received);
        let given = if self.calls.is_multiple_of(3) { self.kept.len() } else { self.kept.len().min(100) };
        into.plain.extend(self.kept.drain(..given));
        match self.kept.len() {
            0 => Next::Peer,
            left if left.is_multiple_of(2) => Next::HeavyTurn,
            _ => Next::Turn,
        }
    }

    fn is_open(&self) -> bool {
        self.open
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        parts.iter().for_each(|part| into.extend_from_slice(part));
    }

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        (!self.open).then_some(self.accepted)
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

#[test]
fn promises_hold_with_a_layer_in_between() {
    let wrap: LayerFactory =
        Arc::new(|accepted| Box::new(Idler { open: false, accepted, kept: Vec::new(), calls: 0 }));
    let mut deliveries = 0;
    let seeds = ringbolt_testkit::seeds::range(SEEDS);
    for seed in seeds.clone() {
        let run = Run::on(seed, false, |shape| Server::layered(shape, Arc::clone(&wrap)));
        match run.play() {
            Ok(outcome) => deliveries += outcome.deliveries,
            Err(error) => panic!("seed {seed}: {error}"),
        }
    }
    assert!(deliveries > seeds.end - seeds.start, "clients talk to each other");
}

const END: u8 = 4;
const ASK: u8 = 5;
const ANSWER: [u8; 100] = [6; 100];

/// Passes everything on but two bytes: one that ends, one that it answers by itself.
#[derive(Debug)]
struct Signals;

impl Layer for Signals {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        for &mut byte in received {
            match byte {
                END => return Next::End,
                ASK => into.answer.extend(ANSWER),
                _ => into.plain.push(byte),
            }
        }
        Next::Peer
    }

    fn is_open(&self) -> bool {
        true
    }

    fn pack(&mut self, parts: &[&[u8]], into: &mut Vec<u8>) {
        into.extend(parts.concat());
    }

    fn close(&mut self, _reason: CloseReason, into: &mut Vec<u8>) {
        into.push(END);
    }

    fn held_bytes(&self) -> usize {
        0
    }

    fn deadline(&self) -> Option<Nanos> {
        None
    }
}

fn server(limits: Limits) -> Server {
    server_with(limits, Arc::new(|_| Box::new(Signals)))
}

fn server_with(limits: Limits, wrap: LayerFactory) -> Server {
    let (access, wait) = (Access::default(), WaitMode::Efficient);
    let shape = Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 400,
        proofs_waiting_max: 1,
        seed: 1,
    };
    Server::layered(&shape, wrap)
}

fn read(server: &Server, wire: usize) -> Vec<u8> {
    server.network.borrow_mut().read(wire, usize::MAX)
}

/// Its socket stays open, and it says no more.
#[test]
fn who_ends_within_its_layer_is_answered_and_leaves_at_once() {
    const PINGS: usize = 300;
    // One turn takes all it said, or a small part of it.
    for client_steps in [u32::MAX, 40] {
        let mut server = server(Limits { client_steps, turn_steps: client_steps, ..small_limits(1) });
        let words = format!("SUB a 1\r\n{}{}", "PING\r\n".repeat(PINGS), char::from(END));
        let wire = connect(&mut server, 0, &words);
        let (mut heard, mut steps) = (Vec::new(), 0);
        while heard.last() != Some(&END) {
            step(&mut server, 0);
            heard.extend(read(&server, wire));
            steps += 1;
            assert!(steps < 900, "within a second, however long a socket may linger");
        }
        assert_eq!(server.count(Counter::Subscriptions), 0, "nobody is subscribed who has left");
        let text = String::from_utf8(heard).expect("text");
        assert_eq!(text.matches("PONG").count(), PINGS, "in {client_steps} steps a turn");
    }
}

#[test]
fn who_takes_no_answers_of_its_layer_is_cut_in_time() {
    let limits = small_limits(1);
    let stall_millis = limits.send_stall_nanos_max / 1_000_000;
    let mut server = server(limits);
    let wire = connect(&mut server, 0, "");
    (0..20).for_each(|_| step(&mut server, 0));
    read(&server, wire);
    // More than the kernel takes for a client that does not read.
    server.network.borrow_mut().write(wire, &[ASK; 100]);
    (0..stall_millis - 100).for_each(|_| step(&mut server, 0));
    assert_eq!(server.connections(), 1, "it may still take them");
    (0..300).for_each(|_| step(&mut server, 0));
    assert_eq!(server.connections(), 0);
    assert_eq!(server.count(Counter::ConnectionsClosedSlowConsumer), 1);
}

#[test]
fn who_asks_its_layer_on_and_on_without_reading_is_cut_at_once() {
    let mut server = server(small_limits(1));
    let wire = connect(&mut server, 0, "");
    (0..20).for_each(|_| step(&mut server, 0));
    for _ in 0..20 {
        if !server.network.borrow().wires[wire].server_ended {
            server.network.borrow_mut().write(wire, &[ASK; 100]);
        }
        step(&mut server, 0);
    }
    assert_eq!(server.connections(), 0);
    assert_eq!(server.count(Counter::ConnectionsClosedSlowConsumer), 1);
}

/// Is to be called at a deadline unless something came before, and takes one heavy step for that.
#[derive(Debug)]
struct Agreeing {
    deadline: Option<Nanos>,
    agreed: Arc<AtomicUsize>,
}

impl Layer for Agreeing {
    fn unpack(&mut self, _now: Nanos, received: &mut [u8], _into: &mut Unpacked) -> Next {
        if self.deadline.take().is_some() {
            assert!(!received.is_empty(), "all have said something by then");
            return Next::HeavyTurn;
        }
        self.agreed.fetch_add(1, Ordering::Relaxed);
        Next::Peer
    }

    fn is_open(&self) -> bool {
        false
    }

    fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {}

    fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

    fn deadline(&self) -> Option<Nanos> {
        self.deadline
    }

    fn held_bytes(&self) -> usize {
        0
    }
}

#[test]
fn a_turn_has_one_heavy_step_also_of_those_whose_deadline_passed_while_they_waited() {
    const STRANGERS: usize = 200;
    let agreed = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&agreed);
    let wrap: LayerFactory = Arc::new(move |accepted| {
        let deadline = Some(Nanos(accepted.0 + 500_000_000));
        Box::new(Agreeing { deadline, agreed: Arc::clone(&count) })
    });
    let limits = Limits { connections_max: 400, receive_buffers: 256, ..small_limits(1) };
    let mut server = server_with(limits, wrap);
    let wires = [(); STRANGERS].map(|()| server.connect(0, NATS));
    (0..120).for_each(|_| step(&mut server, 0));
    wires.iter().for_each(|&wire| server.network.borrow_mut().write(wire, b"hello"));
    step(&mut server, 0);
    server.pass(500_000_000);
    for turns in 2..2 * STRANGERS {
        step(&mut server, 0);
        assert!(agreed.load(Ordering::Relaxed) <= turns, "after {turns} turns");
    }
    assert_eq!(agreed.load(Ordering::Relaxed), STRANGERS);
}
