//! Attacks by what the server is made to keep. However it is asked, what it takes stays within
//! `memory_bytes_max`, and is given back.

use crate::nats::Nats;
use crate::server::Server;
use crate::victim::{Taken, during_within};
use ringbolt_protocol::command::{Flags, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;

/// Of the whole server.
pub const BYTES_MAX: u64 = 64 << 20;
pub const FLAGS: &[&str] = &["--send-stall-time-max", "20s"];

/// What is done to a server; returns the connections that hold what it took.
pub type Attack = fn(&Server) -> Vec<Nats>;

pub const ATTACKS: &[Attack] = &[
    long_routes,
    long_patterns,
    many_patterns,
    long_subjects,
    unfinished_messages,
    kept_messages,
    dead_letters,
    watched_requests,
    deadlines,
    answers_between_lanes,
    unread_answers,
    unread_sends,
    restless_groups,
    little_in_large_buffers,
    long_ids,
];

/// Watches the victims likewise, of a server that may take little memory.
pub fn within_memory<T>(name: &str, attack: impl Fn(&Server) -> T + Sync) {
    let taken = keeping_within_memory(name, attack);
    assert!(taken.after < BYTES_MAX / 2, "{name}: keeps {} MiB", taken.after >> 20);
}

/// Likewise, where what was accepted is kept, whoever left.
fn keeping_within_memory<T>(name: &str, attack: impl Fn(&Server) -> T + Sync) -> Taken {
    during_within(name, BYTES_MAX, FLAGS, attack)
}

/// Subscribes until it is refused, or has so many.
fn subscribe(nats: &mut Nats, lines: impl Iterator<Item = String>) {
    for line in lines {
        if !nats.say_deaf(&line) {
            return;
        }
    }
    nats.try_sync();
}

#[test]
fn every_subject_has_a_long_route() {
    within_memory("C1 2000 wildcards for 10 000 subjects", long_routes);
}

fn long_routes(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    // What it is not sent is routed all the same.
    nats.say("CONNECT {\"verbose\":false,\"pedantic\":false,\"echo\":false}\r\n");
    nats.say_all((0..2000).map(|id| format!("SUB c1.* {id}\r\n")));
    nats.say_all((0..10_000).map(|subject| format!("PUB c1.{subject} 0\r\n\r\n")));
    vec![nats]
}

#[test]
fn subscriptions_have_very_many_tokens() {
    within_memory("C2 patterns of 2000 tokens", long_patterns);
}

fn long_patterns(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    let tokens = "a.".repeat(2000);
    subscribe(&mut nats, (0..3000).map(|id| format!("SUB {id}.{tokens}* {id}\r\n")));
    vec![nats]
}

#[test]
fn subscriptions_are_many_and_long() {
    within_memory("C9 subscriptions of eight connections", many_patterns);
}

fn many_patterns(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..8).map(|_| Nats::connect(&server.nats)).collect();
    let text = "c9".repeat(700);
    for (place, nats) in all.iter_mut().enumerate() {
        subscribe(nats, (0..9000).map(|id| format!("SUB c9.{place}.{id}.{text} {id}\r\n")));
    }
    all
}

#[test]
fn subjects_are_many_and_long() {
    within_memory("100 000 subjects of 4000 bytes", long_subjects);
}

fn long_subjects(server: &Server) -> Vec<Nats> {
    let mut nats = Nats::connect(&server.nats);
    let text = "s".repeat(3900);
    nats.say_all((0..100_000).map(|number| format!("PUB {text}.{number} 0\r\n\r\n")));
    nats.say_all((0..100_000).map(|number| format!("PUB {}.{number} 0\r\n\r\n", &text[..200])));
    vec![nats]
}

#[test]
fn subjects_are_many_and_come_to_many_accounts() {
    let importer =
        |number| format!("B{number} {{imports: [{{stream: {{account: A, subject: \"e.>\"}}}}]}}\n");
    let own = "A {users: [{user: a, password: a}], exports: [{stream: \"e.>\"}]}";
    let importers: String = (0..200).map(importer).collect();
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("accounts.conf");
    std::fs::write(&file, format!("no_auth_user: a\naccounts {{\n{own}\n{importers}}}")).expect("a file");
    let flags = [FLAGS, &["--access-file", file.to_str().expect("text")]].concat();
    let taken =
        during_within("1700 subjects for 200 accounts that import them", BYTES_MAX, &flags, |server| {
            let mut nats = Nats::connect(&server.nats);
            nats.say_all((0..1700).map(|number| format!("PUB e.{number:0240} 0\r\n\r\n")));
            nats
        });
    assert!(taken.most < BYTES_MAX, "took {} MiB", taken.most >> 20);
}

#[test]
fn messages_are_begun_and_not_ended() {
    within_memory("C3 600 unfinished messages", unfinished_messages);
}

