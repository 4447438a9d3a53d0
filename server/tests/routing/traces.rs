//! NATS message tracing, compared with nats-server.

use super::support::{PARENT, RINGBOLT, assert_same, compared, hpub, join, until_end};
use crate::harness::cluster::{Kind, Node, await_interest, cluster};
use crate::harness::native::publish_frame_with;
use crate::harness::server::{Server, program, scratch};
use crate::identity::wire::Nats;
use ringbolt_needs::{needs, on_both_servers};
use serde_json::{Value, json};

const DEST: &str = "Nats-Trace-Dest: trace";
const ONLY: &str = "Nats-Trace-Only: true";

const ACCOUNTS: &str = r#"accounts {
    A {
        users: [{user: a, pass: a}, {user: weak, pass: weak, permissions: {
            publish: {deny: [denied]}, subscribe: {deny: [plain.secret]}}}]
        mappings { old: plain.new }
        msg_trace: { dest: trace, sampling: "100%" }
        exports: [{stream: "feed.*"}, {stream: end}]
        imports: [{service: {account: B, subject: open}, to: ask.open},
                  {service: {account: B, subject: closed}, to: ask.closed}]
    }
    B {
        users: [{user: b, pass: b}]
        exports: [{service: open, allow_trace: true}, {service: closed}]
        imports: [{stream: {account: A, subject: feed.open}, allow_trace: true},
                  {stream: {account: A, subject: feed.closed}, prefix: in},
                  {stream: {account: A, subject: end}}]
    }
}"#;

/// The next report, without times, ids and server names, and with its events sorted.
fn report(tracer: &mut Nats) -> String {
    let mut report = tracer.message().json();
    assert!(["name", "id", "ver", "time"].iter().all(|key| report["server"][key].is_string()), "{report}");
    report["server"].take();
    // The size includes the request info, in which nats-server has more fields.
    if report["request"]["header"].as_object_mut().expect("headers").remove("Nats-Request-Info").is_some() {
        report["request"]["msgsize"].take();
        let sealed = report["request"]["header"]["Nats-Trace-Dest"].take();
        assert!(sealed.to_string().contains("_R_."), "{sealed}");
    }
    let events = report["events"].as_array_mut().expect("events");
    assert_eq!(events[0]["type"], "in");
    for event in events.iter_mut() {
        let is_link = event["kind"].as_u64() > Some(0);
        let event = event.as_object_mut().expect("an event");
        assert!(event.remove("ts").is_some() && event.remove("cid").is_none_or(|cid| cid != 0));
        assert!(!is_link || event.remove("name").is_some());
    }
    events.sort_by_key(Value::to_string);
    report.to_string()
}

