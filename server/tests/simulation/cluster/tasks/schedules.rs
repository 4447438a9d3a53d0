//! Recurring tasks.

use super::backups::replacing;
use super::fleet::{DAY, Fleet, MINUTE, QUEUE};
use super::output_faults::cut_from_records;
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_streams::backup::RestoreOptions;
use serde_json::{Value, json};

const SCHEDULES: &str = "TASK_SCHEDULES";

#[track_caller]
fn ask(fleet: &mut Fleet, subject: &str, headers: &[&str], input: &str) -> Value {
    let ticket = fleet.send(&format!("$TASKAPI.{subject}"), headers, input);
    fleet.succeed(ticket).task_json()
}

fn schedule(fleet: &mut Fleet, name: &str, cron: &str) -> Value {
    ask(fleet, "schedule.c", &[&format!("Task-Schedule: {name}"), &format!("Task-Cron: {cron}")], "echo")
}

/// The due times of a schedule's tasks in the order of their submission, in seconds since the test's start.
fn times(fleet: &mut Fleet, name: &str) -> Vec<u64> {
    let mut page = ask(fleet, "list", &[], "");
    let mut times = Vec::new();
    loop {
        for task in page["tasks"].as_array().expect("tasks") {
            if let Some(text) = task["id"].as_str().and_then(|id| id.strip_prefix(&format!("c:{name}:"))) {
                let time: jiff::Timestamp = text.parse().expect("a time");
                times.insert(0, time.as_second() as u64 - fleet.site.unix_epoch_nanos / SECOND);
            }
        }
        let Some(cursor) = page["cursor"].as_str() else { return times };
        page = ask(fleet, "list", &[&format!("Task-Cursor: {cursor}")], "");
    }
}

#[track_caller]
fn check_each_time(fleet: &mut Fleet, name: &str, interval: u64) {
    let times = times(fleet, name);
    assert!(times.len() > 2 && times.windows(2).all(|pair| pair[0] + interval == pair[1]), "{times:?}");
    assert!(times[times.len() - 1] + interval + 1 >= fleet.now() / SECOND, "{times:?} at {}", fleet.now());
}

fn state(fleet: &mut Fleet) -> Value {
    fleet.api("STREAM.INFO.TASK_SCHEDULES", &json!({}))["state"].take()
}

#[test]
fn a_schedule_submits_its_options_until_it_is_replaced_or_removed() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let name = "Task-Schedule: a%20b";
        assert_eq!(ask(fleet, "schedules", &[], ""), json!({ "schedules": [] }));
        assert_eq!(ask(fleet, "unschedule.c", &[name], ""), json!({ "removed": false }));
        let daily = [name, "Task-Cron: 30 9 * * *", "Task-Time-Zone: Europe/Berlin"];
        let expected = json!({
            "name": "a b", "capability": "c", "cron": "30 9 * * *", "time_zone": "Europe/Berlin",
            "next": "2027-01-15T08:30:00Z", "author": "A",
        });
        for _ in 0..2 {
            assert_eq!(ask(fleet, "schedule.c", &daily, "echo"), expected);
        }
        assert_eq!(state(fleet)["last_seq"], 1);
        ask(fleet, "schedule.c.d", &daily, "");
        assert_eq!(ask(fleet, "schedules.c", &[], ""), json!({ "schedules": [expected] }));
        let options = ["Task-Key: k", "Task-Tenant: acme", "Ringbolt-Priority: high", "Own: header"];
        let own = [name, "Task-Cron: @every 2s", "Task-Deadline: 1h"];
        ask(fleet, "schedule.c", &[&own[..], &options].concat(), "echo 1");
        fleet.pass(7 * SECOND);
        check_each_time(fleet, "a b", 2);
        assert_eq!(ask(fleet, "unschedule.c", &[name], ""), json!({ "removed": true }));
        fleet.add_worker(1);
        fleet.pass(10 * SECOND);
        assert_eq!(fleet.starts.len(), 3);
        let job = &fleet.starts[0].job;
        assert!(job.body == "echo 1" && options.iter().all(|line| job.headers.contains(line)), "{job:?}");
        assert!(job.headers.contains("Ringbolt-Deadline: 2027-01-15T09:00"), "{job:?}");
        assert_eq!(state(fleet)["messages"], 1);
    }
}

#[test]
fn many_schedules_fire_together_and_are_listed_in_pages() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        for number in 0..120 {
            schedule(fleet, &format!("{number:0100}"), "* * * * *");
        }
        let first = ask(fleet, "schedules", &[], "");
        let cursor = format!("Task-Cursor: {}", first["cursor"].as_str().expect("a cursor"));
        let pages = [first, ask(fleet, "schedules", &[&cursor], "")];
        assert_eq!(pages.iter().filter_map(|page| page["schedules"].as_array()).flatten().count(), 120);
        fleet.pass(MINUTE);
        assert_eq!(fleet.records("*.submitted").len(), 120);
    }
}

