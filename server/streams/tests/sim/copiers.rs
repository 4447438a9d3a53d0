//! Mirrors and sources count as consumers of their origin.

use crate::client::stream_config;
use crate::schedules::at_every_step;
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
    for config in copying() {
        let begin = |world: &mut World| {
            world.create("S", json!({ "retention": "interest" }));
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
