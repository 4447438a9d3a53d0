//! A full store refuses new tasks, and lets the accepted ones end.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::callers::is_success;
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::Sizes;
use serde_json::json;

const DISK_BYTES: usize = 3 << 20;
const LARGE_BACKLOG: usize = 200;

/// Servers with small files, the streams of tasks, and the stream `OTHER`.
fn fleets(stored_bytes_max: Option<u64>) -> impl Iterator<Item = Fleet> {
    fleets_with_log(stored_bytes_max, 64 << 10)
}

fn fleets_with_log(stored_bytes_max: Option<u64>, wal_bytes: u64) -> impl Iterator<Item = Fleet> {
    World::each(2).map(move |mut world| {
        world.stored_bytes_max = stored_bytes_max;
        world.store_sizes =
            Sizes { wal_bytes, checkpoint_bytes: 64 << 10, chunk_bytes: 4096, cache_bytes_max: 64 << 10 };
        let mut fleet = Fleet::by_seed(world);
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Attempts: 2"]);
        let replicas = fleet.site.replicas();
        fleet.api("STREAM.CREATE.OTHER", &json!({ "name": "OTHER", "num_replicas": replicas }));
        fleet
    })
}

/// The input, the headers and the final state of each task in turn. Some outlast the ack wait.
fn plan(number: usize) -> (&'static str, &'static [&'static str], &'static str) {
    match number % 16 {
        0 => ("echo 6000", &[], "completed"),
        1 | 2 => ("echo 0", &[], "canceled"),
        3 => ("reject 0", &["Task-Key: k"], "failed"),
        4 => ("flaky 0", &["Task-Key: k"], "completed"),
        _ => ("echo 0", &[], "completed"),
    }
}

impl Fleet {
    /// Submits tasks until `count_max` are accepted or one is refused. Returns their number.
    fn submit_backlog(&mut self, count_max: usize, bytes: usize) -> usize {
        for number in 0..count_max {
            let (script, headers, _) = plan(number);
            let answer = self.verb(
                "submit",
                &format!("t{number}"),
                headers,
                &format!("{script} {}", "x".repeat(bytes)),
            );
            if !is_success(&answer) {
                assert_eq!(answer.task_status(), 507, "{answer:?}");
                return number;
            }
        }
        count_max
    }

    fn fill_other_stream(&mut self, bytes: usize) {
        let body = "x".repeat(bytes);
        assert!((0..5000).any(|_| !is_success(&self.request("OTHER", &[], &body))), "the store never fills");
    }

    fn finish_backlog(&mut self, count: usize) {
        for number in (0..count).filter(|&number| plan(number).2 == "canceled") {
            let ticket = self.send_verb("cancel", &format!("t{number}"), &[], "");
            self.succeed(ticket);
        }
        self.add_worker(16);
        for number in 0..count {
            self.ends(&format!("t{number}"), plan(number).2);
        }
    }

    fn limit_disks(&mut self) {
        for disk in self.site.disks.values_mut() {
            disk.capacity = Some(disk.used() + DISK_BYTES);
        }
    }

    /// Lets another program take all space, also any that is freed later.
    fn fill_disks(&mut self) {
        self.pass(SECOND);
        for disk in self.site.disks.values_mut() {
            disk.capacity = Some(0);
        }
    }

    /// Starts a worker on more tasks than the log has space for.
    fn use_up_log(&mut self) {
        self.configure(&["Task-Attempts: 1"]);
        let count = LARGE_BACKLOG * (self.site.store_sizes.wal_bytes >> 16) as usize;
        let tickets = Vec::from_iter(
            (0..count).map(|number| self.send_verb("submit", &format!("t{number}"), &[], "echo 10")),
        );
        for ticket in tickets {
            self.succeed(ticket);
        }
        self.fill_disks();
        self.add_worker(1);
        self.pass(20 * SECOND);
        assert!(!self.unfinished().is_empty(), "the log has had space for all");
    }

    fn await_space(&mut self) {
        self.eventually("space", |fleet| is_success(&fleet.verb("submit", "later", &[], "echo")));
    }
}

#[test]
fn tasks_that_fill_the_storage_limit_end_also_without_their_first_leader() {
    for mut fleet in fleets(Some(64 << 10)) {
        let count = fleet.submit_backlog(1000, 1);
        assert!((32..1000).contains(&count), "{count}");
        fleet.fill_other_stream(1);
        let leader = fleet.leader("TASKS");
        fleet.site.kill(leader);
        if fleet.site.nodes == 1 {
            fleet.site.start_node(leader);
        }
        fleet.pass(3 * SECOND);
        fleet.finish_backlog(count);
    }
}

#[test]
fn a_full_follower_that_has_missed_tasks_catches_up_and_helps_to_end_them() {
    for mut fleet in fleets(Some(64 << 10)).filter(|fleet| fleet.site.nodes > 1) {
        for _ in 0..6 {
            fleet.request("OTHER", &[], &"x".repeat(8000));
        }
        fleet.pass(SECOND);
        fleet.site.kill(2);
        let count = fleet.submit_backlog(1000, 1);
        fleet.site.stored_bytes_max = Some(60 << 10);
        fleet.site.start_node(2);
        fleet.pass(5 * SECOND);
        fleet.site.kill(0);
        fleet.pass(3 * SECOND);
        fleet.finish_backlog(count);
    }
}

#[test]
fn tasks_that_fill_the_disk_leave_the_space_to_end() {
    for mut fleet in fleets(None) {
        fleet.limit_disks();
        let count = fleet.submit_backlog(2000, 4000);
        assert!((32..2000).contains(&count), "{count}");
        assert!(is_success(&fleet.request("OTHER", &[], "other streams go on")));
        fleet.finish_backlog(count);
        fleet.await_space();
    }
}

#[test]
fn another_stream_that_fills_the_disk_leaves_tasks_the_space_to_end() {
    for mut fleet in fleets(None) {
        fleet.limit_disks();
        assert_eq!(fleet.submit_backlog(64, 1), 64);
        fleet.fill_other_stream(8000);
        fleet.finish_backlog(64);
        fleet.api("STREAM.PURGE.OTHER", &json!({}));
        fleet.await_space();
    }
}

#[test]
fn a_small_backlog_ends_on_a_disk_that_another_program_has_filled() {
    for mut fleet in fleets(None) {
        assert_eq!(fleet.submit_backlog(16, 1), 16);
        fleet.fill_disks();
        fleet.eventually("a refusal", |fleet| {
            fleet.request("$TASKAPI.submit.c", &[], "").task_status() == 507
        });
        fleet.eventually("a full volume", |fleet| fleet.site.count(0, Counter::StreamVolumesFull) > 0);
        fleet.finish_backlog(16);
    }
}

#[test]
fn a_backlog_that_uses_up_the_log_waits_for_space_without_failing() {
    for mut fleet in fleets(None) {
        fleet.use_up_log();
        fleet.limit_disks();
        fleet.add_worker(16);
        for number in 0..LARGE_BACKLOG {
            fleet.ends(&format!("t{number}"), "completed");
        }
    }
}

#[test]
fn streams_can_be_purged_and_deleted_when_tasks_have_used_up_the_log() {
    // Elections and these six calls need more than the 8 flushes that the smaller log reserves.
    for mut fleet in fleets_with_log(None, 128 << 10) {
        fleet.use_up_log();
        for verb in ["PURGE", "DELETE"] {
            for stream in ["OTHER", QUEUE, "TASKS"] {
                fleet.api(&format!("STREAM.{verb}.{stream}"), &json!({}));
            }
        }
    }
}

#[test]
fn a_full_store_takes_checkpoints_suspensions_and_the_signal_that_a_task_waits_for() {
    for mut fleet in fleets(Some(64 << 10)).chain(fleets(None)) {
        fleet.limit_disks();
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "a", "agent 0 sleep");
        fleet.fill_other_stream(8000);
        let large = "x".repeat(16_000);
        fleet.add_worker(1);
        fleet.end_step("t", &[CHILDREN], "x");
        fleet.end_step("t", &["Task-Signal: go"], "y");
        if fleet.site.stored_bytes_max.is_some() {
            assert_eq!(fleet.give_signal("t", "other", &large).task_status(), 507);
            let child = fleet.send_child("t", "b", &[], &large);
            assert_eq!(fleet.answer(child).task_status(), 507);
        }
        assert_eq!(fleet.give_signal("t", "go", &large).task_status(), 200);
        assert!(fleet.resumed("t") == format!("3 y signal {large}"));
        assert!(fleet.end_run("t", &[], ""));
        fleet.ends("a", "completed");
        assert_eq!(fleet.ends("t", "completed")["children"], 1);
    }
}

