//! Streams that are much larger than their cache, and what their checkpoints cost.

use crate::client::Contents;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_protocol::subject::covers;
use ringbolt_streams::{FileKind, Sizes, Tag};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};
use std::collections::BTreeMap;

fn with_small_cache(config: Value) -> World {
    let mut world = World::new(0);
    world.settings.sizes =
        Sizes { checkpoint_bytes: 2 << 20, cache_bytes_max: 256 << 10, ..Sizes::default() };
    world.having(config)
}

fn matching(model: &Contents, filter: &str) -> Vec<u64> {
    model.iter().filter(|(_, (subject, _))| covers(filter, subject)).map(|(&sequence, _)| sequence).collect()
}

fn keep(model: &mut Contents, filter: &str, count: usize) {
    matching(model, filter).iter().rev().skip(count).for_each(|sequence| drop(model.remove(sequence)));
}

/// Compares gets and a new consumer with the model.
fn query(world: &mut World, model: &Contents, filter: &str, from: u64) {
    let all = matching(model, filter);
    let later: Vec<u64> = all.iter().copied().filter(|&sequence| sequence >= from).collect();
    let mut get = |request| world.api("STREAM.MSG.GET.S", request)["message"].take();
    assert_eq!(get(json!({ "last_by_subj": filter }))["seq"], json!(all.last()));
    let next = get(json!({ "next_by_subj": filter, "seq": from }));
    assert_eq!(next["seq"], json!(later.first()));
    assert_eq!(get(json!({ "start_time": next["time"] })), next);
    let lasts: BTreeMap<&String, u64> = all.iter().map(|sequence| (&model[sequence].0, *sequence)).collect();
    let (mut config, mut wanted) = world.dice.pick(&[
        (json!({ "deliver_policy": "by_start_sequence", "opt_start_seq": from }), later),
        (json!({ "deliver_policy": "last_per_subject" }), lasts.into_values().collect()),
    ]);
    config["filter_subject"] = filter.into();
    wanted.sort_unstable();
    world.api("CONSUMER.DELETE.S.C", json!({}));
    assert_eq!(world.consume("S", config)["num_pending"], wanted.len());
    let batch = 1 + world.dice.below(wanted.len().clamp(1, 40));
    assert!(
        world.pull("S", batch as u64).iter().map(|sent| sent.sequence()).eq(wanted.into_iter().take(batch))
    );
}

fn run_against_model(seed: u64) {
    let (mut world, mut model, mut last) = (World::new(seed), Contents::new(), 0);
    world.settings.sizes.chunk_bytes = world.dice.pick(&[16, 64, 512]);
    world.turn_steps = world.dice.pick(&[1, 40, 10_000]);
    let (limit, subjects) = (world.dice.pick(&[1, 7, 130, 1 << 30]), world.dice.pick(&[2, 12, 300]));
    let mut world = world
        .having(json!({ "max_msgs_per_subject": limit, "republish": { "src": "S.>", "dest": "out.>" } }));
    let subject = |number: usize| format!("S.{}.{number}", number % 3);
    for _ in 0..80 {
        let (literal, from) =
            (subject(world.dice.below(subjects)), 1 + world.dice.below(last as usize + 1) as u64);
        let filter = world.dice.pick(&[">", "S.1.*", &literal, &literal]);
        match world.dice.below(16) {
            0 => world.crash(),
            1..4 => world.jump(31 * SECOND),
            4 => {
                let count = world.dice.below(20);
                world.must("STREAM.PURGE.S", json!({ "filter": filter, "keep": count }));
                keep(&mut model, filter, count);
            }
            5 => {
                for sequence in matching(&model, filter).iter().rev().take(6) {
                    world.must("STREAM.MSG.DELETE.S", json!({ "seq": sequence }));
                    model.remove(sequence);
                }
            }
            6..10 => query(&mut world, &model, filter, from),
            _ => {
                for _ in 0..world.dice.below(100) {
                    let (subject, steps) = (subject(world.dice.below(subjects)), world.dice.below(4));
                    let expected = matching(&model, &subject).pop().unwrap_or(0);
                    let header = world
                        .dice
                        .one_in(4)
                        .then(|| format!("Nats-Expected-Last-Subject-Sequence: {expected}"));
                    last += 1;
                    world.send_from("", &subject, &header.unwrap_or_default(), last.to_string().as_bytes());
                    model.insert(last, (subject.clone(), last.to_string()));
                    keep(&mut model, &subject, limit);
                    world.steps(steps);
                }
                world.settle();
            }
        }
        world.check();
    }
    world.crash();
    assert_eq!(world.contents("S"), model);
}

