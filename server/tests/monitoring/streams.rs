//! The series of streams, consumers and the store, and the time until a publish is acknowledged.

use super::tasks::start;
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some};
use crate::replication::support::{Cluster, await_replicas, move_leader};
use serde_json::{Value, json};
use std::time::Duration;

/// The lines of a scrape that begin like this, without `ringbolt_`.
pub(super) fn series(server: &Server, start: &str) -> Vec<String> {
    let text = http::get(&server.admin, "/metrics").body;
    let lines = text.lines().filter_map(|line| line.strip_prefix("ringbolt_"));
    lines.filter(|line| line.starts_with(start)).map(|line| line.trim_end_matches(".0").to_owned()).collect()
}

pub(super) fn await_line(server: &Server, line: &str) {
    await_some(line, || series(server, line).iter().any(|found| found == line).then_some(()));
}

/// Repeats a call until the cluster serves it.
fn call(client: &mut Nats, call: &str, body: &Value) {
    await_some(call, || client.try_api(call, &body.to_string()).filter(|reply| reply["error"].is_null()));
}

/// The stream's subject is its name.
pub(super) fn create_stream(client: &mut Nats, name: &str, mut config: Value) {
    (config["name"], config["subjects"]) = (json!(name), json!([name]));
    call(client, &format!("STREAM.CREATE.{name}"), &config);
}

pub(super) fn create_consumer(client: &mut Nats, stream: &str, name: &str) {
    let config = json!({ "durable_name": name, "ack_policy": "explicit", "ack_wait": 600_000_000_000_u64 });
    let body = json!({ "stream_name": stream, "config": config });
    call(client, &format!("CONSUMER.CREATE.{stream}.{name}"), &body);
}

pub(super) fn fill(client: &mut Nats, stream: &str, count: usize) {
    client.say(&format!("PUB {stream} 1\r\nx\r\n").repeat(count - 1));
    assert!(client.request(stream, "x").json()["seq"].is_u64());
}

/// Publishes one message, which the followers receive late.
pub(super) fn publish_slowly(cluster: &Cluster, client: &mut Nats, stream: &str) -> usize {
    let nodes = await_replicas(client, stream, 3);
    let signal = |name| nodes[1..].iter().for_each(|&node| cluster.node(node).signal(name));
    let mut publisher = Nats::connect(cluster.node(nodes[0]), "");
    signal("STOP");
    publisher.publish(stream, "unread", &[], "late");
    publisher.drain();
    std::thread::sleep(Duration::from_millis(300));
    signal("CONT");
    nodes[0]
}

#[test]
fn a_consumer_that_nobody_reads_from_shows_its_lag_in_its_own_account() {
    let accounts = ["A", "B"].map(|name| {
        format!("{name} {{ jetstream: enabled, users: [{{ user: {name}, password: {name} }}] }}")
    });
    let server = start("--access-file access --open yes", &format!("accounts {{ {} }}", accounts.join("\n")));
    let [mut first, mut second] = ["A", "B"].map(|user| Nats::connect(&server, user));
    for (client, count) in [(&mut first, 4321), (&mut second, 3)] {
        create_stream(client, "S", json!({}));
        create_consumer(client, "S", "c\"");
        fill(client, "S", count);
    }
    let of = |name: &str, account: &str| {
        format!(r#"consumer_{name}{{account="{account}",stream="S",consumer="c\""}}"#)
    };
    await_line(&server, &(of("pending_messages", "A") + " 4321"));
    await_line(&server, &(of("pending_messages", "B") + " 3"));
    let age = |account| server.metric(&format!("ringbolt_{}", of("oldest_unacknowledged_seconds", account)));
    assert!((0.0..600.0).contains(&age("B")) && age("A") > age("B"));

    let next = |client: &mut Nats| client.request("$JS.API.CONSUMER.MSG.NEXT.S.c\"", "1").reply;
    let refused = next(&mut second);
    second.request(&refused, "-NAK");
    let replies = [(); 3].map(|()| next(&mut second));
    for (name, value) in [("pending_messages", 0), ("unacknowledged_messages", 3), ("redeliveries_total", 1)]
    {
        await_line(&server, &format!("{} {value}", of(name, "B")));
    }
    assert!(age("B") > 0.0);
    replies.iter().for_each(|reply| _ = second.request(reply, "+ACK"));
    await_line(&server, &(of("oldest_unacknowledged_seconds", "B") + " 0"));

    first.api("STREAM.DELETE.S", "");
    await_some("the end of the series", || {
        series(&server, "").iter().all(|line| !line.contains(r#"account="A""#)).then_some(())
    });
}

#[test]
fn a_stream_and_the_store_show_their_size_and_their_limits() {
    let server = start("--streams-file-bytes-max 1000000", "");
    let mut client = Nats::connect(&server, "");
    create_stream(&mut client, "S", json!({ "max_msgs": 50, "discard": "new" }));
    client.request("S", &"x".repeat(850_000));
    let bytes = client.api("STREAM.INFO.S", "")["state"]["bytes"].take();
    await_line(&server, r#"store_limit_bytes{reason="file"} 1000000"#);
    await_line(&server, &format!(r#"stream_stored_bytes{{account="$G",stream="S"}} {bytes}"#));
    await_line(&server, r#"stream_stored_messages{account="$G",stream="S"} 1"#);
    let limit = r#"stream_limit_messages{account="$G",stream="S",discard="new"} 50"#;
    assert_eq!(series(&server, "stream_limit_"), [limit]);
}

#[test]
fn only_the_leader_has_the_series_of_a_replicated_stream() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    create_stream(&mut client, "S", json!({ "num_replicas": 3 }));
    create_consumer(&mut client, "S", "c");
    fill(&mut client, "S", 7);
    let expected = [
        r#"stream_stored_messages{account="$G",stream="S"} 7"#,
        r#"consumer_pending_messages{account="$G",stream="S",consumer="c"} 7"#,
    ];
    for leader in [1, 2] {
        await_some("one node with the series", || {
            move_leader(&mut client, "S", leader);
            let of = |node| {
                let metrics = ["stream_stored_messages", "consumer_pending_messages"];
                metrics.map(|metric| series(cluster.node(node), metric)).concat()
            };
            (of(leader) == expected && of(0).is_empty() && of(3 - leader).is_empty()).then_some(())
        });
    }
}

#[test]
fn slow_replication_shows_in_a_histogram_a_hint_and_the_headline() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    create_stream(&mut client, "S", json!({ "num_replicas": 3 }));
    let (leader, summary) = await_some("the hint", || {
        let leader = cluster.node(publish_slowly(&cluster, &mut client, "S"));
        let summary = http::get(&leader.admin, "/overview").json();
        let has_hint = summary["hints"].as_array()?.iter().any(|hint| hint["id"] == "slow_publishes");
        has_hint.then_some((leader, summary))
    });
    let figure = &summary["figures"][2];
    assert!(figure["value"].as_f64() > Some(0.25) && figure["alert"] == true, "{figure}");
    let [sum, count] = ["sum", "count"]
        .map(|part| leader.metric(&format!("ringbolt_stream_publish_seconds_{part}{{replicated=\"true\"}}")));
    assert!((0.1..30.0).contains(&(sum / count)), "{sum} / {count}");
}
