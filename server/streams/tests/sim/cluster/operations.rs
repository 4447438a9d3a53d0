//! Operator requests, placement, and what clients see of a degraded cluster.

use super::client::{NO_LEADER, error_code, is_success, node_named, status};
use super::invariants::META;
use super::world::{Cluster, each_seed};
use crate::client::stream_config;
use crate::world::{MILLISECOND, SECOND};
use ringbolt_streams::{Mode, NodeLoad};
use serde_json::{Value, json};

fn peer(node: usize) -> Value {
    json!({ "peer": format!("n{node}") })
}

fn entry_for(list: &Value, node: usize) -> Value {
    let mut entries = list.as_array().into_iter().flatten();
    entries.find(|entry| node_named(&entry["name"]) == Some(node)).cloned().unwrap_or_default()
}

#[test]
fn a_step_down_moves_leadership_to_the_preferred_node() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.consume("S", json!({}));
        for (name, words) in [
            ("S", "STREAM.LEADER.STEPDOWN.S"),
            ("S", "CONSUMER.LEADER.STEPDOWN.S.C"),
            (META, "$CLUSTER.STEPDOWN"),
        ] {
            cluster.converge(name, 3);
            let [old, client] = cluster.roles(name);
            assert!(
                error_code(&cluster.api(client, words, json!({ "placement": { "preferred": "x" } })))
                    .is_some()
            );
            cluster.must(client, words, json!({}));
            cluster.pass(200 * MILLISECOND);
            assert_ne!(cluster.leader(name), old);
            cluster.must(client, words, json!({ "placement": { "preferred": format!("n{old}") } }));
            cluster.pass(200 * MILLISECOND);
            assert_eq!(cluster.leader(name), old);
        }
    });
}

#[test]
fn a_leader_change_ends_waiting_pulls_and_keeps_consumers_in_memory() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.consume("S", json!({}));
        let config = json!({ "ack_policy": "none", "mem_storage": true, "num_replicas": 1 });
        cluster.must(0, "CONSUMER.CREATE.S.E", json!({ "stream_name": "S", "config": config }));
        let [old, new] = cluster.roles("S");
        let pulls = [old, new].map(|node| cluster.call(node, "CONSUMER.MSG.NEXT.S.C", json!({ "batch": 1 })));
        cluster.pass(50 * MILLISECOND);
        cluster.move_leader("S", new);
        for inbox in pulls {
            assert!(cluster.answer(&inbox).is_some_and(|it| it.headers.contains("409 Leadership Change")));
        }
        cluster.move_leader("S", old);
        assert_eq!(cluster.must(old, "CONSUMER.NAMES.S", json!({}))["consumers"], json!(["C", "E"]));
    });
}

#[test]
fn only_the_leader_pushes_and_republishes() {
    each_seed(2, |seed| {
        let mut cluster =
            Cluster::with_stream(seed, 3, json!({ "republish": { "src": "S.>", "dest": "copy.>" } }));
        cluster.consume("S", json!({ "deliver_subject": "pushed" }));
        for node in cluster.all() {
            cluster.move_leader("S", node);
            cluster.publish(node, "S.a", "", "hello");
            cluster.pass(SECOND);
            let pushed = cluster.take("pushed");
            assert_eq!((pushed.len(), cluster.take("copy.a").len()), (1, 1));
            assert!(cluster.acknowledge(0, &pushed[0]));
        }
    });
}

#[test]
fn messages_expire_on_all_replicas_of_an_idle_stream_after_a_failover() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "max_age": 5 * SECOND }));
        cluster.fill(0, "S", 5);
        let leader = cluster.leader("S");
        cluster.reboot(leader);
        cluster.pass(9 * SECOND);
        assert!(!cluster.nodes.iter().flat_map(|node| node.describe("S")).any(|line| line.starts_with("S.")));
        cluster.assert_holds("S", 3, &Default::default());
    });
}

#[test]
fn a_node_that_shuts_down_hands_over_leadership() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.pass(100 * MILLISECOND + seed / 2 % 2 * 3 * SECOND);
        let name = ["S", META][seed as usize % 2];
        let (leader, start) = (cluster.leader(name), cluster.env.now);
        cluster.stop(leader);
        cluster.leader(name);
        assert!(cluster.env.now - start < 140 * MILLISECOND, "it took {} ns", cluster.env.now - start);
    });
}

