//! Batches, counters and message schedules on one server, with crashes.

use crate::crashes::at_every_step;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::{AccountLimits, Time};
use ringbolt_testkit::seeds;
use serde_json::{Value, json};

pub fn batch_headers(id: usize, sequence: usize, count: usize) -> String {
    let commit = if sequence == count { "\r\nNats-Batch-Commit: 1" } else { "" };
    format!("Nats-Batch-Id: {id}\r\nNats-Batch-Sequence: {sequence}{commit}")
}

pub fn schedule_headers(pattern: &str, target: &str) -> String {
    format!("Nats-Schedule: {pattern}\r\nNats-Schedule-Target: {target}")
}

/// Returns the inbox of the commit.
fn send_batch(world: &mut World, id: usize, count: usize) -> String {
    let mut inbox = String::new();
    for n in 1..=count {
        inbox = world.send(&format!("S.{n}"), &batch_headers(id, n, count), format!("{id:400}"));
    }
    inbox
}

fn count_on(world: &mut World, subject: &str) -> usize {
    world.contents("S").values().filter(|(own, _)| own == subject).count()
}

#[test]
fn a_crash_at_any_step_leaves_all_of_a_batch_or_none() {
    let begin = |world: &mut World| {
        world.create("S", json!({ "allow_atomic": true }));
        world.turn_steps = 100;
        // It exceeds a log file, and starts a checkpoint.
        send_batch(world, 0, 120)
    };
    at_every_step(begin, |world, is_answered| {
        let count = world.sequences("S").len();
        assert!(count == 120 || count == 0 && !is_answered, "{count} messages");
    });
}

#[test]
fn readers_never_see_a_part_of_a_batch() {
    for storage in ["file", "memory"] {
        let mut world = World::with(json!({ "allow_atomic": true, "storage": storage }));
        send_batch(&mut world, 0, 30);
        world.settle();
        world.turn_steps = 40;
        let commits: Vec<String> = (1..6).map(|id| send_batch(&mut world, id, 30)).collect();
        let mut reads = Vec::new();
        while world.take(&commits[4]).is_empty() {
            reads.push(world.call("DIRECT.GET.S", json!({ "multi_last": ["S.1", "S.30"] })));
            reads.push(world.call("DIRECT.GET.S", json!({ "last_by_subj": "S.*" })));
            assert!(world.step());
        }
        world.settle();
        for pair in reads.chunks(2) {
            let (both, last) = (world.take(&pair[0]), world.take(&pair[1]));
            assert!(both.len() == 3 && both[0].payload == both[1].payload, "{both:?}");
            assert_eq!(last[0].header("Nats-Subject"), Some("S.30"));
        }
    }
}

#[test]
fn uncommitted_batches_are_limited_and_time_out() {
    let mut world = World::with(json!({ "allow_atomic": true }));
    let open = |world: &mut World, id| world.publish("S.a", &batch_headers(id, 1, 2), "");
    assert!((0..50).all(|id| open(&mut world, id) == 0));
    assert_eq!(open(&mut world, 50), 10210);
    world.pass(11 * SECOND);
    assert_eq!(world.take("$JS.EVENT.ADVISORY.STREAM.BATCH_ABANDONED.S").len(), 50);
    assert_eq!(world.publish("S.a", &batch_headers(0, 2, 2), ""), 10176);
    world.bus.limits = Some(AccountLimits { max_storage: 20_000, ..AccountLimits::NONE });
    send_batch(&mut world, 0, 100);
    world.settle();
    assert_eq!(world.state("S")["messages"], 0, "the account's limit counts the whole batch");
}

#[test]
fn a_fast_batch_stores_nothing_after_a_refused_message() {
    let begin = |world: &mut World| {
        world.create("S", json!({ "allow_batched": true }));
        for n in 1..=200 {
            let lines = if n == 20 { "Nats-Expected-Last-Sequence: 1" } else { "" };
            world.send_from(&format!("f.id.500.fail.{n}.{}.$FI", u8::from(n > 1)), "S.a", lines, &[0; 400]);
        }
        "f.id.500.fail.20.1.$FI".to_owned()
    };
    at_every_step(begin, |world, is_answered| {
        let count = world.sequences("S").len();
        assert!(count == 19 || count < 19 && !is_answered, "{count} messages");
    });
}

