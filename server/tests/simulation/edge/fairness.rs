//! Who is read from when there are fewer buffers than senders.

use super::drain::step;
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{NATS, Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength::{self, Long, Short};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;

const SENDERS: usize = 12;
const BUFFERS: u16 = 2;
const BUFFER_BYTES: usize = 64;
const BUFFERS_EACH: usize = 20;

/// A server with so many receive buffers, and its clients.
fn crowd(buffers: u16, clients: usize) -> (Server, Vec<usize>) {
    crowd_with_turns_of(small_limits(1).turn_steps, Long, buffers, clients)
}

fn crowd_with_turns_of(
    turn_steps: u32,
    length: TurnLength,
    buffers: u16,
    clients: usize,
) -> (Server, Vec<usize>) {
    crowd_within(Limits { turn_steps, receive_buffers: buffers, ..small_limits(1) }, length, clients)
}

fn crowd_within(limits: Limits, length: TurnLength, clients: usize) -> (Server, Vec<usize>) {
    let limits = Limits {
        connections_max: clients,
        nats_connections_max: clients,
        client_steps: limits.turn_steps,
        piece_steps: limits.turn_steps,
        receive_buffer_bytes: BUFFER_BYTES as u32,
        ..limits
    };
    let (access, wait) = (Access::default(), WaitMode::Efficient);
    let mut server = Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(length),
        slots: clients,
        proofs_waiting_max: 1,
        seed: 1,
    });
    let wires: Vec<usize> = (0..clients).map(|_| server.connect(0, NATS)).collect();
    let settle = |server: &mut Server| {
        for _ in 0..100 {
            while let Some(&first) = server.moves(0).first() {
                server.take(0, first, Whim::Plain);
            }
            server.run(0);
            server.pass(1_000);
        }
    };
    settle(&mut server);
    (server, wires)
}

/// Every sender has more to say than one buffer takes, all the time.
#[test]
fn senders_without_a_buffer_are_served_in_turn() {
    let (mut server, wires) = crowd(BUFFERS, SENDERS);
    let said = "+OK\r\n".repeat(2 * SENDERS * BUFFERS_EACH * BUFFER_BYTES / 5);
    for &wire in &wires {
        server.network.borrow_mut().write(wire, said.as_bytes());
    }
    let rounds = SENDERS * BUFFERS_EACH / usize::from(BUFFERS);
    for _ in 0..rounds {
        server.network.borrow_mut().receive_in_turn(0);
        while server.run(0) {}
    }
    let taken = |wire: &usize| said.len() - server.network.borrow().unreceived(*wire);
    let taken: Vec<usize> = wires.iter().map(|wire| taken(wire) / BUFFER_BYTES).collect();
    let fair = taken.iter().all(|buffers| buffers.abs_diff(BUFFERS_EACH) <= 2);
    assert!(fair, "buffers by sender: {taken:?}");
}

#[test]
fn of_many_who_fill_buffers_a_turn_takes_few_and_who_says_little_is_not_behind_them() {
    let limits = Limits { receive_buffers: 32, ..small_limits(1) };
    assert_turns_take(limits.clone(), Long, 16);
    assert_turns_take(limits, Short, 4);
}

#[test]
fn nor_is_it_behind_them_where_they_could_take_all_buffers_that_have_room() {
    let limits = Limits { receive_buffers: 32, deferred_bytes_max: 32 * BUFFER_BYTES, ..small_limits(1) };
    assert_turns_take(limits, Long, 8);
}

fn assert_turns_take(limits: Limits, length: TurnLength, buffers: usize) {
    let (mut server, mut wires) = crowd_within(limits, length, 200);
    let modest = wires.pop().expect("there are some");
    for &wire in &wires {
        server.network.borrow_mut().write(wire, "+OK\r\n".repeat(2000).as_bytes());
    }
    (0..20).for_each(|_| step(&mut server, 0));
    server.network.borrow_mut().read(modest, usize::MAX);
    let unreceived = |server: &Server| -> usize {
        wires.iter().map(|&wire| server.network.borrow().unreceived(wire)).sum()
    };
    // For longer than rations last without a reason.
    for _ in 0..50 {
        let before = unreceived(&server);
        server.network.borrow_mut().write(modest, b"PING\r\n");
        (0..2).for_each(|_| step(&mut server, 0));
        assert_eq!(server.network.borrow_mut().read(modest, usize::MAX), b"PONG\r\n");
        assert_eq!(before - unreceived(&server), 2 * buffers * BUFFER_BYTES);
    }
}

