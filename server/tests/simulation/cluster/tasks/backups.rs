//! Backups and restores with the client code of the command line, while callers and workers go on.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{DAY, Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, member, publish};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_streams::AccountLimits;
use ringbolt_streams::backup::{self, Observer, Reader, RestoreOptions, Selection, Server};
use serde_json::json;
use std::time::Duration;

/// Runs before each request, with its subject. An error stands for a lost connection.
type Meanwhile<'a> = &'a mut dyn FnMut(&mut Fleet, &str) -> Result<(), String>;

struct Administrator<'a> {
    fleet: &'a mut Fleet,
    meanwhile: Meanwhile<'a>,
}

impl Server for Administrator<'_> {
    fn request(&mut self, account: &str, subject: &str, payload: &[u8]) -> Result<Vec<u8>, String> {
        (self.meanwhile)(self.fleet, subject)?;
        let ticket = self.fleet.site.administer(0, account, subject, payload);
        self.fleet.within(20 * SECOND, |fleet| fleet.site.answers.contains_key(&ticket));
        self.fleet.site.answers.remove(&ticket).ok_or_else(|| format!("{subject} has timed out"))
    }

    fn back_off(&mut self) {
        self.fleet.pass(10 * MILLISECOND);
    }

    fn elapsed(&self) -> Duration {
        Duration::from_nanos(self.fleet.now())
    }
}

struct Quiet;

impl Observer for Quiet {
    fn progress(&mut self, _: &str, _: u64, _: u64) {}

    fn skipped(&mut self, _: &str, _: &str) {}
}

pub fn replacing() -> RestoreOptions {
    RestoreOptions { replaces_existing: true, ..RestoreOptions::default() }
}

impl Fleet {
    pub fn save(&mut self, meanwhile: &mut dyn FnMut(&mut Fleet)) -> Result<Vec<u8>, String> {
        self.note("backup");
        let meanwhile: Meanwhile<'_> = &mut |fleet, _| {
            meanwhile(fleet);
            Ok(())
        };
        let mut server = Administrator { fleet: self, meanwhile };
        let mut file = Vec::new();
        let streams = backup::list(&mut server, &Selection::default())?;
        backup::save(&mut server, &streams, backup::Writer::new(&mut file, None)?, &mut Quiet)?;
        Ok(file)
    }

    /// Restores the named streams, or all if none is named.
    pub fn restore(&mut self, file: &[u8], streams: &[&str], options: &RestoreOptions) -> Result<(), String> {
        // The server has time to react between two steps of the restore.
        self.restore_while(file, streams, options, &mut |fleet, _| {
            fleet.pass(50 * MILLISECOND);
            Ok(())
        })
    }

    fn restore_while(
        &mut self,
        file: &[u8],
        streams: &[&str],
        options: &RestoreOptions,
        meanwhile: Meanwhile<'_>,
    ) -> Result<(), String> {
        self.note(&format!("restore of {streams:?}"));
        self.checks_keys = false;
        let read_at = |into: &mut [u8], offset| {
            into.copy_from_slice(&file[offset as usize..][..into.len()]);
            Ok(())
        };
        let mut reader = Reader::new(file.len() as u64, Box::new(read_at))?;
        let all = backup::verify(&mut reader, drop)?;
        let selection =
            Selection { accounts: Vec::new(), streams: streams.iter().map(|&name| name.into()).collect() };
        let mut server = Administrator { fleet: self, meanwhile };
        backup::restore(&mut server, (&mut reader, &all), &selection, options, &mut Quiet).map(drop)
    }

    /// Submits `new` and `old`. Only the queue has the input of the second.
    fn submit_both_kinds(&mut self) {
        self.submit("new", &[], "echo");
        self.store_old_task("old", &[], "echo");
    }
}

