//! The accounts and logins of leaf nodes, beyond the login matrix.

use crate::exposure::peers::{Authority, ask, from};
use crate::harness::cluster::{Kind, Node, unique};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::read_until;
use crate::harness::server::await_some;
use ringbolt_needs::on_both_servers;

const RINGBOLT: Kind = Kind::Ringbolt(2);
const SYSTEM: &str = "accounts { S { users: [{user: s, pass: s}] } }\nsystem_account: S\n";

/// Waits until a system user of `asked` gets an answer from `other`.
fn await_monitoring(asked: &Node, other: &Node) {
    let id = other.page("/varz")["server_id"].as_str().expect("an id").to_owned();
    let (mut client, inbox) = (Nats::connect(asked, "s"), format!("_INBOX.{}", unique()));
    client.subscribe(&inbox);
    await_some("an answer over the leaf link", || {
        client.publish(&format!("$SYS.REQ.SERVER.{id}.VARZ"), &inbox, &[], "");
        client.drain().into_iter().find(|answer| !answer.payload.is_empty())
    });
}

#[on_both_servers]
fn remote_joins_the_implicit_system_account(peer: Kind) {
    for [hub, leaf] in peer.pairings() {
        let hub = Node::hub(hub, SYSTEM);
        let remote = format!("{{ url: \"nats://s:s@{}\", account: \"$SYS\" }}", hub.leaf_address());
        let leaf = Node::start(leaf, &format!("leafnodes {{ remotes: [{remote}] }}"));
        await_monitoring(&hub, &leaf);
        // Clients still need no login.
        Nats::connect(&leaf, "").drain();
    }
}

#[test]
fn leaf_user_joins_the_implicit_system_account() {
    let file =
        "leafnodes { listen: \"127.0.0.1:-1\", authorization { user: l, pass: l, account: \"$SYS\" } }";
    let hub = Node::start(RINGBOLT, file);
    let remote = format!("{{ url: \"nats://l:l@{}\", account: S }}", hub.leaf_address());
    let leaf = Node::start(RINGBOLT, &format!("{SYSTEM}leafnodes {{ remotes: [{remote}] }}"));
    await_monitoring(&leaf, &hub);
}

#[test]
fn reload_that_maps_leaf_certificates_disconnects_logins_by_name() {
    let files = Authority::new();
    let file = |option: &str| {
        let (own, ca) = (files.path("localhost"), files.path("ca"));
        format!(
            "authorization {{ users: [{{ user: ann }}] }}
             leafnodes {{ listen: \"127.0.0.1:-1\"
                 tls {{ cert_file: {own:?}, key_file: {own:?}, ca_file: {ca:?}, {option}: true }} }}"
        )
    };
    let hub = Node::start(RINGBOLT, &file("verify"));
    let (mut client, mut leaf) = (from(1, &hub.nats), from(1, &hub.leaf_address()));
    assert!(ask(&mut client, "CONNECT {\"user\":\"ann\"}\r\nPING\r\n", "PONG").contains("PONG"));
    read_until(&mut leaf, "\n");
    let mut leaf = files.secure(leaf, "bob", "localhost");
    let login = "CONNECT {\"user\":\"ann\",\"name\":\"leaf\"}\r\n";
    assert!(ask(&mut leaf, login, "connect_info").contains("connect_info"));
    assert!(hub.reload(&file("verify_and_map")));
    assert!(ask(&mut client, "", "-ERR").contains("Authorization Violation"));
    assert!(!ask(&mut leaf, "PING\r\n", "PONG").contains("PONG"));
}