#[test]
fn buffers_whose_bytes_wait_are_not_filled_again_though_they_were_not_full() {
    let room = Limits { receive_buffers: 64, deferred_bytes_max: 128 * BUFFER_BYTES, ..small_limits(1) };
    let (mut server, wires) = crowd_within(Limits { turn_steps: 20, ..room }, Long, 128);
    let said = "+OK\r\n".repeat(BUFFER_BYTES / 5);
    let heard_in_a_turn = |wires: &[usize]| {
        wires.iter().for_each(|&wire| server.network.borrow_mut().write(wire, said.as_bytes()));
        step(&mut server, 0);
        wires.iter().filter(|&&wire| server.network.borrow().unreceived(wire) == 0).count()
    };
    assert_eq!(wires.chunks(64).map(heard_in_a_turn).collect::<Vec<_>>(), [64, 16]);
}

#[test]
fn who_was_idle_when_room_ran_short_brings_one_buffer_each_time() {
    let room = Limits { receive_buffers: 16, deferred_bytes_max: 32 * BUFFER_BYTES, ..small_limits(1) };
    let (mut server, wires) = crowd_within(Limits { turn_steps: 1, ..room }, Long, 40);
    let said = "+OK\r\n".repeat(8 * BUFFER_BYTES / 5);
    for _ in 0..2 {
        server.network.borrow_mut().write(wires[0], said.as_bytes());
        (0..10).for_each(|_| step(&mut server, 0));
        server.network.borrow_mut().write(wires[39], said.as_bytes());
        step(&mut server, 0);
        assert_eq!(said.len() - server.network.borrow().unreceived(wires[39]), BUFFER_BYTES);
        // Until rations are over, and each has a receive that goes on by itself.
        (0..10_000).for_each(|_| step(&mut server, 0));
        [0, 39].into_iter().for_each(|place| server.network.borrow_mut().write(wires[place], b"+OK\r\n"));
        (0..200).for_each(|_| step(&mut server, 0));
    }
}

#[test]
fn what_turns_have_no_steps_for_stays_in_the_sockets_while_more_than_four_send_in_bulk() {
    let (mut server, wires) = crowd_with_turns_of(1000, Long, 256, 8);
    let said = "+OK\r\n".repeat(20_000);
    wires.iter().for_each(|&wire| server.network.borrow_mut().write(wire, said.as_bytes()));
    let taken_in_a_turn = |server: &mut Server, wire: usize| {
        let before = server.network.borrow().unreceived(wire);
        step(server, 0);
        before - server.network.borrow().unreceived(wire)
    };
    (0..4).for_each(|_| step(&mut server, 0));
    // For longer than rations last without a reason.
    let most = (0..2000).map(|_| taken_in_a_turn(&mut server, wires[0])).max();
    assert_eq!(most, Some(BUFFER_BYTES));
}

#[test]
fn a_few_who_send_in_bulk_take_two_buffers_each() {
    let (mut server, wires) = crowd_with_turns_of(1000, Long, 256, 4);
    let said = "+OK\r\n".repeat(20_000);
    wires.iter().for_each(|&wire| server.network.borrow_mut().write(wire, said.as_bytes()));
    let mut buffers_in_a_turn = |_| {
        let unreceived = |server: &Server| server.network.borrow().unreceived(wires[0]);
        let before = unreceived(&server);
        step(&mut server, 0);
        (before - unreceived(&server)) / BUFFER_BYTES
    };
    let taken: Vec<usize> = (0..400).map(&mut buffers_in_a_turn).collect();
    assert!(taken.windows(10).any(|turns| turns == [2; 10]), "{taken:?}");
}

#[test]
fn what_a_turn_sends_is_not_behind_what_it_receives_in_bulk() {
    let (mut server, wires) = crowd_with_turns_of(1000, Long, BUFFERS, 1);
    server.network.borrow_mut().write(wires[0], "PING\r\n".repeat(1000).as_bytes());
    (0..4).for_each(|_| step(&mut server, 0));
    server.network.borrow_mut().read(wires[0], usize::MAX);
    for _ in 0..20 {
        step(&mut server, 0);
        assert!(server.network.borrow_mut().read(wires[0], usize::MAX).starts_with(b"PONG\r\n"));
        assert_eq!(server.network.borrow().kernels[0].receives_since_send(), 1);
    }
}
