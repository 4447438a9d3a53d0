//! The deletion of a tenant on a hub names the leaf nodes that keep their own tasks.

use super::support::{FIRST, NODES, ask, json_of, start_cluster, start_with_streams, submit, worlds};
use crate::simulation::cluster::peers::fake_peer;
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, member, with_gateways};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT};
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

#[track_caller]
fn assert_named(world: &mut World, hosts: &[Host], names: &Value) {
    world.run(20 * SECOND);
    for &host in hosts {
        let answer = json_of(&ask(world, (host, ""), "delete", "Task-Tenant: t"));
        assert_eq!(answer["deleted"], 0, "{answer}");
        assert_eq!(answer["other_regions"], *names, "on host {host}");
    }
}

#[test]
fn every_node_names_a_leaf_node_until_an_operator_forgets_it() {
    for mut world in worlds(2, AccountLimits::NONE) {
        start_cluster(&mut world);
        world.start(3, &member(3, "c", &NODES));
        let mut silent = leaf(hub(5), 3);
        silent.leaf_remotes[0].deny_imports = vec!["$JS.>".to_owned()];
        start_with_streams(&mut world, 4, &leaf(hub(4), 1));
        start_with_streams(&mut world, 5, &silent);
        start_with_streams(&mut world, 6, &leaf(hub(6), 1));
        // This node hears of the leaf nodes only from the others.
        world.kill(2);
        world.run(3 * SECOND);
        [4, 5].into_iter().for_each(|host| submit(&mut world, (host, ""), "one"));
        let both = json!(["n4", "n5"]);
        assert_named(&mut world, &[0, 1], &both);
        // They are still connected.
        ["n4", "n5"].into_iter().for_each(|name| world.forget_cluster(0, name));
        assert_named(&mut world, &[0, 1], &both);
        [4, 5, 6].into_iter().for_each(|host| world.kill(host));
        assert_named(&mut world, &[0, 1], &both);
        start_with_streams(&mut world, 2, &member(2, "c", &NODES));
        assert_named(&mut world, &NODES, &both);
        world.forget_cluster(0, "n5");
        assert_named(&mut world, &NODES, &json!(["n4"]));
        world.forget_cluster(2, "n4");
        assert_named(&mut world, &NODES, &Value::Null);
    }
}

#[test]
fn a_leaf_node_whose_name_changes_with_each_start_is_remembered_once() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        start_with_streams(&mut world, 2, &leaf(hub(2), 1));
        submit(&mut world, (2, ""), "one");
        for _ in 0..2 {
            world.start(1, &leaf(member(1, "", &[]), 0));
            world.run(5 * SECOND);
            let names = json_of(&ask(&mut world, FIRST, "delete", "Task-Tenant: t"))["other_regions"].take();
            assert!(names[0].as_str().is_some_and(|id| id.starts_with('N')) && names[1].is_null(), "{names}");
            world.kill(1);
            assert_named(&mut world, &[0], &json!(["unnamed"]));
        }
    }
}

#[test]
fn the_leaf_nodes_of_a_region_without_streams_are_named() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(
            &mut world,
            0,
            &with_gateways(member(0, "east", &[0]), (0, "east"), &[("west", 1)]),
        );
        world.start(1, &with_gateways(hub(1), (1, "west"), &[("east", 0)]));
        start_with_streams(&mut world, 2, &leaf(hub(2), 1));
        submit(&mut world, (2, ""), "one");
        assert_named(&mut world, &[0, 1], &json!(["n2"]));
        world.kill(2);
        assert_named(&mut world, &[0, 1], &json!(["n2"]));
    }
}

#[test]
fn a_leaf_node_cannot_announce_the_names_of_others() {
    for mut world in worlds(1, AccountLimits::NONE) {
        world.start(0, &with_gateways(hub(0), (0, "west"), &[("east", 1)]));
        let east = with_gateways(member(1, "east", &[1]), (1, "east"), &[("west", 0)]);
        start_with_streams(&mut world, 1, &east);
        world.run(20 * SECOND);
        let login = r#"CONNECT {"name":"f","headers":true,"ringbolt":"9.0.0"}"#;
        let names = "LS+ $RB.leaf-tasks $RB.streams.leaf.forged 1\r\n";
        let peer = fake_peer(&mut world, LEAF_PORT, &format!("{login}\r\n{names}"));
        world.run(SECOND);
        let answer = json_of(&ask(&mut world, (1, ""), "delete", "Task-Tenant: t"));
        assert_eq!(answer, json!({ "deleted": 0 }));
        assert!(!world.is_closed(peer));
    }
}