fn unfinished_messages(server: &Server) -> Vec<Nats> {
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

#[test]
fn kept_messages_name_long_reply_subjects() {
    keeping_within_memory("C5 reply subjects of kept messages", kept_messages);
}

fn kept_messages(server: &Server) -> Vec<Nats> {
    let mut member = Nats::connect(&server.nats);
    member.say("SUB c5 w;ack;inflight=1;wait=1h 1\r\n");
    member.sync();
    let mut nats = Nats::connect(&server.nats);
    let reply = "r".repeat(4000);
    nats.say_all((0..60_000).map(|_| format!("PUB c5 {reply} 1\r\nx\r\n")));
    vec![member, nats]
}

#[test]
fn dead_letters_name_long_reply_subjects() {
    keeping_within_memory("C5 reply subjects of dead letters", dead_letters);
}

fn dead_letters(server: &Server) -> Vec<Nats> {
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

#[test]
fn watched_requests_name_long_reply_subjects() {
    within_memory("C6 reply subjects of watched requests", watched_requests);
}

fn watched_requests(server: &Server) -> Vec<Nats> {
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
fn deaf(server: &Server, pattern: &str) -> Nats {
    let mut nats = Nats::connect_deaf(&server.nats);
    nats.say(&format!("SUB {pattern} 1\r\n"));
    nats.sync();
    nats
}

#[test]
fn messages_with_deadlines_are_not_read() {
    within_memory("C7 messages with deadlines", deadlines);
}

fn deadlines(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..4).map(|_| deaf(server, "c7")).collect();
    let mut nats = Nats::connect(&server.nats);
    let block = "NATS/1.0\r\nRingbolt-Deadline: 2500-01-01T00:00:00Z\r\n\r\n";
    let line = format!("HPUB c7 {0} {0}\r\n{block}\r\n", block.len());
    nats.say_all((0..300_000).map(|_| line.clone()));
    all.push(nats);
    all
}

#[test]
fn answers_stand_between_messages_of_lanes() {
    within_memory("C7 answers between messages of a lane", answers_between_lanes);
}

fn answers_between_lanes(server: &Server) -> Vec<Nats> {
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

#[test]
fn answers_are_not_read() {
    within_memory("C8 unread PONGs of twelve connections", unread_answers);
}

fn unread_answers(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..12).map(|_| Nats::connect_deaf(&server.nats)).collect();
    let pings = "PING\r\n".repeat(50_000);
    for _ in 0..60 {
        for nats in &mut all {
            nats.say_deaf(&pings);
        }
    }
    all
}

#[test]
fn what_is_sent_is_not_read() {
    within_memory("sends in flight to 100 that do not read", unread_sends);
}

fn unread_sends(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..100).map(|_| deaf(server, "c0")).collect();
    let mut nats = Nats::connect(&server.nats);
    let payload = "x".repeat(3000);
    nats.say_all((0..4000).map(|_| format!("PUB c0 3000\r\n{payload}\r\n")));
    all.push(nats);
    all
}

#[test]
fn a_group_comes_and_goes_for_the_other_shard() {
    within_memory("C4 a group comes and goes", restless_groups);
}

fn restless_groups(server: &Server) -> Vec<Nats> {
    let mut all: Vec<Nats> = (0..4).map(|_| Nats::connect_deaf(&server.nats)).collect();
    for nats in &mut all {
        for id in 0..200 {
            nats.say_deaf(&format!("SUB c4 w {id}\r\nUNSUB {id}\r\n").repeat(500));
        }
    }
    all
}

#[test]
fn little_waits_in_buffers_that_were_large() {
    within_memory("short runs between 1 MB that fills the pool", little_in_large_buffers);
}

fn little_in_large_buffers(server: &Server) -> Vec<Nats> {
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

#[test]
fn receivers_of_a_run_have_long_ids() {
    within_memory("3000 empty messages for 400 ids of 3900 bytes", long_ids);
}

fn long_ids(server: &Server) -> Vec<Nats> {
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

#[test]
fn many_batches_are_for_many_receivers() {
    within_memory("500 batches of 1024 empty messages for 300 receivers", |server| {
        let (subject, mut batch) = ("s".repeat(250), Vec::new());
        let receivers: Vec<Nats> = (0..300).map(|_| deaf(server, &subject)).collect();
        let writer =
            BatchWriter::publish(&mut batch, Flags(0), 0, 0, SubjectRef::Literal(subject.as_bytes()));
        (0..1024).for_each(|_| writer.message_head(0, &mut batch));
        writer.finish(&mut batch);
        let mut publishers: Vec<_> = (0..500).map(|_| server.connect()).collect();
        publishers.iter_mut().for_each(|publisher| publisher.write(&batch));
        publishers.iter_mut().for_each(|publisher| publisher.barrier());
        receivers
    });
}
