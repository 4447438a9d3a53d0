//! Replicas of the stream of tasks move subjects to their pages only once every node can read those.

use super::client::error_code;
use super::world::{Cluster, each_seed};
use crate::at_rest::files_with;
use crate::task_pages::config;
use crate::world::SECOND;
use ringbolt_streams::FileKind;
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
fn all_replicas_convert_after_the_last_upgrade_and_catch_up_afterwards() {
    each_seed(3, |seed| {
        let mut cluster = Cluster::new(seed, 3);
        cluster.nodes[2].is_old = true;
        cluster.form();
        let mut config = config();
        config["num_replicas"] = 3.into();
        cluster.create_exactly("TASKS", config);
        assert!((0..40).all(|id| claim(&mut cluster, id).is_none()));
        cluster.pass(35 * SECOND);
        assert!(!has_names_in_pages(&cluster, 0) && !has_names_in_pages(&cluster, 1));

        cluster.stop(2);
        cluster.nodes[2].is_old = false;
        cluster.start(2);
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
