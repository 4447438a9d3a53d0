//! Jobs that some workers decline.

use super::fleet::{Fleet, MINUTE, QUEUE};
use super::waiting::{backlog_of, cause_of, queue_report};
use crate::simulation::cluster::world::{SECOND, World, publish};
use serde_json::json;

/// The headers of a task and the limits of its queue, which choose its way through the queue.
const KINDS: [(&[&str], &[&str]); 4] = [
    (&[], &[]),
    (&["Task-Key: k"], &[]),
    (&["Task-Tenant: blue"], &[]),
    (&["Task-Tenant: blue"], &["Task-Concurrency: 100"]),
];

/// With a single attempt, a decline that counted would fail its task.
fn with_outdated(count: usize) -> impl Iterator<Item = (Fleet, &'static [&'static str])> {
    KINDS.into_iter().flat_map(move |(headers, limits)| {
        World::each(1).map(move |world| {
            let mut fleet = Fleet::new(world, 3);
            fleet.configure(&[&["Task-Attempts: 1"], limits].concat());
            for _ in 0..count {
                let place = fleet.add_worker(2);
                fleet.workers[place].is_outdated = true;
            }
            fleet.pass(2 * SECOND);
            (fleet, headers)
        })
    })
}

#[test]
fn declined_jobs_wait_for_the_one_busy_worker_that_can_run_them() {
    for (mut fleet, headers) in with_outdated(5) {
        fleet.add_worker(1);
        fleet.pass(2 * SECOND);
        let began = fleet.now();
        for number in 0..12 {
            fleet.submit(&format!("t{number}"), headers, "echo 200 new");
        }
        fleet.submit("old", &[], "echo");
        fleet.ends("old", "completed");
        for number in 0..12 {
            let status = fleet.ends(&format!("t{number}"), "completed");
            assert!(status["attempt"] == 1 && status["errors"].is_null(), "{status}");
            assert!(fleet.starts_of(&format!("t{number}")).len() <= 8, "{status}");
        }
        assert!(fleet.now() - began < 8 * SECOND, "the worker was idle between the jobs");
    }
}

#[test]
fn a_job_that_all_decline_rests_until_a_worker_joins() {
    for (mut fleet, headers) in with_outdated(2) {
        let fleet = &mut fleet;
        fleet.submit("t", headers, "echo 0 new");
        fleet.pass(2 * MINUTE);
        let starts = fleet.starts_of("t");
        assert!((14..=20).contains(&starts.len()), "{} starts", starts.len());
        assert!(starts[1..].iter().all(|start| start.job.header("Nats-Task-Declined") == Some("true")));
        let count = starts.len();
        fleet.await_starts("t", count + 2, MINUTE);
        assert_eq!(cause_of(fleet), "declined until");
        assert_eq!(backlog_of(fleet), "1 declined, 0 startable");
        assert!(queue_report(fleet).tasks.handed_back_nanos > 2 * MINUTE);
        fleet.add_worker(1);
        fleet.await_starts("t", count + 3, 2 * SECOND);
        assert_eq!(fleet.ends("t", "completed")["attempt"], 1);
    }
}

#[test]
fn a_declined_job_keeps_its_attempt_through_new_leaders_and_can_be_canceled_or_expire() {
    for (mut fleet, headers) in with_outdated(1) {
        fleet.submit("t", headers, "echo 0 new");
        fleet.submit("canceled", &[], "echo 0 new");
        fleet.submit("expires", &["Task-Deadline: 20s"], "echo 0 new");
        fleet.pass(10 * SECOND);
        fleet.verb("cancel", "canceled", &[], "");
        fleet.pass(15 * SECOND);
        assert_eq!(fleet.get("expires")["reason"], "expired");
        for _ in 0..3 {
            fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
            fleet.pass(10 * SECOND);
        }
        fleet.add_worker(1);
        assert_eq!(fleet.ends("t", "completed")["attempt"], 1);
        assert_eq!(backlog_of(&mut fleet), "0 startable");
        assert!(fleet.check_jobs_match().is_empty());
    }
}