#[test]
fn a_minority_refuses_writes_and_serves_r1_streams_and_local_reads() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.consume("S", json!({}));
        cluster.create("LOCAL", json!({ "num_replicas": 3, "metadata": { "ringbolt.reads": "local" } }));
        cluster.create("ONE", json!({}));
        let (node, stored) = (cluster.holders("ONE")[0], cluster.fill(0, "LOCAL", 3));
        cluster.pass(3 * SECOND);
        cluster.isolate(&[node]);
        if seed % 2 == 1 {
            cluster.stop(node);
            cluster.start(node);
        }
        cluster.pass(2 * SECOND);
        assert_eq!(error_code(&cluster.publish(node, "S.a", "", "")), Some(NO_LEADER));
        assert_eq!(
            error_code(&cluster.api(node, "STREAM.CREATE.T", json!({ "name": "T" }))),
            Some(NO_LEADER)
        );
        for (subject, body) in [("$JS.API.DIRECT.GET.S.S.a", ""), ("$JS.API.CONSUMER.MSG.NEXT.S.C", "1")] {
            let inbox = cluster.send(node, subject, "", body);
            assert_eq!(cluster.answer(&inbox).as_ref().and_then(status), Some(503), "{subject}");
        }
        assert_eq!(cluster.publish(node, "ONE.a", "", "")["seq"], 1);
        assert_eq!(cluster.messages(node, "LOCAL"), stored);
        assert_eq!(cluster.must(node, "$CLUSTER.STATUS", json!({}))["leader"], Value::Null);
        assert_eq!(cluster.must((node + 1) % 3, "STREAM.LIST", json!({}))["missing"], json!(["ONE"]));
    });
}

#[test]
fn status_and_stream_info_show_load_and_a_dead_node() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.nodes[1].shards[0].set_load(NodeLoad { cpu_percent: 42, ..NodeLoad::default() });
        cluster.kill(2);
        cluster.fill(0, "S", 3);
        cluster.wait_for("the failure detector", |it| it.nodes[0].shards[0].is_node_down(it.nodes[2].id));
        cluster.pass(2 * SECOND);
        let nodes = cluster.must(0, "$CLUSTER.STATUS", json!({}))["nodes"].take();
        assert!(
            entry_for(&nodes, 1)["cpu_percent"] == 42 && entry_for(&nodes, 2)["online"] == false,
            "{nodes}"
        );
        let dead = entry_for(&cluster.must(0, "STREAM.INFO.S", json!({}))["cluster"]["replicas"], 2);
        assert!(
            dead["current"] == false && dead["offline"] == true && dead["lag"].as_u64() > Some(0),
            "{dead}"
        );
        assert!(cluster.gauge(|gauges| gauges.under_replicated) >= 1);
        cluster.form();
        cluster.wait_for("clean gauges", |it| it.gauge(|all| all.under_replicated + all.nodes_down) == 0);
    });
}

