//! Acks without a confirmation share the sync that removes their messages, unless a client needs it sooner.

use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::AccountLimits;
use serde_json::{Value, json};

fn start(config: Value, messages: usize) -> World {
    let mut world = World::new(0);
    world.settings.sizes = Default::default();
    world = world.having(config);
    world.consume("S", json!({}));
    world.fill("S", messages, 1);
    world.pass(2 * SECOND);
    world
}

/// Pulls a message and acknowledges it. No time passes.
fn finish_one(world: &mut World) {
    let delivery = world.pull("S", 1).remove(0);
    world.send_from("", &delivery.reply, "", b"");
    world.settle();
}

#[test]
fn acks_share_syncs_and_are_durable_within_50_ms() {
    for retention in ["workqueue", "interest"] {
        let mut world = start(json!({ "retention": retention }), 200);
        let before = world.disk.syncs;
        for _ in 0..190 {
            finish_one(&mut world);
            world.pass(MILLISECOND);
        }
        world.pass(50 * MILLISECOND);
        assert_eq!(world.disk.syncs - before, 4, "{retention}");
        world.crash();
        assert_eq!(world.state("S")["messages"], 10);
    }
}

#[test]
fn a_publish_finds_the_space_that_an_ack_has_freed_and_shares_its_sync() {
    let mut world = start(json!({ "retention": "workqueue", "max_msgs": 2, "discard": "new" }), 2);
    let before = world.disk.syncs;
    finish_one(&mut world);
    assert_eq!(world.publish("S.a", "", "next"), 3);
    assert_eq!(world.disk.syncs - before, 1);
}

#[test]
fn an_ack_in_a_full_account_frees_space_at_once() {
    let mut world = start(json!({ "retention": "workqueue" }), 0);
    world.create("B", json!({}));
    world.bus.limits = Some(AccountLimits { max_storage: 1500, ..AccountLimits::NONE });
    let payload = "x".repeat(1000);
    assert_eq!(world.publish("S.a", "", &payload), 1);
    assert_eq!(world.publish("B.a", "", &payload), 10002);
    finish_one(&mut world);
    assert_eq!(world.publish("B.a", "", &payload), 1);
}

#[test]
fn calls_and_gets_do_not_find_an_acknowledged_message() {
    let mut world = start(json!({ "retention": "workqueue" }), 3);
    finish_one(&mut world);
    assert_eq!(world.state("S")["messages"], 2);
    finish_one(&mut world);
    assert_eq!(world.sequences("S"), [3]);
    finish_one(&mut world);
    assert!(world.ask("$JS.API.DIRECT.GET.S.S.0", "", "")[0].headers.starts_with("NATS/1.0 404"));
}

#[test]
fn a_confirmation_or_a_shutdown_syncs_the_earlier_acks() {
    let mut world = start(json!({ "retention": "workqueue" }), 4);
    finish_one(&mut world);
    let delivery = world.pull("S", 1).remove(0);
    assert_eq!(world.ask(&delivery.reply, "", "").len(), 1);
    world.crash();
    assert_eq!(world.sequences("S"), [3, 4]);
    finish_one(&mut world);
    world.stop();
    world.crash();
    assert_eq!(world.sequences("S"), [4]);
}
