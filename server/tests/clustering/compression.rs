//! Compressed routes and leaf links, between ringbolt and nats-server in each role.

use super::support::{Certificates, LISTEN, RINGBOLT, assert_connected, remote};
use crate::harness::cluster::{Kind, Node, await_interest, cluster_block};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::RawNats;
use crate::harness::relay::Relay;
use crate::harness::server::await_some;
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::nats::link::CompressionLevel;
use ringbolt_protocol::nats::link::s2::{Encoder, STREAM_START};
use std::net::TcpStream;
use std::time::Duration;

fn hub(kind: Kind, options: &str) -> Node {
    Node::start(kind, &format!("leafnodes {{ {LISTEN}\n{options} }}\nmax_payload: 8MB"))
}

fn await_mode(node: &Node, mode: &str) {
    // nats-server says that of a leaf node that has not answered its offer.
    let has_mode = |link: &serde_json::Value| {
        link["compression"] == mode || mode == "off" && link["compression"] == "not supported"
    };
    await_some(mode, || {
        let [leaves, routes] =
            [("/leafz", "leafs"), ("/routez", "routes")].map(|(page, key)| node.page(page)[key].take());
        let mut links =
            [leaves, routes].into_iter().filter_map(|list| list.as_array().cloned()).flatten().peekable();
        (links.peek().is_some() && links.all(|link| has_mode(&link))).then_some(())
    });
}

/// Sends many small messages and one above the largest block in each direction. Returns their size.
fn exchange(nodes: [&Node; 2]) -> usize {
    let bodies =
        (0..2000).map(|number| format!("{{\"order\":{number},\"state\":\"{}\"}}", "open ".repeat(20)));
    let bodies: Vec<String> = bodies.chain(["0123456789".repeat(500_000)]).collect();
    for [from, to] in [nodes, [nodes[1], nodes[0]]] {
        let (mut publisher, mut subscriber) = (Nats::connect(from, ""), Nats::connect(to, ""));
        subscriber.subscribe(&to.name);
        subscriber.drain();
        await_interest(from, to, "");
        bodies.iter().for_each(|body| publisher.publish(&to.name, "", &[], body));
        assert!(bodies.iter().all(|body| subscriber.message(&to.name).payload == body.as_bytes()));
    }
    2 * bodies.iter().map(String::len).sum::<usize>()
}

#[on_both_servers]
fn each_mode_of_a_leaf_link_carries_messages(peer: Kind) {
    for (modes, expected) in [
        (["s2_fast", "s2_best"], ["s2_fast", "s2_best"]),
        (["s2_better", "accept"], ["s2_better"; 2]),
        (["{ mode: s2_auto, rtt_thresholds: [\"20s\"] }", "s2_fast"], ["s2_uncompressed", "s2_fast"]),
        (["s2_fast", "off"], ["off"; 2]),
        (["off", "s2_fast"], ["off"; 2]),
    ] {
        for [accepting, dialling] in peer.pairings() {
            let hub = hub(accepting, &format!("compression: {}", modes[0]));
            let relay = Relay::start("127.0.0.1:0", &hub.leaf_address(), Duration::ZERO);
            let file = remote(&format!("nats://{}", relay.address), &format!("compression: {}", modes[1]));
            let leaf = Node::start(dialling, &(file + "max_payload: 8MB"));
            let bytes = exchange([&hub, &leaf]);
            [&hub, &leaf].into_iter().zip(expected).for_each(|(node, mode)| await_mode(node, mode));
            let is_compressed = !["off", "s2_uncompressed"].contains(&expected[0]);
            assert_eq!(relay.bytes() < bytes / 10, is_compressed, "{modes:?}: {}", relay.bytes());
        }
    }
}