#[on_both_servers]
fn reports_and_deliveries_equal_those_of_nats_server(kind: Kind) {
    let lines = compared(kind, ACCOUNTS, |node| {
        let (mut tracer, mut publisher) = (join(node, "a", &["trace"]), join(node, "weak", &[]));
        let mut readers = [
            join(node, "a", &["plain.*", "jobs workers", "end"]),
            join(node, "weak", &["plain.>", "end"]),
            join(node, "b", &["open", "closed", "in.>", "feed.open", "end"]),
        ];
        let mut lines = Vec::new();
        let subjects =
            "nobody plain.a plain.secret jobs old denied ask.open ask.closed feed.open feed.closed";
        for headers in [&[DEST, "Key: 1", "Key: 2"][..], &[DEST, ONLY], &[PARENT]] {
            for subject in subjects.split(' ') {
                lines.push(publisher.ask(&(hpub(subject, headers) + "PUB end 0\r\n\r\n")));
                lines.push(report(&mut tracer));
                lines.push(format!("{:?}", readers.each_mut().map(until_end)));
            }
        }
        let unsampled = PARENT.replace("-01", "-00");
        let untraced = ["Nats-Trace-Dest: denied", "Nats-Trace-Dest: trace disabled", &unsampled, ONLY];
        for header in untraced {
            lines.push(publisher.ask(&(hpub("plain.a", &[header]) + "PUB end 0\r\n\r\n")));
            lines.push(format!("{header} {:?} {}", until_end(&mut readers[0]), tracer.ask("")));
        }
        lines
    });
    assert!(lines[4].contains(r#""sub":"plain.*""#), "{}", lines[4]);
}

#[on_both_servers]
fn a_stream_is_reported_and_keeps_the_trace_parent(kind: Kind) {
    let lines = compared(kind, "jetstream { store_dir: store }", |node| {
        let (mut tracer, mut client) = (join(node, "a", &["trace"]), join(node, "a", &[]));
        client.request("$JS.API.STREAM.CREATE.S", r#"{"name":"S","storage":"memory","allow_direct":true}"#);
        let mut lines = Vec::new();
        for headers in [[DEST, ONLY], [DEST, PARENT]] {
            client.say(hpub("S _INBOX.a", &headers));
            lines.push(report(&mut tracer));
        }
        assert_eq!(client.message().json()["seq"], 1);
        let stored = client.request("$JS.API.DIRECT.GET.S", r#"{"seq":1}"#).headers;
        assert!(stored.contains(PARENT) && stored.contains("Nats-Trace-Dest: trace disabled"), "{stored}");
        lines
    });
    assert!(lines[0].contains(r#""stream":"S""#), "{}", lines[0]);
}

/// Traces messages from the first node to subscribers on the second.
fn across(from: &Node, to: &Node, subjects: &[&str], headers: &[&[&str]]) -> Vec<String> {
    let (mut tracer, mut publisher) = (join(from, "a", &["trace"]), join(from, "a", &[]));
    let (mut reader, _service) =
        (join(to, "a", &["plain.*", "jobs workers", "end"]), join(to, "b", &["open"]));
    for user in ["a", "b"] {
        await_interest(from, to, user);
        await_interest(to, from, user);
    }
    let mut lines = Vec::new();
    for (subject, headers) in
        subjects.iter().flat_map(|subject| headers.iter().map(move |own| (subject, own)))
    {
        publisher.say(hpub(subject, headers) + "PUB end 0\r\n\r\n");
        let mut reports = [report(&mut tracer), report(&mut tracer)];
        reports.sort();
        assert!(reports.concat().contains(r#""Nats-Trace-Hop":["1"]"#), "{reports:?}");
        lines.extend(reports);
        lines.push(until_end(&mut reader).concat());
    }
    lines
}

fn in_every_pairing(kind: Kind, scenario: impl Fn([Kind; 2]) -> Vec<String>) {
    let ours = scenario([RINGBOLT; 2]);
    if kind == Kind::Nats {
        for kinds in [[kind; 2], [RINGBOLT, kind], [kind, RINGBOLT]] {
            assert_same(&ours, &scenario(kinds));
        }
    }
}

#[on_both_servers]
fn a_trace_crosses_routes(kind: Kind) {
    in_every_pairing(kind, |kinds| {
        let nodes = cluster(&kinds, ACCOUNTS);
        across(&nodes[0], &nodes[1], &["old", "jobs", "ask.open"], &[&[DEST], &[DEST, ONLY], &[PARENT]])
    });
}

#[on_both_servers]
fn a_trace_crosses_a_leaf_link_into_the_mappings_of_the_hub(kind: Kind) {
    in_every_pairing(kind, |[hub, leaf]| {
        let hub = Node::hub(hub, "mappings { old: plain.new }");
        across(&Node::leaf(leaf, &hub, ""), &hub, &["old", "jobs"], &[&[DEST], &[DEST, ONLY]])
    });
}

#[needs(nats_server_2_10)]
#[test]
fn a_trace_only_message_does_not_go_to_a_server_that_would_deliver_it() {
    let nodes = cluster(&[RINGBOLT, Kind::Nats2_10], "");
    let (mut tracer, mut reader) = (join(&nodes[0], "a", &["trace"]), join(&nodes[1], "a", &["a", "end"]));
    await_interest(&nodes[0], &nodes[1], "a");
    tracer.say(hpub("a", &[DEST, ONLY]) + "PUB end 0\r\n\r\n");
    assert!(report(&mut tracer).contains("remote does not support message tracing"));
    assert_eq!(until_end(&mut reader), [""; 0]);
}

#[test]
fn one_report_covers_all_shards_and_native_clients_and_replays() {
    let captures = scratch();
    let mut server = Server::start(&["--capture-directory", captures.path().to_str().expect("UTF-8")]);
    let (mut tracer, mut publisher) = (join(&server, "a", &["trace"]), server.connect_to_shard(0));
    let mut readers =
        [(0, None), (1, None), (1, Some("queue")), (1, Some("jobs;ack"))].map(|(shard, group)| {
            let mut reader = server.connect_to_shard(shard);
            reader.subscribe("a", group);
            reader
        });
    for header in [ONLY, PARENT] {
        publisher.write(&publish_frame_with(&format!("{DEST}\r\n{header}\r\n"), "a", None, b""));
        let report = tracer.message().json();
        assert_eq!(
            (report["events"].as_array().map(Vec::len), &report["incomplete"]),
            (Some(5), &Value::Null)
        );
    }
    for reader in &mut readers {
        assert!(String::from_utf8_lossy(&reader.delivery().payload).contains(PARENT));
    }
    drop((tracer, publisher, readers));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let files: Vec<_> = captures.path().read_dir().expect("a directory").flatten().collect();
    assert_eq!(files.len(), 2);
    for file in files {
        let output = program().arg("replay").arg(file.path()).output().expect("it runs");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn a_large_fan_out_is_delivered_in_full_and_reported_in_part() {
    const COUNT: usize = 10_000;
    let server = Server::start(&[]);
    let (mut tracer, mut reader) = (join(&server, "a", &["trace"]), join(&server, "a", &["end"]));
    reader.ask(&(1..=COUNT).map(|sid| format!("SUB a {sid}\r\n")).collect::<String>());
    for shard in [0, 1] {
        let mut publisher = server.connect_to_shard(shard);
        for header in [ONLY, PARENT] {
            publisher.write(&publish_frame_with(&format!("{DEST}\r\n{header}\r\n"), "a", None, b""));
            assert_eq!(tracer.message().json()["incomplete"], json!(true));
        }
        publisher.publish("end", b"");
        assert_eq!(until_end(&mut reader).len(), COUNT);
    }
    server.await_metric("ringbolt_messages_in_pieces_total", |count| count >= 2.0);
}

#[test]
fn a_client_cannot_direct_reports_to_reserved_subjects_or_other_accounts() {
    let nodes = cluster(&[RINGBOLT; 2], ACCOUNTS);
    let (mut client, _reader) = (join(&nodes[0], "a", &["trace"]), join(&nodes[1], "a", &["plain.a"]));
    await_interest(&nodes[0], &nodes[1], "a");
    await_interest(&nodes[1], &nodes[0], "a");
    for subject in ["$EVENTS.emergency", "$SYS.REQ.USER.INFO", "$JS.ACK.a.b"] {
        let answer = client.ask(&hpub("plain.a", &[&format!("Nats-Trace-Dest: {subject}")]));
        assert!(answer.contains("Permissions Violation"), "{subject}: {answer}");
    }
    client.say(hpub("plain.a", &[DEST, "Nats-Trace-Origin-Account: B"]));
    let mut servers = [0, 1].map(|_| client.message().json()["server"]["name"].take()).into_iter();
    assert!(servers.any(|name| name == *nodes[1].name));
}

#[test]
fn an_account_samples_a_share_of_traces() {
    let node = Node::start(RINGBOLT, &ACCOUNTS.replace("100%", "25%"));
    let (mut tracer, mut publisher) = (join(&node, "a", &["trace", "end"]), join(&node, "a", &[]));
    publisher.ask(&hpub("a", &[PARENT]).repeat(600));
    publisher.publish("end", "");
    let reports = until_end(&mut tracer).len();
    assert!((75..225).contains(&reports), "{reports}");
}

#[test]
fn an_unchecked_destination_does_not_reach_another_server() {
    let nodes = cluster(&[RINGBOLT; 2], ACCOUNTS);
    let (mut client, mut agent) = (join(&nodes[0], "weak", &[]), join(&nodes[0], "a", &[]));
    let mut reader = join(&nodes[1], "a", &["$REG.agent.w.x", "plain.a", "denied"]);
    await_interest(&nodes[0], &nodes[1], "a");
    agent.request("$REG.register", r#"{"name":"a","caps":["x"],"inbox":"w"}"#);
    let (denied, padding) = ("Nats-Trace-Dest: denied", format!("Nats-Trace-Hop: {}", "1".repeat(64 << 10)));
    for (subjects, headers) in [
        ("$REG.call.x back", &[denied][..]),
        ("plain.a", &[&padding, denied]),
        ("plain.a", &[PARENT, &padding, denied]),
        ("plain.a", &["Nats-Trace-Dest:", denied]),
        ("plain.a", &[PARENT, "Nats-Trace-Dest:", denied]),
    ] {
        client.say(hpub(subjects, headers));
        let message = reader.message();
        assert!(message.subject != "denied" && !message.headers.contains(denied), "{subjects}");
    }
}

#[test]
fn denied_messages_do_not_publish_reports_past_a_rate_limit() {
    let limited = format!("{ACCOUNTS}\nringbolt {{ messages_per_second_max: \"user:weak=10\" }}");
    let node = Node::start(RINGBOLT, &limited);
    let (mut tracer, mut publisher) = (join(&node, "a", &["trace", "end"]), join(&node, "weak", &[]));
    assert!(publisher.ask(&hpub("denied", &[DEST]).repeat(50)).contains("Permissions Violation"));
    publisher.publish("end", "");
    assert_eq!(until_end(&mut tracer), [""; 0]);
}
