//! Deadlines and waits that begin while all clocks are behind: after a step back, or before a jump.

use super::fleet::{DAY, Fleet, MINUTE};
use super::steps::restart_all;
use crate::simulation::cluster::world::SECOND;
use serde_json::json;

const HOUR: u64 = 60 * MINUTE;

/// Servers whose clocks have stepped back to simulated time, while the task `earlier` runs.
fn after_step_back(nanos: u64) -> impl Iterator<Item = Fleet> {
    Fleet::each_with_worker(4).map(move |mut fleet| {
        fleet.put_clocks_ahead(nanos);
        fleet.submit("earlier", &["Task-Deadline: 30m"], "hold");
        fleet.running_job("earlier");
        fleet.put_clocks_ahead(0);
        fleet
    })
}

/// Leaves a queued task with a deadline, a delayed task and a suspended task, each with this duration.
fn begin_durations(fleet: &mut Fleet, duration: &str) {
    let delay = &format!("Task-Delay: {duration}");
    fleet.submit("suspended", &[], "hold");
    fleet.end_step("suspended", &[delay], "state");
    fleet.stop_workers();
    fleet.submit("delayed", &[delay], "echo");
    fleet.submit("limited", &[&format!("Task-Deadline: {duration}")], "echo");
    // A job that is on its way to the queue during a jump may expire late.
    fleet.pass(SECOND / 2);
}

#[track_caller]
fn check_durations(fleet: &mut Fleet, have_passed: bool) {
    for id in ["delayed", "suspended"] {
        let status = fleet.get(id);
        assert!(status["waiting"].is_null() == have_passed && status["reason"].is_null(), "{status}");
    }
    assert_eq!(fleet.get("limited")["reason"], json!(have_passed.then_some("expired")));
}

#[test]
fn a_step_that_undoes_another_ends_no_deadline_and_no_wait() {
    for (step, restarts) in [(2 * HOUR, false), (30 * DAY, true)] {
        for mut fleet in after_step_back(step) {
            if restarts {
                restart_all(&mut fleet);
                fleet.pass(10 * SECOND);
            }
            fleet.end_step("earlier", &["Task-Delay: 1h"], "state");
            begin_durations(&mut fleet, "1h");
            fleet.submit("plain", &[], "echo");
            set_clocks(&mut fleet, step);
            check_durations(&mut fleet, false);
            assert!(fleet.get("earlier")["waiting"].is_object());
            fleet.crash_ledger();
            fleet.put_clocks_ahead(step + 58 * MINUTE);
            check_durations(&mut fleet, false);
            fleet.put_clocks_ahead(step + 61 * MINUTE);
            check_durations(&mut fleet, true);
            fleet.add_worker(4);
            fleet.ends("plain", "completed");
        }
    }
}

#[test]
fn durations_end_on_time_if_a_step_back_stays_or_is_undone_in_part() {
    for (step, undone) in [(365 * DAY, 0), (15 * SECOND, 0), (2 * HOUR, HOUR)] {
        for mut fleet in after_step_back(step) {
            begin_durations(&mut fleet, "20s");
            fleet.put_clocks_ahead(undone);
            fleet.pass(14 * SECOND);
            check_durations(&mut fleet, false);
            fleet.pass(6 * SECOND);
            check_durations(&mut fleet, true);
        }
    }
}

#[test]
fn a_time_that_the_caller_has_named_does_not_move_with_the_clock() {
    for mut fleet in after_step_back(2 * HOUR) {
        let nanos = fleet.site.unix_epoch_nanos + fleet.now() + HOUR;
        let time = jiff::Timestamp::from_nanosecond(nanos.into()).expect("a time");
        fleet.submit("delayed", &[&format!("Task-Start: {time}")], "echo");
        fleet.submit("limited", &[&format!("Ringbolt-Deadline: {time}")], "hold");
        fleet.put_clocks_ahead(2 * HOUR);
        fleet.ends("delayed", "completed");
        assert_eq!(fleet.ends("limited", "failed")["reason"], "expired");
    }
}

/// Sets all clocks, as NTP does. Unlike with [`Fleet::put_clocks_ahead`], no time passes.
fn set_clocks(fleet: &mut Fleet, nanos: u64) {
    (0..fleet.site.nodes).for_each(|host| fleet.site.set_clock(host, nanos as i64));
    fleet.pass(3 * SECOND);
}

