//! Groups whose messages and dead letters outlast the server.

use super::dead_letters::dlq;
use super::store::{Store, connect_as};
use crate::harness::native::{Client, Delivery, Got, publish_frame, publish_frame_with};
use crate::harness::server::{PATIENCE, Server, await_some, program, scratch};
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::native::control::{Control, RefusalCode, SlowConsumer, Subscribe};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const GROUP: Option<&str> = Some("w;ack;durable");

/// What a NATS client is told up to the answer to a PING behind those words.
fn told(server: &Server, user: &str, words: &str) -> String {
    told_until(server, user, &format!("{words}\r\nPING"), "PONG")
}

fn told_until(server: &Server, user: &str, words: &str, end: &str) -> String {
    let mut stream = TcpStream::connect(&server.nats).expect("it accepts");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    let hello = serde_json::json!({ "user": user, "pass": user, "verbose": false });
    stream.write_all(format!("CONNECT {hello}\r\n{words}\r\n").as_bytes()).expect("it takes bytes");
    let lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
    lines.take_while(|line| line != end).filter(|line| !line.starts_with("INFO")).collect()
}

fn request(server: &Server, subject: &str, payload: &str) -> String {
    let mut client = server.connect();
    client.subscribe("answer", None);
    client.write(&publish_frame(subject, Some("answer"), 0, payload.as_bytes()));
    String::from_utf8(client.delivery().payload).expect("JSON")
}

fn settle(member: &mut Client, job: &Delivery, words: &str) {
    member.publish(job.reply.as_deref().expect("a reply subject"), words.as_bytes());
}

/// The names of the letters, once there are so many and all in a stream.
fn letters(server: &Server, count: usize) -> Vec<String> {
    await_some("dead letters", || {
        let list = dlq(server, &["list"]).1;
        let names: Vec<String> =
            list.lines().skip(1).flat_map(|line| line.split(' ').next()).map(Into::into).collect();
        (names.len() == count && names.iter().all(|name| name.starts_with('s'))).then_some(names)
    })
}

