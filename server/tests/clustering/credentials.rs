//! Logins of leaf nodes, and delegated authentication across a cluster.

use super::support::{Certificates, LISTEN, RINGBOLT, assert_connected, both_ways, remote};
use crate::harness::cluster::Kind;
use crate::harness::cluster::{Node, await_interest, cluster};
use crate::harness::raw_nats::RawNats;
use crate::harness::server::{await_some, scratch};
use crate::identity::callout;
use crate::identity::mint::{Creds, Operator, with};
use crate::identity::wire::Nats;
use nkeys::KeyPair;
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};

fn await_message(mut publisher: Nats, mut subscriber: Nats) {
    subscriber.ask("SUB across 1\r\n");
    await_some("a message", || {
        publisher.publish("across", "");
        subscriber.ask("").contains("MSG across").then_some(())
    });
}

#[needs(nats_server)]
#[test]
fn leaves_log_in_with_a_password_or_an_nkey() {
    let key = KeyPair::new_user();
    let hash = bcrypt::hash("secret", 4).expect("a hash");
    both_ways(|hub, leaf| {
        for (authorization, login, options) in [
            (format!("users: [{{ user: l, password: {hash:?} }}]"), "l:secret@", String::new()),
            (format!("nkey: {}", key.public_key()), "", format!("nkey: {}", key.seed().expect("a seed"))),
        ] {
            let hub =
                Node::start(hub, &format!("leafnodes {{ {LISTEN}, authorization {{ {authorization} }} }}"));
            let leaf = Node::start(leaf, &remote(&format!("nats://{login}{}", hub.leaf_address()), &options));
            assert_connected(&hub, &leaf, "");
        }
    });
}

#[needs(nats_server)]
#[test]
fn leaves_log_in_with_a_token() {
    both_ways(|hub, leaf| {
        let hub = Node::hub(hub, "authorization { token: t0ken }");
        let leaf = Node::start(leaf, &remote(&format!("nats://t0ken@{}", hub.leaf_address()), ""));
        await_message(Nats::named(&leaf, ""), Nats::knock(1, &hub, |_| json!({ "auth_token": "t0ken" })));
    });
}

#[needs(nats_server)]
#[test]
fn leaves_log_in_with_a_credentials_file_until_revoked() {
    both_ways(|hub, leaf| {
        let (operator, account, folder) = (Operator::new(), KeyPair::new_account(), scratch());
        let file =
            operator.file(&json!({}), "{ type: full, dir: jwts }", &[operator.account(&account, &json!({}))]);
        let creds = Creds::new(&account, &json!({ "allowed_connection_types": ["LEAFNODE"] }));
        let path = folder.path().join("leaf.creds");
        std::fs::write(&path, creds.file().replace('\n', "\r\n")).expect("writes");
        let hub = Node::hub(hub, &file);
        let options = format!("account: {}, credentials: \"{}\"", account.public_key(), path.display());
        let leaf = Node::start(leaf, &(remote(&format!("nats://{}", hub.leaf_address()), &options) + &file));
        hub.await_leaves(1);
        await_message(Nats::of(&leaf, &Creds::plain(&account)), Nats::of(&hub, &Creds::plain(&account)));
        assert!(Nats::with(&hub, &creds).is_err(), "the user is only for leaf nodes");
        let revoked = json!({ "iat": 2000, "revocations": { creds.key.public_key(): 2000 } });
        assert!(Nats::administrator(&hub, &operator).push(&operator.account(&account, &revoked)));
        hub.await_leaves(0);
    });
}

/// Whether the hub accepts a leaf node that presents these options.
fn admits(hub: &Node, options: &Value) -> bool {
    let options = with(json!({ "name": "raw", "server_id": "RAW", "headers": true }), options);
    RawNats::connect(&hub.leaf_address(), &options.to_string())
        .read_until("connect_info")
        .ends_with("connect_info")
}

