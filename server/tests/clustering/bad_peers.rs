//! A misconfigured, silent, stalled or garbled peer is logged and harms nobody else.

use super::support::{LISTEN, RINGBOLT, assert_connected, remote};
use crate::harness::cluster::{Node, await_interest, cluster, cluster_block};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::RawNats;
use crate::harness::server::await_some;
use std::net::{TcpListener, TcpStream};

fn start(text: &str) -> Node {
    Node::start(RINGBOLT, text)
}

#[test]
fn misconfigured_routes_are_explained() {
    let login = "authorization { user: r, password: right }";
    let seed = start(&cluster_block(&[], login));
    let file = cluster_block(&[&seed], login);
    let peer = start(&file);
    let wrong = start(&file.replace("right", "wr0ng"));
    wrong.await_log("Authorization Violation");
    seed.await_log("authentication");
    start(&file.replace("name: test", "name: other")).await_log("does not match");
    start(&file.replace(&seed.route_address(), &seed.nats)).await_log("port");
    assert!(!(seed.log() + &wrong.log()).contains("wr0ng"));
    assert_connected(&seed, &peer, "");
    seed.await_peers(1);
}

#[test]
fn garbage_and_silence_close_only_that_connection() {
    let listener = format!("leafnodes {{ {LISTEN}, authorization {{ timeout: 0.3 }} }}");
    let nodes = cluster(&[RINGBOLT; 2], &listener);
    let (route, leaf) = (nodes[0].route_address(), nodes[0].leaf_address());
    for (address, text) in [
        (&route, "GET / HTTP/1.1\r\n\r\n"),
        (&route, "RMSG $G a 0\r\n\r\n"),
        (&leaf, "CONNECT {\r\n"),
        (&leaf, ""),
    ] {
        let stream = TcpStream::connect(address).expect("it accepts");
        let own = stream.local_addr().expect("an address");
        let mut peer = RawNats::over(stream);
        peer.say(text);
        peer.read_until("");
        nodes[0].await_log(&own.to_string());
    }
    assert_connected(&nodes[0], &nodes[1], "");
    assert_eq!(nodes[1].metric("ringbolt_links_lost_total"), 0.0);
}

#[test]
fn silent_hub_times_out_and_the_next_url_is_tried() {
    let (silent, hub) = (TcpListener::bind("127.0.0.1:0").expect("a port"), Node::hub(RINGBOLT, ""));
    let options =
        format!("urls: [{:?}], no_randomize: true, first_info_timeout: \"500ms\"", hub.leaf_address());
    let leaf = start(&remote(&silent.local_addr().expect("an address").to_string(), &options));
    leaf.await_log("timed out waiting for INFO");
    assert_connected(&hub, &leaf, "");
}

#[test]
fn failed_leaf_logins_do_not_lock_out_clients_of_that_host() {
    let limits = "ringbolt { trusted_addresses: none, address_failures_per_minute_max: 1 }";
    let hub = Node::hub(RINGBOLT, &format!("authorization {{ user: a, pass: a }}\n{limits}"));
    await_some("the block", || {
        let mut peer = RawNats::over(TcpStream::connect(hub.leaf_address()).expect("it accepts"));
        peer.try_send("CONNECT {\"name\":\"raw\",\"user\":\"a\",\"pass\":\"b\"}\r\n");
        peer.read_until("").is_empty().then_some(())
    });
    assert!(Nats::connect(&hub, "a").drain().is_empty());
}

#[test]
fn stalled_peer_is_dropped_while_the_others_get_every_message() {
    let hub =
        start(&format!("{}leafnodes {{ {LISTEN}, write_deadline: \"500ms\" }}", cluster_block(&[], "")));
    let nodes = [Node::member(RINGBOLT, &[&hub], ""), Node::leaf(RINGBOLT, &hub, "")];
    let [mut healthy, _stalled] = nodes.each_ref().map(|node| {
        let mut client = Nats::connect(node, "");
        client.subscribe("bulk");
        client.drain();
        await_interest(&hub, node, "");
        client
    });
    nodes[1].signal("STOP");
    let (mut publisher, payload) = (Nats::connect(&hub, ""), "x".repeat(256 << 10));
    await_some("the stalled link to close", || {
        publisher.publish("bulk", "", &[], &payload);
        assert_eq!(healthy.message("bulk").payload.len(), payload.len());
        (hub.page("/leafz")["leafnodes"] == 0).then_some(())
    });
    hub.await_log("Slow Consumer");
    nodes[1].signal("CONT");
    hub.await_leaves(1);
}

#[test]
fn failed_leaf_logins_over_websocket_do_not_lock_out_clients_either() {
    let file = format!(
        "authorization {{ user: a, pass: a }}, websocket {{ {LISTEN}, no_tls: true }}
         ringbolt {{ trusted_addresses: none, address_failures_per_minute_max: 1 }}"
    );
    let hub = Node::hub(RINGBOLT, &file);
    let _leaves = [(); 3].map(|()| start(&remote(&format!("ws://a:b@{}", hub.websocket), "")));
    hub.await_log("connection refused");
    assert!(Nats::connect(&hub, "a").drain().is_empty());
}
