//! Tasks in the admin API: who may use them, their routes and their metrics.

use super::streams::{await_line, series};
use crate::harness::http::{self, Response};
use crate::harness::nats::Nats;
use crate::harness::raw_nats::Message;
use crate::harness::server::{Server, await_some, program, scratch};
use crate::replication::support::Cluster;
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;

pub(super) const INTENT: &str = "Ringbolt-Admin: 1";
pub(super) const ADMINISTRATOR: &str = "administrator-0123456789abcdef";
pub(super) const READER: &str = "reader-0123456789abcdefghijklm";
pub(super) const ROUTES: [&str; 7] = [
    "GET /overview/tasks",
    "GET /overview/tasks/show?id=a",
    "GET /overview/tasks/output?id=a",
    "POST /overview/tasks/retry?key=1:ocr:a",
    "POST /overview/tasks/cancel?key=1:ocr:a",
    "GET /overview/tasks/board",
    "POST /overview/tasks/answer?key=1:ocr:a&question=1-00000000",
];
/// The task asks nothing.
const SERVED: [u16; 7] = [200, 200, 200, 200, 200, 200, 412];

pub(super) fn start(flags: &str, access: &str) -> Server {
    let folder = scratch();
    for (name, text) in [("administrator", ADMINISTRATOR), ("reader", READER), ("access", access)] {
        let path = folder.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(0o600)).unwrap();
    }
    let mut command = program();
    command.current_dir(&folder);
    let flags = format!("--shards 2 --streams-directory data {flags}");
    Server::start_in(folder, command, &Vec::from_iter(flags.split_whitespace()))
}

fn statuses(server: &Server, headers: &[&str]) -> [u16; 7] {
    ROUTES.map(|line| http::request(&server.admin, line, headers).status)
}

/// The header with the token in the link to the live page.
fn linked_token(server: &Server) -> String {
    let link = http::as_owner(&server.admin, "GET /live/link", "").json();
    let start = format!("http://{}/live#token=", server.admin);
    format!("Authorization: Bearer {}", link["url"].as_str().unwrap().strip_prefix(&start).unwrap())
}

pub(super) fn ask(server: &Server, method: &str, rest: &str) -> Response {
    http::as_owner(&server.admin, &format!("{method} /overview/tasks{rest}"), "")
}

pub(super) fn answer(server: &Server, query: &str, text: &str) -> Response {
    http::as_owner(&server.admin, &format!("POST /overview/tasks/answer?{query}"), text)
}

pub(super) fn ids(page: &Value) -> Vec<&Value> {
    page["rows"].as_array().expect("rows").iter().map(|row| &row["values"]["id"]).collect()
}

/// Repeats a request until the cluster serves it.
pub(super) fn send(client: &mut Nats, verb: &str, headers: &[&str], payload: &[u8]) {
    client.subscribe("answers");
    await_some(verb, || {
        client.publish_bytes(&format!("$TASKAPI.{verb}"), "answers", headers, payload);
        (!client.message("answers").headers.starts_with("NATS/1.0 ")).then_some(())
    });
}

/// Submits the task `a`, and takes its job.
pub(super) fn start_task(client: &mut Nats) -> Message {
    send(client, "submit.ocr", &["Task-Id: a"], b"page 1");
    client.subscribe("$TASK.job.ocr task-ocr;ack;durable;task");
    client.message("$TASK.job.ocr")
}

pub(super) fn reject(client: &mut Nats, job: &Message) {
    client.publish(&job.reply, "", &[], "+TERM unreadable");
    send(client, "wait", &["Task-Id: a"], b"");
}

#[test]
fn tasks_are_served_to_the_page_with_the_linked_token_and_to_no_other_site() {
    let server = start("--admin-hosts * --admin-origins *", "");
    start_task(&mut Nats::connect(&server, ""));
    assert_eq!(statuses(&server, &[INTENT, "Origin: http://localhost"]), [401; 7]);
    let token = &linked_token(&server);
    assert_eq!(statuses(&server, &[token]), [403; 7]);
    for header in [
        "Origin: http://localhost:3000",
        "Origin: null",
        "Sec-Fetch-Site: same-site",
        "Sec-Fetch-Site: cross-site",
    ] {
        assert_eq!(statuses(&server, &[INTENT, token, header]), [403; 7], "{header}");
    }
    assert_eq!(ask(&server, "GET", "/cancel?key=1:ocr:a").status, 405);
    assert_ne!(ask(&server, "GET", "/show?id=a").json()["state"], "canceled");
    assert_eq!(statuses(&server, &[INTENT, token, "Origin: http://localhost"]), SERVED);
}

