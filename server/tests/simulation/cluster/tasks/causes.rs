//! What a retry repeats and keeps, and how outcomes name their runs.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{Fleet, QUEUE};
use super::output::{Viewer, Writer};
use crate::simulation::cluster::world::{MILLISECOND, SECOND};

/// Rejects the running job of a task, with these headers.
fn reject(fleet: &mut Fleet, id: &str, headers: &[&str]) {
    let job = fleet.running_job(id);
    fleet.request(&job.reply, headers, "+TERM no");
    fleet.ends(id, "failed");
    fleet.restart_worker(0);
}

fn spawn_failing(fleet: &mut Fleet, parent: &str, id: &str) {
    fleet.add_child(parent, id, "reject");
    fleet.ends(id, "failed");
}

#[test]
fn a_retry_repeats_only_the_failed_children_that_have_ended_their_parent() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        let cases = [("", [1, 1, 1]), ("x mail", [1, 2, 1]), ("*", [2, 2, 2])];
        for (awaits, (cause, expected)) in
            [true, false].into_iter().flat_map(|it| cases.map(|case| (it, case)))
        {
            let spawn = |fleet: &mut Fleet| {
                spawn_failing(fleet, "t", "card");
                spawn_failing(fleet, "t", "mail");
                spawn_failing(fleet, "t", "other");
            };
            fleet.submit("t", &[], "hold");
            spawn(fleet);
            if awaits {
                fleet.end_step("t", &[CHILDREN], "");
            }
            let cause = format!("Nats-Task-Cause: {cause}");
            reject(fleet, "t", &[&*cause][..usize::from(!cause.ends_with(' '))]);
            fleet.verb("retry", "t", &[], "");
            fleet.running_job("t");
            if !awaits {
                spawn(fleet);
            }
            let generations = ["card", "mail", "other"].map(|id| fleet.get(id)["generation"].clone());
            assert_eq!(generations, expected, "{cause}, awaits: {awaits}");
            fleet.delete(&["Task-Id: t", "Task-Cancel: true"]);
            fleet.restart_worker(0);
        }
    }
}

#[test]
fn a_child_that_was_canceled_before_its_parent_ended_stays_canceled() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "card", "hold");
        fleet.verb("cancel", "card", &[], "");
        reject(fleet, "t", &[]);
        fleet.verb("retry", "t", &[], "");
        assert_eq!(fleet.add_child("t", "card", "hold").header("Task-State"), Some("canceled"));
    }
}

#[test]
fn a_question_that_is_asked_again_keeps_its_timeout_and_its_key() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        fleet.submit("t", &["Task-Key: k"], "hold");
        fleet.end_step("t", &[ANY_SIGNAL, "Task-Delay: 20s"], "asked");
        fleet.give_signal("t", "go", "typo");
        reject(fleet, "t", &[]);
        assert!(fleet.verb("retry", "t", &[], "").task_json()["waiting"]["until"].is_string());
        fleet.submit("later", &["Task-Key: k"], "echo");
        fleet.pass(10 * SECOND);
        assert!(fleet.starts_of("later").is_empty());
        assert_eq!(fleet.resumed("t"), "2 asked time");
        fleet.end_run("t", &[], "");
        fleet.ends("later", "completed");
    }
}

#[test]
fn a_child_that_is_retried_while_its_parent_is_canceled_does_not_go_on() {
    for mut fleet in Fleet::each_with_worker(4) {
        let fleet = &mut fleet;
        for micros in (0..4000).step_by(100) {
            let [parent, child] = &["t", "child"].map(|name| format!("{name}{micros}"));
            fleet.submit(parent, &[], "hold");
            fleet.add_child(parent, child, "agent 0 signal");
            fleet.end_step(parent, &[CHILDREN], "");
            fleet.verb("cancel", parent, &[], "");
            fleet.ends(child, "canceled");
            let retry = fleet.send_verb("retry", parent, &[], "");
            fleet.pass(micros * 1000 / 8);
            fleet.verb("cancel", parent, &[], "");
            fleet.answer(retry);
            fleet.pass(SECOND);
            assert_eq!(fleet.get(child)["state"], "canceled", "after {micros}");
        }
    }
}

#[test]
fn a_run_that_ends_its_task_without_output_gives_viewers_an_empty_start() {
    for (outcome, is_named, state) in
        [("+ACK", false, "completed"), ("+ACK", true, "completed"), ("+TERM no", true, "failed")]
    {
        for mut fleet in Fleet::each(1) {
            let fleet = &mut fleet;
            let mut first = Writer::start(fleet, "t");
            first.write(fleet, &["appro"]);
            let run = format!("Nats-Task-Run: {}", first.next_attempt(fleet).run);
            let subject = fleet.starts_of("t")[1].job.reply.clone();
            fleet.request(&subject, &[&*run][..usize::from(is_named)], outcome);
            assert_eq!(Viewer::of("t").read(fleet), format!("<1.1.1> appro <1.1.2> [{state}]"));
        }
    }
}

#[test]
fn a_late_suspension_that_names_its_run_wins_over_a_repeat_of_its_number() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.write(fleet, &["a"]);
        let subject = fleet.starts_of("t")[0].job.reply.clone();
        fleet.request(&subject, &["Task-Hand-Back: true"], "-NAK");
        Writer::of_start(fleet, "t", 1).write(fleet, &["half"]);
        let run = &format!("Nats-Task-Run: {}", first.run);
        fleet.request(&subject, &["Ringbolt-Ack: result", "Task-Suspend: true", ANY_SIGNAL, run], "");
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a <1.1.1> half <1.1.1> a");
    }
}

#[test]
fn a_run_is_listed_once_if_the_leader_of_the_records_changes_just_after_its_start() {
    for mut fleet in Fleet::each_with_worker(8).filter(|fleet| fleet.site.nodes > 1) {
        let fleet = &mut fleet;
        fleet.leader(QUEUE);
        for millis in [3, 6, 10, 20, 30] {
            let id = &format!("t{millis}");
            fleet.submit(id, &[], "hold");
            fleet.running_job(id);
            fleet.pass(millis * MILLISECOND);
            fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
            fleet.pass(2 * SECOND);
            let status = fleet.get(id);
            assert_eq!(status["attempts"].as_array().map(Vec::len), Some(1), "{status}");
        }
    }
}
