//! The limits of more tenants than the metadata of a queue's consumer holds.

use super::backups::replacing;
use super::fleet::Fleet;
use super::limits::{crash_leader, peak, step_down, submit_many};
use crate::simulation::cluster::world::SECOND;
use serde_json::{Value, json};

const LIMITS: [&str; 4] =
    ["Task-Tenant: t#", "Task-Tenant-Rate: 3/1h", "Task-Tenant-Concurrency: 2", "Task-Tenant-Tasks: 4"];
const ONLY_READS: &str = "Task-Create: false";

fn limits_of(fleet: &mut Fleet, tenant: &str) -> Value {
    fleet.configure(&[&format!("Task-Tenant: {tenant}"), ONLY_READS])["tenants"][tenant].take()
}

/// Checks all three limits of a tenant that has had no tasks.
#[track_caller]
fn check_limits_hold(fleet: &mut Fleet, number: usize) {
    let name = &format!("t{number}");
    let tenant = &*format!("Task-Tenant: {name}");
    assert_eq!(limits_of(fleet, name), json!({ "rate": "3/1h", "concurrency": 2, "tasks": 4 }));
    fleet.pass(6 * SECOND);
    let before = fleet.starts.len();
    submit_many(fleet, &format!("{name}-"), 4, &[tenant], "echo 2000");
    assert_eq!(fleet.verb("submit", "more", &[tenant], "").task_status(), 507);
    assert_eq!((peak(fleet, 10), fleet.starts.len() - before), (2, 3));
}

fn check_many_tenants(mut fleet: Fleet, count: usize) {
    let fleet = &mut fleet;
    fleet.add_worker(8);
    fleet.ask_each("configure", 0..50, &LIMITS);
    let first = fleet.ask_each("configure", 50..100, &LIMITS);
    fleet.ask_each("configure", 100..count - 50, &LIMITS);
    let last = fleet.ask_each("configure", count - 50..count, &LIMITS);
    assert!(last < first + first / 4, "{first} and {last} steps");
    let all = fleet.configure(&[ONLY_READS]);
    let listed = all["tenants"].as_object().expect("tenants").len();
    assert!(listed > 200 && all["unlisted_tenants"] == count - listed, "{listed} are listed");
    check_limits_hold(fleet, 0);
    check_limits_hold(fleet, count - 1);

    // A checkpoint saves the limits.
    fleet.pass(31 * SECOND);
    crash_leader(fleet);
    check_limits_hold(fleet, count - 2);
    fleet.crash_ledger();
    check_limits_hold(fleet, count - 3);
    let file = fleet.save(&mut |_| ()).expect("a backup");
    fleet.restore(&file, &[], &replacing()).expect("a restore");
    check_limits_hold(fleet, count - 4);
}

#[test]
fn each_tenant_costs_the_same_and_keeps_its_limits_through_crashes_and_a_restore() {
    Fleet::each(2).for_each(|fleet| check_many_tenants(fleet, 700));
}

#[test]
#[ignore = "takes minutes"]
fn a_queue_has_room_for_the_limits_of_100_000_tenants() {
    Fleet::each(1).for_each(|fleet| check_many_tenants(fleet, 100_000));
}

#[test]
fn a_change_takes_effect_at_once_and_a_deletion_removes_the_limits() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        fleet.add_worker(8);
        fleet.ask_each("configure", 0..30, &LIMITS);
        check_limits_hold(fleet, 29);
        let changes =
            ["Task-Tenant: t29", "Task-Tenant-Rate: 3/1s", "Task-Tenant-Tasks: 0", "Task-Attempts: 7"];
        let answer = fleet.configure(&changes);
        assert_eq!(answer["tenants"]["t29"], json!({ "rate": "3/1s", "concurrency": 2 }));
        assert_eq!([&answer["attempts"], &answer["unlisted_tenants"]], [7, 13]);
        fleet.await_starts("t29-3", 1, SECOND);
        fleet.pass(SECOND);
        submit_many(fleet, "unlimited", 5, &["Task-Tenant: t29"], "echo");

        for tenant in ["t28", "t1"] {
            let header = &*format!("Task-Tenant: {tenant}");
            step_down(fleet);
            fleet.delete(&[header]);
            assert_eq!(limits_of(fleet, tenant), Value::Null);
            fleet.pass(SECOND);
            submit_many(fleet, &format!("{tenant}-"), 5, &[header], "echo 1000");
            fleet.await_starts(&format!("{tenant}-4"), 1, 5 * SECOND);
        }
        assert_eq!(fleet.configure(&[])["tenants"].as_object().map(serde_json::Map::len), Some(28));
        let file = fleet.save(&mut |_| ()).expect("a backup");
        let has = |text: &[u8]| file.windows(text.len()).any(|window| window == text);
        assert!(has(b" limits t27 ") && !has(b" limits t28 "));
    }
}
