//! Bits that flip in the records of tasks, in a segment of a standalone server.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{Fleet, QUEUE};
use super::output::{Viewer, Writer};
use crate::simulation::cluster::world::{SECOND, World};
use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_streams::{FileKind, Sizes};
use serde_json::{Value, json};

/// The checksum and the length that precede a message in a segment.
const HEAD_BYTES: usize = 8;

/// Servers with a cache so small that they read older records from the disk.
fn servers() -> impl Iterator<Item = Fleet> {
    World::each(1).map(|mut world| {
        world.store_sizes = Sizes {
            wal_bytes: 64 << 10,
            checkpoint_bytes: 32 << 10,
            chunk_bytes: 4096,
            cache_bytes_max: 1024,
        };
        world.takes_task_writes = true;
        let mut fleet = Fleet::new(world, 1);
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        fleet.add_worker(4);
        fleet
    })
}

/// Gives the task `t` every kind of record besides `final`. Its third step waits for a signal, and it has
/// another signal for the fourth.
fn await_approval(fleet: &mut Fleet) {
    fleet.submit("t", &[], "hold");
    // No record may come between that of the output and the next, by which it is found.
    fleet.eventually("the record of the run", |fleet| !fleet.records("t.working.1").is_empty());
    Writer::of_start(fleet, "t", 0).write(fleet, &["draft"]);
    fleet.eventually("the record of output", |fleet| !fleet.records("t.output").is_empty());
    fleet.request("$TASK.state.t.claimed", &["Task-Capability: c"], "");
    fleet.restart_worker(0);
    fleet.add_child("t", "a", "hold");
    fleet.end_step("t", &[CHILDREN], "forked");
    assert!(fleet.end_run("a", &[], "found"));
    fleet.give_signal("t", "amount", "5000-EUR");
    fleet.end_step("t", &["Task-Signal: approval"], "drafted");
}

impl Fleet {
    /// The answer to a get of the last message on a subject.
    fn last_message(&mut self, stream: &str, subject: &str) -> Value {
        let body = json!({ "last_by_subj": subject }).to_string();
        self.request(&format!("$JS.API.STREAM.MSG.GET.{stream}"), &[], &body).task_json()
    }

    fn record(&mut self, name: &str) -> Value {
        self.last_message("TASKS", &format!("$TASK.state.{name}"))
    }

    /// Moves the records to segments, and out of the cache.
    fn push_out(&mut self) {
        for number in 0..8 {
            let id = &format!("filler{number}");
            self.submit(id, &[], &format!("echo 0 {}", "x".repeat(30_000)));
            self.ends(id, "completed");
            self.request(&format!("$TASK.state.{id}.kept"), &[], &"x".repeat(4096));
        }
        // The cache always keeps a few blocks, so others must take their places.
        for _ in 0..3 {
            self.pass(SECOND);
            (0..8).for_each(|number| _ = self.record(&format!("filler{number}.kept")));
        }
    }

    /// Flips a bit this many bytes before each copy of a message in the segments.
    fn flip_before(&mut self, answer: &Value, distance: usize) {
        let bytes = |member| BASE64_STANDARD.decode(answer["message"][member].as_str().unwrap_or_default());
        let [headers, payload] = ["hdrs", "data"].map(|member| bytes(member).expect("base64"));
        let body = [&(headers.len() as u32).to_le_bytes()[..], &headers, &payload].concat();
        self.flip_before_bytes(&body, distance);
    }

    fn flip_before_bytes(&mut self, body: &[u8], distance: usize) {
        let disk = self.site.disks.get_mut(&0).expect("a disk");
        for name in disk.of(FileKind::Segment) {
            disk.spoil(name, |bytes| {
                for start in distance..bytes.len() {
                    if bytes[start] == body[0] && bytes[start..].starts_with(body) {
                        bytes[start - distance] ^= 1;
                    }
                }
            });
        }
    }

