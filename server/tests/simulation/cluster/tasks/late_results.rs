//! The output of a task whose result arrives after a later run has begun to write.

use super::agents::{ANY_SIGNAL, SUSPEND};
use super::fleet::Fleet;
use super::output::{OUTPUT, Viewer, Writer};
use crate::simulation::cluster::world::SECOND;

/// Attempt 1 writes each of these chunks, and then attempt 2 writes `half`.
fn overtake(fleet: &mut Fleet, chunks: &[&str]) {
    let mut first = Writer::start(fleet, "t");
    for chunk in chunks {
        first.write(fleet, &[chunk]);
    }
    first.next_attempt(fleet).write(fleet, &["half"]);
}

/// Ends the step with the result of the start at this place.
fn send_result(fleet: &mut Fleet, place: usize, headers: &[&str]) {
    let subject = fleet.starts_of("t")[place].job.reply.clone();
    fleet.request(&subject, &[&["Ringbolt-Ack: result"], headers].concat(), "result");
}

#[test]
fn output_ends_with_the_run_whose_result_has_won() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        overtake(fleet, &["a", "b"]);
        let mut viewer = Viewer::of("t");
        assert_eq!(viewer.read(fleet), "<1.1.1> a b <1.1.2> half");
        send_result(fleet, 0, &[]);
        assert_eq!(viewer.read(fleet), "<1.1.1> a b [completed]");
        let answer = fleet.verb("wait", "t", &[], "");
        assert_eq!(["Task-Run", "Ringbolt-Deliveries"].map(|name| answer.header(name)), [None, None]);
        fleet.pass(3 * SECOND);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a b <1.1.2> half <1.1.1> a b [completed]");
    }
}

#[test]
fn a_winner_without_output_replaces_the_later_run_with_an_empty_one() {
    for mut fleet in Fleet::each(1) {
        overtake(&mut fleet, &[]);
        send_result(&mut fleet, 0, &[]);
        for _ in 0..2 {
            assert_eq!(Viewer::of("t").read(&mut fleet), "<1.1.2> half <1.1.1> [completed]");
            fleet.pass(3 * SECOND);
        }
    }
}

#[test]
fn the_run_of_a_late_suspension_precedes_the_next_step() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        overtake(fleet, &["a"]);
        // The leader of the output forgets the task.
        fleet.pass(7 * SECOND);
        send_result(fleet, 0, &[SUSPEND, ANY_SIGNAL]);
        fleet.give_signal("t", "go", "yes");
        Writer::of_start(fleet, "t", 2).write(fleet, &["next"]);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a <1.1.2> half <1.1.1> a <1.2.1> next");
    }
}

#[test]
fn a_result_that_names_its_run_wins_over_a_run_with_the_same_number() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.write(fleet, &["a"]);
        first.repeated_attempt().write(fleet, &["half"]);
        send_result(fleet, 0, &[&format!("Task-Run: {}", first.run)]);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a <1.1.1> half <1.1.1> a [completed]");
    }
}

#[test]
fn a_later_attempt_writes_without_a_wait_and_is_not_repeated_if_it_wins() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.clone().write(fleet, &["a"]);
        let mut second = first.next_attempt(fleet);
        first.write(fleet, &["a"]);
        let start = fleet.now();
        second.write(fleet, &["b"]);
        assert!(fleet.now() - start < SECOND);
        send_result(fleet, 1, &[&format!("Task-Run: {}", second.run)]);
        assert_eq!(Viewer::of("t").read(fleet), "<1.1.1> a <1.1.2> b [completed]");
    }
}

#[test]
fn a_copy_that_cannot_be_stored_is_a_cut_until_a_new_leader_completes_it() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        let large = &"x".repeat(30_000);
        overtake(fleet, &["a", large, "b"]);
        fleet.update(OUTPUT, &[("max_msg_size", 1000)]);
        send_result(fleet, 0, &[]);
        let read = |fleet: &mut Fleet| Viewer::of("t").read(fleet).replace(large, "x");
        assert_eq!(read(fleet), "<1.1.1> a x b <1.1.2> half <1.1.1> a (expired) [completed]");
        fleet.update(OUTPUT, &[("max_msg_size", 100_000)]);
        let leader = fleet.leader(OUTPUT);
        fleet.crash(leader, SECOND);
        assert_eq!(read(fleet), "<1.1.1> a x b <1.1.2> half <1.1.1> a x b [completed]");
    }
}

#[test]
fn a_winner_whose_chunks_have_expired_ends_the_output_with_a_cut() {
    for mut fleet in Fleet::each(1) {
        let fleet = &mut fleet;
        let mut first = Writer::start(fleet, "t");
        first.write(fleet, &["a"]);
        first.repeated_attempt().write(fleet, &["half"]);
        let mut viewer = Viewer::of("t");
        viewer.read(fleet);
        fleet.api(&format!("STREAM.PURGE.{OUTPUT}"), &serde_json::json!({ "keep": 1 }));
        send_result(fleet, 0, &[&format!("Task-Run: {}", first.run)]);
        let rest = viewer.read(fleet);
        assert!(rest.contains("expired") && rest.ends_with("[completed]"), "{rest}");
    }
}

#[test]
fn a_late_result_with_a_key_counts_only_until_another_run_starts() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        for (id, is_replaced) in [("alone", false), ("replaced", true)] {
            fleet.submit(id, &["Task-Key: k"], "hold");
            let job = fleet.running_job(id);
            let run = &format!("Nats-Task-Run: {}", job.header("Task-Run").expect("a run"));
            if is_replaced {
                // As after the failure of a node, the next run has the same number.
                fleet.checks_keys = false;
                fleet.request(&job.reply, &["Task-Hand-Back: true", run], "-NAK");
                fleet.await_starts(id, 2, 5 * SECOND);
            } else {
                fleet.stop_workers();
                fleet.pass(10 * SECOND);
            }
            let answer = fleet.request(&job.reply, &["Ringbolt-Ack: result", run], "late");
            let expected = if is_replaced { (410, "working") } else { (200, "completed") };
            assert_eq!((answer.task_status(), fleet.get(id)["state"].as_str().expect("a state")), expected);
            fleet.add_worker(1);
        }
    }
}
