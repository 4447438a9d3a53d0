//! A secure erase on replicated streams.

use super::world::{Cluster, PATIENCE, each_seed};
use crate::at_rest::files_with;
use crate::world::SECOND;
use serde_json::json;

#[test]
fn a_replica_that_missed_an_erase_overwrites_the_message_after_its_catch_up() {
    each_seed(8, |seed| {
        let storage = ["file", "memory"][seed as usize % 2];
        let mut cluster = Cluster::with_stream(seed, 3, json!({ "storage": storage }));
        let [leader, other, laggard] = cluster.roles("S");
        let mut stored = cluster.fill(leader, "S", seed % 3 * 10);
        let sequence = cluster.publish(leader, "S.secret", "", "secret")["seq"].take();
        stored.extend(cluster.fill(leader, "S", 20));
        cluster.pass(SECOND);
        cluster.env.dice.pick::<fn(&mut Cluster, usize)>(&[Cluster::stop, Cluster::lose_power])(
            &mut cluster,
            laggard,
        );
        assert_ne!(files_with(&cluster.nodes[laggard].disk, "secret"), []);
        cluster.must(leader, "STREAM.MSG.DELETE.S", json!({ "seq": sequence }));
        stored.extend(cluster.fill(leader, "S", 5));
        // A restart empties the in-memory log, so the laggard never sees the command.
        cluster.pass(SECOND);
        [leader, other].into_iter().for_each(|node| cluster.stop(node));
        cluster.heal();
        assert!(
            cluster.run_until(PATIENCE, |it| it.nodes[laggard].view("S").is_some_and(|it| it.is_partial))
        );
        let steps = cluster.env.dice.below(400);
        cluster.steps(steps);
        cluster.reboot(laggard);
        cluster.pass(30 * SECOND);
        cluster.assert_holds("S", 3, &stored);
        for node in cluster.all() {
            assert_eq!(files_with(&cluster.nodes[node].disk, "secret"), [], "n{node}; n{laggard} was away");
        }
    });
}

#[test]
fn deleting_the_stream_right_after_an_erase_leaves_no_copy() {
    each_seed(6, |seed| {
        let mut cluster = Cluster::with_stream(seed, 3, json!({}));
        cluster.publish(0, "S.secret", "", "secret");
        cluster.must(0, "STREAM.MSG.DELETE.S", json!({ "seq": 1 }));
        cluster.must(0, "STREAM.DELETE.S", json!({}));
        cluster.pass(30 * SECOND);
        cluster.nodes.iter().for_each(|node| assert_eq!(files_with(&node.disk, "secret"), []));
    });
}
