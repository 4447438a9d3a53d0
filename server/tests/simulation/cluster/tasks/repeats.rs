//! Copies of a submission or a deletion that reach the records only after their task was deleted.

use super::deletion::CANCEL;
use super::fleet::{Fleet, QUEUE};
use super::replays::start_replay;
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World, publish};
use ringbolt_server::sim::cluster::{Host, Socket};
use serde_json::json;

const SELECTORS: [&str; 2] = ["Task-Id: t", "Task-Tenant: blue"];

fn clusters(count: u64) -> impl Iterator<Item = Fleet> {
    World::each(count).map(|world| {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&["Task-Ack-Wait: 5s"]);
        fleet.add_worker(4);
        fleet
    })
}

/// Connects a client to a node that does not lead the records, and that all other clients avoid.
fn connect_aside(fleet: &mut Fleet) -> (Host, Socket) {
    let host = (fleet.leader("TASKS") + 1) % 3;
    fleet.avoid(host);
    let socket = fleet.connect_to(host);
    // The node learns which one leads.
    fleet.write(socket, &publish(&format!("$TASKAPI.get inbox.{socket}.get"), "Task-Id: t", ""));
    fleet.pass(SECOND);
    fleet.read(socket);
    (host, socket)
}

fn send_copy(fleet: &mut Fleet, socket: Socket) {
    let subject = format!("$TASKAPI.submit.c inbox.{socket}.copy");
    fleet.write(socket, &publish(&subject, &SELECTORS.join("\r\n"), "echo"));
}

fn run_and_delete(fleet: &mut Fleet, selector: &str) {
    fleet.submit("t", &[SELECTORS[1]], "echo");
    fleet.ends("t", "completed");
    assert_eq!(fleet.delete(&[selector]), 1);
}

fn check_only_a_new_submission_runs(fleet: &mut Fleet, socket: Socket) {
    fleet.pass(30 * SECOND);
    assert_eq!((fleet.starts_of("t").len(), fleet.count_in("TASKS")), (1, 0));
    assert!(fleet.read(socket).iter().all(|answer| answer.task_status() == 503));
    send_copy(fleet, socket);
    fleet.await_starts("t", 2, 5 * SECOND);
}

#[test]
fn a_submission_in_the_socket_of_a_stalled_node_does_not_run_its_deleted_task_again() {
    for mut fleet in clusters(4) {
        let fleet = &mut fleet;
        let (host, socket) = connect_aside(fleet);
        fleet.site.stall(host, 20 * SECOND);
        send_copy(fleet, socket);
        run_and_delete(fleet, SELECTORS[fleet.site.seed as usize % 2]);
        if fleet.site.seed % 4 >= 2 {
            fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
        }
        check_only_a_new_submission_runs(fleet, socket);
    }
}

#[test]
fn a_deletion_in_the_socket_of_a_stalled_node_spares_the_task_that_follows_its_repeat() {
    for mut fleet in clusters(4) {
        let fleet = &mut fleet;
        let selector = SELECTORS[fleet.site.seed as usize % 2];
        let (host, socket) = connect_aside(fleet);
        let copy = publish(&format!("$TASKAPI.delete inbox.{socket}.copy"), selector, "");
        // Without a stall, the copy is late by only a moment, because its end is missing.
        let stalls = fleet.site.seed % 4 >= 2;
        let (start, end) = copy.split_at(copy.len() - usize::from(!stalls));
        if stalls {
            fleet.site.stall(host, 20 * SECOND);
        }
        fleet.write(socket, start);
        run_and_delete(fleet, selector);
        fleet.submit("t", &[SELECTORS[1]], "echo");
        if stalls {
            fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
        } else {
            fleet.write(socket, end);
        }
        fleet.pass(30 * SECOND);
        assert_eq!(fleet.get("t")["state"], "completed");
        assert!(fleet.read(socket).iter().all(|answer| answer.task_status() == 503));
        fleet.write(socket, &copy);
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.count_in("TASKS"), 0);
    }
}

