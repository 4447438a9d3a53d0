//! Standalone stores join a cluster.

use super::client::Messages;
use super::world::{Cluster, each_seed};
use crate::client::stream_config;
use crate::world::{SECOND, Sent};
use serde_json::json;

/// Runs a node alone and gives it a stream whose consumer has acknowledged the first message.
fn prepare(cluster: &mut Cluster, node: usize, name: &str) -> Messages {
    cluster.start_standalone(node);
    cluster.create(name, json!({}));
    cluster.consume(name, json!({}));
    let (stored, deliveries) = (cluster.fill(node, name, 60), cluster.pull(node, name, 1));
    assert!(cluster.acknowledge(node, &deliveries[0]));
    cluster.env.dice.pick::<fn(&mut Cluster, usize)>(&[Cluster::stop, Cluster::lose_power])(cluster, node);
    stored
}

fn raise_to_r3(cluster: &mut Cluster, name: &str) {
    cluster.retry(1, &format!("STREAM.UPDATE.{name}"), stream_config(name, json!({ "num_replicas": 3 })));
}

#[test]
fn a_standalone_store_is_raised_to_three_replicas_without_loss() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        let mut stored = prepare(&mut cluster, 0, "S");
        cluster.heal();
        let steps = cluster.env.dice.below(1000);
        cluster.steps(steps);
        cluster.reboot(0);
        cluster.form();
        stored.extend(cluster.fill(2, "S", 5));
        raise_to_r3(&mut cluster, "S");
        stored.extend(cluster.fill(2, "S", 5));
        cluster.converge("S", 3);
        cluster.wipe(0);
        assert_eq!(cluster.messages(1, "S"), stored);
        let delivered: Vec<u64> = cluster.pull(1, "S", 100).iter().map(Sent::sequence).collect();
        assert_eq!(delivered, (2..=70).collect::<Vec<u64>>());
        let id = format!("Nats-Msg-Id: {}", stored[&1][8..].trim_start_matches('0'));
        assert_eq!(cluster.publish(1, "S.a", &id, "")["duplicate"], true);
    });
}

#[test]
fn the_streams_of_two_stores_are_adopted() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        let streams = [(0, "S"), (1, "T")].map(|(node, name)| (name, prepare(&mut cluster, node, name)));
        cluster.form();
        for (name, stored) in streams {
            raise_to_r3(&mut cluster, name);
            cluster.assert_holds(name, 3, &stored);
        }
    });
}

#[test]
fn a_conflicting_stream_stays_offline_and_keeps_its_data() {
    each_seed(4, |seed| {
        let mut alone = Cluster::new(seed + 1, 1);
        let offline = prepare(&mut alone, 0, "S");
        // The conflict is one of names or of subjects.
        let (mut cluster, name) = (Cluster::formed(seed, 3), ["S", "T"][seed as usize % 2]);
        let config = json!({ "name": name, "subjects": ["S.*"], "allow_direct": true, "num_replicas": 3 });
        cluster.must(0, &format!("STREAM.CREATE.{name}"), config);
        let late = cluster.add_node();
        cluster.nodes[late].disk = alone.nodes[0].disk.clone();
        cluster.form();
        cluster.pass(3 * SECOND);
        let stored = cluster.fill(late, "S", 3);
        assert_eq!(cluster.messages(late, name), stored);
        assert_eq!(cluster.must(late, "STREAM.NAMES", json!({}))["streams"], json!([name]));
        assert!(
            cluster.env.warnings.iter().any(|line| line.contains("offline")),
            "{:?}",
            cluster.env.warnings
        );
        cluster.must(0, &format!("STREAM.DELETE.{name}"), json!({}));
        cluster.reboot(late);
        cluster.form();
        cluster.assert_holds("S", 1, &offline);
    });
}

#[test]
fn an_adopted_mirror_continues_from_its_position() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        let mut stored = prepare(&mut cluster, 0, "S");
        cluster.start_standalone(0);
        cluster.create("M", json!({ "mirror": { "name": "S" } }));
        cluster.pass(SECOND);
        cluster.stop(0);
        cluster.form();
        raise_to_r3(&mut cluster, "S");
        cluster.move_leader("S", 2);
        stored.extend(cluster.fill(1, "S", 5));
        cluster.wait_for("the mirror", |cluster| cluster.messages(1, "M") == stored);
    });
}

#[test]
fn an_interest_stream_keeps_messages_for_a_mirror_that_is_adopted_later() {
    each_seed(2, |seed| {
        let mut alone = Cluster::new(seed + 1, 1);
        alone.start_standalone(0);
        alone.create("S", json!({ "retention": "interest" }));
        alone.create("M", json!({ "mirror": { "name": "S" } }));
        alone.stop(0);
        let mut cluster = Cluster::formed(seed, 3);
        cluster.create("M", json!({}));
        let late = cluster.add_node();
        cluster.nodes[late].disk = alone.nodes[0].disk.clone();
        cluster.form();
        cluster.pass(3 * SECOND);
        let stored = cluster.fill(late, "S", 3);
        cluster.must(0, "STREAM.DELETE.M", json!({}));
        cluster.pass(5 * SECOND);
        assert_eq!(cluster.messages(1, "M"), stored);
        assert!(cluster.messages(1, "S").is_empty());
    });
}

/// `crate::upgrade` cuts the upgrade of a standalone store at each write.
#[test]
fn a_format_1_store_that_loses_power_while_it_joins_keeps_its_messages() {
    let disks = ["store-stopped", "store-killed"].map(crate::upgrade::fixture);
    each_seed(2, |seed| {
        let [mut alone, mut cluster] = [1, 3].map(|nodes| {
            let mut cluster = Cluster::new(seed, nodes);
            cluster.nodes[0].disk = disks[seed as usize % 2].clone();
            for node in &mut cluster.nodes {
                (node.settings.sizes, node.skew.unix) = (Default::default(), crate::upgrade::RECORDED);
            }
            cluster
        });
        alone.start_standalone(0);
        let before = alone.must(0, "STREAM.INFO.ORDERS_A", json!({}));
        cluster.heal();
        for operations in 0..12 {
            let limit = cluster.nodes[0].disk_operations + operations;
            cluster.run_until(SECOND, |cluster| cluster.nodes[0].disk_operations >= limit);
            cluster.reboot(0);
        }
        let mut config = before["config"].clone();
        config["num_replicas"] = 3.into();
        cluster.form();
        cluster.retry(1, "STREAM.UPDATE.ORDERS_A", config);
        cluster.converge("ORDERS_A", 3);
        cluster.wipe(0);
        assert_eq!(cluster.retry(1, "STREAM.INFO.ORDERS_A", json!({}))["state"], before["state"]);
    });
}
