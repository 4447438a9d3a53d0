//! Consumers that have one message in flight per key.

use crate::client::consumer_config;
use crate::world::{SECOND, Sent, World};
use ringbolt_streams::Streams;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

fn ordered(by: &str, mut config: Value) -> Value {
    config["metadata"] = json!({ "ringbolt.ordered_by": by });
    config
}

fn counts(world: &mut World) -> [u64; 3] {
    let info = world.consumer("S");
    [&info["num_pending"], &info["num_ack_pending"], &info["ack_floor"]["stream_seq"]]
        .map(|count| count.as_u64().expect("a count"))
}

#[test]
fn a_retry_blocks_only_its_key_and_max_deliver_releases_it() {
    let mut world = World::with(json!({}));
    world.consume("S", ordered("subject", json!({ "max_deliver": 2 })));
    world.fill("S", 6, 2);
    let first = world.pull("S", 9);
    assert_eq!(
        (Vec::from_iter(first.iter().map(Sent::sequence)), counts(&mut world)),
        (vec![1, 2], [4, 2, 0])
    );
    assert!(first[1].reply.ends_with(".4"), "{first:?}");
    world.ask(&first[0].reply, "", "-NAK 5s");
    world.ask(&first[1].reply, "", "+ACK");
    assert_eq!(world.pulled("S"), [4]);
    world.pass(6 * SECOND);
    let again = world.pull("S", 9).remove(0);
    world.ask(&first[0].reply, "", "+ACK");
    assert!(again.sequence() == 1 && world.pulled("S").is_empty(), "an older delivery does not free the key");
    world.ask(&again.reply, "", "-NAK");
    assert_eq!((world.pulled("S"), counts(&mut world)), (vec![3], [2, 2, 2]));
}

#[test]
fn a_hot_key_neither_stalls_the_others_nor_costs_much_memory() {
    let mut world = World::with(json!({}));
    world.fill("S", 10_000, 1);
    let last = world.publish("S.cold", "", "");
    world.consume("S", ordered("subject", json!({ "max_ack_pending": 2 })));
    world.checkpoint();
    let memory = |world: &World| world.shards.iter().map(Streams::memory_bytes).sum::<usize>();
    let before = memory(&world);
    assert_eq!(world.pulled("S"), [1, last]);
    world.checkpoint();
    assert!(memory(&world) < before + 4 * 10_000, "{before} has grown to {}", memory(&world));
    assert_eq!(counts(&mut world), [9999, 2, 0]);
}

#[test]
fn purges_and_deletions_free_the_key_of_a_push_consumer() {
    let mut world = World::with(json!({}));
    (0..5).for_each(|_| _ = world.publish("S.a", "Key: k", ""));
    (0..2).for_each(|_| _ = world.publish("S.a", "Other: k", ""));
    world.consume("S", ordered("header:Key", json!({ "deliver_subject": "d" })));
    let pushed = |world: &mut World| Vec::from_iter(world.take("d").iter().map(Sent::sequence));
    assert_eq!(pushed(&mut world), [1, 6, 7]);
    world.must("STREAM.PURGE.S", json!({ "seq": 3 }));
    assert_eq!(pushed(&mut world), [3]);
    world.must("STREAM.MSG.DELETE.S", json!({ "seq": 4 }));
    world.must("STREAM.MSG.DELETE.S", json!({ "seq": 3 }));
    assert_eq!((pushed(&mut world), counts(&mut world)), (vec![5], [0, 3, 4]));
}

#[test]
fn invalid_and_changed_orders_are_refused() {
    let mut world = World::with(json!({}));
    world.consume("S", ordered("subject", json!({})));
    for (config, why) in [
        (ordered("key", json!({})), "subject or header:NAME"),
        (ordered("subject", json!({ "ack_policy": "all" })), "explicit"),
        (ordered("subject", json!({ "replay_policy": "original" })), "instant"),
        (ordered("header:Key", json!({})), "can not be updated"),
        (json!({}), "can not be updated"),
        (json!({ "metadata": { "ringbolt.prefetch": "1" } }), "durable group"),
    ] {
        let answer = world.api("CONSUMER.CREATE.S.C", consumer_config("S", config));
        assert!(answer["error"]["description"].as_str().is_some_and(|text| text.contains(why)), "{answer}");
    }
}

#[test]
fn no_key_goes_back_through_crashes_and_updates() {
    for seed in ringbolt_testkit::seeds::range(8) {
        let mut world =
            World::new(seed).having(json!({ "retention": (["limits", "workqueue"][seed as usize % 2]) }));
        world.turn_steps = [7, 4096][seed as usize / 2 % 2];
        let config = |pending| {
            ordered(
                "header:Key",
                json!({ "deliver_subject": "d", "ack_wait": 3600 * SECOND, "max_ack_pending": pending }),
            )
        };
        world.consume("S", config(3));
        let (mut held, mut latest) = (BTreeMap::<String, Sent>::new(), BTreeMap::new());
        let mut unseen = BTreeSet::new();
        for round in 0..400 {
            match if round < 200 { world.dice.below(16) } else { [0, 15, 15, 15][round % 4] } {
                0 => {
                    world.pass(SECOND);
                    check_deliveries(&mut world, &mut held, &mut latest, &mut unseen);
                    held.clear();
                    world.jump(3601 * SECOND);
                    world.settle();
                }
                1 => {
                    world.kill();
                    check_deliveries(&mut world, &mut held, &mut latest, &mut unseen);
                    world.start(1);
                }
                2 => _ = world.consume("S", config(2 + round % 3)),
                3..8 => {
                    let header = format!("Key: {}", world.dice.below(4));
                    unseen.insert(world.publish("S.a", &header, ""));
                }
                _ => {
                    if let Some((_, job)) = held.pop_first() {
                        let words = if round < 200 && world.dice.below(4) == 0 { "-NAK" } else { "+ACK" };
                        world.send_from("", &job.reply, "", words.as_bytes());
                    }
                    let steps = if round < 200 { world.dice.below(8) } else { 1000 };
                    world.steps(steps);
                }
            }
            check_deliveries(&mut world, &mut held, &mut latest, &mut unseen);
        }
        world.check();
        assert!(unseen.is_empty(), "seed {seed}: {unseen:?} were not delivered");
    }
}

fn check_deliveries(
    world: &mut World,
    held: &mut BTreeMap<String, Sent>,
    latest: &mut BTreeMap<String, u64>,
    unseen: &mut BTreeSet<u64>,
) {
    for job in world.take("d") {
        let key = job.header("Key").expect("a key").to_owned();
        unseen.remove(&job.sequence());
        assert!(latest.insert(key.clone(), job.sequence()) <= Some(job.sequence()), "out of order: {job:?}");
        let other = held.insert(key, job);
        assert!(other.is_none(), "two live deliveries: {other:?}");
    }
}
