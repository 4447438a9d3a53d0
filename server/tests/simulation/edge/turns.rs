//! The loops that serve, while clients ask for more than a turn gives them.

use super::drain::{connect, step};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{Server, Shape, Whim};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength;
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::{Limits, SlowConsumerPolicy};
use ringbolt_shard::metrics::Counter;

const MILLISECOND: u64 = 1_000_000;

fn server(limits: Limits) -> Server {
    let (access, wait) = (Access::default(), WaitMode::Efficient);
    Server::new(&Shape {
        limits,
        access,
        wait,
        turns: Some(TurnLength::Long),
        slots: 60,
        proofs_waiting_max: 1,
        seed: 1,
    })
}

/// Turns of which a message to `wide` takes half, and a client that is subscribed to it so often.
fn busy(shards: usize) -> (Server, usize) {
    let outbox_bytes_max = 4 << 20;
    let limits = Limits { turn_steps: 40, client_steps: 20, outbox_bytes_max, ..small_limits(shards) };
    let mut server = server(limits);
    let words: String = (1..=16).map(|id| format!("SUB wide {id}\r\n")).collect();
    let listener = connect(&mut server, 0, &words);
    settle(&mut server, 100);
    server.network.borrow_mut().read(listener, usize::MAX);
    (server, listener)
}

pub fn settle(server: &mut Server, steps: usize) {
    for _ in 0..steps {
        (0..server.shards()).for_each(|shard| step(server, shard));
    }
}

pub fn read(server: &Server, wire: usize) -> String {
    String::from_utf8(server.network.borrow_mut().read(wire, usize::MAX)).expect("UTF-8")
}

#[test]
fn who_waits_for_its_turn_is_not_received_from_and_others_are_answered() {
    let (mut server, _) = busy(1);
    let said = "PUB wide 1\r\nm\r\n".repeat(5000);
    let greedy = [(); 2].map(|()| connect(&mut server, 0, &said));
    let modest = connect(&mut server, 0, "");
    settle(&mut server, 20);
    read(&server, modest);
    server.network.borrow_mut().write(modest, b"PING\r\n");
    let turn = (1..).take(20).find(|_| {
        step(&mut server, 0);
        read(&server, modest) == "PONG\r\n"
    });
    assert!(turn.is_some_and(|turn| turn <= 4), "in turn {turn:?}");
    let buffers = small_limits(1).receive_buffers as usize * small_limits(1).receive_buffer_bytes as usize;
    let received = greedy.map(|wire| said.len() - server.network.borrow().unreceived(wire));
    assert!(received.iter().all(|&bytes| bytes <= buffers), "{received:?}");
}

#[test]
fn what_was_said_before_the_end_of_a_stream_arrives_though_its_client_owes() {
    for drains in [false, true] {
        let (mut server, listener) = busy(2);
        let other = connect(&mut server, 1, "SUB wide 1\r\n");
        settle(&mut server, 20);
        let publisher = connect(&mut server, 0, &"PUB wide 1\r\nm\r\n".repeat(200));
        settle(&mut server, 10);
        server.network.borrow_mut().finish(publisher);
        assert!(server.count(Counter::MessagesIn) < 100, "most of it waits");
        if drains {
            server.drain();
        }
        let mut heard = [String::new(), String::new()];
        for _ in 0..2000 {
            settle(&mut server, 1);
            heard[0] += &read(&server, listener);
            heard[1] += &read(&server, other);
        }
        let messages = heard.map(|text| text.matches("MSG wide").count());
        assert_eq!(messages, [200 * 16, 200], "drains: {drains}");
        assert_eq!(server.over(), (if drains { 2 } else { 0 }, 0));
    }
}

/// Everybody waits, and nothing happens that would wake the shard.
#[test]
fn a_shard_with_nothing_to_do_wakes_for_those_it_holds_back() {
    let limits = Limits { slow_consumer: SlowConsumerPolicy::Hold, ..small_limits(1) };
    let mut server = server(Limits { outbox_bytes_max: 1 << 20, ..limits });
    let slow = connect(&mut server, 0, "SUB a 1\r\n");
    settle(&mut server, 10);
    let message = format!("PUB a 4000\r\n{}\r\n", "x".repeat(4000));
    connect(&mut server, 0, &message.repeat(1000));
    while server.count(Counter::PublishersPaused) == 0 {
        step(&mut server, 0);
    }
    let (heard, mut waited) = (server.count(Counter::MessagesIn), 0);
    while server.count(Counter::MessagesIn) == heard {
        assert_eq!(server.sleeps_on_work(), None);
        while server.run(0) {}
        while let Some(&first) = server.moves(0).first() {
            server.take(0, first, Whim::Plain);
        }
        server.pass(MILLISECOND);
        waited += 1;
        assert!(waited <= 8, "it is let go after five milliseconds, not with a tick");
    }
    read(&server, slow);
}

