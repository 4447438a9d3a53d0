//! Real nodes with default settings keep their streams available while a shard is frozen or a link is cut.

use super::namespaces::{build_network, command_in, cut, heal, host, run_inside, shell};
use crate::harness::cluster::{Kind, Node, unique};
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use crate::replication::support::await_nodes;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const SHARDS: u16 = 4;
const STREAMS: usize = 100;
const RECOVERY_MAX: Duration = Duration::from_secs(10);
const FAR_RECOVERY_MAX: Duration = Duration::from_secs(30);
/// Long enough for the routes that a fault affects to close.
const FAULT: Duration = Duration::from_secs(20);
/// A node gets its leaderships back after half a minute without a problem.
const RETURN_MAX: Duration = Duration::from_secs(90);

/// Stops threads with `PTRACE_SEIZE` and `PTRACE_INTERRUPT`, until its own input ends.
const FREEZER: &str = "
import ctypes, sys
for thread in sys.argv[1:]:
    for request in 0x4206, 0x4207:
        assert ctypes.CDLL(None).ptrace(request, int(thread), None, None) == 0
sys.stdin.read()";

fn start(index: usize) -> Node {
    let routes = Vec::from_iter((0..3).map(|index| format!("nats://{}:6222", host(index))));
    let file =
        format!("jetstream {{ store_dir: store }}\ncluster {{ name: r, port: 6222, routes: {routes:?} }}");
    let mut command = command_in(index, Kind::Ringbolt(SHARDS));
    command.env("RINGBOLT_OVERSUBSCRIBE", "yes");
    Node::start_with(command, (&host(index), 4222), &file)
}

/// The shard runs again once the returned process has been waited for.
fn freeze(node: &Node, shard: u16) -> Child {
    // The shard's executor has a helper thread of the same name.
    let paths = shell(&format!("grep -lx shard-{shard} /proc/{}/task/*/comm", node.pid()));
    let mut command = Command::new("python3");
    command.args(["-c", FREEZER]).args(paths.lines().filter_map(|path| path.split('/').nth(4)));
    let freezer = command.stdin(Stdio::piped()).spawn().expect("Python runs");
    for path in paths.lines() {
        await_some("the shard to stop", || {
            let status = std::fs::read_to_string(path.replace("comm", "status")).ok()?;
            status.contains("tracing stop").then_some(())
        });
    }
    freezer
}

/// Publishes through a node until each stream has acknowledged a message. Returns the time since `start`.
fn await_publishes(node: &Node, start: Instant, limit: Duration) -> Duration {
    let (mut client, inbox) = (Nats::connect(node, ""), format!("acks{}", unique()));
    client.subscribe(&inbox);
    let mut left = BTreeSet::from_iter((0..STREAMS).map(|number| format!("S{number}")));
    while !left.is_empty() {
        left.iter().for_each(|name| client.publish(name, &inbox, &[], "message"));
        std::thread::sleep(Duration::from_millis(500));
        for answer in client.drain() {
            let ack: Value = serde_json::from_slice(&answer.payload).unwrap_or_default();
            if ack["error"].is_null() {
                left.remove(ack["stream"].as_str().unwrap_or_default());
            }
        }
        assert!(start.elapsed() < limit, "after {limit:?}, {} lacks answers of {left:?}", node.name);
    }
    start.elapsed()
}

fn elections(node: &Node) -> u64 {
    let page = http::get(&node.admin, "/metrics").body;
    let lines = page.lines().filter(|line| line.starts_with("ringbolt_cluster_elections_won"));
    lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}

/// Checks the nodes during a fault that has just begun, each with its limit.
fn assert_available(fault: &str, nodes: &[(&Node, Duration)]) {
    let start = Instant::now();
    let times = Vec::from_iter(nodes.iter().map(|&(node, limit)| await_publishes(node, start, limit)));
    println!("{fault}: all streams took a publish after {times:.1?}");
    std::thread::sleep(RECOVERY_MAX.saturating_sub(start.elapsed()));
    let all_elections = || nodes.iter().map(|(node, _)| elections(node)).sum::<u64>();
    let before = all_elections();
    assert!(before > 0, "the metric exists");
    while start.elapsed() < FAULT {
        for (node, _) in nodes {
            await_publishes(node, Instant::now(), RECOVERY_MAX);
            for path in ["/healthz", "/readyz"] {
                let answer = http::get(&node.admin, path);
                assert_eq!(answer.status, 200, "{fault}: {path} of {}: {}", node.name, answer.body);
            }
        }
        std::thread::sleep(Duration::from_secs(2));
    }
    assert_eq!(all_elections(), before, "{fault}: leaders flap");
}

/// Waits until each node leads its share again, which moves each leader once at most.
fn await_balance(nodes: &[Node]) {
    let all_elections = || nodes.iter().map(elections).sum::<u64>();
    let before = all_elections();
    nodes.iter().for_each(|node| await_nodes(node, 3));
    let start = Instant::now();
    loop {
        let status = nodes[0].page("/cluster");
        let mut listed = status["nodes"].as_array().expect("nodes").iter();
        if listed.all(|node| node["leaders"].as_u64() >= Some(STREAMS as u64 / 3)) {
            break;
        }
        assert!(start.elapsed() < RETURN_MAX, "the leaders do not return: {status}");
        std::thread::sleep(Duration::from_secs(1));
    }
    nodes.iter().for_each(|node| _ = await_publishes(node, Instant::now(), RECOVERY_MAX));
    let moves = all_elections() - before;
    println!("balanced after {:.0?} and {moves} elections", start.elapsed());
    assert!(moves <= STREAMS as u64, "leaders flap");
}

fn run_faults() {
    build_network(3);
    let nodes = [0, 1, 2].map(start);
    nodes.iter().for_each(|node| await_nodes(node, 3));
    let mut client = Nats::connect(&nodes[0], "");
    for name in (0..STREAMS).map(|number| format!("S{number}")) {
        let config = json!({ "name": name, "num_replicas": 3 });
        let answer = client.api(&format!("STREAM.CREATE.{name}"), &config.to_string());
        assert!(answer["error"].is_null(), "{answer}");
    }
    drop(client);
    for shard in (0..SHARDS).rev() {
        let mut freezer = freeze(&nodes[0], shard);
        assert_available(&format!("shard {shard}"), &[1, 2].map(|index| (&nodes[index], RECOVERY_MAX)));
        assert_eq!(http::get(&nodes[0].admin, "/readyz").body, "stalled\n");
        assert!(freezer.wait().expect("it has started").success());
        await_balance(&nodes);
    }
    for [one, other, third] in [[0, 1, 2], [1, 2, 0], [2, 0, 1]] {
        cut(one, other);
        cut(other, one);
        let limits = [(third, RECOVERY_MAX), (one, FAR_RECOVERY_MAX), (other, FAR_RECOVERY_MAX)];
        assert_available(
            &format!("link {one}-{other}"),
            &limits.map(|(index, limit)| (&nodes[index], limit)),
        );
        heal();
        await_balance(&nodes);
    }
}

#[test]
#[ignore = "long tier: needs root"]
fn streams_stay_available_while_a_shard_is_frozen_or_a_link_is_cut() {
    run_inside("clustering::reach::", run_faults);
}