#[on_both_servers]
fn routes_are_compressed_inside_tls_if_one_side_asks(peer: Kind) {
    let tls = Certificates::new();
    for (options, [accepting, dialling]) in ["".to_owned(), tls.block("")]
        .iter()
        .flat_map(|own| peer.pairings().into_iter().map(move |pair| (own, pair)))
    {
        for modes in [["compression: s2_fast", ""], ["", "compression: s2_fast"]] {
            let start = |kind, seeds: &[&Node], mode| {
                Node::start(kind, &(cluster_block(seeds, &format!("{options}\n{mode}")) + "max_payload: 8MB"))
            };
            let first = start(accepting, &[], modes[0]);
            let second = start(dialling, &[&first], modes[1]);
            exchange([&first, &second]);
            [&first, &second].into_iter().for_each(|node| await_mode(node, "s2_fast"));
        }
    }
}

#[on_both_servers]
fn the_default_of_leaf_links_follows_the_round_trip(peer: Kind) {
    let thresholds = "compression { mode: s2_auto, rtt_thresholds: [\"200ms\", \"20s\"] }";
    for [accepting, dialling] in peer.pairings() {
        let hub = hub(accepting, thresholds);
        let relay = Relay::start("127.0.0.1:0", &hub.leaf_address(), Duration::from_millis(110));
        let far = Node::start(dialling, &remote(&format!("nats://{}", relay.address), thresholds));
        assert_connected(&hub, &far, "");
        await_mode(if accepting == RINGBOLT { &hub } else { &far }, "s2_fast");
    }
    // Two ringbolt servers that are close to each other do without the framing.
    let patient = "compression { mode: s2_auto, rtt_thresholds: [\"20s\"] }";
    let hub = hub(RINGBOLT, patient);
    let near = Node::start(RINGBOLT, &remote(&format!("nats://{}", hub.leaf_address()), patient));
    await_mode(&near, "off");
}

#[test]
fn a_reload_changes_the_level_and_reconnects_only_to_switch_compression_off() {
    let hub = hub(RINGBOLT, "compression: s2_fast");
    let leaf =
        Node::start(RINGBOLT, &remote(&format!("nats://{}", hub.leaf_address()), "compression: accept"));
    await_mode(&hub, "s2_fast");
    for (mode, lost) in [("s2_best", 0.0), ("off", 1.0)] {
        assert!(hub.reload(&format!("leafnodes {{ {LISTEN}, compression: {mode} }}\nmax_payload: 8MB")));
        await_mode(&hub, mode);
        assert_connected(&hub, &leaf, "");
        assert_eq!(hub.metric("ringbolt_links_lost_total"), lost);
    }
}

#[test]
fn a_stranger_cannot_make_the_hub_decompress_much() {
    let mut spaces = STREAM_START.to_vec();
    Encoder::default().encode(CompressionLevel::Fast, &vec![b' '; 32 << 20], &mut spaces);
    for (bytes, line) in [
        (&b"CONNECT {}\r\n"[..], "not an S2 stream"),
        (&[STREAM_START, b"\x00\x09\x00\x00sum!\x80\x80\x80\x02x"].concat(), "an S2 block is too large"),
        (&[STREAM_START, b"\x01\x05\x00\x00sum!x"].concat(), "an S2 block is corrupt"),
        (&spaces, "Leafnode error"),
    ] {
        let hub = hub(RINGBOLT, "authorization { user: u, password: p, timeout: 20 }");
        let mut peer = RawNats::over(TcpStream::connect(hub.leaf_address()).expect("it accepts"));
        peer.read_until("\r\n");
        peer.say("INFO {\"compression\":\"s2_uncompressed\"}\r\n");
        peer.read_until("S2sTwO");
        peer.try_send(bytes);
        peer.read_until("");
        hub.await_log(line);
    }
}

#[test]
fn a_compressed_route_may_lead_to_the_node_itself() {
    let hosts = [171, 172].map(super::support::private_host);
    let routes = hosts.each_ref().map(|host| format!("nats://{host}:16222"));
    let nodes = hosts.each_ref().map(|host| {
        let cluster = format!("name: c, listen: \"{host}:16222\", routes: {routes:?}, compression: s2_fast");
        Node::start(RINGBOLT, &format!("cluster {{ {cluster} }}\njetstream {{ store_dir: store }}"))
    });
    nodes[0].await_metric("ringbolt_cluster_nodes", |count| count == 2.0);
    assert!(!nodes[0].log().contains("duplicate name"));
}
