//! The `limits` of accounts in a file, and `no_header_support`.

use super::support::{RINGBOLT, compared, hpub, join, try_join};
use crate::harness::cluster::Kind;
use crate::harness::cluster::Node;
use crate::harness::native::Client;
use crate::harness::server::{Server, await_some};
use crate::identity::callout;
use crate::identity::wire::{Nats, Place};
use ringbolt_needs::{needs, on_both_servers};
use serde_json::json;

fn file(limits: &str) -> String {
    let hash = bcrypt::hash_with_salt("hashed", 4, [0; 16]).expect("a hash");
    let users = format!("[{{user: a, pass: a}}, {{user: hashed, pass: '{hash}'}}]");
    format!(
        "accounts {{ A {{ users: {users}, limits {{ {limits} }} }}
                    B {{ users: [{{user: b, pass: b}}] }} }}\n"
    )
}

#[on_both_servers]
fn limits_apply_to_their_account_like_in_nats_server(kind: Kind) {
    let lines = compared(kind, &file("max_connections: 3, max_subs: 2, max_payload: 8"), |node| {
        let mut clients = ["a", "hashed", "a"].map(|user| join(node, user, &["one", "two"]));
        let mut lines =
            ["a", "hashed", "b"].map(|user| try_join(node, user).err().unwrap_or_default()).to_vec();
        lines.push(clients[0].ask("SUB three 3\r\n"));
        lines.push(clients[0].info["max_payload"].to_string());
        lines.push(clients[1].ask("PUB a 8\r\n12345678\r\n"));
        lines.push(clients[1].ask("PUB a 9\r\n123456789\r\n"));
        lines.push(join(node, "b", &["one", "two", "three"]).ask("PUB a 9\r\n123456789\r\n"));
        await_some("the seat of the closed client", || try_join(node, "a").ok());
        lines
    });
    assert!(lines[0].contains("maximum account active connections exceeded"), "{lines:?}");
    assert!(lines[3].contains("maximum subscriptions") && lines[6].contains("Maximum Payload"), "{lines:?}");
}

#[needs(nats_server)]
#[test]
fn zero_limits_mean_the_same_as_in_nats_server() {
    for limits in ["max_conn: 0", "max_payload: 0", "max_conn: -1, max_subs: -1, max_pay: -1"] {
        compared(Kind::Nats, &file(limits), |node| {
            let answer = try_join(node, "a").map(|mut client| client.ask("SUB a 1\r\nPUB b 1\r\nx\r\n"));
            vec![format!("{limits}: {answer:?}")]
        });
    }
}

#[test]
fn concurrent_logins_on_all_shards_get_exactly_the_limit() {
    let node = Node::start(RINGBOLT, &file("max_conn: 5"));
    let clients = [(); 24].map(|()| Nats::knock(1, &node, |_| json!({ "user": "a", "pass": "a" })));
    assert_eq!(clients.map(Nats::admitted).iter().flatten().count(), 5);
}

#[test]
fn a_reload_disconnects_the_newest_clients_above_the_limit() {
    let node = Node::start(RINGBOLT, &file(""));
    let mut clients: Vec<Nats> = (0..6).map(|_| join(&node, "a", &["one", "two"])).collect();
    for limit in [4, 2] {
        assert!(node.reload(&file(&format!("max_conn: {limit}"))));
        assert!(clients.drain(limit..).all(|mut client| client.rest().contains("connections exceeded")));
        assert!(clients.iter_mut().all(|client| client.ask("").is_empty()) && try_join(&node, "a").is_err());
    }
    clients[0].ask("UNSUB 1\r\n");
    assert!(node.reload(&file("max_subs: 1, max_payload: 20")));
    assert!(clients[1].rest().contains("maximum subscriptions"));
    await_some("a new INFO", || {
        (clients[0].ask("").is_empty() && clients[0].info["max_payload"] == 20).then_some(())
    });
    clients.extend((0..3).map(|_| await_some("no limit", || try_join(&node, "a").ok())));
}

#[test]
fn native_clients_count_towards_the_limit() {
    let place = Place::with(&(file("max_conn: 1") + "no_auth_user: a"));
    let server = Server::start(&["--access-file", place.0.path().join("conf").to_str().expect("UTF-8")]);
    let first = server.connect();
    assert!(Client::silent(&server.native).try_greet().is_err() && try_join(&server, "a").is_err());
    drop(first);
    await_some("a free seat", || Client::silent(&server.native).try_greet().ok());
}

#[test]
fn leaf_nodes_have_a_limit_of_their_own() {
    let hub = Node::hub(RINGBOLT, &file("max_leafnodes: 1, max_conn: 1"));
    let remote = format!(
        "leafnodes {{ reconnect: '100ms', remotes: [{{url: 'nats://a:a@{}'}}] }}",
        hub.leaf_address()
    );
    let (_client, first) = (join(&hub, "a", &[]), Node::start(RINGBOLT, &remote));
    hub.await_leaves(1);
    let second = Node::start(RINGBOLT, &remote);
    hub.await_log("limit of connections");
    drop(first);
    await_some("the second leaf", || (hub.page("/leafz")["leafs"][0]["name"] == *second.name).then_some(()));
}

#[on_both_servers]
fn no_header_support_refuses_headers(kind: Kind) {
    let lines = compared(kind, "no_header_support: true", |node| {
        let mut client = join(node, "a", &["a"]);
        let refused = Nats::knock(1, node, |_| json!({ "headers": true, "no_responders": true })).ask("");
        vec![
            client.info["headers"].to_string(),
            client.ask("PUB a 0\r\n\r\n"),
            client.ask(&hpub("a", &["A: b"])),
            refused,
        ]
    });
    assert!(lines[0] == "false" && lines[2].ends_with("END\n"), "{lines:?}");
}

#[test]
fn the_users_of_a_callout_count_towards_the_limit() {
    let issuer = &nkeys::KeyPair::new_account();
    let file = callout::file(issuer, "").replace("APP {}", "APP { limits { max_conn: 1 } }");
    let node = Node::start(RINGBOLT, &(file + "\nringbolt { hello_timeout: '30s' }"));
    let mut service = callout::serving(join(&node, "auth", &[]));
    let answer = |question: &_| callout::answer(question, [issuer; 2], &json!({ "aud": "APP" }), &json!({}));
    let [first, second] =
        [(); 2].map(|()| callout::login(&node, &mut service, &json!({ "user": "ann" }), answer));
    assert!(first.is_ok() && second.is_err_and(|refusal| refusal.contains("connections exceeded")));
    drop(first);
    node.await_metric("ringbolt_grants", |count| count == 0.0);
}
