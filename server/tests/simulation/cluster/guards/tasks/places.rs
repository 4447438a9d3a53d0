//! Exactly one account of one cluster answers a request.

use super::support::{FIRST, ask, finish, json_of, start_with_streams, status, submit, task_count, worlds};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import};
use crate::simulation::cluster::world::{SECOND, World, hub, leaf, publish};
use ringbolt_shard::auth::LinkKind;
use ringbolt_streams::AccountLimits;

#[test]
fn a_leaf_node_answers_itself_or_asks_one_hub() {
    for mut world in worlds(3, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        start_with_streams(&mut world, 1, &hub(1));
        start_with_streams(&mut world, 2, &leaf(hub(2), 0));
        world.start(3, &leaf(leaf(hub(3), 0), 1));
        world.start(4, &leaf(hub(4), 3));
        // This server has streams, but not for the account.
        world.access.allow_streams(0, None);
        start_with_streams(&mut world, 5, &leaf(hub(5), 2));
        world.run(3 * SECOND);
        // Subscribers must not draw a request to a second cluster.
        for host in 0..3 {
            world.client(host, "", "SUB $TASKAPI.> 1\r\n");
        }
        for host in 0..6 {
            submit(&mut world, (host, ""), &host.to_string());
        }
        let counts = [0, 1, 2].map(|host| task_count(&mut world, (host, "")));
        assert!(counts == [3, 1, 2] || counts == [1, 3, 2], "{counts:?}");
    }
}

#[test]
fn the_end_of_a_task_ends_none_with_its_id_across_a_leaf_link() {
    for mut world in worlds(2, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        start_with_streams(&mut world, 1, &leaf(hub(1), 0));
        world.run(3 * SECOND);
        for (here, there) in [((0, ""), (1, "")), ((1, ""), (0, ""))] {
            let [shared, own] = ["shared", "own"].map(|name| format!("{name}-{}", here.0));
            assert_eq!(status(&ask(&mut world, there, "submit.other", &format!("Task-Id: {shared}"))), 200);
            let watcher = world.client(there.0, "", "SUB $TASK.state.*.final 1\r\n");
            world.run(SECOND);
            finish(&mut world, here, &shared);
            finish(&mut world, here, &own);
            assert_eq!(world.bodies(watcher), ["done", "done"]);
            world.close(watcher);
            let waiting = ask(&mut world, there, "get", &format!("Task-Id: {shared}"));
            assert_eq!(json_of(&waiting)["state"], "submitted");
            assert_eq!(status(&ask(&mut world, there, "get", &format!("Task-Id: {own}"))), 404);
        }
    }
}

#[test]
fn a_leaf_link_that_denies_tasks_carries_no_request() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_with_streams(&mut world, 0, &hub(0));
        let mut settings = leaf(hub(1), 0);
        settings.leaf_remotes[0].deny_exports = vec!["$TASK.job.secret".to_owned()];
        world.start(1, &settings);
        world.run(3 * SECOND);
        world.client(1, "", &publish("$TASKAPI.submit.secret", "", ""));
        submit(&mut world, (1, ""), "one");
        assert_eq!(task_count(&mut world, FIRST), 1);
    }
}

#[test]
fn only_the_exporting_account_answers_an_imported_request() {
    const C: u16 = 3;
    let prepare = |world: &mut World| {
        add_import(world, LinkKind::Service, (B, "$TASKAPI.*.echo"), (A, "$TASKAPI.*.echo"));
        add_import(world, LinkKind::Stream, (A, "$TASKAPI.>"), (C, "$TASKAPI.>"));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        submit(&mut site, (near, "B"), "one");
        submit(&mut site, (near, "A"), "two");
        assert_eq!(status(&ask(&mut site, (near, "B"), "submit.own", "")), 200);
        assert_eq!(["A", "B", "C"].map(|user| task_count(&mut site, (FAR, user))), [2, 1, 0]);
    }
}

#[test]
fn a_reload_that_gives_an_account_streams_gives_it_tasks() {
    for mut world in worlds(1, AccountLimits::NONE) {
        let access = world.access.clone();
        world.access.allow_streams(0, None);
        start_with_streams(&mut world, 0, &hub(0));
        world.reload(0, &access, &hub(0));
        submit(&mut world, FIRST, "one");
    }
}
