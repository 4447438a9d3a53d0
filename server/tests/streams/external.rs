//! Mirrors and sources across accounts and domains. The same checks run on nats-server and on mixed pairs.

use super::clients::run_script;
use super::wire::{INBOX, Nats};
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::server::await_some;
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};

const RINGBOLT: Kind = Kind::Ringbolt(2);

pub const ACCOUNTS: &str = r#"accounts {
  ORIGIN { jetstream: enabled, users: [{ user: origin, pass: origin }], exports: [
    { service: "$JS.API.CONSUMER.>" }, { service: "$JS.FC.>" }, { stream: "copies.>" } ] }
  COPY { jetstream: enabled, users: [{ user: copy, pass: copy }], imports: [
    { service: { account: ORIGIN, subject: "$JS.API.CONSUMER.>" }, to: "far.CONSUMER.>" }
    { service: { account: ORIGIN, subject: "$JS.FC.>" } }
    { stream: { account: ORIGIN, subject: "copies.>" } } ] }
}"#;

/// A hub and its leaf. Their clients have the same inbox, which the link does not carry.
fn domains(hub: Kind, leaf: Kind) -> [Node; 2] {
    let domain = |name| format!("jetstream {{ store_dir: store, domain: {name} }}");
    let hub = Node::hub(hub, &domain("hub"));
    let url = format!("nats://{}", hub.leaf_address());
    let remote = json!({ "url": url, "deny_imports": [INBOX], "deny_exports": [INBOX] });
    let leaf = Node::start(leaf, &format!("leafnodes {{ remotes: [{remote:#}] }}\n{}", domain("leaf")));
    await_interest(&leaf, &hub, "");
    [hub, leaf]
}

pub fn create(client: &mut Nats, name: &str, mut config: Value) {
    config["name"] = name.into();
    let answer = client.api(&format!("STREAM.CREATE.{name}"), &config.to_string());
    assert!(answer["error"].is_null(), "{answer}");
}

pub fn await_state(client: &mut Nats, stream: &str, member: &str, count: usize) {
    await_some(&format!("{member} of {stream} to be {count}"), || {
        (client.try_api(&format!("STREAM.INFO.{stream}"), "")?["state"][member] == count).then_some(())
    });
}

