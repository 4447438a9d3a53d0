//! Retries, timeouts, kept errors and circuit breakers, mostly with the default options.

use super::fleet::{Fleet, MINUTE, QUEUE};
use crate::simulation::cluster::world::{MILLISECOND, SECOND, World};
use serde_json::Value;

/// One member of each kept error.
fn errors(status: &Value, member: &str) -> Vec<Value> {
    status["errors"].as_array().into_iter().flatten().map(|error| error[member].clone()).collect()
}

/// Checks the time between the runs of a task. The server adds up to a quarter at random.
#[track_caller]
fn check_pauses(fleet: &Fleet, id: &str, seconds: &[u64]) {
    let starts = fleet.starts_of(id);
    assert_eq!(starts.len(), seconds.len() + 1);
    for (pair, seconds) in starts.windows(2).zip(seconds) {
        let millis = (pair[1].time - pair[0].time) / MILLISECOND;
        assert!((1000 * seconds..1250 * seconds + 100).contains(&millis), "{millis} ms for {seconds} s");
    }
}

#[test]
fn a_provider_outage_of_two_minutes_fails_no_task() {
    for mut fleet in Fleet::each(1) {
        fleet.configure(&[]);
        for _ in 0..3 {
            fleet.add_worker(4);
        }
        fleet.is_provider_down = true;
        for number in 0..60 {
            fleet.send_verb("submit", &format!("t{number}"), &[], "echo 20");
            fleet.pass(if number < 20 { 0 } else { 3 * SECOND });
        }
        fleet.is_provider_down = false;
        for number in 0..60 {
            fleet.ends(&format!("t{number}"), "completed");
        }
    }
}

#[test]
fn a_tenth_of_bad_inputs_leaves_no_slot_idle_beside_a_waiting_task() {
    for mut fleet in Fleet::each(2) {
        for number in 0..300 {
            let input = if fleet.site.below(10) == 0 { "fail" } else { "echo 1500" };
            fleet.send_verb("submit", &format!("t{number}"), &[], input);
        }
        fleet.pass(2 * SECOND);
        fleet.submit("last", &[], "echo");
        for slots in [1, 4, 8] {
            fleet.add_worker(slots);
        }
        fleet.pass(SECOND);
        let mut full_at = [fleet.now(); 3];
        let has_drained = fleet.within(MINUTE, |fleet| {
            for (place, slots) in [1, 4, 8].into_iter().enumerate() {
                if fleet.workers[place].busy_slots() == slots {
                    full_at[place] = fleet.now();
                }
                assert!(fleet.now() < full_at[place] + SECOND / 2, "worker {place} has an idle slot");
            }
            !fleet.starts_of("last").is_empty()
        });
        assert!(has_drained);
    }
}

#[test]
fn bad_inputs_do_not_idle_a_worker_that_runs_a_long_job() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("long", &[], "echo 80000");
        fleet.add_worker(16);
        fleet.submit("bad", &[], "fail");
        fleet.await_starts("bad", 3, 10 * SECOND);
        fleet.submit("urgent", &["Ringbolt-Priority: critical"], "echo");
        fleet.await_starts("urgent", 1, SECOND / 2);
        for number in 0..10 {
            fleet.submit(&format!("bad{number}"), &[], "fail");
        }
        fleet.submit("good", &[], "echo");
        fleet.await_starts("good", 1, SECOND);
    }
}

#[test]
fn a_broken_worker_beside_a_busy_one_fails_no_task_and_gets_its_slots_back() {
    for mut fleet in Fleet::each(1) {
        fleet.configure(&[]);
        fleet.add_worker(1);
        let broken = fleet.add_worker(4);
        fleet.workers[broken].is_broken = true;
        fleet.pass(SECOND);
        for number in 0..30 {
            fleet.submit(&format!("t{number}"), &[], "echo 10000");
        }
        fleet.pass(5 * MINUTE);
        for number in 0..30 {
            fleet.ends(&format!("t{number}"), "completed");
        }
        fleet.workers[broken].is_broken = false;
        for number in 30..60 {
            fleet.submit(&format!("t{number}"), &[], "echo 10000");
        }
        assert!(fleet.within(2 * MINUTE, |fleet| fleet.workers[broken].busy_slots() == 4));
    }
}

#[test]
fn attempts_follow_the_default_backoff_the_queues_or_the_handlers_delay() {
    for mut fleet in Fleet::each(1) {
        fleet.submit("default", &[], "fail");
        fleet.add_worker(1);
        assert_eq!(fleet.ends("default", "failed")["reason"], "exhausted");
        check_pauses(&fleet, "default", &[1, 5, 25, 125]);
        fleet.configure(&["Task-Attempts: 4", "Task-Backoff: 2s..5s"]);
        fleet.verb("call", "queue", &[], "fail");
        check_pauses(&fleet, "queue", &[2, 4, 5]);
        fleet.verb("call", "handler", &[], "flaky");
        check_pauses(&fleet, "handler", &[0]);
    }
}