#[test]
fn every_task_of_a_backup_made_during_submissions_runs_or_ends() {
    for mut fleet in Fleet::each(2) {
        fleet.submit_both_kinds();
        let mut count = 0;
        let mut submit = |fleet: &mut Fleet| {
            count += 1;
            fleet.send_verb("submit", &format!("new{count}"), &[], "echo");
            fleet.pass(20 * MILLISECOND);
        };
        let file = fleet.save(&mut submit).expect("a backup");
        let mut fleet = Fleet::by_seed(World::new(fleet.site.seed + 1));
        fleet.restore(&file, &[], &RestoreOptions::default()).expect("a restore");
        fleet.check_jobs_match();
        fleet.add_worker(4);
        fleet.check_all_end();
        let records = fleet.records("*.submitted");
        assert!(records.len() > 4);
        for id in records.iter().filter_map(|record| record.strip_suffix(".submitted")) {
            let status = fleet.check_ended_once(id, None);
            assert_eq!(status["state"], "completed", "{status}");
        }
    }
}

#[test]
fn a_restore_replaces_the_streams_that_a_waiting_worker_has_created() {
    for mut fleet in Fleet::each(2) {
        fleet.submit_both_kinds();
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let skipping = RestoreOptions { skips_existing: true, ..RestoreOptions::default() };
        for options in [RestoreOptions::default(), skipping, replacing()] {
            let mut fleet = Fleet::by_seed(World::new(fleet.site.seed + 2));
            fleet.configure(&[]);
            fleet.add_worker(1);
            fleet.pass(SECOND);
            fleet.restore(&file, &[], &options).expect("a restore");
            fleet.ends("new", "completed");
            fleet.ends("old", "completed");
        }
    }
}

#[test]
fn a_backup_replaces_the_streams_of_an_account_that_is_in_its_overrun() {
    for mut fleet in Fleet::each(2) {
        for number in 0..32 {
            fleet.submit(&number.to_string(), &[], &format!("echo 0 {}", "x".repeat(20_000)));
        }
        fleet.pass(5 * SECOND);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let used = fleet.api("INFO", &json!({}))["storage"].as_i64().expect("the account's usage");
        let limits = AccountLimits { max_storage: used / 10 * 9, ..AccountLimits::NONE };
        fleet.site.access.allow_streams(1, Some(limits));
        let (access, nodes) = (fleet.site.access.clone(), fleet.site.nodes);
        let settings =
            |host| if nodes == 1 { LinkSettings::default() } else { member(host, "c", &[0, 1, 2]) };
        (0..nodes).for_each(|host| fleet.site.reload(host, &access, &settings(host)));
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.verb("submit", "refused", &[], "echo").task_status(), 507);
        fleet.restore_while(&file, &[], &replacing(), &mut |_, _| Ok(())).expect("a restore");
        fleet.add_worker(4);
        fleet.ends("31", "completed");
    }
}

#[test]
fn a_slow_restore_succeeds_while_tasks_arrive_and_loses_none_after_its_first_deletion() {
    for mut fleet in Fleet::each(2) {
        fleet.submit_both_kinds();
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let mut submissions = Vec::new();
        let mut has_deleted = false;
        let restored = fleet.restore_while(&file, &[], &replacing(), &mut |fleet, subject| {
            if has_deleted {
                let id = format!("t{}", submissions.len());
                submissions.push((fleet.send_verb("submit", &id, &[], "echo"), id));
                fleet.pass(300 * MILLISECOND);
            }
            has_deleted |= subject.contains("DELETE") && !subject.ends_with("trial");
            Ok(())
        });
        restored.expect("a restore");
        fleet.add_worker(4);
        fleet.ends("new", "completed");
        fleet.ends("old", "completed");
        assert!(!submissions.is_empty());
        for (ticket, id) in submissions {
            fleet.succeed(ticket);
            fleet.ends(&id, "completed");
        }
    }
}

