//! A server without streams stays with the cluster that has had its task requests.

use super::support::{
    NODES, ask, json_of, request, start_cluster, start_with_streams, status, submit, task_count, worlds,
};
use crate::simulation::cluster::world::{
    SECOND, World, accounts, gateways, hub, leaf, member, url, with_gateways,
};
use ringbolt_server::sim::cluster::{Host, LEAF_PORT};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_streams::AccountLimits;

const EDGE: Host = 5;

fn each() -> impl Iterator<Item = World> {
    worlds(2, AccountLimits::NONE).map(|mut world| {
        world.shards_min = 2;
        world
    })
}

/// The new connections are on several shards.
#[track_caller]
fn assert_refused(world: &mut World, at: (Host, &str), words: &str) {
    for verb in ["submit.echo", "get", "list", "submit.other"] {
        let answer = ask(world, at, verb, if verb == "list" { "" } else { "Task-Id: one" });
        assert_eq!(status(&answer), 503, "{answer:?}");
        let error = json_of(&answer)["error"].take();
        assert!(error["description"].as_str().is_some_and(|text| text.contains(words)), "{error}");
    }
}

fn stop(world: &mut World, host: Host) {
    world.kill(host);
    world.run(20 * SECOND);
}

fn reload(world: &mut World, settings: &LinkSettings) {
    let access = world.access.clone();
    world.reload(EDGE, &access, settings);
    world.run(5 * SECOND);
}

/// A leaf node with one remote, which tries these hubs in order.
fn leaf_of_any(hubs: &[Host]) -> LinkSettings {
    let mut settings = leaf(hub(EDGE), hubs[0]);
    settings.leaf_remotes[0].urls = hubs.iter().map(|&host| url(host, LEAF_PORT)).collect();
    settings.leaf_remotes[0].randomizes = false;
    settings
}

fn region(host: Host) -> LinkSettings {
    let all = [("r0", 0), ("r1", 1), ("r5", EDGE)];
    let others: Vec<_> = all.into_iter().filter(|&(_, other)| other != host).collect();
    let name = &format!("r{host}");
    with_gateways(member(host, name, &[host]), (host, name), &others)
}

#[test]
fn a_leaf_node_refuses_requests_while_its_hub_is_away_and_moves_with_a_reload() {
    for (settings, is_named) in
        [(leaf(leaf(hub(EDGE), 0), 1), false), (leaf_of_any(&[0, 1]), false), (leaf_of_any(&[0, 1]), true)]
    {
        for mut world in each() {
            let named = |host| member(host, &format!("c{}", host % 2), &[host % 2, host % 2 + 2]);
            let of_hub = |host| if is_named { named(host) } else { hub(host) };
            let mut settings = settings.clone();
            settings.leaf_remotes[0].ignores_discovered = is_named;
            (0..if is_named { 4 } else { 2 })
                .for_each(|host| start_with_streams(&mut world, host, &of_hub(host)));
            world.start(EDGE, &settings);
            world.start(6, &leaf(hub(6), EDGE));
            world.run(8 * SECOND);
            submit(&mut world, (EDGE, ""), "one");
            assert_eq!(task_count(&mut world, (0, "")), 1);
            stop(&mut world, 0);
            for host in [EDGE, 6] {
                assert_refused(&mut world, (host, ""), if is_named { "c0" } else { "n0" });
            }
            assert_eq!(task_count(&mut world, (1, "")), 0);
            start_with_streams(&mut world, 0, &of_hub(0));
            stop(&mut world, 1);
            assert_eq!(task_count(&mut world, (6, "")), 1);
            start_with_streams(&mut world, 1, &of_hub(1));
            stop(&mut world, 0);
            reload(&mut world, &leaf(hub(EDGE), 1));
            submit(&mut world, (EDGE, ""), "one");
        }
    }
}

