//! Discovery, failover, lame duck mode and reloads.

use super::support::{ACCOUNTS, LISTEN, RINGBOLT, assert_connected, both_ways, remote};
use crate::harness::cluster::{Kind, Node, await_interest, cluster, cluster_block};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::RawNats;
use crate::harness::server::await_some;
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};
use std::net::TcpStream;

fn mixed_cluster_with_leaves(other: Kind) {
    let nodes = cluster(&[other, RINGBOLT, other], &format!("leafnodes {{ {LISTEN} }}"));
    assert_connected(&nodes[0], &nodes[1], "");
    assert_connected(&nodes[1], &nodes[2], "");
    let leaves = [Node::leaf(RINGBOLT, &nodes[0], ""), Node::leaf(other, &nodes[1], "")];
    assert_connected(&leaves[0], &leaves[1], "");
}

#[on_both_servers]
fn messages_cross_a_leaf_a_route_and_a_leaf(other: Kind) {
    mixed_cluster_with_leaves(other);
}

#[needs(nats_server_2_10)]
#[test]
fn nats_server_2_10_is_a_peer_a_hub_and_a_leaf() {
    mixed_cluster_with_leaves(Kind::Nats2_10);
}

#[test]
fn epoll_dials_and_accepts() {
    let nodes = cluster(&[RINGBOLT; 2], "ringbolt { io: epoll }");
    assert_connected(&nodes[0], &nodes[1], "");
}

#[needs(nats_server)]
#[test]
fn leaf_fails_over_to_a_discovered_hub() {
    both_ways(|hub, leaf| {
        let mut hubs = cluster(&[hub; 2], &format!("leafnodes {{ {LISTEN} }}"));
        await_interest(&hubs[0], &hubs[1], "");
        let leaf = Node::start(leaf, &remote(&format!("nats://{}", hubs[0].leaf_address()), ""));
        assert_connected(&leaf, &hubs[1], "");
        hubs.remove(0);
        hubs[0].await_leaves(1);
        assert_connected(&leaf, &hubs[0], "");
    });
}

