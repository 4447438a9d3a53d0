//! What the files hold with compression, with encryption, and after a secure erase.

use crate::client::stream_config;
use crate::crashes::at_every_step;
use crate::world::{MILLISECOND, SECOND, World};
use ringbolt_streams::sim::{Disk, Fault};
use ringbolt_streams::{Action, FileKind, FileName, Keys, Mode};
use ringbolt_testkit::seeds;
use serde_json::json;

pub fn files_with(disk: &Disk, text: &str) -> Vec<FileName> {
    let files = disk.files.iter().filter(|(_, file)| String::from_utf8_lossy(&file.seen).contains(text));
    files.map(|(&name, _)| name).collect()
}

fn keys(current: &str, previous: Option<&str>) -> Option<Keys> {
    Some(Keys { current: current.into(), previous: previous.map(Into::into), ..Keys::default() })
}

/// Lets time pass with a few crashes and passing disk faults, while `B` takes messages.
fn disturb(world: &mut World) {
    for _ in 0..world.dice.below(40) {
        world.send("B.busy", "", "other");
        world.jump(300 * MILLISECOND);
        match world.dice.below(30) {
            0 => world.crash(),
            1 => world.disk.fault = Some((world.dice.below(8), Fault::Busy)),
            steps => _ = world.steps(steps),
        }
    }
    world.pass(100 * SECOND);
    world.crash();
    world.settle();
}

#[test]
fn compression_shrinks_segments_and_can_be_switched() {
    let sizes = [["none", "s2"], ["s2", "none"]].map(|[first, second]| {
        let mut world = World::new(0);
        world.settings.sizes.chunk_bytes = 8192;
        world = world.having(json!({ "compression": first }));
        (1..=200)
            .for_each(|sequence| assert_eq!(world.publish("S.a", "", &format!("{sequence:2000}")), sequence));
        world.checkpoint();
        let bytes: usize =
            world.disk.of(FileKind::Segment).iter().map(|name| world.disk.files[name].seen.len()).sum();
        world.must("STREAM.UPDATE.S", stream_config("S", json!({ "compression": second })));
        assert_eq!(world.publish("S.a", "", &format!("{:2000}", 201)), 201);
        world.stop();
        world.start(1);
        let payloads = world.contents("S").into_values().map(|(_, payload)| payload);
        assert!(payloads.eq((1..=201).map(|sequence| format!("{sequence:2000}"))));
        bytes
    });
    assert!(sizes[0] > 4 * sizes[1], "{sizes:?}");
}

#[test]
fn an_erased_message_leaves_every_file_despite_crashes() {
    for seed in seeds::range(30) {
        println!("RINGBOLT_SEED={seed}");
        let mut world = World::new(seed).having(json!({}));
        world.create("B", json!({}));
        // Small chunks are reopened, which leaves copies in segments that `B` keeps alive.
        for sequence in 1..=12 {
            world.publish(&format!("S.secret-{sequence}-"), "", &format!("secret-{sequence}-"));
            world.fill("B", 40, 3);
            match world.dice.below(5) {
                0 | 1 => world.checkpoint(),
                2 => world.crash(),
                _ => {}
            }
        }
        let mut expected = world.contents("S");
        for _ in 0..2 {
            let sequence = world.dice.pick(&expected.keys().copied().collect::<Vec<u64>>());
            let (_, secret) = expected.remove(&sequence).expect("it was picked");
            assert_ne!(files_with(&world.disk, &secret), []);
            world.must("STREAM.MSG.DELETE.S", json!({ "seq": sequence }));
            if world.dice.one_in(4) {
                world.stop();
                assert_eq!(files_with(&world.disk, &secret), []);
                world.start(1);
            }
            disturb(&mut world);
            assert_eq!(files_with(&world.disk, &secret), []);
            assert_eq!(world.contents("S"), expected);
        }
        world.kill();
        world.recover(0, Mode::Check).expect("the store opens");
        assert_eq!(world.findings, [""; 0]);
    }
}

/// Deletes a stream that has this many segments, and runs until the first is being removed.
fn begin_removals(segments: usize) -> World {
    let mut world = World::with(json!({}));
    world.create("B", json!({}));
    while world.disk.of(FileKind::Segment).len() < segments {
        world.fill("S", 200, 1);
    }
    world.checkpoint();
    world.call("STREAM.DELETE.S", json!({}));
    while !world.bus.flying.iter().any(|(_, operation)| operation.action == Action::Remove) {
        if !world.step() {
            world.jump(SECOND);
        }
    }
    world
}