#[test]
fn each_error_and_the_input_are_kept_through_a_restart_and_a_retry() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 2"]);
        fleet.add_worker(1);
        fleet.is_provider_down = true;
        let answer = fleet.verb("call", "t", &["Tenant: blue"], "echo 0 input");
        let failure =
            ["Reason", "Error", "Deliveries"].map(|name| answer.header(&format!("Ringbolt-{name}")));
        assert_eq!(failure, [Some("exhausted"), Some("no provider"), Some("2")]);
        let leader = fleet.leader("TASKS");
        fleet.crash(leader, SECOND);
        fleet.is_provider_down = false;
        assert_eq!(fleet.verb("retry", "t", &[], "").task_json()["generation"], 2);
        let status = fleet.ends("t", "completed");
        assert_eq!(errors(&status, "attempt"), [1, 2]);
        assert_eq!(errors(&status, "generation"), [1, 1]);
        for (member, value) in
            [("cause", "failed"), ("worker", "w0"), ("error", "no provider"), ("detail", "at one\nat two")]
        {
            assert_eq!(errors(&status, member), [value; 2]);
        }
        let job = &fleet.starts_of("t")[2].job;
        assert_eq!((&*job.body, job.header("Tenant")), ("echo 0 input", Some("blue")));
        assert!(fleet.records("t.input").is_empty());
    }
}

#[test]
fn each_failure_names_its_cause() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 1", "Task-Ack-Wait: 5s"]);
        let worker = fleet.add_worker(1);
        let cases: [(&str, &[&str], &str); 6] = [
            ("failed", &[], "fail"),
            ("rejected", &[], "reject"),
            ("timeout", &["Task-Timeout: 1s"], "echo 60000"),
            ("expired", &["Task-Deadline: 2s"], "echo 60000"),
            ("disconnected", &[], "echo 60000"),
            ("silent", &[], "echo 60000"),
        ];
        for (cause, headers, input) in cases {
            fleet.submit(cause, headers, input);
            fleet.await_starts(cause, 1, 5 * SECOND);
            match cause {
                "disconnected" => fleet.restart_worker(worker),
                "silent" => fleet.workers.clear(),
                _ => {}
            }
            let status = fleet.ends(cause, "failed");
            assert_eq!(errors(&status, "cause"), [cause], "{status}");
            assert!(status["error"].is_string(), "{status}");
        }
    }
}

#[test]
fn a_timeout_stops_each_attempt_in_spite_of_heartbeats() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 2", "Task-Timeout: 2s"]);
        fleet.add_worker(2);
        fleet.submit("slow", &[], "echo 4000");
        fleet.submit("patient", &["Task-Timeout: 10s"], "echo 4000");
        assert_eq!(errors(&fleet.ends("slow", "failed"), "cause"), ["timeout"; 2]);
        fleet.ends("patient", "completed");
        let first = fleet.starts_of("slow")[0];
        assert_eq!(first.job.header("Task-Timeout"), Some("2000ms"));
        assert!(first.stop.is_some());
    }
}

#[test]
fn a_worker_whose_handler_hangs_takes_no_job() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 1", "Task-Ack-Wait: 5s"]);
        fleet.add_worker(1);
        for (id, header) in
            [("expired", "Task-Deadline: 2s"), ("timeout", "Task-Timeout: 1s"), ("ended", "A: b")]
        {
            fleet.submit(id, &[header], "hang 10000");
            fleet.await_starts(id, 1, 2 * SECOND);
            fleet.verb(if id == "ended" { "cancel" } else { "wait" }, id, &[], "");
            let next = format!("after-{id}");
            fleet.verb("call", &next, &[], "echo");
            let hanging = fleet.starts_of(id)[0];
            assert_eq!(hanging.stop.as_deref(), Some(id));
            assert_eq!((fleet.starts_of(&next)[0].time - hanging.time) / SECOND, 10, "{id}");
        }
        fleet.verb("call", "stuck", &["Task-Deadline: 1s"], "hang 60000");
        let idle = fleet.add_worker(1);
        fleet.verb("call", "next", &[], "echo");
        assert_eq!(fleet.starts_of("next")[0].worker, idle);
    }
}

#[test]
fn an_orderly_restart_costs_no_attempt() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 1", "Task-Ack-Wait: 5s"]);
        fleet.add_worker(2);
        for host in 0..fleet.site.nodes {
            let [plain, keyed] = [format!("plain{host}"), format!("keyed{host}")];
            fleet.submit(&plain, &[], "echo 15000");
            fleet.submit(&keyed, &["Task-Key: k"], "echo 15000");
            fleet.await_starts(&keyed, 1, 5 * SECOND);
            fleet.pass(SECOND);
            fleet.site.drain(host);
            assert!(fleet.within(MINUTE, |fleet| !fleet.site.is_running(host)));
            fleet.site.start_node(host);
            fleet.ends(&plain, "completed");
            fleet.ends(&keyed, "completed");
        }
    }
}

#[test]
fn a_leader_change_around_the_delivery_costs_no_attempt() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&["Task-Attempts: 1", "Task-Ack-Wait: 5s"]);
        fleet.add_worker(1);
        for round in 0..24 {
            let id = format!("t{round}");
            let ticket = fleet.send_verb("submit", &id, &["Task-Key: k"][..round % 2], "echo");
            fleet.pass(round as u64 * MILLISECOND / 4);
            fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}"));
            fleet.succeed(ticket);
            fleet.ends(&id, "completed");
            fleet.pass(SECOND / 2);
        }
    }
}
