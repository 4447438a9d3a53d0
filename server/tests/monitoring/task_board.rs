//! What the live views show of tasks beyond their list: counts, questions, pauses, blocks and failures.

use super::tasks::{answer, ask, ids, reject, send, start, start_task};
use super::waiting_tasks::Scene;
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::raw_nats::Message;
use crate::harness::server::{Server, await_some};
use crate::replication::support::Cluster;
use serde_json::{Value, json};

pub(super) fn await_page(server: &Server, rest: &str, is_right: impl Fn(&Value) -> bool) -> Value {
    let get = || Some(ask(server, "GET", rest)).filter(|page| page.status == 200);
    await_some(rest, || get().map(|page| page.json()).filter(&is_right))
}

/// The counts that are not 0.
fn counts(board: &Value) -> Value {
    let counts = board["counts"].as_array().expect("counts").iter().filter(|count| count["value"] != 0);
    counts.map(|count| (count["title"].as_str().expect("a title"), count["text"].clone())).collect()
}

/// The text of a field or the lines of a section.
pub(super) fn part<'t>(task: &'t Value, title: &str) -> &'t Value {
    let parts = ["fields", "sections"].into_iter().flat_map(|kind| task[kind].as_array().expect("parts"));
    let found = parts.into_iter().find(|part| part["title"] == title);
    found.map_or(&Value::Null, |part| part.get("text").unwrap_or(&part["lines"]))
}

fn next_job(client: &mut Nats) -> Message {
    await_some("a job", || Some(client.message("$TASK.job.ocr")).filter(|job| !job.reply.is_empty()))
}

pub(super) fn suspend(client: &mut Nats, job: &Message, note: &str) {
    let note = format!("Task-Note: {note}");
    let headers = ["Ringbolt-Ack: result", "Task-Suspend: true", "Task-Signal: approval", &note];
    client.publish(&job.reply, "", &headers, "draft");
}

#[test]
fn every_node_counts_tasks_and_failures_and_lists_schedules() {
    let cluster = Cluster::start(3, "");
    let summary = |node| http::get(&cluster.node(node).admin, "/overview").json();
    assert_eq!(summary(0)["tasks"], json!({ "exist": false, "need_token": true, "failed_in_last_hour": 0 }));
    assert_eq!(await_page(cluster.node(0), "/board", |_| true)["notes"], json!([]));
    let mut client = Nats::connect(cluster.node(0), "");
    let job = start_task(&mut client);
    send(&mut client, "submit.mail", &["Task-Id: b"], b"");
    send(&mut client, "submit.mail", &["Task-Id: c", "Task-Delay: 1h"], b"");
    send(&mut client, "schedule.mail", &["Task-Schedule: digest", "Task-Cron: @every 1000h"], b"");
    for node in 0..3 {
        let wanted = json!({ "Queued": "1", "Running": "1", "Delayed": "1" });
        let is_whole = |board: &Value| counts(board) == wanted && board["schedules"][0]["title"] == "digest";
        await_page(cluster.node(node), "/board", is_whole);
        await_some("tasks first", || (summary(node)["tables"][0]["name"] == "tasks").then_some(()));
    }
    reject(&mut client, &job);
    for node in 0..3 {
        await_page(cluster.node(node), "/board", |board| counts(board)["Failed"] == "1");
        let has_hint =
            |page: &Value| page["hints"].as_array().unwrap().iter().any(|hint| hint["id"] == "failed_tasks");
        let page = await_some("the hint", || Some(summary(node)).filter(has_hint));
        assert!(page["tasks"]["failed_in_last_hour"] == 1 && page["status"] != "healthy", "{page}");
    }
}

#[test]
fn the_filter_finds_an_exact_id_behind_any_number_of_newer_tasks() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "submit.ocr", &["Task-Id: old%20one", "Task-Tenant: acme"], b"");
    for number in 0..400 {
        client.publish("$TASKAPI.submit.ocr", "unread", &[&format!("Task-Id: {number}")], "");
    }
    send(&mut client, "submit.ocr", &["Task-Id: old%20one%20too"], b"");
    for (selectors, expected) in [
        ("", &["old one", "old one too"][..]),
        ("&state=submitted&capability=ocr", &["old one", "old one too"]),
        ("&tenant=acme", &["old one"]),
        ("&state=failed", &[]),
    ] {
        assert_eq!(ids(&ask(&server, "GET", &format!("?filter=old+one{selectors}")).json()), expected);
    }
    assert_eq!(ask(&server, "GET", "?filter=none").json()["total"], 0);
}

#[test]
fn the_views_find_and_count_tasks_behind_any_number_of_newer_ones() {
    const NEWER: usize = 34_000;
    let server = start("", "");
    let _scene = Scene::start(&server, "question");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "submit.mail", &["Task-Id: queued", "Task-Tenant: acme"], b"");
    let job = start_task(&mut client);
    reject(&mut client, &job);
    for number in 1..=NEWER {
        if number.is_multiple_of(1000) {
            send(&mut client, "submit.later", &["Task-Delay: 1h"], b"");
        } else {
            client.publish("$TASKAPI.submit.later", "", &["Task-Delay: 1h"], "");
        }
    }
    for (query, id) in [
        ("?state=failed", "a"),
        ("?capability=ocr", "a"),
        ("?tenant=acme", "queued"),
        ("?state=queued", "queued"),
    ] {
        let page = ask(&server, "GET", query).json();
        assert!(ids(&page) == [id] && page["cursor"].is_null(), "{query}: {page}");
    }
    assert_eq!(ask(&server, "GET", "").json()["causes"][0]["error"], "rejected: unreadable");
    let newer = NEWER.to_string();
    let expected = json!({ "Queued": "1", "Delayed": newer, "Suspended": "1", "Asking": "1", "Failed": "1" });
    let board = await_page(&server, "/board", |board| counts(board) == expected);
    assert_eq!(board["questions"][0]["id"], "question");
}