    /// Damages records, with names such as `t.step`.
    fn damage(&mut self, names: &[&str], restarts: bool) {
        let places = Vec::from_iter(names.iter().map(|&name| match name {
            // This record is empty, so it is found by the next.
            "t.output" => (self.record("t.claimed"), HEAD_BYTES + 1),
            _ => (self.record(name), 1),
        }));
        self.push_out();
        for (answer, distance) in places {
            self.flip_before(&answer, distance);
        }
        if restarts {
            self.crash_ledger();
        }
        for name in names {
            assert_eq!(self.record(name)["error"]["err_code"], 10077, "{name} is intact");
        }
    }

    /// Reads what a worker needs, if a handler runs for `t`. Returns whether that succeeds.
    fn can_continue(&mut self) -> bool {
        self.pass(5 * SECOND);
        self.get("t")["state"] == "working" && {
            let job = self.running_job("t");
            ["resume", "children"].iter().all(|verb| self.ask_for_run(verb, &job, "").task_status() == 200)
        }
    }

    #[track_caller]
    fn check_lost(&mut self, id: &str, kind: &str) {
        let status = self.ends(id, "failed");
        assert!(status["reason"] == "lost" && status["error"].to_string().contains(kind), "{kind}: {status}");
    }
}

/// Damages a record of a task that waits for approval, with and without a restart, and lets the task go on.
fn continue_after_damage(name: &str, is_needed: bool) {
    for restarts in [true, false] {
        for mut fleet in servers() {
            await_approval(&mut fleet);
            let earlier = fleet.starts_of("t").len();
            fleet.damage(&[name], restarts);
            fleet.give_signal("t", "approval", "yes");
            if fleet.can_continue() {
                assert_eq!(fleet.resumed("t"), "3 drafted signal yes", "{name}");
                assert_eq!(fleet.joined("t"), ["a completed found"], "{name}");
                fleet.end_step("t", &[ANY_SIGNAL], "approved");
            }
            assert_eq!(fleet.can_continue(), !is_needed, "{name}");
            if is_needed {
                fleet.check_lost("t", name.split('.').nth(1).expect("a kind"));
                fleet.verb("retry", "t", &[], "");
                fleet.submit("t", &[], "hold");
                assert!(!fleet.can_continue(), "{name}");
            } else {
                assert_eq!(fleet.resumed("t"), "4 approved signal 5000-EUR", "{name}");
                assert!(fleet.end_run("t", &[], "done"));
                fleet.ends("t", "completed");
            }
            for start in &fleet.starts_of("t")[earlier..] {
                assert!(start.job.header("Task-Step") >= Some("3"), "{name}: {:?}", start.job);
            }
        }
    }
}

#[test]
fn a_task_whose_step_is_damaged_fails_as_lost() {
    continue_after_damage("t.step", true);
}

#[test]
fn a_delayed_task_whose_step_is_damaged_does_not_start_early() {
    for mut fleet in servers() {
        fleet.submit("t", &["Task-Delay: 1h"], "echo 0");
        fleet.damage(&["t.step"], true);
        fleet.check_lost("t", "step");
        assert!(fleet.starts_of("t").is_empty());
    }
}

#[test]
fn viewers_are_told_of_a_damaged_chunk_and_its_task_goes_on() {
    for mut fleet in servers() {
        // The output's volume reaches a checkpoint only by writes of output.
        let filler = "x".repeat(30_000);
        for (id, chunks) in [("t", &["first", "spoilt", "third"][..]), ("filler", &[filler.as_str(); 8])] {
            fleet.submit(id, &[], "hold");
            let mut writer = Writer::of_start(&mut fleet, id, 0);
            chunks.iter().for_each(|chunk| writer.write(&mut fleet, &[chunk]));
        }
        fleet.pass(3 * SECOND);
        fleet.flip_before_bytes(b"spoilt", 0);
        fleet.crash(0, SECOND);
        assert_eq!(Viewer::of("t").read(&mut fleet), "<1.1.1> first (expired) third");
        assert!(fleet.end_run("t", &[], "done"));
        fleet.ends("t", "completed");
    }
}

#[test]
fn a_task_whose_submission_is_damaged_fails_as_lost() {
    continue_after_damage("t.submitted", true);
}