#[test]
fn tasks_behind_a_held_key_outlast_a_default_deadline_that_no_record_could_extend() {
    for mut fleet in fleets(None) {
        let key = &["Task-Key: k"];
        fleet.submit("holder", &[key[0], "Task-Deadline: 20s"], "hold");
        fleet.update("TASKS", &[("max_age", 40 * SECOND), ("duplicate_window", SECOND)]);
        let ids = Vec::from_iter((0..6 * LARGE_BACKLOG).map(|number| format!("t{number}")));
        for ticket in Vec::from_iter(ids.iter().map(|id| fleet.send_verb("submit", id, key, "echo"))) {
            fleet.succeed(ticket);
        }
        fleet.update("TASKS", &[("max_age", 1000 * SECOND)]);
        fleet.add_worker(1);
        fleet.fill_disks();
        fleet.end_step("holder", &[ANY_SIGNAL], "state");
        fleet.pass(25 * SECOND);
        let last = fleet.get(&ids[ids.len() - 1]);
        assert!(last["deadline"].as_str() < Some("2060"), "the log has had space for all: {last}");
        // The key becomes free before all records are written, and a new leader knows only those.
        fleet.stop_workers();
        for disk in fleet.site.disks.values_mut() {
            disk.capacity = None;
        }
        fleet.ends("holder", "failed");
        fleet.await_space();
        fleet.pass(3 * SECOND);
        let leader = fleet.leader(QUEUE);
        fleet.crash(leader, SECOND);
        fleet.add_worker(1);
        for id in &ids {
            fleet.ends(id, "completed");
        }
    }
}

#[test]
fn a_task_whose_job_has_its_only_input_does_not_fail_for_the_overrun() {
    for mut world in World::each(1) {
        world.stored_bytes_max = Some(64 << 10);
        world.payload_bytes_max = 16 << 10;
        world.takes_task_writes = true;
        let mut fleet = Fleet::by_seed(world);
        fleet.configure(&[]);
        let ids = Vec::from_iter((0..8).map(|number| format!("t{number}")));
        for id in &ids {
            fleet.store_old_task(id, &[], "hold");
        }
        fleet.add_worker(1);
        for id in &ids {
            assert!(fleet.end_run(id, &[], &"x".repeat(14_000)));
            fleet.ends(id, "completed");
        }
    }
}
