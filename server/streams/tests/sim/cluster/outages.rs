//! Streams are created, listed and repaired while a node is down or has lost its store.

use super::client::{NO_LEADER, error_code};
use super::replacement::is_healthy;
use super::world::{ACCOUNT, Cluster, each_seed};
use crate::client::stream_config;
use crate::world::SECOND;
use serde_json::json;

const NO_PEERS: u64 = 10005;
const OFFLINE: u64 = 10118;

#[test]
fn a_stream_is_created_on_a_majority_of_its_nodes() {
    each_seed(9, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let down = seed as usize % 3;
        let client = (down + 1) % 3;
        match seed / 3 % 3 {
            0 => cluster.stop(down),
            1 => cluster.kill(down),
            _ => cluster.nodes[down].is_paused = true,
        }
        cluster.pass(2 * SECOND);
        let start = cluster.env.now;
        let info = cluster.must(client, "STREAM.CREATE.S", stream_config("S", json!({ "num_replicas": 3 })));
        assert!(cluster.env.now - start < SECOND / 2, "the creation waited for the node that is down");
        assert_eq!(info["cluster"]["replicas"].as_array().map(Vec::len), Some(2), "{info}");
        let stored = cluster.fill(client, "S", 3);
        assert_eq!(cluster.holders("S").len(), 2);
        cluster.heal();
        cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, down));
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_stream_is_not_created_without_a_majority_or_with_more_replicas_than_nodes() {
    let mut cluster = Cluster::new(0, 3);
    cluster.nodes[2].cluster.tags = vec!["ssd".to_owned()];
    cluster.nodes[1].cluster.tags = vec!["ssd".to_owned()];
    cluster.form();
    cluster.stop(2);
    cluster.pass(SECOND);
    let on_ssd = json!({ "num_replicas": 2, "placement": { "tags": ["ssd"] } });
    for config in [json!({ "num_replicas": 4 }), on_ssd] {
        let answer = cluster.api(0, "STREAM.CREATE.S", stream_config("S", config));
        assert_eq!(error_code(&answer), Some(NO_PEERS), "{answer}");
    }
}

#[test]
fn a_stream_with_two_replicas_recovers_when_one_store_is_replaced() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let storage = ["file", "memory"][seed as usize / 4 % 2];
        cluster.create("S", json!({ "num_replicas": 2, "storage": storage }));
        let mut stored = cluster.fill(0, "S", 20);
        cluster.pass(seed / 2 % 2 * 3 * SECOND);
        let wiped = cluster.holders("S")[seed as usize % 2];
        cluster.wipe(wiped);
        cluster.start(wiped);
        cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, wiped));
        stored.extend(cluster.fill(wiped, "S", 3));
        cluster.assert_holds("S", 2, &stored);
    });
}

#[test]
fn a_stream_with_two_replicas_waits_for_a_node_that_is_only_down() {
    let mut cluster = Cluster::formed(0, 3);
    cluster.create("S", json!({ "num_replicas": 2 }));
    let [down, survivor] = cluster.holders("S")[..] else { panic!("two nodes have the stream") };
    cluster.kill(down);
    cluster.pass(30 * SECOND);
    assert_eq!(error_code(&cluster.publish(survivor, "S.a", "", "")), Some(NO_LEADER));
}

#[test]
fn a_stream_whose_only_node_is_down_is_offline_and_listed_only_as_missing() {
    let mut cluster = Cluster::formed(0, 3);
    cluster.invariants.is_disabled = true;
    let names: Vec<String> = (0..300).map(|number| format!("S{number:03}")).collect();
    for name in &names {
        cluster.create(name, json!({}));
    }
    let down = cluster.holders("S000")[0];
    let client = (down + 1) % 3;
    cluster.kill(down);
    cluster.pass(SECOND);
    assert_eq!(error_code(&cluster.api(client, "STREAM.INFO.S000", json!({}))), Some(OFFLINE));

    assert_eq!(error_code(&cluster.api(client, "CONSUMER.LIST.S000", json!({}))), Some(NO_LEADER));

    let mut listed = Vec::new();
    let mut missing = 0;
    loop {
        let page = cluster.must(client, "STREAM.LIST", json!({ "offset": listed.len() }));
        let infos = page["streams"].as_array().expect("a list");
        listed.extend(infos.iter().map(|info| info["config"]["name"].as_str().expect("a name").to_owned()));
        for name in page["missing"].as_array().into_iter().flatten() {
            listed.push(name.as_str().expect("a name").to_owned());
            missing += 1;
        }
        if page["total"].as_u64() <= Some(listed.len() as u64) {
            break;
        }
    }
    listed.sort();
    assert_eq!(listed, names);
    assert_eq!(missing, 100);

    let last = cluster.must(client, "STREAM.LIST", json!({ "offset": 100 }));
    assert_eq!(last["total"], 100 + last["streams"].as_array().expect("a list").len());
}

/// Such a node would tell an MQTT client that nothing is retained, or a caller that its task does not exist.
#[test]
fn a_node_that_counts_as_current_after_a_power_cut_knows_the_last_stream() {
    each_seed(5, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        cluster.create("S", json!({ "num_replicas": 3 }));
        cluster.all().for_each(|node| cluster.lose_power(node));
        cluster.all().for_each(|node| cluster.start(node));
        let deadline = cluster.env.now + 5 * SECOND;
        while cluster.step(deadline) {
            for streams in cluster.nodes.iter().flat_map(|node| &node.shards) {
                assert!(streams.lacks_metadata_leader() || streams.find(ACCOUNT, "S").is_some());
            }
        }
        assert!(!cluster.nodes[0].shards[0].lacks_metadata_leader());
    });
}
