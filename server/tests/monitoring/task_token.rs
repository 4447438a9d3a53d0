//! The token that only reads tasks.

use super::tasks::{ADMINISTRATOR, INTENT, READER, ROUTES, send, start};
use super::waiting_tasks::Scene;
use crate::harness::http::{self, Response};
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, program};
use serde_json::json;

const TOKEN: &str = "support-0123456789abcdefghijkl";
/// The helper writes the token into the file `access`.
const FLAGS: &str = "--admin-tasks-token-file access --admin-token-file administrator \
                     --admin-reader-token-file reader";
/// All paths but those of tasks, the summary, the empty page and the probes.
const OTHER_PATHS: &str = "/ /metrics /varz /connz /subsz /subscriptionsz /accountz /accstatz /routez \
    /gatewayz /leafz /jsz /shards /subjects /stalls /hints /reload /kick?cid=1 /cluster /cluster/streams \
    /cluster/step-down /cluster/remove /cluster/balance /cluster/recover /cluster/forget /dead-letters \
    /dead-letters/replay /dead-letters/purge /streams/backup /streams/restore /overview/ /unknown \
    /overview/tasks/delete /overview/tasks/show/../cancel /overview/tasks/../queues /overview/tasksx";

fn request(server: &Server, token: &str, line: &str) -> Response {
    http::request(&server.admin, line, &[INTENT, &format!("Authorization: Bearer {token}")])
}

#[test]
fn it_reads_tasks_and_reaches_no_other_route() {
    let server = start(FLAGS, TOKEN);
    send(&mut Nats::connect(&server, ""), "submit.ocr", &["Task-Id: a"], b"");
    let _scene = Scene::start(&server, "question");
    let read = |rest: &str| request(&server, TOKEN, &format!("GET /overview/tasks{rest}")).json();
    assert_eq!(ROUTES.map(|line| request(&server, TOKEN, line).status), [200, 200, 200, 403, 403, 200, 403]);
    let question =
        await_some("the question", || read("/board")["questions"][0]["question"].as_str().map(str::to_owned));
    let answer = format!("/overview/tasks/answer?key=1:question:question&question={question}");
    let summary = request(&server, READER, "GET /overview").json();
    let tables = summary["tables"].as_array().unwrap().iter().filter(|table| table["name"] != "tasks");
    let tables = tables.map(|table| format!("/overview/{}", table["name"].as_str().unwrap()));
    for path in OTHER_PATHS.split(' ').map(str::to_owned).chain(tables).chain([answer]) {
        for method in ["GET", "HEAD", "POST"] {
            assert_eq!(request(&server, TOKEN, &format!("{method} {path}")).status, 403, "{method} {path}");
        }
    }
    assert_eq!(request(&server, TOKEN, "POST /overview/tasks").status, 405);
    assert_eq!(
        [&read("/show?id=a")["state"], &read("/show?id=question")["state"]],
        ["submitted", "suspended"]
    );
    for line in &ROUTES[..2] {
        assert_eq!(
            [TOKEN, ADMINISTRATOR].map(|one| request(&server, one, line).json()["read_only"].take()),
            [true, false]
        );
        assert_eq!(request(&server, READER, line).status, 403);
    }
}

#[test]
fn its_summary_has_only_what_concerns_tasks() {
    let server = start(FLAGS, TOKEN);
    let mut client = Nats::connect(&server, "");
    client.subscribe("jobs payroll;ack");
    client.publish("jobs", "", &[], "job");
    let job = client.message("jobs");
    client.publish(&job.reply, "", &[], "+TERM");
    await_some("a hint", || {
        request(&server, READER, "GET /overview").body.contains("dead_letters").then_some(())
    });
    let summary = request(&server, TOKEN, "GET /overview").json();
    assert_eq!(["figures", "busy", "hints"].map(|member| &summary[member]), [&json!([]); 3]);
    assert_eq!(summary["tables"], json!([{ "name": "tasks", "title": "Tasks", "alert": false }]));
    assert_eq!(summary["tasks"]["need_token"], false);
}

#[test]
fn a_reload_replaces_it() {
    let server = start("--admin-tasks-token-file access", TOKEN);
    assert_eq!(http::request(&server.admin, ROUTES[4], &[INTENT]).status, 401);
    let next = TOKEN.to_uppercase();
    std::fs::write(server.folder.path().join("access"), &next).unwrap();
    server.signal("HUP");
    await_some("the reload", || (request(&server, TOKEN, ROUTES[0]).status == 401).then_some(()));
    assert_eq!(request(&server, &next, ROUTES[0]).status, 200);
}

#[test]
fn it_must_differ_from_the_other_tokens() {
    let server = start(FLAGS, TOKEN);
    for (other, key) in [(ADMINISTRATOR, "admin_token_file"), (READER, "admin_reader_token_file")] {
        std::fs::write(server.folder.path().join("access"), other).unwrap();
        let reload = request(&server, ADMINISTRATOR, "POST /reload").body;
        let mut check = program();
        check.arg("check-config").args(FLAGS.split_whitespace()).current_dir(&server.folder);
        let errors = String::from_utf8(check.output().unwrap().stderr).unwrap();
        for text in [reload, errors] {
            assert!(
                text.contains(&format!("has the same token as {key}")) && !text.contains(other),
                "{text}"
            );
        }
        assert_eq!(request(&server, TOKEN, ROUTES[0]).status, 200);
    }
}