#[test]
fn checkpoints_go_on_while_a_large_stream_is_removed() {
    let mut world = begin_removals(80);
    let before = world.gauge(|gauges| gauges.checkpoints);
    world.send("B.a", "", "kept");
    while world.gauge(|gauges| gauges.checkpoints) == before {
        world.jump(SECOND);
        assert!(world.step());
    }
    assert!(world.disk.of(FileKind::Segment).len() > 20);
    world.settle();
    assert_eq!(world.disk.of(FileKind::Segment).len(), 1);
}

#[test]
fn a_stop_leaves_long_removals_to_the_next_start() {
    let mut world = begin_removals(20);
    while !world.shards[0].stop() {
        world.jump(SECOND);
        assert!(world.step());
    }
    assert!(world.disk.of(FileKind::Segment).len() > 10);
    world.crash();
    world.settle();
    assert_eq!(world.disk.of(FileKind::Segment), []);
}

#[test]
fn a_removal_is_repeated_after_a_lack_of_descriptors() {
    let mut world = begin_removals(2);
    world.disk.fault = Some((0, Fault::Busy));
    world.pass(SECOND);
    assert_eq!(world.disk.of(FileKind::Segment), []);
}

#[test]
fn a_store_opens_whole_wherever_an_overwrite_is_interrupted() {
    let begin = |world: &mut World| {
        world.create("S", json!({}));
        world.fill("S", 60, 1);
        world.checkpoint();
        world.must("STREAM.PURGE.S", json!({}));
        world.publish("S.a", "", "kept");
        world.jump(31 * SECOND);
        world.call("STREAM.INFO.S", json!({}))
    };
    at_every_step(begin, |world, _| {
        assert_eq!(world.sequences("S"), [61]);
        world.checkpoint();
        assert!(files_with(&world.disk, "message").iter().all(|file| file.kind == FileKind::Wal));
    });
}

#[test]
fn a_delete_with_no_erase_overwrites_nothing() {
    let mut world = World::with(json!({}));
    world.publish("S.a", "", "secret");
    world.must("STREAM.MSG.DELETE.S", json!({ "seq": 1, "no_erase": true }));
    world.checkpoint();
    assert_ne!(files_with(&world.disk, "secret"), []);
}

#[test]
fn a_key_encrypts_an_existing_store_despite_crashes() {
    for seed in seeds::range(4) {
        println!("RINGBOLT_SEED={seed}");
        let mut world = World::new(seed).having(json!({ "description": "message" }));
        world.create("B", json!({}));
        (0..10).for_each(|_| world.fill("S.message", 300, 20));
        let expected = world.contents("S");
        world.keys = keys("one", None);
        world.crash();
        disturb(&mut world);
        assert_eq!(world.contents("S"), expected);
        world.fill("S", 10, 1);
        assert_eq!(files_with(&world.disk, "message"), []);
    }
}

#[test]
fn a_rotation_can_be_interrupted_and_a_wrong_key_changes_nothing() {
    let mut world = World::new(0);
    world.keys = keys("key 0", None);
    world.start(2);
    world.create("S", json!({}));
    world.fill("S", 1000, 5);
    let expected = world.contents("S");
    for round in 0..5 {
        world.lose_power();
        world.keys = keys(&format!("key {}", round + 1), Some(&format!("key {round}")));
        world.disk.fuse = Some(2 * round + 1);
        world.recover(2, Mode::Serve).expect_err("the start is cut off");
        world.lose_power();
        world.disk.fuse = None;
        world.start(2);
    }
    world.kill();
    let before = (world.disk.written_bytes.clone(), world.disk.files.len());
    for (keys, words) in [(None, "no key"), (keys("key 4", Some("key 0")), "wrong encryption key")] {
        world.keys = keys;
        assert!(world.recover(3, Mode::Repair).expect_err("it stays locked").contains(words));
    }
    assert_eq!((world.disk.written_bytes.clone(), world.disk.files.len()), before);
    world.keys = keys("key 5", None);
    world.disk.flip((FileKind::Root.named(0, 0), 20));
    world.recover(0, Mode::Repair).expect("it is repaired");
    world.start(1);
    assert_eq!(world.contents("S"), expected);
    assert_eq!(files_with(&world.disk, "message"), []);
}
