//! Answers that belong to their question, and what `inspect` shows of a task.

use super::agents::ANY_SIGNAL;
use super::callers::Ticket;
use super::fleet::{Fleet, MINUTE, QUEUE};
use super::limits::submit_many;
use super::oracle::decode;
use crate::simulation::cluster::world::{MILLISECOND, World};
use serde_json::{Value, json};

const APPROVAL: &str = "Task-Signal: approval";

pub fn question(fleet: &mut Fleet, id: &str) -> String {
    let asked = fleet.verb("wait", id, &["Task-Until: signal"], "");
    asked.header("Task-Question").unwrap_or_else(|| panic!("{id} asks nothing: {asked:?}")).to_owned()
}

fn send_answer(fleet: &mut Fleet, id: &str, question: &str, data: &str) -> Ticket {
    let headers = [&*format!("Task-Question: {question}"), &format!("Task-Signal-Id: {data}")];
    fleet.send_verb("signal", id, &headers, data)
}

pub fn answer(fleet: &mut Fleet, id: &str, question: &str, data: &str) -> u16 {
    let ticket = send_answer(fleet, id, question, data);
    fleet.answer(ticket).task_status()
}

fn asking(fleet: &mut Fleet) -> Vec<Value> {
    let page = fleet.request("$TASKAPI.list", &["Task-State: asking", "Task-Limit: 1000"], "").task_json();
    page["tasks"].as_array().expect("tasks").clone()
}

#[test]
fn a_second_or_late_answer_does_not_approve_the_next_question() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        fleet.submit("sleeper", &[], "hold");
        fleet.end_step("sleeper", &["Task-Delay: 1h"], "");
        fleet.end_step("t", &[APPROVAL, "Task-Note: Send%20mail%3F"], "mail");
        let mail = &question(fleet, "t");
        let since = fleet.get("t")["waiting"]["since"].take();
        let waiting = json!({ "signal": "approval", "question": mail, "note": "Send mail?", "since": since });
        assert_eq!(Vec::from_iter(asking(fleet).iter().map(|task| &task["waiting"])), [&waiting]);
        let misnamed = fleet.verb("signal", "t", &[&format!("Task-Question: {mail}"), "Task-Signal: x"], "");
        assert_eq!(misnamed.task_status(), 400);
        assert_eq!(["yes", "yes", "again"].map(|data| answer(fleet, "t", mail, data)), [200, 200, 412]);
        assert_eq!(fleet.resumed("t"), "2 mail signal yes");

        fleet.end_step("t", &[APPROVAL, "Task-Delay: 2s"], "post");
        let post = &question(fleet, "t");
        assert_eq!(fleet.resumed("t"), "3 post time");
        fleet.end_step("t", &[APPROVAL], "refund");
        let refund = &question(fleet, "t");
        assert_eq!([mail, post].map(|stale| answer(fleet, "t", stale, "late")), [412, 412]);
        assert_eq!(fleet.get("t")["signals"], Value::Null);
        // The id of an earlier answer does not make this one a repeat.
        assert_eq!(answer(fleet, "t", refund, "yes"), 200);
        assert_eq!(fleet.resumed("t"), "4 refund signal yes");
    }
}

#[test]
fn only_its_token_wakes_a_wait_with_a_note() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        fleet.give_signal("t", "approval", "early");
        for (awaited, step) in [(APPROVAL, 2), (ANY_SIGNAL, 3)] {
            fleet.end_step("t", &[awaited, "Task-Note: Refund%3F"], "asked");
            fleet.crash_ledger();
            for headers in [&[APPROVAL][..], &[APPROVAL, &format!("Task-Step: {step}")]] {
                assert_eq!(fleet.verb("signal", "t", headers, "plain").task_status(), 412);
            }
            fleet.verb("cancel", "t", &[], "");
            fleet.verb("retry", "t", &[], "");
            let token = &question(fleet, "t");
            assert_eq!(fleet.get("t")["signals"], json!(["approval"]));
            assert_eq!(answer(fleet, "t", token, "no"), 200);
            assert_eq!(fleet.resumed("t"), format!("{step} asked signal no"));
        }
        fleet.end_step("t", &[APPROVAL], "event");
        assert_eq!(fleet.resumed("t"), "4 event signal early");
    }
}

#[test]
fn an_answer_fits_neither_a_retry_nor_a_later_task_with_its_id() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "agent 0 signal");
        let first = &question(fleet, "t");
        fleet.verb("cancel", "t", &[], "");
        fleet.verb("retry", "t", &[], "");
        let second = &question(fleet, "t");
        assert_eq!(answer(fleet, "t", first, "late"), 412);
        fleet.delete(&["Task-Id: t", "Task-Cancel: true"]);
        fleet.submit("t", &[], "agent 0 signal");
        let third = &question(fleet, "t");
        assert_eq!([first, second, third].map(|token| answer(fleet, "t", token, "x")), [412, 412, 200]);
    }
}

#[test]
fn a_retry_asks_again_after_a_timeout_that_was_rejected() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        fleet.end_step("t", &[APPROVAL, "Task-Delay: 20s"], "draft");
        assert_eq!(fleet.resumed("t"), "2 draft time");
        let job = fleet.running_job("t");
        fleet.request(&job.reply, &[], "+TERM nobody has approved");
        fleet.ends("t", "failed");
        fleet.restart_worker(0);
        let status = fleet.verb("retry", "t", &[], "").task_json();
        assert!(status["waiting"]["until"].is_string(), "{status}");
        let token = &question(fleet, "t");
        assert_eq!(answer(fleet, "t", token, "yes"), 200);
        assert_eq!(fleet.resumed("t"), "2 draft signal yes");
    }
}

