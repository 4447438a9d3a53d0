//! What clients say to make a server keep much. `memory.rs` and `siege.rs` say it to the real one;
//! `server/tests/ledger/` has a `Server` and a `Nats` of its own, and counts what one shard allocates.

use super::Server;
use super::nats::Nats;

/// Of the whole server.
pub const BYTES_MAX: u64 = 64 << 20;

/// What is done to a server; returns the connections that hold what it took.
pub type Attack = fn(&Server) -> Vec<Nats>;

pub const ATTACKS: &[(&str, Attack)] = &[
    ("long routes", long_routes),
    ("long patterns", long_patterns),
    ("many patterns", many_patterns),
    ("long subjects", long_subjects),
    ("unfinished messages", unfinished_messages),
    ("kept messages", kept_messages),
    ("dead letters", dead_letters),
    ("watched requests", watched_requests),
    ("deadlines", deadlines),
    ("answers between lanes", answers_between_lanes),
    ("unread answers", unread_answers),
    ("unread sends", unread_sends),
    ("restless groups", restless_groups),
    ("little in large buffers", little_in_large_buffers),
    ("long ids", long_ids),
];

/// Subscribes until it is refused, or has so many.
fn subscribe(nats: &mut Nats, lines: impl Iterator<Item = String>) {
    for line in lines {
        if !nats.say_deaf(&line) {
            return;
        }
    }
    nats.try_sync();
}

pub fn long_routes(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    // What it is not sent is routed all the same.
    nats.say("CONNECT {\"verbose\":false,\"pedantic\":false,\"echo\":false}\r\n");
    nats.say_all((0..2000).map(|id| format!("SUB c1.* {id}\r\n")));
    nats.say_all((0..10_000).map(|subject| format!("PUB c1.{subject} 0\r\n\r\n")));
    vec![nats]
}

pub fn long_patterns(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    let tokens = "a.".repeat(2000);
    subscribe(&mut nats, (0..3000).map(|id| format!("SUB {id}.{tokens}* {id}\r\n")));
    vec![nats]
}

pub fn many_patterns(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..8).map(|_| Nats::connect(&server.nats)).collect();
    let text = "c9".repeat(700);
    for (place, nats) in all.iter_mut().enumerate() {
        subscribe(nats, (0..9000).map(|id| format!("SUB c9.{place}.{id}.{text} {id}\r\n")));
    }
    all
}

pub fn long_subjects(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    let text = "s".repeat(3900);
    nats.say_all((0..100_000).map(|number| format!("PUB {text}.{number} 0\r\n\r\n")));
    nats.say_all((0..100_000).map(|number| format!("PUB {}.{number} 0\r\n\r\n", &text[..200])));
    vec![nats]
}

pub fn unfinished_messages(server: &Server) -> Vec<Nats> {
    let mut begun = format!("PUB c3 {}\r\n", 1 << 20);
    begun.push_str(&"x".repeat((1 << 20) - 1));
    let all: Vec<Nats> = (0..600).map(|_| Nats::connect(&server.nats)).collect();
    all.into_iter()
        .map(|mut nats| {
            nats.say_in_vain(&begun);
            nats
        })
        .collect::<Vec<_>>()
}

pub fn kept_messages(server: &Server) -> Vec<Nats> {
    let mut member = Nats::connect(&server.nats);
    member.say("SUB c5 w;ack;inflight=1;wait=1h 1\r\n");
    member.sync();
    let mut nats = Nats::connect(&server.nats);
    let reply = "r".repeat(4000);
    nats.say_all((0..60_000).map(|_| format!("PUB c5 {reply} 1\r\nx\r\n")));
    vec![member, nats]
}

pub fn dead_letters(server: &Server) -> Vec<Nats> {
    let mut member = Nats::connect(&server.nats);
    member.say("SUB c5 w;ack;max=1;wait=1ms 1\r\n");
    member.sync();
    let mut nats = Nats::connect(&server.nats);
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2001-01-01T00:00:00Z\r\n\r\n";
    let reply = "r".repeat(4000);
    let line = format!("HPUB c5 {reply} {0} {0}\r\n{block}\r\n", block.len());
    nats.say_all((0..60_000).map(|_| line.clone()));
    vec![member]
}