#[test]
fn a_task_fails_as_lost_when_it_needs_damaged_data() {
    for name in ["t.checkpoint", "t.input", "t.signal.1", "t~1.child"] {
        continue_after_damage(name, true);
    }
}

#[test]
fn a_task_goes_on_if_only_its_history_is_damaged() {
    for name in ["t.working.1", "t.working.3", "t.error.1", "t.output", "t.claimed", "a.final"] {
        continue_after_damage(name, false);
    }
}

#[test]
fn a_task_whose_end_is_damaged_is_lost_and_does_not_run_again() {
    for mut fleet in servers() {
        fleet.verb("call", "t", &[], "reject");
        fleet.damage(&["t.final"], true);
        fleet.check_lost("t", "final");
        let listed = fleet.request("$TASKAPI.list.c", &["Task-State: failed"], "").task_json();
        assert_eq!(listed["tasks"][0]["id"], "t");
        assert_eq!(fleet.verb("retry", "t", &[], "").task_status(), 412);
        assert_eq!(fleet.submit("t", &[], "reject").header("Task-Existed"), Some("true"));
    }
}

#[test]
fn lists_follow_a_damaged_end_whichever_read_has_found_it() {
    for mut fleet in servers() {
        let failed = |fleet: &mut Fleet| {
            fleet.request("$TASKAPI.list.c", &["Task-State: failed"], "").task_json()["tasks"].take()
        };
        for id in ["t", "u"] {
            fleet.verb("call", id, &[], &format!("echo 0 the result of {id}"));
        }
        assert_eq!(failed(&mut fleet), json!([]));
        fleet.damage(&["t.final", "u.final"], false);
        let tasks = failed(&mut fleet);
        assert!(tasks[0]["id"] == "u" && tasks[1]["id"] == "t", "{tasks}");
    }
}

#[test]
fn a_child_whose_submission_is_damaged_or_gone_is_not_spawned_under_another_id() {
    for mut fleet in servers() {
        fleet.submit("t", &[], "hold");
        for id in ["damaged", "purged"] {
            fleet.add_child("t", id, "echo");
            fleet.ends(id, "completed");
        }
        fleet.damage(&["damaged.submitted"], false);
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.purged.submitted" }));
        for id in ["damaged", "purged"] {
            let ticket = fleet.send_child("t", id, &[], "echo");
            let answer = fleet.answer(ticket);
            assert!(answer.header("Task-Id").is_none_or(|given| given == id), "{answer:?}");
        }
    }
}

#[test]
fn a_lost_task_wakes_its_parent_and_cancels_its_children_although_no_record_names_them() {
    for mut fleet in servers() {
        fleet.submit("t", &[], "hold");
        for (parent, id) in [("t", "middle"), ("middle", "leaf")] {
            fleet.add_child(parent, id, "hold");
            fleet.end_step(parent, &[CHILDREN], "state");
        }
        fleet.damage(&["middle.submitted", "middle.input", "middle.working.1"], true);
        assert_eq!(fleet.joined("t"), ["middle failed"]);
        fleet.ends("leaf", "canceled");
        for verb in ["get", "wait", "retry"] {
            assert_eq!(fleet.verb(verb, "middle", &[], "").task_status(), 412, "{verb}");
        }
    }
}

#[test]
fn deleting_the_record_of_a_step_does_not_start_its_task_again() {
    for mut fleet in servers() {
        await_approval(&mut fleet);
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.t.step" }));
        fleet.crash_ledger();
        fleet.check_lost("t", "step");
        assert_eq!(fleet.verb("retry", "t", &[], "").task_status(), 412);
    }
}

#[test]
fn a_retried_parent_does_not_wait_for_a_child_whose_input_is_damaged() {
    for mut fleet in servers() {
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "a", "hold");
        fleet.end_step("t", &[CHILDREN], "state");
        fleet.verb("cancel", "t", &[], "");
        fleet.damage(&["a.input"], true);
        fleet.verb("retry", "t", &[], "");
        assert_eq!(fleet.joined("t"), ["a canceled"]);
    }
}

