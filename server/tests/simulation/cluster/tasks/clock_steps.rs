//! Deadlines and waits that begin after all clocks have stepped back.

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
            fleet.put_clocks_ahead(step);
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
