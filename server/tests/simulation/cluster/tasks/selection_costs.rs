//! A request costs about as much among ten times the tasks. The costs are counted steps.

use super::deletion::CANCEL;
use super::fleet::Fleet;
use super::output::{Viewer, Writer};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::some_steps;
use ringbolt_shard::metrics::Counter;
use serde_json::json;
use std::ops::Range;

const FEW: usize = 400;
const MANY: usize = 10 * FEW;
const DELAYED: &str = "Task-Delay: 24h";
const COUNT: &str = "Task-Count: states";

/// The steps of each kind of request.
type Costs = Vec<(String, usize)>;

fn servers() -> impl Iterator<Item = Fleet> {
    World::each(1).map(|world| Fleet::with_shards(world, 1, 1))
}

/// Adds tasks of many tenants. Half of them are canceled, and the others are delayed.
fn add_tasks(fleet: &mut Fleet, numbers: Range<usize>) {
    fleet.ask_each("submit", numbers.clone(), &["Task-Id: t#", "Task-Tenant: n#", DELAYED]);
    fleet.ask_each("cancel", numbers.start..numbers.start.midpoint(numbers.end), &["Task-Id: t#"]);
    fleet.pass(3 * SECOND);
}

fn measure(costs: &mut Costs, fleet: &mut Fleet, name: &str, act: impl FnOnce(&mut Fleet)) {
    let before = fleet.site.steps;
    act(fleet);
    costs.push((name.to_owned(), fleet.site.steps - before));
}

/// `steps_per_thousand` is what a thousand further tasks may add, besides half of the cost among few.
#[track_caller]
fn assert_flat(few: Costs, many: Costs, steps_per_thousand: usize) {
    let mut growing = Vec::new();
    for ((name, few), (_, many)) in few.into_iter().zip(many) {
        println!("{name}: {few} steps among {FEW} tasks, and {many} among {MANY}");
        if many > few + few / 2 + steps_per_thousand * MANY / 1000 {
            growing.push(name);
        }
    }
    assert!(growing.is_empty(), "these cost more among more tasks: {growing:?}");
}

/// Gives the oldest tasks what the later ones lack.
fn add_rare_tasks(fleet: &mut Fleet) {
    fleet.configure(&["Task-Ack-Wait: 1h"]);
    fleet.add_worker(4);
    fleet.verb("call", "failed", &["Task-Tenant: small"], "reject");
    fleet.submit("running", &[], "hold");
    fleet.running_job("running");
    fleet.request("$TASKAPI.submit.rare", &["Task-Id: rare"], "");
}

fn list_costs(fleet: &mut Fleet) -> Costs {
    let mut costs = Costs::new();
    let now = fleet.site.unix_epoch_nanos + fleet.now();
    let since = jiff::Timestamp::from_nanosecond(now.into()).expect("a time");
    for (subject, headers, expected) in [
        ("$TASKAPI.list", "Task-State: failed", &["failed"][..]),
        ("$TASKAPI.list", "Task-State: working", &["running"]),
        ("$TASKAPI.list", "Task-Tenant: small", &["failed"]),
        ("$TASKAPI.list", "Task-Tenant: absent", &[]),
        ("$TASKAPI.list", "Nats-Task-Denied: c", &["rare"]),
        ("$TASKAPI.list", &format!("Nats-Task-Changed-Since: {since}"), &[]),
        ("$TASKAPI.list", "Task-State: submitted\r\nNats-Task-Skip-Waiting: true", &["rare"]),
        ("$TASKAPI.list.rare", "Task-Limit: 10", &["rare"]),
    ] {
        measure(&mut costs, fleet, &format!("{subject} {headers:?}"), |fleet| {
            let listed = fleet.all_pages(subject, &[headers], "tasks");
            assert_eq!(Vec::from_iter(listed.iter().map(|task| &task["id"])), expected, "{headers}");
        });
    }
    costs
}

#[test]
fn a_list_costs_as_much_among_ten_times_the_tasks() {
    for mut fleet in servers() {
        add_rare_tasks(&mut fleet);
        let [few, many] = [0..FEW, FEW..MANY].map(|numbers| {
            add_tasks(&mut fleet, numbers);
            list_costs(&mut fleet)
        });
        assert_flat(few, many, 100);
    }
}

#[test]
fn a_count_reads_only_the_failed_tasks() {
    for mut fleet in servers() {
        add_rare_tasks(&mut fleet);
        let [few, many] = [0..FEW, FEW..MANY].map(|numbers| {
            let tasks = numbers.end as u64 + 3;
            add_tasks(&mut fleet, numbers);
            let mut costs = Costs::new();
            measure(&mut costs, &mut fleet, "a count", |fleet| {
                let counts = fleet.counts("$TASKAPI.list", &["Task-Count: errors"]);
                assert_eq!(counts.values().sum::<u64>(), tasks);
            });
            costs
        });
        assert_flat(few, many, 100);
    }
}

#[test]
fn deleting_a_small_tenant_costs_as_much_among_ten_times_the_tasks() {
    for mut fleet in servers() {
        let [few, many] = [0..FEW, FEW..MANY].map(|numbers| {
            add_tasks(&mut fleet, numbers);
            let mut costs = Costs::new();
            let [ended, open] = ["ended", "open"].map(|name| format!("Task-Tenant: {name}{}", fleet.now()));
            fleet.submit("ended", &[&ended, DELAYED], "");
            fleet.verb("cancel", "ended", &[], "");
            fleet.submit("open", &[&open, DELAYED], "");
            measure(&mut costs, &mut fleet, "an ended task", |it| assert_eq!(it.delete(&[&ended]), 1));
            measure(&mut costs, &mut fleet, "an open task", |it| assert_eq!(it.delete(&[&open, CANCEL]), 1));
            costs
        });
        assert_flat(few, many, 100);
    }
}

