//! A schedule submits only while its author could create it.

use super::operations::permissions;
use super::support::{FIRST, ask, json_of, request, start_hub_and_leaf, task_count, worlds};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, Site, add_import, add_user};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::auth::{Access, LinkKind, Permissions};
use ringbolt_streams::AccountLimits;
use serde_json::Value;

const ADMIN: (Host, &str) = (FAR, "A");
const OFTEN: &str = "Task-Schedule: s\r\nTask-Cron: @every 1s\r\nTask-Tenant: acme";

/// Checks that the only schedule submits, or that it has stopped for this reason. Returns its description.
#[track_caller]
fn expect(world: &mut World, at: (Host, &str), reason: Option<&str>) -> Value {
    let before = task_count(world, at);
    world.run(3 * SECOND);
    let schedule = json_of(&ask(world, at, "schedules", ""))["schedules"][0].take();
    assert_eq!(task_count(world, at) > before, reason.is_none(), "{schedule}");
    assert_eq!((schedule["stopped"].as_str(), schedule["next"].is_string()), (reason, reason.is_none()));
    schedule
}

#[test]
fn a_schedule_follows_the_rights_of_its_author_until_another_user_takes_it_over() {
    let prepare = |world: &mut World| add_user(world, "u", A, Permissions::default());
    for mut site in Site::each(&Hop::ALL, prepare) {
        let near = site.near;
        let forged = format!("Nats-Task-Author: [{{\"user\":\"forged\"}}]\r\n{OFTEN}");
        ask(&mut site, (near, "u"), "schedule.echo", &forged);
        site.change_permissions("u", &permissions("", "$TASKAPI.submit.echo", ""));
        let schedule = expect(&mut site, ADMIN, Some("user \"u\" may not publish to $TASKAPI.schedule.echo"));
        let author = if matches!(site.hop, Hop::Leaf | Hop::LeafAndGateway) { "u via A" } else { "u" };
        assert_eq!([&schedule["author"], &schedule["tenant"]], [author, "acme"]);
        site.change_permissions("u", &permissions("$TASKAPI.schedule.echo", "", ""));
        expect(&mut site, ADMIN, None);
        site.remove_user("u");
        expect(&mut site, ADMIN, Some("user \"u\" does not exist"));
        ask(&mut site, (near, "A"), "schedule.echo", OFTEN);
        expect(&mut site, ADMIN, None);
    }
}

#[test]
fn a_schedule_that_came_through_an_import_stops_with_its_user() {
    let prepare = |world: &mut World| {
        add_user(world, "u", B, permissions("in.*", "", ""));
        add_import(world, LinkKind::Service, (B, "in.*"), (A, "$TASKAPI.*.echo"));
    };
    for mut site in Site::each(&[Hop::Shard, Hop::Route, Hop::Gateway], prepare) {
        let near = site.near;
        request(&mut site, (near, "u"), "in.schedule", OFTEN, "");
        expect(&mut site, ADMIN, None);
        site.remove_user("u");
        expect(&mut site, ADMIN, Some("user \"u\" does not exist"));
    }
}

#[test]
fn the_schedule_of_a_user_that_only_its_own_server_knows_runs() {
    let prepare = |world: &mut World| add_user(world, "u", A, Permissions::default());
    for mut site in Site::each(&Hop::ALL[1..], prepare) {
        let near = site.near;
        site.change_users(|host, users| users.retain(|user| host == near || user.name != "u"));
        ask(&mut site, (near, "u"), "schedule.echo", OFTEN);
        expect(&mut site, ADMIN, None);
    }
}

#[test]
fn a_schedule_from_a_leaf_node_stops_with_the_user_of_its_link() {
    for mut world in worlds(1, AccountLimits::NONE) {
        let mut settings = start_hub_and_leaf(&mut world, &Permissions::default(), &[]);
        ask(&mut world, (1, ""), "schedule.echo", OFTEN);
        expect(&mut world, FIRST, None);
        let access = &mut settings.leaf_listener.as_mut().expect("a hub").access;
        let mut successor = access.users()[0].clone();
        successor.name = "successor".to_owned();
        *access = Access::default();
        access.add_user(successor);
        let clients = world.access.clone();
        world.reload(0, &clients, &settings);
        world.run(SECOND);
        expect(&mut world, FIRST, Some("user \"link\" does not exist"));
    }
}