#[test]
fn a_queue_that_wakes_from_a_stall_sends_no_job_of_a_task_that_was_deleted_meanwhile() {
    for world in World::each(2) {
        let fleet = &mut Fleet::new(world, 3);
        fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms"]);
        let [_, host] = fleet.separate_leaders();
        fleet.avoid(host);
        let worker = fleet.connect_to(host);
        fleet.write(worker, "SUB $TASK.job.c task-c;ack;durable;task=w;slots=3 jobs\r\n");
        let count_jobs = |fleet: &mut Fleet, nanos| {
            fleet.pass(nanos);
            fleet.read(worker).iter().filter(|job| job.body == "echo").count()
        };
        fleet.submit("t", &[], "echo");
        assert_eq!(count_jobs(fleet, SECOND), 1);
        // The node does not hear of its successor at once.
        fleet.site.stall(host, 8 * SECOND);
        (0..3).for_each(|other| fleet.site.cut(other, host));
        assert_eq!(fleet.delete(&[SELECTORS[0], CANCEL]), 1);
        assert_eq!(count_jobs(fleet, 20 * SECOND), 0);
    }
}

#[test]
fn a_deletion_with_an_identity_is_made_once_wherever_its_copy_has_waited() {
    for mut fleet in clusters(2) {
        let fleet = &mut fleet;
        let headers = [SELECTORS[fleet.site.seed as usize % 2], "Nats-Task-Deletion: once"];
        for count in [1, 0] {
            fleet.verb("call", "t", &[SELECTORS[1]], "echo");
            assert_eq!(fleet.delete(&headers), count);
            fleet.crash_ledger();
            fleet.pass(5 * SECOND);
        }
        assert_eq!(fleet.get("t")["state"], "completed");
    }
}

#[test]
fn a_submission_that_arrives_in_pieces_is_as_old_as_the_first() {
    for mut fleet in clusters(2) {
        let fleet = &mut fleet;
        let (_, socket) = connect_aside(fleet);
        let input = format!("echo 0 {}", "x".repeat(20_000));
        let copy = publish(&format!("$TASKAPI.submit.c inbox.{socket}.copy"), SELECTORS[0], &input);
        for (place, piece) in copy.as_bytes().chunks(5000).enumerate() {
            fleet.site.write(socket, piece);
            if place == 0 {
                run_and_delete(fleet, SELECTORS[0]);
            }
            fleet.pass(400 * MILLISECOND);
        }
        check_only_a_new_submission_runs(fleet, socket);
    }
}

#[test]
fn a_stalled_change_of_a_deleted_task_does_not_reach_the_next_with_its_id() {
    for mut fleet in clusters(3) {
        let fleet = &mut fleet;
        let (verb, input, state) =
            [("cancel", "hold", "working"), ("signal", "hold", "working"), ("retry", "reject", "failed")]
                [fleet.site.seed as usize % 3];
        let (host, socket) = connect_aside(fleet);
        fleet.site.stall(host, 20 * SECOND);
        fleet.write(socket, &publish(&format!("$TASKAPI.{verb}.c inbox.{socket}.copy"), SELECTORS[0], ""));
        run_and_delete(fleet, SELECTORS[0]);
        fleet.submit("t", &[], input);
        fleet.pass(30 * SECOND);
        let status = fleet.get("t");
        assert_eq!((status["state"].as_str(), fleet.starts.len()), (Some(state), 2), "{verb}");
        assert!(fleet.read(socket).iter().all(|answer| answer.task_status() == 503), "{verb}");
    }
}