#[test]
fn a_repeated_hand_back_leaves_the_job_with_its_next_run() {
    for names_run in [true, false] {
        for world in World::each(1) {
            let mut fleet = Fleet::new(world, 3);
            fleet.checks_keys = false;
            fleet.add_worker(1);
            fleet.submit("t", &["Task-Key: k"], "hold");
            let job = fleet.running_job("t");
            for _ in 0..2 {
                fleet.add_worker(1);
            }
            fleet.pass(2 * SECOND);
            let run = format!("Nats-Task-Run: {}", job.header("Task-Run").expect("a run"));
            let headers = ["Task-Hand-Back: true", "Nats-Task-Decline: true", &run];
            let socket = fleet.workers[0].socket.expect("the worker is connected");
            for _ in 0..3 {
                fleet.write(
                    socket,
                    &publish(&job.reply, &headers[..2 + usize::from(names_run)].join("\r\n"), "-NAK"),
                );
                fleet.pass(2 * SECOND);
                assert_eq!(fleet.starts_of("t").len(), 2);
            }
        }
    }
}

#[test]
fn jobs_that_all_decline_leave_the_rate_to_other_tasks() {
    for (mut fleet, headers) in with_outdated(5).filter(|(_, headers)| !headers.contains(&"Task-Key: k")) {
        let fleet = &mut fleet;
        fleet.configure(&["Task-Rate: 2/1s"]);
        for number in 0..20 {
            fleet.submit(&format!("t{number}"), headers, "echo 0 new");
        }
        fleet.pass(2 * MINUTE);
        fleet.submit("good", headers, "echo");
        fleet.await_starts("good", 1, 2 * SECOND);
        assert!(backlog_of(fleet).ends_with(" 0 startable"));
        // A new worker gets them although other tasks keep waiting.
        for number in 0..200 {
            fleet.submit(&format!("later{number}"), headers, "echo");
        }
        fleet.add_worker(20);
        fleet.pass(20 * SECOND);
        for number in 0..20 {
            assert_eq!(fleet.get(&format!("t{number}"))["state"], "completed");
        }
    }
}

#[test]
#[ignore = "long tier"]
fn more_declined_jobs_than_a_queue_may_have_pending_leave_room_for_other_tasks() {
    let mut world = World::new(1);
    world.events_per_check = 1 << 20;
    let mut fleet = Fleet::new(world, 1);
    for batch in 0..330 {
        let submit = |number| fleet.send_verb("submit", &format!("t{batch}-{number}"), &[], "echo 0 new");
        for ticket in Vec::from_iter((0..200).map(submit)) {
            fleet.succeed(ticket);
        }
    }
    fleet.submit("good", &[], "echo");
    fleet.eventually("all jobs are queued", |fleet| queue_report(fleet).waiting == 66_001);
    let place = fleet.add_worker(200);
    fleet.workers[place].is_outdated = true;
    let has_started = (0..20).any(|_| {
        fleet.pass(SECOND);
        !fleet.starts_of("good").is_empty()
    });
    assert!(has_started, "{} offers", fleet.starts.len());
}

#[test]
fn declined_jobs_take_no_room_in_a_small_window_which_still_limits_the_running_ones() {
    for (mut fleet, headers) in with_outdated(1).filter(|(_, headers)| !headers.contains(&"Task-Key: k")) {
        let mut config = fleet.api(&format!("CONSUMER.INFO.{QUEUE}.members"), &json!({}))["config"].take();
        config["max_ack_pending"] = 4.into();
        let update = json!({ "stream_name": QUEUE, "config": config });
        fleet.api(&format!("CONSUMER.CREATE.{QUEUE}.members"), &update);
        for number in 0..12 {
            fleet.submit(&format!("t{number}"), headers, "echo 3000 new");
        }
        for id in ["early", "late", "later"] {
            fleet.submit(id, headers, "echo");
            fleet.await_starts(id, 1, SECOND);
            fleet.pass(40 * SECOND);
        }
        let place = fleet.add_worker(20);
        fleet.pass(2 * SECOND);
        assert!((1..=4).contains(&fleet.workers[place].busy_slots()));
        for number in 0..12 {
            assert_eq!(fleet.ends(&format!("t{number}"), "completed")["attempt"], 1);
        }
    }
}
