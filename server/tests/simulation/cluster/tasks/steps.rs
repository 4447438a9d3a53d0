//! Checkpoints, suspensions, signals and delays.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{DAY, Fleet, MINUTE};
use crate::simulation::cluster::world::{SECOND, World};
use ringbolt_streams::Sizes;
use serde_json::json;

#[test]
fn a_later_attempt_gets_the_checkpoint_and_an_earlier_one_cannot_replace_it() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        let first = fleet.running_job("t");
        assert_eq!(first.header("Task-Resume"), None);
        fleet.ask_for_run("checkpoint", &first, "one");
        fleet.ask_for_run("checkpoint", &first, "two");
        fleet.restart_worker(0);
        assert_eq!(fleet.resumed("t"), "1 two");
        let second = fleet.running_job("t");
        for verb in ["checkpoint", "resume"] {
            assert_eq!(fleet.ask_for_run(verb, &first, "").task_status(), 410, "{verb}");
        }
        fleet.end_step("t", &["Task-Delay: 0s"], "three");
        fleet.running_job("t");
        assert_eq!(fleet.ask_for_run("checkpoint", &second, "late").task_status(), 410);
        assert_eq!(fleet.resumed("t"), "2 three time");
        assert_eq!(fleet.running_job("t").header("Ringbolt-Deliveries"), None);
    }
}

#[test]
fn an_attempt_that_a_power_cut_repeats_gets_its_checkpoint_and_fences_its_first_run() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        let first = fleet.running_job("t");
        fleet.ask_for_run("checkpoint", &first, "saved");
        restart_all(&mut fleet);
        assert_eq!(fleet.resumed("t"), "1 saved");
        assert_eq!(fleet.ask_for_run("checkpoint", &first, "late").task_status(), 410);
    }
}

pub fn restart_all(fleet: &mut Fleet) {
    let hosts = 0..fleet.site.nodes;
    hosts.clone().for_each(|host| fleet.site.kill(host));
    fleet.pass(SECOND);
    hosts.for_each(|host| fleet.site.start_node(host));
}

#[test]
fn a_suspended_task_has_no_job_and_tells_callers_what_it_waits_for() {
    for mut fleet in Fleet::each_with_worker(1) {
        let call = fleet.send_verb("call", "t", &["Task-Until: signal"], "hold");
        fleet.end_step("t", &["Task-Signal: a%20b", "Task-Note: Pay%3F"], "state");
        for answer in [fleet.answer(call), fleet.verb("wait", "t", &["Task-Until: signal"], "")] {
            let headers = ["Task-State", "Task-Signal"].map(|name| answer.header(name));
            assert_eq!(headers, [Some("working"), Some("a%20b")]);
        }
        let waiting = fleet.get("t")["waiting"].take();
        let [question, since] = ["question", "since"].map(|member| &waiting[member]);
        assert_eq!(waiting, json!({ "signal": "a b", "note": "Pay?", "question": question, "since": since }));
        assert!(fleet.check_jobs_match().is_empty());
        assert_eq!(fleet.verb("call", "other", &[], "echo").header("Task-State"), Some("completed"));
    }
}

#[test]
fn each_step_takes_the_oldest_matching_signal_in_all_its_attempts() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        for (name, data) in [("a", "a1"), ("b", "b1"), ("b", "b2")] {
            assert_eq!(fleet.give_signal("t", name, data).header("Task-Existed"), None);
        }
        fleet.end_step("t", &["Task-Signal: b"], "x");
        assert_eq!(fleet.resumed("t"), "2 x signal b1");
        assert_eq!(fleet.give_signal("t", "b", "b1").header("Task-Existed"), Some("true"));
        assert_eq!(fleet.give_signal("t", "a", "a2").task_json()["signals"], json!(["a", "b", "a"]));
        fleet.restart_worker(0);
        assert_eq!(fleet.resumed("t"), "2 x signal b1");
        fleet.end_step("t", &[ANY_SIGNAL], "y");
        assert_eq!(fleet.resumed("t"), "3 y signal a1");
        fleet.end_step("t", &["Task-Signal: c", "Task-Delay: 1s"], "z");
        assert_eq!(fleet.resumed("t"), "4 z time");
        assert!(fleet.end_run("t", &[], "done"));
        assert_eq!(["a1", "new"].map(|data| fleet.give_signal("t", "a", data).task_status()), [200, 412]);
    }
}

#[test]
fn a_task_with_100_waiting_signals_takes_only_the_one_that_wakes_it() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        fleet.end_step("t", &["Task-Signal: go"], "x");
        let tickets = Vec::from_iter((0..101).map(|number| fleet.send_signal("t", "a", &number.to_string())));
        for (number, ticket) in tickets.into_iter().enumerate() {
            assert_eq!(fleet.answer(ticket).task_status(), if number < 100 { 200 } else { 507 });
        }
        fleet.give_signal("t", "go", "now");
        assert_eq!(fleet.resumed("t"), "2 x signal now");
        fleet.end_step("t", &[ANY_SIGNAL], "x");
        assert_eq!(fleet.give_signal("t", "a", "100").task_status(), 200);
        assert_eq!(fleet.resumed("t"), "3 x signal 0");
    }
}

