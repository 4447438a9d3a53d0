//! What the ledger says that streams have, beside what the process took for them. That is more than was
//! allocated: it includes what the allocator keeps.

use super::bus::{consume, create};
use super::wire::{INBOX, Nats, Store, ours};
use serde_json::json;
use std::time::{Duration, Instant};

/// Of the stream `S`: its name, its storage, and what is done to it.
type State = (&'static str, &'static str, fn(&mut Nats));

const STATES: &[State] = &[
    ("small messages", "memory", |client| store(client, 300_000, |_| ("S.a".into(), None, 10))),
    ("large messages", "memory", |client| store(client, 1000, |_| ("S.a".into(), None, 30_000))),
    ("the cache", "file", |client| store(client, 10_000, |_| ("S.a".into(), None, 3000))),
    ("shared buffers", "file", |client| store(client, 500, |number| ("S.a".into(), Some(number), 66_000))),
    ("subjects", "file", |client| store(client, 100_000, |number| (format!("S.{number:0100}"), None, 0))),
    ("ids", "memory", |client| store(client, 200_000, |number| ("S.a".into(), Some(number), 0))),
    ("consumers", "memory", |client| {
        let config = json!({ "ack_policy": "explicit", "inactive_threshold": 600_000_000_000u64 });
        (0..5000).for_each(|number| consume(client, "S", &format!("c{number}"), config.clone()));
    }),
];

/// So many messages, each with a subject, perhaps an id, and so many bytes.
fn store(client: &mut Nats, count: usize, message: fn(usize) -> (String, Option<usize>, usize)) {
    for number in 1..=count {
        let (subject, id, bytes) = message(number);
        let id = id.map(|id| format!("Nats-Msg-Id: {id}"));
        let reply = if number % 100 == 0 { INBOX } else { "" };
        client.publish(&subject, reply, id.as_deref().as_slice(), &"x".repeat(bytes));
        if !reply.is_empty() {
            let answer = String::from_utf8(client.message(INBOX).payload).expect("JSON");
            assert!(answer.contains(&format!("\"seq\":{number}")), "{answer}");
        }
    }
}

#[test]
fn streams_are_counted_with_half_of_what_they_take_or_more() {
    let percents = STATES.iter().map(|&(name, storage, build)| {
        let store = Store::in_memory();
        let server = store.start(ours(1), "");
        let mut client = Nats::connect(&server, "");
        create(&mut client, "S", json!({ "storage": storage }));
        let before = server.anonymous_bytes();
        build(&mut client);
        // What was freed goes to the system a little later.
        let since = Instant::now();
        loop {
            std::thread::sleep(Duration::from_millis(200));
            let counted = server.metric("ringbolt_memory_bytes{reason=\"streams\"}") as u64;
            let taken = server.anonymous_bytes() - before;
            if counted * 2 >= taken || since.elapsed() > Duration::from_secs(10) {
                println!("{name:20} {taken:>10} taken, {counted:>10} counted");
                return (name, counted * 100 / taken);
            }
        }
    });
    let percents: Vec<_> = percents.collect();
    assert!(percents.iter().all(|&(_, percent)| percent >= 50), "{percents:?}");
}
