//! API calls that a client sends without waiting share their syncs, and behave as if it had waited.

use crate::client::consumer_config;
use crate::world::World;
use serde_json::{Value, json};

type Call = (String, Value);

fn start(seed: u64, config: Value, messages: usize) -> World {
    let mut world = World::new(seed);
    world.settings.sizes = Default::default();
    world = world.having(config);
    world.fill("S", messages, messages);
    world
}

fn define(name: &str, mut config: Value) -> Call {
    config["durable_name"] = name.into();
    (format!("CONSUMER.CREATE.S.{name}"), consumer_config("S", config))
}

fn send_all(world: &mut World, calls: &[Call]) -> Vec<String> {
    let send = |(words, body): &Call| {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        world.send(&format!("$JS.API.{words}"), "", body)
    };
    calls.iter().map(send).collect()
}

/// The answers, without the times in them.
fn ask_all(world: &mut World, calls: &[Call]) -> Vec<Value> {
    let inboxes = send_all(world, calls);
    world.settle();
    let answer = |inbox: &String| {
        let mut answer = world.take(inbox).first().expect("an answer").json();
        answer.as_object_mut().expect("an object").retain(|key, _| key != "ts" && key != "created");
        answer
    };
    inboxes.iter().map(answer).collect()
}

#[test]
fn two_hundred_calls_share_a_few_syncs_and_none_is_answered_before() {
    let kinds: [fn(usize) -> Call; 5] = [
        |number| define(&format!("C{number}"), json!({ "filter_subject": format!("S.{number}.>") })),
        |number| (format!("CONSUMER.DELETE.S.C{number}"), Value::Null),
        |number| ("STREAM.MSG.DELETE.S".into(), json!({ "seq": 1 + number, "no_erase": true })),
        |number| ("STREAM.MSG.DELETE.S".into(), json!({ "seq": 201 + number })),
        |number| ("STREAM.PURGE.S".into(), json!({ "filter": format!("S.{}", 400 + number) })),
    ];
    let mut world = start(0, json!({}), 600);
    let states = [(200, 600), (0, 600), (0, 400), (0, 200), (0, 0)];
    for (kind, (consumers, messages)) in kinds.into_iter().zip(states) {
        let (calls, before) = ((0..200).map(kind).collect::<Vec<_>>(), world.disk.syncs);
        world.is_stalled = true;
        let inboxes = send_all(&mut world, &calls);
        world.settle();
        assert!(inboxes.iter().all(|inbox| world.take(inbox).is_empty()), "{:?}", calls[0]);
        world.is_stalled = false;
        let mut answered = 0;
        while answered < inboxes.len() {
            match world.take(&inboxes[answered]).first() {
                Some(answer) => {
                    assert_eq!(answer.json()["error"], Value::Null, "{:?}", calls[answered]);
                    answered += 1;
                }
                None => assert!(world.step(), "{:?} is not answered", calls[answered]),
            }
        }
        assert!(world.disk.syncs - before <= 10, "{} syncs for {:?}", world.disk.syncs - before, calls[0]);
        world.crash();
        let state = world.state("S");
        assert_eq!((&state["consumer_count"], &state["messages"]), (&json!(consumers), &json!(messages)));
    }
}

#[test]
fn a_change_that_needs_no_sync_does_not_overtake_one_that_does() {
    let mut world = start(0, json!({}), 1);
    let unlogged = [define("M", json!({ "mem_storage": true })), ("CONSUMER.DELETE.S.M".into(), Value::Null)];
    for (name, call) in ["A", "B"].into_iter().zip(unlogged) {
        world.is_stalled = true;
        let inboxes = send_all(&mut world, &[define(name, json!({})), call]);
        world.settle();
        assert_eq!(world.take(&inboxes[1]), []);
        world.is_stalled = false;
        world.settle();
        assert_eq!(world.take(&inboxes[1])[0].json()["error"], Value::Null);
    }
}

fn random_call(world: &mut World, kind: usize) -> Call {
    let (name, number) = (format!("C{}", world.dice.below(6)), world.dice.below(30));
    let policy = ["all", "all", "last", "new"][world.dice.below(4)];
    let subject = format!("S.{}", number % 4);
    match kind {
        0 => define(&name, json!({ "filter_subject": subject, "deliver_policy": policy })),
        1 => define(&name, json!({ "filter_subject": "S.*", "description": subject })),
        2 => define(&name, json!({ "filter_subject": subject, "mem_storage": true })),
        3 => (format!("CONSUMER.DELETE.S.{name}"), Value::Null),
        4 => (format!("CONSUMER.INFO.S.{name}"), Value::Null),
        5 => ("STREAM.MSG.DELETE.S".into(), json!({ "seq": 1 + number, "no_erase": number % 2 == 0 })),
        6 => ("STREAM.PURGE.S".into(), json!({ "filter": format!("S.{number}") })),
        7 => ("STREAM.PURGE.S".into(), json!({ "keep": 10 + number })),
        8 => ("STREAM.MSG.GET.S".into(), json!({ "last_by_subj": "S.*" })),
        _ => ("CONSUMER.NAMES.S".into(), Value::Null),
    }
}

#[test]
fn pipelined_calls_get_the_answers_of_calls_that_wait() {
    for seed in 0..60 {
        let configs = [json!({}), json!({ "max_consumers": 3 }), json!({ "retention": "workqueue" })];
        let config = &configs[seed as usize % configs.len()];
        let [mut patient, mut hasty] = [(); 2].map(|()| start(seed, config.clone(), 30));
        let (mut calls, mut kind) = (Vec::new(), 0);
        for _ in 0..60 {
            if patient.dice.below(2) == 0 {
                kind = patient.dice.below(10);
            }
            calls.push(random_call(&mut patient, kind));
        }
        calls.push(("STREAM.INFO.S".into(), json!({ "deleted_details": true })));
        for (call, answer) in calls.iter().zip(ask_all(&mut hasty, &calls)) {
            assert_eq!(answer, ask_all(&mut patient, std::slice::from_ref(call))[0], "seed {seed}: {call:?}");
        }
    }
}
