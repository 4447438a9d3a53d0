//! A standalone server's clock steps back, and may return later. Nothing expires or fires early.

use crate::publishing::schedule_headers;
use crate::world::{SECOND, World};
use ringbolt_streams::Time;
use ringbolt_testkit::seeds;
use serde_json::json;
use std::collections::BTreeMap;

pub const MINUTE: u64 = 60 * SECOND;
pub const HOUR: u64 = 60 * MINUTE;
const DECADES: u64 = 50 * 365 * 24 * HOUR;

fn timed_stream(seed: u64) -> World {
    World::new(seed).having(json!({ "max_age": HOUR, "allow_msg_ttl": true, "allow_msg_schedules": true }))
}

fn firings(world: &mut World) -> usize {
    world.contents("S").values().filter(|(subject, _)| subject == "S.fired").count()
}

#[test]
fn messages_keep_their_age_when_the_clock_steps_back_and_returns() {
    for step in [20 * SECOND, 2 * HOUR, DECADES] {
        for restarts in 0..4 {
            let mut world = timed_stream(0);
            world.publish("S.before", "Nats-Msg-Id: 1", "");
            world.clock.unix -= step;
            world.pass(MINUTE);
            world.publish("S.during", "", "");
            world.publish("S.short", "Nats-TTL: 10m", "");
            if restarts & 1 != 0 {
                world.crash();
                world.settle();
            }
            world.clock.unix += step;
            if restarts & 2 != 0 {
                world.crash();
            }
            assert_eq!(world.publish("S.before", "Nats-Msg-Id: 1", ""), 1, "the id is still known");
            let mut elapsed = MINUTE;
            for (end, kept) in [(11, &[1, 2, 3][..]), (60, &[1, 2]), (61, &[2]), (63, &[])] {
                world.pass(end * MINUTE - SECOND - elapsed);
                elapsed = end * MINUTE - SECOND;
                let left = world.sequences("S");
                assert!(kept.iter().all(|it| left.contains(it)), "step {step}, case {restarts}: {left:?}");
                assert!(end < 60 || !left.contains(&3), "the TTL has ended");
            }
            assert_eq!(world.sequences("S"), [0; 0], "step {step}, case {restarts}");
        }
    }
}

#[test]
fn a_start_with_the_clock_behind_ages_no_message() {
    let mut world = timed_stream(0);
    world.publish("S.before", "", "");
    world.stop();
    world.clock.unix -= DECADES;
    world.start(2);
    world.publish("S.during", "", "");
    world.clock.unix += DECADES;
    world.pass(59 * MINUTE);
    assert_eq!(world.sequences("S"), [1, 2]);
    world.pass(2 * MINUTE);
    assert_eq!(world.sequences("S"), [0; 0]);
}

#[test]
fn a_stream_that_is_created_while_the_clock_is_behind_keeps_its_messages() {
    let mut world = timed_stream(0);
    world.clock.unix -= 2 * HOUR;
    world.create("NEW", json!({ "max_age": HOUR }));
    world.publish("NEW.a", "", "");
    world.clock.unix += 2 * HOUR;
    world.pass(59 * MINUTE);
    assert_eq!(world.sequences("NEW"), [1]);
}

#[test]
fn a_forward_step_without_a_step_back_is_followed() {
    let mut world = timed_stream(0);
    world.publish("S.a", "", "");
    // A machine that was suspended.
    world.clock.unix += 2 * HOUR;
    world.pass(2 * MINUTE);
    assert_eq!(world.sequences("S"), [0; 0]);
}

#[test]
fn a_clock_that_stays_back_stops_delaying_expiry() {
    let mut world = World::with(json!({ "max_age": 72 * HOUR }));
    world.publish("S.before", "", "");
    world.clock.unix -= DECADES;
    world.publish("S.during", "", "");
    for _ in 0..10 {
        world.jump(12 * HOUR);
        world.crash();
        world.settle();
    }
    assert_eq!(world.sequences("S"), [0; 0]);
}

#[test]
fn a_shifted_message_does_not_delay_the_ttls_of_others() {
    let mut world = timed_stream(0);
    world.clock.unix -= 2 * HOUR;
    world.publish("S.long", "Nats-TTL: 30m", "");
    world.clock.unix += 2 * HOUR;
    world.publish("S.lock", "Nats-TTL: 5", "");
    world.pass(6 * SECOND);
    assert_eq!(world.sequences("S"), [1]);
    world.check();
}