#[test]
fn an_answer_reaches_only_the_question_that_the_view_has_shown() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    let job = start_task(&mut client);
    suspend(&mut client, &job, "Pay%3F%0A5%20EUR");
    let asked = |note: Value| {
        let board = await_page(&server, "/board", |board| board["questions"][0]["note"] == note);
        assert_eq!(counts(&board), json!({ "Suspended": "1", "Asking": "1" }));
        board["questions"][0].clone()
    };
    let reply = |question: &Value, data: &str| {
        let [key, token] = ["key", "question"].map(|member| question[member].as_str().expect("text"));
        answer(&server, &format!("key={key}&question={token}"), data)
    };
    let first = asked(json!(["Pay?", "5 EUR"]));
    assert_eq!(answer(&server, "key=1:ocr:a", "yes").status, 400);
    let text = &*format!("yes\r\n\r\nplease{}", " ".repeat(10_000));
    assert_eq!([(); 2].map(|()| reply(&first, text).json()["changed"].take()), [1, 0]);
    let job = next_job(&mut client);
    suspend(&mut client, &job, "Again%3F");
    let second = asked(json!(["Again?"]));
    assert_eq!(reply(&first, text).json()["changed"], 0);
    let stale = reply(&first, "no");
    assert!(stale.status == 412 && stale.body.contains("no longer open"), "{}", stale.body);
    let task = ask(&server, "GET", "/show?id=a").json();
    assert_eq!((&task["question"], part(&task, "Unread signals")), (&second, &Value::Null));
    assert_eq!([part(&task, "Input"), part(&task, "State")], [&json!(["page 1"]), &json!(["draft"])]);
    let taken = part(&task, "Signals taken").to_string();
    assert!(
        ["approval at 2", "> Pay?", "> 5 EUR", "yes", "please"].iter().all(|word| taken.contains(word)),
        "{task}"
    );
    assert_eq!(reply(&second, text).json()["changed"], 1);
}

#[test]
fn a_task_shows_what_blocks_it_and_no_secret_header() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "submit.ocr", &["Task-Id: a", "Task-Key: k"], b"");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    let job = next_job(&mut client);
    suspend(&mut client, &job, "x");
    send(&mut client, "submit.ocr", &["Task-Id: b", "Task-Key: k", "Authorization: Bearer s3cret"], b"");
    let task = await_page(&server, "/show?id=b", |task| task["holder"] == "a");
    assert_eq!(part(&task, "Blocked"), "task \"a\" is suspended and holds the key \"k\"");
    assert_eq!((part(&task, "Key"), part(&task, "Headers")), (&json!("k"), &json!(["Authorization: ***"])));
}

#[test]
fn a_pause_has_its_cause_but_readers_get_no_text_of_users() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    send(&mut client, "submit.ocr", &["Task-Id: scan-7", "Task-Tenant: acme"], b"");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    let job = next_job(&mut client);
    client.publish(&job.reply, "", &["Task-Pause: 1h", "Task-Pause-Scope: tenant"], "-NAK over quota");
    send(&mut client, "configure.mail", &["Task-Pause: 1h"], b"");
    for node in (0..3).map(|node| cluster.node(node)) {
        let board = await_page(node, "/board", |board| board["pauses"][1].is_object());
        let [mail, ocr] = [0, 1].map(|index| board["pauses"][index]["text"].as_str().expect("text"));
        assert!(mail.starts_with("all tasks until") && mail.ends_with("by hand"), "{mail}");
        assert!(ocr.starts_with("tenant acme until") && ocr.ends_with("by task scan-7: over quota"), "{ocr}");
        let has_both =
            |body: &String| body.contains("1 tenant by a handler") && body.contains("by hand until");
        let table =
            await_some("pauses", || Some(http::get(&node.admin, "/overview/queues").body).filter(has_both));
        assert!(!["acme", "scan-7", "quota"].iter().any(|word| table.contains(word)), "{table}");
    }
}

#[test]
fn no_view_keeps_anything_of_a_deleted_task() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "submit.ocr", &["Task-Id: MARKER", "Task-Tenant: MARKER"], b"MARKER");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    let job = next_job(&mut client);
    await_some("the subject of the progress", || {
        (0..100).for_each(|_| client.publish("$TASK.event.MARKER.progress", "", &[], "half"));
        http::get(&server.admin, "/subjects").body.contains("$TASK.event.").then_some(())
    });
    client.publish(&job.reply, "", &[], "+TERM MARKER");
    await_page(&server, "", |page| page["causes"][0]["error"] == "rejected: MARKER");
    await_some("the deletion", || {
        send(&mut client, "delete.ocr", &["Task-Id: MARKER"], b"");
        (ask(&server, "GET", "/show?id=MARKER").status == 404).then_some(())
    });
    let summary = http::get(&server.admin, "/overview").json();
    let tables = summary["tables"].as_array().unwrap().iter().map(|table| table["name"].as_str().unwrap());
    for path in tables.chain(["tasks/board", "tasks?filter=MARKER"]) {
        let page = http::as_owner(&server.admin, &format!("GET /overview/{path}"), "");
        assert!(page.status == 200 && !page.body.contains("MARKER"), "{path}: {}", page.body);
    }
}
