//! MQTT clients whose users come from an operator or an auth callout.

use super::{LISTENER, v5};
use crate::harness::cluster::{Kind, Node};
use crate::harness::http;
use crate::harness::mqtt::Mqtt;
use crate::harness::server::await_some;
use crate::identity::callout::{self, serving};
use crate::identity::mint::{Creds, Operator, claims_of};
use crate::identity::wire::{FULL, Nats};
use nkeys::KeyPair;
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::mqtt::Version;
use ringbolt_protocol::mqtt::properties::{self, WILL_DELAY};
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;

/// A JWT that is not one of NATS.
const PROVIDER_TOKEN: &str = "eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhbm4ifQ.c2ln";

fn start(kind: Kind, users: &str) -> Node {
    Node::start(kind, &format!("{users}\njetstream {{ store_dir: store }}\n{LISTENER}"))
}

fn bearer(account: &KeyPair) -> Creds {
    Creds::new(account, &json!({ "bearer_token": true }))
}

/// The `pass`, `auth_token` and `jwt` of the service's next request.
fn next_secrets(service: &mut Nats) -> Value {
    let request = claims_of(&String::from_utf8_lossy(&service.message().payload));
    let options = &request["nats"]["connect_opts"];
    json!([options["pass"], options["auth_token"], options["jwt"]])
}

fn secrets_of_login(node: &Node, service: &mut Nats, password: &str) -> Value {
    let mut stream = TcpStream::connect(node.mqtt_address()).unwrap();
    stream.write_all(&Login::new(Version::V3_1_1, "d").as_user("ann", password).packet()).unwrap();
    next_secrets(service)
}

#[on_both_servers]
fn a_callout_gets_the_password_as_a_token_and_a_jwt_as_with_nats_server(kind: Kind) {
    let issuer = KeyPair::new_account();
    let jwt = &*bearer(&issuer).jwt;

    let node = start(kind.on_one_shard(), &callout::file(&issuer, ""));
    let mut service = serving(Nats::named(&node, "auth"));
    for (password, as_jwt) in [("plain", None), (PROVIDER_TOKEN, None), (jwt, Some(jwt))] {
        let secrets = secrets_of_login(&node, &mut service, password);
        assert_eq!(secrets, json!([password, password, as_jwt]), "{kind:?}");
    }
}

#[on_both_servers]
fn the_default_sentinel_stands_in_for_the_token_of_a_provider_as_with_nats_server(kind: Kind) {
    let operator = Operator::new();
    let account = KeyPair::new_account();
    let responder = Creds::plain(&account);
    let [sentinel, own] = &[(); 2].map(|()| bearer(&account).jwt);
    let claims = json!({ "authorization": { "auth_users": [responder.key.public_key()] } });
    let users = operator.file(&json!({}), FULL, &[operator.account(&account, &claims)]);

    let node = start(kind.on_one_shard(), &format!("{users}default_sentinel: {sentinel}"));
    let mut service = serving(Nats::of(&node, &responder));
    for (password, jwt) in [("plain", sentinel), (PROVIDER_TOKEN, sentinel), (own.as_str(), own)] {
        let secrets = secrets_of_login(&node, &mut service, password);
        assert_eq!(secrets, json!([password, password, jwt]), "{kind:?}");
    }
    let _client = Nats::knock(1, &node, |_| json!({ "jwt": PROVIDER_TOKEN }));
    assert_eq!(next_secrets(&mut service), json!([null, null, sentinel]), "{kind:?}");
}

#[test]
fn a_delayed_will_is_dropped_when_its_user_is_revoked_or_loses_the_permission() {
    let operator = Operator::new();
    let account = KeyPair::new_account();
    // A will that waits does not count as a connection.
    let limits = json!({ "disk_storage": -1, "streams": -1, "consumer": -1, "conn": 2 });
    let users = operator.file(&json!({}), FULL, &[operator.account(&account, &json!({ "limits": limits }))]);
    let node = start(Kind::Ringbolt(2), &users);
    let connect = |login: Login, user: &Creds| {
        await_some("the previous connection to end", || {
            let mut client = Mqtt::open(&node.mqtt_address(), login.clone().as_user("u", &user.jwt));
            matches!(client.answers.pop(), Some(Heard::ConnAck { reason: 0, .. })).then_some(client)
        })
    };
    let [valid, revoked] = [(); 2].map(|()| bearer(&account));
    let mut watcher = connect(v5(""), &valid);
    watcher.listen("+", 1);
    let wills = [("revoked", &revoked), ("denied", &valid), ("permitted", &valid)];
    for (name, user) in wills {
        let will = Message::new(name, name, 1).with(WILL_DELAY, properties::Value::Long(600));
        connect(v5(name).persistent(600).with_will(will), user).close(false);
    }
    let update = json!({
        "iat": 2000, "limits": limits, "revocations": { revoked.key.public_key(): 2000 },
        "default_permissions": { "pub": { "deny": ["denied"] } },
    });
    assert!(Nats::administrator(&node, &operator).push(&operator.account(&account, &update)));
    // A clean start ends the delay.
    for (name, _) in wills {
        connect(v5(name), &valid).close(true);
    }
    assert_eq!(watcher.payloads(1), ["permitted"]);
    let is_alone = || http::get(&node.admin, "/metrics").body.contains("ringbolt_grants 1\n");
    await_some("the grants to be released", || is_alone().then_some(()));
}
