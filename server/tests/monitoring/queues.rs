//! Ack groups on two shards, as the table, the metrics and the hint show them.

use crate::harness::http;
use crate::harness::native::{Client, publish_frame_with};
use crate::harness::nats::Nats;
use crate::harness::server::{Server, await_some, scratch};
use crate::replication::support::Cluster;
use serde_json::{Value, json};

fn rows(server: &Server) -> Vec<Value> {
    let get = || Some(http::get(&server.admin, "/overview/queues")).filter(|page| page.status == 200);
    let table = await_some("the table", get).json();
    table["rows"].as_array().expect("rows").iter().map(|row| row["values"].clone()).collect()
}

/// Waits for a row that has these values.
fn await_queue(server: &Server, wanted: Value) -> Value {
    let fields = wanted.as_object().expect("an object");
    await_some(&wanted.to_string(), || {
        rows(server).into_iter().find(|row| fields.iter().all(|(key, value)| row[key] == *value))
    })
}

/// One member on each of two shards.
fn join(server: &Server, subject: &str, group: &str) -> [Client; 2] {
    [0, 1].map(|shard| {
        let mut member = server.connect_to_shard(shard);
        member.subscribe(subject, Some(group));
        member
    })
}

fn publish(client: &mut Client, subject: &str, count: usize) {
    (0..count).for_each(|_| client.publish(subject, b"job"));
    client.barrier();
}

fn answer(member: &mut Client, verb: &str) {
    let reply = member.delivery().reply.expect("an ack subject");
    member.publish(&reply, verb.as_bytes());
}

fn start(folder: &tempfile::TempDir) -> Server {
    Server::start(&["--shards", "2", "--streams-directory", folder.path().to_str().expect("UTF-8")])
}

#[test]
fn a_group_is_one_row_whatever_the_shards_of_its_members() {
    let folder = scratch();
    let server = start(&folder);
    for (storage, options) in [("memory", "w;ack"), ("durable", "w;ack;durable")] {
        let group = format!("{options};prefetch=2;wait=10m");
        let mut members = join(&server, storage, &group);
        let idle = json!({ "storage": storage, "members": 2, "free_slots": 4, "oldest_seconds": null });
        await_queue(&server, idle);
        publish(&mut members[0], storage, 500);
        answer(&mut members[1], "-NAK 10m");
        let busy = json!({
            "name": "w", "storage": storage, "account": "$G", "state": "ok", "waiting": 495, "in_backoff": 1,
            "in_flight": 4, "members": 2, "free_slots": 0, "open_breakers": 0,
        });
        let age = await_queue(&server, busy)["oldest_seconds"].as_f64();
        assert!(age > Some(0.0) && age < Some(server.metric("ringbolt_uptime_seconds")), "{age:?}");
        for (state, count) in [("waiting", 495.0), ("backoff", 1.0), ("in_flight", 4.0)] {
            let series = format!("ringbolt_queue_jobs{{storage=\"{storage}\",state=\"{state}\"}}");
            assert_eq!(server.metric(&series), count);
        }
        drop(members);
        await_queue(&server, json!({ "storage": storage, "waiting": 499, "in_flight": 0, "members": 0 }));
    }
    assert_eq!((rows(&server).len(), server.metric("ringbolt_queues")), (2, 2.0));
}

#[test]
fn dead_letters_of_durable_groups_are_counted_without_those_of_tasks() {
    let folder = scratch();
    let server = start(&folder);
    let mut client = Nats::connect(&server, "");
    client.subscribe("$DLQ.>");
    for (subject, group, count) in
        [("$TASK.job.ocr", "task-ocr;ack;durable;task", 0.0), ("jobs", "w;ack;durable", 1.0)]
    {
        let mut member = server.connect();
        member.subscribe(subject, Some(group));
        client.request(&subject.replace("$TASK.job", "$TASKAPI.submit"), "job");
        answer(&mut member, "+TERM");
        await_some("the dead letter", || client.drain().pop());
        await_some("the count", || {
            (server.metric("ringbolt_stream_dead_letters_total") == count).then_some(())
        });
    }
}

