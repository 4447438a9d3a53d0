//! `/routez`, `/leafz`, metrics and `$SYS` in a mixed cluster.

use super::support::{ACCOUNTS, RINGBOLT, assert_connected, both_ways};
use crate::harness::cluster::{Kind, Node, await_interest, cluster};
use crate::harness::nats::{INBOX, Nats};
use crate::harness::server::await_some;
use ringbolt_needs::needs;
use serde_json::Value;
use std::collections::BTreeSet;
use std::mem::discriminant;

/// The round-trip time appears only after the first ping.
fn assert_has_fields_of(ours: &Value, theirs: &Value) {
    for (key, value) in theirs.as_object().expect("an object").iter().filter(|(key, _)| *key != "rtt") {
        assert_eq!(discriminant(&ours[key]), discriminant(value), "{key} of {ours}");
    }
}

fn link_with(node: &Node, page: &str, list: &str, subject: &str) -> Value {
    let page = node.page(&format!("{page}?subs=1"));
    let has_it = |link: &&Value| {
        link["subscriptions_list"].as_array().is_some_and(|all| all.contains(&subject.into()))
    };
    page[list].as_array().and_then(|all| all.iter().find(has_it)).unwrap_or_else(|| panic!("{page}")).clone()
}

fn compare_links(ours: &Node, theirs: &Node, page: &str, list: &str) -> Value {
    let _clients = [ours, theirs].map(|node| {
        let mut client = Nats::connect(node, "");
        client.subscribe("listed");
        client.drain();
        client
    });
    assert_connected(ours, theirs, "");
    let [own, other] = [ours, theirs].map(|node| link_with(node, page, list, "listed"));
    assert_has_fields_of(&own, &other);
    for key in ["in_bytes", "out_bytes"] {
        assert!(own[key].as_u64() >= Some(100_000), "{own}");
    }
    own
}

#[needs(nats_server)]
#[test]
fn routez_has_the_fields_of_nats_server() {
    let nodes = cluster(&[Kind::Nats, RINGBOLT], "");
    let route = compare_links(&nodes[1], &nodes[0], "/routez", "routes");
    assert!(route["remote_name"] == nodes[0].name && route["did_solicit"] == true, "{route}");
    nodes[1].await_metric("ringbolt_routes", |routes| routes == 4.0);
    let varz = nodes[1].page("/varz");
    assert!(varz["remotes"] == 1 && varz["cluster"]["name"] == "test", "{varz}");
    // One large request came from a client and one from the route, and one went to each.
    let keys = ["in_bytes", "in_client_bytes", "out_bytes", "out_client_bytes"];
    await_some("the traffic in /varz", || {
        let varz = nodes[1].page("/varz");
        (keys.map(|key| varz[key].as_u64().unwrap_or(0) / 100_000) == [2, 1, 2, 1]).then_some(())
    });
}

#[needs(nats_server)]
#[test]
fn leafz_has_the_fields_of_nats_server() {
    let hub = Node::hub(RINGBOLT, "");
    let leaf = Node::leaf(Kind::Nats, &hub, "");
    let link = compare_links(&hub, &leaf, "/leafz", "leafs");
    assert!(link["name"] == leaf.name && link["is_spoke"] == false && link["account"] == "$G", "{link}");
    assert_eq!(hub.page("/leafz?acc=other")["leafnodes"], 0);
    assert_eq!(hub.page("/accstatz")["account_statz"][0]["leafnodes"], 1);
}

#[needs(nats_server)]
#[test]
fn system_requests_and_events_cover_all_nodes() {
    both_ways(|near, far| {
        let nodes = cluster(&[near, far], ACCOUNTS);
        let id = nodes[1].page("/varz")["server_id"].as_str().expect("an id").to_owned();
        let (mut client, shutdown) = (Nats::connect(&nodes[0], "sys"), format!("$SYS.SERVER.{id}.SHUTDOWN"));
        client.subscribe("$SYS.ACCOUNT.A.CONNECT");
        client.subscribe(&shutdown);
        client.drain();
        await_interest(&nodes[0], &nodes[1], "sys");
        await_interest(&nodes[1], &nodes[0], "sys");
        client.publish("$SYS.REQ.SERVER.PING", INBOX, &[], r#"{"cluster":"test"}"#);
        let answers = [(); 2].map(|()| client.message(INBOX).json());
        let names: BTreeSet<_> =
            answers.iter().filter_map(|answer| answer["server"]["name"].as_str()).collect();
        assert_eq!(names, nodes.iter().map(|node| &*node.name).collect());
        assert!(
            answers
                .iter()
                .all(|answer| answer["server"]["cluster"] == "test" && answer["statsz"]["routes"].is_array())
        );
        let routes = client.request(&format!("$SYS.REQ.SERVER.{id}.ROUTEZ"), "").json();
        assert_eq!(routes["data"]["routes"][0]["remote_name"], nodes[0].name);
        Nats::connect(&nodes[1], "a").drain();
        assert_eq!(client.message("$SYS.ACCOUNT.A.CONNECT").json()["server"]["id"], id);
        if far == RINGBOLT {
            nodes[1].signal("INT");
            assert_eq!(client.message(&shutdown).json()["id"], id);
        }
    });
}
