//! The rate, the concurrency and the pause of a capability.

use super::backups::replacing;
use super::fleet::{Fleet, MINUTE, QUEUE};
use super::held_keys::Puppet;
use crate::simulation::cluster::world::{SECOND, World};
use serde_json::json;

/// Submits the tasks `NAME0`, `NAME1` and so on.
pub fn submit_many(fleet: &mut Fleet, name: &str, count: usize, headers: &[&str], input: &str) {
    let send = |number| fleet.send_verb("submit", &format!("{name}{number}"), headers, input);
    for ticket in Vec::from_iter((0..count).map(send)) {
        fleet.succeed(ticket);
    }
}

/// Checks the starts of the tasks whose ids begin with `name`.
#[track_caller]
pub fn check_rate(fleet: &Fleet, name: &str, most: usize, period: u64) {
    let starts = fleet.starts.iter().filter(|start| start.id.starts_with(name));
    let times = Vec::from_iter(starts.map(|start| start.time));
    assert!(times.len() > most, "the limit was not reached");
    for window in times.windows(most + 1) {
        assert!(window[most] - window[0] >= period, "too many starts: {window:?}");
    }
}

pub fn step_down(fleet: &mut Fleet) {
    fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
}

pub fn crash_leader(fleet: &mut Fleet) {
    let leader = fleet.leader(QUEUE);
    fleet.crash(leader, SECOND / 10);
}

/// Lets time pass, and returns the most handlers that have run at once.
pub fn peak(fleet: &mut Fleet, seconds: u64) -> usize {
    let mut most = 0;
    fleet.within(seconds * SECOND, |fleet| {
        most = most.max(fleet.workers.iter().map(|worker| worker.busy_slots()).sum());
        false
    });
    most
}

#[test]
fn twenty_workers_and_their_retries_stay_within_a_rate_through_leader_changes() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Rate: 20/3s", "Task-Attempts: 20"]);
        for _ in 0..20 {
            fleet.add_worker(1);
        }
        fleet.pass(SECOND);
        submit_many(&mut fleet, "t", 100, &[], "flaky 50");
        fleet.pass(7 * SECOND);
        assert_eq!(fleet.starts.len(), 60);
        for fault in [step_down, crash_leader, step_down, crash_leader] {
            let count = fleet.starts.len();
            assert!(fleet.within(MINUTE, |fleet| fleet.starts.len() > count));
            fault(&mut fleet);
            fleet.pass(SECOND);
        }
        fleet.check_all_end();
        check_rate(&fleet, "t", 20, 3 * SECOND);
    }
}

#[test]
fn a_daily_rate_keeps_its_remainder_through_crashes_clock_steps_and_a_restore() {
    for mut fleet in Fleet::each(4) {
        fleet.configure(&["Task-Rate: 10/24h"]);
        fleet.add_worker(4);
        for (name, hours) in [("a", 0), ("b", 48), ("c", -48)] {
            submit_many(&mut fleet, name, 3, &[], "echo");
            fleet.check_all_end();
            for host in 0..fleet.site.nodes {
                fleet.site.set_clock(host, hours * 60 * MINUTE as i64);
            }
            fleet.pass(15 * SECOND);
            crash_leader(&mut fleet);
        }
        submit_many(&mut fleet, "d", 4, &[], "echo");
        fleet.pass(15 * SECOND);
        assert_eq!(fleet.starts.len(), 10);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        fleet.restore(&file, &[], &replacing()).expect("a restore");
        for (change, starts) in [("Task-Attempts: 3", 10), ("Task-Rate: 11/24h", 11), ("Task-Rate: 0", 13)] {
            fleet.configure(&[change]);
            fleet.pass(5 * SECOND);
            assert_eq!(fleet.starts.len(), starts, "{change}");
        }
    }
}

