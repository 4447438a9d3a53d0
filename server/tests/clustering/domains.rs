//! Permissions for the subjects of a JetStream domain.

use super::support::{RINGBOLT, remote};
use crate::harness::cluster::{Kind, Node, await_interest};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::RawNats;
use ringbolt_needs::on_both_servers;

const HUB: &str = r#"
    jetstream { store_dir: store, domain: hub }
    authorization { users: [
        { user: all, password: all }
        { user: site, password: site, permissions: {
            publish: { allow: ["$JS.hub.API.>", "probe.>"], deny: [
                "$JS.hub.API.STREAM.DELETE.*", "$JS.API.STREAM.PURGE.*", "$KV.secret.>"
            ] }
        } }
    ] }"#;

#[on_both_servers]
fn a_leaf_user_needs_only_the_subjects_of_the_domain(peer: Kind) {
    let mut pairs = vec![[peer, peer], [RINGBOLT, peer]];
    pairs.dedup();
    for kinds in pairs {
        let hub = Node::hub(kinds[0], HUB);
        let leaf = Node::start(kinds[1], &remote(&format!("nats://site:site@{}", hub.leaf_address()), ""));
        await_interest(&leaf, &hub, "all");
        let mut client = Nats::connect(&leaf, "");
        let mut call = |rest: &str, payload: &str| client.request(&format!("$JS.hub.API.{rest}"), payload);
        let created = call("STREAM.CREATE.KV_B", r#"{"name":"KV_B","subjects":["$KV.B.>"]}"#).json();
        assert_eq!(created["config"]["name"], "KV_B", "{kinds:?}");
        assert_eq!(call("$KV.B.key", "value").json()["seq"], 1, "{kinds:?}");
        let consumer = r#"{"stream_name":"KV_B","config":{"durable_name":"C","ack_policy":"explicit"}}"#;
        assert_eq!(call("CONSUMER.CREATE.KV_B.C", consumer).json()["name"], "C", "{kinds:?}");
        assert_eq!(call("CONSUMER.MSG.NEXT.KV_B.C", "1").payload, b"value", "{kinds:?}");
    }
}

#[test]
fn refused_requests_to_a_domain_are_logged() {
    let hub = Node::hub(RINGBOLT, HUB);
    let login = r#"{"name":"site","user":"site","pass":"site"}"#;
    let mut leaf = RawNats::connect(&hub.leaf_address(), login);
    for subject in ["$JS.hub.API.STREAM.DELETE.S", "$JS.API.INFO"] {
        leaf.say(&format!("LMSG {subject} inbox 0\r\n\r\n"));
        hub.await_log(&format!("Publish Violation - Subject \"{subject}\""));
    }
    for rest in ["STREAM.PURGE.S", "$KV.secret.key"] {
        leaf.say(&format!("LMSG $JS.hub.API.{rest} inbox 0\r\n\r\n"));
        hub.await_log(&format!("Publish Violation - Subject \"$JS.hub.API.{rest}\""));
    }
    // As in nats-server, a client needs the subject that the domain stands for.
    let mut client = RawNats::connect(&hub.nats, login);
    client.say("PUB $JS.hub.API.INFO inbox 0\r\n\r\n");
    assert!(client.settle().contains("Permissions Violation for Publish"));
    hub.await_log(r#"Publish Violation - Subject "$JS.hub.API.INFO", mapped to "$JS.API.INFO""#);
}
