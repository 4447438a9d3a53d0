//! Open questions are counted and listed among any number of other tasks, and an answer leaves a trace.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::answers::question;
use super::fleet::Fleet;
use crate::simulation::cluster::world::{SECOND, World};
use serde_json::{Value, json};

fn fleets() -> impl Iterator<Item = Fleet> {
    World::each(1).map(|world| {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&["Task-Ack-Wait: 1h"]);
        fleet.add_worker(8);
        fleet
    })
}

fn suspend(fleet: &mut Fleet, id: &str, headers: &[&str], condition: &[&str]) {
    fleet.submit(id, headers, "hold");
    fleet.end_step(id, condition, "");
}

/// The ids on one page, and its cursor.
#[track_caller]
fn page(fleet: &mut Fleet, subject: &str, headers: &[&str]) -> (String, Option<String>) {
    let page = fleet.request(&format!("$TASKAPI.{subject}"), headers, "").task_json();
    let ids = page["tasks"].as_array().expect("tasks").iter().filter_map(|task| task["id"].as_str());
    (Vec::from_iter(ids).join(" "), page["cursor"].as_str().map(str::to_owned))
}

fn asking(fleet: &mut Fleet) -> u64 {
    fleet.pass(5 * SECOND);
    (0..3).flat_map(|host| fleet.site.task_reports(host)).map(|report| report.counts.asking).sum()
}

fn time_in(value: &Value) -> jiff::Timestamp {
    value.as_str().and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("{value} is no time"))
}

#[test]
fn the_first_page_has_all_questions_behind_more_tasks_than_a_page_examines() {
    for mut fleet in fleets() {
        let fleet = &mut fleet;
        suspend(fleet, "old", &["Task-Tenant: blue"], &[ANY_SIGNAL]);
        suspend(fleet, "sleeper", &[], &["Task-Delay: 1h"]);
        fleet.submit("later", &["Task-Delay: 1h"], "hold");
        suspend(fleet, "new", &[], &["Task-Signal: go", "Task-Delay: 1h"]);
        for _ in 0..43 {
            let batch = (0..100).map(|_| fleet.send("$TASKAPI.submit.other", &["Task-Delay: 1h"], ""));
            for ticket in Vec::from_iter(batch) {
                fleet.succeed(ticket);
            }
        }
        for _ in 0..2 {
            for (subject, headers, ids) in [
                ("list", &["Task-State: asking"][..], "new old"),
                ("list", &["Task-State: suspended"], "new sleeper old"),
                ("list.c", &["Task-State: delayed"], "later"),
                ("list", &["Task-State: delayed", "Nats-Task-Denied: other"], "later"),
                ("list", &["Task-State: asking", "Nats-Task-Denied: c"], ""),
                ("list.other", &["Task-State: asking"], ""),
                ("list", &["Task-State: asking", "Task-Tenant: blue"], "old"),
                ("list", &["Task-State: suspended", "Nats-Task-Id-Prefix: s"], "sleeper"),
            ] {
                assert_eq!(page(fleet, subject, headers), (ids.to_owned(), None), "{subject} {headers:?}");
            }
            fleet.order("STREAM.LEADER.STEPDOWN.TASKS");
            fleet.pass(SECOND);
        }
        let (first, cursor) = page(fleet, "list", &["Task-State: asking", "Task-Limit: 1"]);
        let cursor = format!("Task-Cursor: {}", cursor.expect("a second page"));
        assert_eq!([first, page(fleet, "list", &["Task-State: asking", &cursor]).0], ["new", "old"]);
    }
}

#[test]
fn the_count_of_questions_follows_answers_ends_retries_and_leaders() {
    for mut fleet in fleets() {
        let fleet = &mut fleet;
        for id in ["answered", "canceled", "open"] {
            suspend(fleet, id, &[], &[ANY_SIGNAL]);
        }
        suspend(fleet, "sleeper", &[], &["Task-Delay: 1h"]);
        fleet.submit("parent", &[], "hold");
        fleet.add_child("parent", "child", "hold");
        fleet.end_step("parent", &[CHILDREN], "");
        assert_eq!(asking(fleet), 3);
        fleet.give_signal("answered", "go", "yes");
        fleet.verb("cancel", "canceled", &[], "");
        assert_eq!(asking(fleet), 1);
        fleet.verb("retry", "canceled", &[], "");
        fleet.crash_ledger();
        assert_eq!(asking(fleet), 2);
        assert_eq!(page(fleet, "list", &["Task-State: asking"]).0, "canceled open");
    }
}

#[test]
fn a_question_keeps_its_time_and_its_answer_names_the_note_the_time_and_the_user() {
    for mut fleet in fleets() {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        fleet.give_signal("t", "early", "first");
        fleet.end_step("t", &["Task-Signal: early"], "");
        fleet.pass(5 * SECOND);
        fleet.end_step("t", &["Task-Signal: approval", "Task-Note: Pay%20%E2%82%AC5%3F"], "");
        let status = fleet.get("t");
        let since = time_in(&status["waiting"]["since"]);
        assert!(since.duration_since(time_in(&status["submitted"])).as_secs() >= 5, "{status}");
        fleet.pass(5 * SECOND);
        fleet.give_signal("t", "unrelated", "second");
        assert_eq!(time_in(&fleet.get("t")["waiting"]["since"]), since);
        let forged = r#"Nats-Task-Author: [{"user":"boss","right":null}]"#;
        let token = &format!("Task-Question: {}", question(fleet, "t"));
        fleet.verb("signal", "t", &[token, forged, "Task-Signal-Id: 1"], "yes");
        fleet.crash_ledger();
        let taken = fleet.verb("inspect", "t", &[], "").task_json()["taken"].take();
        let traces = [0, 1].map(|index| json!([taken[index]["question"], taken[index]["user"]]));
        assert_eq!(traces, [json!([null, "A"]), json!(["Pay €5?", "A"])], "{taken}");
        assert!(time_in(&taken[0]["time"]) < since, "{taken}");
        assert!(time_in(&taken[1]["time"]).duration_since(since).as_secs() >= 5, "{taken}");
    }
}
