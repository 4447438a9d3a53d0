//! The export of spans, and `traceparent` on the paths that copy a message.

use super::support::{PARENT, hpub, join, until_end};
use crate::harness::cluster::{Kind, await_interest, cluster};
use crate::harness::native::publish_frame_with;
use crate::harness::server::{Running, Server, await_some, program, scratch};
use crate::identity::mint::now;
use crate::identity::wire::Place;
use ringbolt_needs::needs;
use serde_json::{Value, json};

struct Collector {
    place: Place,
    _process: Running,
}

impl Collector {
    fn start(statuses: &[&str]) -> Collector {
        let (mut python, place) = (ringbolt_testkit::python(), Place::with(""));
        python.args(["-c", include_str!("collector.py")]).args(statuses);
        python.stdout(std::fs::File::create(place.0.path().join("spans")).expect("a file"));
        Collector { place, _process: Running(python.spawn().expect("it runs")) }
    }

    fn url(&self) -> String {
        await_some("the port", || {
            Some(format!("http://127.0.0.1:{}", self.place.read("spans").split_once('\n')?.0))
        })
    }

    /// The spans by their source.
    fn spans<const COUNT: usize>(&self) -> [Value; COUNT] {
        let text = await_some("spans", || {
            Some(self.place.read("spans")).filter(|text| text.matches('\n').count() > COUNT)
        });
        let mut spans: Vec<Value> = text.lines().skip(1).map(|line| line.parse().expect("JSON")).collect();
        spans.sort_by_key(|span| span["ringbolt.source"].to_string());
        spans.try_into().expect("no further spans")
    }
}

#[needs(python)]
#[test]
fn spans_of_both_shards_decode_and_survive_a_retry_and_a_shutdown() {
    let collector = Collector::start(&["503"]);
    collector.place.write("headers", "\u{feff}# The token\r\nAuthorization: Bearer x\r\n\r\n");
    let file = collector.place.0.path().join("headers").display().to_string();
    let mut server = Server::start(&["--otlp-endpoint", &collector.url(), "--otlp-headers-file", &file]);
    let (mut publisher, mut reader) = (server.connect_to_shard(0), server.connect_to_shard(1));
    reader.subscribe("orders", None);
    for header in [PARENT.replace("-01", "-00"), PARENT.replace("4bf9", "no"), PARENT.replace("tr", "Tr")] {
        publisher.write(&publish_frame_with(&format!("{header}\r\n"), "orders", None, b"hi"));
        assert_eq!(reader.delivery().payload, format!("NATS/1.0\r\n{header}\r\n\r\nhi").as_bytes());
    }
    let spans = collector.spans::<2>();
    for (shard, (span, name)) in spans.iter().zip(["route", "deliver"]).enumerate() {
        let expected = json!({
            "name": name, "parent": PARENT, "status": 0, "authorization": "Bearer x",
            "service.name": "ringbolt",
            "messaging.destination.name": "orders", "messaging.message.body.size": 2,
            "ringbolt.shard": shard, "ringbolt.subscriptions": shard,
        });
        expected
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(key, value)| assert_eq!(&span[key], value, "{key}"));
        let [start, end] = [0, 1].map(|index| span["times"][index].as_i64().expect("a time"));
        assert!(start <= end && (now() - start / 1_000_000_000).abs() < 300, "{span}");
    }
    assert_ne!(spans[0]["id"], spans[1]["id"]);
    server.await_metric("ringbolt_spans_exported_total", |count| count == 2.0);
    join(&server, "a", &[]).ask(&hpub("no\"body inbox", &[PARENT]));
    drop((publisher, reader));
    server.signal("TERM");
    assert!(server.await_exit().success());
    let [_, failed, _] = collector.spans();
    assert_eq!((&failed["status"], &failed["error.type"]), (&json!(2), &json!("no_responders")));
}

#[needs(python)]
#[test]
fn each_node_exports_its_own_span() {
    let collector = Collector::start(&[]);
    let settings = format!("ringbolt {{ otlp_endpoint: '{}' }}", collector.url());
    let nodes = cluster(&[Kind::Ringbolt(1); 2], &settings);
    let mut reader = join(&nodes[1], "a", &["a"]);
    await_interest(&nodes[0], &nodes[1], "a");
    join(&nodes[0], "a", &[]).ask(&hpub("a", &[PARENT]));
    assert_eq!(reader.message().headers, format!("NATS/1.0\r\n{PARENT}\r\n\r\n"));
    for (span, node) in collector.spans::<2>().iter().zip(&nodes) {
        assert!(span["ringbolt.server.name"] == *node.name && span["parent"] == PARENT, "{span}");
    }
}

#[test]
fn a_stalled_collector_loses_spans_but_no_messages() {
    let stalled = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let server =
        Server::start(&["--otlp-endpoint", &format!("http://{}", stalled.local_addr().expect("bound"))]);
    let mut client = join(&server, "a", &["*"]);
    for _ in 0..10 {
        client.say(hpub("a", &[PARENT]).repeat(1000) + "PUB end 0\r\n\r\n");
        assert_eq!(until_end(&mut client).len(), 1000);
    }
    assert!(server.metric("ringbolt_spans_lost_total") > 0.0);
}

#[test]
fn invalid_export_settings_are_refused() {
    for (flags, cause) in [
        ("--otlp-endpoint localhost:4318", "not an OTLP/HTTP URL"),
        ("--otlp-percent 5", "must be set"),
        ("--otlp-endpoint http://127.0.0.1:0 --otlp-headers-file conf", "conf:1 is not an HTTP header"),
    ] {
        let place = Place::with("secret");
        let output = program()
            .current_dir(&place.0)
            .arg("check-config")
            .args(flags.split(' '))
            .output()
            .expect("it runs");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(cause) && !said.contains("secret"), "{said}");
    }
}

#[test]
fn the_trace_parent_survives_streams_redelivery_and_dead_letters() {
    let folder = scratch();
    let server = Server::start(&["--streams-directory", folder.path().to_str().expect("UTF-8")]);
    let mut client = join(&server, "a", &[]);
    let mut reader = join(&server, "a", &["copy.*", "S jobs;ack", "durable kept;ack;durable", "$DLQ.>"]);
    for (call, body) in [
        ("STREAM.CREATE.S", json!({ "name": "S", "republish": { "src": "S", "dest": "copy.republished" } })),
        ("STREAM.CREATE.M", json!({ "name": "M", "mirror": { "name": "S" } })),
        ("STREAM.CREATE.T", json!({ "name": "T", "sources": [{ "name": "M" }] })),
        ("CONSUMER.CREATE.T", json!({ "stream_name": "T", "config": { "deliver_subject": "copy.pushed" } })),
    ] {
        let answer = client.request(&format!("$JS.API.{call}"), &body.to_string()).json();
        assert!(answer["error"].is_null(), "{answer}");
    }
    for subject in ["S", "durable"] {
        client.say(hpub(subject, &[PARENT, "tracestate: a=b"]));
    }
    let (mut answers, mut sids) = (["-NAK", "+TERM"].into_iter(), Vec::new());
    while sids.len() < 6 {
        let message = reader.message();
        assert!(message.headers.contains(&format!("{PARENT}\r\ntracestate: a=b\r\n")), "{message:?}");
        if message.sid == "1" {
            reader.publish(&message.reply, answers.next().expect("two deliveries"));
        }
        sids.push(message.sid);
    }
    sids.sort();
    assert_eq!(sids.concat(), "001123");
}