#[test]
fn a_leaf_node_fails_over_between_the_hubs_of_one_cluster() {
    for mut world in each() {
        start_cluster(&mut world);
        world.start(EDGE, &leaf_of_any(&NODES));
        world.run(3 * SECOND);
        submit(&mut world, (EDGE, ""), "one");
        stop(&mut world, 0);
        assert_eq!(task_count(&mut world, (EDGE, "")), 1);
    }
}

#[test]
fn a_leaf_node_finds_its_tasks_behind_a_hub_whose_cluster_has_generated_a_new_name() {
    for mut world in each() {
        start_with_streams(&mut world, 0, &hub(0));
        let middle = |host| leaf(member(host, "", &[1, 2]), 0);
        world.start(1, &middle(1));
        world.start(EDGE, &leaf_of_any(&[1, 2]));
        world.run(5 * SECOND);
        submit(&mut world, (EDGE, ""), "one");
        world.kill(1);
        world.start(2, &middle(2));
        world.run(20 * SECOND);
        assert_eq!(task_count(&mut world, (EDGE, "")), 1);
    }
}

#[test]
fn the_rules_of_two_remotes_give_each_capability_its_own_hub() {
    for mut world in each() {
        (0..2).for_each(|host| start_with_streams(&mut world, host, &hub(host)));
        let mut settings = leaf(leaf(hub(EDGE), 0), 1);
        settings.leaf_remotes[0].deny_exports = vec!["$TASK.job.other".to_owned()];
        world.start(EDGE, &settings);
        world.run(3 * SECOND);
        for verb in ["submit.other", "submit.echo", "submit.other"] {
            assert_eq!(status(&ask(&mut world, (EDGE, ""), verb, "")), 200);
        }
        assert_eq!([0, 1].map(|host| task_count(&mut world, (host, ""))), [1, 2]);
    }
}

#[test]
fn a_region_without_streams_refuses_requests_while_its_region_is_away_and_moves_with_a_reload() {
    for mut world in each() {
        world.access = accounts(&["A"]);
        world.access.allow_streams(1, Some(AccountLimits::NONE));
        (0..2).for_each(|host| start_with_streams(&mut world, host, &region(host)));
        world.start(EDGE, &region(EDGE));
        world.run(10 * SECOND);
        submit(&mut world, (EDGE, "A"), "one");
        let home = Host::from(task_count(&mut world, (1, "A")) == 1);
        stop(&mut world, home);
        assert_refused(&mut world, (EDGE, "A"), &format!("r{home}"));
        assert_eq!(task_count(&mut world, (1 - home, "A")), 0);
        let mut settings = region(EDGE);
        gateways(&mut settings).remotes.retain(|remote| remote.name != format!("r{home}"));
        reload(&mut world, &settings);
        submit(&mut world, (EDGE, "A"), "one");
    }
}

#[test]
fn a_node_without_streams_does_not_turn_from_its_cluster_to_a_hub() {
    for mut world in each() {
        start_with_streams(&mut world, 3, &hub(3));
        start_cluster(&mut world);
        world.start(EDGE, &leaf(member(EDGE, "c", &NODES), 3));
        world.run(3 * SECOND);
        submit(&mut world, (EDGE, ""), "one");
        NODES.into_iter().for_each(|host| stop(&mut world, host));
        assert_refused(&mut world, (EDGE, ""), "own cluster");
    }
}

#[test]
fn a_server_that_starts_while_a_cluster_is_away_does_not_choose_another() {
    for is_leaf in [true, false] {
        for mut world in each() {
            let of = |host| if is_leaf { hub(host) } else { region(host) };
            start_with_streams(&mut world, 1, &of(1));
            world.start(EDGE, &if is_leaf { leaf(leaf(hub(EDGE), 0), 1) } else { region(EDGE) });
            world.run(5 * SECOND);
            assert_refused(&mut world, (EDGE, ""), "may have");
            start_with_streams(&mut world, 0, &of(0));
            world.run(10 * SECOND);
            let answer = request(&mut world, (EDGE, ""), "$TASKAPI.submit.echo", "", "");
            assert_eq!(status(&answer), 200, "{answer:?}");
        }
    }
}
