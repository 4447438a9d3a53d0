//! What `INFO` tells a client about its account and the cluster.

use super::mint::Operator;
use super::wire::{Nats, serve};
use crate::harness::cluster::{Kind, Node};
use ringbolt_needs::on_both_servers;
use serde_json::{Value, json};

fn account_fields(client: &mut Nats) -> Value {
    // The update follows the first `PONG`.
    client.ask("");
    json!(["connect_info", "remote_account", "acc_is_sys"].map(|name| &client.info[name]))
}

#[on_both_servers]
fn second_info_names_the_account_and_whether_it_is_the_system_account(kind: Kind) {
    let file = "accounts { A { users: [{user: a, pass: a}] }, S { users: [{user: s, pass: s}] } }
                system_account: S";
    let (server, _place) = serve(kind, file);
    assert_eq!(account_fields(&mut Nats::named(&server, "s")), json!([true, "S", true]));
    assert_eq!(account_fields(&mut Nats::named(&server, "a")), json!([true, "A", null]));
    let without_updates = Nats::knock(1, &server, |_| json!({ "user": "s", "pass": "s" })).admitted();
    assert_eq!(account_fields(&mut without_updates.expect("a login")), json!([null, null, null]));
}

#[on_both_servers]
fn second_info_names_the_system_account_of_an_operator(kind: Kind) {
    let operator = Operator::new();
    let (server, _place) = serve(kind, &operator.file(&json!({}), "MEMORY", &[]));
    let options = |nonce: &str| {
        let mut options = operator.administrator().options(nonce);
        options["protocol"] = json!(1);
        options
    };
    let mut client = Nats::knock(1, &server, options).admitted().expect("a login");
    assert_eq!(account_fields(&mut client), json!([true, operator.system.public_key(), true]));
}

#[on_both_servers]
fn cluster_name_is_reported_without_a_route_listener(kind: Kind) {
    let file = "cluster { name: T }\naccounts { S { users: [{user: s, pass: s}] } }\nsystem_account: S";
    let node = Node::start(kind, file);
    let mut client = Nats::named(&node, "s");
    assert_eq!(client.info["cluster"], "T", "{kind:?}");
    assert_eq!(node.page("/varz")["cluster"]["name"], "T", "{kind:?}");
    assert_eq!(client.request("$SYS.REQ.SERVER.PING", "").json()["server"]["cluster"], "T", "{kind:?}");
}