#[test]
fn counters_stay_exact_across_crashes_and_evictions() {
    for seed in seeds::range(4) {
        let limit = [1, -1][seed as usize % 2];
        let mut world =
            World::new(seed).having(json!({ "allow_msg_counter": true, "max_msgs_per_subject": limit }));
        world.turn_steps = [30, 10_000][seed as usize / 2 % 2];
        for round in 0..4 {
            // Each increment is sent before and after a crash, and its id makes it count once.
            for crashes in [true, false] {
                for n in 0..300 {
                    world.send(
                        &format!("S.{}", n % 100),
                        &format!("Nats-Incr: 2\r\nNats-Msg-Id: {round}.{n}"),
                        "",
                    );
                    world.steps((n % 20 == 0).into());
                }
                if crashes { world.crash() } else { world.checkpoint() }
            }
        }
        for n in 0..100 {
            assert_eq!(
                world.ask(&format!("S.{n}"), "Nats-Incr: 0", "")[0].json()["val"],
                "24",
                "seed {seed}"
            );
        }
        world.check();
    }
}

#[test]
fn a_crash_at_any_step_neither_loses_nor_repeats_a_firing() {
    let begin = |world: &mut World| {
        world.create(
            "S",
            json!({ "allow_msg_schedules": true, "republish": { "src": "S.c", "dest": "fired" } }),
        );
        let at = format!("@at {}", Time(world.clock.unix + 3600 * SECOND));
        for (pattern, target) in [(&*at, "S.a"), ("@every 1h", "S.b"), ("@hourly", "S.c")] {
            world.publish(&format!("{target}.schedule"), &schedule_headers(pattern, target), "");
        }
        world.pass(3599 * SECOND);
        assert_eq!(world.sequences("S"), [1, 2, 3]);
        world.turn_steps = 10;
        world.jump(SECOND);
        "fired".to_owned()
    };
    at_every_step(begin, |world, _| {
        for expected in [[1, 1, 1, 0], [1, 2, 2, 0]] {
            world.pass(3000 * SECOND);
            assert_eq!(["S.a", "S.b", "S.c", "S.a.schedule"].map(|own| count_on(world, own)), expected);
        }
    });
}

#[test]
fn missed_times_fire_once_after_an_outage_or_a_shortage() {
    let mut world = World::with(json!({ "allow_msg_schedules": true }));
    world.publish("S.schedule", &schedule_headers("@every 1m", "S.a"), "");
    world.stop();
    world.jump(600 * SECOND);
    for _ in 0..3 {
        world.crash();
        world.pass(SECOND);
        assert_eq!(count_on(&mut world, "S.a"), 1);
    }
    world.bus.limits = Some(AccountLimits { max_storage: 1, ..AccountLimits::NONE });
    world.pass(180 * SECOND);
    assert_eq!(count_on(&mut world, "S.a"), 1);
    world.bus.limits = None;
    world.pass(SECOND);
    assert_eq!(count_on(&mut world, "S.a"), 2);
}

#[test]
fn an_ended_schedule_does_not_fire() {
    for crashes in [false, true] {
        let mut world = World::with(json!({ "allow_msg_schedules": true }));
        for n in 1..=5 {
            world.publish(&format!("S.{n}"), &schedule_headers("@every 1m", "S.a"), "");
        }
        world.must("STREAM.MSG.DELETE.S", json!({ "seq": 1 }));
        world.must("STREAM.PURGE.S", json!({ "filter": "S.2" }));
        world.publish("S.3", "", "");
        world.publish("S.other", "Nats-Schedule-Next: purge\r\nNats-Scheduler: S.4", "");
        crashes.then(|| world.crash());
        world.settle();
        // The last is overwritten in the turn in which it is due.
        world.jump(60 * SECOND);
        world.send("S.5", "", "");
        world.pass(200 * SECOND);
        assert_eq!(count_on(&mut world, "S.a"), 0);
    }
}