#[test]
fn searches_counts_and_limits_agree_with_a_model_while_pages_come_and_go() {
    for seed in seeds::range(16) {
        assert!(std::panic::catch_unwind(|| run_against_model(seed)).is_ok(), "RINGBOLT_SEED={seed}");
    }
}

#[test]
fn memory_does_not_grow_with_the_number_of_messages() {
    let mut world = with_small_cache(json!({}));
    let memory = [5, 25].map(|rounds| {
        (0..rounds).for_each(|_| world.fill("S", 10_000, 100));
        world.checkpoint();
        world.shards[0].memory_bytes()
    });
    assert!(memory[1] < memory[0] + (128 << 10) && memory[1] < 512 << 10, "{memory:?}");
    assert_eq!(world.must("STREAM.PURGE.S", json!({}))["purged"], 300_000);
    assert_eq!(world.gauge(|gauges| gauges.cold_reads), 0, "a complete purge reads nothing");
    assert_eq!(world.disk.of(FileKind::Segment), [], "its space is freed at once");
    world.pass(100 * SECOND);
    assert!(world.disk.used() < 4 << 20, "an idle log shrinks: {}", world.disk.used());
    assert_eq!(world.publish("S.a", "", ""), 300_001);
    world.crash();
    assert_eq!(world.sequences("S"), [300_001]);
}

#[test]
fn a_quiet_stream_beside_a_busy_one_does_not_keep_a_chunk_per_message() {
    let mut world = World::with(json!({}));
    world.create("BUSY", json!({}));
    for _ in 0..300 {
        world.fill("S", 1, 1);
        world.fill("BUSY", 120, 1);
        world.checkpoint();
    }
    let before = world.shards[0].memory_bytes();
    assert_eq!(world.must("STREAM.PURGE.S", json!({}))["purged"], 300);
    let freed = before - world.shards[0].memory_bytes();
    assert!(freed < 16 << 10, "{freed}");
}

#[test]
fn a_checkpoint_writes_only_changes_and_in_short_turns() {
    let mut world = with_small_cache(json!({ "max_msgs_per_subject": 1 }));
    world.fill("S", 60_000, 60_000);
    world.checkpoint();
    let written = [(); 3].map(|()| {
        world.disk.written_bytes.clear();
        world.publish("S.7", "", "changed");
        world.checkpoint();
        world.disk.written_bytes[&FileKind::State]
    });
    assert!(written[1..] == [4096; 2] && world.steps_max < 20_000, "{written:?} {}", world.steps_max);
}

#[test]
fn a_stream_that_changes_during_a_long_checkpoint_is_saved_consistently() {
    let mut world = with_small_cache(json!({ "max_msgs_per_subject": 1, "max_msgs": 20_000 }));
    (world.turn_steps, world.settings.sizes.checkpoint_bytes) = (500, 256 << 10);
    let id = world.shards[0].find("A", "S").expect("the stream");
    for _ in 0..4 {
        world.crash();
        for _ in 0..1000 {
            for key in [(); 12].map(|()| world.dice.below(40_000)) {
                world.send_from(
                    "",
                    &format!("S.{key}"),
                    &format!("Nats-Msg-Id: {}", world.dice.0 ^ key as u64),
                    b"",
                );
            }
            world.steps(3);
        }
        world.settle();
        let before = world.describe(id);
        assert!(world.gauge(|gauges| gauges.checkpoints) > 2);
        world.crash();
        assert!(world.describe(id) == before);
        world.check();
    }
}

#[test]
fn wildcard_consumers_are_counted_by_subject_and_not_again_after_a_restart() {
    let mut world = with_small_cache(json!({}));
    world.fill("S", 100_000, 200);
    let middle =
        json!({ "filter_subject": "*.7", "deliver_policy": "by_start_sequence", "opt_start_seq": 50_001 });
    assert_eq!(world.consume("S", middle)["num_pending"], 250);
    world.stop();
    world.start(1);
    world.steps_max = 0;
    assert_eq!(world.consumer("S")["num_pending"], 250);
    assert_eq!(
        world.consume("S", json!({ "durable_name": "D", "filter_subject": "*.7" }))["num_pending"],
        500
    );
    assert!(world.gauge(|gauges| gauges.cold_reads) == 0 && world.steps_max < 2000, "{}", world.steps_max);
}

