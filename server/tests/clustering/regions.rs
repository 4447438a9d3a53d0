//! Two sites of three nodes in network namespaces, with 50 ms of delay each way. They are cut apart.
//!
//! Not every kernel has `netem`, so the sites reach each other only through relays of the test.

use super::namespaces::{BRIDGE, build_network, command_in, host, run_inside, shell};
use super::support::RINGBOLT;
use crate::harness::cluster::{Node, unique};
use crate::harness::nats::Nats;
use crate::harness::relay::Relay;
use crate::harness::server::await_some;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const NAMES: [&str; 2] = ["east", "west"];
const DELAY: Duration = Duration::from_millis(50);

fn start(site: usize, index: u16) -> Node {
    let (own, name, other) = (host(site), NAMES[site], 1 - site);
    let relay = |site: usize, index: u16| format!("{BRIDGE}:{}", 7300 + 10 * site as u16 + index);
    let routes = [0, 1, 2].map(|index| format!("nats://{own}:{}", 6222 + index));
    let urls = [0, 1, 2].map(|index| format!("nats://{}", relay(other, index)));
    let file = format!(
        "cluster {{ name: {name}, port: {}, routes: {routes:?} }}
         gateway {{ name: {name}, port: {}, advertise: {:?}, gateways: [{{ name: {}, urls: {urls:?} }}] }}
         jetstream {{ store_dir: store }}
         ringbolt {{ gateway_ping_interval: \"1s\", cluster_election_timeout: \"1s\" }}",
        6222 + index,
        7222 + index,
        relay(site, index),
        NAMES[other],
    );
    Node::start_with(command_in(site, RINGBOLT), (&own, 4222 + i32::from(index)), &file)
}

fn create(node: &Node, config: &Value) -> Value {
    let call = format!("STREAM.CREATE.{}", config["name"].as_str().expect("a name"));
    Nats::connect(node, "").api(&call, &config.to_string())
}

/// Stores the numbers of this range in a stream whose name is its subject.
fn fill(node: &Node, stream: &str, numbers: std::ops::RangeInclusive<u64>) {
    let mut client = Nats::connect(node, "");
    // A shared inbox would get the late answers to a client at the other site.
    let inbox = &format!("_INBOX.{}", unique());
    client.subscribe(inbox);
    numbers.clone().for_each(|number| client.publish(stream, inbox, &[], &number.to_string()));
    numbers.for_each(|number| assert_eq!(client.message(inbox).json()["seq"], number));
}

/// Reads a stream, which must hold each number once and in order.
fn assert_numbers(node: &Node, stream: &str, count: u64) {
    let mut client = Nats::connect(node, "");
    await_some(stream, || {
        (client.api(&format!("STREAM.INFO.{stream}"), "")["state"]["messages"] == count).then_some(())
    });
    client.subscribe("read");
    let consumer =
        json!({ "stream_name": stream, "config": { "deliver_subject": "read", "ack_policy": "none" } });
    client.api(&format!("CONSUMER.CREATE.{stream}"), &consumer.to_string());
    (1..=count).for_each(|number| assert_eq!(client.message("read").payload, number.to_string().as_bytes()));
}

fn await_gateways(sites: &[Vec<Node>; 2], count: f64) {
    sites
        .iter()
        .flatten()
        .for_each(|node| node.await_metric("ringbolt_gateways_outbound", |own| own == count));
}

fn run_cut() {
    build_network(2);
    let relay = |(site, index): (usize, u16)| {
        Relay::start(
            &format!("{BRIDGE}:{}", 7300 + 10 * site as u16 + index),
            &format!("{}:{}", host(site), 7222 + index),
            DELAY,
        )
    };
    let _relays: Vec<Relay> = (0..6).map(|number| (usize::from(number / 3), number % 3)).map(relay).collect();
    let sites = [0, 1].map(|site| (0..3).map(|index| start(site, index)).collect::<Vec<_>>());
    await_gateways(&sites, 1.0);
    for (nodes, name) in sites.iter().zip(NAMES) {
        await_some(name, || {
            create(&nodes[0], &json!({ "name": name, "num_replicas": 3 })).get("config").cloned()
        });
    }
    sites.iter().flatten().for_each(|node| node.await_metric("ringbolt_remote_streams", |own| own == 1.0));
    let pairs = || sites.iter().zip(NAMES).zip(NAMES.into_iter().rev());
    for ((nodes, own), other) in pairs() {
        let mirror =
            json!({ "name": format!("{other}_copy"), "mirror": { "name": other }, "num_replicas": 3 });
        assert_eq!(create(&nodes[1], &mirror)["cluster"]["name"], own);
        let started = Instant::now();
        fill(&nodes[2], other, 1..=2000);
        assert!(started.elapsed() >= 2 * DELAY);
    }
    // The mirrors are still copying.
    pairs().for_each(|((nodes, own), _)| fill(&nodes[0], own, 2001..=4000));
    for side in ["sport 7300-7319", "dport 7222-7224"] {
        shell(&format!("ip -all netns exec nft add rule ip t c tcp {side} drop"));
    }
    pairs().for_each(|((nodes, own), _)| fill(&nodes[1], own, 4001..=5000));
    await_gateways(&sites, 0.0);
    for ((nodes, own), other) in pairs() {
        for node in nodes {
            assert_eq!(
                create(node, &json!({ "name": other, "num_replicas": 3 }))["error"]["err_code"],
                10008
            );
        }
        let later = format!("{own}_later");
        assert_eq!(create(&nodes[2], &json!({ "name": later, "num_replicas": 3 }))["cluster"]["name"], own);
        fill(&nodes[2], &later, 1..=100);
        fill(&nodes[2], own, 5001..=6000);
        assert_numbers(&nodes[0], own, 6000);
    }
    shell("ip -all netns exec nft flush chain ip t c");
    await_gateways(&sites, 1.0);
    sites.iter().flatten().for_each(|node| node.await_metric("ringbolt_remote_streams", |own| own == 3.0));
    for ((nodes, own), other) in pairs() {
        assert_numbers(&nodes[0], &format!("{other}_copy"), 6000);
        assert_numbers(&nodes[1], &format!("{other}_later"), 100);
        let mut expected = [own.to_owned(), format!("{own}_later"), format!("{other}_copy")];
        expected.sort();
        assert_eq!(Nats::connect(&nodes[2], "").api("STREAM.NAMES", "")["streams"], json!(expected));
        assert!(nodes.iter().all(|node| node.metric("ringbolt_stream_conflicts") == 0.0));
    }
}

#[test]
#[ignore = "needs network namespaces; part of the long tier"]
fn both_sites_keep_their_streams_through_a_cut() {
    run_inside("clustering::regions::", run_cut);
}
