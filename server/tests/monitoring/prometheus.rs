//! Checks `/metrics` and the files in `deploy/monitoring` with promtool and Prometheus.

use super::streams::{create_consumer, create_stream, fill, publish_slowly};
use super::tasks::{send, start};
use super::waiting_tasks::{CAUSES, Scene};
use crate::harness::http;
use crate::harness::nats::Nats;
use crate::harness::server::{Running, Server, await_some, scratch};
use crate::replication::support::{Cluster, await_replicas};
use ringbolt_needs::needs;
use ringbolt_testkit::tool;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU16, Ordering};

const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring");

fn read(name: &str) -> String {
    fs::read_to_string(format!("{FILES}/{name}")).expect(name)
}

/// The values of a key in the rule file.
fn values<'r>(rules: &'r str, key: &str) -> Vec<&'r str> {
    rules.lines().filter_map(|line| line.trim().strip_prefix(key)).collect()
}

#[test]
fn each_alert_has_a_test_a_runbook_and_documented_metrics() {
    let (rules, tests) = (read("alerts.yml"), read("alerts.test.yml"));
    let (alerts, runbooks) = (values(&rules, "- alert: "), values(&rules, "runbook: "));
    assert!(!alerts.is_empty() && alerts.len() == runbooks.len());
    for (alert, runbook) in alerts.into_iter().zip(runbooks) {
        assert!(tests.contains(&format!("alertname=\"{alert}\"")), "{alert} has no test");
        let (page, anchor) = runbook.split_once('#').expect("an anchor");
        let text = read(&format!("../../{page}")).to_lowercase().replace(' ', "-");
        assert!(text.contains(&format!("#-{anchor}\n")), "{runbook}");
    }
    // Another test compares the reference with a scrape.
    let reference = read("../../docs/reference/metrics.md");
    for name in rules.split([' ', '\n', '(', ')', '[', '{']).filter(|word| word.starts_with("ringbolt_")) {
        assert!(reference.contains(&format!("`{}`", name.trim_end_matches("_bucket"))), "{name}");
    }
}