#[test]
fn lame_duck_withdraws_its_url_and_serves_its_last_clients() {
    let nodes = cluster(&[RINGBOLT; 2], "lame_duck_grace_period: \"1m\"");
    let urls = || nodes[1].page("/varz")["connect_urls"].as_array().map_or(0, Vec::len);
    await_some("both URLs", || (urls() == 2).then_some(()));
    let mut client = RawNats::connect(&nodes[0].nats, r#"{"protocol":1,"verbose":false}"#);
    client.say("SUB late 1\r\n");
    client.settle();
    nodes[0].signal("USR2");
    let info = await_some("the notice", || {
        Some(client.read_past("\r\n")).filter(|line| line.contains("\"ldm\":true"))
    });
    assert!(info.contains(&nodes[1].nats) && !info.contains(&nodes[0].nats), "{info}");
    await_some("one URL", || (urls() == 1).then_some(()));
    let joined = Node::member(RINGBOLT, &[&nodes[0]], "");
    for node in [&nodes[1], &joined] {
        let mut publisher = Nats::connect(node, "");
        await_some("a message", || {
            publisher.publish("late", "", &[], &node.name);
            client.settle().contains(&node.name).then_some(())
        });
    }
}

#[test]
fn reload_adds_routes_and_changes_permissions() {
    let [first, second] = [(); 2].map(|()| Node::member(RINGBOLT, &[], ""));
    let mut subscriber = Nats::connect(&first, "");
    subscriber.subscribe("data.*");
    subscriber.drain();
    for (denied, allowed) in [("data.a", "data.b"), ("data.b", "data.a")] {
        assert!(
            second
                .reload(&cluster_block(&[&first], &format!("permissions {{ export {{ deny: {denied} }} }}")))
        );
        await_interest(&second, &first, "");
        let mut publisher = Nats::connect(&second, "");
        for subject in [denied, allowed] {
            publisher.publish(subject, "", &[], "");
        }
        assert_eq!(subscriber.message("data.*").subject, allowed);
    }
    assert!(!second.reload("max_payload: 1024"));
    second.await_log("adding or removing this listener requires a restart");
    assert_connected(&first, &second, "");
}

#[test]
fn reload_enables_disables_and_revokes_a_leaf() {
    let listener = |password: &str| {
        format!(
            "leafnodes {{ {LISTEN}, authorization {{ user: l, pass: {password}, account: A }} }} {ACCOUNTS}"
        )
    };
    let hub = Node::start(RINGBOLT, &listener("first"));
    let url = format!("nats://l:first@{}", hub.leaf_address());
    let file = |is_disabled: bool| remote(&url, &format!("account: A, disabled: {is_disabled}")) + ACCOUNTS;
    let leaf = Node::start(RINGBOLT, &file(true));
    for is_disabled in [false, true, false] {
        assert!(leaf.reload(&file(is_disabled)));
        hub.await_leaves(usize::from(!is_disabled));
    }
    assert_connected(&hub, &leaf, "a");
    let id = || hub.page("/leafz")["leafs"][0]["id"].clone();
    let before = id();
    assert!(hub.reload(&listener("first")) && leaf.reload(&file(false)));
    assert_connected(&hub, &leaf, "a");
    assert_eq!(id(), before, "a reload without changes keeps the link");
    assert!(hub.reload(&listener("s3cond")));
    hub.await_leaves(0);
    assert!(!hub.log().contains("s3cond"));
}

#[test]
fn links_do_not_count_as_clients() {
    let nodes = cluster(&[RINGBOLT; 2], "max_connections: 1");
    let mut client = Nats::connect(&nodes[0], "");
    client.drain();
    assert_eq!(nodes[0].page("/connz")["num_connections"], 1);
    await_some("one client in /varz", || (nodes[0].page("/varz")["connections"] == 1).then_some(()));
}

#[test]
fn reload_changes_the_password_the_name_and_the_pool() {
    let login = |password: &str| format!("authorization {{ user: r, password: {password} }}\n");
    let first = Node::start(RINGBOLT, &cluster_block(&[], &login("old")));
    let second = Node::start(RINGBOLT, &cluster_block(&[&first], &login("old")));
    first.await_peers(1);
    assert!(first.reload(&cluster_block(&[], &login("new"))));
    first.await_peers(0);
    for (node, seeds) in [(&first, &[][..]), (&second, &[&first])] {
        assert!(
            node.reload(&cluster_block(seeds, &(login("new") + "pool_size: 1")).replace("test", "renamed"))
        );
    }
    await_some("the new pool", || (second.page("/routez")["num_routes"] == 2).then_some(()));
    assert_connected(&first, &second, "");
    assert_eq!(first.page("/varz")["cluster"]["name"], "renamed");
}

#[test]
fn a_reload_cuts_off_a_dialled_node_that_lacks_the_new_password() {
    let login = |password: &str| format!("authorization {{ user: r, password: {password} }}\n");
    let first = Node::start(RINGBOLT, &cluster_block(&[], &login("old")));
    let second = Node::start(RINGBOLT, &cluster_block(&[&first], &login("old")));
    assert_connected(&first, &second, "");
    assert!(second.reload(&cluster_block(&[&first], &login("new"))));
    second.await_peers(0);
    assert!(first.reload(&cluster_block(&[], &login("new"))));
    assert_connected(&first, &second, "");
}

#[on_both_servers]
fn a_node_advertises_the_name_in_its_listen_address(kind: Kind) {
    let configuration = cluster_block(&[], "") + "websocket { listen: \"localhost:-1\", no_tls: true }";
    let command = kind.command();
    let node = Node::start_with(command, ("localhost", -1), &configuration);
    let greeting = RawNats::over(TcpStream::connect(node.route_address()).unwrap()).read_past("\r\n");
    for (member, address) in [("connect_urls", &node.nats), ("ws_connect_urls", &node.websocket)] {
        let (_, port) = address.rsplit_once(':').expect("a port");
        assert!(greeting.contains(&format!(r#""{member}":["localhost:{port}"]"#)), "{greeting}");
    }
}

#[on_both_servers]
fn clients_get_no_urls_until_a_route_has_formed(kind: Kind) {
    let websocket = "websocket { listen: \"127.0.0.1:-1\", no_tls: true }";

    let node = Node::member(kind, &[], websocket);
    let urls = || {
        let greeting = RawNats::over(TcpStream::connect(&node.nats).unwrap()).read_past("\r\n");
        let info: Value = serde_json::from_str(&greeting["INFO ".len()..]).expect("JSON");
        info["connect_urls"].clone()
    };
    let varz = node.page("/varz");
    assert!(urls().is_null(), "{kind:?}: {}", urls());
    assert!(varz["connect_urls"].is_null() && varz["ws_connect_urls"].is_null(), "{kind:?}: {varz}");
    let peer = Node::member(kind, &[&node], websocket);
    await_some("both URLs", || (urls() == json!([node.nats, peer.nats])).then_some(()));
    // Clients ignore an empty list, so only this one makes them forget the peer.
    drop(peer);
    await_some("its own URL", || (urls() == json!([node.nats])).then_some(()));
}