#[test]
fn concurrency_holds_through_leader_changes_and_can_be_changed() {
    for mut fleet in Fleet::each(4) {
        fleet.configure(&["Task-Concurrency: 3", "Task-Backoff: 10m..10m"]);
        submit_many(&mut fleet, "bad", 4, &[], "fail");
        submit_many(&mut fleet, "t", 60, &[], "echo 4000");
        for _ in 0..4 {
            fleet.add_worker(4);
        }
        assert_eq!(peak(&mut fleet, 3), 3);
        for fault in [step_down, crash_leader] {
            let count = fleet.starts.len();
            assert!(fleet.within(MINUTE, |fleet| fleet.starts.len() > count));
            fault(&mut fleet);
            assert_eq!(peak(&mut fleet, 15), 3);
        }
        fleet.configure(&["Task-Concurrency: 5"]);
        assert_eq!(peak(&mut fleet, 3), 5);
        fleet.configure(&["Task-Concurrency: 1"]);
        fleet.pass(5 * SECOND);
        assert_eq!(peak(&mut fleet, 5), 1);
    }
}

#[test]
fn handlers_that_ignore_a_stop_still_count_under_a_new_leader() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Concurrency: 2", "Task-Attempts: 1"]);
        fleet.submit("canceled", &[], "hang 12000");
        fleet.submit("late", &["Task-Timeout: 1s"], "hang 12000");
        fleet.submit("next", &[], "echo 1000");
        for _ in 0..4 {
            fleet.add_worker(1);
        }
        fleet.ends("late", "failed");
        fleet.verb("cancel", "canceled", &[], "");
        step_down(&mut fleet);
        assert_eq!(peak(&mut fleet, 13), 2);
        assert_eq!(fleet.starts_of("next").len(), 1);
    }
}

#[test]
fn a_handler_that_outlives_a_restart_of_its_server_still_counts() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 1);
        fleet.configure(&["Task-Concurrency: 1"]);
        submit_many(&mut fleet, "t", 2, &[], "");
        let [job] = Puppet::join(&mut fleet).gets(&mut fleet, 1, ["t0"]);
        crash_leader(&mut fleet);
        let worker = Puppet::join(&mut fleet);
        for _ in 0..8 {
            worker.gets(&mut fleet, 1, []);
            worker.answers(&mut fleet, &job, "", "+WPI");
        }
        worker.answers(&mut fleet, &job, "", "+ACK");
        worker.gets(&mut fleet, 1, ["t1"]);
    }
}

#[test]
fn a_handlers_pause_keeps_its_length_when_the_clock_jumps() {
    for scope in ["capability", "tenant"] {
        for mut fleet in Fleet::each(4) {
            fleet.configure(&["Task-Attempts: 1"]);
            submit_many(&mut fleet, "t", 1, &["Task-Tenant: a"], "echo");
            let worker = Puppet::join(&mut fleet);
            let [job] = worker.gets(&mut fleet, 2, ["t0"]);
            worker.answers(&mut fleet, &job, &format!("Task-Pause: 1h\r\nTask-Pause-Scope: {scope}"), "-NAK");
            worker.gets(&mut fleet, 1, []);
            fleet.site.close(worker.0);
            fleet.add_worker(1);
            (0..fleet.site.nodes).for_each(|host| fleet.site.set_clock(host, 600 * MINUTE as i64));
            fleet.pass(5 * SECOND);
            crash_leader(&mut fleet);
            fleet.pass(15 * SECOND);
            fleet.put_clocks_ahead(658 * MINUTE);
            assert!(fleet.starts.is_empty(), "{scope}");
            fleet.put_clocks_ahead(661 * MINUTE);
            fleet.ends("t0", "completed");
        }
    }
}

