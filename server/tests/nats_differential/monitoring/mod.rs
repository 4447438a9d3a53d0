//! The monitoring pages of both servers, over the same clients: the same fields, types, numbers and errors,
//! but for the differences that the cases allow.

mod pages;
mod people;
mod queries;

use super::servers::Servers;
use crate::harness::dice::Dice;
use people::People;
use ringbolt_needs::needs;
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::ops::Range;

const POPULATIONS: u64 = 30;
const GENERATIONS: u64 = 50;
const QUERIES_A_POPULATION: u64 = 8;
const CONFIGURATION: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/nats_differential/monitoring/monitoring.conf");

/// Where two pages differ, and what each says there.
fn differences(place: &str, theirs: &Value, ours: &Value) -> Vec<String> {
    match (theirs, ours) {
        (Value::Object(left), Value::Object(right)) => {
            let keys: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
            let of = |page: &Map<String, Value>, key| page.get(key).cloned().unwrap_or_default();
            let each = |key| differences(&format!("{place}/{key}"), &of(left, key), &of(right, key));
            keys.into_iter().flat_map(each).collect()
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            let each = |(number, (left, right))| differences(&format!("{place}/{number}"), left, right);
            left.iter().zip(right).enumerate().flat_map(each).collect()
        }
        _ if theirs == ours => Vec::new(),
        _ => vec![format!("{place}: {theirs}  {ours}")],
    }
}

#[needs(nats_server)]
#[test]
fn pages_say_of_the_same_clients_what_nats_server_says() {
    compare(1);
}

/// Each shard numbers its connections, so that these are in another order, and on other parts of a list.
#[needs(nats_server)]
#[test]
fn pages_say_of_clients_on_several_shards_what_nats_server_says() {
    compare(2);
}

fn compare(shards: u16) {
    let Range { start: first, end: last } = ringbolt_testkit::seeds::range(POPULATIONS);
    // What is closed stays on the pages: new servers have less to say.
    for first in (first..last).step_by(GENERATIONS as usize) {
        let servers = Servers::start(shards, Some(CONFIGURATION));
        compare_generations(&servers, first..last.min(first + GENERATIONS), shards > 1);
    }
}

/// Each is what the one before has become.
fn compare_generations(servers: &Servers, seeds: Range<u64>, unordered: bool) {
    let monitoring = servers.monitoring.map(|address| address.expect("it is watched"));
    let mut people = People::new([servers.nats, servers.ringbolt]);
    for seed in seeds.clone() {
        let dice = &mut Dice::new(seed);
        let done = people.live(dice);
        let known = pages::settled(&monitoring, &people);
        for _ in 0..QUERIES_A_POPULATION {
            let query = queries::query(dice, &people, unordered);
            let compare = || {
                let said = [0, 1].map(|place| pages::ask(monitoring[place], &query.path(&known[place])));
                let [theirs, ours] = [0, 1].map(|place| query.comparable(&said[place], &known[place]));
                differences("", &theirs, &ours)
            };
            let mut differences = compare();
            // nats-server pings a client when it lists it, and may show that `PING` as pending.
            if differences.iter().any(|line| line.ends_with("/pending_bytes: 6  0")) {
                differences = compare();
            }
            assert!(
                differences.is_empty(),
                "RINGBOLT_FIRST_SEED={} RINGBOLT_SEEDS={}, {}\n{done:#?}\nnats-server and ringbolt:\n{}",
                seeds.start,
                seed - seeds.start + 1,
                query.path(&known[0]),
                differences.join("\n"),
            );
        }
    }
}
