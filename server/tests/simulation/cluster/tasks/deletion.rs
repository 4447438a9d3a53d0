//! Deleting tasks and tenants, and the expiry of what other streams hold of a task.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{DAY, Fleet, MINUTE, QUEUE};
use super::limits::submit_many;
use super::output::{OUTPUT, Viewer, Writer};
use crate::simulation::cluster::world::{MILLISECOND, Message, SECOND, World};
use serde_json::{Value, json};

pub const CANCEL: &str = "Task-Cancel: true";
pub const LETTERS: &str = "DEAD_LETTERS";

impl Fleet {
    /// Repeats a deletion until it has ended. Returns the last answer, and the sum of the counts.
    #[track_caller]
    pub fn try_delete(&mut self, subject: &str, headers: &[&str]) -> (Message, u64) {
        self.try_delete_with(subject, headers, "")
    }

    #[track_caller]
    pub fn try_delete_with(&mut self, subject: &str, headers: &[&str], list: &str) -> (Message, u64) {
        let end = self.now() + 4 * MINUTE;
        let mut cursor = None;
        let mut count = 0;
        loop {
            let answer = self.request(subject, &[headers, cursor.as_deref().as_slice()].concat(), list);
            let fields = answer.task_json();
            count += fields["deleted"].as_u64().unwrap_or(0);
            let Some(next) = fields["cursor"].as_str() else { return (answer, count) };
            assert!(self.now() < end, "the deletion does not end: {fields}");
            cursor = Some(format!("Task-Cursor: {next}"));
        }
    }

    /// Returns the number of deleted tasks.
    #[track_caller]
    pub fn delete(&mut self, headers: &[&str]) -> u64 {
        let (answer, count) = self.try_delete("$TASKAPI.delete", headers);
        assert_eq!(answer.task_status(), 200, "{answer:?}");
        count
    }

    /// Whether a backup of all streams, with their consumers and bookmarks, has this text.
    pub fn stores(&mut self, marker: &str) -> bool {
        let mut file = Vec::new();
        self.eventually("a backup", |fleet| fleet.save(&mut |_| ()).map(|saved| file = saved).is_ok());
        let found = file.windows(marker.len()).position(|window| window == marker.as_bytes());
        if let Some(at) = found {
            let around = &file[at.saturating_sub(200)..file.len().min(at + 100)];
            self.note(&format!("the backup has {}", around.escape_ascii()));
        }
        found.is_some()
    }

    pub fn count_in(&mut self, stream: &str) -> u64 {
        self.api(&format!("STREAM.INFO.{stream}"), &json!({}))["state"]["messages"].as_u64().expect("a count")
    }
}

/// Gives a tenant a task in each state, with its name in every place that takes a text. Returns their ids.
pub fn populate(fleet: &mut Fleet, name: &str) -> Vec<String> {
    let tenant = &*format!("Task-Tenant: {name}");
    let header = &*format!("Authorization: {name}");
    let id = |state: &str| format!("{name}-{state}");
    for (state, script) in [
        ("completed", "agent 0 fork"),
        ("failed", "reject 0"),
        ("canceled", "hold"),
        ("asking", "hold"),
        ("parent", "hold"),
        ("paused", "hold"),
    ] {
        let padding = if state == "completed" { "" } else { name };
        fleet.submit(&id(state), &[tenant, header], format!("{script} {padding}").trim_end());
    }
    fleet.submit(&id("delayed"), &[tenant, "Task-Delay: 24h"], name);
    let key = &*format!("Task-Key: {name}");
    fleet.submit(&id("running"), &[tenant, key], &format!("hold 0 {name}"));
    fleet.submit(&id("queued"), &[tenant, key], &format!("echo 0 {name}"));
    fleet.ends(&id("completed"), "completed");
    fleet.ends(&id("failed"), "failed");
    fleet.verb("cancel", &id("canceled"), &[], "");
    for state in ["running", "asking"] {
        Writer::of_start(fleet, &id(state), 0).write(fleet, &[name]);
    }
    fleet.end_step(&id("asking"), &["Task-Signal: a", &format!("Task-Note: {name}")], name);
    fleet.give_signal(&id("asking"), "other", name);
    fleet.add_child(&id("parent"), &id("child"), &format!("hold 0 {name}"));
    fleet.end_step(&id("parent"), &[CHILDREN], name);
    fleet.running_job(&id("child"));
    let job = fleet.running_job(&id("paused"));
    fleet.request(&job.reply, &["Task-Pause: 1h", "Task-Pause-Scope: tenant"], &format!("-NAK {name}"));
    fleet.configure(&[tenant, "Task-Tenant-Rate: 1000/1s", "Task-Tenant-Tasks: 1000"]);
    let schedule = [&*format!("Task-Schedule: {name}"), "Task-Cron: @every 1s", tenant];
    let ticket = fleet.send("$TASKAPI.schedule.c", &schedule, name);
    fleet.succeed(ticket);
    let states = "completed completed-1-0 failed canceled asking parent child paused delayed running queued";
    states.split(' ').map(id).collect()
}

