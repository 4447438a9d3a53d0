//! Links over TLS, WebSocket and an HTTP proxy.

use super::support::{Certificates, LISTEN, RINGBOLT, assert_connected, both_ways, remote};
use crate::harness::cluster::{Node, cluster_block};
use crate::harness::raw_nats::read_until;
use ringbolt_needs::needs;
use std::io::{Write, copy};
use std::net::{TcpListener, TcpStream};

#[needs(nats_server)]
#[test]
fn routes_use_mutual_tls_and_a_password() {
    let certificates = Certificates::new();
    let options = certificates.block("") + "\nauthorization { user: r, password: \"p,w\", timeout: 20 }";
    both_ways(|first, second| {
        let first = Node::start(first, &cluster_block(&[], &options));
        let file = cluster_block(&[&first], &options).replace("nats://127.0.0.1", "nats://r:p,w@localhost");
        let others = [Node::start(second, &file), Node::start(RINGBOLT, &file)];
        assert_connected(&first, &others[0], "");
        assert_connected(&others[0], &others[1], "");
        assert_eq!(others[1].page("/routez")["routes"][0]["tls_version"], "1.3");
    });
}

#[needs(nats_server)]
#[test]
fn leaves_use_mutual_tls_before_or_after_info() {
    let certificates = Certificates::new();
    both_ways(|hub, leaf| {
        for first in ["", "handshake_first: true"] {
            let tls = certificates.block(&format!("verify_and_map: true\n{first}"));
            let users = "authorization { users: [{ user: localhost }] }";
            let hub = Node::start(hub, &format!("leafnodes {{ {LISTEN}, {users}, {tls} }}"));
            let leaf = Node::start(
                leaf,
                &remote(&format!("tls://{}", hub.leaf_address()), &certificates.block(first)),
            );
            assert_connected(&hub, &leaf, "");
        }
    });
}

#[needs(nats_server)]
#[test]
fn leaves_connect_over_websocket() {
    let certificates = Certificates::new();
    let tls = &*certificates.block("");
    both_ways(|hub, leaf| {
        for (scheme, listener, options) in [("ws", "no_tls: true", "ws_no_masking: true"), ("wss", tls, tls)]
        {
            let hub = Node::hub(hub, &format!("websocket {{ {LISTEN}, {listener} }}"));
            let leaf = Node::start(leaf, &remote(&format!("{scheme}://{}/prefix", hub.websocket), options));
            assert_connected(&hub, &leaf, "");
        }
    });
}

#[test]
fn leaf_tunnels_through_an_http_proxy() {
    let hub = Node::hub(RINGBOLT, "");
    let (proxy, target) = (TcpListener::bind("127.0.0.1:0").expect("a port"), hub.leaf_address());
    let address = proxy.local_addr().expect("an address");
    let options = format!("proxy {{ url: \"http://{address}\", username: u, password: \"p@\" }}");
    let leaf = Node::start(RINGBOLT, &remote(&target, &options));
    let (mut near, _) = proxy.accept().expect("a connection");
    let request = read_until(&mut near, "\r\n\r\n");
    assert!(request.starts_with(&format!("CONNECT {target} ")) && request.contains("Basic dTpwQA=="));
    near.write_all(b"HTTP/1.1 200 OK\r\n\r\n").expect("it is open");
    let far = TcpStream::connect(target).expect("the hub accepts");
    for pair in [[&near, &far], [&far, &near]] {
        let [mut from, mut to] = pair.map(|stream| stream.try_clone().expect("a descriptor"));
        std::thread::spawn(move || copy(&mut from, &mut to));
    }
    assert_connected(&hub, &leaf, "");
}

#[test]
fn untrusted_certificates_are_refused_on_both_sides() {
    let (trusted, other) = (Certificates::new(), Certificates::new());
    let start = |seeds: &[&Node], tls: String| Node::start(RINGBOLT, &cluster_block(seeds, &tls));
    let seed = start(&[], trusted.block(""));
    start(&[&seed], other.block("")).await_log("add the peer's CA to ca_file");
    start(&[&seed], trusted.block(&format!("pinned_certs: [{:?}]", "a".repeat(64))))
        .await_log("certificate not pinned");
    start(&[&seed], String::new()).await_log("closed without an answer: check the TLS settings");
    let _insecure = start(&[&seed], other.block("insecure: true"));
    seed.await_log("the client certificate is not signed by a valid CA");
    assert_eq!(seed.page("/routez")["num_routes"], 0);
}

#[test]
fn certificates_must_name_the_host() {
    let certificates = Certificates::new();
    let start = |text: String| Node::start(RINGBOLT, &text.replace("127.0.0.1:-1", "127.0.0.2:-1"));
    let unnamed = start(cluster_block(&[], &certificates.block("")));
    let strict =
        start(cluster_block(&[&unnamed], &certificates.block("verify_cert_and_check_known_urls: true")));
    strict.await_log("not valid for name");
    let _unknown = start(cluster_block(&[&strict], &certificates.block("insecure: true")));
    strict.await_log("the certificate is not for any host in the configured routes");
}

#[test]
fn leaf_with_tls_never_falls_back_to_plaintext() {
    let (hub, certificates) = (Node::hub(RINGBOLT, ""), Certificates::new());
    let leaf = Node::start(RINGBOLT, &remote(&hub.leaf_address(), &certificates.block("")));
    leaf.await_log("the hub does not offer it");
    assert_eq!(hub.page("/leafz")["leafnodes"], 0);
}

#[test]
fn reloaded_pins_close_dialled_and_accepted_routes() {
    let certificates = Certificates::new();
    let (open, pinned) =
        (certificates.block(""), certificates.block(&format!("pinned_certs: [{:?}]", "a".repeat(64))));
    let first = Node::start(RINGBOLT, &cluster_block(&[], &open));
    let second = Node::start(RINGBOLT, &cluster_block(&[&first], &open));
    for (node, seeds) in [(&second, &[&first][..]), (&first, &[])] {
        node.await_peers(1);
        assert!(node.reload(&cluster_block(seeds, &pinned)));
        node.await_peers(0);
        assert!(node.reload(&cluster_block(seeds, &open)));
    }
}
