//! The health of a node: how it is reported, and how it affects the placement of new streams.

use super::invariants::META;
use super::replacement::is_healthy;
use super::versions::{assert_warned, status};
use super::world::{Cluster, each_seed};
use crate::world::SECOND;
use serde_json::json;

/// Waits until `observer` lists a node as unhealthy, with this problem.
#[track_caller]
pub fn await_problem(cluster: &mut Cluster, observer: usize, node: usize, problem: &str) {
    cluster.wait_for(problem, |cluster| {
        let listed = &status(cluster, observer)["nodes"][node];
        let problems = listed["problems"].as_array();
        listed["healthy"] == false && problems.is_some_and(|all| all.iter().any(|it| it["name"] == problem))
    });
}

fn await_health(cluster: &mut Cluster, node: usize) {
    cluster.wait_for("a healthy node", |cluster| {
        let listed = status(cluster, 0)["nodes"][node].take();
        is_healthy(cluster, node) && listed["healthy"] == true && listed["problems"] == json!([])
    });
}

#[test]
fn new_streams_avoid_a_node_whose_disk_is_full_or_stalled() {
    each_seed(8, |seed| {
        let mut cluster = Cluster::formed(seed, 4);
        let victim = seed as usize / 2 % 4;
        let client = (victim + 1) % 4;
        let problem = if seed % 2 == 0 {
            cluster.create("FILL", json!({ "num_replicas": 4 }));
            cluster.nodes[victim].disk.capacity = Some(cluster.nodes[victim].disk.used());
            for _ in 0..40 {
                cluster.fill(client, "FILL", 20);
            }
            "disk_full"
        } else {
            // Nothing shows the stall before the first write.
            cluster.nodes[victim].is_disk_hung = true;
            "disk_stalled"
        };
        for number in 0..8 {
            let name = format!("S{number}");
            let replicas = [1, 3][number % 2];
            let config = crate::client::stream_config(&name, json!({ "num_replicas": replicas }));
            cluster.must(client, &format!("STREAM.CREATE.{name}"), config);
            cluster.fill(client, &name, 1);
            assert!(number < 2 || !cluster.holders(&name).contains(&victim), "{name} is on the victim");
        }
        await_problem(&mut cluster, client, victim, problem);
        assert!(!is_healthy(&cluster, victim));
        assert_warned(&cluster, &format!("server \"n{victim}\" is unhealthy"));
        cluster.heal();
        await_health(&mut cluster, victim);
    });
}

#[test]
fn a_node_with_a_stalled_disk_hands_over_its_idle_streams() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.pass(3 * SECOND);
        let [leader, other] = cluster.roles("S");
        cluster.nodes[leader].is_disk_hung = true;
        cluster.must(
            other,
            "STREAM.CREATE.T",
            crate::client::stream_config("T", json!({ "num_replicas": 3 })),
        );
        cluster.pass(6 * SECOND);
        assert_ne!(cluster.leader("S"), leader);
    });
}

#[test]
fn a_stalled_node_delays_the_other_replicas_of_a_new_stream_only_once() {
    each_seed(24, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let [leader, stalled] = cluster.roles(META);
        cluster.nodes[stalled].is_disk_hung = true;
        let start = cluster.env.now;
        let config = crate::client::stream_config("S", json!({ "num_replicas": 3 }));
        cluster.must(leader, "STREAM.CREATE.S", config);
        assert!(cluster.env.now - start < 4 * SECOND, "it took {} ns", cluster.env.now - start);
    });
}

#[test]
fn a_leader_with_outdated_metadata_gives_way() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [controller, outdated, other] = cluster.roles(META);
        cluster.move_leader("S", other);
        cluster.env.network.held.insert((controller, outdated));
        let config = crate::client::stream_config("S", json!({ "num_replicas": 3, "max_msgs": 50 }));
        cluster.retry(other, "STREAM.UPDATE.S", config);
        cluster.pass(SECOND / 10);
        cluster.must(
            other,
            "STREAM.LEADER.STEPDOWN.S",
            json!({ "placement": { "preferred": format!("n{outdated}") } }),
        );
        cluster.pass(SECOND / 10);
        assert!(cluster.nodes[outdated].view("S").is_some_and(|view| view.is_leader));
        cluster.pass(6 * SECOND);
        assert_warned(&cluster, "metadata is outdated");
        assert_eq!(cluster.fill(other, "S", 1).len(), 1);
    });
}

#[test]
fn an_idle_leader_with_a_full_disk_repeats_a_failed_transfer() {
    each_seed(4, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, successor] = cluster.roles("S");
        cluster.env.network.held.insert((leader, successor));
        let placement = json!({ "placement": { "preferred": format!("n{successor}") } });
        cluster.must(leader, "STREAM.LEADER.STEPDOWN.S", placement);
        cluster.nodes[successor].is_paused = true;
        cluster.pass(SECOND / 4);
        cluster.kill(successor);
        cluster.heal();
        cluster.nodes[leader].disk.capacity = Some(0);
        // The message is too large for the space that the log has reserved.
        cluster.send(leader, "S.last", "", &"x".repeat(256 << 10));
        cluster.pass(5 * SECOND);
        assert_ne!(cluster.leader("S"), leader);
    });
}

#[test]
fn a_follower_that_gets_no_entries_is_not_healthy() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        let [leader, follower] = cluster.roles("S");
        cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, follower));
        cluster.env.network.congested.insert((leader, follower));
        cluster.fill(leader, "S", 1);
        await_problem(&mut cluster, leader, follower, "lagging");
        assert!(!is_healthy(&cluster, follower));
        cluster.heal();
        await_health(&mut cluster, follower);
    });
}

#[test]
fn a_removed_node_that_starts_with_its_old_store_says_that_it_needs_an_empty_one() {
    let mut cluster = Cluster::formed(0, 4);
    cluster.stop(3);
    cluster.retry(0, "$CLUSTER.REMOVE", json!({ "peer": "n3" }));
    cluster.pass(2 * SECOND);
    cluster.start(3);
    cluster.pass(5 * SECOND);
    assert_warned(&cluster, "empty store");
    assert!(!is_healthy(&cluster, 3));
}

#[test]
fn a_restart_with_an_earlier_clock_causes_no_extra_gossip() {
    let gossip_after_restart = |down_nanos: u64, back_nanos: u64| {
        let mut cluster = Cluster::formed(1, 3);
        cluster.pass(5 * SECOND);
        cluster.stop(2);
        cluster.pass(down_nanos);
        cluster.nodes[2].skew.unix -= back_nanos;
        cluster.start(2);
        cluster.env.network.captured = Some(Vec::new());
        cluster.pass(15 * SECOND);
        let frames = cluster.env.network.captured.take().expect("frames are captured");
        let count = |frame: &Vec<u8>| ringbolt_streams::sim::describe_frame(frame).matches("Gossip").count();
        frames.iter().map(count).sum::<usize>()
    };
    for down_nanos in [0, 12 * SECOND] {
        let usual = gossip_after_restart(down_nanos, 0);
        let stepped = gossip_after_restart(down_nanos, 3600 * SECOND);
        assert!(stepped <= usual + usual / 4, "{stepped} packets instead of {usual}");
    }
}
