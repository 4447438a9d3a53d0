//! A standalone server's clock steps back, may return later, or jumps ahead. Nothing expires or fires early.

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
fn the_time_for_which_the_machine_was_suspended_counts() {
    let mut world = timed_stream(0);
    world.publish("S.a", "", "");
    world.shards.iter_mut().for_each(|streams| streams.add_sleep(2 * HOUR));
    world.clock.unix += 2 * HOUR;
    world.pass(2 * MINUTE);
    assert_eq!(world.sequences("S"), [0; 0]);
}

#[test]
fn messages_of_this_run_keep_their_age_when_the_clock_jumps() {
    for (jump, restarts) in [(72 * HOUR, false), (72 * HOUR, true), (DECADES, true)] {
        let mut world = timed_stream(0);
        world.publish("S.before", "", "");
        if restarts {
            world.kill();
        } else {
            world.stop();
        }
        world.start(2);
        world.publish("S.old", "", "");
        world.pass(30 * MINUTE);
        world.publish("S.new", "Nats-Msg-Id: 1", "");
        world.publish("S.short", "Nats-TTL: 10m", "");
        world.pass(MINUTE);
        world.clock.unix += jump;
        world.shards.iter_mut().for_each(ringbolt_streams::Streams::on_clock_set);
        world.pass(SECOND);
        if restarts {
            world.crash();
        }
        assert_eq!(world.publish("S.new", "Nats-Msg-Id: 1", ""), 3, "the id is still known");
        world.publish("S.after", "Nats-TTL: 5m", "");
        for (minutes, left) in
            [(4, &[2, 3, 4, 5][..]), (4, &[2, 3, 4]), (2, &[2, 3]), (18, &[2, 3]), (2, &[3]), (30, &[])]
        {
            world.pass(minutes * MINUTE);
            assert_eq!(world.sequences("S"), left, "jump {jump}, restarts {restarts}");
            world.check();
        }
    }
}

#[test]
fn a_redelivery_keeps_its_delay_through_a_jump_and_a_restart() {
    let mut world = World::with(json!({}));
    world.consume("S", json!({}));
    world.publish("S.a", "", "");
    let reply = world.pull("S", 1).remove(0).reply;
    world.ask(&reply, "", &format!("-NAK {}", json!({ "delay": HOUR })));
    world.clock.unix += 72 * HOUR;
    world.pass(MINUTE);
    world.crash();
    world.pass(58 * MINUTE);
    assert_eq!(world.pulled("S"), [0; 0]);
    world.pass(2 * MINUTE);
    assert_eq!(world.pulled("S"), [1]);
}

#[test]
fn many_jumps_do_not_add_up_for_later_messages() {
    let mut world = timed_stream(0);
    for _ in 0..20 {
        world.publish("S.a", "", "");
        world.clock.unix += 2 * HOUR;
        world.pass(11 * MINUTE);
        world.check();
    }
    assert_eq!(world.sequences("S"), [16, 17, 18, 19, 20]);
}

#[test]
fn a_jump_fires_the_schedule_of_a_time_but_not_that_of_an_interval() {
    let mut world = World::with(json!({ "allow_msg_schedules": true }));
    let once = format!("@at {}", Time(world.clock.unix + 2 * HOUR));
    world.publish("S.once", &schedule_headers(&once, "S.fired"), "");
    world.publish("S.timer", &schedule_headers("@every 1h", "S.fired"), "");
    world.publish("S.daily", &schedule_headers("@daily", "S.fired"), "");
    world.clock.unix += 24 * HOUR + 30 * MINUTE;
    world.pass(59 * MINUTE);
    assert_eq!(firings(&mut world), 2);
    world.pass(2 * MINUTE);
    assert_eq!(firings(&mut world), 3);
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

/// A server under libfaketime wrote the fixture. It stored three messages with a `max_age` of a day, its
/// clock jumped by three days, and it was killed.
#[test]
fn a_recorded_store_keeps_its_jump() {
    let mut world = World::new(0);
    world.disk = crate::upgrade::unpack("clock-jump-1/store-killed");
    (world.settings.sizes, world.account) = (ringbolt_streams::Sizes::default(), "$G");
    world.clock.unix = 1_799_439_780 * SECOND;
    world.start(1);
    world.pass(24 * HOUR - MINUTE);
    assert_eq!(world.state("S")["messages"], 3);
    world.pass(2 * MINUTE);
    assert_eq!(world.state("S")["messages"], 0);
}