#[test]
fn a_schedule_in_the_socket_of_a_stalled_node_does_not_return_after_its_removal() {
    let headers = ["Task-Schedule: s", "Task-Cron: @every 5s", SELECTORS[1]];
    for mut fleet in clusters(4) {
        let fleet = &mut fleet;
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: other", "Task-Cron: @yearly"], "echo");
        let (host, socket) = connect_aside(fleet);
        let copy =
            publish(&format!("$TASKAPI.schedule.c inbox.{socket}.copy"), &headers.join("\r\n"), "echo");
        fleet.site.stall(host, 25 * SECOND);
        fleet.write(socket, &copy);
        assert_eq!(fleet.request("$TASKAPI.schedule.c", &headers, "echo").task_status(), 200);
        if fleet.site.seed % 2 == 0 {
            fleet.delete(&[SELECTORS[1], CANCEL]);
        } else {
            fleet.request("$TASKAPI.unschedule.c", &headers[..1], "");
        }
        if fleet.site.seed % 4 >= 2 {
            fleet.order("STREAM.LEADER.STEPDOWN.TASK_SCHEDULES");
        }
        let count = |fleet: &mut Fleet| {
            fleet.request("$TASKAPI.schedules", &[], "").task_json()["schedules"].as_array().map(Vec::len)
        };
        fleet.pass(35 * SECOND);
        assert_eq!(count(fleet), Some(1));
        fleet.write(socket, &copy);
        fleet.pass(2 * SECOND);
        assert_eq!(count(fleet), Some(2));
    }
}

#[test]
fn the_first_schedule_of_an_account_does_not_bring_its_deleted_tenant_back() {
    for mut fleet in clusters(1) {
        let fleet = &mut fleet;
        let (host, socket) = connect_aside(fleet);
        fleet.site.stall(host, 20 * SECOND);
        let headers = format!("Task-Schedule: s\r\nTask-Cron: @every 2s\r\n{}", SELECTORS[1]);
        fleet.write(socket, &publish(&format!("$TASKAPI.schedule.c inbox.{socket}.copy"), &headers, "echo"));
        run_and_delete(fleet, SELECTORS[1]);
        fleet.pass(30 * SECOND);
        assert_eq!(fleet.starts.len(), 1);
    }
}

#[test]
fn limits_in_the_socket_of_a_stalled_node_do_not_return_after_their_tenant_was_deleted() {
    let headers = [SELECTORS[1], "Task-Tenant-Concurrency: 2"];
    for mut fleet in clusters(3) {
        let fleet = &mut fleet;
        // The second queue does not exist when the tenant is deleted.
        let subjects = ["$TASKAPI.configure.c", "$TASKAPI.configure.new"];
        let (host, socket) = connect_aside(fleet);
        let copies =
            subjects.map(|to| publish(&format!("{to} inbox.{socket}.copy"), &headers.join("\r\n"), ""));
        fleet.site.stall(host, 25 * SECOND);
        fleet.write(socket, &copies.concat());
        assert_eq!(fleet.configure(&headers)["tenants"]["blue"]["concurrency"], 2);
        run_and_delete(fleet, SELECTORS[1]);
        if fleet.site.seed % 3 == 0 {
            fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
        }
        let limits = |fleet: &mut Fleet| {
            subjects
                .map(|to| fleet.request(to, &[], "").task_json()["tenants"]["blue"]["concurrency"].as_u64())
        };
        fleet.pass(35 * SECOND);
        assert_eq!(limits(fleet), [None; 2]);
        assert_eq!(Vec::from_iter(fleet.read(socket).iter().map(|answer| answer.task_status())), [503; 2]);
        fleet.write(socket, &copies.concat());
        fleet.pass(2 * SECOND);
        assert_eq!(limits(fleet), [Some(2); 2]);
    }
}

#[test]
fn a_stalled_submission_without_an_id_does_not_bring_its_deleted_tenant_back() {
    for mut fleet in clusters(1) {
        let fleet = &mut fleet;
        let (host, socket) = connect_aside(fleet);
        fleet.site.stall(host, 20 * SECOND);
        fleet
            .write(socket, &publish(&format!("$TASKAPI.submit.c inbox.{socket}.copy"), SELECTORS[1], "echo"));
        run_and_delete(fleet, SELECTORS[1]);
        fleet.pass(30 * SECOND);
        assert_eq!((fleet.starts.len(), fleet.count_in("TASKS")), (1, 0));
    }
}

