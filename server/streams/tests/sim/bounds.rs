//! What a turn and a client may cost, counted in steps, turns and bytes.

use crate::client::stream_config;
use crate::world::{SECOND, World};
use ringbolt_streams::{AccountLimits, Incident, Reach, Sizes};
use serde_json::{Value, json};

fn large(config: Value, count: usize, subjects: usize) -> World {
    let mut world = World::new(0);
    world.settings.sizes = Sizes::default();
    let mut world = world.having(config);
    world.fill("S", count, subjects);
    world
}

/// Reported against nats-server as #7450.
#[test]
fn a_large_removal_blocks_no_other_stream_and_finishes_after_a_kill() {
    for (words, body, left) in [
        ("PURGE", json!({ "filter": "S.*", "keep": 10 }), json!(10)),
        ("UPDATE", stream_config("S", json!({ "max_msgs": 5 })), json!(5)),
        ("DELETE", json!({}), Value::Null),
    ] {
        let mut world = large(json!({}), 200_000, 200_000);
        world.create("T", json!({}));
        world.steps_max = 0;
        world.call(&format!("STREAM.{words}.S"), body);
        while world.gauge(|gauges| gauges.messages) == 200_000 {
            assert!(world.step());
        }
        let inbox = world.send("T.a", "", "");
        assert!((0..16).any(|_| world.step() && !world.take(&inbox).is_empty()), "{words}");
        assert!(
            world.shards[0].memory_bytes() > 1 << 20 && world.steps_max < 15_000,
            "{words}: {}",
            world.steps_max
        );
        world.crash();
        assert_eq!(world.state("S")["messages"], left);
    }
}

/// Reported against nats-server as #2706.
#[test]
fn interior_deletes_cost_no_time_or_memory() {
    let mut world = large(json!({ "max_msgs_per_subject": 1 }), 0, 1);
    for round in 0..100 {
        world.publish(&format!("S.stays{round}"), "", "");
        world.fill("S", 2000, 1);
    }
    world.crash();
    world.settle();
    world.steps_max = 0;
    assert_eq!(world.state("S")["num_deleted"], 199_999);
    assert!(world.steps_max < 1000 && world.shards[0].memory_bytes() < 256 << 10);
}

/// Reported against nats-server as #4221.
#[test]
fn a_key_is_found_in_one_turn_and_a_consumer_may_have_many_filters() {
    let mut world = large(json!({}), 100_000, 100_000);
    (world.turns, world.steps_max) = (0, 0);
    assert_eq!(world.ask("$JS.API.DIRECT.GET.S.S.7", "", "")[0].header("Nats-Sequence"), Some("8"));
    assert!(world.turns == 1 && world.steps_max < 64);
    let filters: Vec<String> = (0..15_000).map(|number| format!("S.{}", 5 * number)).collect();
    assert_eq!(world.consume("S", json!({ "filter_subjects": filters }))["num_pending"], 15_000);
    assert!(world.turns < 40);
}

#[test]
fn a_stalled_disk_pauses_clients_and_refuses_nothing() {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = 1 << 20;
    let mut world = world.having(json!({}));
    world.is_stalled = true;
    world.fill("S", 50_000, 1);
    let calls: Vec<String> = (0..5000).map(|_| world.call("STREAM.INFO.S", json!({}))).collect();
    world.settle();
    assert!(world.shards[0].memory_bytes() < 1 << 20 && world.paused.len() > 50_000);
    world.is_stalled = false;
    world.settle();
    assert_eq!(world.state("S")["messages"], 50_000);
    assert!(calls.iter().all(|inbox| world.take(inbox)[0].json()["error"].is_null()));
    assert_eq!((world.bus.slowed_down, &world.bus.incidents[..]), (0, &[][..]));
}

