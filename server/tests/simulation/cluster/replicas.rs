//! The replicas of what is created without a stated number.

use super::durable_groups::Site;
use super::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::auth::{Credential, Permissions, Secret, User};
use serde_json::{Value, json};

/// Creates or joins the group `w` without a stated number of replicas.
fn declare(site: &mut Site, host: Host, user: &str, options: &str) {
    let text = format!("SUB jobs.* w;ack;durable;declare{options} 1\r\nPING\r\n");
    let client = site.client(host, user, &text);
    site.run(5 * SECOND);
    let answer = site.text(client);
    assert!(answer.contains("PONG") && !answer.contains("-ERR"), "{answer}");
}

fn replicas(site: &mut Site, stream: &str) -> Value {
    site.info((0, "A"), stream)["config"]["num_replicas"].take()
}

fn replace_disk(site: &mut Site, host: Host) {
    site.kill(host);
    site.run(2 * SECOND);
    site.disks.insert(host, Default::default());
    site.start_node(host);
    site.run(20 * SECOND);
}

#[test]
fn a_durable_group_outlasts_the_replacement_of_each_disk() {
    for world in World::each(1) {
        let mut site = Site::new(world, 3, 2);
        declare(&mut site, 1, "A", "");
        site.call((0, "A"), "jobs.a", "job");
        assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [3, 3]);
        (0..3).for_each(|host| replace_disk(&mut site, host));
        assert_eq!(site.stored("GROUP_w"), 1);
    }
}

#[test]
fn a_durable_group_gets_the_replicas_that_its_cluster_can_have() {
    for (nodes, is_one_down, expected) in [(1, false, 1), (2, false, 2), (3, true, 3), (5, false, 3)] {
        let mut site = Site::new(World::new(2), nodes, 2);
        if is_one_down {
            site.kill(2);
            site.run(15 * SECOND);
        }
        declare(&mut site, 0, "A", "");
        assert_eq!(replicas(&mut site, "GROUP_w"), expected, "{nodes} nodes");
    }
}

#[test]
fn a_member_without_a_stated_count_leaves_the_replicas_of_its_group() {
    let mut site = Site::new(World::new(2), 3, 2);
    declare(&mut site, 0, "A", ";replicas=1");
    declare(&mut site, 1, "A", "");
    declare(&mut site, 2, "A", ";update;pending=9");
    site.api("CONSUMER.DELETE.GROUP_w.members", &json!({}));
    declare(&mut site, 1, "A", ";pending=9");
    assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [1, 1]);
}

#[test]
fn the_default_replicas_of_a_group_need_no_right_to_update_the_dead_letters() {
    let mut site = Site::new(World::new(2), 3, 2);
    let publish = super::world::denying("$JS.API.STREAM.UPDATE.>");
    let permissions = Some(Permissions { publish, ..Permissions::default() });
    let creator = User::new("creator", Credential::Password(Secret::new("p")), 1);
    site.access.add_user(User { permissions, ..creator });
    site.kill(1);
    site.start_node(1);
    site.await_cluster();
    site.api("STREAM.CREATE.DEAD_LETTERS", &json!({ "name": "DEAD_LETTERS", "subjects": ["$DLQ.>"] }));
    declare(&mut site, 1, "creator", "");
    assert_eq!([replicas(&mut site, "GROUP_w"), replicas(&mut site, "DEAD_LETTERS")], [3, 3]);
}
