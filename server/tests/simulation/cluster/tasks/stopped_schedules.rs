//! The figures of monitoring show a stopped schedule before it loses a time.

use super::fleet::Fleet;
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_shard::auth::{Credential, Secret, User};

const YEARLY: &str = "Task-Cron: @yearly";

/// Each capability that any node reports, with its count.
fn stopped(fleet: &mut Fleet) -> String {
    fleet.pass(8 * SECOND);
    let reports = (0..3).flat_map(|host| fleet.site.task_reports(host));
    let counts = reports.map(|report| format!("{} {}", report.capability, report.counts.stopped_schedules));
    Vec::from_iter(counts).join(", ")
}

#[test]
fn the_count_outlasts_leaders_and_falls_when_a_schedule_is_replaced_or_removed() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        let fleet = &mut fleet;
        let restart = |fleet: &mut Fleet| {
            (0..3).for_each(|host| fleet.crash(host, SECOND));
            fleet.site.await_cluster();
        };
        let without_planner = fleet.site.access.clone();
        fleet.site.access.add_user(User::new("planner", Credential::Password(Secret::new("p")), 1));
        restart(fleet);
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: own", YEARLY], "");
        let requests = [("c", "one"), ("c", "two"), ("d.e", "one")].map(|(capability, name)| {
            let headers = format!("Task-Schedule: {name}\r\n{YEARLY}");
            publish(&format!("$TASKAPI.schedule.{capability} nobody"), &headers, "")
        });
        fleet.site.client(0, "planner", &requests.concat());
        assert_eq!(stopped(fleet), "");
        fleet.site.access = without_planner;
        restart(fleet);
        assert_eq!(stopped(fleet), "c 2, d.e 1");
        fleet.order("STREAM.LEADER.STEPDOWN.TASK_SCHEDULES");
        assert_eq!(stopped(fleet), "c 2, d.e 1");
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: one", YEARLY], "");
        fleet.request("$TASKAPI.unschedule.d.e", &["Task-Schedule: one"], "");
        assert_eq!(stopped(fleet), "c 1");
        fleet.request("$TASKAPI.unschedule.c", &["Task-Schedule: two"], "");
        assert_eq!(stopped(fleet), "");
    }
}
