//! Every node of a cluster gives the same answer to why a task waits, and its hints agree with its tables.

use super::task_board::part;
use super::tasks::{ask, send};
use super::waiting_tasks::{CAUSES, Scene};
use crate::harness::cluster::Kind;
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, scratch};
use crate::replication::support::Cluster;
use serde_json::Value;

fn start(extra: &str) -> Cluster {
    let cluster = Cluster::start_in(scratch(), Kind::Ringbolt(2), 3, extra);
    cluster.await_nodes(3);
    cluster
}

/// The answer to `get`, if it has this cause and the table and the task's view show the same.
fn agreed_cause(server: &Server, client: &mut Nats, cause: &str) -> Option<Value> {
    let inbox = format!("status.{}", server.pid());
    client.subscribe(&inbox);
    client.publish("$TASKAPI.get", &inbox, &[&format!("Task-Id: {cause}")], "");
    let status: Value = serde_json::from_slice(&client.message(&inbox).payload).ok()?;
    let waits_for = Some(&status["waits_for"]).filter(|found| found["cause"] == cause)?;
    let get = |rest: String| Some(ask(server, "GET", &rest)).filter(|page| page.status == 200);
    let task = get(format!("/show?id={cause}"))?.json();
    let table = get(format!("?capability={cause}"))?.json();
    let row = table["rows"].as_array()?.iter().find(|row| row["values"]["id"] == cause)?;
    let shown = part(&task, "Not running").as_str()?;
    let is_same = task["waits_for"]["cause"] == cause
        && shown.starts_with(waits_for["text"].as_str()?)
        && shown.contains("(until 2") == waits_for["until"].is_string()
        && row["values"]["detail"].as_str()?.contains(shown);
    is_same.then(|| waits_for.clone())
}

#[test]
fn each_cause_is_the_same_through_every_node_in_the_status_the_page_and_the_metrics() {
    let cluster = start("");
    let mut clients = [0, 1, 2].map(|node| Nats::connect(cluster.node(node), ""));
    for (index, cause) in CAUSES.into_iter().enumerate() {
        let mut scene = Scene::start(cluster.node(index % 3), cause);
        for (node, client) in clients.iter_mut().enumerate() {
            let waits_for = await_some(&format!("{cause} on node {node}"), || {
                scene.work();
                agreed_cause(cluster.node(node), client, cause)
            });
            let has_end = ["pause", "rate", "delay", "backoff", "declined"].contains(&cause);
            assert_eq!(waits_for["until"].is_string(), has_end, "{waits_for}");
        }
        let series =
            format!(r#"ringbolt_tasks_waiting{{account="$G",capability="{cause}",cause="{cause}"}} 1"#);
        await_some(&series, || {
            scene.work();
            let scrapes = (0..3).map(|node| http::get(&cluster.node(node).admin, "/metrics").body);
            (scrapes.filter(|scrape| scrape.contains(&series)).count() == 1).then_some(())
        });
    }
}

fn hints(server: &Server) -> String {
    http::get(&server.admin, "/overview/hints").json()["rows"].to_string()
}

#[test]
fn a_node_that_shows_a_stuck_queue_has_the_hint_whichever_node_leads_it() {
    let cluster = start("");
    let _scenes = ["key_unserved", "no_worker"].map(|name| Scene::start(cluster.node(0), name));
    for node in (0..3).map(|node| cluster.node(node)) {
        let table = || http::get(&node.admin, "/overview/queues").body;
        await_some("the stuck queue", || table().contains("stuck: no members").then_some(()));
        let hints = hints(node);
        assert!(hints.contains("task-no_worker") && !hints.contains("in total"), "{hints}");
        let summary = http::get(&node.admin, "/overview").json();
        let tabs = summary["tables"].as_array().expect("tables");
        assert!(tabs.iter().any(|tab| tab["name"] == "queues" && tab["alert"] == true), "{summary}");
    }
}

#[test]
fn every_node_has_the_hint_for_a_stopped_schedule() {
    let cluster = start("authorization { users: [{ user: planner, password: planner }] }");
    let headers = ["Task-Schedule: digest", "Task-Cron: @yearly"];
    send(&mut Nats::connect(cluster.node(0), "planner"), "schedule.mail", &headers, b"");
    for node in 0..3 {
        let path = cluster.path(node, "conf");
        let text = std::fs::read_to_string(&path).expect("the configuration");
        std::fs::write(path, text.replace("planner", "successor")).expect("a writable directory");
        cluster.node(node).signal("HUP");
    }
    for node in (0..3).map(|node| cluster.node(node)) {
        await_some("the hint", || hints(node).contains("Schedules of tasks: 1 stopped.").then_some(()));
    }
}