#[test]
fn no_task_or_schedule_is_reported_missing_while_a_restore_replaces_it() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "echo");
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: yearly", "Task-Cron: 0 0 1 1 *"], "echo");
        let file = fleet.save(&mut |_| ()).expect("a backup");
        for streams in [&["TASKS"][..], &["TASK_SCHEDULES"], &[]] {
            let mut refusals = 0;
            let restored = fleet.restore_while(&file, streams, &replacing(), &mut |fleet, subject| {
                fleet.pass(50 * MILLISECOND);
                for (verb, headers, expected) in [
                    ("get.c", "Task-Id: t", "submitted"),
                    ("wait.c", "Task-Id: t\r\nTask-Wait: 10ms", "submitted"),
                    ("list", "", "submitted"),
                    ("schedules", "", "yearly"),
                ] {
                    let socket = fleet.connect().expect("a node serves");
                    fleet.write(socket, &publish(&format!("$TASKAPI.{verb} inbox.{socket}.0"), headers, ""));
                    let mut answers = Vec::new();
                    fleet.eventually("an answer", |fleet| {
                        answers.extend(fleet.read(socket));
                        !answers.is_empty()
                    });
                    fleet.site.close(socket);
                    let (is_refused, text) = (answers[0].task_status() == 503, format!("{answers:?}"));
                    assert!(is_refused || text.contains(expected), "{verb} before {subject}: {text}");
                    refusals += usize::from(is_refused);
                }
                Ok(())
            });
            restored.expect("a restore");
            assert!(refusals > 0);
            assert_eq!(fleet.verb("get", "unknown", &[], "").task_status(), 404);
        }
        // A deletion by hand is final.
        assert_eq!(fleet.api("STREAM.DELETE.TASKS", &json!({}))["success"], true);
        let began = fleet.now();
        assert_eq!(fleet.verb("get", "t", &[], "").task_status(), 404);
        assert!(fleet.now() - began < SECOND);
    }
}

#[test]
fn a_failed_restore_names_the_streams_that_it_has_deleted_and_frees_their_names() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "echo");
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let mut deletions = 0;
        let restored = fleet.restore_while(&file, &["TASKS", QUEUE], &replacing(), &mut |_, subject| {
            if deletions == 2 {
                return Err("disconnected".to_owned());
            }
            deletions += usize::from(subject.contains("DELETE") && !subject.ends_with("trial"));
            Ok(())
        });
        let error = restored.expect_err("the connection is lost");
        for name in ["TASKS", QUEUE] {
            assert!(error.contains(&format!("the earlier A/{name} has been deleted")), "{error}");
        }
        fleet.order("STREAM.DELETE.TASKS");
        fleet.pass(MINUTE);
        fleet.submit("later", &[], "echo");
    }
}

#[test]
fn streams_with_waiting_tasks_can_be_replaced_together_or_alone() {
    for mut fleet in Fleet::each(2) {
        fleet.submit_both_kinds();
        let file = fleet.save(&mut |_| ()).expect("a backup");
        for streams in [&[][..], &[QUEUE], &["TASKS"]] {
            fleet.restore(&file, streams, &replacing()).expect("a restore");
            fleet.pass(5 * SECOND);
            assert_eq!(fleet.check_jobs_match(), ["new", "old"], "{streams:?}");
        }
        fleet.add_worker(1);
        fleet.ends("new", "completed");
        fleet.ends("old", "completed");
    }
}

#[test]
fn a_task_that_older_records_open_again_does_not_rely_on_its_dropped_job() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &["Task-Key: k"], "hang 8000");
        fleet.add_worker(1);
        fleet.await_starts("t", 1, 2 * SECOND);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        fleet.verb("cancel", "t", &[], "");
        fleet.restore(&file, &["TASKS"], &replacing()).expect("a restore");
        fleet.ends("t", "completed");
    }
}

