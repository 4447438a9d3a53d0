//! When turns are short, and what those gain by it who say little.

use super::drain::{connect, step};
use super::turns::{read, settle};
use ringbolt_server::config::WaitMode;
use ringbolt_server::sim::edge::{Server, Shape};
use ringbolt_server::sim::small_limits;
use ringbolt_shard::TurnLength::{self, Long, Short, Shortest};
use ringbolt_shard::auth::Access;
use ringbolt_shard::limits::Limits;
use ringbolt_shard::metrics::Counter;

const MESSAGE: &str = "PUB a r 0\r\n\r\n";

fn limits(shards: usize) -> Limits {
    Limits {
        turn_steps: 400,
        client_steps: 400,
        receive_buffers: 64,
        receive_buffer_bytes: 4096,
        ..small_limits(shards)
    }
}

fn server(shards: usize, turns: Option<TurnLength>) -> Server {
    server_with(limits(shards), turns)
}

fn server_with(limits: Limits, turns: Option<TurnLength>) -> Server {
    let (access, wait) = (Access::default(), WaitMode::Efficient);
    Server::new(&Shape { limits, access, wait, turns, slots: 60, proofs_waiting_max: 1, seed: 1 })
}

fn say(server: &Server, wire: usize, words: &str) {
    server.network.borrow_mut().write(wire, words.as_bytes());
}

/// How many shards take short turns after so many milliseconds.
fn short_after(server: &mut Server, milliseconds: u64) -> u64 {
    settle(server, 50);
    server.pass(milliseconds * 1_000_000);
    settle(server, 5);
    server.count(Counter::ShortTurns)
}

fn turns_until_pong(server: &mut Server, wire: usize) -> usize {
    say(server, wire, "PING\r\n");
    let is_answered = |_: &usize| {
        step(server, 0);
        read(server, wire) == "PONG\r\n"
    };
    (1..200).find(is_answered).expect("it is answered")
}

#[test]
fn all_shards_take_short_turns_while_a_client_of_one_publishes_a_little_at_a_time() {
    for (turns, calm, conversing) in [(None, 0, 2), (Some(Long), 0, 0), (Some(Short), 2, 2)] {
        let mut server = server(2, turns);
        let [bulk, modest] = [(); 2].map(|()| connect(&mut server, 0, "PING\r\n"));
        assert_eq!(short_after(&mut server, 100), calm, "a PING is no message");
        for words in [&MESSAGE.repeat(200), MESSAGE] {
            say(&server, bulk, words);
            assert_eq!(short_after(&mut server, 100), calm, "neither much counts, nor the end of it");
        }
        say(&server, modest, MESSAGE);
        assert_eq!(short_after(&mut server, 100), conversing);
        assert_eq!(short_after(&mut server, 1400), conversing);
        assert_eq!(short_after(&mut server, 600), calm, "it is over");
    }
}

/// The most messages that one of the next forty turns takes in.
fn most_in_a_turn(server: &mut Server) -> u64 {
    let heard = (0..40).map(|_| {
        let before = server.count(Counter::MessagesIn);
        step(server, 0);
        server.count(Counter::MessagesIn) - before
    });
    heard.max().expect("there were turns")
}

#[test]
fn a_short_turn_has_a_quarter_of_the_steps() {
    let [long, short] = [Long, Short].map(|turns| {
        let mut server = server(1, Some(turns));
        connect(&mut server, 0, &MESSAGE.repeat(5000));
        most_in_a_turn(&mut server)
    });
    assert_eq!((long, short), (100, 25));
}

/// Turns take so many microseconds.
fn take_turns(server: &mut Server, micros: &[u64]) {
    for micros in micros {
        server.network.borrow_mut().call_nanos = micros * 1000;
        step(server, 0);
    }
    server.network.borrow_mut().call_nanos = 0;
}

#[test]
fn after_two_of_eight_short_turns_took_long_bulk_has_a_sixteenth_of_the_steps_for_a_while() {
    let cases: [(TurnLength, &[u64], [u64; 2]); 4] = [
        (Short, &[401, 0, 0, 0, 0, 0, 0, 401], [7, 25]),
        (Short, &[5000, 0, 0, 0, 0, 0, 0, 0, 5000], [25; 2]),
        (Short, &[399; 8], [25; 2]),
        (Long, &[5000; 8], [100; 2]),
    ];
    for (turns, micros, most) in cases {
        let mut server = server(1, Some(turns));
        connect(&mut server, 0, &MESSAGE.repeat(20_000));
        settle(&mut server, 10);
        take_turns(&mut server, micros);
        // Forty turns are as many milliseconds.
        let after = [(); 2].map(|()| most_in_a_turn(&mut server));
        assert_eq!(after, most, "{turns:?} turns of {micros:?} µs");
        assert_eq!(server.count(Counter::ShortestTurns) > 0, most[0] == 7);
    }
}