#[test]
fn a_repair_finds_no_loss_in_a_stream_that_has_left_its_node_and_returned() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        // Both replicas must stay in the write-ahead log.
        cluster.nodes.iter_mut().for_each(|node| node.settings.sizes = Default::default());
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 1 }));
        let mut stored = cluster.fill(0, "S", 10);
        let home = cluster.holders("S")[0];
        cluster.must(0, "STREAM.PEER.REMOVE.S", peer(home));
        cluster.wait_for("the move", |it| !it.holders("S").contains(&home));
        cluster.must(0, "STREAM.UPDATE.S", stream_config("S", json!({ "num_replicas": 3 })));
        cluster.converge("S", 3);
        stored.extend(cluster.fill(0, "S", 10));
        cluster.kill(home);
        for volume in cluster.recover(home, Mode::Repair) {
            assert!(volume.findings.is_empty(), "{:?}", volume.findings);
        }
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn a_removed_peer_is_replaced_whether_it_is_up_or_down() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::formed(seed, 4);
        cluster.create("S", json!({ "num_replicas": 3 }));
        let (mut stored, leader) = (cluster.fill(0, "S", 30), cluster.leader("S"));
        let victim = cluster.voters("S").into_iter().find(|&node| (node == leader) == (seed & 1 == 0));
        let (victim, client) = victim.map(|node| (node, (node + 1) % 4)).expect("there are three voters");
        if seed & 2 == 0 {
            cluster.kill(victim);
            cluster.pass(2 * SECOND);
        }
        let (words, members) =
            if seed & 4 == 0 { ("STREAM.PEER.REMOVE.S", 4) } else { ("$CLUSTER.REMOVE", 3) };
        assert!(error_code(&cluster.api(client, words, peer(9))).is_some());
        cluster.must(client, words, peer(victim));
        stored.extend(cluster.fill(client, "S", 5));
        cluster.wait_for("a replacement", |it| it.is_replicated("S", 3) && !it.voters("S").contains(&victim));
        cluster.heal();
        cluster.pass(2 * SECOND);
        cluster.converge(META, members);
        cluster.converge("S", 3);
        assert!(!cluster.voters("S").contains(&victim));
        assert_eq!(cluster.messages(client, "S"), stored);
    });
}

#[test]
fn removing_a_live_node_moves_its_r1_streams() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::formed(seed, 4);
        cluster.create("S", json!({ "storage": (["file", "memory"][seed as usize % 2]) }));
        let (stored, old) = (cluster.fill(0, "S", 30), cluster.holders("S")[0]);
        cluster.must(0, "$CLUSTER.REMOVE", json!({ "peer_id": cluster.nodes[old].id.to_string() }));
        cluster.wait_for("the node to be empty", |cluster| {
            let status = cluster.must((old + 1) % 4, "$CLUSTER.STATUS", json!({}));
            entry_for(&status["nodes"], old)["replicas"].as_u64().unwrap_or(0) == 0
        });
        cluster.wipe(old);
        cluster.assert_holds("S", 1, &stored);
    });
}

#[test]
fn every_node_can_be_wiped_in_turn() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let stored = cluster.fill(0, "S", 50);
        for node in cluster.all() {
            cluster.wipe(node);
            cluster.form();
            cluster.assert_holds("S", 3, &stored);
        }
    });
}

#[test]
fn placement_follows_tags_zones_and_the_unique_tag() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 5);
        for (node, (zone, disk)) in cluster.nodes.iter_mut().zip([
            ("a", "ssd"),
            ("a", "ssd"),
            ("a", "ssd"),
            ("b", "hdd"),
            ("c", "tape"),
        ]) {
            (node.cluster.zone, node.cluster.tags) = (zone.into(), vec![disk.into(), format!("az:{zone}")]);
            node.cluster.unique_tag = ["", "az:"][seed as usize % 2].into();
        }
        cluster.form();
        for name in ["A", "B", "C"] {
            cluster.create(name, json!({ "num_replicas": 3 }));
            assert_eq!(cluster.holders(name)[1..], [3, 4]);
        }
        let placed = |name, count: usize, placement: Value| {
            stream_config(name, json!({ "num_replicas": count, "placement": placement }))
        };
        let answer = cluster.api(0, "STREAM.CREATE.D", placed("D", 3, json!({ "tags": ["ssd"] })));
        assert_eq!(error_code(&answer), (seed % 2 == 1).then_some(10005));
        for placement in [json!({ "tags": ["gpu"] }), json!({ "cluster": "other" })] {
            assert_eq!(
                error_code(&cluster.api(0, "STREAM.CREATE.S", placed("S", 1, placement))),
                Some(10005)
            );
        }
        cluster.create("S", placed("S", 1, json!({ "cluster": "test", "tags": ["hdd"] })));
        assert_eq!(cluster.holders("S"), [3]);
        let stored = cluster.fill(0, "S", 5);
        cluster.must(0, "STREAM.UPDATE.S", placed("S", 1, json!({ "tags": ["tape"] })));
        cluster.wait_for("the move", |cluster| cluster.holders("S") == [4]);
        cluster.assert_holds("S", 1, &stored);
    });
}