#[test]
fn client_users_are_leaves_only_as_far_as_their_definition_allows() {
    let certificates = Certificates::new();
    for (user, extra, options, is_admitted) in [
        ("pass: a", "", json!({ "user": "a", "pass": "a" }), true),
        ("pass: a", "", json!({ "user": "a", "pass": "b" }), false),
        ("pass: a, connection_types: [LEAFNODE]", "", json!({ "user": "a", "pass": "a" }), true),
        ("pass: a, connection_types: [LEAFNODE_WS]", "", json!({ "user": "a", "pass": "a" }), false),
        ("pass: a, connection_types: [STANDARD]", "", json!({ "user": "a", "pass": "a" }), false),
        ("pass: a, connection_types: [STANDARD]", "", json!({}), false),
        ("pass: a", "no_auth_user: a", json!({}), true),
        ("pass: a, connection_types: [STANDARD]", "no_auth_user: a", json!({}), false),
        ("", &certificates.block("verify_and_map: true"), json!({ "user": "a" }), false),
    ] {
        let hub =
            Node::hub(RINGBOLT, &format!("authorization {{ users: [{{ user: a\n{user} }}] }}\n{extra}"));
        assert_eq!(admits(&hub, &options), is_admitted, "{user} {extra} {options}");
    }
}

#[test]
fn account_limit_on_leaves_is_separate_from_that_on_clients() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let creds = Creds::new(&account, &json!({ "bearer_token": true }));
    for leaves in [0, 1] {
        let jwt = operator.account(&account, &json!({ "limits": { "conn": 1, "leaf": leaves } }));
        let hub = Node::hub(RINGBOLT, &operator.file(&json!({}), "MEMORY", &[jwt]));
        let _client = Nats::of(&hub, &creds);
        assert_eq!(admits(&hub, &json!({ "jwt": creds.jwt })), leaves == 1);
    }
}

#[test]
fn websocket_is_no_way_around_leaf_certificates() {
    let certificates = Certificates::new();
    let tls = certificates.block("verify: true") + ", authorization { user: l, password: p }";
    let file = format!("leafnodes {{ {LISTEN}, {tls} }}\nwebsocket {{ {LISTEN}, no_tls: true }}");
    let hub = Node::start(RINGBOLT, &file);
    let _leaf = Node::start(RINGBOLT, &remote(&format!("ws://l:p@{}", hub.websocket), ""));
    hub.await_log("over WebSocket it would skip a certificate");
    assert_eq!(hub.page("/leafz")["leafnodes"], 0);
}

#[needs(nats_server)]
#[test]
fn auth_callout_service_on_another_node_decides() {
    both_ways(|first, second| {
        let issuer = KeyPair::new_account();
        let nodes = cluster(&[first, second], &callout::file(&issuer, ""));
        let mut service = callout::serving(Nats::named(&nodes[0], "auth"));
        await_interest(&nodes[1], &nodes[0], "auth");
        let answer =
            |question: &Value| callout::answer(question, [&issuer; 2], &json!({ "aud": "APP" }), &json!({}));
        assert_eq!(callout::login(&nodes[1], &mut service, &json!({ "user": "ann" }), answer).err(), None);
    });
}

#[needs(nats_server)]
#[test]
fn account_jwts_reach_a_new_node_and_updates_reach_all() {
    both_ways(|first, second| {
        let (operator, account) = (Operator::new(), KeyPair::new_account());
        let file = |accounts: &[String]| operator.file(&json!({}), "{ type: full, dir: jwts }", accounts);
        let first = Node::member(first, &[], &file(&[operator.account(&account, &json!({}))]));
        let second = Node::member(second, &[&first], &file(&[]));
        await_message(Nats::administrator(&second, &operator), Nats::administrator(&first, &operator));
        let creds = Creds::plain(&account);
        let publisher = await_some("a login", || Nats::with(&second, &creds).ok());
        await_message(publisher, Nats::of(&first, &creds));
        let mut client = Nats::of(&second, &creds);
        let revoked = json!({ "iat": 2000, "revocations": { "*": 2000 } });
        assert!(Nats::administrator(&first, &operator).push(&operator.account(&account, &revoked)));
        assert!(client.rest().ends_with("END\n"));
    });
}