#[test]
fn a_tenant_with_tasks_in_every_state_is_deleted_through_a_leader_change() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Keep: true", "Task-Attempts: 100"]);
        fleet.add_worker(32);
        let [doomed, others] = ["doomed", "spared"].map(|name| populate(fleet, name));
        fleet.pass(2 * SECOND);
        assert!(fleet.stores("doomed"));
        let before = Vec::from_iter(others.iter().map(|id| fleet.get(id)["state"].clone()));
        let late = fleet.running_job("doomed-running");
        let mut writer = Writer::of_start(fleet, "doomed-running", 0);
        writer.next = 1;

        let (refusal, _) = fleet.try_delete("$TASKAPI.delete", &["Task-Tenant: doomed"]);
        assert!(
            refusal.task_status() == 412 && fleet.get("doomed-failed")["state"] == "failed",
            "{refusal:?}"
        );
        let stream = fleet.site.pick(&["TASKS", "TASKS", QUEUE, OUTPUT, LETTERS, "TASK_SCHEDULES"]);
        let leader = fleet.leader(stream);
        let first = fleet.send("$TASKAPI.delete", &["Task-Tenant: doomed", CANCEL], "");
        writer.send(fleet, &["doomed"]);
        let micros = fleet.site.pick(&[500, 3000, 10_000, 30_000, 100_000]);
        fleet.pass(micros * 1000);
        fleet.crash(leader, SECOND);
        fleet.answer(first);
        fleet.delete(&["Task-Tenant: doomed", CANCEL]);

        // The worker that was running has not heard of any of this.
        assert_eq!(writer.attempt(fleet, &["doomed"]), "404");
        assert_eq!(fleet.ask_for_run("checkpoint", &late, "doomed").task_status(), 404);
        fleet.send(&late.reply, &["Ringbolt-Ack: result", "Task-Pause: 1s"], "doomed");
        assert!(!fleet.stores("doomed"));
        fleet.pass(15 * SECOND);
        assert!(!fleet.stores("doomed"));
        assert!(doomed.iter().all(|id| fleet.verb("get", id, &[], "").task_status() == 404));

        assert_eq!(Vec::from_iter(others.iter().map(|id| fleet.get(id)["state"].clone())), before);
        assert!(Viewer::of("spared-asking").read(fleet).contains("spared"));
        let settings = fleet.configure(&[]);
        assert_eq!(settings["tenants"], json!({ "spared": { "rate": "1000/1s", "tasks": 1000 } }));
        assert_eq!(settings["pauses"][0]["task"], "spared-paused", "{settings}");
        let schedules = fleet.request("$TASKAPI.schedules", &[], "").task_json();
        assert_eq!((&schedules["schedules"][0]["name"], fleet.count_in(LETTERS)), (&json!("spared"), 1));
        for id in &doomed {
            assert_eq!(fleet.submit(id, &["Task-Tenant: doomed"], "echo").header("Task-Existed"), None);
            assert_eq!(fleet.ends(id, "completed")["generation"], 1);
        }
    }
}

#[test]
fn a_task_is_deleted_with_its_descendants_or_not_at_all() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        fleet.submit("root", &[], "hold");
        fleet.add_child("root", "done", "echo");
        fleet.add_child("root", "open", "agent 0 nest");
        fleet.add_child("root", "last", "hold");
        fleet.ends("open", "failed");
        fleet.end_run("root", &[], "");
        let records = fleet.records("*.submitted");
        for headers in [&["Task-Id: root"][..], &["Task-Id: last"], &["Task-Id: done", "Task-Generation: 2"]]
        {
            assert_eq!(fleet.try_delete("$TASKAPI.delete.c", headers).0.task_status(), 412, "{headers:?}");
        }
        for headers in [&[][..], &["Task-Id: a", "Task-Tenant: a"], &["Task-Id: a", "Task-Cancel: yes"]] {
            assert_eq!(fleet.try_delete("$TASKAPI.delete.c", headers).0.task_status(), 400, "{headers:?}");
        }
        assert_eq!(fleet.try_delete("$TASKAPI.delete.other", &["Task-Id: root", CANCEL]).1, 0);
        assert_eq!(fleet.records("*.submitted"), records);
        assert_eq!([0; 2].map(|_| fleet.delete(&["Task-Id: root", CANCEL])), [6, 0]);
        assert_eq!(["TASKS", QUEUE, LETTERS].map(|stream| fleet.count_in(stream)), [0; 3]);
    }
}

