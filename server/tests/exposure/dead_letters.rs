//! A deny rule for a subject also withholds the dead letters of that subject.

use crate::harness::cluster::{Kind, Node, await_interest, cluster};
use crate::harness::nats::Nats;
use crate::harness::server::Server;
use crate::identity::wire::Place;

const DENIED: &str = r#"permissions: { subscribe: { deny: ["secret.>"] } }"#;
const OPEN: &str = "$DLQ.unroutable.open.x";

fn users(permissions: &str) -> String {
    let users = format!("{{ user: all, password: all }}, {{ user: some, password: some, {permissions} }}");
    format!("authorization {{ users: [{users}] }}")
}

/// Causes a dead letter of a denied subject, and then one of a permitted subject.
fn lose_messages(server: &Server) {
    let mut publisher = Nats::connect(server, "all");
    for subject in ["secret.x", "open.x"] {
        publisher.publish(subject, "", &["Ringbolt-Unroutable: dead-letter"], "x");
    }
    publisher.drain();
}

#[test]
fn denied_dead_letters_reach_no_subscription_on_any_shard() {
    let place = Place::with(&format!("no_auth_user: some\n{}", users(DENIED)));
    let server = place.start("--shards 2");
    let mut native = [0, 1].map(|shard| server.connect_to_shard(shard));
    for client in &mut native {
        client.subscribe("$DLQ.>", None);
    }
    let (mut client, mut operator) = (Nats::connect(&server, "some"), Nats::connect(&server, "all"));
    let subscriptions = ["$DLQ.>", "*.*.*.x", "$DLQ.*.> plain", "$DLQ.*.*.* workers;ack"];
    for words in subscriptions {
        client.subscribe(words);
    }
    operator.subscribe("$DLQ.>");
    client.drain();
    operator.drain();
    lose_messages(&server);
    for words in subscriptions {
        let sid = words.split(' ').next().expect("a pattern");
        assert_eq!(client.message(sid).subject, OPEN, "{words}");
    }
    for client in &mut native {
        assert_eq!(client.delivery().subject, OPEN);
    }
    assert_eq!(operator.message("$DLQ.>").subject, "$DLQ.unroutable.secret.x");
}

#[test]
fn a_reload_withholds_dead_letters_from_another_node() {
    let nodes = cluster(&[Kind::Ringbolt(1); 2], &users(""));
    let mut client = Nats::connect(&nodes[1], "some");
    client.subscribe("$DLQ.>");
    client.drain();
    let old = std::fs::read_to_string(nodes[1].folder.path().join("nats.conf")).expect("the configuration");
    assert!(nodes[1].reload(&old.replace(&users(""), &users(DENIED))));
    await_interest(&nodes[0], &nodes[1], "all");
    lose_messages(&nodes[0]);
    assert_eq!(client.message("$DLQ.>").subject, OPEN);
}

#[test]
fn denied_dead_letters_do_not_cross_a_leaf_link() {
    for (permissions, option) in [(DENIED, ""), ("", r#"deny_imports: ["secret.>"]"#)] {
        let hub = Node::hub(Kind::Ringbolt(1), &users(permissions));
        let remote = format!(r#"{{ url: "nats://some:some@{}", {option} }}"#, hub.leaf_address());
        let leaf = Node::start(Kind::Ringbolt(1), &format!("leafnodes {{ remotes: [{remote}] }}"));
        leaf.await_leaves(1);
        let mut client = Nats::connect(&leaf, "");
        client.subscribe("$DLQ.>");
        client.drain();
        await_interest(&hub, &leaf, "all");
        lose_messages(&hub);
        assert_eq!(client.message("$DLQ.>").subject, OPEN, "{permissions}{option}");
    }
}
