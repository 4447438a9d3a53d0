//! `/shards`, `/subjects`, `/stalls` and `/hints` show planted traffic and problems.

use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some};
use serde_json::Value;
use std::time::{Duration, Instant};

/// Waits for a matching row in a list of a page.
fn await_row(server: &Server, path: &str, list: &str, matches: impl Fn(&Value) -> bool) -> Value {
    await_some(path, || {
        http::get(&server.admin, path).json()[list].as_array()?.iter().find(|row| matches(row)).cloned()
    })
}

fn number(value: &Value) -> f64 {
    value.as_f64().expect("a number")
}

#[test]
fn latency_is_counted_in_the_lane_and_on_the_shard_of_the_delivery() {
    let server = Server::start(&["--shards", "2"]);
    let (mut publisher, mut subscriber) = (Nats::connect(&server, ""), server.connect_to_shard(1));
    subscriber.subscribe("alarm", None);
    let started = Instant::now();
    publisher.publish("alarm", "", &["Ringbolt-Priority: high"], "fire");
    subscriber.delivery();
    let shard = await_row(&server, "/shards", "shards", |shard| shard["latency"]["samples"] == 1);
    let lane = &shard["lanes"][1];
    assert!(shard["shard"] == 1 && lane["lane"] == "high" && lane["samples"] == 1, "{shard}");
    let seconds = server.metric("ringbolt_delivery_latency_seconds_sum{lane=\"high\"}");
    assert!(0.0 < seconds && seconds < started.elapsed().as_secs_f64(), "{seconds}");
    let [busy, spin, sleep] = ["busy", "spin", "sleep"].map(|state| number(&shard[state]));
    assert!(busy > 0.0 && (busy + spin + sleep - 1.0).abs() < 1e-9, "{shard}");
    assert!(server.metric("ringbolt_cpu_seconds_total") > 0.0);
}

#[test]
fn the_busiest_subject_comes_first() {
    let server = Server::start(&[]);
    let mut client = Nats::connect(&server, "");
    client.say(&("PUB rare 0\r\n\r\n".to_owned() + &"PUB <b>\"busy 4\r\nfour\r\n".repeat(1000)));
    let row = await_row(&server, "/subjects?limit=1", "busiest", |row| row["subject"] == "<b>\"busy");
    assert_eq!(row["account"], "$G");
    assert!((number(&row["bytes_per_second"]) / number(&row["messages_per_second"]) - 4.0).abs() < 1e-9);
    await_row(&server, "/subjects", "busiest", |row| row["subject"] == "rare");
    assert_eq!(http::get(&server.admin, "/subjects?limit=many").status, 400);
}

#[test]
fn a_slow_consumer_shows_in_drops_hints_and_latency() {
    let server = Server::start(&["--slow-consumer", "drop-newest", "--outbox-bytes-max", "2MiB"]);
    let (mut publisher, mut stalled) = (server.connect_to_shard(0), server.connect_to_shard(0));
    stalled.subscribe("prices.>", None);
    // One message per round trip to the admin API spreads the backlog over time, so that it is sampled.
    await_some("a full outbox", || {
        publisher.publish("prices.eur", &vec![0; 200_000]);
        (server.metric("ringbolt_messages_dropped_total") >= 3.0).then_some(())
    });
    let is_exact = |row: &Value| row["messages"] == server.metric("ringbolt_messages_dropped_total") as u64;
    let row = await_row(&server, "/subjects", "drops", is_exact);
    assert!(row["subject"] == "prices.eur" && row["reason"] == "slow_consumer_newest", "{row}");
    let hint = await_row(&server, "/hints", "hints", |hint| hint["id"] == "slow_consumer");
    assert_eq!(hint["runbook"], "docs/operating/troubleshooting.md#finding-a-slow-consumer");
    await_row(&server, "/shards", "shards", |shard| shard["latency"]["p999"] == 1.0);
}

#[test]
fn a_stopped_process_reports_a_blocked_stall() {
    let server = Server::start(&[]);
    server.await_metric("ringbolt_loop_seconds_total", |seconds| seconds > 0.0);
    // On an overloaded host, the wait for a CPU can outweigh one pause.
    await_some("a blocked stall", || {
        server.signal("STOP");
        std::thread::sleep(Duration::from_millis(500));
        server.signal("CONT");
        let stall = await_row(&server, "/stalls", "stalls", |stall| number(&stall["seconds"]) > 0.1);
        (stall["cause"] == "blocked" && number(&stall["seconds"]) > 0.3).then_some(())
    });
    assert!(server.metric("ringbolt_stall_seconds_total{cause=\"blocked\"}") > 0.3);
    await_row(&server, "/hints", "hints", |hint| hint["id"] == "stalls");
}