#[test]
fn a_parent_keeps_only_the_state_of_a_deleted_child_and_cannot_submit_it_again() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        fleet.submit("parent", &[], "hold");
        let ticket = fleet.send_child("parent", "secret", &["Task-Tenant: t"], "hold");
        fleet.succeed(ticket);
        fleet.end_run("secret", &[], "secret");
        assert_eq!(fleet.try_delete("$TASKAPI.delete", &["Task-Id: secret"]).0.task_status(), 412);
        let answer = fleet.request("$TASKAPI.delete", &["Task-Tenant: t", CANCEL], "").task_json();
        assert!(answer["waiting"].as_str().is_some_and(|text| text.contains("parent")), "{answer}");
        fleet.end_step("parent", &[CHILDREN], "");
        fleet.delete(&["Task-Tenant: t", CANCEL]);
        let job = fleet.running_job("parent");
        let child = json!({ "id": "", "capability": "c", "state": "completed", "deleted": true });
        assert_eq!(fleet.ask_for_run("children", &job, "").task_json()["tasks"], json!([child]));
        assert!(!fleet.stores("secret"));
    }
}

#[test]
fn a_run_of_a_deleted_task_adds_no_child_to_a_new_task_with_its_id() {
    for mut fleet in Fleet::each_with_worker(2) {
        fleet.submit("t", &[], "hold");
        let run =
            format!("Nats-Task-Parent-Run: {}", fleet.running_job("t").header("Task-Run").expect("a run"));
        let spawn = |fleet: &mut Fleet| {
            let ticket = fleet.send_child("t", "child", &[&run], "echo");
            fleet.answer(ticket).task_status()
        };
        assert_eq!(spawn(&mut fleet), 200);
        assert_eq!(fleet.delete(&["Task-Id: t", CANCEL]), 2);
        assert_eq!(spawn(&mut fleet), 410);
        fleet.submit("t", &[], "hold");
        assert_eq!(spawn(&mut fleet), 410);
    }
}

#[test]
fn a_deletion_waits_for_a_handler_that_keeps_its_key() {
    for mut fleet in Fleet::each_with_worker(2) {
        fleet.submit("t", &["Task-Key: k"], "hang 20000 secret");
        fleet.submit("next", &["Task-Key: k"], "echo");
        fleet.running_job("t");
        let answer = fleet.verb("delete", "t", &[CANCEL], "").task_json();
        assert!(answer["waiting"].as_str().is_some_and(|text| text.contains("handler")), "{answer}");
        assert!(fleet.starts_of("next").is_empty());
        fleet.delete(&["Task-Id: t", CANCEL]);
        assert!(!fleet.stores("secret"));
        fleet.ends("next", "completed");
    }
}

#[test]
fn a_tenant_with_more_tasks_than_one_batch_is_deleted_from_a_full_stream() {
    for mut fleet in Fleet::each(1) {
        submit_many(&mut fleet, "a", 600, &["Task-Tenant: a"], "secret");
        submit_many(&mut fleet, "b", 3, &["Task-Tenant: b"], "echo");
        let count = fleet.count_in("TASKS");
        fleet.update("TASKS", &[("max_msgs", count)]);
        assert_eq!(fleet.verb("submit", "more", &[], "").task_status(), 507);
        assert_eq!(fleet.delete(&["Task-Tenant: a", CANCEL]), 600);
        assert_eq!((fleet.stores("secret"), fleet.check_jobs_match().len()), (false, 3));
    }
}

#[test]
fn an_old_task_is_deleted_and_a_protected_stream_is_not_changed() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.add_worker(1);
        fleet.store_old_task("secret", &[], "reject");
        fleet.ends("secret", "failed");
        assert_eq!((fleet.delete(&["Task-Id: secret"]), fleet.stores("secret")), (1, false));
        let mut config = fleet.api("STREAM.INFO.TASKS", &json!({}))["config"].take();
        config["deny_delete"] = true.into();
        fleet.api("STREAM.UPDATE.TASKS", &config);
        assert_eq!(fleet.verb("delete", "any", &[], "").task_status(), 412);
    }
}

