//! A three-node cluster answers the calls in `answers.txt` as one of nats-server does.

use super::support::{Cluster, await_replicas};
use crate::harness::cluster::Kind;
use crate::harness::nats::Nats;
use crate::harness::server::{await_some, scratch};
use serde_json::Value;
use std::time::Duration;

fn meets(answer: &Value, expectation: &str) -> bool {
    let (pointer, expected) = expectation.split_once('=').unwrap_or(("/error/err_code", expectation));
    match answer.pointer(pointer) {
        None => expected == "absent",
        Some(value) => expected == "present" || value.to_string().trim_matches('"') == expected,
    }
}

fn assert_answers(client: &mut Nats, rest: Duration) {
    let script = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/replication/answers.txt"));
    let (script, mut wrong) = (script.expect("the script").replace("\n   ", ""), String::new());
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (request, expectations) = line.split_once(" -> ").expect("an arrow");
        let (call, payload) = request.split_once(' ').unwrap_or((request, ""));
        if call == "await" {
            await_replicas(client, payload, expectations.parse().expect("a count"));
            continue;
        }
        let answer = client.api(call, payload);
        if !expectations.split(' ').all(|expectation| meets(&answer, expectation)) {
            wrong += &format!("{line}\n    got {answer}\n");
        }
        std::thread::sleep(rest);
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn ringbolt_gives_the_expected_answers() {
    assert_answers(&mut Nats::connect(Cluster::start(3, "").node(0), ""), Duration::ZERO);
}

#[test]
#[ignore = "must wait for nats-server after each call; part of the long tier"]
fn nats_server_gives_the_expected_answers() {
    let cluster = Cluster::start_in(scratch(), Kind::Nats, 3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    await_some("the cluster", || {
        client.try_api("STREAM.CREATE.S", r#"{"name":"S","num_replicas":3}"#)?.get("config").map(drop)
    });
    assert_answers(&mut client, Duration::from_millis(500));
}