#[test]
fn a_new_token_of_the_administrator_ends_the_links() {
    let server = start("--admin-token-file administrator", "");
    let token = &linked_token(&server);
    let reload = || http::request(&server.admin, "POST /reload", &[INTENT, token]).status;
    assert_eq!([reload(), reload()], [200; 2]);
    fs::write(server.folder.path().join("administrator"), ADMINISTRATOR.to_uppercase()).unwrap();
    assert_eq!([reload(), reload()], [200, 401]);
    assert_ne!(&linked_token(&server), token);
}

#[test]
fn monitoring_pages_need_a_token_wherever_clients_or_readers_are_restricted() {
    let folder = scratch();
    assert!(program().args(["dev-certs", "."]).current_dir(&folder).output().unwrap().status.success());
    let tls = [("cert", "server"), ("key", "server-key"), ("ca", "ca")]
        .map(|(flag, name)| format!("--tls-{flag}-file {}/{name}.pem ", folder.path().display()));
    let users = "authorization { users: [{ user: a, password: a, permissions: { publish: x } }] }";
    for (flags, access) in [
        ("--access-file access", users),
        ("--access-file access", &format!("{users}\nno_auth_user: a")),
        ("--admin-reader-token-file reader", ""),
        (&(tls.concat() + "--tls-verify yes"), ""),
    ] {
        for (open, status) in [("no", 401), ("yes", 200)] {
            let server = start(&format!("{flags} --open {open}"), access);
            assert_eq!(statuses(&server, &[INTENT]), [401; 7], "{flags} {access}");
            let found =
                ["/connz", "/readyz"].map(|path| http::request(&server.admin, &format!("GET {path}"), &[]));
            assert_eq!(found.map(|page| page.status), [status, 200], "{flags} {access}");
        }
    }
}

#[test]
fn only_an_administrator_uses_the_tasks_of_accounts_and_each_has_its_own() {
    let accounts = ["A", "B"].map(|name| {
        format!("{name} {{ jetstream: enabled, users: [{{ user: {name}, password: {name} }}] }}")
    });
    let flags = "--access-file access --admin-token-file administrator --admin-reader-token-file reader";
    let server = start(flags, &format!("accounts {{ {} }}", accounts.join("\n")));
    for (user, id) in [("A", "Task-Id: a"), ("B", "Task-Id: b")] {
        send(&mut Nats::connect(&server, user), "submit.ocr", &[id], b"");
    }
    let [reader, administrator] =
        [READER, ADMINISTRATOR].map(|token| format!("Authorization: Bearer {token}"));
    assert_eq!(statuses(&server, &[INTENT, &reader]), [403; 7]);
    assert_eq!(statuses(&server, &[INTENT, &administrator]), SERVED);
    let get =
        |rest| http::request(&server.admin, &format!("GET /overview/tasks{rest}"), &[INTENT, &administrator]);
    let page = get("?account=B").json();
    assert_eq!(ids(&page), ["b"]);
    assert_eq!(page["accounts"], json!([{ "name": "A", "title": "A" }, { "name": "B", "title": "B" }]));
    assert_eq!(get("/show?account=B&id=a").status, 404);
}

#[test]
fn the_audit_log_has_each_change_and_a_repeated_read_once() {
    let folder = scratch();
    let key = folder.path().join("key");
    assert!(program().args(["keys", "new", "audit"]).arg(&key).output().unwrap().status.success());
    let mut server = start(&format!("--audit-file audit --audit-key-file {}", key.display()), "");
    start_task(&mut Nats::connect(&server, ""));
    let token = &linked_token(&server);
    assert_eq!([(); 2].map(|()| statuses(&server, &[INTENT, token])), [SERVED; 2]);
    assert_eq!(answer(&server, "key=1:ocr:a&question=1-00000000", "confidential").status, 412);
    server.signal("TERM");
    server.await_exit();
    let log = fs::read_to_string(server.folder.path().join("audit")).unwrap();
    let words = ["/show", "/output", "/board", "/cancel", "/answer", "confidential", &token[22..]];
    assert_eq!(words.map(|word| log.matches(word).count()), [1, 1, 1, 2, 3, 0, 0], "{log}");
}