#[test]
fn deletions_race_with_submissions_retries_and_leader_changes() {
    for world in World::each(3) {
        let mut fleet = Fleet::by_seed(world);
        let fleet = &mut fleet;
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        fleet.add_worker(4);
        let mut tickets = Vec::new();
        for _ in 0..80 {
            let id = &format!("t{}", fleet.site.below(5));
            let script =
                fleet.site.pick(&["echo 30", "reject 0", "fail 0", "agent 0 signal", "agent 0 sleep"]);
            match fleet.site.below(20) {
                0 => fleet.order("STREAM.LEADER.STEPDOWN.TASKS"),
                1 => fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}")),
                2 => fleet.restart_worker(0),
                3 => tickets.push(fleet.send("$TASKAPI.delete", &["Task-Tenant: secret", CANCEL], "")),
                4..9 => tickets.push(fleet.send_verb("delete", id, &[CANCEL], "")),
                9..12 => tickets.push(fleet.send_verb("retry", id, &[], "")),
                _ => tickets.push(fleet.send_verb("submit", id, &["Task-Tenant: secret"], script)),
            }
            let millis = fleet.site.pick(&[0, 1, 3, 20, 100]);
            fleet.pass(millis * MILLISECOND);
        }
        for ticket in tickets {
            assert!(matches!(fleet.answer(ticket).task_status(), 200 | 404 | 412 | 422));
        }
        fleet.pass(15 * SECOND);
        fleet.check_jobs_match();
        fleet.delete(&["Task-Tenant: secret", CANCEL]);
        assert_eq!(["TASKS", QUEUE, LETTERS].map(|stream| fleet.count_in(stream)), [0; 3]);
    }
}

#[test]
fn the_dead_letter_of_a_task_expires_with_it() {
    for mut fleet in Fleet::each_with_worker(1) {
        for (id, days) in [("secret", 10), ("later", 15)] {
            fleet.submit(id, &[&format!("Authorization: {id}")], "reject");
            fleet.ends(id, "failed");
            fleet.eventually("the dead letter", |fleet| fleet.jobs().is_empty());
            assert!(fleet.stores("secret"));
            fleet.put_clocks_ahead(days * DAY);
        }
        fleet.eventually("the expiry", |fleet| fleet.count_in(LETTERS) == 1);
        assert_eq!((fleet.stores("secret"), &fleet.get("later")["state"]), (false, &Value::from("failed")));
    }
}

#[test]
fn output_ages_from_the_end_of_its_task() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        for id in ["waiting", "ended"] {
            fleet.submit(id, &[], "hold");
            Writer::of_start(fleet, id, 0).write(fleet, &["draft"]);
        }
        fleet.end_step("waiting", &[ANY_SIGNAL], "");
        fleet.end_run("ended", &[], "");
        fleet.pass(3 * SECOND);
        fleet.put_clocks_ahead(5 * DAY);
        let leader = fleet.leader(OUTPUT);
        fleet.crash(leader, SECOND);
        fleet.update(OUTPUT, &[("max_age", 2 * DAY)]);
        fleet.eventually("the expiry", |fleet| fleet.count_in(OUTPUT) == 1);
        assert_eq!(Viewer::of("ended").read(fleet), "(expired) [completed]");
        fleet.verb("cancel", "waiting", &[], "");
        fleet.pass(70 * SECOND);
        assert_eq!(Viewer::of("waiting").read(fleet), "<1.1.1> draft [canceled]");
        fleet.put_clocks_ahead(8 * DAY);
        fleet.eventually("the second expiry", |fleet| fleet.count_in(OUTPUT) == 0);
    }
}

#[test]
fn a_completed_child_stays_while_a_retry_of_its_parent_would_run_it_again() {
    for mut fleet in Fleet::each_with_worker(2) {
        fleet.submit("order", &[], "hold");
        let ticket = fleet.send_child("order", "pay", &["Task-Tenant: bank"], "echo");
        fleet.succeed(ticket);
        fleet.ends("pay", "completed");
        fleet.verb("cancel", "order", &[], "");
        assert_eq!(fleet.try_delete("$TASKAPI.delete", &["Task-Tenant: bank"]).0.task_status(), 412);
        assert_eq!(fleet.verb("delete", "pay", &[CANCEL], "").task_status(), 412);
        assert_eq!(fleet.delete(&["Task-Id: order"]), 2);
    }
}

#[test]
fn output_does_not_outlast_the_records_of_its_task() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        Writer::of_start(&mut fleet, "t", 0).write(&mut fleet, &["secret"]);
        fleet.end_run("t", &[], "");
        fleet.update("TASKS", &[("max_age", 60 * MINUTE)]);
        fleet.put_clocks_ahead(61 * MINUTE);
        fleet.eventually("the expiry", |fleet| fleet.count_in(OUTPUT) == 0);
    }
}
