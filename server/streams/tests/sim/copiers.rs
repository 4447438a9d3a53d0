//! Mirrors and sources count as consumers of their origin.

use crate::client::stream_config;
use crate::crashes::at_every_step;
use crate::world::{SECOND, World};
use serde_json::{Value, json};

fn copying() -> [Value; 2] {
    [json!({ "mirror": { "name": "S" } }), json!({ "sources": [{ "name": "S" }] })]
}

#[test]
fn every_message_published_after_the_answer_is_copied_and_then_removed() {
    for seed in 0..16 {
        let mut world = World::new(seed as u64);
        world.start(1 + seed as u16 % 3);
        let retention = ["interest", "workqueue"][seed % 2];
        let mut streams = [("S", json!({ "retention": retention })), ("M", copying()[seed / 2 % 2].clone())];
        streams.rotate_left(seed / 4 % 2);
        for (name, config) in streams {
            let inbox = world.call(&format!("STREAM.CREATE.{name}"), stream_config(name, config));
            while world.take(&inbox).is_empty() {
                assert!(world.step());
            }
        }
        world.fill("S", 1000, 3);
        world.pass(SECOND);
        assert_eq!((world.sequences("M").len(), world.sequences("S").len()), (1000, 0), "{seed}");
    }
}

#[test]
fn a_crash_at_any_step_loses_no_acknowledged_message_on_its_way_to_the_copy() {
    for (config, retention) in copying().into_iter().zip(["interest", "workqueue"]) {
        let begin = |world: &mut World| {
            world.create("S", json!({ "retention": retention }));
            world.create("M", config.clone());
            world.send("S.a", "", "")
        };
        at_every_step(begin, |world, is_answered| {
            world.pass(SECOND);
            assert!(world.sequences("S").is_empty() && (world.sequences("M") == [1] || !is_answered));
        });
    }
}

#[test]
fn a_message_stays_until_both_its_consumer_and_its_copier_have_it() {
    for retention in ["interest", "workqueue"] {
        let mut world = World::with(json!({ "retention": retention }));
        world.consume("S", json!({}));
        let source = json!({ "name": "S", "filter_subject": "S.0" });
        world.create("M", json!({ "sources": [source], "max_msgs": 1, "discard": "new" }));
        world.fill("S", 6, 2);
        world.pass(SECOND);
        assert_eq!(world.sequences("S").len(), 6);
        world.pull("S", 6).iter().for_each(|sent| drop(world.ask(&sent.reply, "", "")));
        assert_eq!(world.sequences("S"), [3, 5], "the full target has yet to copy these");
        world.must("STREAM.PURGE.M", json!({}));
        world.pass(2 * SECOND);
        assert_eq!(world.sequences("S"), [5]);
        world.must("STREAM.DELETE.M", json!({}));
        assert_eq!(world.sequences("S"), [0; 0]);
    }
}

#[test]
fn a_work_queue_keeps_what_its_copier_does_not_want() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.fill("S", 6, 2);
    world.create("M", json!({ "sources": [{ "name": "S", "filter_subject": "S.0", "opt_start_seq": 3 }] }));
    for _ in 0..2 {
        world.pass(SECOND);
        assert_eq!((world.sequences("S"), world.sequences("M")), (vec![1, 2, 4, 6], vec![1, 2]));
        world.crash();
    }
}

#[test]
fn a_restart_does_not_release_jobs_that_were_copied_earlier() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({}));
    world.create("M", json!({ "mirror": { "name": "S" }, "max_msgs": 1 }));
    world.fill("S", 5, 1);
    world.pass(SECOND);
    world.must("CONSUMER.DELETE.S.C", json!({}));
    world.pass(40 * SECOND);
    let before = world.sequences("S");
    world.stop();
    world.start(1);
    world.pass(SECOND);
    assert_eq!(before, world.sequences("S"));
}

#[test]
fn an_async_mirror_syncs_before_its_origin_removes_a_message() {
    let mut world = World::new(0);
    world.start(2);
    world.create("S", json!({ "retention": "interest" }));
    world.create("M", json!({ "mirror": { "name": "S" }, "persist_mode": "async" }));
    assert_ne!(
        world.shards[0].find("A", "S").expect("it exists").volume,
        world.shards[0].find("A", "M").expect("it exists").volume
    );
    world.pass(2 * SECOND);
    assert_eq!(world.publish("S.a", "", "x"), 1);
    world.kill();
    world.disk.keep_sectors(|_, _| false);
    world.start(2);
    world.pass(SECOND);
    assert_eq!((world.sequences("S"), world.sequences("M")), (vec![], vec![1]));
}

#[test]
fn jobs_held_for_a_copier_are_remembered_across_a_restart() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.consume("S", json!({}));
    world.create("M", json!({ "sources": [{"name":"S"}], "max_msgs": 1, "discard": "new" }));
    world.fill("S", 4, 1);
    world.pass(SECOND);
    world.pull("S", 4).iter().for_each(|sent| drop(world.ask(&sent.reply, "", "")));
    world.stop();
    world.start(1);
    world.must("STREAM.DELETE.M", json!({}));
    world.pass(40 * SECOND);
    world.must("CONSUMER.DELETE.S.C", json!({}));
    world.consume("S", json!({}));
    assert_eq!(world.pulled("S"), [0; 0]);
}

#[test]
fn a_mirror_that_cannot_continue_is_no_interest() {
    let mut world = World::with(json!({ "retention": "interest" }));
    world.create("M", json!({ "mirror": { "name": "S" } }));
    world.fill("S", 1, 1);
    world.pass(SECOND);
    world.must("STREAM.DELETE.S", json!({}));
    world.create("S", json!({ "retention": "interest" }));
    world.pass(2 * SECOND);
    world.fill("S", 100, 1);
    world.pass(60 * SECOND);
    assert_eq!(world.sequences("S").len(), 0);
}

#[test]
fn changing_the_start_of_a_source_releases_no_uncopied_job() {
    let mut world = World::with(json!({ "retention": "workqueue" }));
    world.fill("S", 2, 1);
    world.create("M", json!({ "sources": [{"name":"S","opt_start_seq":5}] }));
    world.pass(SECOND);
    world.fill("S", 4, 1);
    world.pass(SECOND);
    world.must("STREAM.UPDATE.M", stream_config("M", json!({ "sources": [{"name":"S"}] })));
    world.pass(SECOND);
    let before = world.sequences("S");
    world.stop();
    world.start(1);
    world.pass(SECOND);
    assert_eq!(before, world.sequences("S"), "M has {:?}", world.sequences("M"));
}

#[test]
fn a_copier_waits_at_a_message_above_its_size_limit() {
    for mut config in copying() {
        let mut world = World::with(json!({ "retention": "workqueue" }));
        config["max_msg_size"] = 200.into();
        world.create("M", config.clone());
        [1, 500, 1].into_iter().for_each(|bytes| drop(world.send("S.a", "", "x".repeat(bytes))));
        world.pass(2 * SECOND);
        assert_eq!((world.sequences("M"), world.sequences("S")), (vec![1], vec![2, 3]));
        config["max_msg_size"] = 500.into();
        world.must("STREAM.UPDATE.M", stream_config("M", config));
        world.pass(2 * SECOND);
        assert_eq!((world.sequences("M"), world.sequences("S")), (vec![1, 2, 3], vec![]));
    }
}