#[test]
fn a_search_for_a_rare_subject_skips_the_pages_that_an_earlier_search_has_read() {
    let mut world = with_small_cache(json!({}));
    let rare = |world: &mut World| ["S.x", "S.y"].map(|subject| world.publish(subject, "", ""));
    rare(&mut world);
    world.fill("S", 200_000, 100);
    let wanted = rare(&mut world);
    // A subject lists its newest messages, which need no search.
    (0..200).for_each(|_| _ = rare(&mut world));
    world.checkpoint();
    let reads = [("S.x", wanted[0]), ("S.y", wanted[1])].map(|(subject, sequence)| {
        let before = world.gauge(|gauges| gauges.cold_reads);
        let answer = world.must("STREAM.MSG.GET.S", json!({ "next_by_subj": subject, "seq": 3 }));
        assert_eq!(answer["message"]["seq"], sequence);
        world.gauge(|gauges| gauges.cold_reads) - before
    });
    println!("disk reads without and with Bloom filters: {reads:?}");
    assert!(reads[1] * 8 < reads[0]);
    world.check();
}

#[test]
fn many_cold_gets_all_complete_with_a_tiny_cache() {
    let mut world = World::with(json!({}));
    world.fill("S", 5000, 1);
    world.checkpoint();
    for _ in 0..2000 {
        let request = json!({ "seq": 1 + world.dice.below(5000) }).to_string();
        world.send_from("got", "$JS.API.DIRECT.GET.S", "", request.as_bytes());
    }
    world.settle();
    assert_eq!(world.take("got").iter().filter(|sent| sent.payload.starts_with("message")).count(), 2000);
    assert!(world.gauge(|gauges| gauges.cold_reads) <= 2 * 2000);
}

#[test]
fn the_next_flush_does_not_wait_until_the_last_is_applied() {
    let mut world = with_small_cache(json!({}));
    world.turn_steps = 10;
    (0..1000).for_each(|_| world.send_from("", "S.a", "", b""));
    while world.gauge(|gauges| gauges.messages) == 0 {
        world.step();
    }
    world.send("S.a", "", "");
    world.step();
    assert!(world.bus.flying.iter().any(|(_, operation)| operation.tag == Tag::Flush(0)));
    assert!(world.gauge(|gauges| gauges.messages) < 1000);
}

#[test]
fn a_delayed_message_is_redelivered_when_due_across_restarts() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({ "ack_wait": SECOND }));
    world.fill("S", 1, 1);
    let reply = world.pull("S", 1).remove(0).reply;
    world.pass(100 * MILLISECOND);
    world.ask(&reply, "", &format!("-NAK {}", json!({ "delay": 3600 * SECOND })));
    // The first start finds the delay in the log, and the others in a checkpoint.
    for _ in 0..3 {
        world.crash();
        world.pass(1199 * SECOND);
        assert_eq!(world.pulled("S"), [0; 0]);
    }
    world.pass(4 * SECOND);
    assert_eq!(world.pulled("S"), [1]);
}

#[test]
fn a_crash_while_the_log_shrinks_leaves_a_store_that_opens() {
    for count in [16, 20, 36, 40] {
        let mut world = World::new(0);
        world.settings.sizes.checkpoint_bytes = 1 << 20;
        let mut world = world.having(json!({ "persist_mode": "async" }));
        for _ in 0..count {
            world.publish("S.a", "", "x");
        }
        world.kill();
        world.disk.keep_sectors(|write, _| write > 0);
        world.start(1);
        assert_eq!(world.findings, [""; 0]);
        for _ in 0..4 {
            world.jump(61 * SECOND);
            while world.step() {
                let mut other = World::new(1);
                other.disk = world.disk.clone();
                other.start(1);
            }
        }
    }
}

#[test]
fn a_get_finds_a_key_that_is_overwritten_while_it_waits_for_the_disk() {
    let mut bad = vec![];
    for body in [json!({"last_by_subj":"S.k.*"}), json!({"multi_last":["S.k.a"]})] {
        let mut world = World::with(json!({ "max_msgs_per_subject": 1 }));
        world.publish("S.k.a", "", "old");
        world.fill("S", 2000, 2000);
        world.stop();
        world.start(1);
        world.settle();
        let inbox = world.call("DIRECT.GET.S", body.clone());
        if body["multi_last"].is_null() {
            world.steps(6);
        }
        world.send("S.k.a", "", "new");
        world.settle();
        let got = world.take(&inbox);
        if got[0].payload.is_empty() {
            bad.push((body, got[0].headers.clone()));
        }
    }
    assert!(bad.is_empty(), "{bad:?}");
}
