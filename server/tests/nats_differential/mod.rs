//! The same transcripts played to nats-server and to ringbolt: the answers are the same, but for the
//! differences that the cases allow. `docs/reference/nats-compatibility.md` lists those that users can meet.

mod compare;
mod links;
mod monitoring;
mod play;
mod servers;
mod transcript;

use compare::difference;
use play::play;
use ringbolt_needs::needs;
use serde_json::Value;
use servers::Servers;
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use transcript::Transcript;

const TRANSCRIPTS: u64 = 200;
/// More than cores: a player mostly waits for answers.
const PLAYERS: u64 = 4;

fn compare_all(shards: u16, users: Option<&str>, offset: u64) {
    let seeds = ringbolt_testkit::seeds::range(TRANSCRIPTS);
    let servers = Servers::start(shards, users);
    let next = AtomicU64::new(seeds.start);
    std::thread::scope(|scope| {
        for _ in 0..PLAYERS {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let transcript = Transcript::generate(offset + seed, users.is_some());
                    let (theirs, ours) =
                        (play(&transcript, servers.nats), play(&transcript, servers.ringbolt));
                    if let Some(difference) = difference(&transcript, &theirs, &ours, shards > 1) {
                        next.store(u64::MAX / 2, Ordering::Relaxed);
                        panic!("RINGBOLT_SEED={seed}, {shards} shards\n{difference}");
                    }
                }
            });
        }
    });
}

#[needs(nats_server)]
#[test]
fn transcripts_are_answered_like_nats_server_does() {
    compare_all(1, None, 0);
}

#[needs(nats_server)]
#[test]
fn transcripts_across_shards_are_answered_like_nats_server_does() {
    compare_all(2, None, 1 << 32);
}

#[needs(nats_server)]
#[test]
fn info_says_by_what_clients_decide_which_features_they_use() {
    let servers = Servers::start(1, None);
    let [theirs, ours] = [servers.nats, servers.ringbolt].map(|address| {
        let mut line = String::new();
        BufReader::new(TcpStream::connect(address).expect("it accepts")).read_line(&mut line).expect("INFO");
        let info: Value = serde_json::from_str(line.strip_prefix("INFO ").expect("INFO")).expect("JSON");
        ["version", "proto", "headers", "max_payload", "api_lvl"].map(|key| info[key].clone())
    });
    assert_eq!(ours, theirs);
}

const USERS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/nats_differential/users.conf");

#[needs(nats_server)]
#[test]
fn users_may_what_they_may_with_nats_server() {
    compare_all(1, Some(USERS), 1 << 33);
}