#[test]
fn a_handlers_pause_costs_no_attempt_only_extends_and_survives_a_crash() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 1"]);
        submit_many(&mut fleet, "t", 3, &[], "echo");
        let worker = Puppet::join(&mut fleet);
        let jobs = worker.gets(&mut fleet, 2, ["t0", "t1", "t2"]);
        for (job, pause) in jobs.iter().zip(["2s", "1h", "1s"]) {
            worker.answers(&mut fleet, job, &format!("Task-Pause: {pause}"), "-NAK 429");
        }
        worker.gets(&mut fleet, 1, []);
        fleet.site.close(worker.0);
        let until = fleet.configure(&[])["paused_until"].take();
        assert!(until.is_string());
        fleet.add_worker(1);
        crash_leader(&mut fleet);
        fleet.pass(15 * SECOND);
        assert_eq!(fleet.configure(&["Task-Ack-Wait: 20s"])["paused_until"], until);
        assert!(fleet.starts.is_empty());
        assert_eq!(fleet.configure(&["Task-Pause: 0s"]).get("paused_until"), None);
        for id in ["t0", "t1", "t2"] {
            assert_eq!(fleet.ends(id, "completed")["attempt"], 1);
        }
    }
}

#[test]
fn a_configured_pause_ends_by_itself_and_an_invalid_one_fails_its_attempt() {
    for mut fleet in Fleet::each(1) {
        fleet.configure(&["Task-Pause: 3s", "Task-Attempts: 1"]);
        fleet.submit("t", &[], "");
        let worker = Puppet::join(&mut fleet);
        worker.gets(&mut fleet, 2, []);
        let [job] = worker.gets(&mut fleet, 2, ["t"]);
        worker.answers(&mut fleet, &job, "Task-Pause: 25h", "-NAK");
        assert_eq!(
            fleet.ends("t", "failed")["error"],
            "the header Task-Pause must be a duration up to 24h, and Task-Pause-Scope tenant or capability"
        );
        assert_eq!(fleet.configure(&[]).get("paused_until"), None);
    }
}

#[test]
fn limits_are_validated_shown_and_kept_by_an_outdated_update() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Concurrency: 9"]);
        let outdated = fleet.api(&format!("CONSUMER.INFO.{QUEUE}.members"), &json!({}))["config"].take();
        fleet.configure(&["Task-Rate: 100/1m", "Task-Concurrency: 0", "Task-Tenant-Tasks: 7"]);
        let answer = fleet.configure(&["Task-Tenant-Rate: 1/1s", "Task-Tenant: a%2Eb"]);
        assert_eq!(
            json!([answer["rate"], answer["concurrency"], answer["tenant"], answer["tenants"]]),
            json!(["100/1m", null, { "tasks": 7 }, { "a.b": { "rate": "1/1s" } }])
        );
        let mut update = json!({ "stream_name": QUEUE, "config": outdated, "action": "update" });
        let call = format!("CONSUMER.CREATE.{QUEUE}.members");
        let refusal = fleet.request(&format!("$JS.API.{call}"), &[], &update.to_string());
        assert_eq!(refusal.task_json()["error"]["err_code"], 10012);
        let metadata = update["config"]["metadata"].as_object_mut().expect("metadata");
        metadata.remove("ringbolt.task_limit.concurrency");
        fleet.api(&call, &update);
        for header in [
            "Task-Rate: 100",
            "Task-Rate: 0/1s",
            "Task-Rate: 1/0s",
            "Task-Rate: 1/745h",
            "Task-Concurrency: -1",
            "Task-Pause: soon",
            "Task-Tenant: a",
            "Task-Tenant: a.b\r\nTask-Tenant-Tasks: 1",
        ] {
            assert_eq!(fleet.request("$TASKAPI.configure.c", &[header], "").task_status(), 400, "{header}");
        }
        assert_eq!(fleet.configure(&[]), answer);
    }
}

#[test]
fn reading_the_limits_creates_no_stream() {
    for mut fleet in Fleet::each(2) {
        let only_reads = ["Task-Create: false"];
        assert_eq!(fleet.request("$TASKAPI.configure.c", &only_reads, "").task_status(), 404);
        assert_eq!(fleet.request("$TASKAPI.configure.c", &["Task-Create: no"], "").task_status(), 400);
        assert_eq!(fleet.api("STREAM.NAMES", &json!({}))["total"], 0);
        let limits = fleet.configure(&["Task-Concurrency: 3"]);
        assert_eq!(fleet.configure(&only_reads), limits);
    }
}