#[test]
fn a_damaged_job_is_replaced_from_the_records() {
    for restarts in [true, false] {
        for mut fleet in servers() {
            await_approval(&mut fleet);
            fleet.give_signal("t", "approval", "yes");
            fleet.running_job("t");
            let job = fleet.last_message(QUEUE, "$TASK.job.c");
            let sequence = job["message"]["seq"].as_u64().expect("a sequence");
            let read = |fleet: &mut Fleet, later: u64| {
                let body = json!({ "seq": sequence + later }).to_string();
                fleet.request(&format!("$JS.API.STREAM.MSG.GET.{QUEUE}"), &[], &body).task_json()
            };
            // The queue may be on another shard than the records, with a cache of its own.
            let input = format!("hold 0 {}", "x".repeat(30_000));
            for number in 0..10 {
                fleet.submit(&format!("waiting{number}"), &["Task-Key: k"], &input);
            }
            for _ in 0..3 {
                fleet.pass(SECOND);
                (2..10).for_each(|later| _ = read(&mut fleet, later));
            }
            fleet.flip_before(&job, 1);
            assert_eq!(read(&mut fleet, 0)["error"]["err_code"], 10077);
            if restarts {
                fleet.crash_ledger();
            } else {
                fleet.end_run("t", &[], "unrecorded");
            }
            assert_eq!(fleet.resumed("t"), "3 drafted signal yes");
            assert!(fleet.end_run("t", &[], "done"));
            fleet.ends("t", "completed");
        }
    }
}

#[test]
fn a_damaged_schedule_is_listed_as_stopped_until_it_is_created_again() {
    for mut fleet in servers() {
        let times = ["Task-Schedule: s", "Task-Cron: @yearly"];
        fleet.request("$TASKAPI.schedule.c", &times, "spoilt");
        // Each shard has its own volume, which only its own writes bring to a checkpoint.
        for number in 0..8 {
            let name = format!("Task-Schedule: {number}");
            fleet.request("$TASKAPI.schedule.filler", &[&name, times[1]], &"x".repeat(30_000));
        }
        fleet.pass(3 * SECOND);
        fleet.flip_before_bytes(b"spoilt", 0);
        fleet.crash(0, SECOND);
        let plan = fleet.last_message("TASK_SCHEDULES", "$TASKDATA.schedule.plan.s.c");
        assert_eq!(plan["error"]["err_code"], 10077, "the plan is intact");
        let listed = fleet.request("$TASKAPI.schedules.c", &[], "").task_json();
        assert!(listed["schedules"][0]["stopped"].is_string(), "{listed}");
        assert!(fleet.request("$TASKAPI.schedule.c", &times, "input").task_json()["next"].is_string());
    }
}

#[test]
fn a_later_step_does_not_become_the_first_when_its_submission_is_deleted() {
    for mut fleet in servers() {
        await_approval(&mut fleet);
        fleet.stop_workers();
        fleet.give_signal("t", "approval", "yes");
        fleet.pass(SECOND);
        let sequence = fleet.record("t.submitted")["message"]["seq"].take();
        fleet.api("STREAM.MSG.DELETE.TASKS", &json!({ "seq": sequence, "no_erase": true }));
        fleet.pass(5 * SECOND);
        fleet.check_lost("t", "submitted");
    }
}

#[test]
fn deleting_a_tenant_removes_a_damaged_schedule_which_may_be_its_own() {
    for mut fleet in servers() {
        let cron = "Task-Cron: @daily";
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: s", cron, "Task-Tenant: blue"], "spoilt");
        for number in 0..8 {
            let name = format!("Task-Schedule: {number}");
            fleet.request("$TASKAPI.schedule.filler", &[&name, cron], &"x".repeat(30_000));
        }
        fleet.pass(40 * SECOND);
        fleet.flip_before_bytes(b"spoilt", 0);
        fleet.crash_ledger();
        fleet.delete(&["Task-Tenant: blue"]);
        assert_eq!(fleet.count_in("TASK_SCHEDULES"), 8);
    }
}