#[test]
fn a_host_that_pauses_no_client_is_asked_to_slow_them_down_and_the_excess_is_refused() {
    let mut world = World::new(0);
    world.bus.has_defaults = true;
    world.settings.memory_bytes_max = 1 << 20;
    let mut world = world.having(json!({}));
    world.is_stalled = true;
    world.fill("S", 50_000, 1);
    assert_eq!(world.publish("S.a", "", ""), 10167);
    (0..5000).for_each(|_| drop(world.call("STREAM.INFO.S", json!({}))));
    assert!(world.shards[0].memory_bytes() < 1 << 20 && world.bus.incidents.contains(&Incident::Refused));
    assert!(world.bus.slowed_down > 0);
    world.is_stalled = false;
    world.settle();
    assert!(world.publish("S.a", "", "") < 10_000);
}

#[test]
fn a_stream_that_has_all_the_memory_can_be_emptied() {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = 1 << 20;
    let mut world = world.having(json!({ "storage": "memory", "retention": "workqueue" }));
    let payload = "x".repeat(1000);
    assert_eq!((1..1000).map(|_| world.publish("S.a", "", &payload)).max(), Some(10023));
    world.consume("S", json!({}));
    world.pull("S", 100).iter().for_each(|sent| drop(world.ask(&sent.reply, "", "")));
    assert!(world.publish("S.a", "", &payload) < 1000);
}

#[test]
fn the_limit_of_an_account_counts_what_other_shards_store() {
    let mut world = World::new(0);
    world.bus.limits = Some(AccountLimits { max_storage: 1500, ..AccountLimits::NONE });
    world.start(2);
    for (name, answer) in [("S", 1), ("T", 10002)] {
        world.create(name, json!({}));
        world.pass(SECOND);
        assert_eq!(world.publish(&format!("{name}.a"), "", &"x".repeat(1000)), answer);
    }
}

#[test]
fn who_does_not_read_is_sent_nothing_and_looked_at_seldom() {
    let mut world = large(json!({}), 100, 1);
    world.bus.reaches.insert("out".to_owned(), Reach::Full);
    world.consume("S", json!({ "deliver_subject": "out" }));
    world.turns = 0;
    world.pass(10 * SECOND);
    assert!(world.take("out").is_empty() && world.turns < 200);
    world.bus.reaches.clear();
    world.pass(SECOND / 5);
    assert_eq!(world.take("out").len(), 100);
}

#[test]
fn a_long_pattern_is_not_compared_with_every_message() {
    let (mut world, pattern) = (large(json!({}), 50_000, 1), format!("{}.*", "a".repeat(60_000)));
    world.turns = 0;
    let name = "Nats-Expected-Last-Subject-Sequence";
    assert_eq!(world.publish("S.a", &format!("{name}: 1\r\n{name}-Subject: {pattern}"), ""), 10071);
    assert_eq!(world.api("STREAM.MSG.GET.S", json!({ "next_by_subj": pattern }))["error"]["code"], 404);
    assert!(world.turns < 5, "{}", world.turns);
}

#[test]
fn no_stream_copies_its_own_copies() {
    let mut world = World::with(json!({ "sources": [{ "name": "T", "filter_subject": "T.>" }] }));
    for (filter, is_cycle) in [("T.a", true), ("", true), ("S.>", false)] {
        let config = stream_config("T", json!({ "sources": [{ "name": "S", "filter_subject": filter }] }));
        assert_eq!(
            world.api("STREAM.CREATE.T", config)["error"]["description"] == "detected cycle",
            is_cycle
        );
    }
}

#[test]
fn acknowledgements_do_not_use_up_the_log_that_a_purge_of_a_full_disk_needs() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({}));
    world.disk.capacity = Some(600 << 10);
    while world.publish("S.a", "", &"x".repeat(3000)) < 10_000 {}
    let sent = world.pull("S", 1).remove(0);
    for _ in 0..200 {
        world.ask(&sent.reply, "", "");
        world.pass(SECOND);
    }
    world.must("STREAM.PURGE.S", json!({}));
    world.pass(2 * SECOND);
    assert!((1..10_000).contains(&world.publish("S.a", "", "")));
}