#[test]
fn an_older_queue_runs_no_finished_task_again_and_loses_no_later_one() {
    for mut fleet in Fleet::each(2) {
        fleet.submit_both_kinds();
        let file = fleet.save(&mut |_| ()).expect("a backup");
        fleet.add_worker(1);
        fleet.check_all_end();
        fleet.submit("running", &[], "echo 5000");
        fleet.submit("waiting", &[], "echo");
        fleet.restore(&file, &[QUEUE], &replacing()).expect("a restore");
        fleet.check_all_end();
        for id in ["running", "waiting"] {
            assert_eq!(fleet.check_ended_once(id, None)["state"], "completed");
        }
        assert_eq!([fleet.starts_of("new").len(), fleet.starts_of("old").len()], [1, 1]);
    }
}

#[test]
fn a_restore_keeps_waiting_tasks_signals_children_output_schedules_and_limits() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("delayed", &["Task-Delay: 1h"], "echo");
        fleet.submit("t", &["Task-Key: k", "Task-Tenant: blue"], "hold");
        let job = fleet.running_job("t");
        let write = fleet.send_for_run("write", &job, &["Task-Chunk: 0"], "before");
        fleet.succeed(write);
        fleet.add_child("t", "done", "hold");
        fleet.add_child("t", "asking", "hold");
        assert!(fleet.end_run("done", &[], "one"));
        fleet.end_step("asking", &[ANY_SIGNAL], "question");
        fleet.end_step("t", &[CHILDREN], "state");
        fleet.give_signal("t", "go", "early");
        fleet.submit("behind", &["Task-Key: k"], "echo");
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: nightly", "Task-Cron: @daily"], "echo");
        fleet.configure(&["Task-Tenant: red", "Task-Tenant-Tasks: 1"]);
        let limits = fleet.configure(&["Task-Rate: 50/1s", "Task-Concurrency: 3", "Task-Pause: 1h"]);
        let ids = ["delayed", "t", "done", "asking", "behind"];
        let statuses = ids.map(|id| fleet.get(id));
        let file = fleet.save(&mut |_| ()).expect("a backup");

        let mut fleet = Fleet::by_seed(World::new(fleet.site.seed + 1));
        fleet.restore(&file, &[], &RestoreOptions::default()).expect("a restore");
        fleet.add_worker(4);
        assert_eq!(ids.map(|id| fleet.get(id)), statuses);
        assert_eq!(fleet.configure(&[]), limits);
        let output = fleet.verb("output", "t", &[], "");
        assert_eq!(output.body, "before");
        assert_eq!(fleet.give_signal("t", "go", "early").header("Task-Existed"), Some("true"));
        fleet.give_signal("asking", "go", "yes");
        fleet.pass(3 * SECOND);
        assert!(fleet.starts.is_empty(), "the pause is lost");
        fleet.configure(&["Task-Pause: 0s"]);
        assert_eq!(fleet.resumed("asking"), "2 question signal yes");
        assert!(fleet.end_run("asking", &[], "two"));
        assert_eq!(fleet.joined("t"), ["done completed one", "asking completed two"]);
        fleet.end_step("t", &[ANY_SIGNAL], "next");
        assert_eq!(fleet.resumed("t"), "3 next signal early");
        let job = fleet.running_job("t");
        fleet.send_for_run("write", &job, &["Task-Chunk: 0"], "after");
        let cursor = format!("Task-Cursor: {}", output.header("Task-Cursor").expect("a cursor"));
        assert_eq!(fleet.verb("output", "t", &[&cursor, "Task-Wait: 3s"], "").body, "after");
        assert!(fleet.starts_of("behind").is_empty(), "the key is lost");
        assert!(fleet.end_run("t", &[], ""));
        fleet.put_clocks_ahead(DAY);
        fleet.eventually("the schedule", |fleet| {
            fleet.starts.iter().any(|start| start.id.contains("nightly"))
        });
        fleet.ends("delayed", "completed");
        fleet.ends("behind", "completed");
    }
}

