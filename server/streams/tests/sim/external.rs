//! A source of an external origin, whose part the tests play.

use crate::crashes::at_every_step;
use crate::publishing::mutated;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::Incoming;
use serde_json::{Value, json};

const CREATE: &str = "far.CONSUMER.CREATE.O";
const DURABLE: &str = r#"{"name":"C","config":{"ack_policy":"flow_control"},"num_pending":3}"#;
const EPHEMERAL: &str = r#"{"name":"C","config":{"ack_policy":"none"},"num_pending":3}"#;
const FLOW: &str = "$JS.FC.O.C.x";

fn sourcing() -> Value {
    json!({ "sources": [{ "name": "O", "external": { "api": "far" } }], "persist_mode": "async" })
}

fn tell(world: &mut World, subject: &str, reply: &str, text: &str) {
    let id = world.shards[0].find("A", "S").expect("the stream exists");
    let (headers, payload) = text.as_bytes().split_at(if text.starts_with("NATS") { text.len() } else { 0 });
    let incoming = Incoming { account: "A", subject, reply, headers, payload, ..Incoming::default() };
    let shard = usize::from(id.shard(world.shards.len() as u16));
    world.shards[shard].deliver(id, incoming, &mut world.bus, world.clock);
}

/// Answers the next request for a consumer, and returns its deliver subject and configuration.
fn accept(world: &mut World, answer: &str) -> (String, Value) {
    let request = (0..200).find_map(|_| {
        world.pass(100 * MILLISECOND);
        world.take(CREATE).pop()
    });
    let request = request.expect("the source connects");
    tell(world, &request.reply, "", answer);
    let config = request.json()["config"].take();
    (config["deliver_subject"].as_str().expect("a subject").to_owned(), config)
}

/// The payload is the time.
fn deliver(world: &mut World, inbox: &str, [number, sequence, time]: [u64; 3]) {
    tell(world, inbox, &format!("$JS.ACK.O.C.1.{sequence}.{number}.{time}.0@o.a"), &time.to_string());
}

fn payloads(world: &mut World) -> Vec<String> {
    world.settle();
    world.contents("S").into_values().map(|(_, payload)| payload).collect()
}

#[test]
fn only_synced_copies_are_acknowledged() {
    let begin = |world: &mut World| {
        world.create("S", sourcing());
        let (inbox, _) = accept(world, DURABLE);
        (1..=3).for_each(|n| deliver(world, &inbox, [n; 3]));
        tell(world, &inbox, FLOW, "");
        FLOW.to_owned()
    };
    at_every_step(begin, |world, is_acknowledged| {
        let (inbox, _) = accept(world, DURABLE);
        (1..=3).filter(|_| !is_acknowledged).for_each(|n| deliver(world, &inbox, [n; 3]));
        assert_eq!(payloads(world), ["1", "2", "3"]);
    });
}

#[test]
fn a_refused_copy_is_not_acknowledged() {
    let mut config = sourcing();
    (config["max_msgs"], config["discard"]) = (json!(1), json!("new"));
    let mut world = World::with(config);
    let (inbox, _) = accept(&mut world, DURABLE);
    (1..=2).for_each(|n| deliver(&mut world, &inbox, [n; 3]));
    tell(&mut world, &inbox, FLOW, "");
    world.settle();
    assert_eq!(world.api("STREAM.INFO.S", json!({}))["sources"][0]["error"]["err_code"], 10077);
    accept(&mut world, DURABLE);
    assert!(world.take(FLOW).is_empty());
}

#[test]
fn a_source_resumes_after_a_lost_delivery_and_follows_a_recreated_origin() {
    let mut world = World::with(sourcing());
    for (policy, deliveries) in [
        ("all", [[1, 5, 10], [3, 7, 30]]),
        ("by_start_sequence", [[1, 5, 10], [2, 6, 20]]),
        ("by_start_sequence", [[1, 6, 60], [2, 7, 70]]),
        ("by_start_time", [[1, 1, 50], [2, 6, 60]]),
    ] {
        let (inbox, config) = accept(&mut world, EPHEMERAL);
        assert_eq!(config["deliver_policy"], policy);
        deliveries.into_iter().for_each(|delivery| deliver(&mut world, &inbox, delivery));
    }
    assert_eq!(payloads(&mut world), ["10", "20", "50", "60"]);
}

#[test]
fn fuzzed_answers_and_deliveries_cause_only_flow_control_replies() {
    let replies = "$JS.ACK.O.C.1.4.1.7.0@o.a;$JS.ACK._.hash.O.C.1.5.2.8.0.x@o.b;$JS.FC.O.C.x;$JS.API.INFO";
    let texts = "x;NATS/1.0 100\r\nNats-Last-Consumer: 1\r\nNats-Consumer-Stalled: $JS.FC.O.C.x\r\n\r\n";
    let answers =
        format!(r#"{DURABLE};{EPHEMERAL};[1];{{"error":{{"code":1,"err_code":10025,"description":""}}}}"#);
    for seed in ringbolt_testkit::seeds::range(4) {
        let mut world = World::new(seed).having(sourcing());
        for _ in 0..20 {
            let answer = mutated(&mut world, &answers);
            let (inbox, _) = accept(&mut world, &answer);
            for _ in 0..10 {
                let [reply, text] = [replies, texts].map(|choices| mutated(&mut world, choices));
                tell(&mut world, &inbox, &reply, &text);
            }
        }
        world.pass(SECOND);
        world.check();
        let is_expected =
            |subject: &String| [CREATE, "$JS.FC.", "$JS.EVENT."].iter().any(|own| subject.starts_with(own));
        assert!(world.bus.inboxes.keys().all(is_expected), "seed {seed}");
    }
}