#[test]
fn durations_keep_their_length_when_the_clock_jumps() {
    for (jump, duration, restarts) in [(3 * DAY, 1, false), (30 * DAY, 24, true), (HOUR, 24, true)] {
        for mut fleet in Fleet::each_with_worker(4) {
            fleet.submit("done", &[], "echo");
            fleet.ends("done", "completed");
            fleet.submit("approval", &[], "hold");
            fleet.end_step("approval", &["Task-Signal: yes", &format!("Task-Delay: {duration}h")], "state");
            begin_durations(&mut fleet, &format!("{duration}h"));
            fleet.submit("plain", &[], "echo");
            set_clocks(&mut fleet, jump);
            check_durations(&mut fleet, false);
            if restarts {
                restart_all(&mut fleet);
                fleet.pass(10 * SECOND);
            }
            fleet.put_clocks_ahead(jump + duration * HOUR - 2 * MINUTE);
            check_durations(&mut fleet, false);
            assert!(fleet.get("approval")["waiting"].is_object());
            fleet.put_clocks_ahead(jump + duration * HOUR + MINUTE);
            check_durations(&mut fleet, true);
            assert!(fleet.get("approval")["waiting"].is_null());
            assert_eq!(fleet.get("done")["state"], "completed");
            fleet.add_worker(4);
            fleet.ends("plain", "completed");
        }
    }
}

#[test]
fn workers_and_callers_see_the_deadline_after_a_jump() {
    for mut fleet in Fleet::each_with_worker(4) {
        let deadline = ["Task-Deadline: 1h"];
        fleet.submit("woken", &deadline, "hold");
        fleet.end_step("woken", &["Task-Signal: yes"], "state");
        fleet.stop_workers();
        fleet.submit("queued", &deadline, "hold");
        set_clocks(&mut fleet, 3 * DAY);
        fleet.add_worker(4);
        fleet.give_signal("woken", "yes", "data");
        for id in ["queued", "woken"] {
            let job = fleet.running_job(id);
            for text in [job.header("Ringbolt-Deadline"), fleet.get(id)["deadline"].as_str()] {
                let end: jiff::Timestamp = text.and_then(|text| text.parse().ok()).expect("a deadline");
                let now = fleet.site.unix_epoch_nanos + fleet.now() + 3 * DAY;
                let left = (end.as_nanosecond() as u64).saturating_sub(now);
                assert!((58 * MINUTE..HOUR).contains(&left), "{id}: {end}");
            }
        }
    }
}

#[test]
fn a_jump_reaches_the_times_that_a_caller_has_named() {
    for mut fleet in Fleet::each_with_worker(4) {
        let nanos = fleet.site.unix_epoch_nanos + fleet.now() + HOUR;
        let time = jiff::Timestamp::from_nanosecond(nanos.into()).expect("a time");
        let [start, deadline] = ["Task-Start", "Ringbolt-Deadline"].map(|name| format!("{name}: {time}"));
        fleet.submit("delayed", &[&start], "echo");
        fleet.submit("limited", &[&deadline], "hold");
        fleet.submit("waiting", &[&deadline], "hold");
        fleet.end_step("waiting", &["Task-Signal: yes"], "state");
        fleet.submit("suspended", &[], "hold");
        fleet.end_step("suspended", &[&start, "Task-Delay: 30m"], "state");
        set_clocks(&mut fleet, 3 * DAY);
        fleet.ends("delayed", "completed");
        for id in ["limited", "waiting"] {
            assert_eq!(fleet.ends(id, "failed")["reason"], "expired");
        }
        assert!(fleet.get("suspended")["waiting"].is_null());
    }
}

#[test]
fn durations_end_on_time_if_a_jump_is_undone() {
    for mut fleet in Fleet::each_with_worker(4) {
        begin_durations(&mut fleet, "1h");
        set_clocks(&mut fleet, 365 * DAY);
        set_clocks(&mut fleet, 0);
        fleet.put_clocks_ahead(58 * MINUTE);
        check_durations(&mut fleet, false);
        fleet.put_clocks_ahead(61 * MINUTE);
        check_durations(&mut fleet, true);
    }
}

#[test]
fn a_jump_beyond_a_step_back_counts_once() {
    for restarts in [false, true] {
        for mut fleet in after_step_back(2 * HOUR) {
            if restarts {
                restart_all(&mut fleet);
                fleet.pass(10 * SECOND);
            }
            begin_durations(&mut fleet, "1h");
            set_clocks(&mut fleet, 3 * DAY);
            fleet.put_clocks_ahead(3 * DAY + 58 * MINUTE);
            check_durations(&mut fleet, false);
            fleet.put_clocks_ahead(3 * DAY + 61 * MINUTE);
            check_durations(&mut fleet, true);
        }
    }
}

#[test]
fn tasks_that_are_submitted_during_a_jump_do_not_expire() {
    for mut fleet in Fleet::each_with_worker(4) {
        let ids = Vec::from_iter((0..20).map(|number| format!("t{number}")));
        for (number, id) in ids.iter().enumerate() {
            fleet.send_verb("submit", id, &["Task-Deadline: 1h"], "echo");
            fleet.pass(300_000);
            if number == 10 {
                (0..fleet.site.nodes).for_each(|host| fleet.site.set_clock(host, 3 * DAY as i64));
            }
        }
        fleet.pass(10 * SECOND);
        ids.iter().for_each(|id| drop(fleet.ends(id, "completed")));
    }
}
