//! Subject transform functions and account mappings, compared with nats-server.

use super::support::{PARENT, RINGBOLT, compared, hpub, join, until_end};
use crate::harness::cluster::Kind;
use crate::harness::cluster::{Node, cluster_block};
use crate::harness::native::Got;
use crate::harness::server::{Server, await_some, program, scratch};
use crate::identity::mint::{Creds, Operator, with};
use crate::identity::wire::{Nats, Place};
use crate::replication::support::{Cluster, await_replicas, move_leader};
use nkeys::KeyPair;
use ringbolt_needs::on_both_servers;
use ringbolt_protocol::command::{Flags, Publish, SubjectRef};
use ringbolt_protocol::native::batch::BatchWriter;
use ringbolt_protocol::native::control::{Control, Intern};
use ringbolt_protocol::native::encode;
use serde_json::json;

const FUNCTIONS: [&str; 20] = [
    "wildcard(2)",
    " Wildcard( 1 ) ",
    "partition(10,1)",
    "partition(1000, 2, 1)",
    "partition(97)",
    "partition(0,1)",
    "random(1)",
    "random(0)",
    "split(1,-)",
    "split(1,bc)",
    "splitFromLeft(1,2)",
    "SplitFromRight(1,2)",
    "splitfromleft(1,0)",
    "sliceFromLeft(1,2)",
    "sliceFromRight(1,3)",
    "slicefromright(1,-1)",
    "left(1,2)",
    "right(1,2)",
    "left(1,99)",
    "right(1,0)",
];
const TOKENS: [&str; 6] = ["a", "ab", "abcdef", "abcdefg", "a-b-c", "-ab--c-"];

/// The subjects under which a client that subscribes to everything receives its own messages.
fn echo(client: &mut Nats, subjects: &[impl AsRef<str>]) -> Vec<String> {
    let all = subjects.iter().map(AsRef::as_ref).chain(["end"]);
    client.say(all.map(|subject| format!("PUB {subject} 0\r\n\r\n")).collect::<String>());
    until_end(client)
}

#[on_both_servers]
fn every_function_maps_and_stores_like_nats_server(kind: Kind) {
    let destination = |number: usize| format!("out.{number}.{{{{{}}}}}", FUNCTIONS[number]);
    let rules: String =
        (0..FUNCTIONS.len()).map(|n| format!("'in{n}.*.*': '{}'\n", destination(n))).collect();
    let lines =
        compared(kind, &format!("jetstream {{ store_dir: store }}\nmappings {{ {rules} }}"), |node| {
            let (mut client, mut lines) = (join(node, "a", &["out.>", "end"]), Vec::new());
            for n in 0..FUNCTIONS.len() {
                lines.push(echo(&mut client, &TOKENS.map(|token| format!("in{n}.{token}.z"))).join(" "));
                let (name, source) = (format!("S{n}"), format!("s{n}.*.*"));
                let transform = json!({ "src": source, "dest": destination(n) });
                let config = json!({
                    "name": name, "subjects": [source], "storage": "memory", "subject_transform": transform,
                });
                let created =
                    client.request(&format!("$JS.API.STREAM.CREATE.{name}"), &config.to_string()).json();
                assert!(created["error"].is_null(), "{created}");
                client.request(&format!("s{n}.abc-defg.z"), "");
                let stored = client.request(&format!("$JS.API.STREAM.MSG.GET.{name}"), r#"{"seq":1}"#).json();
                lines.push(stored["message"]["subject"].to_string());
            }
            for call in
                ["nope(1)", "left(1)", "left(3,1)", "partition(x,1)", "split(1)", "random()", "wildcard(1,2)"]
            {
                let transform = json!({ "src": "*", "dest": format!("{{{{{call}}}}}") });
                let config = json!({ "name": "T", "subject_transform": transform });
                let answer = client.request("$JS.API.STREAM.CREATE.T", &config.to_string()).json();
                lines.push(format!("{call}: {}", answer["error"]["err_code"]));
            }
            lines
        });
    assert_eq!(lines[29], r#""out.14.ab.c-d.efg""#);
}

#[on_both_servers]
fn weights_divide_messages_and_can_drop_them(kind: Kind) {
    let rules = "mappings {
        both: [{dest: one, weight: 75%}, {destination: two, weight: 25}]
        rest: [{dest: one, weight: 25%}]
        lossy: {dest: lossy, weight: 50%}
        here: [{dest: one, weight: 100%, cluster: test}, {dest: two, weight: 100%}]
        there: [{dest: one, weight: 100%, cluster: other}, {dest: two, weight: 100%}]
        dice: '{{random(2)}}'
    }";
    let lines = compared(kind, &(cluster_block(&[], "") + rules), |node| {
        let mut client = join(node, "a", &["*"]);
        let in_quarters = |subject| {
            let mut seen = echo(&mut client, &[subject; 1000]);
            seen.sort();
            seen.chunk_by(PartialEq::eq)
                .map(|same| format!("{}={} ", same[0], (same.len() + 125) / 250))
                .collect()
        };
        ["both", "rest", "lossy", "here", "there", "dice"].map(in_quarters).into()
    });
    assert_eq!(lines, ["one=3 two=1 ", "one=1 rest=3 ", "lossy=2 ", "one=4 ", "two=4 ", "0=2 1=2 "]);
}

#[on_both_servers]
fn mappings_apply_once_before_permissions_and_follow_a_reload(kind: Kind) {
    let file = |rules: &str| {
        format!(
            "accounts {{
            A {{ users: [{{user: a, pass: a, permissions: {{publish: {{deny: [denied, hidden]}}}}}}]
                 mappings {{ {rules} }}, exports: [{{service: a}}] }}
            B {{ users: [{{user: b, pass: b}}], imports: [{{service: {{account: A, subject: a}}}}] }} }}"
        )
    };
    let lines = compared(kind, &file("a: b, b: c, hidden: shown, open: denied, 'x.>': 'y.>'"), |node| {
        let mut client = join(node, "a", &[">"]);
        let mut lines = echo(&mut client, &["a", "a", "b", "b", "c", "hidden", "x.1.2"]);
        lines.push(client.ask("PUB open 0\r\n\r\n"));
        join(node, "b", &[]).ask("PUB a 0\r\n\r\n");
        lines.push(client.message().subject);
        assert!(!node.reload(&file("a: '{{nope(1)}}'")));
        lines.extend(echo(&mut client, &["a"]));
        for (rules, expected) in [("a: z", ["z", "b"]), ("", ["a", "b"])] {
            assert!(node.reload(&format!("server_name: {}\n{}", node.name, file(rules))));
            await_some("the new mappings", || (echo(&mut client, &["a", "b"]) == expected).then_some(()));
        }
        lines
    });
    assert_eq!(lines[..7], ["b", "b", "c", "c", "c", "shown", "y.1.2"]);
}

