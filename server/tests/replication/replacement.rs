//! Nodes are replaced with empty stores, and the operator waits only for `/healthz`.

use super::support::{Cluster, await_replicas};
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const MESSAGES: u64 = 20;

/// Creates and fills a stream with three replicas, and returns its nodes.
fn create(client: &mut Nats, name: &str) -> Vec<usize> {
    let config = json!({ "name": name, "num_replicas": 3 }).to_string();
    assert_eq!(client.api(&format!("STREAM.CREATE.{name}"), &config)["error"], Value::Null);
    for sequence in 1..=MESSAGES {
        let ack: Value = serde_json::from_slice(&client.request(name, "kept").payload).expect("JSON");
        assert_eq!(ack["seq"], sequence, "{ack}");
    }
    await_replicas(client, name, 3)
}

fn replace(cluster: &mut Cluster, index: usize) {
    cluster.kill(index);
    std::fs::remove_dir_all(cluster.path(index, "")).expect("the store exists");
    cluster.revive(index);
}

fn is_healthy(cluster: &Cluster, index: usize) -> bool {
    http::get(&cluster.node(index).admin, "/healthz").status == 200
}

/// The answer of the readiness probe that waits for replicas.
fn readiness(cluster: &Cluster, index: usize) -> String {
    let page = http::get(&cluster.node(index).admin, "/readyz?replicas=current");
    format!("{} {}", page.status, page.body.trim())
}

fn assert_complete(cluster: &Cluster, name: &str) {
    let mut client = Nats::connect(cluster.node(0), "");
    await_replicas(&mut client, name, 3);
    assert_eq!(client.api(&format!("STREAM.INFO.{name}"), "")["state"]["messages"], MESSAGES);
}

#[test]
fn replacing_every_node_in_turn_loses_no_message() {
    let mut cluster = Cluster::start(3, "");
    let streams = ["A", "B", "C"];
    for name in streams {
        create(&mut Nats::connect(cluster.node(0), ""), name);
    }
    for index in 0..3 {
        replace(&mut cluster, index);
        await_some("a healthy node", || is_healthy(&cluster, index).then_some(()));
    }
    for name in streams {
        assert_complete(&cluster, name);
    }
}

#[test]
fn an_empty_node_is_unhealthy_while_another_replica_is_paused() {
    let mut cluster = Cluster::start(5, "");
    let nodes = create(&mut Nats::connect(cluster.node(0), ""), "A");
    let (wiped, paused) = (nodes[1], nodes[2]);
    cluster.node(paused).signal("STOP");
    replace(&mut cluster, wiped);
    await_some("current metadata", || {
        let page = http::get(&cluster.node(wiped).admin, "/healthz?js-meta-only=true");
        (page.status == 200).then_some(())
    });
    await_some("a started node", || {
        (http::get(&cluster.node(wiped).admin, "/readyz").status == 200).then_some(())
    });
    let start = Instant::now();
    while start.elapsed() < Duration::from_secs(3) {
        assert!(!is_healthy(&cluster, wiped), "the node has no replica yet");
        assert_eq!(readiness(&cluster, wiped), "503 catching up");
        std::thread::sleep(Duration::from_millis(20));
    }

    cluster.node(paused).signal("CONT");
    await_some("a healthy node", || is_healthy(&cluster, wiped).then_some(()));
    replace(&mut cluster, nodes[0]);
    await_some("a healthy node", || is_healthy(&cluster, nodes[0]).then_some(()));
    assert_complete(&cluster, "A");
}

#[test]
fn a_node_that_has_caught_up_stays_ready_without_a_majority() {
    let mut cluster = Cluster::start(3, "");
    create(&mut Nats::connect(cluster.node(0), ""), "A");
    await_some("a ready node", || (readiness(&cluster, 0) == "200 ready").then_some(()));
    cluster.kill(1);
    cluster.kill(2);
    await_some("an unhealthy node", || (!is_healthy(&cluster, 0)).then_some(()));
    assert_eq!(readiness(&cluster, 0), "200 ready");
    assert_eq!(http::get(&cluster.node(0).admin, "/readyz?replicas=all").status, 400);
}

#[test]
fn a_removed_node_that_starts_with_its_old_store_says_so() {
    let mut cluster = Cluster::start(4, "");
    cluster.kill(3);
    await_some("the removal", || cluster.command(0, "remove n3").ok());
    cluster.revive(3);
    let says_so = |text: String| text.contains("needs an empty store").then_some(());
    await_some("a failing health check", || says_so(http::get(&cluster.node(3).admin, "/healthz").body));
    await_some("a warning", || says_so(std::fs::read_to_string(cluster.path(3, "log")).ok()?));
    let metrics = http::get(&cluster.node(3).admin, "/metrics").body;
    let is_set = |line: &str| line.contains(r#"reason="removed""#) && line.ends_with(" 1");
    assert!(metrics.lines().any(is_set), "{metrics}");

    replace(&mut cluster, 3);
    await_some("a healthy node", || is_healthy(&cluster, 3).then_some(()));
}