#[test]
fn a_submission_that_a_link_has_held_back_does_not_run_its_deleted_task_again() {
    for mut fleet in clusters(2) {
        let fleet = &mut fleet;
        let (host, socket) = connect_aside(fleet);
        (0..3).for_each(|other| fleet.site.cut(host, other));
        // The wall clock of its node says nothing about its age.
        fleet.site.set_clock(host, 30 * SECOND as i64);
        send_copy(fleet, socket);
        run_and_delete(fleet, SELECTORS[fleet.site.seed as usize % 2]);
        fleet.site.heal();
        check_only_a_new_submission_runs(fleet, socket);
    }
}

#[test]
fn a_schedule_whose_submission_stays_unanswered_does_not_run_its_deleted_task_again() {
    const SCHEDULES: &str = "TASK_SCHEDULES";
    for mut fleet in clusters(2) {
        let fleet = &mut fleet;
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: s", "Task-Cron: @every 60s"], "echo");
        fleet.eventually("different leaders", |fleet| {
            let [schedules, records, queue] = [SCHEDULES, "TASKS", QUEUE].map(|name| fleet.leader(name));
            if schedules == records || schedules == queue {
                let aside = (0..3).find(|host| ![records, queue].contains(host)).expect("a third node");
                let placement = json!({ "placement": { "preferred": format!("n{aside}") } });
                fleet.api(&format!("STREAM.LEADER.STEPDOWN.{SCHEDULES}"), &placement);
            }
            schedules != records && schedules != queue
        });
        let host = fleet.leader(SCHEDULES);
        fleet.avoid(host);
        // Its node hears of the task 100 ms after the others, and has stalled by then.
        fleet.site.delays.insert(host, 100 * MILLISECOND);
        assert!(fleet.within(120 * SECOND, |fleet| !fleet.starts.is_empty()));
        fleet.site.stall(host, 10 * SECOND);
        let id = &fleet.starts[0].id.clone();
        assert_eq!(fleet.delete(&[&format!("Task-Id: {id}"), CANCEL]), 1);
        fleet.pass(30 * SECOND);
        assert_eq!(fleet.starts_of(id).len(), 1);
        assert!(fleet.within(120 * SECOND, |fleet| fleet.starts.len() > 1), "the schedule has stopped");
    }
}

#[test]
fn a_stalled_replay_of_a_dead_letter_does_not_run_its_deleted_task_again() {
    for mut fleet in clusters(2) {
        let fleet = &mut fleet;
        let (host, _) = connect_aside(fleet);
        for micros in (0..3000).step_by(150) {
            let id = &format!("t{micros}");
            fleet.submit(id, &[SELECTORS[1]], "reject");
            fleet.ends(id, "failed");
            fleet.pass(SECOND);
            fleet.api("STREAM.PURGE.TASKS", &json!({}));
            let letter = fleet.api("STREAM.INFO.DEAD_LETTERS", &json!({}))["state"]["last_seq"].as_u64();
            start_replay(fleet, host, letter.expect("a sequence"));
            fleet.pass(micros * 1000);
            fleet.site.stall(host, 6 * SECOND);
            fleet.pass(SECOND);
            fleet.delete(&[SELECTORS[1], CANCEL]);
            let starts = fleet.starts.len();
            fleet.pass(10 * SECOND);
            assert_eq!(fleet.starts.len(), starts, "after {micros} µs");
        }
    }
}

#[test]
fn more_deletions_than_there_are_tombstones_still_keep_a_late_copy_out() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        let fleet = &mut fleet;
        fleet.configure(&[]);
        fleet.add_worker(1);
        let (host, socket) = connect_aside(fleet);
        fleet.site.stall(host, 25 * SECOND);
        let woken_at = fleet.now() + 25 * SECOND;
        send_copy(fleet, socket);
        run_and_delete(fleet, SELECTORS[0]);
        for first in (0..4200).step_by(100) {
            fleet.ask_each("delete", first..first + 100, &["Task-Id: other#"]);
        }
        fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
        fleet.pass(woken_at - fleet.now());
        check_only_a_new_submission_runs(fleet, socket);
    }
}
