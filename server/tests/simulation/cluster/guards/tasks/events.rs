//! Events and dead letters show a task only to those who have a right to its capability.

use super::operations::permissions;
use super::support::{FIRST, ask, finish, start_hub_and_leaf, submit, worker, worlds};
use crate::simulation::cluster::guards::site::{A, FAR, Hop, Site, add_user};
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use ringbolt_streams::AccountLimits;
use std::collections::BTreeSet;

const EVENTS: &str = "SUB $TASK.event.> 1\r\n";

/// Lets the tasks `own` and `other`, of capabilities with those names, cause each kind of event. The
/// workers do not name the capability in their progress.
fn run_tasks(world: &mut World, at: (Host, &str)) {
    world.run(SECOND);
    for name in ["own", "other"] {
        ask(world, at, &format!("submit.{name}"), &format!("Task-Id: {name}\r\nTask-Delay: 2s"));
        let member =
            world.client(at.0, at.1, &format!("SUB $TASK.job.{name} task-{name};ack;durable;task 1\r\n"));
        let job = world.exactly(1, member).remove(0);
        world.say(member, &publish(&format!("$TASK.event.{name}.progress"), "Task-Attempt: 1", "half"));
        world.say(member, &publish(&job.reply, "", "+TERM why"));
    }
    world.run(2 * SECOND);
}

fn subjects(world: &mut World, client: Socket) -> BTreeSet<String> {
    world.messages(client).into_iter().map(|message| message.subject).collect()
}

fn events_of(ids: &[&str]) -> BTreeSet<String> {
    let kinds = ["submitted", "step", "working.1", "progress", "error.1", "final"];
    ids.iter().flat_map(|id| kinds.map(|kind| format!("$TASK.event.{id}.{kind}"))).collect()
}

#[test]
fn a_user_sees_the_events_of_its_own_capabilities() {
    const USERS: [(&str, &str, &str, &[&str]); 6] = [
        ("submitter", "$TASKAPI.submit.own", "", &["own"]),
        ("denied", "$TASKAPI.>", "$TASKAPI.get.other", &["own"]),
        ("barred", "$TASKAPI.>", "$TASK.job.other", &["own"]),
        ("reader", "$TASKAPI.get", "", &["own", "other"]),
        ("monitor", "", "> $TASKAPI.>", &["own", "other"]),
        ("released", "$JS.API.STREAM.MSG.GET.TASKS $TASKAPI.*.own", "", &["own", "other"]),
    ];
    let prepare = |world: &mut World| {
        for (name, allow, deny, _) in USERS {
            add_user(world, name, A, permissions(allow, deny, "$TASK.event.> $DLQ.>"));
        }
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let clients = USERS.map(|(name, ..)| site.near_client(name, EVENTS));
        let by_id =
            "SUB $TASK.event.own.> 1\r\nSUB $TASK.event.other.> 2\r\nSUB $TASK.event.other.final 3\r\n";
        let by_id = site.near_client("submitter", by_id);
        let letters = site.near_client("denied", "SUB $DLQ.> 1\r\n");
        run_tasks(&mut site, (FAR, "A"));
        for (client, (name, .., ids)) in clients.into_iter().zip(USERS) {
            assert_eq!(subjects(&mut site, client), events_of(ids), "{name}");
        }
        assert_eq!(subjects(&mut site, by_id), events_of(&["own"]));
        assert_eq!(Vec::from_iter(subjects(&mut site, letters)), ["$DLQ.rejected.$TASK.job.own"]);
    }
}

#[test]
fn a_denied_user_cannot_watch_results_on_their_way_to_the_server() {
    let prepare = |world: &mut World| {
        add_user(world, "denied", A, permissions("$TASKAPI.>", "$TASKAPI.*.echo", ""));
        add_user(world, "reader", A, permissions("$TASKAPI.>", "", ""));
    };
    for mut site in Site::each(&Hop::ALL, prepare) {
        let watches = "SUB $TASK.state.> 1\r\nSUB $JS.ACK.> 2\r\nSUB > 3\r\n";
        let clients = ["denied", "reader"].map(|user| site.near_client(user, watches));
        site.run(SECOND);
        submit(&mut site, (FAR, "A"), "one");
        let member = worker(&mut site, (FAR, "A"));
        let job = site.exactly(1, member).remove(0);
        site.say(member, &publish(&job.reply, "Ringbolt-Ack: result", "secret"));
        site.run(SECOND);
        let has_result = |client| site.messages(client).iter().any(|message| message.body == "secret");
        let [denied, reader] = clients.map(has_result);
        assert!(!denied, "{:?}", site.hop);
        // Some hops carry neither kind of message.
        assert!(reader || ![Hop::Shard, Hop::Route].contains(&site.hop), "{:?}", site.hop);
    }
}

#[test]
fn an_event_without_a_capability_needs_its_id_and_no_ack_group_avoids_the_filter() {
    let prepare = |world: &mut World| add_user(world, "u", A, permissions("$TASKAPI.*.own", "", ""));
    for mut site in Site::each(&[Hop::Shard], prepare) {
        let clients = [EVENTS, "SUB $TASK.event.one.> 1\r\n"].map(|text| site.near_client("u", text));
        site.near_client("A", &publish("$TASK.event.one.progress", "", "x").repeat(20));
        assert_eq!(clients.map(|client| site.messages(client).len()), [0, 20]);
        let member = site.near_client("u", "SUB $TASK.event.> g;ack 1\r\n");
        assert!(site.text(member).contains("Permissions Violation"));
    }
}

#[test]
fn a_leaf_node_gets_the_events_that_its_user_may_see() {
    for mut world in worlds(1, AccountLimits::NONE) {
        start_hub_and_leaf(&mut world, &permissions("", "$TASKAPI.*.other", ""), &[]);
        let client = world.client(1, "", EVENTS);
        run_tasks(&mut world, FIRST);
        assert_eq!(subjects(&mut world, client), events_of(&["own"]));
    }
}

#[test]
fn a_leaf_node_cannot_watch_the_results_that_its_user_is_denied() {
    for (denied, is_hidden) in [("$TASKAPI.*.echo", true), ("$TASKAPI.*.other", false)] {
        for mut world in worlds(1, AccountLimits::NONE) {
            start_hub_and_leaf(&mut world, &permissions("$TASKAPI.>", denied, ""), &[]);
            let clients =
                ["$JS.ACK.>", "$TASK.state.>"].map(|it| world.client(1, "", &format!("SUB {it} 1\r\n")));
            world.run(SECOND);
            finish(&mut world, FIRST, "one");
            let has_result = |client| world.messages(client).iter().any(|message| message.body == "done");
            // A record does not name its capability.
            assert_eq!(clients.map(has_result), [!is_hidden, false]);
        }
    }
}