/// Each answer names the step for which it was written, and each agent's result lists what it has taken.
fn converse(world: World, conversations: usize) {
    let fleet = &mut Fleet::new(world, 3);
    fleet.configure(&["Task-Ack-Wait: 5s", "Task-Backoff: 10ms..100ms", "Task-Attempts: 100"]);
    for _ in 0..3 {
        fleet.add_worker(8);
    }
    submit_many(fleet, "t", conversations, &[], "agent 0 signal signal signal");
    let mut seen: Vec<(String, String)> = Vec::new();
    let mut sent = Vec::new();
    let end = fleet.now() + 20 * MINUTE;
    while !fleet.unfinished().is_empty() {
        assert!(fleet.now() < end, "{:?} never end", fleet.unfinished());
        for task in asking(fleet) {
            let [id, token] =
                [&task["id"], &task["waiting"]["question"]].map(|it| it.as_str().expect("text"));
            seen.push((id.to_owned(), token.to_owned()));
            let late = seen[fleet.site.below(seen.len())].clone();
            let earlier = seen.iter().find(|(own, _)| own == id).expect("it was seen").clone();
            for (id, token) in [(id, token), (id, token), (&late.0, &late.1), (&earlier.0, &earlier.1)] {
                // Half of the repeats are the same request, and the others are a second click.
                let data = format!("{token}_{}", fleet.site.below(2));
                sent.push(send_answer(fleet, id, token, &data));
            }
            let millis = fleet.site.pick(&[0, 0, 0, 1, 5]);
            fleet.pass(millis * MILLISECOND);
            match fleet.site.below(conversations.max(24)) {
                0 => fleet.crash_ledger(),
                1 => fleet.order(&format!("STREAM.LEADER.STEPDOWN.{QUEUE}")),
                2..6 => {
                    let place = fleet.site.below(3);
                    fleet.restart_worker(place);
                }
                _ => {}
            }
        }
        fleet.pass(100 * MILLISECOND);
    }
    let statuses = Vec::from_iter(sent.into_iter().map(|ticket| fleet.answer(ticket).task_status()));
    assert!(statuses.contains(&412) && statuses.iter().all(|status| matches!(status, 200 | 412)));
    for id in (0..conversations).map(|number| format!("t{number}")) {
        let status = fleet.check_ended_once(&id, None);
        let start: usize = decode(&status["result"]).parse().unwrap_or_else(|_| panic!("{status}"));
        let wakes = fleet.starts[start].wakes.as_ref().expect("the agent has completed");
        let steps = Vec::from_iter(wakes.iter().filter_map(|data| data.split('-').next()));
        assert_eq!((steps, &status["signals"]), (vec!["2", "3", "4"], &Value::Null), "{status}");
    }
}

#[test]
fn each_question_takes_only_its_own_answers_while_workers_and_leaders_are_killed() {
    World::each(1).for_each(|world| converse(world, 12));
}

#[test]
#[ignore = "long tier"]
fn five_hundred_conversations_take_only_their_own_answers() {
    converse(World::new(1), 500);
}

fn inspect(fleet: &mut Fleet, id: &str) -> Value {
    let ticket = fleet.send_verb("inspect", id, &[], "");
    fleet.succeed(ticket).task_json()
}

#[test]
fn inspect_shows_the_input_the_state_and_the_latest_signals() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        let headers = ["Task-Key: a%20b", "Authorization: Bearer x", "X-Api-Key: y", "Kind: 1", "Kind: 2"];
        fleet.submit("t", &headers, "hold");
        for number in 1..=26 {
            fleet.end_step("t", &[ANY_SIGNAL], &format!("state {number}"));
            fleet.give_signal("t", "go", &format!("s{number}"));
        }
        fleet.crash_ledger();
        let status = inspect(fleet, "t");
        assert_eq!([&status["input"], &status["checkpoint"]].map(decode), ["hold", "state 26"]);
        assert_eq!(status["key"], "a b");
        assert_eq!(status["headers"], json!({ "Authorization": "***", "X-Api-Key": "***", "Kind": "1, 2" }));
        let taken = status["taken"].as_array().expect("signals");
        let taken = taken.iter().map(|it| format!("{} {} {}", it["number"], it["step"], decode(&it["data"])));
        assert!(taken.eq((3..=26).map(|number| format!("{number} {} s{number}", number + 1))), "{status}");
        assert!(["input", "taken", "key"].iter().all(|member| fleet.get("t").get(member).is_none()));
    }
}

#[test]
fn a_completed_task_keeps_what_it_has_got_only_if_its_capability_says_so() {
    for mut fleet in Fleet::each_with_worker(1) {
        for (id, keeps) in [("kept", true), ("dropped", false)] {
            let settings = fleet.configure(&[&format!("Task-Keep: {keeps}")]);
            assert_eq!(settings["keep"] == true, keeps);
            fleet.crash_ledger();
            fleet.submit(id, &[], "agent 0 signal");
            fleet.give_signal(id, "go", "s0");
            fleet.ends(id, "completed");
            let status = inspect(&mut fleet, id);
            let parts = [&status["input"], &status["checkpoint"], &status["taken"][0]["data"]].map(decode);
            assert_eq!(parts, if keeps { ["agent 0 signal", "s0", "s0"] } else { [""; 3] }, "{status}");
            assert_eq!(fleet.records(&format!("{id}.signal.*")).len(), usize::from(keeps));
            assert_eq!(fleet.verb("retry", id, &[], "").task_status(), 412);
        }
    }
}
