//! Checks that a stream commits while a majority of its replicas is healthy, whatever the other nodes do.

use super::invariants::META;
use super::workload::{TIGHT_MEMORY_BYTES, Workload};
use super::world::Cluster;
use crate::world::{MILLISECOND, SECOND};

/// The time within which such a stream commits. Finding a leader with broken links takes the longest.
const COMMIT_NANOS_MAX: u64 = 10 * SECOND;

/// Nodes that have no fault, and whose links to each other have none.
fn healthy_nodes(cluster: &Cluster) -> Vec<usize> {
    let network = &cluster.env.network;
    let mut nodes = cluster.running();
    nodes.retain(|&index| {
        let node = &cluster.nodes[index];
        let has_good_disk = !node.is_disk_hung
            && node.disk_latency <= MILLISECOND
            && node.disk.capacity.is_none()
            && node.disk.fault.is_none()
            && node.shards.iter().all(|streams| streams.gauges().volumes_failed == 0);
        has_good_disk
            && node.stalled_shard.is_none()
            && node.settings.memory_bytes_max > TIGHT_MEMORY_BYTES
            && network.loss_percent == 0
            && network.latency <= 10 * MILLISECOND
    });
    loop {
        let broken = |one: usize| {
            nodes.iter().filter(|&&other| other != one && !network.is_intact(one, other)).count()
        };
        match nodes.iter().copied().max_by_key(|&node| broken(node)).filter(|&node| broken(node) > 0) {
            Some(worst) => nodes.retain(|&node| node != worst),
            None => return nodes,
        }
    }
}

/// Whether these nodes have complete replicas that are a quorum in every configuration that a node knows.
fn have_quorum(cluster: &Cluster, nodes: &[usize], name: &str) -> bool {
    let views = nodes.iter().filter_map(|&node| cluster.nodes[node].view(name));
    let complete: Vec<u64> = views.filter(|view| !view.is_partial).map(|view| view.replica).collect();
    let is_quorum =
        |voters: Vec<u64>| 2 * voters.iter().filter(|voter| complete.contains(voter)).count() > voters.len();
    let all_views = cluster.nodes.iter().filter_map(|node| node.view(name));
    !complete.is_empty() && all_views.flat_map(|view| view.voter_sets).all(is_quorum)
}

/// Returns how long each stream with a healthy majority took to commit.
pub fn assert_progress(cluster: &mut Cluster, workload: &mut Workload) -> Vec<u64> {
    let mut times = Vec::new();
    for name in workload.written_streams() {
        let start = cluster.env.now;
        let floor = workload.floor(name);
        // A change of the replica count that is under way can end the majority.
        while workload.floor(name) == floor {
            let nodes = healthy_nodes(cluster);
            if !have_quorum(cluster, &nodes, name) || !have_quorum(cluster, &nodes, META) {
                break;
            }
            let waited = cluster.env.now - start;
            assert!(waited < COMMIT_NANOS_MAX, "{name} does not commit on {nodes:?}\n{}", cluster.summary());
            // One node's link to the leader may be broken.
            for &node in nodes.iter().take(5) {
                workload.publish_padded(cluster, node, name, 2000);
            }
            cluster.pass((20 * MILLISECOND + waited / 2).min(SECOND / 2));
            workload.collect(cluster);
        }
        times.extend((workload.floor(name) > floor).then_some(cluster.env.now - start));
    }
    times
}