const LINES: &str = "Nats-Incr: -12;Nats-Incr: 3;Nats-Counter-Sources: {\"a\":{\"b\":\"1\"}};Nats-Msg-Id: 1;\
    Nats-Batch-Id: a\r\nNats-Batch-Sequence: 1;Nats-Batch-Id: a\r\nNats-Batch-Sequence: 2;\
    Nats-Batch-Commit: 1;Nats-Batch-Commit: eob;Nats-Rollup: sub;Nats-Expected-Last-Subject-Sequence: 0;\
    Nats-Schedule: 1-9/2,30 * * ? jan-dec *\r\nNats-Schedule-Target: S.0;Nats-Schedule-Source: S.1;\
    Nats-Schedule: @every 1.5s\r\nNats-Schedule-Target: S.0;Nats-Schedule-Time-Zone: Europe/Oslo;\
    Nats-Schedule: @at 2027-01-15T08:00:09Z\r\nNats-Schedule-Target: S.2;Nats-Schedule-Rollup: sub;\
    Nats-Schedule-Next: purge\r\nNats-Scheduler: S.2";
const REPLIES: &str = "r;r;r;r;f.a.2.fail.1.0.$FI;f.a.2.fail.2.1.$FI;f.a.2.fail.3.2.$FI;f.b.1.ok.1.0.$FI;\
    f.b.1.ok.3.1.$FI;f.b.1.ok.9999999999999999999.4.$FI;f.b.1.ok.5.3.$FI";

/// One of the choices, of which every fourth has a random edit.
pub fn mutated(world: &mut World, choices: &str) -> String {
    let (dice, choices) = (&mut world.dice, choices.split(';').collect::<Vec<&str>>());
    let mut text = choices[dice.below(choices.len())].to_owned();
    if dice.below(4) == 0 {
        let edits =
            ["", "0", "9999999999", "18446744073709551615", "-", "/", ".", "*", "L", "#", "é", "@", "\""];
        let place = dice.below(text.len());
        text.replace_range(place..place + dice.below(2), edits[dice.below(edits.len())]);
    }
    text
}

#[test]
fn fuzzed_headers_and_replies_leave_a_state_that_recovery_reproduces() {
    for seed in seeds::range(6) {
        let mut config: Value = json!({ "allow_atomic": true, "allow_batched": true, "max_msgs": 40 });
        config[["allow_msg_counter", "allow_msg_schedules"][seed as usize % 2]] = true.into();
        let mut world = World::new(seed).having(config);
        world.turn_steps = 1 << world.dice.below(14);
        for _ in 0..800 {
            let lines: Vec<String> = (0..world.dice.below(4)).map(|_| mutated(&mut world, LINES)).collect();
            let (reply, subject) = (mutated(&mut world, REPLIES), format!("S.{}", world.dice.below(6)));
            world.send_from(&reply, &subject, &lines.join("\r\n"), b"");
            let steps = world.dice.below(4);
            world.steps(steps);
            world.jump(50 * MILLISECOND);
        }
        world.settle();
        let before = world.contents("S");
        world.crash();
        world.settle();
        assert!(!before.is_empty() && world.contents("S") == before, "seed {seed}");
        world.check();
    }
}

#[test]
fn a_counter_adds_up_the_subjects_that_a_transform_merges() {
    let mut world = World::with(json!({ "allow_msg_counter": true }));
    let transform = json!({ "src": "S.*.*", "dest": "A.{{ wildcard(1) }}" });
    let source = json!({ "name": "S", "subject_transforms": [transform] });
    world.create("A", json!({ "allow_msg_counter": true, "sources": [source] }));
    world.publish("S.hits.east", "Nats-Incr: 3", "");
    world.publish("S.hits.west", "Nats-Incr: 4", "");
    world.pass(SECOND);
    assert_eq!(world.contents("A")[&2].1, r#"{"val":"7"}"#);
}
