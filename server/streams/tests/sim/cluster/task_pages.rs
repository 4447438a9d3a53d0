//! Replicas of the stream of tasks keep its subjects in their pages.

use super::client::error_code;
use super::world::{Cluster, each_seed};
use crate::at_rest::files_with;
use crate::task_pages::config;
use crate::world::SECOND;
use ringbolt_streams::{FileKind, sim};
use serde_json::json;

fn has_names_in_pages(cluster: &Cluster, node: usize) -> bool {
    let files = files_with(&cluster.nodes[node].disk, "$TASK.state.0.claimed");
    files.iter().any(|file| file.kind == FileKind::Index)
}

fn claim(cluster: &mut Cluster, id: usize) -> Option<u64> {
    let leader = cluster.leader("TASKS");
    error_code(&cluster.publish(leader, &format!("$TASK.state.{id}.claimed"), "", ""))
}

#[test]
fn all_replicas_move_subjects_to_their_pages_and_catch_up_afterwards() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::formed(seed, 3);
        let mut config = config();
        config["num_replicas"] = 3.into();
        cluster.create_exactly("TASKS", config);
        assert!((0..40).all(|id| claim(&mut cluster, id).is_none()));
        cluster.pass(40 * SECOND);
        assert!(cluster.all().all(|node| has_names_in_pages(&cluster, node)));

        let [leader, other, laggard] = cluster.roles("TASKS");
        cluster.stop(laggard);
        cluster.must(leader, "STREAM.MSG.DELETE.TASKS", json!({ "seq": 8, "no_erase": true }));
        for id in 0..60 {
            assert_eq!(claim(&mut cluster, id), (id < 40 && id != 7).then_some(10077));
        }
        // A restart empties the in-memory log, so the laggard needs a snapshot.
        cluster.pass(SECOND);
        [leader, other].into_iter().for_each(|node| cluster.stop(node));
        cluster.heal();
        cluster.converge("TASKS", 3);
    });
}

/// Returns the reads from disk and the events with which the next leader takes over.
fn work_of_next_leader(cluster: &mut Cluster) -> (u64, u64) {
    let [_, next, _] = cluster.roles("TASKS");
    let reads = |cluster: &Cluster| -> u64 {
        cluster.nodes[next].shards.iter().map(|streams| streams.gauges().cold_reads).sum()
    };
    let before = (reads(cluster), cluster.events);
    cluster.move_leader("TASKS", next);
    cluster.pass(SECOND);
    (reads(cluster) - before.0, cluster.events - before.1)
}

#[test]
fn a_new_leader_reads_only_open_tasks_after_the_slots_have_wrapped() {
    const SLOT_BITS: u32 = 3;
    const TASKS_PER_ROUND: usize = 64;
    each_seed(1, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        for node in &mut cluster.nodes {
            // A chunk holds one task, and the cache no page for long.
            node.settings.sizes.chunk_bytes = 64;
            node.settings.sizes.cache_bytes_max = 0;
        }
        cluster.form();
        for streams in cluster.nodes.iter_mut().flat_map(|node| &mut node.shards) {
            sim::narrow_task_slots(streams, SLOT_BITS);
        }
        let mut config = config();
        config["num_replicas"] = 3.into();
        cluster.create_exactly("TASKS", config);
        let payload = "x".repeat(400);
        let mut work = Vec::new();
        for round in 0..3 {
            let leader = cluster.leader("TASKS");
            for id in round * TASKS_PER_ROUND..(round + 1) * TASKS_PER_ROUND {
                // Task 5 stays open.
                for kind in ["submitted", "final"].into_iter().take(if id == 5 { 1 } else { 2 }) {
                    let answer = cluster.publish(leader, &format!("$TASK.state.{id}.{kind}"), "", &payload);
                    assert_eq!(error_code(&answer), None);
                }
            }
            cluster.pass(35 * SECOND);
            work.push(work_of_next_leader(&mut cluster));
        }
        println!("{work:?}");
        assert!(work[0].0 > 0, "the open task is read");
        assert!(work.iter().all(|&(reads, _)| reads <= 4), "{work:?}");
        assert!(work[2].1 < 2 * work[0].1, "{work:?}");
        let leader = cluster.leader("TASKS");
        let repeated = cluster.publish(leader, "$TASK.state.70.submitted", "", "");
        assert_eq!(error_code(&repeated), Some(10077));
        cluster.converge("TASKS", 3);
    });
}
