//! Wrong logins as fast as 10 000 a second from one address. Honest ones must work and the audit log stay
//! small; their times are printed. `RINGBOLT_ROUNDS=7` takes so many rounds of calm and flood in turn.

use super::audit::{AUDITED, audited, stop};
use super::mint::{Operator, sign};
use super::wire::Nats;
use crate::exposure::peers::from;
use crate::harness::server::Server;
use nkeys::KeyPair;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::io::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const A_SECOND: u32 = 10_000;
const ROUND: Duration = Duration::from_millis(500);

/// Returns how many it made a second. It waits for no answer, and resets each connection 50 ms later.
fn flood(server: &Server, wrong: &Value, is_over: &AtomicBool) -> u32 {
    let (began, mut count, mut open) = (Instant::now(), 0, VecDeque::new());
    let line = format!("CONNECT {wrong}\r\n");
    while !is_over.load(Ordering::Relaxed) {
        std::thread::sleep((Duration::from_secs(1) * count / A_SECOND).saturating_sub(began.elapsed()));
        let mut stream = from(2, &server.nats);
        socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("an option");
        let _may_be_cut = stream.write_all(line.as_bytes());
        open.push_front(stream);
        open.truncate(A_SECOND as usize / 20);
        count += 1;
    }
    (f64::from(count) / began.elapsed().as_secs_f64()) as u32
}

fn withstands(name: &str, conf: &str, honest: &dyn Fn(&str) -> Value, wrong: &Value) {
    for (trusted, gate) in [("127.0.0.1", "on"), ("*", "off")] {
        let place = audited(conf);
        let server = place.start(&format!("{AUDITED} --shards 1 --trusted-addresses {trusted}"));
        let log_in = |times: &mut Vec<Option<Duration>>| {
            let round = Instant::now();
            while round.elapsed() < ROUND {
                // Within what one address may.
                std::thread::sleep(Duration::from_millis(10));
                let began = Instant::now();
                times.push(Nats::knock(3, &server, honest).admitted().ok().map(|_| began.elapsed()));
            }
        };
        let (mut calm, mut flooded, mut rates) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..ringbolt_testkit::seeds::number("RINGBOLT_ROUNDS").unwrap_or(1) {
            server.await_metric("ringbolt_offload_waiting", |count| count == 0.0);
            log_in(&mut calm);
            let is_over = AtomicBool::new(false);
            std::thread::scope(|scope| {
                let attacker = scope.spawn(|| flood(&server, wrong, &is_over));
                log_in(&mut flooded);
                is_over.store(true, Ordering::Relaxed);
                rates.push(attacker.join().expect("it ends"));
            });
        }
        let [calm, flooded] = [calm, flooded].map(|times| {
            let mut times: Vec<Duration> =
                times.into_iter().map(|time| time.expect("who is honest is let in")).collect();
            times.sort_unstable();
            [50, 99].map(|percent| times[times.len() * percent / 100])
        });
        stop(server);
        let lines = place.read("audit").lines().count();
        eprintln!(
            "{name}, gate {gate}: p50, p99 {calm:.2?} -> {flooded:.2?}; {rates:?} a second; {lines} lines"
        );
        assert!(lines < 100 && place.read("audit").contains("127.0.0.2"), "{}", place.read("audit"));
    }
}

#[test]
fn honest_logins_go_on_and_the_audit_log_stays_small() {
    let (key, operator) = (KeyPair::new_user(), Operator::new());
    let (nkey, creds) = (key.public_key(), operator.administrator());
    let hash = bcrypt::hash("right", 10).expect("a hash");
    let users = format!("authorization {{ users: [{{nkey: {nkey}}}, {{user: a, pass: '{hash}'}}] }}");
    let signed = |nonce: &str| json!({ "nkey": nkey, "sig": sign(&key, nonce) });
    withstands("nkey", &users, &signed, &signed("another"));
    withstands(
        "JWT",
        &operator.file(&json!({}), "MEMORY", &[]),
        &|nonce| creds.options(nonce),
        &creds.options("another"),
    );
    withstands(
        "bcrypt",
        &users,
        &|_| json!({ "user": "a", "pass": "right" }),
        &json!({ "user": "a", "pass": "wrong" }),
    );
}

#[test]
fn names_and_addresses_without_end_make_a_bounded_number_of_lines_and_each_is_counted() {
    for (addresses, most) in [(1, 17), (50_000, 1025)] {
        let mut coalescer = ringbolt_server::audit::Coalescer::default();
        let event = |n: u32| {
            ringbolt_server::audit::Event::by(
                Some(std::net::Ipv4Addr::from(n % addresses).into()),
                "auth.failed",
                json!({ "user": n }),
            )
        };
        let at_once = (0..50_000).filter(|&n| coalescer.admits(&event(n))).count();
        let counts: Vec<u64> = coalescer.counts().filter_map(|event| event.data["count"].as_u64()).collect();
        assert_eq!((at_once + counts.len(), at_once as u64 + counts.iter().sum::<u64>()), (most, 50_000));
    }
}