#[test]
fn an_invalid_suspension_fails_its_task_with_the_reason() {
    let long_note = format!("Task-Note: {}", "x".repeat(2049));
    for mut fleet in Fleet::each_with_worker(1) {
        for (id, condition) in [
            ("Task-Signal", &[][..]),
            ("Task-Delay", &["Task-Delay: soon"]),
            ("Task-Children", &["Task-Children: false"]),
            ("Task-Note", &[ANY_SIGNAL, &long_note]),
            ("Task-Canceled", &[ANY_SIGNAL, "Task-Canceled: true"]),
        ] {
            fleet.submit(id, &[], "hold");
            fleet.end_step(id, condition, "");
            let status = fleet.ends(id, "failed");
            assert!(status["reason"] == "rejected" && status["error"].to_string().contains(id), "{status}");
        }
    }
}

#[test]
fn a_task_with_default_options_waits_30_days_and_keeps_the_results_of_expired_children() {
    for mut fleet in Fleet::each_with_worker(2) {
        fleet.submit("delayed", &["Task-Delay: 719h"], "echo");
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "child", "hold");
        assert!(fleet.end_run("child", &[], "found"));
        fleet.end_step("t", &[ANY_SIGNAL], "state");
        fleet.put_clocks_ahead(30 * DAY);
        fleet.eventually("the child's expiry", |fleet| fleet.records("child.>").is_empty());
        fleet.ends("delayed", "completed");
        fleet.crash_ledger();
        fleet.give_signal("t", "approval", "yes");
        assert_eq!(fleet.resumed("t"), "2 state signal yes");
        assert_eq!(fleet.joined("t"), ["child completed found"]);
        assert!(fleet.end_run("t", &[], "done"));
        fleet.ends("t", "completed");
    }
}

#[test]
fn a_delayed_task_starts_on_time_under_a_new_leader_unless_it_is_canceled() {
    for mut fleet in Fleet::each_with_worker(1) {
        let due = fleet.now() + 15 * SECOND;
        for id in ["t", "canceled"] {
            fleet.submit(id, &["Task-Delay: 15s"], "echo");
        }
        fleet.verb("call", "past", &["Task-Start: 2001-01-01T00:00:00Z"], "echo");
        fleet.verb("cancel", "canceled", &[], "");
        assert_eq!(fleet.give_signal("t", "early", "x").task_json()["state"], "submitted");
        fleet.crash_ledger();
        fleet.ends("t", "completed");
        let start = fleet.starts_of("t")[0].time;
        assert!((due..due + SECOND / 4).contains(&start), "{start} instead of {due}");
        assert_eq!(fleet.starts.len(), 2);
    }
}

#[test]
fn a_chosen_deadline_ends_a_suspended_task_and_a_retry_goes_on_waiting() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &["Task-Deadline: 3s"], "hold");
        fleet.end_step("t", &[ANY_SIGNAL, "Task-Delay: 1h"], "state");
        assert_eq!(fleet.ends("t", "failed")["reason"], "expired");
        assert_eq!(fleet.verb("retry", "t", &[], "").task_json()["waiting"]["signal"], "*");
        for answer in [fleet.submit("t", &[], "hold"), fleet.verb("wait", "t", &["Task-Wait: 0s"], "")] {
            assert_eq!(answer.header("Task-State"), Some("working"));
        }
        fleet.give_signal("t", "go", "yes");
        let earlier = fleet.running_job("t");
        fleet.ask_for_run("checkpoint", &earlier, "further");
        fleet.verb("cancel", "t", &[], "");
        fleet.pass(SECOND);
        fleet.verb("retry", "t", &[], "");
        assert_eq!(fleet.ask_for_run("checkpoint", &earlier, "late").task_status(), 410);
        assert_eq!(fleet.resumed("t"), "2 further signal yes");
    }
}

#[test]
fn a_wait_follows_the_clocks_of_the_majority() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.put_clocks_ahead(10 * MINUTE);
        fleet.submit("t", &["Task-Deadline: 1h"], "hold");
        fleet.end_step("t", &["Task-Delay: 10s"], "state");
        fleet.put_clocks_ahead(0);
        if fleet.site.nodes > 1 {
            let leader = fleet.leader("TASKS");
            fleet.site.set_clock(leader, 365 * DAY as i64);
        }
        fleet.pass(15 * SECOND);
        assert!(fleet.get("t")["waiting"].is_object());
        fleet.put_clocks_ahead(10 * MINUTE);
        assert_eq!(fleet.resumed("t"), "2 state time");
    }
}

