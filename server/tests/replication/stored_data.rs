//! A store of version 0.1.0 joins a cluster whole, and recorded stores of a cluster open whole.

use super::support::{Cluster, RINGBOLT, await_replicas};
use crate::harness::nats::Nats;
use crate::harness::server::await_some;
use crate::streams::released_customers::{
    FingerprintTables, assert_customers_resume, assert_pauses_hold, assert_schedules_depend_on_their_author,
};
use crate::streams::released_data::{assert_recorded_answers, assert_work_resumes, unpack};
use crate::streams::released_fleet::{West, assert_fleet_resumes};
use crate::streams::released_tasks::assert_later_clock_applies;
use crate::streams::released_unfinished::{assert_erasure_is_pending, assert_unfinished_work_ends};
use serde_json::Value;
use tempfile::TempDir;

fn records(cluster: &Cluster) -> Vec<Value> {
    let text =
        std::fs::read_to_string(cluster.folder.path().join("answers.jsonl")).expect("recorded answers");
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

/// Calls `visit` with a client of the last node and the recorded configuration of each stream.
fn each_stream(cluster: &Cluster, visit: impl Fn(&mut Nats, &str, &Value)) {
    for record in records(cluster) {
        if let Some(name) = record["call"].as_str().and_then(|call| call.strip_prefix("STREAM.INFO.")) {
            let mut client = Nats::connect(cluster.node(2), record["user"].as_str().expect("a user"));
            visit(&mut client, name, &record["answer"]["config"]);
        }
    }
}

fn await_recorded_replicas(cluster: &Cluster) {
    each_stream(cluster, |client, name, config| {
        await_replicas(client, name, config["num_replicas"].as_u64().expect("a count") as usize);
    });
}

#[test]
fn standalone_store_is_raised_to_three_replicas_and_outlives_its_node() {
    let folder = unpack("0.1.0/store-killed");
    let directory = folder.path().to_owned();
    std::fs::rename(directory.join("store"), directory.join("n0")).expect("a store");
    let mut cluster = Cluster::start_in(folder, RINGBOLT, 3, "include access.conf");
    cluster.await_nodes(3);
    await_recorded_replicas(&cluster);
    assert_recorded_answers(cluster.node(2), &directory);

    let raise = |mut record: Value| {
        if record["answer"].get("state").is_some() {
            record["answer"]["config"]["num_replicas"] = 3.into();
        }
        format!("{record}\n")
    };
    let raised: String = records(&cluster).into_iter().map(raise).collect();
    std::fs::write(directory.join("answers.jsonl"), raised).expect("a writable directory");
    each_stream(&cluster, |client, name, config| {
        assert_eq!(
            client.api(&format!("STREAM.UPDATE.{name}"), &config.to_string())["error"],
            Value::Null,
            "{name}"
        );
    });
    await_recorded_replicas(&cluster);

    cluster.kill(0);
    each_stream(&cluster, |client, name, _| {
        await_some(name, || client.try_api(&format!("STREAM.INFO.{name}"), "")?.get("state").map(drop));
    });
    cluster.await_nodes(2);
    assert_recorded_answers(cluster.node(2), &directory);
    for tag in ["A", "B"] {
        assert_work_resumes(&mut Nats::connect(cluster.node(2), "shop"), tag);
    }
}

#[test]
fn stores_of_a_killed_cluster_open_whole() {
    assert_cluster_opens("cluster-1/stores-killed", "include access.conf");
}

#[test]
fn encrypted_stores_of_a_killed_0_2_0_cluster_open_whole() {
    let configuration = "include access.conf\nringbolt { streams_key: fixture }";
    assert_cluster_opens("0.2.0/cluster-encrypted-killed", configuration);
}

#[test]
fn encrypted_stores_of_a_killed_0_3_0_cluster_open_whole() {
    let configuration = r#"include access.conf
        mqtt { listen: "127.0.0.1:-1" }
        ringbolt { streams_key: fixture, mqtt_session_expiry_max: "1000000h" }"#;
    let cluster = assert_cluster_opens("0.3.0/cluster-encrypted-killed", configuration);
    for stream in ["TASKS", "GROUP_task-A", "GROUP_task-B", "$MQTT"] {
        await_replicas(&mut Nats::connect(cluster.node(0), "fleet"), stream, 3);
    }
    for (node, tag) in [(0, "A"), (2, "B")] {
        assert_fleet_resumes(cluster.node(node), &cluster.mqtt_address(node), tag);
    }
}

#[test]
fn encrypted_stores_of_a_killed_0_4_0_cluster_open_whole() {
    assert_region_resumes("0.4.0/cluster-encrypted-killed");
}

#[test]
fn encrypted_stores_of_a_killed_0_5_0_cluster_open_whole() {
    assert_region_with_customers_resumes("0.5.0/cluster-encrypted-killed");
}

#[test]
fn encrypted_stores_of_a_killed_0_6_0_cluster_open_whole() {
    assert_region_with_customers_resumes("0.6.0/cluster-encrypted-killed");
}

fn assert_region_with_customers_resumes(fixture: &str) {
    let stores = unpack(fixture);
    for node in ["n0", "n1", "n2"] {
        FingerprintTables::find(&stores.path().join(node));
    }
    let cluster = assert_region_resumes(fixture);
    assert_customers_resume(cluster.node(1), &["A", "B"]);
    assert_schedules_depend_on_their_author(&[0, 1, 2].map(|node| cluster.node(node)), cluster.folder.path());
}

fn assert_region_resumes(fixture: &str) -> Cluster {
    let west = West::start();
    let configuration = format!(
        r#"include access.conf
        mqtt {{ listen: "127.0.0.1:-1" }}
        gateway {{ name: test, listen: "127.0.0.1:-1", gateways: [{{ name: west, url: "nats://{}" }}] }}
        ringbolt {{ streams_key: fixture, mqtt_session_expiry_max: "1000000h" }}"#,
        west.gateway
    );
    let cluster = assert_cluster_opens(fixture, &configuration);
    await_fleet_replicas(&cluster);
    west.assert_peer_resumes(cluster.node(0), &cluster.mqtt_address(0), cluster.folder.path(), &["A", "B"]);
    cluster
}

#[test]
fn stores_keep_the_later_of_two_disputed_clocks() {
    for stores in ["0.4.0/disputed-clocks", "0.5.0/disputed-clocks", "0.6.0/disputed-clocks"].map(unpack) {
        assert_later_clock_applies(start_fleet(stores, "").node(2));
    }
}

#[test]
fn pauses_in_the_stores_of_a_killed_cluster_hold() {
    for stores in ["0.5.0/pauses", "0.6.0/pauses"].map(unpack) {
        let cluster = start_fleet(stores, "");
        assert_pauses_hold(cluster.node(0), &cluster.folder.path().join("cluster.jsonl"));
    }
}

/// The last node was down when the others erased a task.
#[test]
fn unfinished_work_in_the_stores_of_a_killed_0_6_0_cluster_ends() {
    let stores = unpack("0.6.0/unfinished");
    let behind = stores.path().join("n2");
    assert_erasure_is_pending(&behind);
    let cluster = start_fleet(stores, r#"leafnodes { listen: "127.0.0.1:-1" }"#);
    let leaf = cluster.logged_address(0, "Listening for leafnode connections on ");
    assert_unfinished_work_ends(cluster.node(0), &leaf, &behind);
}

fn start_fleet(stores: TempDir, configuration: &str) -> Cluster {
    let cluster = Cluster::start_in(stores, RINGBOLT, 3, &format!("include access.conf\n{configuration}"));
    cluster.await_nodes(3);
    await_fleet_replicas(&cluster);
    cluster
}

fn await_fleet_replicas(cluster: &Cluster) {
    let mut client = Nats::connect(cluster.node(0), "fleet");
    let names =
        await_some("the streams", || client.try_api("STREAM.NAMES", "")?["streams"].as_array().cloned());
    for name in names {
        await_replicas(&mut client, name.as_str().expect("a name"), 3);
    }
}

fn assert_cluster_opens(fixture: &str, configuration: &str) -> Cluster {
    let cluster = Cluster::start_in(unpack(fixture), RINGBOLT, 3, configuration);
    cluster.await_nodes(3);
    await_recorded_replicas(&cluster);
    assert_recorded_answers(cluster.node(2), cluster.folder.path());
    assert_work_resumes(&mut Nats::connect(cluster.node(2), "shop"), "A");
    cluster
}