#[test]
fn the_most_specific_mapping_wins_and_reserved_subjects_stay_closed() {
    let rules = "mappings { 'a.>': 'wide.>', 'a.*': narrow, a.b: exact, forge: '$EVENTS.emergency' }";
    let node = Node::start(RINGBOLT, rules);
    let mut client = join(&node, "a", &[">"]);
    assert_eq!(echo(&mut client, &["a.b", "a.c", "a.b.c"]), ["exact", "narrow", "wide.b.c"]);
    assert!(client.ask("PUB forge 0\r\n\r\n").contains("Permissions Violation"));
}

#[on_both_servers]
fn a_jwt_maps_subjects_in_their_case_and_samples_traces(kind: Kind) {
    let (operator, key) = (Operator::new(), KeyPair::new_account());
    let rules = json!({
        "Orders.*": [{ "subject": "Upper.$1" }], "orders.*": [{ "subject": "lower.$1", "weight": 100 }],
        "limits": [{ "subject": "claim" }], "mappings": [{ "subject": "nested" }],
    });
    let first = operator.account(&key, &json!({ "mappings": rules, "trace": { "dest": "Trace" } }));
    let creds = Creds::plain(&key);
    let lines = compared(kind, &operator.file(&json!({}), "{ type: full, dir: jwt }", &[first]), |node| {
        let mut client =
            Nats::knock(1, node, |nonce| with(creds.options(nonce), &json!({ "headers": true })));
        client.ask("SUB > 1\r\n");
        let mut lines = echo(&mut client, &["Orders.a", "orders.a", "ORDERS.a", "limits", "mappings"]);
        client.say(hpub("a", &[PARENT]));
        lines.extend([client.message().subject, client.message().subject]);
        let update =
            json!({ "iat": crate::identity::mint::now(), "mappings": { "a": [{ "subject": "b" }] } });
        assert!(Nats::administrator(node, &operator).push(&operator.account(&key, &update)));
        await_some("the update", || (echo(&mut client, &["a", "limits"]) == ["b", "limits"]).then_some(()));
        lines
    });
    assert_eq!(lines, ["Upper.a", "lower.a", "ORDERS.a", "claim", "nested", "a", "Trace"]);
}

