//! The shard of a new stream on the nodes of a cluster.

use super::world::{Cluster, each_seed};
use serde_json::json;

#[test]
fn streams_avoid_the_busy_shard_on_equal_nodes_and_spread_on_a_larger_one() {
    each_seed(2, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.nodes.iter_mut().for_each(|node| node.shard_count = 3);
        cluster.form();
        cluster.nodes.iter_mut().for_each(|node| node.shards[0].set_busy_shards(0b010));
        let names: Vec<String> = (0..8).map(|number| format!("S{number}")).collect();
        for name in &names {
            cluster.create(name, json!({ "num_replicas": 3 }));
            cluster.converge(name, 3);
        }
        let spread = |cluster: &Cluster, node: usize| -> Vec<u64> {
            cluster.nodes[node].shards.iter().map(|streams| streams.gauges().streams).collect()
        };
        cluster.all().for_each(|node| assert_eq!(spread(&cluster, node), [4, 0, 4]));
        cluster.wipe(2);
        cluster.nodes[2].shard_count = 6;
        cluster.start(2);
        names.iter().for_each(|name| cluster.converge(name, 3));
        assert_eq!(spread(&cluster, 2).iter().filter(|&&streams| streams > 0).count(), 4);
    });
}