/// It is not received from, and has no receivers whose sends could wake the shard.
#[test]
fn who_owes_and_is_alone_is_heard_to_the_end_before_the_shard_sleeps() {
    let mut server = server(Limits { turn_steps: 40, client_steps: 20, ..small_limits(1) });
    let alone = connect(&mut server, 0, "");
    settle(&mut server, 10);
    let turns = server.count(Counter::Turns);
    let said: String = (0..200).map(|number| format!("PUB s.{number} 0\r\n\r\n")).collect();
    server.network.borrow_mut().write(alone, said.as_bytes());
    while server.count(Counter::MessagesIn) == 0 {
        step(&mut server, 0);
    }
    assert_eq!(server.network.borrow().unreceived(alone), 0);
    assert!(server.count(Counter::MessagesIn) < 100, "most of it waits");
    while server.run(0) {}
    assert_eq!(server.count(Counter::MessagesIn), 200, "no time has passed");
    assert!(server.count(Counter::Turns) > turns + 4);
}

#[test]
fn a_message_to_many_is_sent_to_some_in_a_turn_and_others_are_answered_between() {
    const MANY: usize = 50;
    let mut server = server(Limits { turn_steps: 400, client_steps: 400, ..small_limits(1) });
    let many: Vec<usize> = (0..MANY).map(|_| connect(&mut server, 0, "SUB a 1\r\n")).collect();
    let publisher = connect(&mut server, 0, "");
    settle(&mut server, 100);
    for &wire in &many {
        read(&server, wire);
    }
    server.network.borrow_mut().write(publisher, b"PUB a 1\r\nm\r\n");
    let mut by_turn = Vec::new();
    while by_turn.iter().sum::<usize>() < MANY {
        step(&mut server, 0);
        by_turn.push(many.iter().filter(|&&wire| read(&server, wire) == "MSG a 1 1\r\nm\r\n").count());
        assert!(by_turn.len() < 50, "{by_turn:?}");
    }
    assert!(by_turn.iter().all(|&sends| sends <= 400 / 40 + 1), "{by_turn:?}");
}

#[test]
fn what_arrives_while_others_are_gone_on_with_is_answered_before_more_of_that() {
    let mut server = server(Limits { turn_steps: 400, client_steps: 40, ..small_limits(1) });
    let modest = connect(&mut server, 0, "");
    connect(&mut server, 0, &"PUB a r 0\r\n\r\n".repeat(5000));
    settle(&mut server, 20);
    read(&server, modest);
    let before = server.count(Counter::MessagesIn);
    let heard = (0..4).find_map(|_| {
        step(&mut server, 0);
        Some(server.count(Counter::MessagesIn)).filter(|&heard| heard > before)
    });
    server.network.borrow_mut().write(modest, b"PING\r\n");
    step(&mut server, 0);
    assert_eq!(Some(server.count(Counter::MessagesIn)), heard, "this turn is for what has arrived");
    step(&mut server, 0);
    assert_eq!(read(&server, modest), "PONG\r\n");
    assert!(Some(server.count(Counter::MessagesIn)) > heard, "and the next for what waits");
}

/// Each word of interest takes more than a turn has.
#[test]
fn a_message_of_another_shard_does_not_wait_a_turn_for_each_word_of_interest_before_it() {
    let mut server =
        server(Limits { turn_steps: 40, client_steps: 40, mesh_ring_batches: 4, ..small_limits(2) });
    connect(&mut server, 0, "SUB a 1\r\n");
    settle(&mut server, 50);
    for words in ["SUB b 1\r\n", "SUB c 1\r\n", "SUB d 1\r\n", "PUB a 0\r\n\r\n"] {
        connect(&mut server, 1, words);
        (0..30).for_each(|_| step(&mut server, 1));
    }
    step(&mut server, 0);
    assert_eq!(server.count(Counter::MessagesOut), 1);
}

/// As one does that closes its socket with answers unread.
#[test]
fn what_a_client_said_arrives_though_it_cannot_be_answered_any_more() {
    let (mut server, _) = busy(1);
    let publisher = connect(&mut server, 0, "");
    settle(&mut server, 20);
    server.network.borrow_mut().write(publisher, "PING\r\nPUB wide 0\r\n\r\n".repeat(10).as_bytes());
    settle(&mut server, 2);
    assert_eq!(server.network.borrow().unreceived(publisher), 0);
    server.network.borrow_mut().reset(publisher);
    assert!(server.count(Counter::MessagesIn) < 5, "most of it waits");
    settle(&mut server, 200);
    assert_eq!((server.count(Counter::MessagesIn), server.connections()), (10, 1));
}

/// Meanwhile what it is sent is lost, which other members of its groups could have had.
#[test]
fn who_cannot_be_answered_is_heard_for_a_second_at_most() {
    let (mut server, _) = busy(1);
    let publisher = connect(&mut server, 0, "");
    settle(&mut server, 20);
    server.network.borrow_mut().write(publisher, "PING\r\nPUB wide 0\r\n\r\n".repeat(40).as_bytes());
    settle(&mut server, 2);
    server.network.borrow_mut().reset(publisher);
    settle(&mut server, 10);
    server.pass(1000 * MILLISECOND);
    settle(&mut server, 15);
    assert!(server.count(Counter::MessagesIn) < 40);
    assert_eq!(server.connections(), 1);
}
