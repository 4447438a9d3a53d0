//! A schedule submits only while its author could create it, and a signal names its sender.

use super::operations::permissions;
use super::support::{FIRST, ask, json_of, request, start_hub_and_leaf, submit, worker, worlds};
use crate::simulation::cluster::guards::site::{A, B, FAR, Hop, MIDDLE, Site, add_import, add_user};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_server::sim::cluster::Host;
use ringbolt_shard::auth::{Access, LinkKind, Permissions};
use ringbolt_streams::AccountLimits;
use serde_json::Value;

const ADMIN: (Host, &str) = (FAR, "A");
const OFTEN: &str = "Task-Schedule: s\r\nTask-Cron: @every 1s\r\nTask-Tenant: acme";

/// Checks that the only schedule submits, or that it has stopped for this reason. Returns its description.
#[track_caller]
fn expect(world: &mut World, at: (Host, &str), reason: Option<&str>) -> Value {
    let newest = |world: &mut World| json_of(&ask(world, at, "list", ""))["tasks"][0]["id"].clone();
    let before = newest(world);
    world.run(6 * SECOND);
    let reports =
        (0..=MIDDLE).filter(|&host| world.is_running(host)).flat_map(|host| world.task_reports(host));
    assert_eq!(
        reports.map(|report| report.counts.stopped_schedules).sum::<u64>(),
        u64::from(reason.is_some())
    );
    let schedule = json_of(&ask(world, at, "schedules", ""))["schedules"][0].take();
    assert_eq!(newest(world) != before, reason.is_none(), "{schedule}");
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

/// Suspends a new task, sends it a signal with these headers, and returns the user that `inspect` names.
fn sender_of_signal(site: &mut Site, (user, subject): (&str, &str), id: &str, headers: &str) -> Value {
    let member = worker(site, ADMIN);
    submit(site, ADMIN, id);
    let job = site.exactly(1, member).remove(0);
    site.say(
        member,
        &publish(&job.reply, "Ringbolt-Ack: result\r\nTask-Suspend: true\r\nTask-Signal: *", ""),
    );
    site.run(SECOND);
    let near = site.near;
    request(site, (near, user), subject, &format!("Task-Id: {id}\r\n{headers}"), "");
    let taken = json_of(&ask(site, ADMIN, "inspect.echo", &format!("Task-Id: {id}")))["taken"][0].take();
    assert!(taken["time"].is_string(), "{taken}");
    ask(site, ADMIN, "cancel.echo", &format!("Task-Id: {id}"));
    site.close(member);
    site.run(SECOND);
    taken["user"].clone()
}

#[test]
fn a_signal_names_the_user_that_has_sent_it_whatever_that_user_claims() {
    const FORGED: &str = "Nats-Task-Author: [{\"user\":\"forged\"}]";
    let prepare = |world: &mut World| {
        add_user(world, "u", A, Permissions::default());
        add_user(world, "guest", B, permissions("in.*", "", ""));
        add_import(world, LinkKind::Service, (B, "in.*"), (A, "$TASKAPI.*.echo"));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let is_behind_leaf = matches!(site.hop, Hop::Leaf | Hop::LeafAndGateway);
        let user = sender_of_signal(&mut site, ("u", "$TASKAPI.signal.echo"), "direct", FORGED);
        assert_eq!(user, if is_behind_leaf { "u via A" } else { "u" });
        for (id, headers) in [("forged", FORGED), ("named", "Task-Signal: go")] {
            if !is_behind_leaf {
                assert_eq!(sender_of_signal(&mut site, ("guest", "in.signal"), id, headers), "guest");
            }
        }
    }
}