#[test]
fn who_says_little_stands_in_no_line_with_those_who_say_much() {
    let mut server = server(1, Some(Short));
    let all = [(); 41].map(|()| connect(&mut server, 0, ""));
    settle(&mut server, 200);
    read(&server, all[40]);
    all[..40].iter().for_each(|&wire| say(&server, wire, &MESSAGE.repeat(250)));
    let turns = [(); 5].map(|()| turns_until_pong(&mut server, all[40]));
    assert!(turns.iter().all(|&turns| turns <= 3), "{turns:?}");
    assert!(server.count(Counter::MessagesIn) < 1000, "the others wait");
}

#[test]
fn very_many_who_say_little_take_no_more_than_the_reserve_of_a_turn() {
    let mut server = server(1, Some(Short));
    let all = [(); 40].map(|()| connect(&mut server, 0, ""));
    settle(&mut server, 200);
    all.iter().for_each(|&wire| say(&server, wire, &MESSAGE.repeat(5)));
    while server.count(Counter::MessagesIn) == 0 {
        step(&mut server, 0);
    }
    assert!(server.count(Counter::MessagesIn) <= 2 * 25 + 5);
    settle(&mut server, 100);
    assert_eq!(server.count(Counter::MessagesIn), 200);
}

#[test]
fn who_says_little_has_as_large_a_reserve_in_the_shortest_turns() {
    let mut server = server(1, Some(Shortest));
    let all = [(); 40].map(|()| connect(&mut server, 0, ""));
    settle(&mut server, 200);
    all.iter().for_each(|&wire| say(&server, wire, MESSAGE));
    let most = most_in_a_turn(&mut server);
    assert!((25..=7 + 25).contains(&most), "{most}");
}

#[test]
fn an_answer_leaves_before_the_sends_of_a_fan_out() {
    let mut server = server(1, Some(Short));
    let many = [(); 50].map(|()| connect(&mut server, 0, "SUB a 1\r\n"));
    let [publisher, modest] = [(); 2].map(|()| connect(&mut server, 0, ""));
    settle(&mut server, 200);
    server.pass(2_100_000_000);
    read(&server, modest);
    say(&server, publisher, MESSAGE);
    settle(&mut server, 2);
    assert!(turns_until_pong(&mut server, modest) <= 3);
    let served = many.iter().filter(|&&wire| read(&server, wire).contains("MSG")).count();
    assert!((1..25).contains(&served), "{served}");
}

/// Fifty are sent 12 KB each, and the last one a few bytes after that. Returns the turns that these take.
fn turns_behind_large_sends(word: &str) -> usize {
    let mut server = server_with(Limits { outbox_bytes_max: 1 << 20, ..limits(1) }, Some(Short));
    let many = [(); 50].map(|()| connect(&mut server, 0, "SUB a 1\r\nSUB a 2\r\nSUB a 3\r\nSUB a 4\r\n"));
    let [publisher, listener] = ["", "SUB b 1\r\n"].map(|words| connect(&mut server, 0, words));
    settle(&mut server, 200);
    server.pass(2_100_000_000);
    many.iter().for_each(|&wire| say(&server, wire, word));
    settle(&mut server, 20);
    read(&server, listener);
    say(&server, publisher, &format!("PUB a 3000\r\n{:3000}\r\nPUB b 0\r\n\r\n", ""));
    while server.count(Counter::MessagesIn) < 2 {
        step(&mut server, 0);
    }
    let has_arrived = |_: &usize| {
        step(&mut server, 0);
        !read(&server, listener).is_empty()
    };
    (1..200).find(has_arrived).expect("it arrives")
}

#[test]
fn a_few_bytes_leave_before_much_that_others_are_sent_whatever_those_say() {
    for word in ["", "PONG\r\n"] {
        assert!(turns_behind_large_sends(word) <= 2, "{word}");
    }
}

#[test]
fn small_sends_have_half_of_the_steps_while_large_ones_wait() {
    let roomy = Limits { outbox_bytes_max: 1 << 20, turn_steps: 3200, client_steps: 3200, ..limits(1) };
    let mut server = server_with(roomy, Some(Short));
    let large = [(); 25].map(|()| connect(&mut server, 0, "SUB a 1\r\nSUB a 2\r\nSUB a 3\r\nSUB a 4\r\n"));
    let small = [(); 30].map(|()| connect(&mut server, 0, "SUB b 1\r\n"));
    let publisher = connect(&mut server, 0, "");
    settle(&mut server, 200);
    server.pass(2_100_000_000);
    say(&server, publisher, &format!("PUB a 3000\r\n{:3000}\r\n", ""));
    while !read(&server, large[0]).contains("MSG") {
        step(&mut server, 0);
    }
    say(&server, publisher, "PUB b 0\r\n\r\n");
    let served = [(); 5].map(|()| {
        step(&mut server, 0);
        small.iter().filter(|&&wire| read(&server, wire).contains("MSG")).count()
    });
    // A short turn has 800 steps, and a send takes 40.
    assert!(served.windows(3).any(|turns| turns == [10; 3]), "{served:?}");
}