#[test]
fn bad_schedules_and_plain_publishes_store_nothing() {
    for mut fleet in Fleet::each(1) {
        let name = "Task-Schedule: s";
        let daily = "Task-Cron: @daily";
        for headers in [
            &[name][..],
            &[daily],
            &["Task-Schedule: *", daily],
            &[&format!("Task-Schedule: {}", "s".repeat(101)), daily],
            &[name, "Task-Cron: "],
            &[name, "Task-Cron: * * *"],
            &[name, "Task-Cron: 0 0 30 2 *"],
            &[name, "Task-Cron: @every 1ms"],
            &[name, "Task-Cron: @at 2030-01-01T00:00:00Z"],
            &[name, "Task-Cron: @every 1h", "Task-Time-Zone: UTC"],
            &[name, daily, "Task-Time-Zone: Mars"],
            &[name, daily, "Task-Id: t"],
            &[name, daily, "Task-Delay: 1s"],
            &[name, daily, "Task-Parent: p", "Task-Parent-Capability: c"],
            &[name, daily, "Task-Deadline: soon"],
            &[name, daily, "Task-Key: a b"],
            &[name, daily, "Ringbolt-Deadline: 2030-01-01T00:00:00Z"],
        ] {
            let answer = fleet.request("$TASKAPI.schedule.c", headers, "");
            assert_eq!(answer.task_status(), 400, "{headers:?}: {answer:?}");
        }
        assert_eq!(
            fleet.request("$TASKAPI.schedule.c", &[name, daily], &"x".repeat(32_500)).task_status(),
            400
        );
        fleet.send("$TASKDATA.schedule.due.s.c", &["Task-Due: 1"], "");
        fleet.pass(SECOND);
        assert_eq!(state(&mut fleet)["last_seq"], 0);
    }
}

#[test]
fn schedules_fire_once_for_each_time_through_crashes_and_elections() {
    for mut fleet in Fleet::each(4) {
        let fleet = &mut fleet;
        schedule(fleet, "a", "@every 1s");
        schedule(fleet, "b", "*/3 * * * * *");
        for _ in 0..6 {
            let stream = fleet.site.pick(&[SCHEDULES, SCHEDULES, "TASKS"]);
            let leader = fleet.leader(stream);
            // The fault meets a firing on its way.
            fleet.pass(SECOND - 1 - fleet.now() % SECOND);
            fleet.transfers_max = fleet.site.transfers + fleet.site.below(80) as u64;
            fleet.pass(SECOND / 2);
            fleet.transfers_max = u64::MAX;
            match fleet.site.below(3) {
                0 => fleet.order(&format!("STREAM.LEADER.STEPDOWN.{stream}")),
                _ => fleet.crash(leader, 4 * SECOND),
            }
        }
        fleet.pass(15 * SECOND);
        check_each_time(fleet, "a", 1);
        check_each_time(fleet, "b", 3);
    }
}

#[test]
fn a_schedule_goes_on_while_its_leader_is_cut_from_the_records() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        schedule(fleet, "s", "@every 2s");
        fleet.pass(5 * SECOND);
        cut_from_records(fleet, SCHEDULES);
        fleet.pass(40 * SECOND);
        check_each_time(fleet, "s", 2);
    }
}

#[test]
fn a_schedule_fires_once_after_a_long_outage_or_a_jump_of_the_clock() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 1);
        schedule(fleet, "s", "* * * * *");
        fleet.crash(0, 20 * MINUTE);
        fleet.pass(MINUTE);
        assert_eq!(times(fleet, "s"), [60, 21 * 60]);
        fleet.site.set_clock(0, 8 * MINUTE as i64);
        fleet.pass(MINUTE);
        assert_eq!(times(fleet, "s"), [60, 21 * 60, 22 * 60, 30 * 60]);
    }
}

#[test]
fn refused_firings_are_logged_and_kept_through_a_backup_and_a_restore() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.update(QUEUE, &[("max_msgs", 1)]);
        schedule(&mut fleet, "s", "@every 2s");
        fleet.pass(10 * SECOND);
        assert_eq!(times(&mut fleet, "s").len(), 1);
        assert!(fleet.site.logged("maximum messages exceeded") > 0);
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let other = &mut Fleet::by_seed(World::new(fleet.site.seed + 1));
        other.pass(fleet.now() + 10 * SECOND);
        other.restore(&file, &[], &RestoreOptions::default()).expect("a restore");
        other.update(QUEUE, &[("max_msgs", 1000)]);
        other.pass(10 * SECOND);
        check_each_time(other, "s", 2);
    }
}