#[test]
fn every_family_in_a_backup_made_between_its_steps_completes() {
    for mut fleet in Fleet::each_with_worker(2) {
        let ids = ["a", "b", "c", "d", "e", "f"];
        for id in ids {
            fleet.submit(id, &[], "agent 9 fork signal fork sleep fork signal");
            fleet.give_signal(id, "go", "s0");
        }
        let file = fleet.save(&mut |fleet| fleet.pass(20 * MILLISECOND)).expect("a backup");
        fleet.restore(&file, &[], &replacing()).expect("a restore");
        for id in ids {
            fleet.give_signal(id, "go", "s1");
            let status = fleet.ends(id, "completed");
            fleet.check_wakes(&status);
        }
        fleet.check_all_end();
    }
}

#[test]
fn a_backup_through_a_node_that_is_behind_omits_no_stream() {
    for world in World::each(2) {
        let mut fleet = Fleet::new(world, 3);
        fleet.site.kill(0);
        fleet.pass(10 * SECOND);
        fleet.request("$JS.API.STREAM.CREATE.LATE", &[], r#"{"name":"LATE"}"#);
        (1..3).for_each(|host| fleet.site.cut(host, 0));
        fleet.site.start_node(0);
        let error = fleet.save(&mut |_| ()).expect_err("the node does not know all streams");
        assert!(error.contains("may not know all streams"), "{error}");
        fleet.site.kill(0);
        fleet.site.heal();
        fleet.site.start_node(0);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        fleet.restore(&file, &["LATE"], &replacing()).expect("the backup has the stream");
    }
}

#[test]
fn a_backup_that_exceeds_the_free_disk_space_is_refused_before_any_stream_is_deleted() {
    for mut fleet in Fleet::each(2) {
        let input = format!("echo 0 {}", "x".repeat(30_000));
        for number in 0..100 {
            fleet.submit(&number.to_string(), &[], &input);
        }
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let mut fleet = Fleet::by_seed(World::new(fleet.site.seed + 2));
        fleet.submit("kept", &[], "echo");
        for disk in fleet.site.disks.values_mut() {
            disk.capacity = Some(disk.used() + (3 << 20));
        }
        let error = fleet.restore(&file, &[], &replacing()).expect_err("the backup does not fit");
        assert!(error.contains("disk") && error.contains("nothing was changed"), "{error}");
        assert_eq!(fleet.unfinished(), ["kept"]);
    }
}

#[test]
fn a_backup_that_may_exceed_the_disk_of_any_node_replaces_nothing() {
    for (nodes, compression) in [(1, "s2"), (3, "none")] {
        for world in World::each(1) {
            let mut fleet = Fleet::new(world, nodes);
            fleet.api("STREAM.CREATE.S", &json!({ "name": "S", "compression": compression }));
            (0..100).for_each(|_| _ = fleet.request("S", &[], &"x".repeat(30_000)));
            let file = fleet.save(&mut |_| ()).expect("a backup");
            fleet.api("STREAM.PURGE.S", &json!({ "keep": 1 }));
            fleet.pass(5 * SECOND);
            for host in 0..nodes {
                let disk = fleet.site.disks.get_mut(&host).expect("a disk");
                disk.capacity = Some(disk.used() + (2 << 20));
                let error = fleet.restore(&file, &[], &replacing()).expect_err("the backup may not fit");
                assert!(error.contains(&format!("disk of server \"n{host}\"")), "{error}");
                assert!(error.contains("by hand"), "{error}");
                assert_eq!(fleet.count_in("S"), 1);
                fleet.site.disks.get_mut(&host).expect("a disk").capacity = None;
                fleet.pass(5 * SECOND);
            }
            fleet.restore(&file, &[], &replacing()).expect("the backup fits");
            assert_eq!(fleet.count_in("S"), 100);
            assert_eq!(fleet.api("STREAM.NAMES", &json!({}))["streams"], json!(["S"]));
        }
    }
}