fn verb_costs(fleet: &mut Fleet) -> Costs {
    let mut costs = Costs::new();
    let [parent, child, quick] = ["p", "c", "q"].map(|name| format!("{name}{}", fleet.now()));
    let succeed = |fleet: &mut Fleet, verb: &str, id: &str, input: &str| {
        let ticket = fleet.send_verb(verb, id, &[], input);
        fleet.succeed(ticket);
    };
    measure(&mut costs, fleet, "call", |fleet| succeed(fleet, "call", &quick, "echo"));
    measure(&mut costs, fleet, "submit", |fleet| succeed(fleet, "submit", &parent, "hold"));
    let job = fleet.running_job(&parent);
    measure(&mut costs, fleet, "a child", |fleet| _ = fleet.add_child(&parent, &child, "echo"));
    // Otherwise the child's run would count as part of the wait in some rounds, and not in others.
    fleet.ends(&child, "completed");
    measure(&mut costs, fleet, "wait", |fleet| succeed(fleet, "wait", &child, ""));
    for verb in ["checkpoint", "resume", "children"] {
        measure(&mut costs, fleet, verb, |fleet| {
            assert_eq!(fleet.ask_for_run(verb, &job, "").task_status(), 200, "{verb}");
        });
    }
    let mut writer = Writer::of_start(fleet, &parent, 0);
    writer.write(fleet, &["first"]);
    measure(&mut costs, fleet, "write", |fleet| writer.write(fleet, &["second"]));
    measure(&mut costs, fleet, "output", |fleet| _ = Viewer::of(&parent).read(fleet));
    measure(&mut costs, fleet, "configure", |fleet| _ = fleet.configure(&["Task-Attempts: 5"]));
    for headers in ["Task-Limit: 2".to_owned(), format!("Task-Parent: {parent}")] {
        measure(&mut costs, fleet, &headers, |fleet| {
            assert!(fleet.request("$TASKAPI.list", &[&headers], "").body.contains(&child));
        });
    }
    for verb in ["get", "inspect", "signal", "cancel", "retry"] {
        measure(&mut costs, fleet, verb, |fleet| succeed(fleet, verb, &parent, ""));
    }
    for (name, id, count) in [("delete", &quick, 1), ("delete a family", &parent, 2)] {
        let id = format!("Task-Id: {id}");
        measure(&mut costs, fleet, name, |fleet| assert_eq!(fleet.delete(&[&id, CANCEL]), count));
    }
    measure(&mut costs, fleet, "delete nothing", |fleet| assert_eq!(fleet.delete(&["Task-Id: absent"]), 0));
    costs
}

#[test]
fn the_other_verbs_cost_as_much_among_ten_times_the_tasks() {
    for mut fleet in servers() {
        add_rare_tasks(&mut fleet);
        let [few, many] = [0..FEW, FEW..MANY].map(|numbers| {
            add_tasks(&mut fleet, numbers);
            // The least of several rounds leaves out checkpoints and the work of each second.
            let rounds = (0..3).map(|_| verb_costs(&mut fleet));
            let least = |first: Costs, second| first.into_iter().zip(second).map(|(a, b)| a.min(b)).collect();
            rounds.reduce(least).expect("there are rounds")
        });
        assert_flat(few, many, 10);
    }
}

#[test]
fn a_new_leader_builds_its_summary_in_short_turns_and_within_the_memory_budget() {
    for mut fleet in servers() {
        let fleet = &mut fleet;
        add_rare_tasks(fleet);
        fleet.ask_each("submit", 0..MANY, &["Task-Id: t#", "Task-Tenant: n#", DELAYED]);
        fleet.api("STREAM.PURGE.GROUP_task-c", &json!({}));
        fleet.pass(3 * SECOND);
        fleet.crash_ledger();
        // This list fills the cache, and needs no summary.
        assert_eq!(fleet.all_pages("$TASKAPI.list", &["Task-Limit: 1000"], "tasks").len(), MANY + 3);
        fleet.pass(3 * SECOND);
        let memory = fleet.site.count(0, Counter::MemoryStreams);
        fleet.site.event_steps_max = 0;
        let mut costs = Costs::new();
        for name in ["the first count", "the second count"] {
            measure(&mut costs, fleet, name, |fleet| {
                assert_eq!(fleet.counts("$TASKAPI.list", &[COUNT]).values().sum::<u64>(), MANY as u64 + 3);
            });
            // The first count has read the newest tasks itself, and the summary gets those afterwards.
            fleet.pass(3 * SECOND);
        }
        let added = fleet.site.count(0, Counter::MemoryStreams) as usize - memory as usize;
        let longest = fleet.site.event_steps_max;
        println!("{costs:?} in steps, of which one turn has {longest}; {added} bytes for {MANY} tasks");
        assert!(costs[1].1 < MANY, "{costs:?}");
        assert!(longest < some_steps(fleet.site.seed).0 as usize + 3 * 4096, "a turn has {longest} steps");
        // Each replica has up to 26 bytes per task already, and the limit is 32.
        assert!((4 * MANY..=6 * MANY).contains(&added), "{added} bytes");
    }
}