#[test]
fn a_small_step_back_does_not_delay_expiry_after_a_much_later_restart() {
    let mut world = World::with(json!({ "max_age": 100 * HOUR }));
    world.clock.unix -= 6 * SECOND;
    world.pass(48 * HOUR);
    world.publish("S.a", "", "");
    world.pass(72 * HOUR);
    world.crash();
    world.pass(29 * HOUR);
    assert_eq!(world.sequences("S"), [0; 0]);
}

#[test]
fn a_schedule_does_not_repeat_a_time_after_a_step_back() {
    for pattern in ["@every 1h", "@hourly"] {
        let mut world = World::with(json!({ "allow_msg_schedules": true }));
        world.publish("S.timer", &schedule_headers(pattern, "S.fired"), "");
        world.pass(3 * HOUR + SECOND);
        assert_eq!(firings(&mut world), 3);
        world.clock.unix -= 90 * MINUTE;
        world.pass(58 * MINUTE);
        assert_eq!(firings(&mut world), 3, "{pattern}");
        world.pass(94 * MINUTE);
        assert_eq!(firings(&mut world), 4, "{pattern}");
    }
}

#[test]
fn schedules_do_not_fire_when_the_clock_returns() {
    for step in [5 * HOUR, DECADES] {
        let mut world = World::with(json!({ "allow_msg_schedules": true }));
        let once = format!("@at {}", Time(world.clock.unix + 2 * HOUR));
        world.publish("S.before", &schedule_headers("@every 1h", "S.fired"), "");
        world.publish("S.once", &schedule_headers(&once, "S.fired"), "");
        world.pass(HOUR + SECOND);
        world.clock.unix -= step;
        world.publish("S.during", &schedule_headers("@every 1h", "S.fired"), "");
        world.pass(MINUTE);
        world.clock.unix += step;
        world.pass(58 * MINUTE);
        assert_eq!(firings(&mut world), 1, "step {step}");
        world.pass(4 * MINUTE);
        assert_eq!(firings(&mut world), 4, "step {step}");
    }
}

#[test]
fn random_steps_back_and_returns_expire_nothing_early() {
    for seed in seeds::range(30) {
        let mut world = timed_stream(seed);
        let mut ends = BTreeMap::new();
        let mut behind = 0;
        for _ in 0..40 {
            match world.dice.below(8) {
                0 | 1 => {
                    world.clock.unix += behind;
                    behind = world.dice.pick(&[0, 0, 30 * SECOND, 10 * MINUTE, 2 * HOUR, 9 * HOUR]);
                    world.clock.unix -= behind;
                    // The server has to see a step back, but may be down when the clock returns.
                    if behind == 0 && world.dice.one_in(2) {
                        world.crash();
                    }
                    world.settle();
                }
                2 => world.crash(),
                3..6 => {
                    let (headers, life) = world.dice.pick(&[("", HOUR), ("Nats-TTL: 5m", 5 * MINUTE)]);
                    ends.insert(world.publish("S.a", headers, ""), world.clock.now + life);
                }
                _ => {
                    let time = world.dice.pick(&[SECOND, 4 * MINUTE, 25 * MINUTE]);
                    world.pass(time);
                }
            }
            let left = world.sequences("S");
            for (sequence, _) in ends.iter().filter(|&(_, &end)| end > world.clock.now) {
                assert!(left.contains(sequence), "seed {seed}: message {sequence} expired early");
            }
        }
        world.clock.unix += behind;
        world.pass(HOUR + 2 * MINUTE);
        assert_eq!(world.sequences("S"), [0; 0], "seed {seed}");
    }
}

/// The fixture was written by this simulator. Its clock stepped back two hours and returned before a
/// checkpoint, and stepped back again after it. One message precedes each step, and one follows the last.
#[test]
fn a_recorded_store_keeps_the_ages_of_its_messages() {
    let mut world = World::new(0);
    world.disk = crate::upgrade::unpack("commands-2/store-killed");
    world.clock.unix += MINUTE;
    world.start(1);
    world.pass(58 * MINUTE);
    assert_eq!(world.sequences("S"), [1, 2, 3, 4]);
    world.pass(3 * MINUTE);
    assert_eq!(world.sequences("S"), [0; 0]);
}