/// Returns the `Nats-Stream-Source` header of a sourced message, without the origin's identity.
fn copy_streams(origin: &mut Nats, copy: &mut Nats, external: &Value, has_queue: bool) -> String {
    create(origin, "S", json!({ "subjects": ["s.>"] }));
    create(origin, "Q", json!({ "retention": "workqueue" }));
    origin.publish("s.a.first", "", &["Own: 1"], "one");
    // More than a flow control window.
    (0..40).for_each(|_| drop(origin.request("s.large", &"x".repeat(100_000))));
    origin.api("STREAM.MSG.DELETE.S", r#"{"seq":2}"#);
    origin.request("Q", "job");
    let transforms = json!([{ "src": "s.a.*", "dest": "t.$1" }]);
    let mut sources = vec![json!({ "name": "S", "external": external, "subject_transforms": transforms })];
    sources.extend(has_queue.then(|| json!({ "name": "Q", "external": external })));
    create(copy, "M", json!({ "mirror": { "name": "S", "external": external }, "mirror_direct": true }));
    create(copy, "T", json!({ "sources": sources, "allow_direct": true }));
    await_state(copy, "M", "messages", 40);
    origin.request("s.a.last", "two");
    await_state(copy, "M", "messages", 41);
    await_state(copy, "T", "messages", 2 + usize::from(has_queue));
    for request in [r#"{"seq":1}"#, r#"{"seq":42}"#] {
        assert_eq!(copy.api("STREAM.MSG.GET.M", request), origin.api("STREAM.MSG.GET.S", request));
    }
    await_some("the mirror to answer for its origin", || {
        (copy.request("$JS.API.DIRECT.GET.S.s.a.last", "").payload == b"two").then_some(())
    });
    let headers = copy.request("$JS.API.DIRECT.GET.T.t.last", "").headers;
    if has_queue {
        await_state(origin, "Q", "messages", 0);
        await_state(origin, "Q", "consumer_count", 1);
        copy.api("STREAM.DELETE.T", "");
        await_state(origin, "Q", "consumer_count", 0);
    }
    let source = headers.lines().find_map(|line| line.strip_prefix("Nats-Stream-Source: "));
    source.expect("a source header").split(' ').take(5).collect::<Vec<&str>>().join(" ")
}

#[on_both_servers]
fn streams_are_copied_from_another_account_as_in_nats_server(kind: Kind) {
    let copied_by = |kind| {
        let node = Node::start(kind, &format!("jetstream {{ store_dir: store }}\n{ACCOUNTS}"));
        let [mut origin, mut copy] = ["origin", "copy"].map(|user| Nats::connect(&node, user));
        copy_streams(&mut origin, &mut copy, &json!({ "api": "far", "deliver": "copies" }), true)
    };
    let ours = copied_by(RINGBOLT);
    if kind == Kind::Nats {
        assert_eq!(ours, copied_by(kind));
    }
}

#[on_both_servers(python)]
fn nats_py_copies_streams_of_another_account_and_gets_from_the_mirror(kind: Kind) {
    let python = ringbolt_testkit::python();
    let conf = format!("jetstream {{ store_dir: store, key: secret }}\n{ACCOUNTS}");
    let node = Node::start(kind, &conf);
    run_script(&python, "external.py", &node.nats, 1);
}

#[on_both_servers]
fn a_source_follows_a_recreated_origin_and_a_mirror_stops(kind: Kind) {
    let [hub, leaf] = domains(kind, RINGBOLT);
    let [mut origin, mut copy] = [&hub, &leaf].map(|node| Nats::connect(node, ""));
    let source = json!({ "name": "S", "filter_subject": "a", "external": { "api": "$JS.hub.API" } });
    let mut recreate = |subjects: [&str; 3]| {
        origin.api("STREAM.DELETE.S", "");
        create(&mut origin, "S", json!({ "subjects": ["a", "b"] }));
        subjects.iter().for_each(|subject| drop(origin.request(subject, "")));
    };
    recreate(["a", "a", "b"]);
    create(&mut copy, "M", json!({ "mirror": source }));
    create(&mut copy, "T", json!({ "sources": [source] }));
    ["M", "T"].iter().for_each(|name| await_state(&mut copy, name, "messages", 2));
    recreate(["a", "b", "a"]);
    await_state(&mut copy, "T", "messages", 4);
    await_some("the mirror's error", || {
        copy.api("STREAM.INFO.M", "")["mirror"]["error"]["description"].as_str()?.find("no longer has")
    });
    await_state(&mut copy, "M", "messages", 2);
}

fn copy_from_hub(hub_kind: Kind, leaf_kind: Kind) {
    let [hub, leaf] = domains(hub_kind, leaf_kind);
    let [mut origin, mut copy] = [&hub, &leaf].map(|node| Nats::connect(node, ""));
    let source =
        copy_streams(&mut origin, &mut copy, &json!({ "api": "$JS.hub.API" }), hub_kind != Kind::Nats2_10);
    assert!(source.ends_with(" 42 s.a.* t.$1 s.a.last"), "{source}");
}

#[test]
fn streams_are_copied_from_another_domain() {
    copy_from_hub(RINGBOLT, RINGBOLT);
}

#[needs(nats_server, nats_server_2_10)]
#[test]
fn streams_are_copied_from_nats_server() {
    copy_from_hub(Kind::Nats, RINGBOLT);
    copy_from_hub(Kind::Nats2_10, RINGBOLT);
}

#[needs(nats_server)]
#[test]
fn nats_server_copies_streams() {
    copy_from_hub(RINGBOLT, Kind::Nats);
}