#[test]
fn a_backlog_of_firings_displaces_no_schedule() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        schedule(fleet, "s", "@every 1s");
        fleet.update("TASKS", &[("max_msgs", 1)]);
        fleet.update(SCHEDULES, &[("max_bytes", 2000)]);
        fleet.pass(MINUTE);
        let answer = fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: t", "Task-Cron: @daily"], "");
        assert_eq!(answer.task_status(), 507);
        fleet.update(SCHEDULES, &[("max_bytes", 0)]);
        fleet.pass(18 * MINUTE);
        assert_eq!(state(fleet)["messages"], 1001);
        assert_eq!(ask(fleet, "unschedule.c", &["Task-Schedule: s"], ""), json!({ "removed": true }));
        assert_eq!(state(fleet)["messages"], 0);
    }
}

#[test]
fn schedules_keep_their_leader_while_a_deadline_waits_for_the_clocks() {
    for world in World::each(1) {
        let fleet = &mut Fleet::new(world, 3);
        ask(fleet, "schedule.c", &["Task-Schedule: s", "Task-Cron: @every 2s", "Task-Deadline: 1h"], "echo");
        fleet.pass(5 * SECOND);
        (0..3).for_each(|host| fleet.site.kill(host));
        fleet.site.set_clock(1, 60 * MINUTE as i64);
        (0..2).for_each(|host| fleet.site.start_node(host));
        fleet.pass(15 * SECOND);
        let leader = fleet.leader(SCHEDULES);
        for _ in 0..10 {
            fleet.pass(SECOND);
            assert_eq!(fleet.leader(SCHEDULES), leader);
        }
        let before = times(fleet, "s").len();
        fleet.site.start_node(2);
        fleet.eventually("a further task", |fleet| times(fleet, "s").len() > before);
    }
}

#[test]
fn each_time_that_falls_into_a_backup_has_one_task_after_the_restore() {
    for mut fleet in Fleet::each(2) {
        schedule(&mut fleet, "s", "@every 1s");
        fleet.pass(3 * SECOND);
        let file = fleet.save(&mut |fleet| fleet.pass(SECOND)).expect("a backup");
        fleet.restore(&file, &[], &replacing()).expect("a restore");
        fleet.pass(5 * SECOND);
        check_each_time(&mut fleet, "s", 1);
    }
}

#[test]
fn each_time_has_one_task_after_a_restart_with_one_slow_clock() {
    for world in World::each(2) {
        let lag = [120 * MINUTE, 2 * DAY][world.seed as usize % 2];
        let fleet = &mut Fleet::new(world, 3);
        // The schedule is older than the time of the slow clock.
        schedule(fleet, "s", "*/2 * * * * *");
        fleet.put_clocks_ahead(3 * DAY);
        fleet.pass(5 * SECOND);
        let earlier = times(fleet, "s").len();
        (0..3).for_each(|host| fleet.site.kill(host));
        fleet.site.set_clock(1, (3 * DAY - lag) as i64);
        (0..2).for_each(|host| fleet.site.start_node(host));
        fleet.pass(10 * SECOND);
        fleet.site.start_node(2);
        fleet.pass(10 * SECOND);
        let times = &times(fleet, "s")[earlier - 1..];
        assert!(times.len() >= 10 && times.windows(2).all(|pair| pair[0] + 2 == pair[1]), "{times:?}");
    }
}

#[test]
fn each_time_has_one_task_after_a_step_back_is_undone() {
    for mut fleet in Fleet::each(2) {
        schedule(&mut fleet, "s", "@every 2s");
        for offset in [0, -120 * MINUTE as i64, 0] {
            (0..fleet.site.nodes).for_each(|host| fleet.site.set_clock(host, offset));
            fleet.pass(8 * SECOND);
        }
        check_each_time(&mut fleet, "s", 2);
    }
}

#[test]
fn five_fields_need_both_days_if_one_begins_with_a_star() {
    for mut fleet in Fleet::each(1) {
        // The clock starts at 08:00 on Friday, 15 January 2027.
        for (cron, day) in [
            ("0 9 */2 * 1", "2027-01-25"),
            ("0 9 20 * */2", "2027-02-20"),
            ("0 9 29 2 */7", "2032-02-29"),
            ("0 9 */31 2 5", "2030-02-01"),
            ("0 9 1-31/2 * 1", "2027-01-15"),
            // Six fields have the meaning of a message schedule.
            ("0 0 9 */2 * 1", "2027-01-15"),
        ] {
            assert_eq!(schedule(&mut fleet, "s", cron)["next"], format!("{day}T09:00:00Z"), "{cron}");
        }
    }
}
