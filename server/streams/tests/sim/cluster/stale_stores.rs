//! A node starts from an old copy of its store, and so helps a replica without some committed entries to
//! win an election.

use super::versions::assert_warned;
use super::world::{Cluster, each_seed};
use crate::world::SECOND;
use serde_json::json;

#[test]
fn a_replica_whose_history_differs_from_the_leaders_is_copied_again() {
    each_seed(12, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.invariants.is_disabled = true;
        cluster.fill(0, "S", 3);
        cluster.converge("S", 3);
        let [leader, restored, behind] = cluster.roles("S");
        cluster.kill(restored);
        let old_copy = cluster.nodes[restored].disk.clone();
        cluster.start(restored);
        cluster.kill(behind);
        if seed % 2 == 1 {
            // The restored node forgets this term, so the next leader uses it again.
            cluster.reboot(leader);
        }
        for _ in 0..5 {
            cluster.fill(leader, "S", 1);
        }
        cluster.pass(SECOND);
        let first_history = cluster.messages(leader, "S");
        cluster.kill(leader);
        cluster.kill(restored);
        cluster.nodes[restored].disk = old_copy;
        cluster.start(restored);
        cluster.start(behind);
        for _ in 0..[2, 5, 9][seed as usize / 2 % 3] {
            cluster.fill(behind, "S", 1);
        }
        // An idle leader drops its tail, and then sends a catch-up instead of entries.
        cluster.pass(seed / 6 % 2 * 3 * SECOND);
        let second_history = cluster.messages(behind, "S");
        cluster.start(leader);
        cluster.pass(6 * SECOND);
        cluster.converge("S", 3);
        assert!([first_history, second_history].contains(&cluster.messages(behind, "S")));
        assert_warned(&cluster, "old copy");
    });
}