/// Two nodes, of which one has a wrong clock. Node 2 settles their dispute when it starts.
pub fn with_disputed_clocks(world: World, offset: i64) -> Fleet {
    let mut fleet = Fleet::new(world, 3);
    fleet.submit("earlier", &[], "echo");
    fleet.pass(SECOND);
    (0..3).for_each(|host| fleet.site.kill(host));
    fleet.site.set_clock(1, offset);
    (0..2).for_each(|host| fleet.site.start_node(host));
    fleet
}

#[test]
fn a_task_that_suspends_while_the_clocks_disagree_wakes_on_time_whichever_is_right() {
    for offset in [-365 * DAY as i64, -30 * SECOND as i64, 365 * DAY as i64] {
        for world in World::each(2) {
            let mut fleet = with_disputed_clocks(world, offset);
            fleet.submit("t", &[], "hold");
            fleet.add_worker(1);
            fleet.end_step("t", &["Task-Delay: 1s"], "brief");
            assert_eq!(fleet.resumed("t"), "2 brief time");
            fleet.end_step("t", &["Task-Delay: 40s"], "long");
            let due = fleet.now() + 40 * SECOND;
            fleet.site.start_node(2);
            if fleet.site.seed % 2 == 1 {
                fleet.crash_ledger();
            }
            fleet.pass(due - fleet.now() - 3 * SECOND);
            assert!(fleet.get("t")["waiting"].is_object(), "{offset}");
            fleet.pass(6 * SECOND);
            assert!(fleet.get("t")["waiting"].is_null(), "{offset}");
            assert_eq!(fleet.resumed("t"), "3 long time");
        }
    }
}

#[test]
fn a_clock_that_is_ahead_does_not_move_a_wake_past_the_deadline() {
    for world in World::each(1) {
        let mut fleet = with_disputed_clocks(world, 30 * SECOND as i64);
        fleet.submit("t", &["Task-Deadline: 1m"], "hold");
        fleet.add_worker(1);
        fleet.end_step("t", &["Task-Delay: 40s"], "state");
        fleet.site.start_node(2);
        fleet.pass(40 * SECOND);
        assert_eq!(fleet.resumed("t"), "2 state time");
    }
}

#[test]
fn a_task_that_was_accepted_while_the_clocks_disagreed_outlasts_their_agreement() {
    for world in World::each(1) {
        let mut fleet = with_disputed_clocks(world, -365 * DAY as i64);
        fleet.submit("t", &[], "echo");
        fleet.send_verb("submit", "limited", &["Task-Deadline: 1h"], "echo");
        fleet.send_verb("submit", "delayed", &["Task-Delay: 1h"], "echo");
        fleet.pass(SECOND);
        fleet.site.start_node(2);
        fleet.pass(10 * SECOND);
        fleet.add_worker(1);
        fleet.ends("t", "completed");
        fleet.ends("limited", "completed");
        assert_eq!(fleet.get("delayed")["state"], "submitted");
    }
}

#[test]
fn an_old_task_keeps_its_input_through_a_suspension() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.store_old_task("t", &["Task-Key: k", "Own: header"], "hold");
        fleet.end_step("t", &[ANY_SIGNAL], "state");
        fleet.stop_workers();
        fleet.crash_ledger();
        fleet.give_signal("t", "go", "yes");
        fleet.add_worker(1);
        assert_eq!(fleet.resumed("t"), "2 state signal yes");
        assert_eq!(fleet.running_job("t").header("Own"), Some("header"));
    }
}

#[test]
fn the_largest_inputs_states_signals_and_results_are_read_through_a_tiny_cache() {
    for mut world in World::each(2) {
        world.store_sizes =
            Sizes { wal_bytes: 64 << 10, checkpoint_bytes: 4096, chunk_bytes: 1024, cache_bytes_max: 1024 };
        let mut fleet = Fleet::by_seed(world);
        let large = "x".repeat(fleet.site.payload_bytes_max - 400);
        fleet.submit("t", &[], &format!("hold 0 {large}"));
        fleet.add_worker(4);
        let ids = ["a", "b", "c"];
        for id in ids {
            fleet.add_child("t", id, "hold");
            assert!(fleet.end_run(id, &[], &large));
        }
        fleet.end_step("t", &[CHILDREN], &large);
        fleet.end_step("t", &[ANY_SIGNAL], &large);
        fleet.stop_workers();
        restart_all(&mut fleet);
        assert_eq!(fleet.give_signal("t", "go", &large).task_status(), 200);
        restart_all(&mut fleet);
        fleet.add_worker(1);
        assert!(fleet.resumed("t") == format!("3 {large} signal {large}"));
        assert!(fleet.joined("t") == ids.map(|id| format!("{id} completed {large}")));
    }
}