#[test]
fn native_frames_runs_and_batches_are_mapped() {
    let place =
        Place::with("mappings { old: new }\nauthorization { users: [{user: a, pass: a}] }\nno_auth_user: a");
    let path = place.0.path().join("conf");
    let server = Server::start_in(scratch(), program(), &["--access-file", path.to_str().expect("UTF-8")]);
    let (mut reader, mut client) = (join(&server, "a", &["*"]), server.connect());
    client.send(&Control::Intern(Intern { correlation_id: 1, id: 1, subject: "old" }));
    client.expect(&Got::Other);
    let (mut frames, flags) = (Vec::new(), Flags::default());
    for subject in [SubjectRef::Literal(b"old"), SubjectRef::Interned(1)] {
        let publish = Publish {
            flags,
            timestamp_nanos: 0,
            correlation_id: 0,
            subject,
            reply: None,
            header_bytes: 0,
            payload: b"",
        };
        (0..3).for_each(|_| encode::publish(&mut frames, &publish));
        let batch = BatchWriter::publish(&mut frames, flags, 0, 0, subject);
        frames.extend([1, b'a', 1, b'b']);
        batch.finish(&mut frames);
    }
    client.write(&frames);
    client.publish("end", b"");
    assert_eq!(until_end(&mut reader), ["new"; 10]);
}

#[test]
fn a_batch_reaches_no_reserved_subject() {
    let server = Server::start(&[]);
    let (mut reader, mut client) = (join(&server, "a", &[">"]), server.connect());
    let mut frames = Vec::new();
    for subject in ["_GR_.aaaaaa.bbbbbb.secret", "$EVENTS.emergency", "open"] {
        let subject = SubjectRef::Literal(subject.as_bytes());
        let batch = BatchWriter::publish(&mut frames, Flags::default(), 0, 0, subject);
        frames.extend([1, b'a']);
        batch.finish(&mut frames);
    }
    client.write(&frames);
    client.publish("end", b"");
    assert_eq!(until_end(&mut reader), ["open"]);
}

#[on_both_servers]
fn invalid_account_settings_are_refused_with_their_place(kind: Kind) {
    for text in [
        "mappings { a: [{dest: b, weight: 60}, {dest: c, weight: 60}] }",
        "mappings { a: [{dest: b, weight: 10}, {dest: b, weight: 10}] }",
        "mappings { a: [{dest: b}] }",
        "mappings { a: {dest: b, weight: 101%} }",
        "mappings { 'a.*': 'b.$2' }",
        "mappings { 'a.*': 'b.*' }",
        "mappings { 'a.>': b }",
        "mappings { 'a..b': b }",
        "mappings { a: 1 }",
        "limits { max_conn: many }",
        "limits { max_cats: 1 }",
        "msg_trace: 'a.*'",
        "msg_trace { dest: a, sampling: 101 }",
        "exports: [{stream: a, allow_trace: true}]",
    ] {
        let place = Place::with(&format!("accounts {{ A {{\n{text}\n}} }}"));
        let mut command = kind.command();
        let output = command.args(["-t", "-c"]).arg(place.0.path().join("conf")).output().expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("conf:2"), "{command:?} {text}: {said}");
    }
}

#[test]
fn replicas_agree_on_a_random_subject() {
    let cluster = Cluster::start(3, "mappings { old: S }");
    let mut client = crate::harness::nats::Nats::connect(cluster.node(0), "a");
    let transform = json!({ "src": "S", "dest": "out.{{random(1000000)}}" });
    let config = json!({ "name": "S", "num_replicas": 3, "subject_transform": transform });
    await_some("the stream", || {
        client.try_api("STREAM.CREATE.S", &config.to_string())?.get("config").cloned()
    });
    let nodes = await_replicas(&mut client, "S", 3);
    for _ in 0..5 {
        await_some("an acknowledgement", || {
            client.request("old", "").json()["seq"].as_u64().filter(|&seq| seq > 0)
        });
    }
    let [first, second] = [nodes[0], nodes[1]].map(|node| {
        move_leader(&mut client, "S", node);
        await_some("subjects", || {
            client.try_api("STREAM.INFO.S", r#"{"subjects_filter":"out.*"}"#)?["state"]["subjects"]
                .as_object()
                .cloned()
        })
    });
    assert!(first.len() > 1 && first == second, "{first:?} {second:?}");
}