#[test]
fn a_paused_queue_is_shown_as_paused() {
    let folder = scratch();
    let server = start(&folder);
    let mut members = join(&server, "jobs", "w;ack;durable");
    let mut client = Nats::connect(&server, "");
    client.api("CONSUMER.PAUSE.GROUP_w.members", r#"{"pause_until":"2200-01-01T00:00:00Z"}"#);
    publish(&mut members[0], "jobs", 1);
    await_queue(&server, json!({ "state": "paused", "waiting": 1 }));
    client.api("CONSUMER.PAUSE.GROUP_w.members", "{}");
    await_queue(&server, json!({ "state": "ok", "in_flight": 1 }));
}

#[test]
fn subscriptions_of_one_connection_are_one_member() {
    let server = Server::start(&["--shards", "2"]);
    let mut members = join(&server, "a", "w;ack;inflight=3");
    members[0].subscribe("b", Some("w;ack;inflight=3"));
    await_queue(&server, json!({ "name": "w", "members": 2, "free_slots": 6 }));
    drop(members);
    await_some("the group's end", || rows(&server).is_empty().then_some(()));
}

#[test]
fn the_oldest_job_is_found_behind_more_urgent_ones() {
    let server = Server::start(&["--shards", "1"]);
    let mut member = server.connect();
    member.subscribe("jobs", Some("w;ack;inflight=1;wait=10m"));
    publish(&mut member, "jobs", 2);
    let age = || rows(&server).first()?["oldest_seconds"].as_f64();
    let before = await_some("an old job", || age().filter(|age| *age > 2.0));
    for header in ["Ringbolt-Priority: critical", "Ringbolt-Deadline: 2200-01-01T00:00:00Z"] {
        member.write(&publish_frame_with(&format!("{header}\r\n"), "jobs", None, b"job"));
    }
    let row = await_queue(&server, json!({ "waiting": 3 }));
    assert!(row["oldest_seconds"].as_f64() >= Some(before), "{row}");
}

#[test]
fn stuck_queues_are_named_with_their_causes_and_working_ones_are_not() {
    let folder = scratch();
    let server = start(&folder);
    let (mut publisher, mut kept, mut long_jobs) = (server.connect(), Vec::new(), Vec::new());
    for options in ["ack", "ack;durable"] {
        let mut plant = |name: &str, more: &str| {
            let subject = format!("{name}.{}", options.len());
            let members = join(&server, &subject, &format!("{name};{options};prefetch=1;max=1000;{more}"));
            publish(&mut publisher, &subject, 50);
            members
        };
        for mut member in plant("long", "wait=5s") {
            long_jobs.push((member.delivery().reply.expect("an ack subject"), member));
        }
        kept.extend(plant("patient", "wait=10m"));
        kept.extend(plant("broken", "wait=200ms"));
        kept.extend(plant("hung", "wait=1s;breaker=off;backoff=1ms..1ms"));
        drop(plant("left", "wait=1s"));
    }
    let states = [
        ("long", "ok"),
        ("patient", "ok"),
        ("broken", "stuck: breakers open"),
        ("hung", "stuck: all busy"),
        ("left", "stuck: no members"),
    ];
    await_some("the states", || {
        long_jobs.iter_mut().for_each(|(reply, member)| member.publish(reply, b"+WPI"));
        let rows = rows(&server);
        let count =
            |name, state| rows.iter().filter(|row| row["name"] == name && row["state"] == state).count();
        let mut long = rows.iter().filter(|row| row["name"] == "long");
        let has_lasted = long.all(|row| row["oldest_seconds"].as_f64() > Some(17.0));
        (has_lasted && states.iter().all(|&(name, state)| count(name, state) == 2)).then_some(())
    });
    assert_eq!(server.metric("ringbolt_queues_stuck"), 6.0);
    let left = "ringbolt_queue_stuck_seconds{queue=\"left\",storage=\"durable\",cause=\"no_members\"}";
    assert!(server.metric(left) >= 10.0);
    let summary = http::get(&server.admin, "/overview").json();
    let hints = summary["hints"].as_array().expect("hints");
    let hint = hints.iter().find(|hint| hint["id"] == "stuck_queue").expect("the hint");
    assert!(hint["table"] == "queues" && hint["summary"].to_string().contains("in total: 6"), "{hint}");
    let _worker = join(&server, "left.3", "left;ack");
    await_queue(&server, json!({ "name": "left", "storage": "memory", "state": "ok", "members": 2 }));
}

#[test]
fn accounts_keep_their_groups_apart() {
    let folder = scratch();
    let users =
        "accounts { A: { users: [{ user: a, password: a }] }, B: { users: [{ user: b, password: b }] } }";
    let path = folder.path().join("users.conf");
    std::fs::write(&path, users).expect("a writable directory");
    let server = Server::start(&["--shards", "2", "--access-file", path.to_str().expect("UTF-8")]);
    let _members = [("a", "A", 3), ("b", "B", 7)].map(|(user, account, jobs)| {
        let mut member = Nats::connect(&server, user);
        member.subscribe("jobs w\"\u{202e};ack;inflight=1;wait=10m");
        member.say(&"PUB jobs 0\r\n\r\n".repeat(jobs + 1));
        await_queue(&server, json!({ "name": "w\"\u{202e}", "account": account, "waiting": jobs }));
        member
    });
    assert_eq!(server.metric(r#"ringbolt_queue_jobs{account="B",queue="w\"\\u{202e}#"#), 8.0);
    for path in ["/metrics", "/overview/queues"] {
        assert!(!http::get(&server.admin, path).body.contains('\u{202e}'), "{path}");
    }
}

#[test]
fn a_node_shows_its_own_jobs_and_every_durable_group() {
    let cluster = Cluster::start(3, "");
    let mut client = Nats::connect(cluster.node(0), "");
    await_some("all nodes", || {
        let config = r#"{"name":"READY","num_replicas":3}"#;
        client.try_api("STREAM.CREATE.READY", config).filter(|reply| reply["error"].is_null())
    });
    let mut members = [0, 1, 2].map(|node| {
        let mut member = Nats::connect(cluster.node(node), "");
        member.subscribe("stored d;ack;durable;replicas=3;prefetch=1;wait=10m");
        member.subscribe("held m;ack");
        member.drain();
        member
    });
    (0..10).for_each(|_| drop(members[0].request("stored", "job")));
    await_some("the durable group on each node", || {
        let all: Vec<Value> = (0..3).flat_map(|node| rows(cluster.node(node))).collect();
        let figures = |name: &str| -> Value {
            let own = all.iter().filter(|row| row["name"] == name);
            own.map(|row| json!([row["members"], row["waiting"]])).collect()
        };
        let expected = [json!([[3, 7], [3, 7], [3, 7]]), json!([[1, 0], [1, 0], [1, 0]])];
        (["d", "m"].map(figures) == expected).then_some(())
    });
    drop(members);
    for node in 0..3 {
        await_queue(cluster.node(node), json!({ "name": "d", "state": "stuck: no members" }));
    }
}