pub fn watched_requests(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    nats.say("SUB c6.ask 1\r\n");
    nats.sync();
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";
    let reply = "r".repeat(3900);
    let line = |number| format!("HPUB c6.ask {reply}.{number} {0} {0}\r\n{block}\r\n", block.len());
    for from in (0..60_000).step_by(500) {
        nats.say(&(from..from + 500).map(line).collect::<String>());
        nats.sync();
    }
    vec![nats]
}

/// A connection that is subscribed and reads nothing.
pub fn deaf(server: &Server, pattern: &str) -> Nats {
    let mut nats = Nats::connect_deaf(&server.nats);
    nats.say(&format!("SUB {pattern} 1\r\n"));
    nats.sync();
    nats
}

pub fn deadlines(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..4).map(|_| deaf(server, "c7")).collect();
    let mut nats = Nats::connect(&server.nats);
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";
    let line = format!("HPUB c7 {0} {0}\r\n{block}\r\n", block.len());
    nats.say_all((0..300_000).map(|_| line.clone()));
    all.push(nats);
    all
}

pub fn answers_between_lanes(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..4).map(|_| deaf(server, "c7.none")).collect();
    let block = "NATS/1.0\r\nRingbolt-Priority: low\r\n\r\n";
    let line = format!("HPUB c7.own {0} {0}\r\n{block}\r\nPING\r\n", block.len());
    for nats in &mut all {
        nats.say("SUB c7.own 2\r\n");
    }
    for nats in &mut all {
        for _ in 0..100 {
            nats.say_deaf(&line.repeat(1000));
        }
    }
    all
}

pub fn unread_answers(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..12).map(|_| Nats::connect_deaf(&server.nats)).collect();
    let pings = "PING\r\n".repeat(50_000);
    for _ in 0..60 {
        for nats in &mut all {
            nats.say_deaf(&pings);
        }
    }
    all
}

pub fn unread_sends(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..100).map(|_| deaf(server, "c0")).collect();
    let mut nats = Nats::connect(&server.nats);
    let payload = "x".repeat(3000);
    nats.say_all((0..4000).map(|_| format!("PUB c0 3000\r\n{payload}\r\n")));
    all.push(nats);
    all
}

pub fn restless_groups(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..4).map(|_| Nats::connect_deaf(&server.nats)).collect();
    for nats in &mut all {
        for id in 0..200 {
            nats.say_deaf(&format!("SUB c4 w {id}\r\nUNSUB {id}\r\n").repeat(500));
        }
    }
    all
}

pub fn little_in_large_buffers(server: &Server) -> Vec<Nats> {
    // Enough of them to be on each shard.
    let mut all: Vec<Nats> = (0..6).map(|_| deaf(server, "d")).collect();
    let mut nats = Nats::connect(&server.nats);
    nats.say_all((0..160).map(|id| format!("SUB a {id}\r\n")));
    let large = format!("PUB a 6000\r\n{:6000}\r\n", "");
    let little = format!("PUB d 0\r\n\r\nPUB d 1030\r\n{:1030}\r\nPUB n 0\r\n\r\n", "").repeat(14);
    for words in [&large, &little].repeat(400) {
        nats.say(words);
        nats.sync();
    }
    all.push(nats);
    all
}

pub fn long_ids(server: &Server) -> Vec<Nats> {
    let subscriber = |id| {
        let mut nats = Nats::connect_deaf(&server.nats);
        nats.say(&format!("SUB z {id:03900}\r\n"));
        nats.sync();
        nats
    };
    let mut all: Vec<Nats> = (0..400).map(subscriber).collect();
    let mut nats = Nats::connect(&server.nats);
    nats.say(&"PUB z 0\r\n\r\n".repeat(3000));
    nats.sync();
    all.push(nats);
    all
}