#[test]
fn gets_that_are_not_read_keep_no_message_out() {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = 4 << 20;
    let mut world = world.having(json!({}));
    world.fill("S", 1, 1);
    world.bus.reaches.insert("deaf".to_owned(), Reach::Full);
    (0..9000).for_each(|_| world.send_from("deaf", "$JS.API.DIRECT.GET.S", "", br#"{"seq":1,"batch":9}"#));
    assert_eq!((world.publish("S.a", "", ""), &world.state("S")["messages"]), (2, &json!(2)));
}

#[test]
fn an_account_that_may_store_little_holds_little() {
    let mut world = World::new(0);
    world.settings.memory_bytes_max = 16 << 20;
    world.bus.limits = Some(AccountLimits { max_storage: 100_000, max_memory: 0, ..AccountLimits::NONE });
    let mut world = world.having(json!({ "max_msgs": 1 }));
    world.consume("S", json!({ "max_waiting": 4096, "filter_subject": "none" }));
    for number in 0..80_000 {
        world.send_from("", "S.a", &format!("Nats-Msg-Id: {number}"), b"");
        if number % 20 == 0 {
            world.send_from(&"r".repeat(4000), "$JS.API.CONSUMER.MSG.NEXT.S.C", "", b"");
            world.settle();
        }
    }
    assert!(world.shards[0].memory_bytes() < 3 << 20);
}

#[test]
fn a_purge_of_everything_does_not_tell_each_consumer_of_each_message() {
    let mut world = large(json!({}), 20_000, 1);
    (0..200).for_each(|number| drop(world.consume("S", json!({ "durable_name": format!("C{number}") }))));
    world.turns = 0;
    assert_eq!(world.must("STREAM.PURGE.S", json!({}))["purged"], 20_000);
    assert!(world.turns < 30, "{}", world.turns);
    world.check();
}

#[test]
fn dead_letters_that_are_not_stored_stay_and_do_not_stop_their_group() {
    let mut world = large(json!({ "retention": "workqueue" }), 10, 1);
    world.consume("S", json!({ "deliver_subject": "$GROUP.g", "max_deliver": 1, "max_ack_pending": 2 }));
    world.pass(200 * SECOND);
    assert_eq!((world.take("$GROUP.g").len(), world.sequences("S").len()), (10, 10));
}

#[test]
fn a_host_without_typed_results_confirms_dead_letters_by_routing_their_acks() {
    let mut world = large(json!({ "retention": "workqueue" }), 1, 1);
    world.bus.has_defaults = true;
    world.consume("S", json!({ "deliver_subject": "$GROUP.g", "max_deliver": 1 }));
    world.pass(200 * SECOND);
    let reply = world.take("$GROUP.g").remove(0).reply;
    world.ask(&reply, "", r#"{"stream":"LETTERS","seq":1}"#);
    world.pass(SECOND);
    assert_eq!(world.sequences("S").len(), 0);
}

#[test]
fn a_message_costs_little_however_many_wildcard_consumers_it_misses() {
    let count = if ringbolt_testkit::is_long() { 100_000 } else { 20_000 };
    let mut world = World::new(0);
    (world.settings.sizes, world.settings.memory_bytes_max) = (Sizes::default(), 1 << 30);
    let mut world = world.having(json!({ "subjects": ["S.>"], "retention": "interest" }));
    for number in 0..count {
        let filter = if number % 2 == 0 { format!("S.{number}.>") } else { format!("S.*.{number}") };
        world.consume("S", json!({ "durable_name": format!("C{number}"), "filter_subject": filter }));
    }
    world.publish("S.10.11", "", "before");
    world.checkpoint();
    world.crash();
    world.settle();
    world.steps_max = 0;
    world.publish("S.10.13", "", "after");
    assert!(world.steps_max < 500, "{}", world.steps_max);
    let pending = [10, 11, 12, 13]
        .map(|number| world.api(&format!("CONSUMER.INFO.S.C{number}"), json!({}))["num_pending"].take());
    assert_eq!((json!(pending), &world.state("S")["consumer_count"]), (json!([2, 1, 0, 1]), &json!(count)));
}
