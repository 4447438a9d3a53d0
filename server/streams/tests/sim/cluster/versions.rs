//! Nodes of different versions: features are negotiated, and input that a node cannot decode is not ignored.

use ringbolt_streams::{Streams, sim};
use serde_json::{Value, json};

use super::client::is_success;
use super::network::{Channel, Event};
use super::replacement::is_healthy;
use super::world::Cluster;
use crate::world::SECOND;

pub fn status(cluster: &mut Cluster, node: usize) -> Value {
    cluster.must(node, "$CLUSTER.STATUS", json!({}))
}

fn is_ready(cluster: &Cluster, node: usize) -> bool {
    cluster.nodes[node].shards.iter().map(Streams::cluster_gauges).all(|gauges| gauges.unsupported == 0)
}

#[track_caller]
pub fn assert_warned(cluster: &Cluster, text: &str) {
    assert!(cluster.env.warnings.iter().any(|line| line.contains(text)), "{:?}", cluster.env.warnings);
}

/// A node of version 0.6.0 uses a feature only while all nodes advertise it.
#[test]
fn nodes_advertise_their_version_and_all_released_features() {
    const RELEASED: &str = "clocks current_replicas local_zone group_members key_order node_health \
        private_replies tasks task_pages mqtt_outboxes winning_runs task_deletion steady_groups task_erasure \
        task_waits";
    let status = status(&mut Cluster::formed(0, 3), 0);
    assert_eq!(status["nodes"][2]["version"], env!("CARGO_PKG_VERSION"));
    assert_eq!(
        status["features"],
        json!(Vec::from_iter(RELEASED.split(' ').chain(["clock_jumps", "staged_restores"])))
    );
}

/// For some time, changes the frames that reach a node before it takes them.
fn rewrite_frames(cluster: &mut Cluster, node: usize, nanos: u64, rewrite: impl Fn(&mut Vec<u8>)) {
    let deadline = cluster.env.now + nanos;
    loop {
        for (&(to, channel), queue) in &mut cluster.env.network.queues {
            if let (true, Channel::Frames { .. }, Event::Frame(_, frame)) =
                (to == node, channel, &mut queue[0].1)
            {
                rewrite(frame);
            }
        }
        if !cluster.step(deadline) {
            return;
        }
    }
}

fn replace(frame: &mut [u8], old: &[u8], new: &[u8]) {
    while let Some(start) = frame.windows(old.len()).position(|window| window == old) {
        frame[start..start + old.len()].copy_from_slice(new);
    }
}

#[test]
fn a_node_that_cannot_decode_frames_says_so_and_is_not_ready() {
    let mut cluster = Cluster::with_stream(0, 3, json!({}));
    rewrite_frames(&mut cluster, 2, 3 * SECOND, |frame| frame[0] = 2);
    assert!(!is_ready(&cluster, 2) && is_ready(&cluster, 0));
    assert_warned(&cluster, "cannot decode a frame from server \"n");
    cluster.wait_for("the node to be ready", |cluster| is_ready(cluster, 2) && is_healthy(cluster, 2));
}

#[test]
fn a_replica_that_cannot_decode_a_command_stops_serving() {
    let mut cluster = Cluster::with_stream(0, 3, json!({ "metadata": { "ringbolt.reads": "local" } }));
    let [leader, follower] = cluster.roles("S");
    cluster.send(leader, "S.new", "", "");
    // The variant of a publish is followed by the length of its subject.
    let later_command = |frame: &mut Vec<u8>| replace(frame, b"\x00\x05S.new", b"\x7f\x05S.new");
    rewrite_frames(&mut cluster, follower, 3 * SECOND, later_command);
    assert!(!is_ready(&cluster, follower));
    assert_warned(&cluster, "cannot decode a log command of stream \"S\"");

    let inbox = cluster.call(follower, "DIRECT.GET.S", json!({ "seq": 1 }));
    rewrite_frames(&mut cluster, follower, SECOND, |frame| {
        if sim::describe_frame(frame).contains("Raft") {
            later_command(frame);
        }
    });
    assert_eq!(cluster.take(&inbox)[0].header("Nats-Sequence"), Some("1"), "the leader answers");
    cluster.converge("S", 3);
    cluster.wait_for("the node to be ready", |cluster| is_ready(cluster, follower));
}

#[test]
fn a_node_does_not_serve_a_stream_with_an_unknown_option() {
    let mut cluster = Cluster::with_stream(0, 3, json!({}));
    cluster.move_leader("S", 2);
    let stored = cluster.fill(0, "S", 3);
    if cluster.leader(super::invariants::META) == 2 {
        cluster.must(0, "$CLUSTER.STEPDOWN", json!({}));
        cluster.pass(SECOND);
    }
    let config = crate::client::stream_config("S", json!({ "num_replicas": 3, "description": "text" }));
    let inbox = cluster.call(0, "STREAM.UPDATE.S", config);
    rewrite_frames(&mut cluster, 2, 5 * SECOND, |frame| {
        if sim::describe_frame(frame).contains("Raft") {
            replace(frame, b"\"description\"", b"\"from_future\"");
        }
    });
    cluster.invariants.is_disabled = true;
    assert!(is_success(&cluster.json_answer(&inbox)));
    assert_warned(&cluster, "stream \"S\" of account \"SHOP\" has an unknown option \"from_future\"");
    cluster.pass(10 * SECOND);
    assert!(!is_ready(&cluster, 2));
    assert_ne!(cluster.leader("S"), 2);
    assert_eq!(cluster.messages(2, "S"), stored);
}

#[test]
fn a_node_with_an_unknown_metadata_record_is_not_ready() {
    let mut cluster = Cluster::formed(0, 3);
    let [_, follower] = cluster.roles(super::invariants::META);
    cluster.invariants.is_disabled = true;
    cluster.call(0, "STREAM.CREATE.S", crate::client::stream_config("S", json!({})));
    rewrite_frames(&mut cluster, follower, 3 * SECOND, |frame| {
        // A record's subject is followed by empty headers, a length of two bytes, and the record's variant.
        if let Some(start) = frame.windows(8).position(|window| window == b"\x17stream.") {
            frame[start + 24 + 3] = 0x7f;
        }
    });
    cluster.pass(5 * SECOND);
    assert!(!is_ready(&cluster, follower));
    assert_warned(&cluster, "the cluster's metadata has an unknown record");
}