#[test]
fn what_is_not_acknowledged_outlasts_a_crash_and_nothing_else() {
    let store = Store::new();
    let server = store.start(&[]);
    let words = "SUB jobs.* w;ack;durable;wait=500ms;max=99 1\r\nPUB jobs.a 5\r\nfirst";
    assert!(told_until(&server, "all", words, "first").starts_with("MSG jobs.a 1 $JS.ACK.GROUP_w."));
    let mut member = server.connect_to_shard(0);
    let inbox = member.subscribe("done", None);
    member.subscribe("jobs.*", GROUP);
    let job = member.delivery();
    assert_eq!(job.subject, "jobs.a");
    assert_eq!(String::from_utf8_lossy(&job.payload), "NATS/1.0\r\nRingbolt-Deliveries: 2\r\n\r\nfirst");
    member.write(&publish_frame(&job.reply.expect("a reply subject"), Some("done"), 0, b""));
    while member.delivery().subscription != inbox {}
    assert_eq!(request(&server, "jobs.b", "second"), r#"{"stream":"GROUP_w","seq":2}"#);
    drop(server);

    let server = store.start(&[]);
    let mut member = server.connect_to_shard(1);
    member.subscribe("jobs.*", GROUP);
    assert!(member.delivery().payload.ends_with(b"second"));
    server.await_metric("ringbolt_stream_messages", |kept| kept == 1.0);
}

#[test]
fn a_group_that_cannot_be_is_refused_with_the_reason() {
    let store = Store::new();
    let server = store.start(&[]);
    assert_eq!(told(&server, "all", "SUB jobs.* w;ack;durable 1"), "");
    for (user, words, why) in [
        ("all", "SUB mine w;ack;durable 1", "another pattern"),
        ("all", "SUB $GROUP.w w;ack;durable 1", "another pattern"),
        ("all", "SUB jobs.a v;ack;durable 1", "overlap"),
        ("all", "SUB mine a.b;ack;durable 1", "one token"),
        ("all", "SUB mine v;ack;key=A;durable 1", "Options"),
        ("all", "PUB $GROUP.w 0\r\n", "Permissions Violation"),
        ("worker", "SUB mine v;ack;durable 1", "may not create"),
        ("half", "SUB jobs.* w;ack;durable 1", "all of the group's subjects"),
    ] {
        let told = told(&server, user, words);
        assert!(told.starts_with("-ERR") && told.contains(why), "{words}: {told}");
    }
    let (mut client, slow_consumer) = (server.connect(), SlowConsumer::Default);
    client.send(&Control::Subscribe(Subscribe {
        correlation_id: 9,
        id: 1,
        pattern: "mine",
        queue_group: GROUP,
        slow_consumer,
    }));
    client.expect(&Got::Refused { code: RefusalCode::InvalidPattern, correlation_id: 9 });
    assert_eq!(client.subscribe("mine", None), 1, "its number is free");
    assert!(
        request(&server, "$JS.API.STREAM.CREATE.ringbolt", r#"{"name":"ringbolt"}"#).contains("reserved")
    );
    assert!(told(&Server::start(&[]), "", "SUB a w;ack;durable 1").contains("streams are not enabled"));
}

#[test]
fn a_longer_wait_than_the_group_has_is_refused_in_both_dialects() {
    let store = Store::new();
    let server = store.start(&[]);
    told(&server, "", "SUB jobs w;ack;durable 1");
    let group = "w;ack;durable;wait=1m";
    let text = told(&server, "", &format!("SUB jobs {group} 1"));
    assert!(
        text.starts_with(r#"-ERR 'Invalid Durable Group: group "w" has wait=30s, not wait=1m0s"#),
        "{text}"
    );
    let (mut client, slow_consumer) = (server.connect(), SlowConsumer::Default);
    let subscribe =
        Subscribe { correlation_id: 9, id: 1, pattern: "jobs", queue_group: Some(group), slow_consumer };
    client.send(&Control::Subscribe(subscribe));
    client.expect(&Got::Refused { code: RefusalCode::InvalidPattern, correlation_id: 9 });
    assert_eq!(told(&server, "", &format!("SUB jobs {group};declare;update 1")), "");
    client.subscribe("jobs", Some(group));
}

#[test]
fn members_alone_read_and_acknowledge_without_a_right_to_publish() {
    let store = Store::new();
    let server = store.start(&[]);
    told(&server, "all", "SUB jobs w;ack;durable 1\r\nUNSUB 1");
    let (mut member, mut other) = (connect_as(&server, "worker"), connect_as(&server, "worker"));
    for group in [None, Some("w"), Some("w;ack")] {
        other.subscribe("$GROUP.w", group);
    }
    member.subscribe("jobs", GROUP);
    request(&server, "jobs", "mend it");
    let job = member.delivery();
    settle(&mut other, &job, "+ACK");
    assert_eq!(other.next(), Some(Got::Refused { code: RefusalCode::NotPermitted, correlation_id: 0 }));
    server.await_metric("ringbolt_stream_messages", |kept| kept == 1.0);
    settle(&mut member, &job, "+ACK");
    server.await_metric("ringbolt_stream_messages", |kept| kept == 0.0);
}

#[test]
fn its_dead_letters_outlast_a_crash_and_stay_until_it_has_room_for_them() {
    let store = Store::new();
    let server = store.start(&[]);
    let mut member = server.connect();
    member.subscribe("jobs", Some("w;ack;durable;max=1;pending=1"));
    for (dead, words) in [(1, "+TERM"), (2, "-NAK")] {
        request(&server, "jobs", words);
        let job = member.delivery();
        settle(&mut member, &job, words);
        letters(&server, dead);
        let is_empty = || request(&server, "$JS.API.STREAM.INFO.GROUP_w", "").contains(r#""messages":0"#);
        await_some("an empty group", || is_empty().then_some(()));
    }
    drop(server);

    let server = store.start(&[]);
    let names = letters(&server, 2);
    let shown = dlq(&server, &["show", &names[1]]).1;
    assert!(["exhausted", "subject     jobs", "-NAK"].iter().all(|part| shown.contains(part)), "{shown}");
    assert_eq!(dlq(&server, &["replay", &names[0]]).1, "1 replayed\n");
    assert_eq!(dlq(&server, &["replay", "--all"]).1, "0 replayed\n", "the group is full");
    let mut member = server.connect();
    member.subscribe("jobs", GROUP);
    assert_eq!(member.delivery().payload, b"+TERM");
    assert_eq!(dlq(&server, &["purge", &names[1]]).1, "1 purged\n");
    letters(&server, 0);
}

#[test]
fn urgent_jobs_go_first_without_starving_others_and_late_ones_expire() {
    let store = Store::new();
    let server = store.start(&[]);
    told(&server, "", "SUB jobs w;ack;durable;inflight=1 1");
    request(&server, "$JS.API.CONSUMER.PAUSE.GROUP_w.members", r#"{"pause_until":"2200-01-01T00:00:00Z"}"#);
    request(&server, "jobs", "normal");
    let mut client = crate::harness::nats::Nats::connect(&server, "");
    (0..12).for_each(|_| client.publish("jobs", "", &["Ringbolt-Priority: critical"], "urgent"));
    client.publish("jobs", "", &["Ringbolt-Deadline: 2020-01-01T00:00:00Z"], "late");
    assert!(dlq(&server, &["show", &letters(&server, 1)[0]]).1.contains("expired"));
    drop(server);

    let server = store.start(&[]);
    let mut member = server.connect();
    member.subscribe("jobs", GROUP);
    request(&server, "$JS.API.CONSUMER.PAUSE.GROUP_w.members", "");
    for place in 0..13 {
        let job = member.delivery();
        assert_eq!(job.flags.priority(), if place == 10 { Priority::Normal } else { Priority::Critical });
        settle(&mut member, &job, "+ACK");
    }
}

#[test]
fn dead_letters_of_consumers_outlast_a_crash_and_are_replayed() {
    let store = Store::new();
    let server = store.start(&[]);
    let mut client = crate::harness::nats::Nats::connect(&server, "");
    client.api("STREAM.CREATE.S", r#"{"name":"S"}"#);
    client.request("S", "job");
    let mut create = |name: &str, ack_policy: &str, value: &str| {
        let metadata = serde_json::json!({ "ringbolt.dead_letters": value });
        let body = serde_json::json!({ "stream_name": "S", "config": {
            "durable_name": name, "ack_policy": ack_policy, "max_deliver": 1, "metadata": metadata,
        }});
        client.api(&format!("CONSUMER.CREATE.S.{name}"), &body.to_string())["error"]["err_code"].as_u64()
    };
    assert_eq!([create("A", "all", "true"), create("A", "explicit", "yes")], [Some(10012); 2]);
    assert_eq!([create("A", "explicit", "true"), create("B", "explicit", "true")], [None; 2]);
    for name in ["A", "B"] {
        let job = client.request(&format!("$JS.API.CONSUMER.MSG.NEXT.S.{name}"), "");
        client.request(&job.reply, "-NAK");
    }
    drop(server);

    let server = store.start(&[]);
    let names = letters(&server, 2);
    let shown: String = names.iter().map(|name| dlq(&server, &["show", name]).1).collect();
    assert!(["exhausted", "S.A:1:", "S.B:1:", "job"].iter().all(|part| shown.contains(part)), "{shown}");
    assert_eq!(dlq(&server, &["replay", &names[0]]).1, "1 replayed\n");
    assert!(request(&server, "$JS.API.CONSUMER.MSG.NEXT.S.A", "").ends_with("job"));
}

#[test]
fn all_dead_letters_outlast_a_crash_if_the_operator_says_so() {
    let store = Store::new();
    let server = store.start(&["--dead-letters", "stream"]);
    let lines = "Ringbolt-Unroutable: dead-letter\r\nNats-Msg-Id: same\r\nTrace: 7\r\n";
    for (shard, subject) in [(0, "wanted"), (1, "unwanted")] {
        let mut client = server.connect_to_shard(shard);
        client.write(&publish_frame_with(lines, subject, None, b"pear").repeat(70));
        client.barrier();
    }
    letters(&server, 140);
    drop(server);

    let server = store.start(&[]);
    let mut client = server.connect();
    client.subscribe("wanted", None);
    assert_eq!(dlq(&server, &["replay", "--all"]).1, "70 replayed\n");
    assert!(client.delivery().payload.ends_with(b"Trace: 7\r\n\r\npear"));
    assert_eq!(dlq(&server, &["purge", "--all"]).1, "70 purged\n");
}

#[test]
fn a_native_member_without_a_right_to_publish_returns_results() {
    let store = Store::new();
    let server = store.start(&[]);
    told(&server, "all", "SUB jobs w;ack;durable;prefetch=1 1\r\nUNSUB 1");
    let (mut member, mut caller) = (connect_as(&server, "worker"), server.connect_to_shard(1));
    member.subscribe("jobs", GROUP);
    caller.subscribe("results", None);
    caller.write(&publish_frame_with("Ringbolt-Result: results\r\n", "jobs", None, b"job").repeat(2));
    for result in ["first", "second"] {
        let job = member.delivery();
        settle(&mut member, &job, result);
        assert!(caller.delivery().payload.ends_with(result.as_bytes()));
    }
    server.await_metric("ringbolt_stream_messages", |kept| kept == 0.0);
}

#[test]
fn a_replayed_job_reports_its_result_after_its_failure() {
    let store = Store::new();
    let server = store.start(&[]);
    let (mut member, mut caller) = (server.connect(), server.connect());
    member.subscribe("jobs", GROUP);
    caller.subscribe("results", None);
    caller.write(&publish_frame_with("Ringbolt-Result: results\r\n", "jobs", None, b"job"));
    let job = member.delivery();
    settle(&mut member, &job, "+TERM no model");
    assert!(String::from_utf8_lossy(&caller.delivery().payload).contains("Ringbolt-Error: no model"));
    assert_eq!(dlq(&server, &["replay", &letters(&server, 1)[0]]).1, "1 replayed\n");
    let job = member.delivery();
    settle(&mut member, &job, "done");
    assert!(caller.delivery().payload.ends_with(b"done"));
}

#[test]
fn the_dead_letter_stream_is_not_capped_by_shard_memory() {
    let store = Store::new();
    let server = store.start(&["--memory-bytes-max", "64MiB", "--dead-letters-bytes-max", "20MiB"]);
    server.connect().subscribe("jobs", GROUP);
    let info = request(&server, "$JS.API.STREAM.INFO.DEAD_LETTERS", "");
    assert!(info.contains(&format!(r#""max_bytes":{}"#, 20 << 20)), "{info}");
}

#[test]
fn misplaced_and_invalid_group_options_are_refused_and_logged() {
    let (log, mut command) = (tempfile::NamedTempFile::new().expect("a file"), program());
    command.stderr(log.reopen().expect("a file"));
    let mut server = Server::start_in(scratch(), command, &[]);
    assert_eq!(told(&server, "", "SUB s fine;blue 1\r\nSUB s fine;ack;max=2 2"), "");
    let names = ["a;durable", "b;durable;ack", "c;max=3", "d;ack;wait=soon"];
    for name in names {
        assert_eq!(told(&server, "", &format!("SUB s {name} 1")), "-ERR 'Invalid Queue Group Options'");
    }
    let flood: Vec<String> = (0..500).map(|sid| format!("SUB s flood;durable {sid}")).collect();
    told(&server, "", &flood.join("\r\n"));
    server.signal("TERM");
    server.await_exit();
    let log = std::fs::read_to_string(&log).expect("the log");
    let lines = |name| log.lines().filter(|line| line.contains(name)).count();
    assert_eq!((names.map(lines), lines("fine;")), ([1; 4], 0), "{log}");
    assert!((1..100).contains(&lines("flood;")) && log.contains("'wait=soon'"), "{log}");
}