#[test]
fn balancing_spreads_leaders_evenly() {
    each_seed(2, |seed| {
        let (mut cluster, names) = (Cluster::formed(seed, 3), ["A", "B", "C", "D", "E", "F"]);
        for name in names {
            cluster.create(name, json!({ "num_replicas": 3 }));
            cluster.move_leader(name, 0);
        }
        cluster.pass(2 * SECOND);
        cluster.must(1, "$CLUSTER.BALANCE", json!({}));
        cluster.wait_for("two leaders on each node", |cluster| {
            let leaders = names.map(|name| cluster.leader(name));
            cluster.all().all(|node| leaders.iter().filter(|&&leader| leader == node).count() == 2)
        });
    });
}

#[test]
fn forced_recovery_restores_service_from_one_survivor() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let mut stored = cluster.fill(0, "S", 20);
        cluster.converge("S", 3);
        for words in ["$CLUSTER.RECOVER", "$CLUSTER.RECOVER.S"] {
            assert!(error_code(&cluster.api(0, words, json!({}))).is_some(), "{words} with a leader");
        }
        (1..3).for_each(|node| cluster.wipe(node));
        cluster.pass(10 * SECOND);
        cluster.must(0, "$CLUSTER.RECOVER", json!({}));
        (1..3).for_each(|node| drop(cluster.retry(0, "$CLUSTER.REMOVE", peer(node))));
        cluster.must(0, "$CLUSTER.RECOVER.S", json!({}));
        stored.extend(cluster.fill(0, "S", 5));
        if seed % 2 == 1 {
            cluster.reboot(0);
        }
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn different_clusters_never_merge() {
    each_seed(2, |seed| {
        let mut other = Cluster::with_stream(!seed, 2, json!({}));
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let (foreign, own) = (other.fill(0, "S", 7), cluster.fill(0, "S", 3));
        other.all().for_each(|node| other.kill(node));
        cluster.nodes.append(&mut other.nodes);
        cluster.invariants.is_disabled = true;
        cluster.heal();
        cluster.pass(5 * SECOND);
        assert_eq!((cluster.messages(0, "S"), cluster.messages(4, "S")), (own, foreign));
        assert_eq!([0, 4].map(|node| cluster.nodes[node].shards[0].available_nodes()), [3, 2]);
    });
}

#[test]
fn no_cluster_forms_before_all_routes_have_answered() {
    let mut cluster = Cluster::new(0, 3);
    (0..2).for_each(|node| cluster.start(node));
    assert!(!cluster.run_until(5 * SECOND, |cluster| cluster.current_leader(META).is_some()));
    assert_eq!(error_code(&cluster.api(0, "STREAM.CREATE.S", json!({ "name": "S" }))), Some(NO_LEADER));
    cluster.form();
}

#[test]
fn a_replicated_stream_cannot_persist_asynchronously() {
    let mut cluster = Cluster::formed(0, 3);
    let config = |count: usize| json!({ "name": "S", "num_replicas": count, "persist_mode": "async" });
    assert!(error_code(&cluster.api(0, "STREAM.CREATE.S", config(3))).is_some());
    assert!(is_success(&cluster.api(0, "STREAM.CREATE.S", config(1))));
    assert!(error_code(&cluster.api(0, "STREAM.UPDATE.S", config(3))).is_some());
}

#[test]
fn nodes_that_return_after_a_forced_recovery_follow_the_survivor() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let mut stored = cluster.fill(0, "S", 5);
        cluster.converge("S", 3);
        cluster.isolate(&[0]);
        cluster.fill(1, "S", 5);
        (1..3).for_each(|node| cluster.kill(node));
        cluster.pass(10 * SECOND);
        // The recovery gives up entries, so their indexes are used again.
        cluster.invariants.is_disabled = true;
        cluster.must(0, "$CLUSTER.RECOVER", json!({}));
        cluster.retry(0, "$CLUSTER.RECOVER.S", json!({}));
        stored.extend(cluster.fill(0, "S", 2));
        cluster.form();
        cluster.assert_holds("S", 3, &stored);
    });
}
