//! The live views lead to what they name: a count to its tasks, a selection to its questions, and a hint to
//! its table.

use super::task_board::{await_page, part, suspend};
use super::tasks::{ask, ids, send, start};
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::raw_nats::Message;
use crate::harness::server::{Server, await_some};
use serde_json::{Value, json};

fn take_job(client: &mut Nats, id: &str, tenant: &str) -> Message {
    send(client, "submit.ocr", &[&format!("Task-Id: {id}"), &format!("Task-Tenant: {tenant}")], b"");
    await_some("a job", || Some(client.message("$TASK.job.ocr")).filter(|job| !job.reply.is_empty()))
}

/// The ids on all pages, in alphabetical order.
fn selected(server: &Server, state: &str, limit: usize) -> Vec<String> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = ask(server, "GET", &format!("?state={state}&limit={limit}&cursor={cursor}")).json();
        all.extend(ids(&page).iter().map(|id| id.as_str().expect("an id").to_owned()));
        let Some(next) = page["cursor"].as_str() else { break };
        cursor = next.to_owned();
    }
    all.sort();
    all
}

#[test]
fn each_count_selects_exactly_the_tasks_that_it_counts() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "configure.ocr", &["Task-Backoff: 1h..1h"], b"");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task;slots=8");
    take_job(&mut client, "runs-1", "acme");
    take_job(&mut client, "runs-2", "acme");
    let job = take_job(&mut client, "backoff", "acme");
    client.publish(&job.reply, "", &[], "-NAK later");
    for id in ["asks-1", "asks-2"] {
        let job = take_job(&mut client, id, "acme");
        suspend(&mut client, &job, "Pay%3F");
    }
    send(&mut client, "submit.mail", &["Task-Id: unserved"], b"");
    send(&mut client, "submit.mail", &["Task-Id: delayed", "Task-Delay: 1h"], b"");
    let expected = [
        &["backoff", "unserved"][..],
        &["runs-1", "runs-2"],
        &["delayed"],
        &["asks-1", "asks-2"],
        &["asks-1", "asks-2"],
    ];
    let board = await_page(&server, "/board", |board| {
        expected.iter().enumerate().all(|(index, ids)| board["counts"][index]["value"] == ids.len())
    });
    for (index, ids) in expected.into_iter().enumerate() {
        let state = board["counts"][index]["state"].as_str().expect("a state");
        for limit in [1, 200] {
            await_some(state, || (selected(&server, state, limit) == ids).then_some(()));
        }
    }
}

#[test]
fn a_list_of_asking_tasks_has_the_questions_of_its_rows() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    for (id, tenant) in [("first", "acme"), ("second", "acme"), ("third", "globex")] {
        let job = take_job(&mut client, id, tenant);
        suspend(&mut client, &job, id);
    }
    await_page(&server, "?state=asking", |page| page["total"] == 3);
    let page = ask(&server, "GET", "?state=asking&tenant=acme&filter=sec").json();
    assert_eq!(page["questions"], json!([ask(&server, "GET", "/show?id=second").json()["question"]]));
}

#[test]
fn a_deadline_that_does_not_run_is_not_shown() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    send(&mut client, "submit.ocr", &["Task-Id: a", "Task-Key: k"], b"");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    let job = client.message("$TASK.job.ocr");
    assert!(part(&ask(&server, "GET", "/show?id=a").json(), "Deadline").is_string());
    suspend(&mut client, &job, "Pay%3F");
    await_page(&server, "/show?id=a", |task| task["state"] == "suspended");
    send(&mut client, "submit.ocr", &["Task-Id: b", "Task-Key: k"], b"");
    let task = await_page(&server, "/show?id=b", |task| task["holder"] == "a");
    assert_eq!(part(&task, "Deadline"), &Value::Null);
}

#[test]
fn the_hint_for_a_slow_consumer_that_was_disconnected_leads_to_the_closed_connections() {
    let server = Server::start(&["--outbox-bytes-max", "2MiB"]);
    let (mut publisher, mut stalled) = (Nats::connect(&server, ""), Nats::connect(&server, ""));
    stalled.subscribe("prices");
    let hint = await_some("the hint", || {
        (0..10).for_each(|_| publisher.publish_bytes("prices", "", &[], &vec![0; 200_000]));
        let summary = http::get(&server.admin, "/overview").json();
        let is_gone = |hint: &&Value| {
            let text = hint["summary"].to_string();
            hint["id"] == "slow_consumer" && text.contains("disconnected") && !text.contains("queued")
        };
        summary["hints"].as_array()?.iter().find(is_gone).cloned()
    });
    assert_eq!(hint["table"], "closed");
    assert!(http::get(&server.admin, "/overview/closed").body.contains("Slow Consumer"));
}