#[test]
fn a_list_selects_pages_and_reports_failures_beyond_its_rows() {
    let server = start("", "");
    let mut client = Nats::connect(&server, "");
    let job = start_task(&mut client);
    reject(&mut client, &job);
    send(&mut client, "submit.mail", &["Task-Id: b", "Task-Tenant: x%20y"], b"");
    send(&mut client, "submit.mail", &["Task-Id: c", "Task-Delay: 1h"], b"");
    let page = ask(&server, "GET", "?limit=2").json();
    assert_eq!(ids(&page), ["c", "b"]);
    assert_eq!(page["causes"][0]["error"], "rejected: unreadable");
    let older = format!("?cursor={}", page["cursor"].as_str().unwrap());
    for (query, id) in
        [(&*older, "a"), ("?capability=ocr", "a"), ("?tenant=x+y", "b"), ("?state=delayed", "c")]
    {
        assert_eq!(ids(&ask(&server, "GET", query).json()), [id], "{query}");
    }
    for query in
        ["?state=x", "?capability=>", "?cursor=1%0D%0AA:+b", "?id=a", "/show", "/output?id=a&cursor=x"]
    {
        assert_eq!(ask(&server, "GET", query).status, 400, "{query}");
    }
    await_some("the series", || http::get(&server.admin, "/metrics").body.contains("\"mail\"").then_some(()));
    server.await_metric("ringbolt_task_oldest_waiting_seconds{capability=\"mail\"}", |age| age > 0.0);
    for (name, count) in [
        ("tasks_submitted_total", 3.0),
        ("tasks_failed_total{capability=\"ocr\"}", 1.0),
        ("task_attempts_failed_total", 1.0),
        ("tasks_unfinished", 2.0),
        ("tasks_delayed", 1.0),
        ("task_wait_seconds_count", 1.0),
    ] {
        server.await_metric(&format!("ringbolt_{name}"), |value| value == count);
    }
}

#[test]
fn every_node_shows_output_and_a_repeated_retry_changes_nothing() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    let job = start_task(&mut client);
    let run = job.headers.lines().find(|line| line.starts_with("Task-Run")).expect("a run");
    let chunks: [(&[u8], Value); 3] = [
        (b"caf\xc3", json!([{ "note": "attempt 1" }, { "lines": ["caf"] }])),
        (b"\xa9\n", json!([{ "lines": ["é", ""] }])),
        (b"\xff\x1b", json!([{ "lines": [r"\xff\u{1b}"] }])),
    ];
    let get = |node, rest: &str| {
        await_some(rest, || Some(ask(cluster.node(node), "GET", rest)).filter(|page| page.status != 503))
            .json()
    };
    let mut cursor = String::new();
    for (node, (chunk, parts)) in chunks.into_iter().enumerate() {
        send(&mut client, "write.ocr", &["Task-Id: a", run, &format!("Task-Chunk: {node}")], chunk);
        let page = get(node, &format!("/output?id=a&cursor={cursor}"));
        assert_eq!(page["parts"], parts);
        cursor = form_urlencoded::byte_serialize(page["cursor"].as_str().unwrap().as_bytes()).collect();
        assert_eq!(ids(&get(node, "")), ["a"]);
    }
    reject(&mut client, &job);
    let retry = |node| ask(cluster.node(node), "POST", "/retry?key=1:ocr:a&key=1:ocr:gone").json();
    let refused = json!([{ "id": "gone", "error": "there is no task \"gone\"" }]);
    assert_eq!(retry(1), json!({ "changed": 1, "unchanged": 0, "refused": refused }));
    let job =
        await_some("the job", || Some(client.message("$TASK.job.ocr")).filter(|job| !job.reply.is_empty()));
    reject(&mut client, &job);
    assert_eq!(retry(2), json!({ "changed": 1, "unchanged": 0, "refused": refused }));
    assert_eq!(get(0, "/show?id=a")["key"], "2:ocr:a");
    let changed = |rest| ask(cluster.node(0), "POST", rest).json()["changed"].take();
    assert_eq!(changed("/retry?key=2:ocr:a"), 1);
    assert_eq!(retry(2), json!({ "changed": 0, "unchanged": 1, "refused": refused }));
    assert_eq!(changed("/cancel?key=2:ocr:a"), 0);
    assert_eq!(changed("/cancel?key=3:ocr:a"), 1);
}

#[test]
fn a_capability_with_a_task_takes_the_series_of_an_idle_one() {
    let server = start("--streams-sync os", "");
    let mut client = Nats::connect(&server, "");
    for verb in ["submit", "cancel"] {
        for number in 0..200 {
            send(&mut client, &format!("{verb}.idle{number}"), &[&format!("Task-Id: {number}")], b"");
        }
    }
    await_some("200 idle capabilities", || {
        let jobs = series(&server, "task_startable_jobs");
        (jobs.len() == 200 && jobs.iter().all(|line| line.ends_with(" 0"))).then_some(())
    });
    send(&mut client, "submit.late", &[], b"");
    await_line(&server, r#"task_startable_jobs{account="$G",capability="late"} 1"#);
    assert_eq!(series(&server, r#"task_startable_jobs{account="$G""#).len(), 200);
}