#[test]
fn node_catches_up_on_a_revocation_that_it_missed() {
    let (operator, account) = (Operator::new(), KeyPair::new_account());
    let file = |claims| {
        operator.file(&json!({}), "{ type: full, dir: jwts }", &[operator.account(&account, &claims)])
    };
    let stale = Node::member(RINGBOLT, &[], &file(json!({})));
    let mut client = Nats::of(&stale, &Creds::plain(&account));
    let _current =
        Node::member(RINGBOLT, &[&stale], &file(json!({ "iat": 2000, "revocations": { "*": 2000 } })));
    assert!(client.rest().contains("Revoked"));
}

#[on_both_servers]
fn a_leaf_user_can_be_bound_to_trusted_proxies(kind: Kind) {
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
    let keys = [(); 3].map(|()| KeyPair::new_user());
    let users = "{ user: far, pass: p, proxy_required: true }, { user: near, pass: p }";
    let file = format!(
        "proxies {{ trusted: [{{ key: {} }}, {{ key: {} }}] }}
        leafnodes {{ {LISTEN}, compression: off, authorization {{ users: [{users}] }} }}",
        keys[0].public_key(),
        keys[1].public_key()
    );

    let hub = Node::start(kind, &file);
    for (user, pass, proxy, is_admitted) in [
        ("far", "p", Some(0), true),
        ("far", "p", Some(1), true),
        ("far", "wrong", Some(0), false),
        ("far", "p", Some(2), false),
        ("far", "p", None, false),
        ("near", "p", None, true),
        ("near", "p", Some(2), false),
    ] {
        let mut leaf = RawNats::over(std::net::TcpStream::connect(hub.leaf_address()).expect("connects"));
        let info: Value = serde_json::from_str(&leaf.read_until("\n")[5..]).expect("INFO");
        let nonce = info["nonce"].as_str().expect("a nonce").as_bytes();
        let signed = proxy.map_or(Vec::new(), |key: usize| keys[key].sign(nonce).expect("signs"));
        let (name, signed) = (format!("n{}", info["client_id"]), BASE64_URL_SAFE_NO_PAD.encode(signed));
        let login = json!({ "name": name, "user": user, "pass": pass, "proxy_sig": signed });
        leaf.say(&format!("CONNECT {login}\r\n"));
        assert_eq!(leaf.read_until("connect_info").ends_with("connect_info"), is_admitted, "{login}");
    }
}

#[needs(nats_server)]
#[test]
fn deny_imports_stops_the_same_messages_as_in_nats_server() {
    both_ways(|hub, leaf| {
        let hub = Node::hub(hub, "");
        let leaf =
            Node::start(leaf, &remote(&format!("nats://{}", hub.leaf_address()), "deny_imports: [a, s.a]"));
        for (from, to, crosses) in [(&hub, &leaf, [false, false]), (&leaf, &hub, [false, false])] {
            let mut subscriber = RawNats::connect(&to.nats, "{}");
            subscriber.say("SUB a 1\r\nSUB s.* 2\r\n");
            subscriber.settle();
            await_interest(from, to, "");
            let mut publisher = RawNats::connect(&from.nats, "{}");
            publisher.say("PUB a 0\r\n\r\nPUB s.a 0\r\n\r\nPUB s.end 0\r\n\r\n");
            let text = subscriber.read_past("MSG s.end");
            assert_eq!(["MSG a", "MSG s.a"].map(|line| text.contains(line)), crosses);
        }
    });
}

#[test]
fn protocol_trace_omits_the_signature_of_a_proxy() {
    let hub = Node::hub(RINGBOLT, "trace: true");
    let _leaf = RawNats::connect(&hub.leaf_address(), r#"{"name":"l","proxy_sig":"s3cret"}"#);
    assert!(!hub.await_log("[CONNECT").contains("s3cret"));
}
