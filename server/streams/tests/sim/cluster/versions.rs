//! Nodes of different versions: features are negotiated, and input that a node cannot decode is not ignored.

use ringbolt_streams::{Streams, sim};
use serde_json::{Value, json};

use super::client::is_success;
use super::network::{Channel, Event};
use super::replacement::is_healthy;
use super::world::{Cluster, each_seed};
use crate::clock_steps::HOUR;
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

fn restart_as(cluster: &mut Cluster, node: usize, is_old: bool) {
    if cluster.is_up(node) {
        cluster.stop(node);
    }
    cluster.nodes[node].is_old = is_old;
    cluster.start(node);
    cluster.wait_for("a healthy node", |cluster| is_healthy(cluster, node));
    cluster.pass(SECOND);
}

#[test]
fn a_feature_is_used_only_while_every_node_has_it() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.nodes.iter_mut().for_each(|node| node.is_old = true);
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 3 }));
        let mut stored = cluster.fill(0, "S", 3);
        for (node, is_old) in [(0, false), (1, false), (1, true), (1, false)] {
            cluster.env.network.captured = Some(Vec::new());
            restart_as(&mut cluster, node, is_old);
            stored.extend(cluster.fill(node, "S", 3));
            assert_eq!(status(&mut cluster, 0)["features"], json!([]));
            let frames = cluster.env.network.captured.take().expect("frames are captured");
            assert!(frames.iter().all(|frame| !sim::describe_frame(frame).contains("Current")));
        }
        let nodes = status(&mut cluster, 0)["nodes"].take();
        assert_eq!(
            [&nodes[1]["version"], &nodes[2]["version"]],
            [&json!(env!("CARGO_PKG_VERSION")), &Value::Null]
        );

        restart_as(&mut cluster, 2, false);
        assert_eq!(
            status(&mut cluster, 0)["features"],
            json!([
                "clocks",
                "current_replicas",
                "local_zone",
                "group_members",
                "key_order",
                "node_health",
                "private_replies",
                "tasks",
                "task_pages",
                "mqtt_outboxes",
                "winning_runs",
                "task_deletion",
                "steady_groups",
                "task_erasure",
                "task_waits"
            ])
        );
        restart_as(&mut cluster, 2, true);
        assert_eq!(status(&mut cluster, 0)["features"], json!([]));
        cluster.assert_holds("S", 3, &stored);
    });
}

#[test]
fn ordered_consumers_are_refused_while_a_node_would_ignore_the_order() {
    let mut cluster = Cluster::new(0, 3);
    cluster.nodes[2].is_old = true;
    cluster.form();
    cluster.create("S", json!({ "num_replicas": 3 }));
    let body =
        crate::client::consumer_config("S", json!({ "metadata": { "ringbolt.ordered_by": "subject" } }));
    assert!(cluster.api(0, "CONSUMER.CREATE.S.C", body.clone()).to_string().contains("later version"));
    restart_as(&mut cluster, 2, false);
    assert!(is_success(&cluster.retry(0, "CONSUMER.CREATE.S.C", body)));
}

#[test]
fn an_ordered_group_pauses_while_a_node_is_rolled_back() {
    let mut cluster = Cluster::formed(0, 3);
    cluster.create("GROUP_w", json!({ "num_replicas": 3, "retention": "workqueue" }));
    let config = json!({
        "durable_name": "members", "deliver_subject": "$GROUP.w", "deliver_group": "w;ack;durable",
        "ack_policy": "explicit", "ack_wait": 20 * SECOND, "metadata": { "ringbolt.ordered_by": "subject" },
    });
    cluster.retry(
        0,
        "CONSUMER.CREATE.GROUP_w.members",
        json!({ "stream_name": "GROUP_w", "config": config }),
    );
    cluster.move_leader("GROUP_w", 0);
    cluster.publish(0, "GROUP_w.a", "", "");
    assert!(cluster.answer("$GROUP.w").is_some());
    restart_as(&mut cluster, 2, true);
    cluster.publish(0, "GROUP_w.b", "", "");
    cluster.pass(30 * SECOND);
    assert_eq!(cluster.take("$GROUP.w"), []);
    restart_as(&mut cluster, 2, false);
    cluster.pass(2 * SECOND);
    assert_eq!(cluster.take("$GROUP.w").len(), 2);
}

#[test]
fn no_clock_command_is_logged_while_an_old_member_is_down() {
    for is_old in [true, false] {
        let mut cluster = Cluster::new(0, 3);
        cluster.nodes[2].is_old = is_old;
        cluster.form();
        cluster.create("S", json!({ "num_replicas": 3 }));
        cluster.kill(2);
        (0..2).for_each(|node| cluster.reboot(node));
        cluster.fill(0, "S", 1);
        cluster.nodes.iter_mut().for_each(|node| node.skew.unix -= HOUR);
        cluster.pass(2 * SECOND);
        let state = cluster.nodes[0].describe("S").concat();
        assert_eq!(state.contains(" clock"), !is_old, "{state}");
    }
}

#[test]
fn the_first_upgraded_node_does_not_pass_on_its_wrong_clock() {
    let mut cluster = Cluster::new(0, 3);
    cluster.nodes.iter_mut().for_each(|node| node.is_old = true);
    cluster.form();
    cluster.create("S", json!({ "max_age": HOUR }));
    let holder = cluster.holders("S")[0];
    let stored = cluster.fill(holder, "S", 3);
    let wrong = (holder + 1) % 3;
    cluster.stop(wrong);
    cluster.nodes[wrong].skew.unix += 2 * HOUR;
    for node in [wrong, holder, (holder + 2) % 3] {
        restart_as(&mut cluster, node, false);
        assert_eq!(cluster.messages(holder, "S"), stored);
    }
}

#[test]
fn an_old_node_gets_no_replica_with_shifted_messages_and_no_local_zone() {
    let mut cluster = Cluster::with_stream(0, 3, json!({ "max_age": HOUR, "allow_msg_schedules": true }));
    cluster.nodes.iter_mut().for_each(|node| node.skew.unix -= 2 * HOUR);
    cluster.pass(SECOND);
    let stored = cluster.fill(0, "S", 3);
    cluster.nodes.iter_mut().for_each(|node| node.skew.unix += 2 * HOUR);
    cluster.pass(SECOND);
    cluster.wipe(2);
    cluster.nodes[2].is_old = true;
    cluster.start(2);
    cluster.pass(10 * SECOND);
    assert_eq!(cluster.holders("S"), [0, 1]);
    assert_warned(&cluster, "stream \"S\" is not copied to server \"n2\"");
    let headers = crate::publishing::schedule_headers("@daily", "S.a") + "\r\nNats-Schedule-Time-Zone: Local";
    assert_eq!(cluster.publish(0, "S.timer", &headers, "")["error"]["err_code"], 10223);

    restart_as(&mut cluster, 2, false);
    cluster.assert_holds("S", 3, &stored);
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