#[needs(promtool)]
#[test]
fn promtool_finds_that_each_alert_fires_only_beyond_its_threshold() {
    let promtool = tool("promtool");
    for arguments in [["check", "config", "prometheus.yml"], ["test", "rules", "alerts.test.yml"]] {
        let output = Command::new(&promtool).args(arguments).current_dir(FILES).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn metrics_follow_the_accept_header() {
    let server = Server::start(&[]);
    let scrape = |accept| http::request(&server.admin, "GET /metrics", &[accept]);
    assert!(scrape("Accept: */*").head.contains("Content-Type: application/openmetrics-text"));
    let plain = scrape("Accept: text/plain");
    assert!(plain.head.contains("Content-Type: text/plain; version=0.0.4"), "{}", plain.head);
    assert!(plain.body.contains("\n# TYPE ringbolt_messages_in_total counter\n"));
}

#[needs(promtool)]
#[test]
fn promtool_accepts_the_metrics() {
    let promtool = tool("promtool");
    let folder = scratch();
    let server = Server::start(&["--streams-directory", folder.path().to_str().expect("UTF-8")]);
    let mut member = Nats::connect(&server, "");
    member.subscribe("jobs a\"\\b\u{1b};ack");
    member.request("$TASKAPI.submit.ocr", "page");
    await_some("the task", || {
        http::get(&server.admin, "/metrics").body.contains("capability=").then_some(())
    });
    let plain = http::request(&server.admin, "GET /metrics", &["Accept: text/plain"]);
    let path = server.folder.path().join("metrics");
    fs::write(&path, plain.body).expect("a writable directory");
    let input = File::open(path).expect("it was written");
    let output = Command::new(promtool).args(["check", "metrics"]).stdin(input).output().expect("it runs");
    // This released name must stay, although its unit is not seconds.
    let known =
        "ringbolt_stream_flush_nanoseconds_total use base unit \"seconds\" instead of \"nanoseconds\"";
    assert_eq!(String::from_utf8_lossy(&output.stderr).trim(), known);
}

struct Prometheus {
    _process: Running,
    address: String,
}

impl Prometheus {
    /// Runs the example configuration with other targets and short intervals.
    fn start(program: &Path, folder: &Path, targets: &[&String], rules: &str) -> Prometheus {
        static PORT: AtomicU16 = AtomicU16::new(19091);
        let config = read("prometheus.yml")
            .replace("[\"127.0.0.1:9090\"]", &format!("{targets:?}"))
            .replace("15s", "1s");
        fs::write(folder.join("alerts.yml"), rules).expect("a writable directory");
        fs::write(folder.join("prometheus.yml"), config).expect("a writable directory");
        // No other test process uses this loopback address.
        let [low, high, ..] = std::process::id().to_le_bytes();
        let address = format!("127.{high}.{low}.251:{}", PORT.fetch_add(1, Ordering::Relaxed));
        let mut command = Command::new(program);
        command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--log.level=error"]);
        command.args(["--web.listen-address", &address]).current_dir(folder).stdin(Stdio::null());
        let process = Running(command.spawn().expect("it runs"));
        await_some("Prometheus's listener", || std::net::TcpStream::connect(&address).ok());
        await_some("Prometheus", || (http::get(&address, "/-/ready").status == 200).then_some(()));
        Prometheus { _process: process, address }
    }

    /// The firing alerts that have one of these labels, each with its value.
    fn alerts(&self, labels: &[&str]) -> BTreeSet<String> {
        let response = http::get(&self.address, "/api/v1/alerts").json();
        let alerts = response["data"]["alerts"].as_array().expect("alerts").iter();
        let describe = |alert: &Value| {
            let label = |name: &str| alert["labels"][name].as_str();
            Some(format!("{} {}", label("alertname")?, labels.iter().find_map(|name| label(name))?))
        };
        alerts.filter(|alert| alert["state"] == "firing").filter_map(describe).collect()
    }

    /// The finite values of a query.
    fn query(&self, query: &str) -> Vec<f64> {
        let encoded: String = form_urlencoded::byte_serialize(query.as_bytes()).collect();
        let response = http::get(&self.address, &format!("/api/v1/query?query={encoded}")).json();
        let series = response["data"]["result"].as_array().unwrap_or_else(|| panic!("{query}: {response}"));
        let values = series.iter().filter_map(|series| series["value"][1].as_str()?.parse().ok());
        values.filter(|value: &f64| value.is_finite()).collect()
    }
}

/// The queries of all panels, with Grafana's variables filled in.
fn dashboard_queries() -> Vec<String> {
    let mut queries = Vec::new();
    for entry in fs::read_dir(format!("{FILES}/dashboards")).expect("a directory") {
        let bytes = fs::read(entry.expect("an entry").path()).expect("a file");
        let dashboard: Value = serde_json::from_slice(&bytes).expect("JSON");
        let panels = dashboard["panels"].as_array().expect("panels");
        for target in panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets")) {
            let query = target["expr"].as_str().expect("a query").replace("$__rate_interval", "1m");
            queries.push(query.replace("$job", "ringbolt").replace("$instance", ".*"));
        }
    }
    queries
}

#[needs(prometheus)]
#[test]
fn every_dashboard_query_returns_data_from_a_loaded_cluster() {
    let program = tool("prometheus");
    let (cluster, folder) = (Cluster::start(3, ""), scratch());
    let targets = [0, 1, 2].map(|node| &cluster.node(node).admin);
    let prometheus = Prometheus::start(&program, folder.path(), &targets, &read("alerts.yml"));
    let mut clients = [0, 1, 2].map(|node| Nats::connect(cluster.node(node), ""));
    create_stream(&mut clients[0], "orders", json!({ "num_replicas": 3 }));
    create_consumer(&mut clients[0], "orders", "c");
    await_replicas(&mut clients[0], "orders", 3);
    clients.iter_mut().for_each(|client| client.subscribe("orders"));
    clients[0].subscribe("jobs workers;ack");
    clients[0].subscribe("$TASK.job.ocr task-ocr;ack;durable;task;slots=1000");
    let mut await_series = |query: &str, count: usize| {
        await_some(query, || {
            for client in &mut clients {
                client.say(&"PUB orders 5\r\nhello\r\n".repeat(5));
                client.publish("$TASKAPI.submit.ocr", "unread", &[], "page");
                for job in client
                    .drain()
                    .iter()
                    .filter(|message| message.sid == "$TASK.job.ocr" && !message.reply.is_empty())
                {
                    client.publish(&job.reply, "", &[], "+ACK");
                }
            }
            (prometheus.query(query).len() >= count).then_some(())
        });
    };
    for metric in ["delivery_latency_seconds_count", "stream_flushes_total", "link_messages_in_total"] {
        await_series(&format!("sum by (instance) (rate(ringbolt_{metric}[1m])) > 0"), 3);
    }
    let queries = dashboard_queries();
    assert!(queries.len() > 50, "{}", queries.len());
    queries.iter().for_each(|query| await_series(query, 1));
    values(&read("alerts.yml"), "- record: ").iter().for_each(|record| await_series(record, 3));
    let rules = http::get(&prometheus.address, "/api/v1/rules").body;
    assert!(rules.contains(r#""health":"ok""#) && !rules.contains(r#""health":"err""#), "{rules}");
}

#[needs(prometheus)]
#[test]
fn tasks_that_need_a_person_fire_alerts_and_expected_waiting_fires_none() {
    let program = tool("prometheus");
    let users =
        "authorization { users: [{ user: app, password: app }, { user: planner, password: planner }] }";
    let (server, folder) = (start("--access-file access --open yes", users), scratch());
    let headers = ["Task-Schedule: digest", "Task-Cron: @yearly"];
    send(&mut Nats::connect(&server, "planner"), "schedule.mail", &headers, b"");
    fs::write(server.folder.path().join("access"), users.replace("planner", "successor")).expect("a file");
    server.signal("HUP");
    // The queue without a worker comes last, so all others have waited longer when it is stuck.
    let names = ["key_unserved", "hung", "paused_again"].into_iter().chain(CAUSES);
    let mut scenes = Vec::from_iter(names.map(|name| Scene::start(&server, name)));
    let mut rules = read("alerts.yml").replace("for: 5m", "for: 2s").replace("for: 1m", "for: 2s");
    for limit in [120, 300, 1800] {
        rules = rules.replace(&format!("_seconds > {limit}"), "_seconds > 2");
    }
    let prometheus = Prometheus::start(&program, folder.path(), &[&server.admin], &rules);
    let mut expected = BTreeSet::from(
        [
            "RingboltTasksNoWorker no_worker",
            "RingboltQueueStuck task-no_worker",
            "RingboltSchedulesStopped mail",
            "RingboltTaskHandedBack paused_again",
            "RingboltTaskHandedBack declined",
            "RingboltTasksWaiting no_slot",
        ]
        .map(str::to_owned),
    );
    // No worker of these ends its job.
    for capability in ["hung", "no_slot", "rate", "concurrency", "children"] {
        expected.insert(format!("RingboltTaskHung {capability}"));
    }
    let mut fired = BTreeSet::new();
    for alert in &expected {
        await_some(alert, || {
            scenes.iter_mut().for_each(Scene::work);
            fired.extend(prometheus.alerts(&["capability", "queue"]));
            fired.contains(alert).then_some(())
        });
    }
    assert_eq!(fired, expected);
    let manual = read("../../docs/operating/monitoring.md");
    let (_, recipe) = manual.split_once("query: ").expect("the recipe for scaling");
    for (capability, slots) in [("no_worker", 1.0), ("no_slot", 2.0), ("key", 0.0), ("key_unserved", 0.0)] {
        let query = recipe.lines().next().expect("a line").replace("summarize", capability);
        assert_eq!(prometheus.query(&query), [slots], "{capability}");
    }
}

#[needs(prometheus)]
#[test]
fn a_lagging_consumer_a_filling_store_and_slow_replication_each_fire_an_alert() {
    let program = tool("prometheus");
    let (cluster, folder) = (Cluster::start(3, "ringbolt { streams_file_bytes_max: 1000000 }"), scratch());
    let mut rules = read("alerts.yml").replace("_seconds[1m]) > 60", "_seconds[1m]) > 1");
    rules = rules.replace("for: 5m", "for: 1s").replace("for: 1m", "for: 1s");
    let targets = [0, 1, 2].map(|node| &cluster.node(node).admin);
    let prometheus = Prometheus::start(&program, folder.path(), &targets, &rules);
    let mut client = Nats::connect(cluster.node(0), "");
    for name in ["lagging", "slow"] {
        create_stream(&mut client, name, json!({ "num_replicas": 3, "storage": "memory" }));
        create_consumer(&mut client, name, name);
    }
    create_stream(&mut client, "large", json!({ "max_bytes": 900_000, "discard": "new" }));
    // A loaded test machine rightly fires the alerts on latency and CPUs, which have none of these labels.
    let alerts = || {
        let mut alerts = prometheus.alerts(&["consumer", "stream", "reason"]);
        alerts.retain(|alert| !alert.starts_with("RingboltNodeUnhealthy"));
        alerts
    };
    await_some("both consumers", || (prometheus.query("ringbolt_consumer_paused").len() == 2).then_some(()));
    assert_eq!(alerts(), BTreeSet::new());
    await_some("slow publishes", || {
        publish_slowly(&cluster, &mut client, "slow");
        prometheus.alerts(&["replicated"]).contains("RingboltPublishesSlow true").then_some(())
    });
    fill(&mut client, "lagging", 4321);
    client.request("large", &"x".repeat(850_000));
    let expected =
        ["RingboltConsumerBehind lagging", "RingboltStoreNearlyFull file", "RingboltStreamNearlyFull large"];
    await_some("the alerts", || alerts().iter().eq(expected).then_some(()));
}
