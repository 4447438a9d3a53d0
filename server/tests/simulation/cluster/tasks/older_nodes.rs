//! A cluster in which one node does not advertise the requests of tasks.

use super::agents::{ANY_SIGNAL, SUSPEND};
use super::fleet::Version::Current;
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_server::sim::cluster::Host;
use serde_json::json;

const REQUESTS: &[(&str, &[&str])] = &[
    ("submit.c", &["Task-Delay: 1s", "Task-Tenant: blue"]),
    ("call.c", &["Task-Parent: t", "Task-Parent-Capability: c"]),
    ("wait", &["Task-Id: t", "Task-Until: signal"]),
    ("list", &["Task-State: suspended"]),
    ("signal.c", &["Task-Id: t"]),
    ("resume.c", &["Task-Id: t", "Task-Run: 1.1.1"]),
    ("checkpoint.c", &["Task-Id: t", "Task-Run: 1.1.1"]),
    ("children.c", &["Task-Id: t", "Task-Run: 1.1.1"]),
    ("write.c", &["Task-Id: t", "Task-Run: 1.1.1", "Task-Chunk: 0"]),
    ("output", &["Task-Id: t"]),
    ("output.c", &["Task-Id: t"]),
    ("configure.c", &["Task-Rate: 1/1s", "Task-Concurrency: 1", "Task-Tenant-Tasks: 1"]),
    ("configure.c", &["Task-Pause: 1h"]),
    ("schedule.c", &["Task-Schedule: s", "Task-Cron: @daily"]),
    ("unschedule.c", &["Task-Schedule: s"]),
    ("schedules", &[]),
    ("inspect.c", &["Task-Id: t"]),
    ("delete", &["Task-Tenant: nobody"]),
];

fn restart_as(fleet: &mut Fleet, host: Host, is_older: bool) {
    fleet.site.older_hosts = is_older.then_some(host).into_iter().collect();
    fleet.crash(host, SECOND);
    fleet.pass(5 * SECOND);
}

fn check_all_are_refused(fleet: &mut Fleet) {
    let streams = fleet.api("STREAM.NAMES", &json!({}));
    for (verb, headers) in REQUESTS {
        fleet.reconnect_callers();
        let answer = fleet.request(&format!("$TASKAPI.{verb}"), headers, "");
        assert!(answer.task_status() == 501 && answer.body.contains("0.4.0"), "{verb}: {answer:?}");
    }
    assert_eq!(fleet.api("STREAM.NAMES", &json!({})), streams);
}

#[test]
fn each_request_names_the_version_that_it_needs_with_and_without_its_streams() {
    for mut world in World::each(2) {
        world.older_hosts.insert(2);
        let mut fleet = Fleet::new(world, 3);
        check_all_are_refused(&mut fleet);
        restart_as(&mut fleet, 2, false);
        for (verb, headers) in REQUESTS {
            assert!(fleet.request(&format!("$TASKAPI.{verb}"), headers, "").task_status() < 500, "{verb}");
        }
        restart_as(&mut fleet, 2, true);
        check_all_are_refused(&mut fleet);
    }
}

#[test]
fn a_suspension_does_not_complete_its_task_while_an_older_node_is_present() {
    for world in World::each(2) {
        let mut fleet = Fleet::new(world, 3);
        fleet.submit("t", &[], "hold");
        fleet.add_worker(Current, 1);
        let job = fleet.running_job("t");
        let follower = (fleet.leader(QUEUE) + 1) % 3;
        restart_as(&mut fleet, follower, true);
        fleet.send(&job.reply, &["Ringbolt-Ack: result", SUSPEND, ANY_SIGNAL], "state");
        fleet.pass(3 * SECOND);
        assert_eq!(fleet.unfinished(), ["t"]);
        fleet.stop_workers();
        restart_as(&mut fleet, follower, false);
        fleet.eventually("the suspension", |fleet| fleet.get("t")["waiting"].is_object());
    }
}

#[test]
fn answers_inspection_and_deletion_wait_for_the_last_node_of_version_0_4_0() {
    const LATER: &[(&str, &[&str])] = &[
        ("signal.c", &["Task-Id: t", "Task-Question: 2-0"]),
        ("list", &["Task-State: asking"]),
        ("inspect.c", &["Task-Id: t"]),
        ("retry.c", &["Task-Id: t", "Task-Only-Awaited: true"]),
        ("configure.c", &["Task-Keep: true"]),
        ("schedule.c", &["Task-Schedule: s", "Task-Cron: @daily", "Task-Overlap: skip"]),
        ("delete.c", &["Task-Id: other"]),
    ];
    for mut world in World::each(1) {
        world.older_hosts.insert(2);
        world.older_release = ringbolt_streams::sim::show_release_0_4_0;
        let mut fleet = Fleet::new(world, 3);
        fleet.add_worker(Current, 1);
        fleet.submit("t", &[], "agent 0 signal");
        for is_older in [true, false] {
            restart_as(&mut fleet, 2, is_older);
            let asked = fleet.verb("wait", "t", &["Task-Until: signal"], "");
            assert_eq!(asked.header("Task-Question").is_none(), is_older, "{asked:?}");
            for (verb, headers) in LATER {
                let answer = fleet.request(&format!("$TASKAPI.{verb}"), headers, "");
                let names_version = answer.task_status() == 501 && answer.body.contains("0.5.0");
                assert_eq!(names_version, is_older, "{verb}: {answer:?}");
            }
        }
    }
}
